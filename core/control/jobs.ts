// Jobs: services whose tasks are to end. A job runs in iterations, each of which has all of its tasks
// anew: one when it is made, one for each update, and one whenever its schedule says so.
//
//   replicated-job  slots 1 to the total of completions, at most maxConcurrent of them at a time
//   global-job      one task on every node that may have one
//
// A slot is done with when a task in it has completed, or has failed and may not be restarted. What
// still runs of an earlier iteration is told to end, and its slot is taken once it has.

import { defined } from '../base/defined.ts'
import { equal } from '../base/equal.ts'
import { nextRunMs } from '../object/schedule.ts'
import { isJob, type JobStatus, type Service, type ServiceSpec } from '../object/service.ts'
import { isEnded, slotKey, type Task } from '../object/task.ts'
import { matchesNode, parseConstraints } from '../spec/constraint.ts'
import type { Draft } from '../store/draft.ts'
import type { ControlPass } from './controller.ts'
import { takesNewTasks } from './global.ts'
import { hasCompleted, isActive, putShutdown, putTask, slotsOf } from './slots.ts'

/** The job status of a new service; undefined if it is no job. */
export function newJob(spec: ServiceSpec, draft: Draft): JobStatus | undefined {
  if (!isJob(spec.mode)) return undefined
  const next = nextRunMs(spec.labels, draft)
  if (next !== undefined) return { iteration: 0, nextRunMs: next }
  return { iteration: 0, lastExecutionMs: draft.nowMs }
}

/**
 * The job status with a new spec. As in Swarm any update runs the job anew, but for one of labels
 * alone. One with a schedule keeps to it unless it is forced (`--force`).
 */
export function changedJob(service: Service, spec: ServiceSpec, draft: Draft): JobStatus {
  const { iteration, lastExecutionMs } = service.job ?? { iteration: 0 }
  const next = nextRunMs(spec.labels, draft)
  const hasRun = lastExecutionMs !== undefined
  const isRunNow =
    next === undefined
      ? !hasRun || !isLabelChange(service.spec, spec)
      : spec.task.forceUpdate !== service.spec.task.forceUpdate
  return {
    iteration: isRunNow && hasRun ? iteration + 1 : iteration,
    ...(isRunNow ? { lastExecutionMs: draft.nowMs } : hasRun ? { lastExecutionMs } : {}),
    ...defined({ nextRunMs: next }),
  }
}

function isLabelChange(from: ServiceSpec, to: ServiceSpec): boolean {
  return !equal(from.labels, to.labels) && equal({ ...from, labels: {} }, { ...to, labels: {} })
}

/** Begins the next iteration of a job whose time has come. */
export function keepSchedule(pass: ControlPass, service: Service): void {
  const { job, spec } = service
  if (job?.nextRunMs === undefined) return
  const { nowMs } = pass.draft
  if (job.nextRunMs > nowMs) {
    pass.wake(job.nextRunMs)
    return
  }
  // It is looked at again when a task has ended.
  if (pass.draft.tasksOfService(service.id).some(isActive)) return
  const next = nextRunMs(spec.labels, pass.draft)
  // A manager with newer rules has stored a time zone that this one does not know: that one is to go on.
  if (next === undefined) return
  pass.draft.put<Service>({
    ...service,
    job: {
      iteration: job.lastExecutionMs === undefined ? job.iteration : job.iteration + 1,
      lastExecutionMs: nowMs,
      nextRunMs: next,
    },
  })
  pass.wake(next)
}

/** Makes the tasks that the present iteration of a job may have now. */
export function runJob(pass: ControlPass, service: Service): void {
  const { job, spec } = service
  if (job?.lastExecutionMs === undefined) return
  const all = pass.draft.tasksOfService(service.id)
  const isOfNow = (task: Task): boolean => task.jobIteration === job.iteration
  for (const task of all) if (!isOfNow(task)) endFormer(pass, service, task)
  const slots = slotsOf(all.filter(isOfNow))
  for (const slot of slots) {
    // One that was given up for lost has completed after all.
    if (slot.tasks.some(hasCompleted)) for (const task of slot.active) putShutdown(pass, task)
  }
  // A task that was told to end (its node was drained) has not done its part.
  const begun = slots.filter(({ tasks }) => tasks.some(({ status }) => status.state !== 'shutdown'))
  if (spec.mode.type === 'global-job') {
    coverNodes(pass, service, new Set(begun.map(({ tasks }) => tasks[0]?.nodeId)))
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

/** What ended stays as the slot's history, unless the job has no such slot any more. */
function endFormer(pass: ControlPass, { spec }: Service, task: Task): void {
  if (isActive(task)) putShutdown(pass, task)
  const total = spec.mode.type === 'replicated-job' ? spec.mode.totalCompletions : Infinity
  if (task.slot > total && isEnded(task.status.state) && task.desiredState !== 'remove') {
    pass.draft.put<Task>({ ...task, desiredState: 'remove' })
  }
}

function coverNodes(pass: ControlPass, service: Service, begun: ReadonlySet<Task['nodeId']>): void {
  const constraints = parseConstraints(service.spec.task.placement?.constraints ?? [])
  const open = pass.draft
    .all('node')
    .filter((node) => !begun.has(node.id) && takesNewTasks(node) && matchesNode(constraints, node))
    .map(({ id }) => ({ slot: 0, nodeId: id }))
  putJobTasks(pass, service, open)
}

/** While a task of an earlier iteration still ends in the slot, the new one waits for it. */
function putJobTasks(
  pass: ControlPass,
  service: Service,
  slots: readonly Pick<Task, 'slot' | 'nodeId'>[],
): void {
  if (slots.length === 0) return
  const tasks = pass.draft.tasksOfService(service.id)
  const taken = new Set(tasks.filter(({ status }) => !isEnded(status.state)).map(slotKey))
  for (const slot of slots) {
    putTask(pass, service, { slot, desiredState: taken.has(slotKey(slot)) ? 'ready' : 'running' })
  }
}
