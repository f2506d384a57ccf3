// Decides how a task is replaced by its successor in the same slot (replica). The cause can be an
// update, a rollback, a drain, rebalancing or a lost node.
//
//   stop-first:  old running ---------------> shutdown ... ended
//                new          ready(prepared)              running
//   start-first: old running -------------------------------------> shutdown
//                new  running (and healthy) --monitoring time-->
//
// A waiting task (desired state `ready`) has its image pulled and its container created. It is
// started when no other task is alive in the slot and its start time has come. The predecessor is
// stopped only when the successor is ready, so a missing image never takes down a working task.
// With start-first, the predecessor keeps serving until the successor has been healthy for the
// monitoring period. That wait is skipped if a task of the same version has already passed the
// monitoring period in another slot.
//
// If the service has unsatisfied dependencies, the task waits for those first (see
// dependencies.ts).

import { displacedTasks, sharesAddress } from '../allocate/slot-addresses.ts'
import { defined } from '../base/defined.ts'
import { memoized } from '../base/maps.ts'
import { isOnEachNode } from '../object/node-scope.ts'
import type { Service } from '../object/service.ts'
import {
  isEnded,
  isFirstAttempt,
  isStarted,
  isWaitingVersion,
  isWanted,
  mayRun,
  type Task,
} from '../object/task.ts'
import { lanWait } from '../schedule/lan.ts'
import { isAwaitingHealth } from '../spec/lifecycle-labels.ts'
import type { ControlPass } from './controller.ts'
import { tasksIn } from './controller.ts'
import { findWait } from './dependencies.ts'
import { mayStayOnNode } from './enforce.ts'
import { putTask } from './new-tasks.ts'
import { createSlotSummary, type SlotSummary } from './slot-summary.ts'
import {
  fitsAfterStopping,
  goalOf,
  hasEverStarted,
  isMissedJob,
  isPlaced,
  isRunningOrReady,
  isUnschedulable,
  putShutdown,
  slotsOf,
  type TaskSlot,
  takenSlots,
  wakeAfterScheduling,
} from './slots.ts'
import { isRolledBack } from './source-deployment.ts'
import { isUnstoppable } from './survivors.ts'
import { isDirty } from './task-change.ts'
import { nextStateOf, updateConfigOf } from './update-settings.ts'
import { isFrozenOn, serviceOn } from './version/node-version.ts'
import { roomCheckMs } from './version/obstacle.ts'
import { slotStateOf } from './version/slot-state.ts'
import { needsHealth, servingOf, trialMsOf, trialStartMs } from './version/trial.ts'

/**
 * The longest time that a replacement task waits for other tasks. There are two reasons to wait.
 * Other tasks may be about to free resources. They may also need time to start serving before the
 * predecessor of the waiting task is stopped.
 */
const otherTasksWaitMsMax = 15_000
/** Another service's task may have the address, and its end starts no pass for this service. */
const lanRecheckMs = 2_000
/** A report that only confirms a task's status starts no pass. */
const hearingRecheckMs = 1_000

/** One slot (a replica of a service), with its newest active task. */
interface Handover {
  readonly service: Service
  readonly slot: TaskSlot
  readonly newest: Task
  readonly summary: SlotSummary
}

/** Advances every slot of the service by stopping replaced tasks and starting waiting tasks. */
export function handOver(pass: ControlPass, service: Service): void {
  const tasks = tasksIn(pass, service)
  const leaving = takenSlots(tasks.filter(({ desiredState }) => desiredState === 'remove'))
  const slots = slotsOf(tasks)
  const summary = createSlotSummary(pass, slots)
  for (const slot of slots) {
    const newest = slot.active.at(-1)
    if (newest === undefined || isSettled(slot)) continue
    if (dropDisplaced(pass, slot) || dropOutdated(pass, slot, newest)) continue
    if (!isWaitingVersion(newest) && dropUnschedulable(pass, slot, newest)) continue
    if (dropNeedless(pass, slot, newest) || dropIntermediate(pass, { service, slot, newest }))
      continue
    if (switchToStopFirst(pass, { service, slot, newest, summary })) continue
    const isFree = !leaving.has(slot.key)
    const latest = slot.active.findLast(({ status }) => status.state === 'running')
    if (latest !== undefined) endReplaced(pass, { service, slot, latest, summary })
    if (latest !== undefined) dropLostStandIns(pass, slot, latest)
    if (isFree && newest.desiredState === 'ready')
      startWhenAllowed(pass, { service, slot, task: newest, summary })
    // The newest task may just have stopped this one.
    const before = pass.draft.get('task', slot.active.at(-2)?.id ?? '')
    // Only a waiting task may share the room of its successor, so it must have a node first.
    if (
      isFree &&
      before?.desiredState === 'ready' &&
      isPlaced(before) &&
      !isRunningOrReady(newest) &&
      !mayHaveStarted(pass, newest)
    ) {
      startWhenAllowed(pass, { service, slot, task: before, summary })
    }
  }
}

