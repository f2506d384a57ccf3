// Judges one service from a series of snapshots, and draws its progress. A service has converged
// when its tasks have run for the whole monitoring period of the update. After that period, a task
// failure no longer causes the update to fail.
//
//   starting --all tasks run--> verifying --monitoring period over--> converged
//    | |  ^----- a task fails ------'                                     ^
//    | '---------------- unchanged and healthy ---------------------------'
//    '--> failed: paused, rolled back, rollback paused, unhealthy, data outside its volumes, or job failed

import { CodedError } from '../../../core/base/error.ts'
import { minuteMs, nsPerMs } from '../../../core/base/time.ts'
import { isOnEachNode } from '../../../core/object/node-scope.ts'
import { delayMsMax, stableMs } from '../../../core/schedule/restart-policy.ts'
import { isAwaitingHealth } from '../../../core/spec/lifecycle-labels.ts'
import type { ServiceJson } from '../api-json.ts'
import { exitError, messageOf } from '../command.ts'
import type { ProgressLine, ProgressWriter } from '../output/progress-lines.ts'
import { checkStuck, jobError, pauseError, retryError } from './deployment-errors.ts'
import {
  dependencyOf,
  findObstacle,
  hasFailedSince,
  isFailure,
  type Obstacle,
} from './obstacles.ts'
import { type ProgressView, progressView } from './progress-views.ts'
import type { ServiceSnapshot } from './service-snapshots.ts'
import { hasRun } from './task-explainer.ts'

/** A service for which a command waits, after the manager has accepted the command's change. */
export interface ServiceChange {
  readonly id: string
  /** The name or ID by which the service is shown. */
  readonly name: string
  /** Whether the command created or changed the service. If not, healthy tasks are not monitored. */
  readonly isChanged: boolean
  /** The service as it was before the command. The field is absent for a new service. */
  readonly before?: ServiceJson | undefined
  /** Whether the user requested a rollback, in which case a completed rollback is a success. */
  readonly isRollback?: boolean
  /** Whether the change belongs to a revision of a stack, whose wait says how to undo it. */
  readonly isOfDeployment?: boolean
}

type Verdict =
  | { readonly type: 'converged'; readonly line: ProgressLine | undefined }
  | { readonly type: 'failed'; readonly message: string }
  | { readonly type: 'rolled-back' }

export interface Watch {
  readonly change: ServiceChange
  readonly write: ProgressWriter
  verdict?: Verdict | undefined
  view?: ProgressView
  /** The service at the last poll. */
  service?: ServiceJson
  /** Since when all tasks of the current spec have been running or complete. */
  settledAtMs?: number | undefined
  obstacle?: (Obstacle & { readonly sinceMs: number }) | undefined
  /** The warnings about the published ports of one task, at the last poll. */
  portWarnings?: readonly string[]
  hasSeenUpdate?: boolean
  /** The manager's reason for a rollback, which the manager discards when the rollback completes. */
  rollbackReason?: string
  /** The IDs of the tasks that had already failed when the wait began. */
  earlierFailures?: ReadonlySet<string>
}

const monitorMsDefault = 5000
/** The time that a node needs to report a failure, and the manager to react to it. */
const reportMsMax = 3000
/** The manager keeps an update open while its nodes are silent, and marks them down within this time. */
const silenceMsMax = 90_000
/** For this long after a failure, the next task may not have proved stable yet. */
export const recoveryMs = delayMsMax + stableMs
/** A blocked task gets this long, because another task may be stopping or a node rebooting. */
const blockedMsMax = minuteMs
/** A program may crash until a service that has just started, such as its database, is ready. */
const warmUpMs = 20_000

/** Processes a snapshot, which is undefined if the service is gone, and sets the verdict when due. */
export function observe(watch: Watch, snapshot: ServiceSnapshot | undefined, nowMs: number): void {
  if (snapshot === undefined) {
    watch.verdict = { type: 'failed', message: `service ${watch.change.name} was removed` }
    return
  }
  const found = findObstacle(snapshot)
  const { obstacle: old } = watch
  const isSame = old !== undefined && old.type === found?.type && old.task.ID === found.task.ID
  watch.obstacle = found && { ...found, sinceMs: isSame ? old.sinceMs : nowMs }
  watch.earlierFailures ??= new Set(snapshot.tasks.filter(isFailure).map(({ ID }) => ID))
  watch.hasSeenUpdate ||= isUpdating(snapshot.service)
  watch.service = snapshot.service
  // The other replicas usually have the same warnings.
  watch.portWarnings = snapshot.tasks
    .map(({ Status }) => Status?.PortWarnings ?? [])
    .reduce((most, warnings) => (warnings.length > most.length ? warnings : most), [])
  try {
    watch.verdict = judge(watch, snapshot, nowMs)
  } catch (error) {
    watch.verdict = { type: 'failed', message: messageOf(error) }
  }
}

