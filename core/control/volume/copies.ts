// Chooses the nodes that hold a group's copies. A copy that is no longer suitable is dropped only
// when enough other copies are complete, so a replacement never reduces the number of copies.

import { minuteMs } from '../../base/time.ts'
import type { Node } from '../../object/node.ts'
import { compareInSlot } from '../../object/task.ts'
import type { VolumeCopy, VolumeGroup } from '../../object/volume/volume-group.ts'
import { isAvailable } from '../../schedule/filters.ts'
import type { View } from '../../store/view.ts'
import { isPrimaryLost } from '../../store/volume-data.ts'
import { holdersOf } from '../../store/volume-groups.ts'
import type { ControlPass } from '../controller.ts'
import { copyObstacle, siblingsOf, type UsedGroup } from './destinations.ts'
import type { GroupPolicy } from './group-policy.ts'
import { hasWaited } from './moves.ts'

/** A node that is down keeps a complete copy for this long, so that a reboot causes no full transfer. */
const downMsMax = 10 * minuteMs

export function placeCopies(
  pass: ControlPass,
  group: VolumeGroup,
  policy: GroupPolicy,
): VolumeGroup {
  const { draft } = pass
  if (group.move !== undefined) return group
  // Without the primary no new copy can be filled, and any existing copy may be the last one. A node
  // that has lost its copy is released, so that a backup can be restored there.
  if (!isReady(draft, { nodeId: group.primaryId }) || isPrimaryLost(draft, group)) {
    return keepCopies(group, ({ isGone }) => isGone !== true)
  }
  const used = { group, uses: policy.uses }
  const count = policy.copies - 1
  const suitable = group.copies.filter((copy) => isSuitable(pass, used, copy))
  const complete = suitable
    .filter(({ cutAtMs }) => cutAtMs !== undefined)
    .sort((a, b) => Number(isReady(draft, b)) - Number(isReady(draft, a)))
  if (complete.length < count) {
    // The volumes of a removed service get no new copies, because their options are unknown.
    const nodes =
      policy.uses.length === 0 || suitable.length >= count ? [] : candidates(draft, used)
    const added = nodes.slice(0, count - suitable.length).map(({ id }) => ({ nodeId: id }))
    return { ...group, copies: [...group.copies, ...added] }
  }
  const kept = complete.slice(0, count)
  const isKept = (copy: VolumeCopy): boolean =>
    kept.includes(copy) ||
    (copy.nodeId === group.lastMove?.fromNodeId && !haveTasksRun(draft, used))
  return keepCopies(group, isKept)
}

function keepCopies(group: VolumeGroup, isKept: (copy: VolumeCopy) => boolean): VolumeGroup {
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
  if (node.status.state === 'down' && copy.cutAtMs === undefined) return false
  if (
    node.status.state === 'down' &&
    hasWaited(pass, node.status.downAtMs ?? node.updatedAtMs, downMsMax)
  )
    return false
  return copyObstacle(pass.draft, used, node) === undefined
}

function isReady(view: View, { nodeId }: VolumeCopy): boolean {
  return view.get('node', nodeId)?.status.state === 'ready'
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
