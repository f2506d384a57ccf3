// These controllers run jobs, which are services whose tasks run to completion. Each run of a job
// is an iteration with its own tasks. An iteration starts when the job is created, when it is
// updated, and when its schedule fires.
//
//   replicated-job  slots 1 to totalCompletions, at most maxConcurrent of them at a time
//   global-job      one task on every eligible node
//
// A slot is finished when its task has completed, or when its task has failed and is not allowed to
// restart. Tasks of an earlier iteration are stopped before their slots are reused.

import { equal } from '../base/equal.ts'
import { dayMs, minuteMs } from '../base/time.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import { isAvailable } from '../object/node.ts'
import { nodeVariablesOf } from '../object/node-env.ts'
import { nodeFilesOf } from '../object/node-secrets.ts'
import { isOneOff } from '../object/one-off.ts'
import { nextRunDateMs, type Plan, planAt, planNext, withRun } from '../object/schedule.ts'
import {
  isGlobal,
  isJob,
  type JobStatus,
  type Service,
  type ServiceSpec,
} from '../object/service.ts'
import {
  isEnded,
  isExcused,
  isStarted,
  isWaitingVersion,
  mayRun,
  slotKey,
  type Task,
} from '../object/task.ts'
import { clockToleranceMs } from '../object/timeline.ts'
import { decideRestart } from '../schedule/restart-policy.ts'
import { matchesNode, parseConstraints } from '../spec/constraint.ts'
import type { Draft } from '../store/draft.ts'
import { historyOf } from '../store/stack-history.ts'
import { nodesOfAny } from './absence.ts'
import type { ControlPass } from './controller.ts'
import { nodesIn, tasksIn } from './controller.ts'
import { putTask } from './new-tasks.ts'
import {
  affordableCount,
  hasCompleted,
  isActive,
  isMissedJob,
  isPlaced,
  putShutdown,
  slotsOf,
} from './slots.ts'
import { isDirty } from './task-change.ts'
import { withCommonRun } from './version/pilot.ts'

/** A run that seems to have been missed for longer is skipped, because the clock is likely wrong. */
const missedMsMax = 366 * dayMs

/** How long an automatic rollback lets a node finish its migration. */
const sparedMsMax = 10 * minuteMs

/** Returns the initial job status of a new service, or undefined if the service is not a job. */
export function newJob(spec: ServiceSpec, draft: Draft): JobStatus | undefined {
  if (!isJob(spec.mode)) return undefined
  const next = planNext(spec.labels, {}, draft)
  if (next !== undefined) return { iteration: 0, ...next }
  return { iteration: 0, lastExecutionMs: draft.nowMs }
}

/** Returns the job status after a spec change. */
export function changedJob(service: Service, spec: ServiceSpec, draft: Draft): JobStatus {
  const { iteration, lastExecutionMs } = service.job ?? { iteration: 0 }
  const next = planNext(spec.labels, service.job ?? {}, draft)
  const hasRun = lastExecutionMs !== undefined
  const isRunNow = startsRun(service, spec, next !== undefined)
  return {
    iteration: isRunNow && hasRun ? iteration + 1 : iteration,
    ...(isRunNow ? { lastExecutionMs: draft.nowMs } : hasRun ? { lastExecutionMs } : {}),
    ...next,
  }
}

/**
 * As in Swarm, every update runs the job again, unless only labels changed. A scheduled job keeps to
 * its schedule unless the update is forced with `--force`.
 */
export function startsRun(service: Service, spec: ServiceSpec, isScheduled: boolean): boolean {
  if (isScheduled) return spec.task.forceUpdate !== service.spec.task.forceUpdate
  return service.job?.lastExecutionMs === undefined || !isLabelChange(service.spec, spec)
}

function isLabelChange(from: ServiceSpec, to: ServiceSpec): boolean {
  if (!equal(nodeVariablesOf(from.labels), nodeVariablesOf(to.labels))) return false
  if (!equal(nodeFilesOf(from.labels), nodeFilesOf(to.labels))) return false
  return !equal(from.labels, to.labels) && equal({ ...from, labels: {} }, { ...to, labels: {} })
}

