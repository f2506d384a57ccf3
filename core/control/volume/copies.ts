// Chooses the nodes that hold a group's copies. A copy that is no longer suitable is dropped only
// when enough other copies have the current data, so a replacement never reduces the protection.

import { minuteMs } from '../../base/time.ts'
import { hasLeft, isAvailable, type Node } from '../../object/node.ts'
import { compareInSlot } from '../../object/task.ts'
import { copiedNames } from '../../object/volume/volume-copy.ts'
import type { VolumeCopy, VolumeGroup } from '../../object/volume/volume-group.ts'
import { isDistrustedFor } from '../../spec/trusted-nodes.ts'
import type { Draft } from '../../store/draft.ts'
import type { View } from '../../store/view.ts'
import { isCurrent, type JudgedCopy, rankCopies } from '../../store/volume-copies.ts'
import { isPrimaryLost } from '../../store/volume-data.ts'
import { holdersOf } from '../../store/volume-groups.ts'
import type { ControlPass } from '../controller.ts'
import { copyObstacle, siblingsOf, type UsedGroup } from './destinations.ts'
import type { GroupPolicy } from './group-policy.ts'
import { hasWaited } from './moves.ts'

/** A node that is down or drained keeps a complete copy for this long, so that a reboot causes no full transfer. */
const downMsMax = 10 * minuteMs

export function placeCopies(
  pass: ControlPass,
  stored: VolumeGroup,
  policy: GroupPolicy,
): VolumeGroup {
  const { draft } = pass
  const group = { ...stored, copies: stored.copies.map((copy) => withDrainTime(draft, copy)) }
  if (group.move !== undefined) return group
  // Without the primary no new copy can be filled, and any existing copy may be the last one. A node
  // that has lost its copy is released, so that a backup can be restored there.
  if (draft.get('node', group.primaryId)?.status.state !== 'ready' || isPrimaryLost(draft, group)) {
    return keepCopies(group, ({ isGone }) => isGone !== true)
  }
  // A node that is not trusted must get no further changes, even if no other node can take its copy.
  const mayStay = ({ nodeId }: VolumeCopy): boolean => {
    const node = draft.get('node', nodeId)
    return node === undefined || !policy.uses.some(({ task }) => isDistrustedFor(task, node))
  }
  if (!group.copies.every(mayStay)) return placeCopies(pass, keepCopies(group, mayStay), policy)
  const used = { group, uses: policy.uses }
  const count = policy.copies - 1
  const suitable = group.copies.filter((copy) => isSuitable(pass, used, copy))
  const ranked = rankCopies(draft, group)
  // The sound copies come first. The others keep their rank, because a node may only be rebooting.
  const isSound = ({ isReady, error, drainedAtMs }: JudgedCopy): boolean =>
    isReady && error === undefined && drainedAtMs === undefined
  const complete = ranked
    .filter((copy) => isCurrent(copy) && suitable.some(({ nodeId }) => nodeId === copy.nodeId))
    .sort((a, b) => Number(isSound(b)) - Number(isSound(a)))
  if (complete.length < count) {
    // The volumes of a removed service get no new copies, because their options are unknown.
    const nodes =
      policy.uses.length === 0 || suitable.length >= count ? [] : candidates(draft, used)
    const added = nodes.slice(0, count - suitable.length).map(({ id }) => ({ nodeId: id }))
    return { ...group, copies: [...group.copies, ...added] }
  }
  const kept = complete.slice(0, count)
  // Even an unsuitable copy stays while it has changes that a failing copy lacks.
  const isNeeded = (copy: JudgedCopy): boolean =>
    kept.includes(copy) ||
    (isCurrent(copy) && kept.some(({ error, cutAtMs }) => error && cutAtMs < copy.cutAtMs))
  const isKept = ({ nodeId }: VolumeCopy): boolean =>
    ranked.some((copy) => copy.nodeId === nodeId && isNeeded(copy)) ||
    (nodeId === group.lastMove?.fromNodeId && !haveTasksRun(draft, used))
  return keepCopies(group, isKept)
}

/** Orders the nodes of all other copies to give them up. */
export function keepCopies(group: VolumeGroup, isKept: (copy: VolumeCopy) => boolean): VolumeGroup {
  const dropped = group.copies.filter((copy) => !isKept(copy)).map(({ nodeId }) => nodeId)
  if (dropped.length === 0) return group
  return {
    ...group,
    copies: group.copies.filter(isKept),
    dropIds: [...(group.dropIds ?? []), ...dropped],
  }
}

function isSuitable(pass: ControlPass, used: UsedGroup, copy: VolumeCopy): boolean {
  const node = pass.draft.get('node', copy.nodeId)
  if (node === undefined || copy.isRefused === true) return false
  // An incomplete copy is not worth a wait. A primary that was lost has such a copy.
  const isFilled = copiedNames(copy, used.group.names).length > 0
  if (node.status.state === 'down' && !isFilled) return false
  if (
    node.status.state === 'down' &&
    hasWaited(pass, node.status.downAtMs ?? node.updatedAtMs, downMsMax)
  )
    return false
  // A primary that is drained too needs an active destination now.
  const isPrimaryDrained =
    pass.draft.get('node', used.group.primaryId)?.spec.availability === 'drain'
  const mayReturn =
    copy.drainedAtMs !== undefined &&
    isFilled &&
    !isPrimaryDrained &&
    !hasLeft(node) &&
    !hasWaited(pass, copy.drainedAtMs, downMsMax)
  return mayReturn || copyObstacle(pass.draft, used, node) === undefined
}

function withDrainTime(
  draft: Draft,
  { drainedAtMs = draft.nowMs, ...copy }: VolumeCopy,
): VolumeCopy {
  const isDrained = draft.get('node', copy.nodeId)?.spec.availability === 'drain'
  return isDrained ? { ...copy, drainedAtMs } : copy
}

/**
 * Returns the nodes that could get a new copy, best first: those with the other copies of the
 * stack, and then those that hold the fewest groups.
 */
function candidates(view: View, used: UsedGroup): readonly Node[] {
  const { group } = used
  const holders = view.all('volume-group').flatMap((each) => [each.primaryId, ...holdersOf(each)])
  // A node with an unused volume of the same name refuses the copy unless that volume is empty.
  const others = group.names.flatMap((name) => view.get('volume', name)?.places ?? [])
  const together = siblingsOf(view, used).flatMap(({ copies }) => copies)
  const rank = ({ id }: Node): number => {
    if (others.some(({ nodeId }) => nodeId === id)) return holders.length + 1
    if (together.some(({ nodeId }) => nodeId === id)) return -1
    return holders.filter((each) => each === id).length
  }
  return view
    .all('node')
    .filter(({ id }) => id !== group.primaryId && !holdersOf(group).includes(id))
    .filter((node) => isAvailable(node) && copyObstacle(view, used, node) === undefined)
    .sort((a, b) => rank(a) - rank(b) || (a.id < b.id ? -1 : 1))
}

/** Reports whether the newest task of each slot has run, which shows that the moved data works. */
function haveTasksRun(view: View, { uses }: UsedGroup): boolean {
  return uses.every(({ task: { serviceId, slot } }) => {
    const tasks = view.tasksOfService(serviceId).filter((each) => each.slot === slot)
    const { status } = tasks.sort(compareInSlot).at(-1) ?? {}
    return status === undefined || status.state === 'running' || status.state === 'complete'
  })
}