/**
 * Starts the prepared successor of a task that has stopped on a box, without examining the other boxes. A box
 * without a manager does the same locally (core/machine/task-handover.ts).
 */
export function handOverOn(pass: ControlPass, { serviceId, nodeId }: Task): void {
  const { draft } = pass
  const [stored, node] = [draft.get('service', serviceId), draft.get('node', nodeId ?? '')]
  if (stored === undefined || node === undefined || isFrozenOn(stored, node.id)) return
  const [own, service] = [{ ...pass, cohort: [node] }, serviceOn(draft, stored, node.id)]
  const [task, ...others] = tasksIn(own, service).filter(({ status }) => !isEnded(status.state))
  const isPrepared =
    task?.status.state === 'ready' && task.hold === undefined && others.length === 0
  if (isPrepared && !isDirty(service, task) && mayStayOnNode(own, service, task))
    handOver(own, service)
}

/** A node without a manager starts the waiting task of a global service itself (core/machine/task-handover.ts). */
function mayHaveStarted(pass: ControlPass, task: Task): boolean {
  if (task.slot > 0 || !isPlaced(task) || isWaitingVersion(task)) return false
  if (pass.isHeard(task)) return isStarted(task) && !mayRun(task)
  pass.wake(pass.draft.nowMs + hearingRecheckMs)
  return true
}

/** Reports whether the slot has no task to start and none to stop, which is true for most slots. */
const isSettled = memoized(({ tasks }: TaskSlot): boolean => {
  const wanted = tasks.filter(isWanted)
  return wanted.length === 1 && wanted.every(mayRun)
})

function startWhenAllowed(
  pass: ControlPass,
  { service, slot, task, summary }: Omit<Handover, 'newest'> & { readonly task: Task },
): void {
  if (awaitsDependencies(pass, { service, slot, task, summary })) return
  if (task.status.state === 'ready') {
    if (slot.active.some((other) => isUnstoppable(pass.draft, other))) return
    if (waitsForOtherSlot(pass, { service, slot, task, summary })) return
    endOlder(pass, slot, task)
  }
  // A node that has prepared this task has also reported whether it is still running the lost one.
  if (task.status.state !== 'ready' && slot.tasks.some(isMissedJob)) return
  // Until the new version is prepared, global.ts may have to resume the old one.
  if (task.status.state !== 'ready' && followsOtherVersion(service, slot, task)) return
  const isInTheWay = (other: Task | undefined): boolean =>
    other !== undefined && !isEnded(other.status.state) && !isAhead(service, slot, other, task)
  const others = slot.tasks.filter(({ id }) => id !== task.id)
  if (others.some(({ id }) => isInTheWay(pass.draft.get('task', id)))) return
  // The predecessor's node may be lost even after this task was scheduled.
  const error = lanWait(pass.draft, task)
  if (error !== undefined) {
    // The scheduler explains a pending task.
    if (task.status.state !== 'pending' && task.status.error !== error)
      pass.draft.put<Task>({ ...task, status: { ...task.status, error } })
    return pass.wake(pass.draft.nowMs + lanRecheckMs)
  }
  if (task.startAtMs !== undefined && task.startAtMs > pass.draft.nowMs) {
    pass.wake(task.startAtMs)
    return
  }
  const { startAtMs: _done, isHeldBack: _over, ...rest } = task
  pass.draft.put<Task>({ ...rest, desiredState: goalOf(service) })
}

