// This controller forms, merges and ends volume groups, and runs the other storage controllers on
// each group. It runs apart from the controllers of services, because a group outlives the services that use it.

import { type Bugs, bugRetryMs, fatalBugs } from '../../base/bugs.ts'
import { equal } from '../../base/equal.ts'
import type { NodeId } from '../../base/id.ts'
import { hourMs, minuteMs } from '../../base/time.ts'
import { slotKey } from '../../object/task.ts'
import { caughtUp, groupIdentity } from '../../object/volume/data-identity.ts'
import { wantsGroup } from '../../object/volume/storage-labels.ts'
import { isDirectoryName, type VolumePlace } from '../../object/volume/volume.ts'
import type { VolumeGroup } from '../../object/volume/volume-group.ts'
import { tryWrite } from '../../store/draft.ts'
import type { View } from '../../store/view.ts'
import { dataOn, isVolumeLost } from '../../store/volume-data.ts'
import { groupOn, holdersOf, isNodeLost } from '../../store/volume-groups.ts'
import type { ControlPass } from '../controller.ts'
import { followSchedules } from './backup-statuses.ts'
import { placeCopies } from './copies.ts'
import { followFailover, followLease } from './failover.ts'
import { groupPolicyOf } from './group-policy.ts'
import { canSplit, formGroup, retireGroup, splitGroup } from './members.ts'
import { abandonMove, advanceMove, followDrain, hasWaited, movePlace } from './moves.ts'
import { groupsAround, isUsedOn, usedPlaces, usesOfGroup, type VolumeUse } from './volume-uses.ts'

/** `changedIds` limits the pass to the groups that changes on these nodes can affect. */
export function reconcileGroups(
  pass: ControlPass,
  bugs: Bugs = fatalBugs,
  changedIds?: Iterable<NodeId>,
): void {
  const { draft, random } = pass
  const { uses, groups } = groupsAround(draft, changedIds)
  const liveGroups = (): readonly VolumeGroup[] => groups().filter(isLive)
  // The later steps rely on the earlier ones, so they skip the volumes for which a step has thrown.
  const failed = new Set<string>()
  const step = (names: readonly string[], write: () => void): void => {
    if (names.some((name) => failed.has(name))) return
    if (tryWrite({ draft, bugs }, `the copies and backups of volume ${names[0]}`, write)) return
    for (const name of names) failed.add(name)
    pass.wake(draft.nowMs + bugRetryMs)
  }
  for (const group of liveGroups()) step(group.names, () => followPrimary(pass, group))
  for (const group of liveGroups()) step(group.names, () => releaseLost(pass, group, uses))
  for (const { id, primaryId, names } of liveGroups()) {
    if (!isLive(draft.get('volume-group', id))) continue
    step(names, () => formGroup(draft, { primaryId, names }, { uses, random }))
  }
  for (const { nodeId: primaryId, names, task } of uses) {
    if (!wantsGroup(task.serviceLabels) || groupOn(draft, primaryId, names) !== undefined) continue
    step(names, () => formGroup(draft, { primaryId, names }, { uses, random }))
  }
  for (const stored of groups()) {
    step(stored.names, () => {
      const known = withoutRemovedNodes(draft, stored)
      const group = known.isRetired ? known : controlGroup(pass, known, uses)
      if (!equal(group, stored)) draft.put<VolumeGroup>(group)
      else if (isOver(pass, group)) draft.remove('volume-group', group.id)
    })
  }
}

function isLive(group: VolumeGroup | undefined): boolean {
  return group !== undefined && group.isRetired !== true
}

function controlGroup(
  pass: ControlPass,
  stored: VolumeGroup,
  all: readonly VolumeUse[],
): VolumeGroup {
  const { draft } = pass
  const policy = groupPolicyOf(draft, stored, all)
  const { uses, wanted } = policy
  const { wanted: _before, ...rest } = stored
  const identities = stored.names.flatMap((name) => {
    const identity = caughtUp(
      dataOn(draft, stored.primaryId, name)?.identity,
      groupIdentity(stored, name),
    )
    return identity === undefined ? [] : { name, identity }
  })
  let group: VolumeGroup = {
    ...rest,
    ...(wanted && { wanted }),
    ...(identities.length > 0 && { identities }),
  }
  group = followSchedules(pass, group, policy)
  group = followLease(draft, group, policy)
  group = followFailover(pass, group, policy)
  group = placeCopies(pass, group, policy)
  if (policy.copies > 1) group = followDrain(pass, { group, uses })
  return advanceMove(pass, { group, uses })
}

