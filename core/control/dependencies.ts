// Decides whether a service's dependencies (label skep.depends-on) are satisfied, and what the
// service's tasks are waiting for. slots.ts uses this file for new tasks, handover.ts for waiting
// tasks, and order.ts for rolling updates.
//
// A service version that has never run waits for its required dependencies indefinitely. In all
// other cases, a task waits only while the dependency is about to become ready, so the dependency
// affects only the startup order. This limited wait applies to restarted tasks (for example after a
// power failure), to optional dependencies, and to the dependency condition `started`. A plain
// depends_on list in a Compose file produces that condition. The wait is limited because a service
// that has run before must not stay down just because another service is down.
//
// With `restart: true`, a new version first waits until all tasks of the dependency have been replaced.
//
// Between global services and jobs, each node is judged alone, because each has its own data.

import { defined } from '../base/defined.ts'
import type { NodeId } from '../base/id.ts'
import { formatTime } from '../base/time.ts'
import {
  type Dependency,
  type DependencyCondition,
  dependsOnLabel,
  knownDependencies,
  restartCausesOf,
  restartDependencies,
} from '../object/dependency.ts'
import type { Labels } from '../object/meta.ts'
import type { Node } from '../object/node.ts'
import { nextRunDateMs } from '../object/schedule.ts'
import { isGlobal, type Service } from '../object/service.ts'
import { compareInSlot, isEnded, isUp, isWanted, slotKey, type Task } from '../object/task.ts'
import { formatTaskWait, type TaskWait } from '../object/task-wait.ts'
import { matchesNode, parseConstraints } from '../spec/constraint.ts'
import { isAwaitingHealth, isUnhealthy } from '../spec/lifecycle-labels.ts'
import { isSameHostAccess, isSameTask } from '../spec/same-task.ts'
import { placeOf } from '../store/task-place.ts'
import type { View } from '../store/view.ts'
import { isPresent, isSlotAbsent } from './absence.ts'
import { type ControlPass, oncePerPass } from './controller.ts'
import { findCycle } from './dependency-cycle.ts'
import { expectedUntilMs, longPatienceMs, patienceMs } from './patience.ts'
import { roomHolderOf } from './room-order.ts'
import type { TaskSlot } from './slots.ts'
import { hasEverStarted, slotsOf } from './slots.ts'
import { isDirty } from './task-change.ts'
import { isHalted, isUnderWay } from './update-settings.ts'
import { failureOf, isBlamed, isEarlierFailure } from './version/failure.ts'
import { fallbackOn, isDueOn, serviceOn } from './version/node-version.ts'
import { roomCheckMs } from './version/obstacle.ts'
import { slotStateOf, statesOfSlots } from './version/slot-state.ts'

/** Describes what a task is waiting for. */
export interface Wait {
  /** The name of the dependency. */
  readonly service: string
  /** The text for `service ps` and progress lines, such as "waits for db to be healthy". */
  readonly text: string
  /** True if the dependency has failed and may never become ready. */
  readonly isFailing: boolean
  /** True if only the task's own node lacks the dependency. */
  readonly isLocal: boolean
}

/** The state of a dependency that is not yet satisfied. */
interface DependencyState {
  /** True if a task is expected to satisfy the dependency soon. */
  readonly isComing: boolean
  readonly isFailing: boolean
  /** An additional explanation for the wait message. */
  readonly reason?: string
  /** The date of the next run, if the dependency is a scheduled job that is not running. */
  readonly nextRunMs?: number
}

/**
 * The polling interval while another controller or a node has not yet reported a task's outcome.
 */
const lookMs = 200

/**
 * A controller pass changes only the service that it processes, so the state of a dependency stays
 * the same and can be cached for the pass.
 */
const dependencyStateOnce = oncePerPass<DependencyState | undefined>()

/**
 * Returns what the service must wait for, or undefined if it can start. `isAgain` is true if this
 * version of the service has run before. `nodeId` is the node of the task that would wait.
 */
export function findWait(
  pass: ControlPass,
  service: Service,
  isAgain: boolean,
  nodeId: NodeId | undefined,
): Wait | undefined {
  const waits = findWaits(pass, service, isAgain, nodeId)
  return waits.find(({ isFailing }) => isFailing) ?? waits[0]
}

