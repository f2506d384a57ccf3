// Runs the steps of one job on the repositories of some volumes, or of the cluster state, and
// collects their warnings. Each step has its own thread (backup.worker.ts).

import type { Duplex } from 'node:stream'
import { present } from '../../../core/base/assert.ts'
import { defined } from '../../../core/base/defined.ts'
import { CodedError, hasCode, reasonOf } from '../../../core/base/error.ts'
import { asId, type NodeId, type SecretId } from '../../../core/base/id.ts'
import { forgetCommand } from '../../../core/object/volume/backup-commands.ts'
import { evidenceOf } from '../../../core/object/volume/backup-evidence.ts'
import {
  type BackupSurvey,
  retentionFailure,
  warningsMax,
} from '../../../core/object/volume/backup-survey.ts'
import { locationOf } from '../../../core/object/volume/backup-target.ts'
import { decideDestruction } from '../../../core/object/volume/destruction.ts'
import { isOfNeighbour } from '../../../core/object/volume/retention.ts'
import type { Retention } from '../../../core/object/volume/storage-labels.ts'
import { formatCount } from '../../../core/status/wording.ts'
import { withDeadline } from '../../../net/base/abort.ts'
import { systemClock } from '../../base/clock.ts'
import { type JobOptions, runJob } from '../job.ts'
import type { Snapshot } from '../restic/snapshots.ts'
import type { JobInput, JobResult, JobStep, StepResult } from './backup.worker.ts'
import { type Catalog, chooseBackup, describeSubject, findNamed, surveyOf } from './catalog.ts'
import type { BackupClient } from './messages.ts'

export interface RepositoriesOptions extends BackupClient {
  readonly input: Omit<JobInput, 'step' | 'isRemote'>
  /** The secret of the target, and the node that its SKEP_NODE names. */
  readonly source?: {
    readonly secretId?: SecretId | undefined
    readonly targetNodeId?: NodeId | undefined
  }
  /** Opens a stream to the node that has the target's directory, if that is another node. */
  readonly connect?: (signal: AbortSignal) => Promise<Duplex | undefined>
  /** Is called when a request to the target has waited for several seconds. */
  readonly onSlow?: () => void
}

/** The lists are in the order of the subjects. */
export interface StoredBackups {
  readonly snapshots: readonly Snapshot[]
  readonly surveys: readonly BackupSurvey[]
  /** Why the old backups could not be removed. */
  readonly error?: string
}

type ShownStep = Exclude<JobStep, { readonly type: 'unlock' }>

const statuses: Readonly<Record<ShownStep['type'], string>> = {
  list: 'Listing',
  expire: 'Removing old backups',
  forget: 'Removing backups',
  files: 'Backing up',
  state: 'Backing up',
  command: 'Backing up',
  entries: 'Listing',
  download: 'Downloading',
  restore: 'Restoring',
}

const lockWaitsMs = [4_000, 8_000, 16_000]
/** A target that hangs delays the node's next job, or the agent's exit, by this much. */
const unlockMsMax = 10_000

export class Repositories {
  readonly #options: RepositoriesOptions
  readonly #warnings = new Map<string, readonly string[]>()

  constructor(options: RepositoriesOptions) {
    this.#options = options
  }

  warningsOf(name: string): readonly string[] {
    return this.#warnings.get(name) ?? []
  }

