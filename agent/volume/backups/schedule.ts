// Decides when this node runs its scheduled backups and test restores. The node needs no manager for
// this. Runs that were missed, for example while the machine was off, are replaced by a single run.
// A failed run is repeated after a growing delay, or immediately if its orders have changed. The delay
// ends early when the node returns from an outage, which may have hidden the target too. A backup
// is also due immediately if the managers have none at the current target.
//
// If the date is stepped back, scheduled times can occur twice, because an extra backup is harmless.
// Nothing runs until the date has been set, because retention counts periods by their dates.

import { nextTime, parseCron } from '../../../core/base/cron.ts'
import { equal } from '../../../core/base/equal.ts'
import { number, record } from '../../../core/base/loose-json.ts'
import { hourMs, minuteMs } from '../../../core/base/time.ts'
import type { PausePolicy } from '../../../core/object/volume/storage-labels.ts'
import type { BackupOrder, GroupOrder } from '../../../core/object/volume/storage-order.ts'
import type { Clock } from '../../base/clock.ts'
import { earliestDateMs } from '../../base/date-watch.ts'
import { zoneOffset } from '../../base/time-zones.ts'
import type { DurableFiles } from '../../storage/durable-files.ts'

/** One run for all volumes of a group that have the same service. */
export interface ScheduledJob {
  readonly type: 'backup' | 'verify'
  readonly cron: string
  readonly backups: readonly BackupOrder[]
  readonly pause: PausePolicy
  readonly hasFailover: boolean
}

interface Mark {
  /** The date up to which no scheduled time is outstanding. */
  readonly servedMs: number
  readonly hasSucceeded: boolean
}

interface Failure {
  readonly count: number
  readonly backups: readonly BackupOrder[]
  readonly dateMs: number
  readonly steadyMs: number
  readonly retentionError: string | undefined
  /** True if the node has been without its managers since the failure. */
  readonly wasOffline?: boolean
}

const retryMsMin = minuteMs
const retryMsMax = 6 * hourMs

export class BackupSchedule {
  readonly #clock: Pick<Clock, 'nowMs' | 'steadyMs'>
  readonly #files: DurableFiles
  readonly #path: string
  readonly #failures = new Map<string, Failure>()
  /** The target of each job's latest success, until the managers have learned of that success. */
  readonly #servedTargets = new Map<string, string>()
  #marks: Map<string, Mark>
  #jobs: readonly ScheduledJob[] = []

  constructor(clock: Pick<Clock, 'nowMs' | 'steadyMs'>, files: DurableFiles, path: string) {
    const remedy = 'backups that were missed are made at their next scheduled time'
    const found = files.read(path, { parse: parseMarks, remedy })
    this.#clock = clock
    this.#files = files
    this.#path = path
    this.#marks = new Map(found.type === 'value' ? found.value : [])
  }

  setOrders(groups: readonly GroupOrder[]): void {
    this.#jobs = groups.flatMap(jobsOf)
    const urgent = this.#jobs.filter(hasNewTarget).map(keyOf)
    for (const key of this.#servedTargets.keys())
      if (!urgent.includes(key)) this.#servedTargets.delete(key)
  }

  /**
   * Returns the job that is due first. `waitMs` is zero or negative if the job is due now. A node
   * whose lease is over may have been replaced by a failover, and must not back up its outdated data.
   */
  next(isLeaseOver = false): { readonly job: ScheduledJob; readonly waitMs: number } | undefined {
    const [job] = this.#jobs
    const dateMs = this.#clock.nowMs()
    if (job === undefined || dateMs < earliestDateMs) return job && { job, waitMs: Infinity }
    for (const [key, failure] of isLeaseOver ? this.#failures : [])
      this.#failures.set(key, { ...failure, wasOffline: true })
    const marks = this.#jobs.map((each): [string, Mark] => {
      const { servedMs = dateMs, hasSucceeded = false } = this.#marks.get(keyOf(each)) ?? {}
      return [keyOf(each), { servedMs: Math.min(servedMs, dateMs), hasSucceeded }]
    })
    this.#save(new Map(marks))
    return this.#jobs
      .map((each) => ({
        job: each,
        waitMs:
          isLeaseOver && each.hasFailover ? Infinity : this.#waitMs(each, dateMs, isLeaseOver),
      }))
      .sort((one, other) => one.waitMs - other.waitMs)[0]
  }