/** Starts the next iteration of a scheduled job when it is due. */
export function runSchedule(pass: ControlPass, service: Service): void {
  const { draft } = pass
  const { job, spec } = service
  // This controller is called again when the leader has settled on a time of day.
  if (job?.nextRunMs === undefined || !draft.wall.isSettled) return
  const { nextRunMs: _next, clockOffsetMs: _offset, ...rest } = job
  const put = (status: JobStatus): void => void draft.put<Service>({ ...service, job: status })
  const dueMsOf = (plan: Plan): number => {
    const { offsetMs, syncWait } = draft.wall
    const dueMs = (nextRunDateMs(plan) ?? Infinity) - offsetMs
    return syncWait !== undefined && dueMs < syncWait.fromMs ? syncWait.toMs : dueMs
  }
  const plan = followClock(spec, job, draft)
  // This leader does not know the job's time zone. The job is not started until a manager with
  // newer time zone data becomes the leader.
  if (plan === undefined) return
  // While the job's previous run is active, this controller is called whenever a task finishes.
  const isDue = dueMsOf(plan) <= draft.nowMs
  if (!isDue || isStillRunning(draft, service)) {
    if (plan !== job) put({ ...rest, ...plan })
    if (!isDue) pass.wake(dueMsOf(plan))
    return
  }
  const next = planNext(spec.labels, { served: withRun(spec.labels, plan, draft) }, draft)
  if (next === undefined) return
  const iteration = job.lastExecutionMs === undefined ? job.iteration : job.iteration + 1
  draft.put<Service>({
    ...withCommonRun(service, iteration),
    job: { iteration, lastExecutionMs: draft.nowMs, ...next },
  })
  pass.wake(dueMsOf(next))
}

/** A global job waits only while all its nodes are busy. Otherwise, each busy node skips the run. */
function isStillRunning(draft: Draft, { id, spec }: Service): boolean {
  const active = draft.tasksOfService(id).filter(isActive)
  if (!isGlobal(spec.mode)) return active.length > 0
  const busyIds = new Set(active.filter(isWorking).map(({ nodeId }) => nodeId))
  return (
    busyIds.size > 0 &&
    nodesOfAny(draft, [spec])
      .filter(isAvailable)
      .every(({ id }) => busyIds.has(id))
  )
}

function isWorking(task: Task): boolean {
  return task.slot === 0 && isPlaced(task) && mayRun(task) && !isPreparing(task)
}

function isPreparing({ slot, status }: Task): boolean {
  return slot === 0 && status.state === 'preparing'
}

/** Returns the job's plan for the current time of day, which is `job` unless the clock was stepped. */
function followClock(spec: ServiceSpec, job: JobStatus, draft: Draft): Plan | undefined {
  const { nowMs, wall } = draft
  const { clockOffsetMs = 0, lastExecutionMs } = job
  const dateMs = nextRunDateMs(job)
  const stepMs = wall.offsetMs - clockOffsetMs
  if (dateMs === undefined) return job
  if (dateMs < nowMs + wall.offsetMs - missedMsMax) return planNext(spec.labels, job, draft)
  if (stepMs === 0) return job
  const isReached = dateMs <= nowMs + wall.offsetMs
  const wasReached = dateMs <= nowMs + clockOffsetMs
  const isMissed = isReached && (wasReached || wall.isDowntime || stepMs < clockToleranceMs)
  if (isMissed) return planAt(dateMs, job, wall)
  if (job.served !== undefined || lastExecutionMs === undefined) {
    return planNext(spec.labels, job, draft)
  }
  // An older release records only when it started the last run.
  const toMs = lastExecutionMs + clockOffsetMs
  return planNext(spec.labels, { served: [{ fromMs: toMs - minuteMs + 1, toMs }] }, draft)
}

/** Creates as many tasks for the job's current iteration as its limits allow. */
export function runJob(pass: ControlPass, service: Service): void {
  const { job, spec } = service
  if (job?.lastExecutionMs === undefined) return
  const all = tasksIn(pass, service)
  const isOfNow = (task: Task): boolean => task.jobIteration === job.iteration
  const spared = findSpared(pass, service)
  for (const task of all) {
    if (isOfNow(task) || spared.has(task)) continue
    // A slow download or a long run would otherwise start again with each scheduled run. Only --force ends a run.
    const isUnforced = task.spec.forceUpdate === spec.task.forceUpdate
    const isBusy = isPreparing(task) ? !isDirty(service, task) : isWorking(task) && isUnforced
    const isCarried = job.nextRunMs !== undefined && isActive(task) && isBusy
    if (isCarried) pass.draft.put<Task>({ ...task, jobIteration: job.iteration })
    else endFormer(pass, service, task)
  }
  // A scheduled job keeps its run when its spec changes, and the waiting task may need another migration.
  for (const task of all)
    if ((isWaitingVersion(task) || isPreparing(task)) && isDirty(service, task))
      putShutdown(pass, task)
  const slots = slotsOf(tasksIn(pass, service).filter(isOfNow))
  for (const slot of slots) {
    // A task that was considered lost may turn out to have completed. Its replacement is then
    // stopped. So is a lost task whose replacement has completed, which would be replaced without end.
    if (slot.tasks.some(hasCompleted)) for (const task of slot.tasks) putShutdown(pass, task)
    // If it is still running on its node, the replacement must neither interrupt nor repeat it.
    else if (slot.number === 0)
      for (const task of slot.active.slice(1))
        pass.draft.put<Task>({ ...task, desiredState: 'remove' })
  }
  // A task that was stopped, for example by a drain, or that never reached its node, has not done its
  // work, so its slot needs a new task. The command of a one-off job must not run twice.
  const begun = slots.filter(
    ({ tasks }) => isOneOff(spec.labels) || !tasks.every((task) => isPutOff(pass, task)),
  )
  if (spec.mode.type === 'global-job') {
    coverNodes(
      pass,
      service,
      new Set([...spared, ...begun.flatMap(({ tasks }) => tasks)].map(({ nodeId }) => nodeId)),
    )
    return
  }
  if (spec.mode.type !== 'replicated-job') return
  const { maxConcurrent, totalCompletions } = spec.mode
  const taken = new Set(begun.map(({ number }) => number))
  const room = maxConcurrent - begun.filter(({ active }) => active.length > 0).length
  const open: Pick<Task, 'slot'>[] = []
  for (let slot = 1; slot <= totalCompletions && open.length < room; slot++) {
    if (!taken.has(slot)) open.push({ slot })
  }
  putJobTasks(pass, service, open)
}

