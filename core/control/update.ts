// This controller performs rolling updates. It replaces a service's tasks a few at a time, and
// pauses, continues or rolls back when new tasks fail. All of its state is stored in the service
// and its tasks, so a new leader can continue an update.
//
//   (spec changed) -> updating -> completed
//                        |-> paused (failure action pause) -> completed (all slots have proved the version)
//                        |-> rollback_started -> rollback_completed
//                                     |-> rollback_paused

import { defined } from '../base/defined.ts'
import { describeCheck } from '../object/failed-check.ts'
import { isAvailable, type Node } from '../object/node.ts'
import { isOnEachNode } from '../object/node-scope.ts'
import type { Service } from '../object/service.ts'
import type { Task } from '../object/task.ts'
import { displacedHistory, isPrevented, isStarted, isUp, isWaitingVersion } from '../object/task.ts'
import { withoutLossAdvice } from '../object/update-message.ts'
import { withFailedNode } from '../schedule/failed-nodes.ts'
import { outsideDataFailure } from '../schedule/outside-data.ts'
import { restingUntilMs, stableMs } from '../schedule/restart-policy.ts'
import { matchesNode, parseConstraints } from '../spec/constraint.ts'
import { isUnhealthy } from '../spec/lifecycle-labels.ts'
import { placeOf } from '../store/task-place.ts'
import { comingCountOf, hasNodes } from './absence.ts'
import type { ControlPass } from './controller.ts'
import { tasksIn } from './controller.ts'
import { putTask } from './new-tasks.ts'
import { slotInTheWay } from './room-turn.ts'
import type { TaskSlot } from './slots.ts'
import {
  hasEverStarted,
  isActive,
  isPlaced,
  putShutdown,
  slotsOf,
  unendedOf,
  wakeAfterScheduling,
} from './slots.ts'
import { stateOnOtherNode } from './slow-downloads.ts'
import { isDirty } from './task-change.ts'
import { stopUpdate } from './update-failure.ts'
import type { Progress } from './update-progress.ts'
import { countOf, inTurn, progressOf, roomOf } from './update-progress.ts'
import {
  isHalted,
  isRollingBack,
  isUnderWay,
  nextStateOf,
  retryAtMs,
  updateConfigOf,
} from './update-settings.ts'
import { fallbackOn } from './version/node-version.ts'
import { isRefused, roomCheckMs } from './version/obstacle.ts'
import type { SlotState } from './version/slot-state.ts'
import { slotStatesOf, statesOfSlots } from './version/slot-state.ts'

/**
 * Runs the rolling update controller once for a service. Read `service` from the draft of the
 * cluster state, because an earlier controller may have changed the service in that draft.
 */
export function updateTasks(pass: ControlPass, service: Service): void {
  // Jobs have no rolling updates. They simply run again.
  if (service.job !== undefined) return
  const status = service.updateStatus
  // Clients that wait for the update to complete need a status, even if no task is replaced.
  if (keepWellPlaced(pass, service) && status === undefined)
    return updateTasks(pass, startUpdate(pass, service))
  if (isHalted(status)) return completeRecovered(pass, service)
  const slots = dropObsoleteReplacements(pass, service)
  // Without a node, the update stays open, so that the first node to return or join is monitored.
  if (status === undefined && isUntried(pass, service))
    return updateTasks(pass, startUpdate(pass, service))
  // Return early in the common case that nothing needs updating. Computing the update's progress
  // here would trigger a second controller pass for every new task.
  if (!isUnderWay(status) && !slots.some((slot) => isWaiting(pass, service, slot))) return
  const states = statesOf(pass, service, slots)
  const progress = progressOf(pass, service, states)
  if (isUnderWay(status) && hasEnded(pass, service, progress)) return
  const inTheWay = slotInTheWay(pass, service)
  if (isUnderWay(status)) deferSurplus(pass, service, progress, inTheWay)
  const waiting = progress.slots.filter(
    ({ state, role }) => role !== 'spent' && isWaiting(pass, service, state.slot),
  )
  if (waiting.length === 0) return
  // A finished update may have left some slots outdated, because a node was down or a task failed.
  // These slots are updated without changing the update status.
  const current = status === undefined ? startUpdate(pass, service) : service
  const asideCount = countOf(progress, 'aside')
  let room = roomOf(current, progress)
  for (const { slot, wasFailing } of inTurn(
    service,
    waiting.map(({ state }) => state),
  )) {
    // A node on which the old version fails has nothing to lose, and so takes no place in a wave.
    const isUrgent = wasFailing || slot.key === inTheWay
    const spare = isUrgent ? Infinity : isUnplaced(slot) ? asideCount : 0
    if (room + spare <= 0 || isInBackoff(pass, current, slot)) continue
    beginSlot(pass, current, slot)
    if (!wasFailing) room--
  }
}

