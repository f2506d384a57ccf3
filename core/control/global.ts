// This controller runs one task of a global service on every eligible node, including nodes that
// join later.

import { defined } from '../base/defined.ts'
import { lookUp } from '../base/look-up.ts'
import type { Node } from '../object/node.ts'
import { isAvailable } from '../object/node.ts'
import { isOnEachNode } from '../object/node-scope.ts'
import type { Service, TaskVersion } from '../object/service.ts'
import { isPrevented, mayRun, slotKey, type Task } from '../object/task.ts'
import { forTask, usageOf } from '../schedule/node-usage.ts'
import { isEligible } from '../schedule/ranking.ts'
import { decideRestart } from '../schedule/restart-policy.ts'
import { matchesNode, parseConstraints } from '../spec/constraint.ts'
import { withConstraints } from '../spec/stopped.ts'
import type { Draft } from '../store/draft.ts'
import type { ControlPass } from './controller.ts'
import { nodesIn, tasksIn } from './controller.ts'
import { restoredImageIds } from './images/image-ids.ts'
import { putTask } from './new-tasks.ts'
import { withLoginFor } from './rollback-login.ts'
import {
  hasEverStarted,
  isPlaced,
  isRunningOrReady,
  slotsOf,
  type TaskSlot,
  takenSlots,
  wakeAfterScheduling,
} from './slots.ts'
import { isRolledBack } from './source-deployment.ts'
import { isDirty, isTaskChange } from './task-change.ts'
import { hasCrashed } from './version/failure.ts'
import { lostPartOf } from './version/last-good.ts'
import { isExcusedSlot, slotStateOf } from './version/slot-state.ts'
import { hasPassedTrial } from './version/trial.ts'

/**
 * Creates the missing tasks of a global service. enforce.ts removes tasks from nodes that are no
 * longer eligible.
 */
export function coverNodes(pass: ControlPass, service: Service): void {
  if (service.spec.mode.type !== 'global') return
  const tasks = tasksIn(pass, service)
  const slots = new Map(slotsOf(tasks).map((slot) => [slot.key, slot]))
  const taken = takenSlots(tasks)
  const constraints = parseConstraints(service.spec.task.placement?.constraints ?? [])
  let room: number | undefined
  for (const node of nodesIn(pass)) {
    if (!isAvailable(node) || !matchesNode(constraints, node)) continue
    const key = slotKey({ slot: 0, nodeId: node.id })
    const slot = slots.get(key)
    if (slot === undefined && isOnEachNode(service.spec.labels)) {
      room ??= roomForNewNodes(pass, tasks)
      if (room-- <= 0) {
        pass.wake(pass.draft.nowMs + firstStarts.checkMs)
        continue
      }
    }
    const from = slot && findInterrupted(pass, service, slot, node)
    if (from !== undefined) {
      putTask(pass, service, { slot: from, desiredState: 'ready', from })
      continue
    }
    if (slot !== undefined && (slot.active.length > 0 || isDone(pass, service, slot))) continue
    const isUpdate = slot?.tasks.some((task) => isDirty(service, task)) === true
    const desiredState = taken.has(key) || isUpdate ? 'ready' : 'running'
    const safe = defined({ from: versionBeforePause(service, slot) })
    const task = putTask(pass, service, {
      slot: { slot: 0, nodeId: node.id },
      desiredState,
      ...safe,
    })
    // If the scheduler refuses the new version, the node must resume the old one.
    if (isUpdate) wakeAfterScheduling(pass, task)
  }
}

/**
 * The first task of a service makes a node download an image, and set up networks and ports. Nodes may
 * share a registry, a link or a host, so in a large fleet only some of them do that at the same time.
 * A slow node gives up its place after `turnMs`. Other global services start everywhere together, because
 * each group of new addresses would be one more message to every node of their overlay.
 */
const firstStarts = { unlimitedMax: 20, leastCount: 10, share: 0.1, turnMs: 10_000, checkMs: 1_000 }

/** Returns how many more nodes may get their first task of a service now. */
function roomForNewNodes({ draft }: ControlPass, tasks: readonly Task[]): number {
  const { unlimitedMax, leastCount, share, turnMs } = firstStarts
  const nodeCount = draft.count('node')
  if (nodeCount <= unlimitedMax) return Infinity
  const isStarting = (task: Task): boolean =>
    draft.nowMs < task.createdAtMs + turnMs &&
    isPlaced(task) &&
    task.status.state !== task.desiredState &&
    task.restarts === undefined
  return Math.max(leastCount, Math.floor(share * nodeCount)) - tasks.filter(isStarting).length
}