/** Returns one wait for each dependency that is not satisfied. */
export function findWaits(
  pass: ControlPass,
  { spec, updateStatus }: Service,
  isAgain: boolean,
  nodeId: NodeId | undefined,
): readonly Wait[] {
  const dependencies = isAgain
    ? allDependencies(pass.draft, spec.labels)
    : knownDependencies(spec.labels)
  return dependencies.flatMap((dependency) => {
    const { condition, isOptional } = dependency
    const node = sharedNode(pass.draft, spec, dependency, nodeId)
    // This version of the service has run before, so the job that it depends on has already done
    // its work. A rollback runs that job again, and keeps the order of a deployment.
    const isReturning = updateStatus?.state === 'rollback_started'
    if (isAgain && condition === 'completed' && !isReturning) return []
    const key = `${dependency.service} ${condition} ${node?.id}`
    const isFollowing =
      (!isAgain || isReturning) && restartCausesOf(spec.labels).includes(dependency.service)
    const replacement = isFollowing
      ? dependencyStateOnce(pass, key, () => replacementStateOf(pass, dependency, node))
      : undefined
    const isOrder = isAgain || (isOptional && replacement === undefined)
    const holder =
      !isOrder || isReturning ? roomHolderOf(pass, dependency.service, spec, node) : undefined
    const isRelease = (!isOrder || isReturning) && holder === undefined
    const dependencyState =
      replacement ??
      dependencyStateOnce(pass, `${key} ${isOrder} ${isRelease}`, () =>
        dependencyStateOf(pass, dependency, { isOrder, isRelease }, node),
      )
    if (dependencyState === undefined || closesCycle(pass, spec, dependency)) return []
    if (isOrder && !dependencyState.isComing) return []
    const isStuck = holder !== undefined && (replacement || !hasServed(pass.draft, dependency))
    const reason = `which needs resources that ${holder} still reserves; first deploy your previous files with only the new reservation or ports of ${holder}`
    const text = formatTaskWait(
      waitOn(dependency, { ...dependencyState, ...(isStuck && { reason }) }),
    )
    // A box that is held on a failing version of the dependency says nothing about the version that it will get.
    const stored = node && pass.draft.named('service', dependency.service)
    const isHeld = stored !== undefined && isDueOn(pass.draft, stored, node?.id)
    // A pending task outlasts the loss of its node, whose dependencies then seem to have stopped.
    const isLost = node !== undefined && !isPresent(node)
    return [
      {
        service: dependency.service,
        text,
        isFailing: dependencyState.isFailing && !isOrder && !isHeld && !isLost,
        isLocal: node !== undefined,
      },
    ]
  })
}

/** Reports whether the dependency has a version with which a client could start ahead of its update. */
function hasServed(view: View, { service: name }: Dependency): boolean {
  const service = view.named('service', name)
  return (
    service !== undefined && !service.job && view.tasksOfService(service.id).some(hasEverStarted)
  )
}

/** Returns the dependencies in the labels, and those of the jobs among them. */
export function allDependencies(view: View, labels: Labels): readonly Dependency[] {
  return restartDependencies(labels, (name) => {
    const other = view.named('service', name)
    return other?.job && other.spec.labels
  })
}

/** Reports whether the service waits for a global service or job that also runs on this node. */
export function hasLocalDependency(
  view: View,
  { spec }: Service,
  nodeId: NodeId | undefined,
): boolean {
  return knownDependencies(spec.labels).some((each) => sharedNode(view, spec, each, nodeId))
}

/** Returns the node if both the service and its dependency are meant to have a task there. */
function sharedNode(
  view: View,
  spec: Service['spec'],
  dependency: Dependency,
  nodeId: NodeId | undefined,
): Node | undefined {
  if (nodeId === undefined || !isGlobal(spec.mode)) return undefined
  const [node, other] = [view.get('node', nodeId), view.named('service', dependency.service)?.spec]
  if (node === undefined || other === undefined || !isGlobal(other.mode)) return undefined
  return matchesNode(parseConstraints(other.task.placement?.constraints ?? []), node)
    ? node
    : undefined
}

