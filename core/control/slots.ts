// Groups a service's tasks by slot, and provides helpers to create and stop tasks. A slot is one
// replica of a replicated service, or one node of a global service. A slot usually has one active
// task and a few finished tasks. During a restart or an update, it has two active tasks.

import { present } from '../base/assert.ts'
import { defined } from '../base/defined.ts'
import { makeId, type NodeId, type TaskId } from '../base/id.ts'
import { lookUp } from '../base/look-up.ts'
import { memoized } from '../base/maps.ts'
import { socketOfTask } from '../object/docker-socket.ts'
import { addressLabel } from '../object/fixed-address.ts'
import type { Labels } from '../object/meta.ts'
import { findHealthyNode } from '../object/prior-health.ts'
import type { Service, TaskSpec, TaskVersion } from '../object/service.ts'
import { isGlobal } from '../object/service.ts'
import {
  compareInSlot,
  type DesiredState,
  isEnded,
  isExcused,
  isWanted,
  type RestartHistory,
  slotKey,
  type Task,
  type TaskHold,
} from '../object/task.ts'
import { keepsImageVolumes } from '../object/volume/replica-volumes.ts'
import { fitsAfterPredecessor } from '../schedule/scheduler.ts'
import { isSameTask, withHostAccessOf } from '../spec/same-task.ts'
import { taskCountOf, workloadShareOf } from '../spec/workload.ts'
import { type ControlPass, oncePerPass } from './controller.ts'
import { findWait, hasLocalDependency } from './dependencies.ts'
import { loginOfVersion } from './rollback-login.ts'
import { isDirty } from './task-change.ts'

export interface TaskSlot {
  readonly key: string
  /** The replica number, starting at 1. It is 0 for the slots of a global service. */
  readonly number: number
  /**
   * The slot's tasks, sorted by spec version and then by age. A restarted task of an old version
   * therefore precedes its successor.
   */
  readonly tasks: readonly Task[]
  /**
   * The tasks that are meant to be running and have not finished. They are in the same order as in
   * `tasks`.
   */
  readonly active: readonly Task[]
}

/**
 * Groups tasks into slots, sorted by slot number. Tasks with the desired state `remove` are left
 * out.
 */
export const slotsOf = memoized((tasks: readonly Task[]): readonly TaskSlot[] => {
  const kept = tasks.filter(({ desiredState }) => desiredState !== 'remove')
  // Building the key of a slot for each of its tasks would take most of the time.
  return [...Map.groupBy(kept, ({ slot, nodeId = '' }) => slot || nodeId)]
    .sort(([a], [b]) => ((typeof a === typeof b ? a < b : typeof a === 'string') ? -1 : 1))
    .map(([, list]) => {
      const first = present(list.sort(compareInSlot)[0], 'a task of the slot')
      return { key: slotKey(first), number: first.slot, tasks: list, active: list.filter(isActive) }
    })
})

/**
 * Returns the keys of the slots that still have a task on a node. Tasks that are being removed
 * count too.
 */
export function takenSlots(tasks: readonly Task[]): ReadonlySet<string> {
  const isThere = ({ status: { state } }: Task): boolean => state !== 'pending' && !isEnded(state)
  return new Set(tasks.filter(isThere).map(slotKey))
}

/** Reports whether the task has not finished and is not supposed to stop. */
export function isActive(task: Task): boolean {
  return isWanted(task) && !isEnded(task.status.state)
}

/** Reports whether the task is assigned to a node and has not finished. */
export function isPlaced({ status: { state } }: Task): boolean {
  return state !== 'new' && state !== 'pending' && !isEnded(state)
}

/** Reports whether the task belongs to a job and has completed successfully. */
export function hasCompleted(task: Task): boolean {
  return task.jobIteration !== undefined && task.status.state === 'complete'
}

/** Reports whether the task's program has started. A node forgets its containers at a reboot. */
export function hasEverStarted({ status }: Task): boolean {
  return status.container !== undefined || status.runningSinceMs !== undefined
}

/** Reports whether a global job's node was lost before it reported the start of this task. */
export function isMissedJob({ slot, jobIteration, status }: Task): boolean {
  return (
    slot === 0 &&
    jobIteration !== undefined &&
    status.state === 'orphaned' &&
    status.container === undefined
  )
}

/**
 * Returns the desired state of the service's started tasks: `complete` for a job, and otherwise
 * `running`.
 */
export function goalOf(service: Service): 'running' | 'complete' {
  return service.job === undefined ? 'running' : 'complete'
}

/**
 * Creates an unscheduled task for a slot. If the service's dependencies are not satisfied, the task
 * is marked as waiting for them (see `TaskHold`).
 */