function followsOtherVersion(service: Service, { number, tasks }: TaskSlot, task: Task): boolean {
  const last =
    number === 0 && service.job === undefined ? tasks.findLast(hasEverStarted) : undefined
  return (
    last !== undefined &&
    isDirty(service, last) &&
    last.specVersion < task.specVersion &&
    task.isHeldBack !== true
  )
}

/**
 * Reports whether the task must wait for its dependencies, and records in the task's status what it
 * is waiting for. When the dependencies are satisfied, this function clears the task's `hold`.
 */
function awaitsDependencies(
  pass: ControlPass,
  { service, slot, task, summary }: Omit<Handover, 'newest'> & { readonly task: Task },
): boolean {
  if (task.hold === undefined) {
    // A dependency may have restarted while the task was waiting for its image or for room.
    const isDue = task.status.state === 'ready' && isFirstAttempt(task)
    if (!isDue || findWait(pass, service, true, task.nodeId) === undefined) return false
    pass.draft.put<Task>({ ...task, hold: { next: 'ready', isAgain: true } })
    pass.wake(pass.draft.nowMs)
    return true
  }
  // The job that has completed is that of the restored version, and not the one for which this task waits.
  if (isWaitingVersion(task) && isRolledBack(service) && isDirty(service, task)) return true
  const wait = findWait(pass, service, task.hold.isAgain, task.nodeId)
  const { hold, status, ...rest } = task
  if (wait?.isFailing && isWaitingVersion(task) && blocksFallback(pass, task)) {
    pass.draft.put<Task>({ ...task, desiredState: 'remove' })
    putTask(pass, service, { slot: task, desiredState: nextStateOf(service), from: task })
    return true
  }
  if (wait !== undefined) {
    // Until the task is ready, its status shows the task's own progress. The message that says what
    // the task is waiting for is shown only afterwards.
    if (status.state === 'ready' && status.error !== wait.text) {
      pass.draft.put<Task>({ ...task, status: { ...status, error: wait.text } })
    }
    // Once `startAtMs` has passed, let the task's preparation (pulling the image and creating the
    // container) begin, even though the task is still waiting for dependencies. The preparation was
    // delayed until `startAtMs` if the previous task could not be prepared.
    const { isHeldBack, startAtMs = 0, ...due } = task
    if (isHeldBack === true && startAtMs > pass.draft.nowMs) pass.wake(startAtMs)
    else if (isHeldBack === true) pass.draft.put<Task>(due)
    return true
  }
  const isTold = status.state === 'ready'
  // Another pass would examine all boxes of the fleet, and nothing but its turn limits a box.
  const isImmediate = isTold && hold.next === 'ready' && isOnEachNode(service.spec.labels)
  if (!isImmediate) wakeAfterScheduling(pass, task)
  if (hold.next !== 'ready' && slot.active[0]?.id !== task.id) {
    // The task should run alongside its predecessor. However, the scheduler placed it on the
    // assumption that the predecessor stops first, so the task must be scheduled again.
    pass.draft.put<Task>({ ...task, desiredState: 'remove' })
    putTask(pass, service, { slot: task, desiredState: 'running', from: task })
    return true
  }
  const { error: _wait, ...plain } = status
  const freed = pass.draft.put<Task>({
    ...rest,
    status: isTold ? plain : status,
    desiredState: hold.next,
  })
  const [next] = isImmediate
    ? slotsOf(slot.tasks.map((each) => (each === task ? freed : each)))
    : []
  if (next !== undefined) startWhenAllowed(pass, { service, slot: next, task: freed, summary })
  return true
}

/** Reports whether the waiting task may have the room that an old version needs on its node. Its successor queues behind that version. */
function blocksFallback(pass: ControlPass, task: Task): boolean {
  const { draft } = pass
  const { nodeId, createdAtMs } = task
  if (nodeId === undefined || !isPlaced(task)) return false
  return draft
    .tasksOfNode(nodeId)
    .some(
      (other) =>
        isWanted(other) &&
        other.createdAtMs > createdAtMs &&
        draft.get('service', other.serviceId)?.fallbacks?.[nodeId] !== undefined &&
        isUnschedulable(pass, other),
    )
}