const hasCycleOnce = oncePerPass<boolean>()

/** Commands refuse cycles, so one search for all dependencies is almost always enough. */
function closesCycle(
  pass: ControlPass,
  { name, labels }: Service['spec'],
  one: Dependency,
): boolean {
  const hasCycle = (all: readonly Dependency[]): boolean =>
    findCycle(pass.draft, name, all) !== undefined
  const key = `${name} ${labels[dependsOnLabel]}`
  return hasCycleOnce(pass, key, () => hasCycle(knownDependencies(labels))) && hasCycle([one])
}

function waitOn(
  { service, condition }: Dependency,
  { reason, nextRunMs }: DependencyState,
): TaskWait {
  if (nextRunMs !== undefined)
    return { type: 'next-run', service, condition, time: formatTime(nextRunMs) }
  return { type: 'dependency', service, condition, ...defined({ reason }) }
}

/**
 * Returns the state of a dependency, or undefined if the dependency is satisfied. `isOrder` means
 * that the dependency affects only the startup order. Outside a release, a task that is about to be
 * replaced also satisfies the dependency.
 */
function dependencyStateOf(
  pass: ControlPass,
  { service: name, condition }: Dependency,
  { isOrder, isRelease }: { readonly isOrder: boolean; readonly isRelease: boolean },
  node: Node | undefined,
): DependencyState | undefined {
  const stored = pass.draft.named('service', name)
  if (stored === undefined) {
    return { isComing: false, isFailing: false, reason: 'but that service does not exist yet' }
  }
  // A new version may rely on the new version of its dependency.
  if (!isOrder && fallbackOn(pass.draft, stored, node?.id) !== undefined)
    return { isComing: false, isFailing: true, reason: 'which has fallen back to an older version' }
  const service = serviceOn(pass.draft, stored, node?.id)
  const tasks = tasksOfCurrentRun(pass, service, node)
  // A restored version has run with the present task, and must not stay down for a successor that cannot start.
  const stuck = new Set(isOrder && isRelease ? stuckSlots(pass, stored, tasks) : [])
  const isLeaving = (task: Task): boolean =>
    isRelease && isBeingReplaced(service, task, node) && !stuck.has(slotKey(task))
  // A client that connects while the old task of a slot is still running would lose its connection.
  const changing = new Set(tasks.filter((task) => isUp(task) && isLeaving(task)).map(slotKey))
  const reached = tasks.filter(
    (task) =>
      hasReached(service, task, condition) && !isLeaving(task) && !changing.has(slotKey(task)),
  )
  if (condition === 'completed' ? isComplete(pass, service, tasks, reached) : reached.length > 0) {
    if (condition === 'completed' || reached.some((task) => isCertain(pass, task))) return undefined
    // Check again soon. The task's node may have rebooted, and this leader may not have received
    // that report yet.
    pass.wake(pass.draft.nowMs + lookMs)
    return { isComing: true, isFailing: false }
  }
  if (node === undefined) return progressOf(pass, service, tasks, service.updatedAtMs)
  // A node that has just joined or returned is about to get its task.
  const isDue = isVacant(service, tasks)
  return progressOf(
    pass,
    service,
    isDue ? [] : tasks,
    Math.max(service.updatedAtMs, node.updatedAtMs),
  )
}

/** Returns the keys of the slots whose new task has an obstacle for which nothing waits any more. */
function stuckSlots(
  pass: ControlPass,
  service: Service,
  tasks: readonly Task[],
): readonly string[] {
  const { draft } = pass
  const changing = slotsOf(tasks).filter(({ active }) => active.length > 1)
  return statesOfSlots(draft, service, changing, draft.nowMs).flatMap((state) => {
    if (state.type !== 'blocked') return []
    if (state.excusedAtMs <= draft.nowMs) return state.slot.key
    pass.wake(Math.min(state.excusedAtMs, draft.nowMs + roomCheckMs))
    return []
  })
}

/**
 * Returns the state of a dependency whose update has not yet reached all its present slots. A dependent
 * that restarted now would connect to a task that is about to stop.
 */