export function putTask(
  pass: ControlPass,
  service: Service,
  options: {
    readonly slot: Pick<Task, 'slot' | 'nodeId'>
    /** The desired state. For a job, `running` is converted to `complete`. */
    readonly desiredState: 'ready' | 'running'
    /** The spec and version to use instead of the service's current spec. */
    readonly from?: TaskVersion & Pick<Task, 'serviceLabels'>
    readonly restarts?: RestartHistory
    readonly startAtMs?: number
    readonly isHeldBack?: boolean
    readonly error?: string
  },
): Task {
  const { slot, desiredState, from, restarts, startAtMs, isHeldBack, error } = options
  const spec: TaskSpec = from?.spec ?? service.spec.task
  // The name of an older version's image may have passed to a newer build.
  const olderId = from && !isSameTask(spec, service.spec.task) ? from.imageId : undefined
  const imageId = olderId ?? lookUp(service.imageIds, spec.container.image)
  const next = desiredState === 'running' ? goalOf(service) : desiredState
  const hold = holdOf(pass, service, { specVersion: from?.specVersion, next, nodeId: slot.nodeId })
  const earlier = slotTasksOnce(pass, service.id, () =>
    Map.groupBy(pass.draft.tasksOfService(service.id), slotKey),
  )
  const healthyOn = findHealthyNode(spec, earlier.get(slotKey(slot)) ?? [])
  return pass.draft.put<Task>({
    kind: 'task',
    id: makeId<TaskId>(pass.random),
    serviceId: service.id,
    serviceName: service.spec.name,
    serviceLabels: from ? olderLabels(service, from.serviceLabels) : service.spec.labels,
    slot: slot.slot,
    ...(slot.slot === 0 && slot.nodeId !== undefined ? { nodeId: slot.nodeId } : {}),
    spec,
    specVersion: from?.specVersion ?? service.specVersion,
    ports: service.endpoint.ports,
    networks: [],
    ...(keepsImageVolumes(service.spec) && { keepsImageVolumes: true }),
    ...socketOfTask(service, spec),
    status: {
      state: 'pending',
      atMs: pass.draft.nowMs,
      message: 'pending task scheduling',
      ...defined({ error }),
    },
    desiredState: hold === undefined ? next : 'ready',
    ...defined({ hold }),
    ...(service.job === undefined ? {} : { jobIteration: service.job.iteration }),
    ...defined({ restarts, startAtMs, healthyOn }),
    ...(isHeldBack === true ? { isHeldBack } : {}),
    ...defined({
      registryAuth: from ? loginOfVersion(service, from) : service.registryAuth,
      imageId,
    }),
  })
}

/** A node of a global service also keeps its address on the LAN until the update reaches it. */
function olderLabels({ spec }: Service, older: Labels): Labels {
  const labels = withHostAccessOf(older, spec.labels)
  if (!isGlobal(spec.mode) || older[addressLabel] === labels[addressLabel]) return labels
  return { ...labels, [addressLabel]: older[addressLabel] ?? '' }
}

/** Caches the tasks of each slot. The tasks that a pass adds know nothing new about the slot's health. */
const slotTasksOnce = oncePerPass<ReadonlyMap<string, readonly Task[]>>()

/**
 * Caches whether a service version has ever run. The answer cannot change during a controller pass,
 * because no task starts during a pass.
 */
const hasRunOnce = oncePerPass<boolean>()

/**
 * Returns the `hold` field for a new task, which marks the task as waiting for other services.
 * Returns undefined if the task does not need to wait.
 */
function holdOf(
  pass: ControlPass,
  service: Service,
  task: {
    readonly specVersion: number | undefined
    readonly next: DesiredState
    readonly nodeId: NodeId | undefined
  },
): TaskHold | undefined {
  const { specVersion, next, nodeId } = task
  const waits = (isAgain: boolean): boolean =>
    findWait(pass, service, isAgain, nodeId) !== undefined
  if (!waits(false) && !waits(true)) return undefined
  const onlyOn = hasLocalDependency(pass.draft, service, nodeId) ? nodeId : undefined
  const key = `${specVersion} ${service.specVersion} ${service.job?.iteration} ${service.updateStatus?.state} ${onlyOn}`
  const isAgain = hasRunOnce(pass, key, () => hasVersionRun(pass, service, specVersion, onlyOn))
  return waits(isAgain) ? { next, isAgain } : undefined
}