/** Returns the last healthy version, if the update has paused before it reached the node. */
function versionBeforePause(
  service: Service,
  slot: TaskSlot | undefined,
): (TaskVersion & Pick<Task, 'serviceLabels'>) | undefined {
  const { spec, specVersion, healthySpec, updateStatus } = service
  if (updateStatus?.state !== 'paused' || updateStatus.isWaiting === true) return undefined
  if (healthySpec === undefined || !isTaskChange(healthySpec, spec)) return undefined
  if (slot?.tasks.some((task) => !isDirty(service, task))) return undefined
  const { imageIds } = { ...service, ...restoredImageIds(service, healthySpec) }
  const { task, labels } = withConstraints(
    healthySpec,
    () => spec.task.placement?.constraints ?? [],
  )
  const imageId = lookUp(imageIds, task.container.image)
  // Any lower number marks the task as outdated.
  return {
    spec: task,
    specVersion: specVersion - 1,
    serviceLabels: labels,
    ...defined({ imageId, registryAuth: withLoginFor(service, healthySpec).registryAuth }),
  }
}

/**
 * Returns the task of an older version that the node must resume, because that task ended while the node was
 * down or drained, and the new version cannot start there yet.
 */
function findInterrupted(
  pass: ControlPass,
  service: Service,
  slot: TaskSlot,
  node: Node,
): Task | undefined {
  const { draft } = pass
  const { tasks, active } = slot
  if (active.some((task) => (mayRun(task) && isPlaced(task)) || isRunningOrReady(task)))
    return undefined
  // With start-first, a rejected version may have failed while an older one kept serving.
  const isOutlived = ({ status }: Task): boolean =>
    status.state === 'failed' &&
    tasks.some((other) => other.status.runningSinceMs && other.status.atMs > status.atMs)
  const last = tasks.findLast((task) => hasEverStarted(task) && !isOutlived(task))
  if (last === undefined || !isDirty(service, last)) return undefined
  // yield-room.ts decides when a version returns that has stopped for a dependency.
  if (tasks.findLast(({ specVersion }) => specVersion === last.specVersion)?.hasYielded)
    return undefined
  if (active.some(({ specVersion }) => specVersion <= last.specVersion)) return undefined
  const isSound = hasPassedTrial(service, last, draft.nowMs) || last.restarts?.hasProved
  if (!isSound && (isRolledBack(service) || hasCrashed(last) || last.restarts?.failures))
    return undefined
  const state = slotStateOf(draft, service, slot, draft.nowMs)
  if (state.type === 'blocked' && state.excusedAtMs > draft.nowMs) pass.wake(state.excusedAtMs)
  // A paused update gives the node its last good version, which the node may never have had.
  const isUnstartable = tasks.slice(tasks.indexOf(last)).some(({ status }) => isPrevented(status))
  const isStuck = state.type === 'failed' || isUnstartable || isExcusedSlot(state, draft.nowMs)
  const isWaiting =
    state.type === 'blocked' &&
    (state.obstacle.type !== 'download' || state.task.status.download !== undefined)
  // In a rollback, the operator does not expect the replaced version to start.
  if (!isStuck && (!isWaiting || isRolledBack(service))) return undefined
  // A task that found no place is stopped again, and must not be created without end.
  const isRefusedBefore = tasks
    .slice(tasks.indexOf(last) + 1)
    .some(
      (task) =>
        task.specVersion === last.specVersion &&
        task.status.state === 'shutdown' &&
        task.createdAtMs >= node.updatedAtMs,
    )
  return !isRefusedBefore && mayResume(draft, service, last, node) ? last : undefined
}

/** Reports whether the version of an ended task still fits on the node, and is allowed to start again. */
export function mayResume(draft: Draft, service: Service, task: Task, node: Node): boolean {
  const again = { ...task, desiredState: 'ready' } as const
  return (
    // The operator may have stopped the service in order to convert its data for the new version.
    task.specVersion >= (service.changedWhileStopped ?? 0) &&
    isEligible(draft, forTask(usageOf(draft, node), again), again) &&
    lostPartOf(draft, service, task) === undefined &&
    decideRestart(task, draft.nowMs).isAllowed
  )
}

/** Reports whether the slot's last task has exited and its restart policy forbids a replacement. */
function isDone(pass: ControlPass, service: Service, slot: TaskSlot): boolean {
  const last = slot.tasks.at(-1)
  if (last === undefined || isDirty(service, last)) return false
  const { state } = last.status
  const isByItself = state === 'complete' || state === 'failed' || state === 'rejected'
  return isByItself && !decideRestart(last, pass.draft.nowMs).isAllowed
}