function replacementStateOf(
  pass: ControlPass,
  { service: name, condition }: Dependency,
  node: Node | undefined,
): DependencyState | undefined {
  const { draft } = pass
  const stored = draft.named('service', name)
  if (stored === undefined || stored.job !== undefined) return undefined
  const { state = '' } = stored.updateStatus ?? {}
  // Only a node that returns still takes a completed update.
  if (node === undefined && state.endsWith('completed')) return undefined
  const tasks = tasksOfCurrentRun(pass, stored, node).toSorted(compareInSlot)
  const isOld = (task: Task): boolean => isDirty(serviceOn(draft, stored, task.nodeId), task)
  const isLive = (task: Task): boolean => isWanted(task) && !isEnded(task.status.state)
  const isOpen = (slot: readonly Task[]): boolean => {
    if (!slot.some(isOld) || isSlotAbsent(draft, { tasks: slot })) return false
    if (slot.some((task) => isOld(task) && (isLive(task) || isUndecided(task)))) return true
    // Once a new task has failed, the ordinary rules for a failing dependency apply.
    const fresh = slot.slice(slot.findLastIndex(isOld) + 1)
    const isStarting = (task: Task): boolean =>
      isLive(task) && !isUnhealthy(task) && !hasReached(stored, task, condition)
    return fresh.length > 0 && fresh.every(isStarting)
  }
  if (![...Map.groupBy(tasks, slotKey).values()].some(isOpen)) return undefined
  if (state.endsWith('paused'))
    return { isComing: false, isFailing: true, reason: 'which has a paused update' }
  const untilMs = Math.max(stored.updatedAtMs, node?.updatedAtMs ?? 0) + longPatienceMs
  if (untilMs > draft.nowMs) pass.wake(untilMs)
  return { isComing: untilMs > draft.nowMs, isFailing: false }
}

/** Reports whether a node has no task of the service, although the current spec has not ended there. */
function isVacant({ spec }: Service, tasks: readonly Task[]): boolean {
  const last = tasks.toSorted(compareInSlot).at(-1)
  if (last === undefined || tasks.some((task) => isWanted(task) && !isEnded(task.status.state)))
    return false
  const { state } = last.status
  return state === 'orphaned' || state === 'shutdown' || !isSameTask(last.spec, spec.task)
}

/** Returns the service's tasks. For a job, only the tasks of the current run are returned. */
function tasksOfCurrentRun(
  { draft }: ControlPass,
  { id, job }: Service,
  node: Node | undefined,
): readonly Task[] {
  const tasks = node
    ? draft.tasksOfNode(node.id).filter(({ serviceId }) => serviceId === id)
    : draft.tasksOfService(id)
  return job === undefined ? tasks : tasks.filter((task) => task.jobIteration === job.iteration)
}

function hasReached(service: Service, task: Task, condition: DependencyCondition): boolean {
  const { state } = task.status
  const isDone = state === 'complete' && isSameTask(task.spec, service.spec.task)
  if (condition === 'completed') return isDone
  // A completed job also satisfies the conditions `started` and `healthy`.
  if (service.job !== undefined && isDone) return true
  if (condition === 'healthy' && isAwaitingHealth(task.status.message)) return false
  return (
    isWanted(task) && (state === 'running' || (condition === 'started' && state === 'starting'))
  )
}

/**
 * Reports whether an update is about to replace the task. Services that depend on the task wait for
 * its replacement. For example, a migration must not start while its database task is about to be
 * stopped.
 */
function isBeingReplaced(
  { spec, updateStatus }: Service,
  task: Task,
  node: Node | undefined,
): boolean {
  // A node that returns takes an update that has long been completed.
  const isUpdating = node ? !isHalted(updateStatus) : isUnderWay(updateStatus)
  const isSame =
    isSameTask(task.spec, spec.task) && isSameHostAccess(task.serviceLabels, spec.labels)
  return isUpdating && !isSame
}