/** Returns undefined while the outcome is open. Throws if the service has failed. */
function judge(watch: Watch, snapshot: ServiceSnapshot, nowMs: number): Verdict | undefined {
  const { service, tasks } = snapshot
  const { name, isChanged } = watch.change
  const state = service.UpdateStatus?.State
  if (isAwaitingFirstRun(service)) {
    const message = `job is scheduled; its next run is at ${service.JobStatus?.NextExecution}`
    return { type: 'converged', line: { id: '', message } }
  }
  readUpdateStatus(watch, service)
  if (isRolledBack(watch) && state === 'rollback_completed') return { type: 'rolled-back' }
  if (lacksAllNodes(service)) {
    return isRolledBack(watch)
      ? { type: 'rolled-back' }
      : {
          type: 'converged',
          line: {
            id: '',
            message: service.Nodes?.Held ? 'all nodes are held' : 'no node is available',
          },
        }
  }
  checkRetry(watch, snapshot)
  checkData(watch, snapshot)
  if (service.JobStatus === undefined) checkStuck(service, tasks)
  const isUntouched = watch.view === undefined && !isChanged && !isUpdating(service)
  if (!draw(watch, snapshot)) {
    if (watch.settledAtMs !== undefined) {
      watch.write({ id: 'verify', action: 'Detected task failure' })
    }
    watch.settledAtMs = undefined
    // The settings of an update can let it complete although some tasks do not run.
    const isCompleted = state === 'completed' && (isChanged || watch.hasSeenUpdate === true)
    const isChecking = tasks.some(({ Status }) => isAwaitingHealth(Status?.Message))
    return isCompleted && !isChecking ? { type: 'converged', line: undefined } : undefined
  }
  const line = { id: 'verify', action: `Service ${name} converged` }
  const isJob = service.JobStatus !== undefined
  if (!isJob && isUntouched && !tasks.some((task) => hasFailedSince(task, nowMs - recoveryMs))) {
    return { type: 'converged', line }
  }
  watch.settledAtMs ??= nowMs
  if (isJob) return { type: 'converged', line: { id: '', message: 'job complete' } }
  if (!verify(watch, service, nowMs - watch.settledAtMs)) return undefined
  return isRolledBack(watch) ? { type: 'rolled-back' } : { type: 'converged', line }
}

/** What the other services of a wait mean for a service that has an obstacle. */
export interface Surroundings {
  readonly nowMs: number
  /** The last time at which a service of this wait came up. */
  readonly lastStartMs: number
  /** The names of the services that have failed or are still awaited. */
  readonly unconverged: ReadonlySet<string>
}

/** Reports whether the service will not converge, provided that no other service makes progress. */
export function isStalled(watch: Watch, around: Surroundings): boolean {
  const { obstacle, service } = watch
  if (obstacle === undefined || service === undefined) return false
  const { type, task, sinceMs } = obstacle
  const lastedMs = around.nowMs - sinceMs
  if (around.unconverged.has(dependencyOf(task) ?? '')) return lastedMs >= reportMsMax
  // The manager judges an update by the update's own settings.
  if (isUpdating(service)) return false
  switch (type) {
    case 'stopped':
      return lastedMs >= reportMsMax
    case 'blocked':
      return lastedMs >= blockedMsMax
    case 'failing': {
      const attemptsMax = service.Spec?.TaskTemplate?.RestartPolicy?.MaxAttempts ?? 0
      if (service.JobStatus !== undefined && attemptsMax > 0) return false
      // The user may have removed the cause of the failures that preceded the command.
      if (watch.earlierFailures?.has(task.ID) === true) return false
      return !hasRun(task) || sinceMs >= around.lastStartMs + warmUpMs
    }
    case 'restarting':
    case 'waiting':
      return false
  }
}

/**
 * Reports whether the command's change is being rolled back or has been rolled back. A rollback
 * that started before the command does not count, because it belongs to an earlier deployment.
 */
export function isRolledBack({ service, change, hasSeenUpdate }: Watch): boolean {
  const status = service?.UpdateStatus
  if (change.isRollback === true || !isRollbackState(status?.State)) return false
  if (change.before === undefined) return change.isChanged || hasSeenUpdate === true
  const earlier = change.before.UpdateStatus
  return !isRollbackState(earlier?.State) || earlier?.StartedAt !== status?.StartedAt
}

