// Defines the trial with which a task proves its version. The trial starts when the task is healthy, or
// running if it has no health check, and lasts for the monitoring period.
//
// Only the leader knows whether it has heard from a node, so it records the result in the task. Otherwise the
// time during which a node had no power would pass for running time.

import { minuteMs, nsPerMs } from '../../base/time.ts'
import { fullUpdate } from '../../object/defaults.ts'
import { isOnEachNode } from '../../object/node-scope.ts'
import type { Service } from '../../object/service.ts'
import { hasUnknownEnd, isEnded, isWanted, type Task } from '../../object/task.ts'
import { ranMsOf } from '../../schedule/restart-policy.ts'
import { isAwaitingHealth, isHealthEnforced } from '../../spec/lifecycle-labels.ts'
import type { ControlPass } from '../controller.ts'
import { isRollingBack, isUnfinished, mayFallBack, updateConfigOf } from '../update-settings.ts'

/** The monitoring periods of a service that sets none. Clients write out Swarm's default. */
const unsetMs = { unattended: minuteMs, perNode: 30_000 }
/** Within this time, a node reports to a new leader what a power failure has done, or is marked down. */
export const recheckMs = 30_000
/** How often the leader looks at a node that is silent, but not yet down. */
export const silenceCheckMs = 500
/** The trials of a large service end in groups, because each end costs a pass over all its tasks. */
const grouping = { tasksPerMs: 1, msMax: 2_000 }

/** Returns the length of a trial. In an update, it is at least the delay, so that a failure between two steps counts. */
export function trialMsOf(service: Service): number {
  const { monitorNs, delayNs } = updateConfigOf(service)
  const isUnset = monitorNs === fullUpdate(undefined).monitorNs
  const isUpdating = isUnfinished(service.updateStatus)
  return Math.max(
    (isUnset ? unsetTrialMsOf(service) : undefined) ?? monitorNs / nsPerMs,
    isUpdating ? delayNs / nsPerMs : 0,
  )
}

function unsetTrialMsOf(service: Service): number | undefined {
  if (service.unattended !== undefined && !isRollingBack(service)) return unsetMs.unattended
  return isOnEachNode(service.spec.labels) || mayFallBack(service) ? unsetMs.perNode : undefined
}

/** Returns the time since which the task has been running and healthy, or Infinity if it is not. */
export function trialStartMs(task: Task): number {
  const { state, message, atMs, runningSinceMs = atMs } = task.status
  if (state !== 'running' || isAwaitingHealth(message)) return Infinity
  return hasReportedHealth(task) ? atMs : runningSinceMs
}

/** Reports whether the task runs before it is healthy. Its status then has the time of its last change of health. */
function hasReportedHealth({ serviceLabels, status }: Task): boolean {
  return !isHealthEnforced(serviceLabels) && status.hasBeenHealthy !== undefined
}

/** Reports whether the task has passed its trial, whatever has happened to it since. */
export function hasPassedTrial(service: Service, task: Task, nowMs: number): boolean {
  const { status } = task
  if (task.hasPassedTrial === true) return true
  // A released leader has recorded nothing, and has counted all of the task's time.
  const isUnrecorded = task.hasPassedTrial === undefined
  if (!isEnded(status.state))
    return isUnrecorded && nowMs - trialStartMs(task) >= trialMsOf(service)
  if (ranMsOf(task) < trialMsOf(service)) return false
  if (isUnrecorded) return status.hasBeenHealthy !== false
  // A node that was offline knows for how long a program has run, unless it lost its power.
  return !hasUnknownEnd(status) && !hasReportedHealth(task)
}

/** This controller marks the tasks that have passed their trial. */
export function recordTrials(pass: ControlPass, service: Service): void {
  if (service.job !== undefined) return
  const { draft } = pass
  const tasks = draft.tasksOfService(service.id)
  const periodMs = trialMsOf(service)
  const groupMs = Math.min(grouping.msMax, Math.ceil(tasks.length / grouping.tasksPerMs))
  for (const task of tasks) {
    if (task.hasPassedTrial === true || !isWanted(task)) continue
    if (isWitnessed(pass, task, { atMs: trialStartMs(task) + periodMs, periodMs, groupMs }))
      draft.put<Task>({ ...task, hasPassedTrial: true })
  }
}

/** Reports whether the leader knows that the task was still running at the end of a period. If not, it looks again later. */
export function isWitnessed(
  pass: ControlPass,
  task: Task,
  end: { readonly atMs: number; readonly periodMs: number; readonly groupMs?: number },
): boolean {
  const { draft } = pass
  const { groupMs = 1 } = end
  // The cluster may have been down before this leader began.
  const endMs = Math.max(end.atMs, pass.leadingSinceMs + Math.min(end.periodMs, recheckMs))
  if (endMs > draft.nowMs) pass.wake(Math.ceil(endMs / groupMs) * groupMs)
  else if (pass.isHeard(task)) return true
  else if (draft.get('node', task.nodeId ?? '')?.status.state !== 'down')
    pass.wake(draft.nowMs + silenceCheckMs)
  return false
}

/** Returns the slot's serving task: the newest one that has passed its trial, or else the oldest running one. */
export function servingOf(tasks: readonly Task[]): Task | undefined {
  const running = tasks.filter(({ status }) => status.state === 'running')
  return running.findLast((task) => task.hasPassedTrial) ?? running[0]
}

/**
 * Reports whether an update must wait until the running task passes its health check. A check that has never
 * passed in the slot may simply be wrong, so it stops only an update that no user watches, or a fleet's.
 */
export function needsHealth(
  service: Service,
  { status }: Task,
  slotTasks: readonly Task[],
): boolean {
  if (!isAwaitingHealth(status.message)) return false
  if (service.unattended !== undefined || isOnEachNode(service.spec.labels)) return true
  return hasPassedCheck(slotTasks)
}

/** Reports whether the health check of these tasks is known to be able to pass. */
export function hasPassedCheck(tasks: readonly Task[]): boolean {
  return tasks.some((task) => task.status.hasBeenHealthy || task.healthyOn !== undefined)
}
