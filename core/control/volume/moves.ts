// Carries a move through its phases (core/object/volume/volume-group.ts). The functions return the
// changed group without storing it, and write the tasks and the volumes' locations to the draft.

import { defined } from '../../base/defined.ts'
import type { NodeId } from '../../base/id.ts'
import { formatHumanDuration, minuteMs } from '../../base/time.ts'
import { isLeased, replaceableAtMs } from '../../object/lease.ts'
import { compareInSlot, isEnded, isWanted, type Task } from '../../object/task.ts'
import { cutOf } from '../../object/volume/volume-copy.ts'
import type { VolumeGroup, VolumeMove } from '../../object/volume/volume-group.ts'
import { isAllowedOn } from '../../schedule/placement-check.ts'
import { volumesOn } from '../../schedule/volumes.ts'
import type { Draft } from '../../store/draft.ts'
import type { View } from '../../store/view.ts'
import { readyCopies } from '../../store/volume-copies.ts'
import { hasLastChanges, isNodeLost, nameOfNode } from '../../store/volume-groups.ts'
import type { ControlPass } from '../controller.ts'
import { putTask } from '../new-tasks.ts'
import { isActive, putShutdown } from '../slots.ts'
import { moveObstacle, siblingsOf, type UsedGroup } from './destinations.ts'
import { tasksOfGroup } from './volume-uses.ts'
import { putPlaces } from './volumes.ts'

/** While the tasks still run, a move waits this long for a node that is down, and then resumes. */
const downMsMax = 5 * minuteMs
/** The pause between two attempts to move a group off a drained node. */
const retryMs = minuteMs

/**
 * Reports whether the duration has passed, and otherwise requests a pass for that time. Only time
 * under this leader counts, because the whole site may have been without power before.
 */
export function hasWaited(pass: ControlPass, sinceMs: number, durationMs: number): boolean {
  const dueMs = Math.max(sinceMs, pass.leadingSinceMs) + durationMs
  if (dueMs > pass.draft.nowMs) pass.wake(dueMs)
  return dueMs <= pass.draft.nowMs
}

export function startMove(
  { nowMs }: Draft,
  group: VolumeGroup,
  request: Pick<VolumeMove, 'toNodeId' | 'cause' | 'emptyNames'>,
): VolumeGroup {
  const { copies, dropIds = [] } = group
  const { toNodeId, cause } = request
  const { cutAtMs, cuts, finalAtMs } = copies.find(({ nodeId }) => nodeId === toNodeId) ?? {}
  const phase = cause === 'user' || cause === 'drain' ? 'copying' : 'stopping'
  return {
    ...group,
    // The new epoch invalidates the reports about a copy that the destination may have deleted.
    epoch: group.epoch + (dropIds.includes(toNodeId) ? 1 : 0),
    dropIds: dropIds.filter((id) => id !== toNodeId),
    copies: [
      ...copies.filter(({ nodeId }) => nodeId !== toNodeId),
      { nodeId: toNodeId, ...defined({ cutAtMs, cuts, finalAtMs }) },
    ],
    move: { ...request, phase, startedAtMs: nowMs },
  }
}

/** Starts to move a group off a drained node, if the node of one of its copies can run the tasks. */
export function followDrain(pass: ControlPass, used: UsedGroup): VolumeGroup {
  const { draft } = pass
  const { group } = used
  const { lastMove, primaryId } = group
  const primary = draft.get('node', primaryId)
  if (primary?.spec.availability !== 'drain' || primary.status.state !== 'ready') return group
  const hasFailed =
    lastMove?.cause === 'drain' && lastMove.error !== undefined && !lastMove.isCancelled
  if (group.move !== undefined || (hasFailed && !hasWaited(pass, lastMove.atMs, retryMs)))
    return group
  const toNodeId = drainDestination(draft, used)
  return toNodeId === undefined ? group : startMove(draft, group, { toNodeId, cause: 'drain' })
}

/** Returns the node to which a drain of the primary moves the group, if there is one. */
export function drainDestination(view: View, used: UsedGroup): NodeId | undefined {
  const joined = siblingsOf(view, used).map(({ move, primaryId }) => move?.toNodeId ?? primaryId)
  const { copies } = used.group
  const together = copies.filter(({ nodeId }) => joined.includes(nodeId))
  return [...together, ...readyCopies(view, used.group), ...copies].find(
    ({ nodeId, isRefused }) =>
      !isRefused && !isNodeLost(view, nodeId) && moveObstacle(view, used, nodeId) === undefined,
  )?.nodeId
}

