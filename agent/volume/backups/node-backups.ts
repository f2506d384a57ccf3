// Runs this node's backup jobs one at a time, both on their schedule and at a manager's request, and
// reports their results.

import { isBug } from '../../../core/base/bugs.ts'
import { defined } from '../../../core/base/defined.ts'
import { CodedError, hasCode, reasonOf } from '../../../core/base/error.ts'
import type { Log } from '../../../core/base/log-record.ts'
import { minuteMs } from '../../../core/base/time.ts'
import {
  isMissingRepository,
  restoreFailure,
  type SeenRepository,
} from '../../../core/object/volume/backup-survey.ts'
import { locationOf } from '../../../core/object/volume/backup-target.ts'
import type { GroupOrder } from '../../../core/object/volume/storage-order.ts'
import { describeVolume } from '../../../core/object/volume/volume.ts'
import { createSemaphore } from '../../../net/base/semaphore.ts'
import { removeAll } from '../../base/large-directories.ts'
import { DockerClient } from '../../containers/docker/docker-client.ts'
import type { DurableFiles } from '../../storage/durable-files.ts'
import type { ReportSender } from '../report-sender.ts'
import { pathBelow } from '../stores/store-files.ts'
import { KnownRepositories } from './known-repositories.ts'
import { type BackupClient, type BackupRequest, isRestore, type SendMessage } from './messages.ts'
import {
  type OperationClient,
  type OperationParts,
  type Outcome,
  runOperation,
  targetOf,
} from './operations.ts'
import { BackupSchedule } from './schedule.ts'
import { Staging } from './staging.ts'
import { removeTestContainer } from './test-container.ts'

export interface NodeBackupsOptions
  extends Pick<
    OperationParts,
    'ownId' | 'clusterId' | 'access' | 'directories' | 'clock' | 'cacheDirectory'
  > {
  readonly schedulePath: string
  readonly repositoriesPath: string
  readonly stagingPath: string
  readonly spool: string
  readonly socketPath: string
  readonly reports: Pick<ReportSender, 'report'>
  readonly isLeaseOver: () => boolean
  readonly updateCopies: (name: string) => void
  readonly files: DurableFiles
  readonly log: Log
}

interface Run {
  readonly request: BackupRequest
  readonly isScheduled: boolean
}

/** The schedule is checked at least this often, because the date can be stepped at any time. */
const checkMsMax = minuteMs
/** Keeps a job that is refused during a move from being tried in a busy loop. */
const failurePauseMs = 1_000
const settleRetryMs = 10_000
/** These jobs succeed only if the target has a whole backup that can be read. */
const provingTypes: readonly BackupRequest['type'][] = ['backup', 'verify', 'restore', 'download']

export class NodeBackups {
  readonly #options: NodeBackupsOptions
  readonly #parts: OperationParts
  readonly #schedule: BackupSchedule
  readonly #turns = createSemaphore(1)
  readonly #closing = new AbortController()
  #groups: readonly GroupOrder[] = []
  #areOrdersRestored = true
  #running: (Run & { readonly abort: AbortController }) | undefined
  #isChecking = false
  #cancelCheck: (() => void) | undefined