  /** Runs `store`, and then applies the retention if there is one. */
  async backUp(
    store: () => Promise<readonly StepResult[]>,
    retention: { readonly keep: Retention; readonly isConfirmed: () => boolean } | undefined,
  ): Promise<StoredBackups> {
    const { send, signal } = this.#options
    const expire = async (mayPostpone: boolean): Promise<readonly StepResult[]> =>
      retention === undefined
        ? []
        : this.run({
            type: 'expire',
            keep: retention.keep,
            isConfirmed: retention.isConfirmed(),
            mayPostpone,
          })
    const stored = await this.#inTurn(store).catch(async (error: unknown) => {
      if (retention === undefined || !hasCode(error, 'disk-full')) throw error
      // This also removes the data of the failed attempt, which would keep the target full.
      await expire(false).catch(() => Promise.reject(error))
      return await store()
    })
    // Pruning completes the repair of any damage that the backup has warned about.
    const mayPostpone = this.#warnings.size === 0
    const [expired] = await Promise.allSettled([this.#inTurn(() => expire(mayPostpone))])
    signal.throwIfAborted()
    const isDeletionForbidden =
      expired.status === 'fulfilled' && expired.value.some((each) => each.isDeletionForbidden)
    if (isDeletionForbidden) {
      await send({ Warning: 'The target forbids deletions, so old backups were not removed.' })
    }
    const surveys = (await this.list()).map((each) => this.survey(each))
    for (const { beforeShrink: id } of surveys.filter((each) => each.beforeShrink)) {
      await send({ Warning: `The data has shrunk drastically since backup ${id}.` })
    }
    return {
      snapshots: stored.flatMap(({ created }) => created ?? []),
      surveys: surveys.map((each) => ({ ...each, isDeletionForbidden })),
      ...(expired.status === 'rejected' && {
        error: `${retentionFailure}: ${reasonOf(expired.reason)}`,
      }),
    }
  }

  /** Returns a catalog for each subject, and warns about damaged snapshot files. */
  async list(): Promise<readonly [Catalog, ...Catalog[]]> {
    const catalogs = await this.#read()
    for (const { name, damagedIds } of catalogs) {
      for (const id of damagedIds.map((each) => each.slice(0, 8))) {
        const text = `Backup ${id} is damaged and cannot be restored. No backup expires until you delete it with "${forgetCommand(name, id)}".`
        await this.#warn(name, text)
      }
    }
    return catalogs
  }

  /** Chooses a backup, and tells the user about the choice. */
  async choose(catalog: Catalog, backupId: string | undefined): Promise<Snapshot> {
    const { snapshot, remarks } = chooseBackup(catalog, backupId)
    for (const Message of remarks) await this.#options.send({ Message })
    return snapshot
  }

  /** Deletes the backup or the origin of the first subject that a user has named. */
  async forget(word: string): Promise<BackupSurvey> {
    const [catalog] = await this.#read()
    const ids = findNamed(catalog, word)
    const permit = decideDestruction({ type: 'user-request' })
    const removals = ids.map((id) => ({ backup: { id }, permit }))
    const [result] = await this.run({ type: 'forget', removals })
    if (result?.isDeletionForbidden === true) {
      const text = 'the target forbids deletions; use credentials that allow them'
      throw new CodedError('permission-denied', text)
    }
    const Message = `Deleted ${formatCount(ids.length, 'backup')} of ${describeSubject(catalog.name)}.`
    await this.#options.send({ Message })
    const snapshots = catalog.snapshots.filter(({ id }) => !ids.includes(id))
    return this.survey({ ...catalog, snapshots })
  }

  survey(catalog: Catalog, restored?: Snapshot): BackupSurvey {
    const { target, nodeId } = this.#options.input
    const location = locationOf(target, nodeId, catalog.repository)
    const { secretId, targetNodeId = asId<NodeId>(nodeId) } = this.#options.source ?? {}
    const holderId = target.location.type === 'directory' ? targetNodeId : undefined
    const evidence = evidenceOf({ ...catalog, secretId, holderId, restored })
    return { location, ...surveyOf(catalog, restored), ...defined({ evidence }) }
  }

  async run(
    step: ShownStep,
    hooks: Pick<JobOptions, 'paused' | 'readOutput'> = {},
  ): Promise<readonly StepResult[]> {
    const { onSlow, send, signal } = this.#options
    const Status = statuses[step.type]
    await send({ Status })
    const { results, warnings } = await this.#runThread(step, {
      ...hooks,
      signal,
      onSlow,
      onProgress: ({ readBytes: Current, totalBytes: Total }) =>
        void send({ Status, Current, Total }).catch(() => undefined),
    }).catch(async (error: unknown) => {
      // A listing takes no lock, and may run beside another job of this node that holds one.
      const mayBeTerminated = signal.aborted || hooks.readOutput !== undefined
      if (mayBeTerminated && step.type !== 'list') await this.#unlock()
      throw error
    })
    for (const { name, message } of warnings) await this.#warn(name, message)
    return results
  }

  async #runThread(step: JobStep, options: Omit<JobOptions, 'stream'>): Promise<JobResult> {
    const stream = await this.#options.connect?.(options.signal)
    const input: JobInput = { ...this.#options.input, step, isRemote: stream !== undefined }
    const job = runJob<JobResult>('agent/volume/backups/backup.worker.ts', input, {
      ...options,
      stream,
    })
    return await job.finally(() => stream?.destroy())
  }

  /** Removes the locks of a terminated thread. If this fails, other nodes wait until they are stale. */
  async #unlock(): Promise<void> {
    await withDeadline({ clock: systemClock, timeoutMs: unlockMsMax }, (signal) =>
      this.#runThread({ type: 'unlock' }, { signal }),
    ).catch(() => undefined)
  }

  /** Two sites with the same schedule and target meet each other's locks at every backup. */
  async #inTurn<T>(work: () => Promise<T>): Promise<T> {
    for (const waitMsMax of lockWaitsMs) {
      try {
        return await work()
      } catch (error) {
        if (!hasCode(error, 'conflict')) throw error
        const [share = 0] = systemClock.randomBytes(1)
        await systemClock.sleep((waitMsMax * share) / 255, this.#options.signal)
      }
    }
    return await work()
  }

  async #read(): Promise<readonly [Catalog, ...Catalog[]]> {
    const results = await this.run({ type: 'list' })
    const [first, ...rest] = this.#options.input.subjects.map((subject, at) => {
      const listing = present(results[at]?.listing, 'a listing')
      const snapshots = listing.snapshots.filter((each) => !isOfNeighbour(each, subject))
      return { ...subject, ...listing, snapshots }
    })
    return [present(first, 'a subject'), ...rest]
  }

  async #warn(name: string, Warning: string): Promise<void> {
    const earlier = this.warningsOf(name)
    if (earlier.includes(Warning) || earlier.length === warningsMax) return
    this.#warnings.set(name, [...earlier, Warning])
    await this.#options.send({ Warning })
  }
}
