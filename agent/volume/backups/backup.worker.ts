// The thread of a backup job. It joins the stores of a target with the code for restic's format.

import { hostname } from 'node:os'
import { assert, present } from '../../../core/base/assert.ts'
import { CodedError } from '../../../core/base/error.ts'
import { formatTime } from '../../../core/base/time.ts'
import { backupCommand } from '../../../core/object/volume/backup-commands.ts'
import { missingRepositoryText } from '../../../core/object/volume/backup-survey.ts'
import { type BackupTarget, describeTarget } from '../../../core/object/volume/backup-target.ts'
import type { BackupOrigin } from '../../../core/object/volume/data-identity.ts'
import { expiredOf } from '../../../core/object/volume/retention.ts'
import type { Retention } from '../../../core/object/volume/storage-labels.ts'
import { systemClock as clock } from '../../base/clock.ts'
import type { TreeEntry } from '../../base/tree-entry.ts'
import { DockerClient } from '../../containers/docker/docker-client.ts'
import { type Job, serveJob } from '../job-thread.ts'
import { backUp, backUpStream } from '../restic/backup.ts'
import { type CacheOptions, openCache } from '../restic/file-cache.ts'
import { forget, type Removal } from '../restic/forget.ts'
import { Lock } from '../restic/lock.ts'
import { findRepository, type RepositoryAccess } from '../restic/repository.ts'
import { dump, listEntries, restore } from '../restic/restore.ts'
import { type Listing, listBackups, type Snapshot } from '../restic/snapshots.ts'
import { putBackDeleted } from '../stores/deleted-files.ts'
import { openDirectStore, openStore } from '../stores/open-store.ts'
import { describeSubject, type Subject } from './catalog.ts'
import { withJoinedWrites } from './joined-writes.ts'
import { hasKeys, hasRepository, locateRepository, type Place } from './locate-repository.ts'
import type { BackupMessage } from './messages.ts'
import { commandOutput } from './task-containers.ts'

/** Directories and snapshots are in the order of the subjects. */
export type JobStep =
  | { readonly type: 'list' }
  | { readonly type: 'unlock' }
  | {
      readonly type: 'expire'
      readonly keep: Retention
      readonly isConfirmed: boolean
      readonly mayPostpone: boolean
    }
  | { readonly type: 'forget'; readonly removals: readonly Removal[] }
  | { readonly type: 'files'; readonly directories: readonly string[]; readonly spool: string }
  | { readonly type: 'state'; readonly bytes: Uint8Array }
  | {
      readonly type: 'command'
      readonly command: string
      readonly containerId: string
      readonly socketPath: string
    }
  | {
      readonly type: 'download' | 'entries'
      readonly snapshotId: string
      readonly paths?: readonly string[] | undefined
    }
  /** The output of a command is only read and checked. */
  | {
      readonly type: 'restore'
      readonly snapshots: readonly Snapshot[]
      readonly paths?: readonly string[] | undefined
      readonly directories: readonly string[]
    }

export interface JobInput {
  readonly step: JobStep
  readonly target: BackupTarget
  /** Whether the job's stream leads to the node that has the target's directory. */
  readonly isRemote: boolean
  readonly nodeId: string
  readonly cacheDirectory?: string
  readonly subjects: readonly Subject[]
  /** The repositories that the target is known to have had. A new one needs any of them to exist. */
  readonly known?: readonly string[]
  readonly isShrinkAccepted?: boolean | undefined
}

/** The result of a step for one subject. */
export interface StepResult {
  readonly listing?: Listing
  readonly created?: Snapshot
  readonly isDeletionForbidden?: boolean
}

export interface JobResult {
  readonly results: readonly StepResult[]
  readonly warnings: readonly { readonly name: string; readonly message: string }[]
}

type Source = Subject & Pick<JobInput, 'isShrinkAccepted'> & { readonly access: RepositoryAccess }

const cacheJobs: Partial<Record<JobStep['type'], CacheOptions['job']>> = {
  files: 'backup',
  expire: 'prune',
  forget: 'prune',
}