/** A reboot may end a task while a drain is stopping it, and the restart controller then ignores it. */
function isPutOff({ draft }: ControlPass, task: Task): boolean {
  if (task.status.state === 'shutdown' || isMissedJob(task)) return true
  return isExcused(task.status) && decideRestart(task, draft.nowMs).isAllowed
}

/**
 * Returns the tasks of the previous run that may finish during a stack's automatic rollback, so that
 * a failure on one node does not leave the other nodes half migrated. If that run has ended on no
 * node, it may be hanging, and is stopped.
 */
function findSpared(pass: ControlPass, { id, spec, job }: Service): ReadonlySet<Task> {
  const { draft } = pass
  const { iteration = 0, lastExecutionMs = 0 } = job ?? {}
  const untilMs = lastExecutionMs + sparedMsMax
  const intent = historyOf(draft, spec.labels[namespaceLabel] ?? '')?.rollout.intent
  if (!isGlobal(spec.mode) || intent !== 'return' || draft.nowMs >= untilMs) return new Set()
  const former = draft.tasksOfService(id).filter((task) => task.jobIteration === iteration - 1)
  if (!former.some(({ status }) => ['complete', 'failed'].includes(status.state))) return new Set()
  pass.wake(untilMs)
  return new Set(former.filter(isStarted))
}

/**
 * Stops a task from an earlier run of the job. A finished task is kept as history, unless the
 * task's slot no longer exists.
 */
function endFormer(pass: ControlPass, { spec }: Service, task: Task): void {
  const total = spec.mode.type === 'replicated-job' ? spec.mode.totalCompletions : Infinity
  if (task.slot > total && isEnded(task.status.state) && task.desiredState !== 'remove') {
    pass.draft.put<Task>({ ...task, desiredState: 'remove' })
  } else putShutdown(pass, task)
}

function coverNodes(pass: ControlPass, service: Service, begun: ReadonlySet<Task['nodeId']>): void {
  const constraints = parseConstraints(service.spec.task.placement?.constraints ?? [])
  const open = nodesIn(pass)
    .filter((node) => !begun.has(node.id) && isAvailable(node) && matchesNode(constraints, node))
    .map(({ id }) => ({ slot: 0, nodeId: id }))
  putJobTasks(pass, service, open)
}

/**
 * Creates a job's tasks for the given slots. A new task waits while a task from an earlier run of
 * the job is still stopping in the same slot.
 */
function putJobTasks(
  pass: ControlPass,
  service: Service,
  slots: readonly Pick<Task, 'slot' | 'nodeId'>[],
): void {
  if (slots.length === 0) return
  const tasks = tasksIn(pass, service)
  const taken = new Set(
    tasks.filter((task) => !isEnded(task.status.state) || isMissedJob(task)).map(slotKey),
  )
  const last = new Map(slotsOf(tasks).map(({ key, tasks }) => [key, tasks.at(-1)]))
  for (const slot of slots.slice(0, affordableCount(pass, service, slots.length))) {
    // Otherwise, each run would first wait on the nodes that the previous run had to leave. The failures
    // of another version, such as a missing image, say nothing about those nodes.
    const before = last.get(slotKey(slot))
    const failedOn = before && !isDirty(service, before) ? before.restarts?.failedOn : undefined
    putTask(pass, service, {
      slot,
      desiredState: taken.has(slotKey(slot)) ? 'ready' : 'running',
      ...(failedOn && { restarts: { count: 0, failures: 0, failedOn } }),
    })
  }
}
