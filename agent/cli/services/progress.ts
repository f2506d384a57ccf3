// Waits until a service has converged, that is, runs as its spec says for the monitor time, and shows the
// progress. The service is polled five times a second; Ctrl-C ends the wait, not the update.
//
//   polling --all tasks run--> verifying --monitor time over--> converged
//      ^------ a task fails ------'

import { nsPerMs } from '../../../core/base/time.ts'
import { type ApiClient, formatFilters } from '../api.ts'
import type { NodeJson, ServiceJson, TaskJson } from '../api-json.ts'
import { type CommandContext, exitError, messageOf } from '../command.ts'
import { interruptible, pollEveryMs } from '../interruptible.ts'
import {
  type ProgressLine,
  type ProgressWriter,
  progressWriter,
  writeContinuing,
} from '../output/progress-lines.ts'
import { type ProgressView, progressView } from './progress-views.ts'

const monitorMsDefault = 5000

interface WaitOptions {
  readonly isQuiet: boolean
}

/** Waits for one service after the other; Ctrl-C ends it for all. `errors`: what went wrong. */
export async function waitOnServices(
  context: CommandContext,
  names: readonly string[],
  options: WaitOptions,
): Promise<{ readonly errors: readonly string[]; readonly isInterrupted: boolean }> {
  const errors: string[] = []
  for (const name of names) {
    try {
      if (!(await waitOnService(context, name, options))) return { errors, isInterrupted: true }
    } catch (error) {
      errors.push(`${name}: ${messageOf(error)}`)
    }
  }
  return { errors, isInterrupted: false }
}

/** Waits for a service by id or name; false if Ctrl-C ended it. Throws when its update pauses. */
export async function waitOnService(
  context: CommandContext,
  name: string,
  options: WaitOptions,
): Promise<boolean> {
  const write = progressWriter(context.io.stdout, options)
  return interruptible(context.io, async (signal) => {
    await watch({ context, name, write, signal })
    return !signal.aborted
  })
}

interface Watch {
  readonly context: CommandContext
  readonly name: string
  readonly write: ProgressWriter
  readonly signal: AbortSignal
}

interface WatchState {
  view: ProgressView | undefined
  monitorMs: number
  isConverged: boolean
  convergedAtMs: number | undefined
  isRollback: boolean
  /** Shown after the end. */
  message: ProgressLine | undefined
}

async function watch({ context, name, write, signal }: Watch): Promise<void> {
  const { api, io } = context
  const state: WatchState = {
    view: undefined,
    monitorMs: monitorMsDefault,
    isConverged: false,
    convergedAtMs: undefined,
    isRollback: false,
    message: undefined,
  }
  for (;;) {
    const service = await api.get<ServiceJson>(`/services/${encodeURIComponent(name)}`)
    const monitorNs = service.Spec?.UpdateConfig?.Monitor ?? 0
    if (monitorNs !== 0) state.monitorMs = monitorNs / nsPerMs
    if (isWaiting(service)) {
      const next = service.JobStatus?.NextExecution
      return write({ id: '', message: `job has a schedule and runs next at ${next}` })
    }
    state.view ??= progressView(service, write)
    if (readUpdateStatus(service, state, write)) return
    const sinceMs = state.convergedAtMs === undefined ? 0 : io.now() - state.convergedAtMs
    if (state.isConverged && sinceMs >= state.monitorMs) {
      write({ id: 'verify', action: `Service ${name} converged` })
      if (state.message !== undefined) write(state.message)
      return
    }
    const tasks = await currentTasks(api, service)
    const nodes = await activeNodes(api)
    const progress = { service, tasks, nodes, isRollback: state.isRollback }
    state.isConverged = state.view(progress)
    if (state.isConverged && service.JobStatus !== undefined) {
      return write({ id: '', message: 'job complete' })
    }
    showVerification(state, write, io.now())
    await io.sleep(pollEveryMs, signal)
    if (!signal.aborted) continue
    if (!state.isConverged) writeContinuing(write, `agent service ps ${name}`)
    return
  }
}

/** True for a job whose first time has not come: Go's first year is what it calls never. */
function isWaiting({ JobStatus: job }: ServiceJson): boolean {
  return job?.NextExecution !== undefined && job.LastExecution?.startsWith('0001') === true
}

/** Reads the state of the update; true when it had ended before the first poll. */
function readUpdateStatus(service: ServiceJson, state: WatchState, write: ProgressWriter): boolean {
  const { State: update = '', Message: message = '' } = service.UpdateStatus ?? {}
  switch (update) {
    case 'updating':
      state.isRollback = false
      return false
    case 'completed':
      return !state.isConverged
    case 'paused':
      throw exitError(`service update paused: ${message}`, 1)
    case 'rollback_started':
      if (!state.isRollback && message !== '') write({ id: 'rollback', action: message })
      state.isRollback = true
      return false
    case 'rollback_paused':
      throw exitError(`service rollback paused: ${message}`, 1)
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
  if (leftMs < 0) return
  const seconds = Math.max(1, Math.ceil(leftMs / 1000))
  write({
    id: 'verify',
    action: `Waiting ${seconds} seconds to verify that tasks are stable...`,
  })
}

function currentTasks(api: ApiClient, service: ServiceJson): Promise<readonly TaskJson[]> {
  const filters = formatFilters({ service: [service.ID], '_up-to-date': ['true'] })
  return api.get<readonly TaskJson[]>('/tasks', { query: { filters } })
}

async function activeNodes(api: ApiClient): Promise<ReadonlySet<string>> {
  const nodes = await api.get<readonly NodeJson[]>('/nodes')
  return new Set(nodes.filter((node) => node.Status?.State !== 'down').map((node) => node.ID))
}