/**
 * A round needs all volumes of its group. The loss of a volume that no service mounts any more must
 * not stop the rounds of the others, so that volume leaves the group, and keeps its copies.
 */
function releaseLost(
  { draft, random }: ControlPass,
  group: VolumeGroup,
  uses: readonly VolumeUse[],
): void {
  const used = usesOfGroup(uses, group).flatMap(({ names }) => names)
  const names = group.names.filter((name) => isVolumeLost(draft, group.primaryId, name))
  if (names.length === 0 || used.length === 0 || names.some((name) => used.includes(name))) return
  if (group.move === undefined && canSplit(draft, group))
    splitGroup(draft, group, { names, random })
}

/**
 * Handles a group whose primary no longer has all of the volumes. `volume rm` retires a group itself,
 * so the volumes of a lost primary can only have followed a machine that has rejoined as a new node.
 */
function followPrimary({ draft, random }: ControlPass, group: VolumeGroup): void {
  const { primaryId: fromNodeId, names } = group
  const gone = names.filter((name) => !isUsedOn(draft, fromNodeId, name))
  if (gone.length === 0) return
  const volumes = names.filter((name) => !isDirectoryName(name))
  // A volume that only its own node's global tasks have written is another site's data.
  const isSeparate = ({ nodeId, slots }: VolumePlace): boolean =>
    slots.length > 0 && slots.every((slot) => slot.endsWith(`.${slotKey({ slot: 0, nodeId })}`))
  const heirs = usedPlaces(draft, gone[0] ?? '')
    .filter((place) => !isSeparate(place))
    .filter(({ nodeId }) => groupOn(draft, nodeId, names) === undefined)
  const toNodeId = heirs.find(({ nodeId }) =>
    volumes.every((name) => isUsedOn(draft, nodeId, name)),
  )?.nodeId
  if (toNodeId === undefined) {
    // The copies of a lost primary may be the only way to recover its other volumes.
    const isNeeded = isNodeLost(draft, fromNodeId) && gone.length < names.length
    if (isNeeded) return
    const isPart = gone.length < names.length && canSplit(draft, group)
    const ended = isPart ? splitGroup(draft, group, { names: gone, random }).part : group
    retireGroup(draft, ended, 'one of the volumes was removed')
    return
  }
  // Nodes do not report directories, but the machine has them too.
  for (const name of names.filter(isDirectoryName)) movePlace(draft, name, { fromNodeId, toNodeId })
  const error = 'the machine has rejoined the cluster as a new node'
  const { lease: _lease, ...rest } = abandonMove(draft, group, { error })
  draft.put<VolumeGroup>({ ...rest, primaryId: toNodeId, epoch: group.epoch + 1 })
}

function withoutRemovedNodes(view: View, group: VolumeGroup): VolumeGroup {
  const exists = (id: NodeId): boolean => view.get('node', id) !== undefined
  const { dropIds = [], ...rest } = group
  return {
    ...rest,
    copies: group.copies.filter(({ nodeId }) => exists(nodeId)),
    setAside: group.setAside.filter(({ nodeId }) => exists(nodeId)),
    ...(dropIds.some(exists) && { dropIds: dropIds.filter(exists) }),
  }
}

/**
 * Reports whether nothing is left to do or to show. The wait lets the primary carry out its last
 * order, and lets users see the result of a move.
 */
function isOver(pass: ControlPass, group: VolumeGroup): boolean {
  const { move, wanted, backups, setAside, lastMove } = group
  if (move || wanted || holdersOf(group).length + backups.length + setAside.length > 0) return false
  if (group.endedBackups !== undefined && !group.isRetired) return false
  const primary = pass.draft.get('node', group.primaryId)
  if (primary === undefined) return true
  if (primary.status.state !== 'ready' && !group.isRetired) return false
  const hasFailed = lastMove?.error !== undefined && !lastMove.isCancelled
  if (hasFailed && !hasWaited(pass, lastMove.atMs, hourMs)) return false
  return hasWaited(pass, Math.max(group.updatedAtMs, primary.updatedAtMs), minuteMs)
}
