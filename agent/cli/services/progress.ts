// Waits for any number of services together, and explains their failing tasks on standard error.
// The wait ends when each service has a verdict (service-watch.ts), or when all remaining services
// are stalled. Ending the wait never stops an update.

import { defined } from '../../../core/base/defined.ts'
import { CodedError } from '../../../core/base/error.ts'
import { formatCount } from '../../../core/status/wording.ts'
import type { AttendanceJson, TaskJson } from '../api-json.ts'
import { type CommandContext, exitError, throwAll } from '../command.ts'
import { writeWarning } from '../messages.ts'
import { writeContinuing } from '../output/progress-lines.ts'
import { type PollEnding, pollWithinLimit } from '../wait-limit.ts'
import { rollbackError, unconvergedError } from './deployment-errors.ts'
import { hasFailedSince, isFailure, oldestFirst } from './obstacles.ts'
import { readLastSnapshots, readSnapshots, type ServiceSnapshot } from './service-snapshots.ts'
import {
  isRolledBack,
  isStalled,
  lacksAllNodes,
  observe,
  recoveryMs,
  type ServiceChange,
  type Watch,
} from './service-watch.ts'
import { describeTask, type TaskExplainer, taskExplainer } from './task-explainer.ts'
import { type WaitDisplay, waitDisplay } from './wait-display.ts'

export type { ServiceChange }

export interface WaitOptions {
  /** True if the wait ends at the first failure, and running out of time is not an error. */
  readonly isBrief?: boolean
  readonly isQuiet: boolean
  /** Whether errors omit the prefix "NAME: ", as in the commands that take only one service. */
  readonly isUnprefixed?: boolean
  /** Is called after each poll, including the last, and ends the wait by returning true. */
  readonly shouldStop?: (signal: AbortSignal) => Promise<boolean>
}

export interface WaitResult {
  readonly ending: PollEnding | 'stopped'
  /** One message for each service that has failed, is stalled or has run out of time. */
  readonly errors: readonly string[]
}

interface Wait {
  readonly context: CommandContext
  readonly watches: readonly Watch[]
  readonly display: WaitDisplay
  readonly explain: TaskExplainer
  readonly startMs: number
  hasMentionedOutage?: boolean
}

/** A task that cannot start is explained after this time, because short waits are normal. */
const noticeMs = { blocked: 3000, unplaced: 15_000, waiting: 60_000 }
/** A task of the command's change can fail this long before the wait begins. */
const leadMs = 10_000
/** A published range can have many closed ports. */
const portWarningsMax = 3

/** Waits for the services, at most for the command's --timeout. Pass the result to `checkWait`. */
export async function waitOnServices(
  context: CommandContext,
  changes: readonly ServiceChange[],
  { isQuiet, isUnprefixed = false, isBrief = false, shouldStop }: WaitOptions,
): Promise<WaitResult> {
  const { api, io } = context
  if (changes.length === 0) return { ending: 'finished', errors: [] }
  const display = waitDisplay(io, { count: changes.length, isQuiet })
  const watches = changes.map((change): Watch => ({ change, write: display.writerOf(change.name) }))
  const explain = taskExplainer(api, display.warn)
  const wait = { context, watches, display, explain, startMs: io.now() }
  let isStopped = false
  display.summarize(0)
  const polled = await pollWithinLimit(context, async (signal) => {
    const isOver = await poll(wait, signal)
    isStopped = (await shouldStop?.(signal)) === true
    return (
      isOver || isStopped || (isBrief && watches.some(({ verdict }) => verdict?.type === 'failed'))
    )
  })
  const ending = isStopped ? 'stopped' : polled
  if (!isStopped) for (const watch of watches) display.conclude(watch)
  for (const watch of watches.filter(hasConverged)) warnOfPorts(context, watch)
  warnOfAbsence(context, watches.filter(hasConverged))
  // If the caller's rollback has restored a failed service, that service appears to have converged.
  const suspects = watches.filter(
    (each) => !hasConverged(each) || (isStopped && each.change.isChanged),
  )
  const history = await explainEnding(wait, suspects)
  if (ending === 'interrupted') {
    const open = watches.find(({ verdict }) => verdict === undefined)
    if (open !== undefined) writeContinuing(display.write, `agent service ps ${open.change.name}`)
  }
  const errors = suspects.flatMap((watch) => {
    const { id, name } = watch.change
    // A service that is merely slow has not failed.
    const isSlow =
      watch.verdict === undefined && watch.obstacle === undefined && !isRolledBack(watch)
    if (isBrief && isSlow) return []
    const error = errorOf(watch, { context, ending, tasks: history.get(id)?.tasks ?? [] })
    return error === undefined ? [] : `${isUnprefixed ? '' : `${name}: `}${error}`
  })
  return { ending, errors }
}

