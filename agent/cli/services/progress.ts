// Waits until a changed service has converged, and shows the progress. A service has converged when
// its tasks have run for the whole monitoring period of the update. After that period, a task
// failure no longer causes the update to fail. The service is polled five times a second. Ctrl-C
// stops the wait, but not the update.
//
//   polling --all tasks run--> verifying --monitoring period over--> converged (exit status 0)
//    |  ^------ a task fails ------'
//    '--> paused, rolled back, rollback paused, or job failed (exit status 1)

import { CodedError } from '../../../core/base/error.ts'
import { nsPerMs } from '../../../core/base/time.ts'
import { type ApiClient, formatFilters } from '../api.ts'
import type { NodeJson, ServiceJson, TaskJson } from '../api-json.ts'
import { type CommandContext, messageOf } from '../command.ts'
import { interruptible, pollEveryMs } from '../interruptible.ts'
import {
  type ProgressLine,
  type ProgressWriter,
  progressWriter,
  writeContinuing,
} from '../output/progress-lines.ts'
import { checkStuck, jobError, pauseError, retryError, rollbackError } from './deployment-errors.ts'
import { type ProgressView, progressView, type ServiceProgress } from './progress-views.ts'

const monitorMsDefault = 5000
/**
 * The extra time to wait after the monitoring period of an update. If a task fails at the very end
 * of that period, its node needs this time to report the failure to the manager.
 */
const reportMsMax = 3000

/** A change to a service that the manager has accepted. */
export interface ServiceChange {
  /** The name or ID by which the service is polled and shown. */
  readonly name: string
  /** The service as it was before the change. The field is absent for a new service. */
  readonly before?: ServiceJson | undefined
  /** Whether the user requested a rollback, in which case a completed rollback is a success. */
  readonly isRollback?: boolean
}

interface WaitOptions {
  readonly isQuiet: boolean
}

/**
 * Waits for each service in turn, and returns one error message for each service that failed.
 * Ctrl-C stops the wait for all services.
 */
export async function waitOnServices(
  context: CommandContext,
  changes: readonly ServiceChange[],
  options: WaitOptions,
): Promise<{ readonly errors: readonly string[]; readonly isInterrupted: boolean }> {
  const errors: string[] = []
  const isInterrupted = await interruptible(context.io, async (signal) => {
    for (const change of changes) {
      const write = progressWriter(context.io.stdout, options)
      try {
        await watch({ context, change, write, signal })
      } catch (error) {
        errors.push(`${change.name}: ${messageOf(error)}`)
      }
      if (signal.aborted) return true
    }
    return false
  })
  return { errors, isInterrupted }
}

/**
 * Waits for one service, and returns false if Ctrl-C stopped the wait. Throws if the update pauses
 * or is rolled back, if the rollback pauses, or if a job fails.
 */
export async function waitOnService(
  context: CommandContext,
  change: ServiceChange,
  options: WaitOptions,
): Promise<boolean> {
  const write = progressWriter(context.io.stdout, options)
  return interruptible(context.io, async (signal) => {
    await watch({ context, change, write, signal })
    return !signal.aborted
  })
}

interface Watch {
  readonly context: CommandContext
  readonly change: ServiceChange
  readonly write: ProgressWriter
  readonly signal: AbortSignal
}

interface WatchState {
  view: ProgressView | undefined
  monitorMs: number
  /** Whether all tasks of the current spec were running or complete at the last poll. */
  isConverged: boolean
  convergedAtMs: number | undefined
  isRollback: boolean
  /**
   * The manager's reason for a rollback. The reason is saved here because the manager discards it
   * when the rollback completes.
   */
  rollbackReason: string | undefined
  /** A message to print after the service has converged. */
  message: ProgressLine | undefined
  /** The IDs of the tasks that had already failed when the wait began. */
  earlierFailures: ReadonlySet<string> | undefined
}

async function watch(watched: Watch): Promise<void> {
  const { context, change, write, signal } = watched
  const { api, io } = context
  const state: WatchState = {
    view: undefined,
    monitorMs: monitorMsDefault,
    isConverged: false,
    convergedAtMs: undefined,
    isRollback: false,
    rollbackReason: undefined,
    message: undefined,
    earlierFailures: undefined,
  }
  for (;;) {
    const service = await api.get<ServiceJson>(`/services/${encodeURIComponent(change.name)}`)
    if (!isOutdated(service, change) && (await poll(service, state, watched))) return
    await io.sleep(pollEveryMs, signal)
    if (!signal.aborted) continue
    if (!state.isConverged) writeContinuing(write, `agent service ps ${change.name}`)
    if (!isRolledBack(service, change)) return
    throw await rollbackError(api, service, state.rollbackReason)
  }
}