/**
 * Reports whether a new task should delay stopping its predecessor, because the predecessor is the
 * service's last running task. This applies only to services with the update order start-first.
 * Another replica may have had to stop its old task first, and the delay gives that replica time to
 * serve again. The delay is limited, because the other replica may fail.
 */
function waitsForOtherSlot(
  pass: ControlPass,
  { service, slot, task, summary }: Omit<Handover, 'newest'> & { readonly task: Task },
): boolean {
  const isServing = slot.active.some(({ status }) => status.state === 'running')
  if (!isServing || updateConfigOf(service).order !== 'start-first') return false
  const untilMs = task.status.atMs + otherTasksWaitMsMax
  if (pass.draft.nowMs < untilMs && summary.isLastToServe(slot)) {
    pass.wake(untilMs)
    return true
  }
  summary.noteGone(slot)
  return false
}

/**
 * Reports whether `other` is a successor of `task` and does not conflict with `task`. There is no
 * conflict if `other` is not running yet, or if both tasks are allowed to run at the same time.
 */
function isAhead(service: Service, { tasks }: TaskSlot, other: Task, task: Task): boolean {
  const isLater = tasks.findIndex(({ id }) => id === other.id) > tasks.indexOf(task)
  const isWaiting = other.desiredState === 'ready' || other.status.state === 'pending'
  const mayOverlap = nextStateOf(service) === 'running' && !sharesAddress(task, other)
  return isLater && (isWaiting || mayOverlap)
}

/**
 * Ends one of two tasks that have the same address and are both allowed to run, which happens when a
 * lost node returns. A needless replacement is removed, so that it does not count as a failed
 * attempt. Returns true if a task was ended.
 */
function dropDisplaced(pass: ControlPass, { active }: TaskSlot): boolean {
  const displaced = active.length < 2 ? [] : displacedTasks(active)
  for (const task of displaced) {
    if (task === active.at(-1)) pass.draft.put<Task>({ ...task, desiredState: 'remove' })
    else putShutdown(pass, task)
  }
  if (displaced.length > 0) pass.wake(pass.draft.nowMs)
  return displaced.length > 0
}

/**
 * Stops the slot's older tasks. This includes tasks on lost nodes, which stop when their node
 * returns.
 */
function endOlder(pass: ControlPass, slot: TaskSlot, task: Task): void {
  for (const other of slot.tasks.slice(0, slot.tasks.indexOf(task)))
    if (isWanted(other)) putShutdown(pass, other)
}

/**
 * Stops the tasks that `latest` replaces. A running task is kept until its successor has passed the
 * monitoring period.
 */
function endReplaced(
  pass: ControlPass,
  { service, slot, latest, summary }: Omit<Handover, 'newest'> & { readonly latest: Task },
): void {
  const older = slot.tasks.slice(0, slot.tasks.indexOf(latest)).filter(isWanted)
  if (older.length === 0) return
  // A check that the update does not wait for may never pass.
  const isUnchecked =
    isAwaitingHealth(latest.status.message) && !needsHealth(service, latest, slot.tasks)
  const atMs = isUnchecked ? (latest.status.runningSinceMs ?? 0) + trialMsOf(service) : Infinity
  const isFit = isUnchecked || trialStartMs(latest) < Infinity
  const isProved =
    isFit &&
    (latest.hasPassedTrial || atMs <= pass.draft.nowMs || summary.isProvedElsewhere(latest))
  for (const other of older) {
    if (isProved || other.status.state !== 'running') putShutdown(pass, other)
    else pass.wake(atMs)
  }
}

/**
 * Stops tasks that were still waiting for dependencies when a newer version of the service arrived.
 * Returns true if there were any such tasks.
 */
function dropOutdated(pass: ControlPass, { active }: TaskSlot, newest: Task): boolean {
  const outdated = active.filter((task) => task !== newest && isWaitingVersion(task))
  for (const task of outdated) putShutdown(pass, task)
  if (outdated.length > 0) pass.wake(pass.draft.nowMs)
  return outdated.length > 0
}

