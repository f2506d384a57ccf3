// Decides whether the program of a slot fails, and whether its version is to blame.

import { minuteMs } from '../../base/time.ts'
import { knownDependencies } from '../../object/dependency.ts'
import { namespaceLabel } from '../../object/name-scope.ts'
import { isGlobal, type Service } from '../../object/service.ts'
import type { Rollout } from '../../object/stack-revision.ts'
import { hasUnknownEnd, isEnded, isExcused, isWanted, type Task } from '../../object/task.ts'
import { withoutTaskPrefix } from '../../object/task-failure.ts'
import {
  decideRestart,
  delayMsMax,
  failuresMin,
  fixedDelayMs,
  isResting,
  stableMs,
  wasStable,
} from '../../schedule/restart-policy.ts'
import { isUnhealthy } from '../../spec/lifecycle-labels.ts'
import { historyOf } from '../../store/stack-history.ts'
import type { View } from '../../store/view.ts'
import { hasCompleted, hasEverStarted, isActive, type TaskSlot } from '../slots.ts'
import { isDirty } from '../task-change.ts'
import { fallbackOn } from './node-version.ts'
import { hasPassedCheck, trialStartMs } from './trial.ts'

/** The clocks of two nodes differ, and their reports take time. */
const slackMs = 5_000
/** Within this time, a leader marks a silent node as down. */
export const noticeMsMax = 15_000
/** A dependency that has served for this long no longer excuses a task that is still unhealthy. */
const recoveryMsMax = 5 * minuteMs

export interface Failure {
  /**
   * - `unhealthy`: the task keeps running although its health check fails.
   * - `looping`: the program keeps crashing.
   * - `stopped`: the task has failed, and its policy forbids a restart.
   * - `rejected`: the task has failed, and the slot runs an older version in its place.
   * - `data`: the task stores its data outside the volumes that protect it.
   */
  readonly type: 'unhealthy' | 'looping' | 'stopped' | 'rejected' | 'data'
  /** The task that shows the failure. If the cluster keeps no history, this is the failed task's successor. */
  readonly task: Task
}

/** Returns the failure of the version that the slot's newest task has, whichever version that is. */
export function failureOf({ tasks, active }: TaskSlot, nowMs: number): Failure | undefined {
  const task = active.at(-1) ?? tasks.at(-1)
  if (task === undefined || tasks.some(hasCompleted)) return undefined
  const { state, atMs, runningSinceMs = atMs } = task.status
  const isFailed = state === 'failed' || state === 'rejected' || state === 'orphaned'
  if (isFailed && !decideRestart(task, atMs).isAllowed) return { type: 'stopped', task }
  const isStable = state === 'running' && nowMs - runningSinceMs >= stableMs
  if ((task.restarts?.failures ?? 0) >= failuresMin && !isStable) {
    // A task that was moved or interrupted passes its count on, and those failures are old if it had become stable.
    const earlier = tasks.slice(0, tasks.indexOf(task) + Number(isEnded(state)))
    const isBrief = (each: Task): boolean =>
      isEnded(each.status.state) && !hasCrashed(each) && !wasStable(each)
    const ended = earlier.findLast((each) => !isBrief(each)) ?? earlier.at(-1) ?? task
    if (isEnded(ended.status.state) ? hasCrashed(ended) : ended === task)
      return { type: 'looping', task: ended }
  }
  return isUnhealthy(task) ? { type: 'unhealthy', task } : undefined
}

/**
 * Reports whether the failed attempt began before the stack's latest deployment, and the slot will soon try again.
 * The failure then says nothing about that deployment, because the operator may have removed the cause.
 */
export function isEarlierFailure(view: View, { type, task }: Failure): boolean {
  if (type !== 'looping' && type !== 'rejected') return false
  const { isAllowed } = decideRestart(task, task.status.atMs)
  if ((type === 'looping' && !isAllowed) || fixedDelayMs(task) >= delayMsMax) return false
  const service = view.get('service', task.serviceId)
  if (service && fallbackOn(view, service, task.nodeId)) return false
  const [sinceIndex, startedAtMs] = [rolloutOf(view, task)?.sinceIndex, deployedAtMs(view, task)]
  if (sinceIndex === undefined) return false
  const { state, runningSinceMs = Infinity } = task.status
  // Without a task history, the creation of the successor dates the failure.
  if (!isEnded(state)) return task.createdAtMs < startedAtMs
  return task.version < sinceIndex || runningSinceMs < startedAtMs
}

/** Returns the start of the latest deployment or rollback of the task's stack, or -Infinity if there is none. */
export function deployedAtMs(view: View, task: Task): number {
  const { sinceMs = -Infinity, startedAtMs = sinceMs } = rolloutOf(view, task) ?? {}
  return startedAtMs
}