/** Processes one snapshot of the service, and returns true if the wait has ended successfully. */
async function poll(service: ServiceJson, state: WatchState, watched: Watch): Promise<boolean> {
  const { context, change, write } = watched
  const { api, io } = context
  const monitorNs = service.Spec?.UpdateConfig?.Monitor ?? 0
  if (monitorNs !== 0) state.monitorMs = monitorNs / nsPerMs
  if (isAwaitingFirstRun(service)) {
    const next = service.JobStatus?.NextExecution
    write({ id: '', message: `job is scheduled; its next run is at ${next}` })
    return true
  }
  state.view ??= progressView(service, write)
  if (readUpdateStatus(service, state, write)) return true
  const hasFailed = isRolledBack(service, change)
  const sinceMs = state.convergedAtMs === undefined ? 0 : io.now() - state.convergedAtMs
  const isStable =
    state.isConverged && sinceMs >= Math.max(state.monitorMs, managerMonitorMs(service))
  if (hasFailed && (isStable || service.UpdateStatus?.State === 'rollback_completed')) {
    throw await rollbackError(api, service, state.rollbackReason)
  }
  if (isStable) {
    write({ id: 'verify', action: `Service ${change.name} converged` })
    if (state.message !== undefined) write(state.message)
    return true
  }
  const tasks = await currentTasks(api, service)
  checkRetry(service, tasks, { change, state })
  if (service.JobStatus === undefined) checkStuck(service, tasks)
  const nodes = await activeNodes(api)
  state.isConverged = draw(state.view, { service, tasks, nodes, isRollback: state.isRollback })
  if (state.isConverged && service.JobStatus !== undefined) {
    write({ id: '', message: 'job complete' })
    return true
  }
  showVerification(state, write, io.now())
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
  return Math.max(monitorMs, (config?.Delay ?? 0) / nsPerMs) + reportMsMax
}

/**
 * Draws the progress. If a job has failed, throws an error that includes the task's error and
 * suggests the next command.
 */
function draw(view: ProgressView, progress: ServiceProgress): boolean {
  try {
    return view(progress)
  } catch (error) {
    const isJobFailure = error instanceof CodedError && progress.service.JobStatus !== undefined
    throw isJobFailure ? jobError(progress, error.message) : error
  }
}

/**
 * Reports whether `service` still shows the state from before the CLI's change. If so, its update
 * status describes an earlier deployment.
 */
function isOutdated(service: ServiceJson, { before }: ServiceChange): boolean {
  return before?.Version?.Index !== undefined && service.Version?.Index === before.Version.Index
}

/**
 * Reports whether the CLI's change to the service is being rolled back or has been rolled back. A
 * rollback that started before the change does not count, because it belongs to an earlier
 * deployment.
 */
function isRolledBack({ UpdateStatus: status }: ServiceJson, change: ServiceChange): boolean {
  if (change.isRollback === true || !isRollbackState(status?.State)) return false
  const earlier = change.before?.UpdateStatus
  return !isRollbackState(earlier?.State) || earlier?.StartedAt !== status?.StartedAt
}

/**
 * Throws if the user has repeated a paused deployment and a task fails again. Without this check,
 * the command could wait forever. If every replica already has the broken version, the manager
 * starts no new update, and therefore never reports another pause.
 */
function checkRetry(
  service: ServiceJson,
  tasks: readonly TaskJson[],
  { change, state }: { readonly change: ServiceChange; readonly state: WatchState },
): void {
  const wasPaused = change.before?.UpdateStatus?.State?.endsWith('paused') === true
  if (!wasPaused || service.UpdateStatus?.State !== undefined) return
  const failed = tasks.filter(
    ({ Status }) => Status?.State === 'failed' || Status?.State === 'rejected',
  )
  state.earlierFailures ??= new Set(failed.map(({ ID }) => ID))
  const again = failed.find(({ ID }) => !state.earlierFailures?.has(ID))
  if (again !== undefined) throw retryError(service, again)
}

function isRollbackState(state = ''): boolean {
  return state.startsWith('rollback_')
}

/** Reports whether a scheduled job has never run. The API uses Go's zero time, year 1, for "never". */
function isAwaitingFirstRun({ JobStatus: job }: ServiceJson): boolean {
  return job?.NextExecution !== undefined && job.LastExecution?.startsWith('0001') === true
}

/**
 * Records the update status in `state`, and throws if the update or rollback is paused. Returns
 * true if the update completed before the CLI saw all tasks running.
 */
function readUpdateStatus(service: ServiceJson, state: WatchState, write: ProgressWriter): boolean {
  const { State: update = '', Message: message = '' } = service.UpdateStatus ?? {}
  switch (update) {
    case 'updating':
      state.isRollback = false
      return false
    case 'completed':
      return !state.isConverged
    case 'paused':
    case 'rollback_paused':
      throw pauseError(service)
    case 'rollback_started':
      if (!state.isRollback && message !== '') write({ id: 'rollback', action: message })
      state.isRollback = true
      state.rollbackReason = message
      return false
    case 'rollback_completed':
      if (!state.isConverged) state.message = { id: 'rollback', message }
      state.isRollback = true
      return false
    default:
      return false
  }
}

function showVerification(state: WatchState, write: ProgressWriter, nowMs: number): void {
  if (!state.isConverged) {
    if (state.convergedAtMs !== undefined) {
      write({ id: 'verify', action: 'Detected task failure' })
    }
    state.convergedAtMs = undefined
    return
  }
  state.convergedAtMs ??= nowMs
  const leftMs = state.monitorMs - (nowMs - state.convergedAtMs)
  const seconds = Math.max(1, Math.ceil(leftMs / 1000))
  const action =
    leftMs < -1000
      ? 'Waiting for the manager to finish monitoring the tasks...'
      : `Waiting ${seconds} seconds to verify that tasks are stable...`
  write({ id: 'verify', action })
}

function currentTasks(api: ApiClient, service: ServiceJson): Promise<readonly TaskJson[]> {
  const filters = formatFilters({ service: [service.ID], '_up-to-date': ['true'] })
  return api.get<readonly TaskJson[]>('/tasks', { query: { filters } })
}

async function activeNodes(api: ApiClient): Promise<ReadonlySet<string>> {
  const nodes = await api.get<readonly NodeJson[]>('/nodes')
  return new Set(nodes.filter((node) => node.Status?.State !== 'down').map((node) => node.ID))
}