/** A replacement that was lost before its start would repeat the work of a task that has returned and run. */
function dropLostStandIns(pass: ControlPass, { number, tasks }: TaskSlot, latest: Task): void {
  for (const task of number === 0 ? [] : tasks.slice(tasks.indexOf(latest) + 1)) {
    const isLost = task.status.state === 'orphaned' && isWanted(task) && !hasEverStarted(task)
    if (isLost && task.specVersion === latest.specVersion) putShutdown(pass, task)
  }
}

/**
 * Stops tasks that cannot be scheduled and belong to an outdated version of the service. Returns
 * true if there were any.
 */
function dropUnschedulable(pass: ControlPass, { active, tasks }: TaskSlot, newest: Task): boolean {
  // The restart controller would replace such an orphaned task again at once, and without end.
  const isReplacedAgain = (task: Task): boolean =>
    isWanted(task) && task.status.state === 'orphaned' && task.status.atMs > newest.createdAtMs
  if (!isRunningOrReady(newest) && tasks.some(isReplacedAgain)) return false
  const needless = active.filter(
    (task) =>
      task.specVersion !== newest.specVersion &&
      task.isHeldBack !== true &&
      isUnschedulable(pass, task),
  )
  for (const task of needless) putShutdown(pass, task)
  return needless.length > 0
}

/**
 * Removes a replacement task that cannot be scheduled, if the old task is running or starting
 * again. The old task then no longer needs a replacement.
 */
function dropNeedless(pass: ControlPass, slot: TaskSlot, newest: Task): boolean {
  const { specVersion } = newest
  const isBack = (other: Task): boolean =>
    other !== newest && isPlaced(other) && other.specVersion === specVersion
  if (!slot.active.some(isBack) || !isUnschedulable(pass, newest)) return false
  pass.draft.put<Task>({ ...newest, desiredState: 'remove' })
  // The task that is back may be ready to start, and no report follows for a task without a node.
  pass.wake(pass.draft.nowMs)
  return true
}

/**
 * Stops the intermediate tasks that rapid successive updates leave behind, and keeps only the
 * serving task and the newest task. Returns true if this may have freed resources for the newest
 * task.
 */
function dropIntermediate(
  pass: ControlPass,
  { service, slot, newest }: { service: Service; slot: TaskSlot; newest: Task },
): boolean {
  const others = slot.active.filter((other) => other !== newest)
  // A task that is being evicted must wait for its own replacement, so such slots are skipped.
  if (others.length < 2 || others.some((task) => !mayStayOnNode(pass, service, task))) return false
  const serving = servingOf(others) ?? others.findLast(isStarted) ?? others[0]
  for (const other of others) if (other !== serving) putShutdown(pass, other)
  pass.wake(pass.draft.nowMs)
  return true
}

/**
 * Switches from start-first to stop-first when the node cannot fit both the old and the new
 * task. This applies only if stopping the old task would free something that the new task needs.
 * Examples are a host port, memory, or room under the per-node replica limit.
 */
function switchToStopFirst(
  pass: ControlPass,
  { service, slot, newest, summary }: Handover,
): boolean {
  const others = slot.active.filter((other) => other !== newest)
  if (newest.desiredState === 'ready' || others.length === 0) return false
  if (!isUnschedulable(pass, newest)) return false
  if (!fitsAfterStopping(pass, others, newest)) {
    // A node that has returned takes a completed update, which no longer looks for room.
    const state =
      slot.number === 0 ? slotStateOf(pass.draft, service, slot, pass.draft.nowMs) : undefined
    if (state?.type === 'blocked' && state.obstacle.type === 'room')
      pass.wake(pass.draft.nowMs + roomCheckMs)
    return false
  }
  if (others.some(isStarted) && summary.isLastToStay(slot)) return false
  const untilMs = newest.createdAtMs + otherTasksWaitMsMax
  if (pass.draft.nowMs < untilMs && summary.isRoomSoon(newest)) {
    pass.wake(untilMs)
    return false
  }
  summary.noteLeaving(slot)
  pass.draft.put<Task>({ ...newest, desiredState: 'remove' })
  const { restarts } = newest
  putTask(pass, service, {
    slot: newest,
    desiredState: 'ready',
    from: newest,
    ...defined({ restarts }),
  })
  return true
}