/** Throws the errors of a wait with exit status 1. Without errors, Ctrl-C gives exit status 130. */
export function checkWait({ ending, errors }: WaitResult): void {
  throwAll(errors)
  if (ending === 'interrupted') throw exitError('', 130)
}

/** A port that does not work never fails the wait, because it may be a spare or open later. */
function warnOfPorts({ io }: CommandContext, watch: Watch): void {
  for (const text of watch.portWarnings?.slice(0, portWarningsMax) ?? []) {
    writeWarning(io, `${nameOf(watch)}: ${text}`)
  }
}

/** Services that lack the same number of nodes share one warning. */
function warnOfAbsence({ io }: CommandContext, watches: readonly Watch[]): void {
  const byText = Map.groupBy(watches, ({ service }) => service?.Nodes && absenceText(service.Nodes))
  for (const [text, group] of byText) {
    if (text !== undefined) writeWarning(io, `${group.map(nameOf).join(', ')}: ${text}`)
  }
}

/** Drained nodes were taken out of service on purpose, so they matter only if no other node is left. */
export function absenceText({
  Present,
  Absent,
  Inactive,
  Held,
  Paused,
}: AttendanceJson): string | undefined {
  if (Paused !== undefined && Present > 0) {
    const rest = absenceText({ Present, Absent, Inactive, ...defined({ Held }) })
    return `an earlier version stays on ${formatCount(Paused, 'paused node')}.${rest ? ` Also, ${rest}` : ''}`
  }
  if (Held !== undefined) {
    const down = absenceText({ Present: Present + Held, Absent: Absent - Held, Inactive })
    return `an earlier version is held on ${formatCount(Held, 'node')}, and "agent stack nodes" says until when.${down ? ` Also, ${down}` : ''}`
  }
  if (Present === 0 && Inactive > 0)
    return `no node is available (${Inactive} inactive${Absent > 0 ? `, ${Absent} down` : ''}), so the change is unproven. A node gets it when it is active again.`
  if (Absent === 0) return undefined
  return Present === 0
    ? `all nodes are down (${Absent}), so the change is unproven. A node gets it when it returns.`
    : `${Absent} of ${Present + Absent + Inactive} nodes ${Absent === 1 ? 'is' : 'are'} down. A node gets the change when it returns.`
}

/** Reads the services that have no verdict yet, and reports whether the wait is over. */
async function poll(wait: Wait, signal: AbortSignal): Promise<boolean> {
  const { context, watches, display, explain } = wait
  const open = watches.filter(({ verdict }) => verdict === undefined)
  const snapshots = await readSnapshots(context.api, idsOf(open), {
    tasks: 'up-to-date',
    signal,
  }).catch((error: unknown) => tolerate(wait, error))
  if (snapshots === undefined) return false
  const nowMs = context.io.now()
  for (const watch of open) observe(watch, snapshots.get(watch.change.id), nowMs)
  const converged = watches.filter(hasConverged)
  display.summarize(converged.filter(({ service }) => !lacksAllNodes(service)).length)
  await Promise.all(
    open.map(async (watch) => {
      const task = taskToExplain(watch, snapshots.get(watch.change.id)?.tasks ?? [], {
        nowMs,
        startMs: wait.startMs,
      })
      if (task !== undefined) await explain(nameOf(watch), task, isGlobal(watch))
    }),
  )
  const around = {
    nowMs,
    lastStartMs: converged.reduce((last, each) => Math.max(last, each.settledAtMs ?? 0), 0),
    unconverged: new Set(watches.filter((each) => !hasConverged(each)).map(nameOf)),
  }
  const undecided = open.filter(({ verdict }) => verdict === undefined)
  // Services are read before their tasks. If this poll has seen a job fail, only the next poll shows
  // whether the manager has paused or rolled back the services that wait for the job.
  if (undecided.length < open.length) return undecided.length === 0
  return undecided.every((watch) => isStalled(watch, around))
}

