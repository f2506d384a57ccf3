// Groups a service's tasks by slot, and provides helpers to examine and stop tasks. A slot is one
// replica of a replicated service, or one node of a global service. A slot usually has one active
// task and a few finished tasks. During a restart or an update, it has two active tasks.

import { present } from '../base/assert.ts'
import type { NodeId } from '../base/id.ts'
import { memoized } from '../base/maps.ts'
import type { Service } from '../object/service.ts'
import {
  compareInSlot,
  isEnded,
  isWaitingVersion,
  isWanted,
  slotKey,
  type Task,
} from '../object/task.ts'
import { withoutLossAdvice } from '../object/update-message.ts'
import { fitsAfterPredecessor } from '../schedule/scheduler.ts'
import { taskCountOf, workloadShareOf } from '../spec/workload.ts'
import type { View } from '../store/view.ts'
import type { ControlPass } from './controller.ts'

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
  return Array.from(
    Map.groupBy(kept, ({ slot, nodeId = '' }) => slot || nodeId).values(),
    slotOf,
  ).sort((a, b) => a.number - b.number || (a.key < b.key ? -1 : 1))
})

/** Maps each task to the slot in which it was last seen, because a pass changes few of the slots. */
const lastSlots = new WeakMap<Task, TaskSlot>()

function slotOf(tasks: Task[]): TaskSlot {
  const one = present(tasks[0], 'a task of the slot')
  const last = lastSlots.get(one)
  if (last?.tasks.length === tasks.length && tasks.every((task) => lastSlots.get(task) === last))
    return last
  tasks.sort(compareInSlot)
  const slot = { key: slotKey(one), number: one.slot, tasks, active: tasks.filter(isActive) }
  for (const task of tasks) lastSlots.set(task, slot)
  return slot
}

/** Returns the tasks that have not finished. Most of a service's tasks are its history. */
export const unendedOf = memoized((tasks: readonly Task[]): readonly Task[] =>
  tasks.filter(({ status }) => !isEnded(status.state)),
)

const tasksByService = memoized((tasks: readonly Task[]) =>
  Map.groupBy(tasks, ({ serviceId }) => serviceId),
)

/** Returns a service's tasks on a node. The list stays the same until a task of that node changes. */
export function tasksOn(view: View, { id }: Service, nodeId: NodeId): readonly Task[] {
  return tasksByService(view.tasksOfNode(nodeId)).get(id) ?? []
}

/**
 * Returns the keys of the slots that still have a task on a node. Tasks that are being removed
 * count too.
 */
export function takenSlots(tasks: readonly Task[]): ReadonlySet<string> {
  const isThere = ({ status }: Task): boolean => status.state !== 'pending'
  return new Set(unendedOf(tasks).filter(isThere).map(slotKey))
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
 * Reports whether the task is running or about to start. While this is false, the previous task in
 * the same slot is still allowed to start.
 */
export function isRunningOrReady(task: Task): boolean {
  const { state } = task.status
  return (state === 'ready' || state === 'running') && !isWaitingVersion(task)
}

/**
 * Sets a task's desired state to `shutdown`, unless it is a completed job task. An unscheduled task
 * is also marked as stopped, because no node will ever report on it.
 */
export function putShutdown(pass: Pick<ControlPass, 'draft' | 'wake'>, task: Task): void {
  if (!isWanted(task) || hasCompleted(task)) return
  const { state, error } = task.status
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
            ...(error !== undefined && { error: withoutLossAdvice(error) }),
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