/** Takes the steps of a move that need no report from a node. */
export function advanceMove(pass: ControlPass, used: UsedGroup): VolumeGroup {
  const { draft } = pass
  const { group } = used
  const { move } = group
  if (move === undefined) return group
  const isDrained = draft.get('node', group.primaryId)?.spec.availability === 'drain'
  if (move.cause === 'drain' && move.phase === 'copying' && !isDrained) {
    return abandonMove(draft, group, { error: 'the node is no longer drained', isCancelled: true })
  }
  const error = moveFault(pass, used, move)
  if (error !== undefined) return abandonMove(draft, group, { error })
  if (move.phase === 'copying') return group
  replaceTasks(pass, group, move.toNodeId)
  if (move.phase !== 'stopping' || !haveTasksStopped(pass, group)) return group
  return isLossy(move) ? promote(group, move) : { ...group, move: { ...move, phase: 'flushing' } }
}

export function promote(group: VolumeGroup, move: VolumeMove): VolumeGroup {
  return { ...group, epoch: group.epoch + 1, move: { ...move, phase: 'promoting' } }
}

/** Reports whether the move starts from the copy as it is, without the primary's last changes. */
export function isLossy({ cause }: Pick<VolumeMove, 'cause'>): boolean {
  return cause === 'forced' || cause === 'failover'
}

function moveFault(pass: ControlPass, used: UsedGroup, move: VolumeMove): string | undefined {
  const { draft } = pass
  const { toNodeId, phase } = move
  const needed =
    isLossy(move) || phase === 'promoting' ? [toNodeId] : [toNodeId, used.group.primaryId]
  for (const id of needed.filter((each) => isNodeLost(draft, each))) {
    const node = draft.get('node', id)
    if (node === undefined) return `node ${id} was removed`
    if (
      phase !== 'copying' ||
      hasWaited(pass, node.status.downAtMs ?? node.updatedAtMs, downMsMax)
    ) {
      return `${nameOfNode(draft, id)} is down`
    }
  }
  return phase === 'copying' ? moveObstacle(draft, used, toNodeId) : undefined
}

/**
 * Stops the tasks that use the group on its primary, and creates a successor for each slot. The
 * successors stay pending during the move, and start on whichever node is the primary afterwards.
 */
export function replaceTasks(
  pass: ControlPass,
  group: Pick<VolumeGroup, 'primaryId' | 'names'>,
  toNodeId: NodeId,
): void {
  const { draft } = pass
  const destination = draft.get('node', toNodeId)
  const tasks = tasksOfGroup(draft, group)
    .filter((task) => isActive(task) || (isWanted(task) && task.status.state === 'orphaned'))
    .sort(compareInSlot)
  for (const task of tasks) putShutdown(pass, task)
  for (const task of tasks) {
    const service = draft.get('service', task.serviceId)
    const others = draft.tasksOfService(task.serviceId).filter(({ slot }) => slot === task.slot)
    if (service === undefined || task.slot === 0 || others.some(isActive)) continue
    // The successor keeps the spec, so that the move does not advance an update that is paused.
    const from = destination !== undefined && isAllowedOn(destination, task) ? task : undefined
    putTask(pass, service, {
      slot: task,
      desiredState: 'ready',
      ...defined({ from, restarts: task.restarts }),
    })
  }
}

/** Reports whether each task has ended, or is on a lost node and holds no lease that may be valid. */
export function haveTasksStopped(pass: ControlPass, group: VolumeGroup): boolean {
  const { draft } = pass
  const node = draft.get('node', group.primaryId)
  return tasksOfGroup(draft, group).every((task) => {
    if (node === undefined || isEnded(task.status.state)) return true
    if (node.status.state !== 'down') return false
    const { downAtMs } = node.status
    return (
      !isLeased(task) ||
      (downAtMs !== undefined && hasWaited(pass, downAtMs, replaceableAtMs(task, 0)))
    )
  })
}

/** Ends a move without changing the primary. The new epoch invalidates the move's late reports. */
export function abandonMove(
  { nowMs }: Draft,
  group: VolumeGroup,
  outcome: { readonly error: string; readonly isCancelled?: true },
): VolumeGroup {
  const { move, ...rest } = group
  if (move === undefined) return group
  const { toNodeId, cause } = move
  const lastMove = { toNodeId, cause, fromNodeId: group.primaryId, atMs: nowMs, ...outcome }
  return { ...rest, epoch: group.epoch + 1, lastMove }
}