/** Reports whether all nodes of a global service or job are down, or its fleet has none yet. */
export function lacksAllNodes(service: ServiceJson | undefined): boolean {
  if (service?.Nodes?.Present !== 0) return false
  return service.Nodes.Absent > 0 || isOnEachNode(service.Spec?.Labels ?? {})
}

function isRollbackState(state = ''): boolean {
  return state.startsWith('rollback_')
}

function isUpdating({ UpdateStatus: status }: ServiceJson): boolean {
  return status?.State === 'updating' || status?.State === 'rollback_started'
}

/** Reports whether a scheduled job has never run. The API uses Go's zero time, year 1, for "never". */
function isAwaitingFirstRun({ JobStatus: job }: ServiceJson): boolean {
  return job?.NextExecution !== undefined && job.LastExecution?.startsWith('0001') === true
}

/** Throws if the update or rollback is paused, and announces a rollback. */
function readUpdateStatus(watch: Watch, service: ServiceJson): void {
  const { State: state, Message: message = '' } = service.UpdateStatus ?? {}
  if (state === 'paused' || state === 'rollback_paused')
    throw pauseError(service, watch.change.isOfDeployment)
  if (state !== 'rollback_started' || message === '') return
  if (watch.rollbackReason === undefined) watch.write({ id: 'rollback', action: message })
  watch.rollbackReason = message
}

/**
 * Throws if the user has repeated a paused deployment and a task fails again. If every replica
 * already has the broken version, the manager starts no new update, and never reports another pause.
 */
function checkRetry({ change, earlierFailures }: Watch, { service, tasks }: ServiceSnapshot): void {
  const wasPaused = change.before?.UpdateStatus?.State?.endsWith('paused') === true
  if (!wasPaused || service.UpdateStatus?.State !== undefined) return
  const again = tasks.find((task) => isFailure(task) && !earlierFailures?.has(task.ID))
  if (again !== undefined) throw retryError(service, again)
}

/** Throws if a task keeps data outside the volumes that have its service's copies or backups. */
function checkData(watch: Watch, { tasks }: ServiceSnapshot): void {
  const error = tasks.find(({ Status }) => Status?.DataError)?.Status?.DataError
  if (error === undefined || isRolledBack(watch) || watch.change.isRollback === true) return
  throw exitError(`service ${watch.change.name} is running, but ${error}`, 1)
}

/** Draws the progress, and reports whether all tasks are settled. Throws if a job has failed. */
function draw(watch: Watch, snapshot: ServiceSnapshot): boolean {
  const { service } = snapshot
  const isCurrent = watch.change.isChanged || watch.hasSeenUpdate === true
  const isRollback = isCurrent && isRollbackState(service.UpdateStatus?.State)
  watch.view ??= progressView(service, watch.write)
  try {
    return watch.view({ ...snapshot, isRollback })
  } catch (error) {
    const isJobFailure = error instanceof CodedError && service.JobStatus !== undefined
    throw isJobFailure ? jobError(snapshot, error.message) : error
  }
}

/** Reports whether the monitoring period is over, and shows the remaining time if it is not. */
function verify({ write }: Watch, service: ServiceJson, settledMs: number): boolean {
  const monitorMs = (service.Spec?.UpdateConfig?.Monitor ?? 0) / nsPerMs || monitorMsDefault
  if (settledMs >= Math.max(monitorMs, managerMonitorMs(service))) return true
  const leftMs = monitorMs - settledMs
  const action =
    leftMs < -1000
      ? 'Waiting for the manager to finish monitoring the tasks...'
      : `Waiting ${Math.max(1, Math.ceil(leftMs / 1000))} seconds to verify that tasks are stable...`
  write({ id: 'verify', action })
  return false
}

/**
 * Returns how long the manager monitors new tasks, or 0 if no update is in progress. A task failure
 * within this time can cause the update to fail. The time is never shorter than the update's
 * `Delay` setting. During a rollback, the rollback settings apply instead of the update settings.
 */
function managerMonitorMs({ Spec: spec, UpdateStatus: status }: ServiceJson): number {
  if (status?.State !== 'updating' && status?.State !== 'rollback_started') return 0
  const config = status.State === 'updating' ? spec?.UpdateConfig : spec?.RollbackConfig
  const monitorMs = (config?.Monitor ?? 0) / nsPerMs || monitorMsDefault
  return Math.max(monitorMs, (config?.Delay ?? 0) / nsPerMs) + silenceMsMax
}