/** Reports whether a version, by default the current one, has run in the cluster or on one node. */
function hasVersionRun(
  { draft }: ControlPass,
  service: Service,
  specVersion: number | undefined,
  nodeId: NodeId | undefined,
): boolean {
  const isSame = (task: Task): boolean =>
    specVersion === undefined ? !isDirty(service, task) : task.specVersion === specVersion
  const newestOther = (tasks: readonly Task[]): number =>
    Math.max(0, ...tasks.map((task) => (isSame(task) ? 0 : task.specVersion)))
  // A service version is considered to have run as soon as one of its containers has started, even
  // if the container never became healthy. At that point, the version has already replaced the
  // previous version. A node forgets its containers at a reboot, so on one node it is enough that a
  // task was allowed to start.
  const ran = (nodeId === undefined ? draft.tasksOfService(service.id) : draft.tasksOfNode(nodeId))
    .filter((task) => task.serviceId === service.id && task.jobIteration === service.job?.iteration)
    .filter(
      ({ status, hold }) =>
        hold?.isAgain ?? (nodeId !== undefined || status.container !== undefined),
    )
  const otherVersion = newestOther(ran)
  const { state = '' } = service.updateStatus ?? {}
  if (state.startsWith('rollback')) {
    if (nodeId === undefined || ran.some(isSame)) return true
    // A node that has run neither the target nor the failed version still lacks the migration.
    return (
      state !== 'rollback_completed' &&
      otherVersion > 0 &&
      otherVersion === newestOther(draft.tasksOfService(service.id))
    )
  }
  // A version that is deployed again after another one needs its migration again.
  return ran.some(
    (task) =>
      isSame(task) &&
      (specVersion !== undefined || isActive(task) || task.specVersion > otherVersion),
  )
}

/**
 * Sets a task's desired state to `shutdown`, unless it is a completed job task. An unscheduled task
 * is also marked as stopped, because no node will ever report on it.
 */
export function putShutdown(pass: Pick<ControlPass, 'draft' | 'wake'>, task: Task): void {
  if (!isWanted(task) || hasCompleted(task)) return
  const { state } = task.status
  const isWithNode = state !== 'new' && state !== 'pending'
  // A node's status report normally triggers the next controller pass. This task has no node to
  // send a report, so the pass is requested here.
  if (!isWithNode) pass.wake(pass.draft.nowMs)
  pass.draft.put<Task>({
    ...task,
    desiredState: 'shutdown',
    ...(isWithNode
      ? {}
      : {
          status: {
            ...task.status,
            state: 'shutdown',
            atMs: pass.draft.nowMs,
            message: 'shutdown',
          },
        }),
  })
}

/** Reports whether stopping one of the `before` tasks would free enough resources for the task. */
export function fitsAfterStopping(pass: ControlPass, before: readonly Task[], task: Task): boolean {
  return before.some(
    ({ nodeId }) => nodeId !== undefined && fitsAfterPredecessor(pass.draft, nodeId, task),
  )
}

/**
 * Reports whether the scheduler found no node for the task. If the task was created in this
 * controller pass, the scheduler has not seen it yet, so another pass is requested.
 */
export function isUnschedulable(pass: ControlPass, task: Task): boolean {
  if (task.status.state !== 'pending') return false
  if (task.version !== pass.draft.index) return true
  wakeAfterScheduling(pass, task)
  return false
}

/**
 * Requests a pass that sees the scheduler's decision, because no node reports on an unschedulable task.
 * A global service waits for the next round (core/machine/fleet-pace.ts). Otherwise, each round of its
 * update would examine all nodes twice.
 */
export function wakeAfterScheduling(pass: ControlPass, { slot }: Task): void {
  pass.wake(pass.draft.nowMs + (slot === 0 ? 1 : 0))
}

/** One pass creates at most this fraction of the work of the largest service. */
const passShareMax = 0.2
/** The time between the starts of two such passes. It must exceed the duration of a pass. */
const passPauseMs = 1_000

/** Returns how many of the wanted tasks this pass creates, and requests another pass for the others. */
export function affordableCount(pass: ControlPass, { spec }: Service, wanted: number): number {
  if (wanted <= 1) return wanted
  const countMax = Math.ceil((taskCountOf(spec) * passShareMax) / workloadShareOf(spec))
  if (wanted > countMax) pass.wake(pass.draft.nowMs + passPauseMs)
  return Math.min(wanted, countMax)
}

/** Reports whether the task exited through its own fault within the monitoring period. */
export function hasFailed(task: Task, monitorMs: number): boolean {
  if (isExcused(task.status)) return false
  const { state, atMs, runningSinceMs } = task.status
  const isFailure =
    state === 'failed' ||
    state === 'rejected' ||
    (state === 'complete' && (task.spec.restart?.condition ?? 'any') === 'any')
  return isFailure && atMs - (runningSinceMs ?? atMs) <= monitorMs
}