/** Makes the destination the primary. `ageMs` is the age of its copy, if the node knows it. */
export function completeMove(draft: Draft, group: VolumeGroup, ageMs = Infinity): VolumeGroup {
  const { move, failoverSinceMs = Infinity, ...rest } = group
  if (move === undefined) return group
  const { toNodeId, cause, startedAtMs } = move
  const { primaryId: fromNodeId, names } = group
  const { nowMs } = draft
  const chosen = group.copies.find(({ nodeId }) => nodeId === toNodeId) ?? { nodeId: toNodeId }
  const [cutAtMs = 0] = names.flatMap((name) => cutOf(chosen, name) ?? []).sort((a, b) => a - b)
  const downAtMs = draft.get('node', fromNodeId)?.status.downAtMs ?? Infinity
  const lostAtMs = Math.min(failoverSinceMs, downAtMs, startedAtMs)
  const isLossless = isLossy(move) && hasLastChanges(draft, group, chosen)
  const missedMs = isLossless ? 0 : Math.max(0, lostAtMs - Math.max(cutAtMs, nowMs - ageMs))
  const copyAgeMs = isLossy(move) ? missedMs : undefined
  releasePlanned(draft, group)
  for (const name of names) movePlace(draft, name, { fromNodeId, toNodeId })
  if (copyAgeMs !== undefined && !isLossless) noteCopyAge(draft, { names, toNodeId, copyAgeMs })
  const source = { nodeId: fromNodeId, ...(isLossy(move) ? {} : { cutAtMs: nowMs }) }
  const newer = group.copies.filter((copy) =>
    names.some((name) => (cutOf(copy, name) ?? 0) > (cutOf(chosen, name) ?? 0)),
  )
  // After a restore of the cluster state, the source may hold a copy instead of its own writes.
  const ahead = isLossy(move) ? [source, ...newer] : []
  const aheadIds = [...new Set([...(group.aheadIds ?? []), ...ahead.map(({ nodeId }) => nodeId)])]
  return {
    ...rest,
    ...(aheadIds.length > 0 && { aheadIds }),
    primaryId: toNodeId,
    copies: [source, ...group.copies.filter(({ nodeId }) => nodeId !== toNodeId)],
    lastMove: {
      toNodeId,
      cause,
      fromNodeId,
      atMs: nowMs,
      ...defined({ copyAgeMs }),
      ...(isLossless && { losslessEpoch: group.epoch - 1 }),
    },
  }
}

/**
 * A service may have gained a volume that the old primary was to create, but never reported. That
 * planned location would keep the service's tasks from following their data.
 */
function releasePlanned(draft: Draft, { primaryId, names }: VolumeGroup): void {
  const moving = names
    .flatMap((name) => draft.get('volume', name)?.places ?? [])
    .flatMap(({ nodeId, slots }) => (nodeId === primaryId ? slots : []))
  for (const volume of draft.all('volume')) {
    const places = volume.places.filter(
      ({ nodeId, isMade, slots }) =>
        nodeId !== primaryId || isMade || !slots.some((slot) => moving.includes(slot)),
    )
    if (places.length < volume.places.length) putPlaces(draft, volume, places)
  }
}

/** Gives the slots that use the volume on one node to the volume on another node. */
export function movePlace(
  draft: Draft,
  name: string,
  { fromNodeId, toNodeId }: { readonly fromNodeId: NodeId; readonly toNodeId: NodeId },
): void {
  const volume = draft.get('volume', name)
  if (volume === undefined) return
  const merged = volume.places.filter(({ nodeId }) => nodeId === fromNodeId || nodeId === toNodeId)
  const place = { nodeId: toNodeId, slots: merged.flatMap(({ slots }) => slots), isMade: true }
  putPlaces(draft, volume, [...volume.places.filter((each) => !merged.includes(each)), place])
}

function noteCopyAge(
  draft: Draft,
  moved: {
    readonly names: readonly string[]
    readonly toNodeId: NodeId
    readonly copyAgeMs: number
  },
): void {
  const node = draft.get('node', moved.toNodeId)
  const note = `started from a copy that was ${formatHumanDuration(moved.copyAgeMs).toLowerCase()} old`
  for (const task of draft.pendingTasks().filter(isWanted)) {
    const volumes = node === undefined ? [] : volumesOn(node, task)
    if (volumes.some(({ name }) => moved.names.includes(name))) draft.put<Task>({ ...task, note })
  }
}