function isComplete(
  { draft }: ControlPass,
  service: Service,
  tasks: readonly Task[],
  done: readonly Task[],
) {
  const { mode } = service.spec
  const slots = new Set(done.map(slotKey))
  if (mode.type === 'replicated-job') return slots.size >= mode.totalCompletions
  // A node that is absent or lacks something runs a global job later.
  const isSettled = (slot: TaskSlot): boolean => {
    const state = slotStateOf(draft, service, slot, draft.nowMs)
    return (
      slots.has(slot.key) ||
      state.type === 'absent' ||
      (state.type === 'blocked' && state.obstacle.type === 'unprepared')
    )
  }
  return slots.size > 0 && (mode.type !== 'global-job' || slotsOf(tasks).every(isSettled))
}

/** Reports whether the task's status is reliable, because it is final or its node has confirmed it. */
function isCertain({ isHeard }: ControlPass, task: Task): boolean {
  return isEnded(task.status.state) || isHeard(task)
}

function progressOf(
  pass: ControlPass,
  service: Service,
  tasks: readonly Task[],
  sinceMs: number,
): DependencyState {
  const { mode } = service.spec
  if (mode.type === 'replicated' && mode.replicas === 0) {
    return { isComing: false, isFailing: true, reason: 'which has 0 replicas' }
  }
  const { nowMs } = pass.draft
  const until = (atMs: number): DependencyState => {
    if (atMs > nowMs) pass.wake(atMs)
    return { isComing: atMs > nowMs, isFailing: false }
  }
  const nextRunMs = nextRunDateMs(service.job ?? {})
  if (nextRunMs !== undefined && tasks.every(({ status }) => status.state === 'complete')) {
    return { isComing: false, isFailing: false, nextRunMs }
  }
  if (tasks.length === 0) return until(sinceMs + patienceMs)
  // A task of the dependency has finished, but the controllers have not yet decided whether another
  // task follows it.
  if (tasks.some(isUndecided) || isBetweenTasks(service, tasks)) return until(nowMs + lookMs)
  const active = tasks.filter((task) => isWanted(task) && !isEnded(task.status.state))
  // The failure of a version that is about to be replaced says nothing about its successor.
  const isRepaired = (task: Task): boolean =>
    isDirty(service, task) && !isHalted(service.updateStatus)
  const failures = slotsOf(tasks).flatMap((slot) =>
    slot.active.length > 0
      ? [slot.active.every(isRepaired) ? undefined : failureOf(slot, nowMs)]
      : [],
  )
  if (failures.length > 0 && failures.every((each) => each?.type === 'unhealthy'))
    return { isComing: false, isFailing: true, reason: 'which is unhealthy' }
  if (failures.every((each) => each !== undefined)) {
    const [last] = tasks
      .filter(({ status }) => isEnded(status.state) && status.error !== undefined)
      .toSorted((a, b) => b.status.atMs - a.status.atMs)
    const how = active.length === 0 ? 'which has stopped' : 'which keeps failing'
    const why =
      last?.status.error === undefined ? '' : `${placeOf(pass.draft, last)}: ${last.status.error}`
    // A dependency that crashes because its own one is away says nothing against the waiting version.
    const isExcused = active.length > 0 && last !== undefined && !isBlamed(pass.draft, last, nowMs)
    const isRetrying = failures.some((each) => isEarlierFailure(pass.draft, each))
    return { isComing: false, isFailing: !isExcused && !isRetrying, reason: `${how}${why}` }
  }
  return until(Math.max(...active.map(activeUntilMs)))
}

function isUndecided(task: Task): boolean {
  const { state } = task.status
  const isDone = state === 'complete' && task.jobIteration !== undefined
  return isWanted(task) && isEnded(state) && !isDone && state !== 'orphaned'
}

/** Reports whether a job has completed all of its started tasks but still needs to start more. */
function isBetweenTasks({ spec: { mode } }: Service, tasks: readonly Task[]): boolean {
  if (mode.type !== 'replicated-job') return false
  const done = new Set(tasks.filter(({ status }) => status.state === 'complete').map(slotKey))
  return done.size < mode.totalCompletions && tasks.every((task) => done.has(slotKey(task)))
}

function activeUntilMs({ createdAtMs, status, hold, restarts }: Task): number {
  // A node without a manager may have started an old task again.
  const { state, runningSinceMs: sinceMs = createdAtMs } = status
  const isUnderWay = state === 'starting' || state === 'running' || hold !== undefined
  return expectedUntilMs({ sinceMs, isUnderWay, restarts })
}