  constructor(options: NodeBackupsOptions) {
    const { ownId, clusterId, access, directories, spool, clock, files } = options
    const client = new DockerClient(options.socketPath)
    const testName = `skep-test-restore-${ownId}`
    const staging = new Staging({
      access,
      files,
      clock,
      path: options.stagingPath,
      updateCopies: options.updateCopies,
      removeUsers: (signal) => removeTestContainer(client, testName, signal),
      closing: this.#closing.signal,
    })
    this.#options = options
    const known = new KnownRepositories(files, options.repositoriesPath)
    this.#parts = {
      ownId,
      clusterId,
      known,
      access,
      directories,
      staging,
      client,
      spool,
      cacheDirectory: options.cacheDirectory,
      testName,
      clock,
    }
    this.#schedule = new BackupSchedule(clock, files, options.schedulePath)
    this.#checkAfter(0)
  }

  assign(groups: readonly GroupOrder[], { isRestored }: { readonly isRestored: boolean }): void {
    this.#deleteCaches(groups).catch(() => undefined)
    this.#groups = groups
    this.#areOrdersRestored = isRestored
    this.#schedule.setOrders(groups)
    this.#noteReleasedBackups()
    const refusal = this.#running && this.#refusalOf(this.#running)
    if (refusal !== undefined) this.#running?.abort.abort(refusal)
    this.#checkAfter(0)
  }

  /** Carries out a manager's request. A listing does not wait for other jobs. */
  async serve(request: BackupRequest, { send, signal: caller }: BackupClient): Promise<void> {
    const signal = AbortSignal.any([caller, this.#closing.signal])
    if (request.type === 'list') {
      await this.#operate(request, { send, signal, isConfirmed: () => false })
      return
    }
    if (this.#running !== undefined) await send({ Status: 'Waiting for another job on the node' })
    const work = (): Promise<void> => this.#run({ request, isScheduled: false }, { send, signal })
    await this.#turns.run(work, signal).finally(() => this.#checkAfter(0))
  }

  /** Cancels the running job, and resolves when its containers have continued. */
  async close(): Promise<void> {
    this.#closing.abort(
      new CodedError(
        'unavailable',
        'the agent is stopping; repeat the command when "agent node ls" shows the node as ready',
      ),
    )
    this.#cancelCheck?.()
    await this.#turns.run(() => this.#parts.client.close(), new AbortController().signal)
  }

  /** Deletes the caches of the repositories that the next orders no longer name. */
  async #deleteCaches(next: readonly GroupOrder[]): Promise<void> {
    const namesOf = (groups: readonly GroupOrder[]): string[] =>
      groups
        .flatMap((order) => (order.type === 'primary' ? order.backups : []))
        .map(({ repository }) => repository)
    const kept = new Set(namesOf(next))
    for (const name of namesOf(this.#groups).filter((each) => !kept.has(each))) {
      await removeAll(pathBelow(this.#options.cacheDirectory, name))
    }
  }

  /** A released agent has recorded that its backups succeeded, but not where it stored them. */
  #noteReleasedBackups(): void {
    const { known, ownId } = this.#parts
    for (const { backups } of this.#schedule.succeeded()) {
      if (backups.some(({ repository }) => known.has(repository))) continue
      try {
        for (const each of backups) known.add(locationOf(targetOf(each), ownId, each.repository))
      } catch (error) {
        // The next backup reports the unusable target.
        if (!(error instanceof CodedError)) throw error
      }
    }
  }

  #checkAfter(ms: number): void {
    this.#cancelCheck?.()
    if (this.#closing.signal.aborted || this.#isChecking) return
    this.#cancelCheck = this.#options.clock.after(ms, async () => {
      this.#isChecking = true
      const checking = this.#turns.run(() => this.#check(), this.#closing.signal)
      const waitMs = await checking.catch((error: unknown) => {
        if (isBug(error)) throw error
        return failurePauseMs
      })
      this.#isChecking = false
      if (waitMs !== undefined) this.#checkAfter(Math.min(waitMs, checkMsMax))
    })
  }

  /** Runs a job that is due. Returns the time until the next check, if one is needed. */
  async #check(): Promise<number | undefined> {
    await this.#settle().catch(() => undefined)
    const { job, waitMs } = this.#schedule.next(this.#options.isLeaseOver()) ?? {}
    if (job === undefined || waitMs === undefined || waitMs > 0) {
      return this.#parts.staging.isUnsettled ? settleRetryMs : waitMs
    }
    const { type, backups, pause } = job
    const request = { type, backups, pause, isPruning: true, tasks: [] }
    const client = { send: async () => undefined, signal: this.#closing.signal }
    await this.#run({ request, isScheduled: true }, client)
    return 0
  }

  async #run(run: Run, { send, signal: caller }: BackupClient): Promise<void> {
    const { request, isScheduled } = run
    const refusal = this.#refusalOf(run)
    if (refusal !== undefined) throw refusal
    const abort = new AbortController()
    const signal = AbortSignal.any([caller, abort.signal])
    const isConfirmed = (): boolean =>
      !this.#options.isLeaseOver() && !(isScheduled && this.#areOrdersRestored)
    this.#running = { ...run, abort }
    let outcome: Outcome = {}
    try {
      await this.#settle().catch((error: unknown) => {
        // A restore that is stuck must not stop the backups of other volumes.
        const isAffected = request.backups.some(({ name }) => this.#parts.staging.isChanging(name))
        if (request.type !== 'backup' || isAffected) throw error
      })
      outcome = await this.#operate(request, { send, signal, isConfirmed })
      if (outcome.error !== undefined) throw new CodedError('unavailable', outcome.error)
      this.#report(request, outcome)
    } catch (error) {
      if (signal.aborted) throw signal.reason
      this.#report(request, { ...outcome, error: reasonOf(error) }, hasCode(error, 'damaged-data'))
      throw error
    } finally {
      await this.#settle().catch(() => undefined)
      this.#running = undefined
    }
  }

  /** Runs the operation, and records with the data what it has found in the repositories. */
  async #operate(request: BackupRequest, client: OperationClient): Promise<Outcome> {
    const { access, ownId } = this.#parts
    const note = async (seen: SeenRepository, at = 0): Promise<void> =>
      access.noteRepository(request.backups[at]?.name ?? '', seen)
    const send: SendMessage = async (message) => {
      if (message.Survey !== undefined) await note(message.Survey)
      await client.send(message)
    }
    const markDamaged = async (isDamaged: boolean): Promise<void> => {
      if (request.source !== undefined) return
      // A round passes the mark to the copies, one of which may become the primary.
      for (const { name, policy } of request.backups)
        if (await access.markBackupDamaged(name, policy.targetName, isDamaged))
          this.#options.updateCopies(name)
    }
    try {
      const outcome = await runOperation(this.#parts, request, { ...client, send })
      for (const [at, survey] of outcome.surveys?.entries() ?? []) await note(survey, at)
      if (provingTypes.includes(request.type)) await markDamaged(false)
      return outcome
    } catch (error) {
      if (hasCode(error, 'damaged-data') && request.backupId === undefined) await markDamaged(true)
      if (!isMissingRepository(reasonOf(error))) throw error
      for (const [at, order] of request.backups.entries())
        await note({ location: locationOf(targetOf(order), ownId, order.repository) }, at)
      throw error
    }
  }

  async #settle(): Promise<void> {
    try {
      await removeAll(this.#parts.spool)
      await this.#parts.staging.settle()
    } catch (cause) {
      const text = `an earlier restore could not be finished or cleaned up: ${reasonOf(cause)}`
      this.#options.log('warn', 'backup.cleanup-failed', { reason: reasonOf(cause) })
      throw new CodedError('unavailable', text, { cause })
    }
  }

  /** Returns an error if the job has lost its order, or if a volume is a copy or is about to leave this node. */
  #refusalOf({ request: { type, backups }, isScheduled }: Run): CodedError | undefined {
    const isJob = type === 'backup' || type === 'verify'
    if (isScheduled && isJob && !this.#schedule.has({ type, backups })) {
      return new CodedError('conflict', 'the managers no longer ask this node for the job')
    }
    const taken = this.#groups
      .filter((order) => order.type !== 'primary' || order.move?.isFlushing === true)
      // The manager allows such a restore only if the primary is lost and this copy is unusable.
      .filter((order) => !(isRestore(type) && order.type === 'copy' && !order.isPromoting))
      .flatMap(({ names }) => names)
    const found = backups.find(({ name }) => taken.includes(name))
    if (found === undefined || !(isJob || isRestore(type))) return undefined
    const text = `${describeVolume(found.name)} is being moved or is a copy on this node; see "agent status", or choose another node with --node`
    return new CodedError('conflict', text)
  }

  /**
   * Reports the result of a job that a schedule requires, even if a user has started it.
   * A restore that finds the latest backup damaged counts as a failure of that backup. It does not
   * advance the schedule, because the volume may now hold the very data that the user wants to replace.
   */
  #report(
    request: BackupRequest,
    { snapshots, surveys, warnings, error }: Outcome,
    isDamaged = false,
  ): void {
    const { reports, log } = this.#options
    const { type, backups, backupId } = request
    const volumes = backups.map(({ name }) => name).join(',')
    if (error === undefined) log('info', 'backup.job-done', { type, volumes })
    else log('warn', 'backup.job-failed', { type, volumes, reason: error })
    const isJob = type === 'backup' || type === 'verify'
    if (!(isJob || isDamaged) || backupId !== undefined || request.source !== undefined) return
    // A backup that skips the retention must neither hide its failure nor cancel its next attempt.
    const job = { type: isJob ? type : 'backup', backups } as const
    const unsolved = request.isPruning ? undefined : this.#schedule.retentionErrorOf(job)
    const reason = isJob ? (error ?? unsolved) : `${restoreFailure}: ${error}`
    for (const order of this.#groups.filter((each) => each.type === 'primary')) {
      const own = order.backups.filter(({ name, policy }) =>
        backups.some((each) => each.name === name && each.policy.targetName === policy.targetName),
      )
      if (isJob && own.length > 0 && unsolved === undefined) {
        this.#schedule.finish(job, error === undefined, snapshots === undefined ? undefined : error)
      }
      for (const { name } of own) {
        const at = backups.findIndex((each) => each.name === name)
        const found = {
          sizeBytes: snapshots?.[at]?.sizeBytes,
          survey: surveys?.[at],
          warnings: warnings?.[at],
        }
        const result = { name, ageMs: 0, ...defined({ ...found, error: reason }) }
        const kind = job.type === 'backup' ? 'backed-up' : 'verified'
        reports.report(
          { id: order.id, epoch: order.epoch, type: kind, ...result },
          { isUrgent: true },
        )
      }
    }
  }
}