function rolloutOf(view: View, { serviceLabels }: Task): Rollout | undefined {
  return historyOf(view, serviceLabels[namespaceLabel] ?? '')?.rollout
}

/** Reports whether the task has ended through its own program or image. A server fails by exiting at all. */
export function hasCrashed(task: Task): boolean {
  const { status, spec, jobIteration } = task
  if (status.state !== 'complete')
    return (status.state === 'failed' || status.state === 'rejected') && !isExcused(status)
  const isServer = jobIteration === undefined && (spec.restart?.condition ?? 'any') === 'any'
  return isServer && !isResting(task)
}

/** Reports whether the version is to blame for a failed task, and not the machine or a dependency. */
export function isBlamed(view: View, task: Task, nowMs: number): boolean {
  const { status } = task
  if (status.state === 'orphaned' || isExcused(status)) return false
  if (status.state === 'rejected') return true
  const endMs = isEnded(status.state) ? status.atMs : nowMs
  const sinceMs = status.runningSinceMs ?? endMs
  const startMs = isEnded(status.state) ? sinceMs : Math.max(sinceMs, nowMs - recoveryMsMax)
  // The node of a dependency may have died, and the leader notices that only after some seconds.
  const isKnown = ({ nodeId }: Task): boolean =>
    nodeId === task.nodeId || !isEnded(status.state) || nowMs >= task.updatedAtMs + noticeMsMax
  return knownDependencies(task.serviceLabels).every(({ service, isOptional }) => {
    const servers = isOptional ? [] : tasksOfServer(view, service, task)
    return (
      servers.length === 0 ||
      (!wasAway(servers, { startMs, endMs }) && servers.filter(isWanted).some(isKnown))
    )
  })
}

/** Returns the tasks of a dependency that `client` uses, or none if that dependency is not meant to run. */
function tasksOfServer(view: View, name: string, client: Task): readonly Task[] {
  const server = view.named('service', name)
  if (server === undefined || server.job !== undefined) return []
  const own =
    client.slot === 0 && client.nodeId && isGlobal(server.spec.mode)
      ? view.tasksOfNode(client.nodeId)
      : []
  const local = own.filter(({ serviceId }) => serviceId === server.id)
  const tasks = local.length > 0 ? local : view.tasksOfService(server.id)
  return tasks.some((task) => isWanted(task) && task.status.state !== 'complete') ? tasks : []
}

/** Reports whether a dependency has lost a task within this period, or had none that served throughout. */
function wasAway(
  tasks: readonly Task[],
  { startMs, endMs }: { readonly startMs: number; readonly endMs: number },
): boolean {
  const isLost = (task: Task): boolean => {
    const atMs = isEnded(task.status.state) ? task.status.atMs : task.updatedAtMs
    const hasRun = task.status.runningSinceMs !== undefined
    return hasRun && !isActive(task) && atMs >= startMs && atMs <= endMs + slackMs
  }
  // A check that has never passed may be wrong, and must not excuse the clients for ever.
  const isChecked = hasPassedCheck(tasks)
  const isSteady = (task: Task): boolean => {
    const { state, atMs, runningSinceMs = Infinity } = task.status
    // A node reports a power cut only when it returns, so the task may have ended at any time before.
    if (hasUnknownEnd(task.status)) return false
    // A task that crashed before the end of its trial may have served for only a moment. The same holds for a
    // restarted task that was stopped before its version had passed any trial.
    const isRetry = isEnded(state) && Boolean(task.restarts?.count) && !task.restarts?.hasProved
    if (isChecked && task.hasPassedTrial === false && (hasCrashed(task) || isRetry)) return false
    const upMs = state === 'running' && isChecked ? trialStartMs(task) : runningSinceMs
    // A program that keeps crashing also runs now and then.
    const sinceMs = upMs + ((task.restarts?.failures ?? 0) > 1 ? stableMs : 0)
    return sinceMs <= Math.min(startMs + slackMs, endMs) && (!isEnded(state) || atMs > endMs)
  }
  return tasks.some(isLost) || !tasks.some(isSteady)
}

/** Returns the cause of a task's failure as a clause. */
export function reasonOfFailure({ status }: Task): string {
  const { state, error = 'its program exited' } = status
  // A fallback stops an unhealthy task.
  const isSick = state === 'shutdown' || isUnhealthy({ status })
  return isSick ? 'its health check fails' : withoutTaskPrefix(error)
}

/** Reports whether one of the tasks has started the service's newest spec, and has not proved it. */
export function hasUnprovedTry(service: Service, tasks: readonly Task[]): boolean {
  return tasks.some(
    (task) =>
      hasEverStarted(task) &&
      !task.hasPassedTrial &&
      (task.status.state !== 'complete' || hasCrashed(task)) &&
      !isDirty(service, task),
  )
}