/** The nodes that have fallen back have left the cohort of the newest spec, and still count against it. */
function statesOf(
  pass: ControlPass,
  service: Service,
  slots: readonly TaskSlot[],
): readonly SlotState[] {
  const { draft } = pass
  const states = isUnderWay(service.updateStatus)
    ? slotStatesOf(draft, service, draft.nowMs)
    : statesOfSlots(draft, service, slots, draft.nowMs)
  for (const state of states) {
    const { task } = state
    if (task.status.state === 'pending' && task.version === draft.index)
      wakeAfterScheduling(pass, task)
    if (state.type !== 'blocked') continue
    if (state.excusedAtMs > draft.nowMs) pass.wake(state.excusedAtMs)
    if (['room', 'absence'].includes(state.obstacle.type)) pass.wake(draft.nowMs + roomCheckMs)
  }
  return states
}

/** Reports whether the slot's newest task has an outdated spec, and can be replaced now. */
function isWaiting(
  { draft }: ControlPass,
  service: Service,
  { number, active, tasks }: TaskSlot,
): boolean {
  const newest = active.at(-1) ?? tasks.at(-1)
  if (newest === undefined || !isDirty(service, newest)) return false
  if (number > 0) return true
  // A box that is held on an older version is already starting it. A second task would be dropped and recreated without end.
  if (newest.specVersion > service.specVersion && active.some((task) => !isDirty(service, task)))
    return false
  const node = draft.get('node', newest.nodeId ?? '')
  const constraints = parseConstraints(service.spec.task.placement?.constraints ?? [])
  return (
    node !== undefined &&
    (isAvailable(node) || isRestartOfPausedBox(service, node, newest)) &&
    matchesNode(constraints, node) &&
    !fallbackOn(draft, service, node.id)
  )
}

/** A pause holds a box on its version, and does not keep `stack restart` from restarting that version. */
function isRestartOfPausedBox(service: Service, node: Node | undefined, task: Task): boolean {
  const spec = { ...task.spec, forceUpdate: service.spec.task.forceUpdate }
  return (
    node?.status.state === 'ready' &&
    node.spec.availability === 'pause' &&
    isOnEachNode(service.spec.labels) &&
    !isDirty(service, { ...task, spec })
  )
}

/**
 * A node gives up its place while it is excused. If its obstacle ends when all places are taken, its new task is
 * removed before the old one stops, and the node waits for another turn.
 */
function deferSurplus(
  pass: ControlPass,
  service: Service,
  progress: Progress,
  inTheWay: string | undefined,
): void {
  const surplusCount = -roomOf(service, progress)
  if (surplusCount <= 0) return
  const mayWait = ({ slot, task, wasFailing }: SlotState): boolean =>
    slot.number === 0 &&
    !wasFailing &&
    slot.key !== inTheWay &&
    // The other update may be giving its turn to the slot for whose room this task waits.
    (inTheWay === undefined || !isRefused(task)) &&
    slot.active.some(isUp) &&
    !isStarted(task) &&
    task.status.state !== 'preparing'
  const deferred = progress.slots.filter(({ role, state }) => role === 'moving' && mayWait(state))
  for (const { state } of deferred.slice(-surplusCount))
    pass.draft.put<Task>({ ...state.task, desiredState: 'remove' })
}