serveJob(async (input: JobInput, job): Promise<JobResult> => {
  const { step, target, isRemote, nodeId, isShrinkAccepted, cacheDirectory: root } = input
  const stream = isRemote ? job.stream : undefined
  const place = { location: target.location, stream, onSlow: job.noteSlow }
  const common = { password: target.password, nodeId, hostname: hostname(), clock }
  const warnings: JobResult['warnings'][number][] = []
  const sources: Source[] = []
  try {
    for (const subject of input.subjects) {
      const directory = await locateRepository(place, subject.repository)
      const store = openStore(target, directory, place)
      const warn = (message: string): void => void warnings.push({ name: subject.name, message })
      const cache =
        root === undefined
          ? undefined
          : openCache({
              store,
              root,
              repository: subject.repository,
              job: cacheJobs[step.type] ?? 'other',
            })
      const source = { ...subject, isShrinkAccepted, access: { ...common, store, cache, warn } }
      sources.push(source)
      await checkPresent(source, input, place)
      const isPruning = !isRemote && cacheJobs[step.type] === 'prune'
      if (isPruning && (await store.list('deleted')).length > 0) {
        const root = openDirectStore(target, '', clock)
        await putBackDeleted(root, directory).finally(() => root.close())
      }
    }
    if (step.type === 'files') {
      const snapshots = await backUp({
        sources: sources.map((each, at) => ({
          ...each,
          origin: ownOrigin(each),
          directory: step.directories[at] ?? '',
        })),
        spoolDirectory: step.spool,
        paused: job.paused,
        onProgress: job.progress,
      })
      return { results: snapshots.map((created) => ({ created })), warnings }
    }
    const results: StepResult[] = []
    for (const [at, source] of sources.entries()) results.push(await runStep(step, source, at, job))
    return { results, warnings }
  } finally {
    for (const { access } of sources) access.cache?.close()
    await Promise.allSettled(sources.map(({ access }) => access.store.close()))
  }
})

async function runStep(
  step: Exclude<JobStep, { readonly type: 'files' }>,
  source: Source,
  at: number,
  { progress: onProgress, paused }: Job,
): Promise<StepResult> {
  const { access } = source
  const store = async (fileName: string, stream: AsyncIterable<Uint8Array> | Uint8Array[]) => {
    const origin = ownOrigin(source)
    return { created: await backUpStream({ ...source, origin, fileName, stream, onProgress }) }
  }
  switch (step.type) {
    case 'list':
      return { listing: await listBackups(access) }
    case 'unlock': {
      const repository = await findRepository(access)
      if (repository !== undefined) await new Lock(repository, 'read').removeEarlier()
      return {}
    }
    case 'expire': {
      const policy = { ...step, own: ownOrigin(source) }
      // A damaged snapshot may be the record of a shrink.
      return forget({
        access,
        select: (all, hasDamage) => (hasDamage ? [] : expiredOf(all, policy)),
        mayPostpone: step.mayPostpone,
      })
    }
    case 'forget':
      return forget({ access, select: () => step.removals })
    case 'state':
      return store('cluster.backup', [step.bytes])
    case 'command': {
      const client = new DockerClient(step.socketPath)
      const output = async function* (): AsyncGenerator<Uint8Array> {
        yield* commandOutput(client, step, access)
        // This pauses no container. The main thread only checks the identity of the data.
        await paused(() => undefined)
      }
      return store('output', output()).finally(() => client.close())
    }
    case 'download':
      await withJoinedWrites(writeOutput, (write) => dump({ ...step, access, onProgress, write }))
      return {}
    case 'entries':
      await listEntries({ ...step, access, write: writeEntries })
      return {}
    case 'restore': {
      const { id: snapshotId, isStream } = present(step.snapshots[at], 'the chosen snapshot')
      if (isStream) await dump({ access, snapshotId, onProgress, write: () => undefined })
      else
        await restore({
          access,
          snapshotId,
          onProgress,
          paths: step.paths,
          directory: step.directories[at] ?? '',
        })
      return {}
    }
  }
}

function writeOutput(bytes: Uint8Array): Promise<void> {
  return new Promise((resolve) => process.stdout.write(new Uint8Array(bytes), () => resolve()))
}

/** Writes a message for each entry, as a line of JSON. */
async function writeEntries(entries: readonly TreeEntry[]): Promise<void> {
  const lines = entries.map(({ path, type, size, mtimeNs }) => {
    const File = {
      Path: Buffer.from(path, 'latin1').toString(),
      Type: type,
      Size: size,
      ModifiedAt: formatTime(Number(mtimeNs / 1_000_000n)),
    }
    return `${JSON.stringify({ File } satisfies BackupMessage)}\n`
  })
  if (lines.length > 0) await writeOutput(Buffer.from(lines.join('')))
}

/** An empty mount point or an emptied bucket must not pass for a new target. */
async function checkPresent(source: Source, input: JobInput, place: Place): Promise<void> {
  const { name, isExpected, access } = source
  const { target, known = [] } = input
  if ((!isExpected && known.length === 0) || (await hasKeys(access.store))) return
  access.cache?.clear()
  for (const other of isExpected ? [] : known) {
    if (await hasRepository(place, await locateRepository(place, other))) return
  }
  const lost = isExpected ? `the backups of ${describeSubject(name)}` : 'any of its earlier backups'
  const text = missingRepositoryText(
    describeTarget(target),
    lost,
    backupCommand(name, '--new-repository'),
  )
  throw new CodedError('failed-precondition', text)
}

function ownOrigin({ asker }: Subject): BackupOrigin {
  assert(asker.id !== undefined, 'only data with an identity is backed up')
  return asker
}