/** Rethrows an error of `readSnapshots`, unless a later poll can succeed. */
function tolerate(wait: Wait, error: unknown): undefined {
  if (!(error instanceof CodedError)) throw error
  const { status } = error.detail
  if (status !== 404 && status !== 503) throw error
  if (status === 404 || wait.hasMentionedOutage === true) return
  wait.hasMentionedOutage = true
  wait.display.warn(`Waiting for the manager to respond again: ${error.message}`)
}

function taskToExplain(
  watch: Watch,
  tasks: readonly TaskJson[],
  { nowMs, startMs }: { readonly nowMs: number; readonly startMs: number },
): TaskJson | undefined {
  const { obstacle, earlierFailures, verdict } = watch
  if (obstacle === undefined) {
    // A task can fail and be replaced between two polls. A rollback brings old failures into view.
    const isNew = (task: TaskJson): boolean =>
      hasFailedSince(task, Math.max(nowMs - recoveryMs, startMs - leadMs)) &&
      !earlierFailures?.has(task.ID)
    return tasks.find(isNew)
  }
  const { type, task, sinceMs } = obstacle
  if (isFailure(task) || verdict !== undefined) return task
  // The output of a health check can differ every time, so it is shown only when the wait ends.
  if (task.Status?.FailedHealthCheck !== undefined) return undefined
  const wait = task.Status?.State === 'pending' ? 'unplaced' : 'waiting'
  return nowMs - sinceMs >= noticeMs[type === 'blocked' ? type : wait] ? task : undefined
}

/**
 * Explains the services that have not converged, and returns their snapshots. These include the
 * tasks of all specs, because the failed tasks are no longer up to date after a rollback.
 */
async function explainEnding(
  { context, explain, startMs }: Wait,
  watches: readonly Watch[],
): Promise<ReadonlyMap<string, ServiceSnapshot>> {
  const history = await readLastSnapshots(context.api, idsOf(watches))
  const isSuspect = (task: TaskJson): boolean => hasFailedSince(task, startMs - leadMs)
  await Promise.all(
    watches.map(async (watch) => {
      const tasks = oldestFirst(history.get(watch.change.id)?.tasks ?? [])
      const task = watch.obstacle?.task ?? tasks.findLast(isSuspect)
      if (task !== undefined) await explain(nameOf(watch), task, isGlobal(watch))
    }),
  )
  return history
}

function errorOf(
  watch: Watch,
  end: {
    readonly context: CommandContext
    readonly ending: WaitResult['ending']
    readonly tasks: readonly TaskJson[]
  },
): string | undefined {
  const { verdict, service, obstacle, rollbackReason } = watch
  const { context, ending, tasks } = end
  if (verdict?.type === 'failed') return verdict.message
  if (service !== undefined && isRolledBack(watch)) {
    return rollbackError({ service, tasks }, rollbackReason).message
  }
  if (ending === 'interrupted' || ending === 'stopped') return undefined
  return unconvergedError(nameOf(watch), {
    timeout: ending === 'timeout' ? context.flags.text('timeout') : undefined,
    cause: obstacle && describeTask(nameOf(watch), obstacle.task),
    isRetried: obstacle?.type !== 'stopped',
  }).message
}

function hasConverged({ verdict }: Watch): boolean {
  return verdict?.type === 'converged'
}

function nameOf({ service, change }: Watch): string {
  return service?.Spec?.Name ?? change.name
}

function idsOf(watches: readonly Watch[]): readonly string[] {
  return watches.map(({ change }) => change.id)
}

function isGlobal({ service }: Watch): boolean {
  const { Global, GlobalJob } = service?.Spec?.Mode ?? {}
  return (Global ?? GlobalJob) !== undefined
}