/** Stops or completes an update that is under way. Returns true if it has done so. */
function hasEnded(pass: ControlPass, service: Service, progress: Progress): boolean {
  const { draft } = pass
  const { verdict, slots } = progress
  pass.wake(verdict.untilMs)
  if (verdict.type === 'failed' && updateConfigOf(service).failureAction !== 'continue') {
    const { failed } = verdict
    const [first] = failed
    // A task that starts when its obstacle is gone would carry the failed update further.
    for (const { state } of slots)
      if (
        state.type === 'blocked' &&
        state.isCovered &&
        state.task !== first &&
        !isDirty(service, state.task) &&
        !isStarted(state.task)
      )
        putShutdown(pass, state.task)
    stopUpdate(pass, service, {
      cause: `${causeOf(service, first)}${first ? placeOf(draft, first) : ''}`,
      failed,
    })
    return true
  }
  if (slots.some(({ role }) => role === 'waiting' || role === 'moving' || role === 'watched'))
    return false
  if (comingCountOf(draft, service) > 0) return false
  // If no node has been able to try the version, the update stays open, so that the first one is monitored.
  const isUndecided = isOnEachNode(service.spec.labels) && verdict.type !== 'failed'
  const isTried = countOf(progress, 'done') > 0 || (verdict.failed.length > 0 && !isUndecided)
  if (!isTried && (progress.awaitsNode || verdict.failed.length > 0)) return false
  const describe = (count: number, fate: string): readonly string[] =>
    count === 0 ? [] : [`${count} ${count === 1 ? 'task' : 'tasks'} that ${fate}`]
  const aside = slots.flatMap(({ role, state }) => (role === 'aside' ? state : []))
  const refusedCount = aside.filter(({ task }) => isRefused(task) && isActive(task)).length
  const delayedCount = aside.filter(
    ({ type, task }) => type === 'blocked' && !isRefused(task),
  ).length
  // The next pass retries the slots in which the old version still serves.
  if (verdict.failed.length + aside.length > 0) pass.wake(draft.nowMs)
  complete(
    pass,
    service,
    [
      ...describe(verdict.failed.length, 'failed'),
      ...describe(refusedCount, 'could not be scheduled'),
      ...describe(delayedCount, 'could not start yet'),
    ].join(' and '),
  )
  return true
}

/** Completes a paused update whose slots have all proved the version since, for example after a repair. */
function completeRecovered(pass: ControlPass, service: Service): void {
  const { draft } = pass
  if (service.updateStatus?.isWaiting === true || comingCountOf(draft, service) > 0) return
  const states = slotStatesOf(draft, service, draft.nowMs).filter(({ type }) => type !== 'absent')
  for (const { task } of states) {
    // A slot that kept crashing recovers without a report.
    const stableAtMs = (task.status.runningSinceMs ?? Infinity) + stableMs
    if (isUp(task) && stableAtMs > draft.nowMs) pass.wake(stableAtMs)
  }
  if (states.length > 0 && states.every(({ type }) => type === 'proved'))
    complete(pass, service, '')
}

function complete({ draft }: ControlPass, service: Service, left: string): void {
  const isRollback = isRollingBack(service)
  draft.put<Service>({
    ...service,
    updateStatus: {
      ...service.updateStatus,
      state: isRollback ? 'rollback_completed' : 'completed',
      completedAtMs: draft.nowMs,
      message: `${isRollback ? 'rollback' : 'update'} completed${left === '' ? '' : `, except for ${left}: see "agent service ps" for the reason`}`,
    },
  })
}

/**
 * Reports whether a replica has no task on any node. As long as the new tasks find no node either, each
 * pass updates twice as many such replicas. Otherwise, each replica would cost one pass over all others.
 */
function isUnplaced({ number, active }: TaskSlot): boolean {
  return number > 0 && active.length > 0 && !active.some(isPlaced)
}

/**
 * Gives the service's new spec to the running tasks that differ from it only in their constraints,
 * and whose nodes satisfy the new constraints. As in Swarm, such tasks are not replaced.
 * Returns true if there were any.
 */
function keepWellPlaced(pass: ControlPass, service: Service): boolean {
  const { draft } = pass
  const { task: spec } = service.spec
  const constraints = spec.placement?.constraints ?? []
  const kept = unendedOf(tasksIn(pass, service)).filter((task) => {
    if (!isUp(task) || task.nodeId === undefined || !isDirty(service, task)) return false
    const placement = { ...task.spec.placement, constraints }
    if (isDirty(service, { ...task, spec: { ...task.spec, placement } })) return false
    const node = draft.get('node', task.nodeId)
    return node !== undefined && matchesNode(parseConstraints(constraints), node)
  })
  for (const task of kept) draft.put<Task>({ ...task, spec })
  return kept.length > 0
}

/**
 * Stops replacement tasks that are no longer needed. A replacement is not needed if a rollback or
 * another update has restored the spec that the old task is still running. Returns the updated
 * slots.
 */