  /** Returns the backup jobs that have succeeded on this node. */
  succeeded(): readonly ScheduledJob[] {
    return this.#jobs.filter(
      (job) => job.type === 'backup' && this.#marks.get(keyOf(job))?.hasSucceeded,
    )
  }

  /** Reports whether the orders still ask for the job. */
  has(job: Pick<ScheduledJob, 'type' | 'backups'>): boolean {
    return this.#jobs.some((each) => keyOf(each) === keyOf(job))
  }

  /** Returns the error of the latest run, if only its retention has failed. */
  retentionErrorOf(job: Pick<ScheduledJob, 'type' | 'backups'>): string | undefined {
    return this.#failures.get(keyOf(job))?.retentionError
  }

  /** Records the end of a run, which may also have been requested by a user. */
  finish(
    job: Pick<ScheduledJob, 'type' | 'backups'>,
    hasSucceeded: boolean,
    retentionError?: string,
  ): void {
    const [key, dateMs] = [keyOf(job), this.#clock.nowMs()]
    const count = (this.#failures.get(key)?.count ?? 0) + 1
    const steadyMs = this.#clock.steadyMs()
    if (hasSucceeded) {
      this.#failures.delete(key)
      this.#servedTargets.set(key, targetKeyOf(job))
      this.#save(new Map(this.#marks).set(key, { servedMs: dateMs, hasSucceeded }))
    } else
      this.#failures.set(key, { count, backups: job.backups, dateMs, steadyMs, retentionError })
  }

  #waitMs(job: ScheduledJob, dateMs: number, isLeaseOver: boolean): number {
    // A locked manager has no secrets yet. The managers report a secret that does not exist.
    if (job.backups.some(({ target }) => target === undefined)) return Infinity
    // A test restore waits for the first scheduled backup at its target.
    const backupKey = keyOf({ type: 'backup', backups: job.backups })
    const isTargetEmpty =
      hasNewTarget(job) && this.#servedTargets.get(backupKey) !== targetKeyOf(job)
    if (
      job.type === 'verify' &&
      (isTargetEmpty || this.#marks.get(backupKey)?.hasSucceeded === false)
    )
      return Infinity
    const untilNextMs = (afterMs: number): number =>
      (nextTime(parseCron(job.cron), Math.min(afterMs, dateMs), zoneOffset) ?? Infinity) - dateMs
    const failure = this.#failures.get(keyOf(job))
    if (failure === undefined && isTargetEmpty) return 0
    if (failure === undefined) return untilNextMs(this.#marks.get(keyOf(job))?.servedMs ?? dateMs)
    if (!equal(failure.backups, job.backups)) return 0
    const isBack = failure.wasOffline === true && !isLeaseOver
    const delayMs = isBack
      ? retryMsMin
      : Math.min(retryMsMin * 2 ** (failure.count - 1), retryMsMax)
    const retryMs = failure.steadyMs + delayMs - this.#clock.steadyMs()
    return Math.min(retryMs, untilNextMs(failure.dateMs))
  }

  #save(marks: Map<string, Mark>): void {
    const [before, after] = [Object.fromEntries(this.#marks), Object.fromEntries(marks)]
    this.#marks = marks
    if (!equal(before, after)) this.#files.writeSoon(this.#path, JSON.stringify(after))
  }
}

function jobsOf(order: GroupOrder): readonly ScheduledJob[] {
  if (order.type !== 'primary') return []
  const { pause, hasFailover = false } = order
  const services = Map.groupBy(order.backups, ({ serviceName }) => serviceName)
  return [...services.values()].flatMap((backups) =>
    (['backup', 'verify'] as const).flatMap((type) => {
      const cron = backups[0]?.policy[type === 'backup' ? 'schedule' : 'verify']
      return cron === undefined ? [] : { type, cron, backups, pause, hasFailover }
    }),
  )
}

function keyOf({ type, backups }: Pick<ScheduledJob, 'type' | 'backups'>): string {
  return `${type} ${backups.map(({ name }) => name).sort()[0]}`
}

function hasNewTarget({ backups }: ScheduledJob): boolean {
  return backups.some(({ isTargetNew }) => isTargetNew)
}

function targetKeyOf({ backups: [first] }: Pick<ScheduledJob, 'backups'>): string {
  return `${first?.secretId} ${first?.targetNodeId}`
}

function parseMarks(json: string): readonly (readonly [string, Mark])[] {
  return Object.entries(record(JSON.parse(json))).map(([key, value]) => {
    const { servedMs, hasSucceeded } = record(value)
    return [key, { servedMs: number(servedMs), hasSucceeded: hasSucceeded === true }]
  })
}