function dropObsoleteReplacements(pass: ControlPass, service: Service): readonly TaskSlot[] {
  const slots = slotsOf(tasksIn(pass, service))
  const needless = slots.flatMap(({ active }) => {
    const isFitting = (task: Task): boolean =>
      (task.status.state === 'running' || restingUntilMs(task) !== undefined) &&
      !isDirty(service, task)
    const last = active.findLastIndex(isFitting)
    // A waiting task would start as soon as the migration of the newer version has completed.
    const waiting =
      last < 0
        ? active.filter((task) => (task.slot === 0 || active.length > 1) && isWaitingVersion(task))
        : active.slice(last + 1)
    return waiting.filter((task) => isDirty(service, task))
  })
  if (needless.length === 0) return slots
  for (const task of needless) putShutdown(pass, task)
  return slotsOf(tasksIn(pass, service))
}

/** Reports whether a global service has a new spec that has not started anywhere, or that boxes are about to get. */
function isUntried({ draft }: ControlPass, service: Service): boolean {
  if (service.spec.mode.type !== 'global') return false
  if (comingCountOf(draft, service) > 0) return true
  const started = draft.tasksOfService(service.id).filter(hasEverStarted)
  return (
    started.length > 0 &&
    started.every((task) => isDirty(service, task)) &&
    hasNodes(draft, service)
  )
}

function startUpdate(pass: ControlPass, service: Service): Service {
  return pass.draft.put<Service>({
    ...service,
    updateStatus: {
      state: 'updating',
      startedAtMs: pass.draft.nowMs,
      message: 'update in progress',
    },
  })
}

/**
 * Reports whether the slot's new task has failed and the slot is waiting for the retry delay
 * (backoff) to end.
 */
function isInBackoff(pass: ControlPass, service: Service, slot: TaskSlot): boolean {
  const sinceMs = service.updateStatus?.startedAtMs ?? 0
  const tries = slot.tasks.filter((task) => task.createdAtMs >= sinceMs && !isDirty(service, task))
  const atMs = retryAtMs(tries)
  if (atMs <= pass.draft.nowMs) return false
  pass.wake(atMs)
  return true
}

function beginSlot(pass: ControlPass, service: Service, slot: TaskSlot): void {
  const last = slot.tasks.at(-1)
  // A replica does not return to a node that could not prepare its task.
  const isPreventedHere =
    last !== undefined && slot.number > 0 && isPrevented(last.status) && !isDirty(service, last)
  const restarts = isPreventedHere
    ? withFailedNode({ count: 0, failures: 0 }, last, { isStable: false })
    : undefined
  const next = nextStateOf(service)
  const elsewhere =
    last && restarts && stateOnOtherNode(pass.draft, { ...last, restarts }, next === 'running')
  // The scheduler cannot choose a node that is still down, so the replica returns there later.
  const home = pass.draft.get('node', last?.restarts?.displacedFrom ?? '')
  const displaced = displacedHistory(home?.status.state === 'down' ? home.id : undefined)
  // The scheduler gives a paused node only the tasks that have a restart history.
  const isPaused =
    last && isRestartOfPausedBox(service, pass.draft.get('node', last.nodeId ?? ''), last)
  const task = putTask(pass, service, {
    ...defined({ restarts: restarts ?? (isPaused ? { count: 0, failures: 0 } : displaced) }),
    slot: { slot: slot.number, ...defined({ nodeId: last?.nodeId }) },
    desiredState: elsewhere ?? next,
  })
  wakeAfterScheduling(pass, task)
}

function causeOf(service: Service, first: Task | undefined): string {
  const outside = first && outsideDataFailure(service, first)
  if (outside !== undefined) return `because ${outside}`
  const { state, error = '', failedCheck } = first?.status ?? {}
  // A fallback stops an unhealthy task.
  if (first !== undefined && (isUnhealthy(first) || state === 'shutdown')) {
    return `because the health check of task ${first.id} ${failedCheck ? describeCheck(failedCheck) : 'failed'}`
  }
  const what =
    state === 'pending'
      ? `because task ${first?.id} could not be scheduled`
      : `due to failure or early termination of task ${first?.id ?? ''}`
  const reason = state === 'pending' ? withoutLossAdvice(error) : error
  return reason === '' ? what : `${what}: ${reason}`
}
