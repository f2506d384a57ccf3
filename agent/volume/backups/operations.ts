// Carries out one request on the node: a backup, a listing, a download, a restore or a test restore.

import { assert } from '../../../core/base/assert.ts'
import { defined } from '../../../core/base/defined.ts'
import { CodedError, hasCode, reasonOf } from '../../../core/base/error.ts'
import type { NodeId } from '../../../core/base/id.ts'
import { formatTime } from '../../../core/base/time.ts'
import { type BackupTarget, parseTarget } from '../../../core/object/volume/backup-target.ts'
import type { BackupOrder } from '../../../core/object/volume/storage-order.ts'
import { isWithin } from '../../../core/object/volume/task-storage.ts'
import { describeVolume } from '../../../core/object/volume/volume.ts'
import type { Clock } from '../../base/clock.ts'
import { accessPath } from '../../base/path-process.ts'
import type { DockerClient } from '../../containers/docker/docker-client.ts'
import type { VolumeAccess } from '../contracts.ts'
import { type JobOptions, runJob } from '../job.ts'
import type { Snapshot } from '../restic/snapshots.ts'
import type { BackupDirectories } from '../stores/directory-streams.ts'
import type { JobInput, JobStep } from './backup.worker.ts'
import {
  type BackupClient,
  type BackupRequest,
  dataBytesMax,
  type SendMessage,
} from './messages.ts'
import type { Staging } from './staging.ts'
import { findContainer } from './task-containers.ts'
import { runTestContainer } from './test-container.ts'

export interface OperationParts {
  readonly ownId: NodeId
  readonly access: VolumeAccess
  readonly directories: BackupDirectories
  readonly staging: Staging
  readonly client: DockerClient
  /** The directory that holds the changes of a pause until they are uploaded. */
  readonly spool: string
  readonly testName: string
  readonly clock: Clock
}

export class Operation {
  readonly #parts: OperationParts
  readonly #request: BackupRequest
  readonly #send: SendMessage
  readonly #signal: AbortSignal
  readonly #first: BackupOrder
  readonly #names: readonly string[]
  readonly #target: BackupTarget

  /** Throws if the target's secret is missing or invalid. */
  constructor(parts: OperationParts, request: BackupRequest, { send, signal }: BackupClient) {
    const [first] = request.backups
    assert(first !== undefined, 'a request names a volume')
    this.#parts = parts
    this.#request = request
    this.#send = send
    this.#signal = signal
    this.#first = first
    this.#names = request.backups.map(({ name }) => name)
    this.#target = targetOf(first)
  }

  /** Returns the new snapshots of a backup, in the order of the volumes. */
  async run(): Promise<readonly Snapshot[]> {
    const { type } = this.#request
    if (type === 'backup') return await this.#backUp()
    if (type === 'list') await this.#list()
    else if (type === 'download') await this.#download()
    else if (type === 'restore') await this.#restore()
    else await this.#verify()
    return []
  }

  async #backUp(): Promise<readonly Snapshot[]> {
    const { isPruning } = this.#request
    const forget = (): Promise<unknown> =>
      this.#run('Removing old backups', { type: 'forget', keep: this.#first.policy.keep })
    const snapshots = await this.#store().catch(async (error: unknown) => {
      if (!isPruning || !hasCode(error, 'disk-full')) throw error
      // This also removes the data of the failed attempt, which would keep the target full.
      await forget().catch(() => Promise.reject(error))
      return await this.#store()
    })
    for (const [at, { id }] of snapshots.entries()) {
      const volume = describeVolume(this.#names[at] ?? '')
      await this.#send({ Message: `Created backup ${id.slice(0, 8)} of ${volume}.` })
    }
    if (!isPruning) return snapshots
    await forget().catch((cause: unknown) => {
      const text = `the backup was stored, but old backups could not be removed: ${reasonOf(cause)}`
      throw new CodedError('unavailable', text, { cause })
    })
    return snapshots
  }

  async #store(): Promise<readonly Snapshot[]> {
    const { access, client, spool } = this.#parts
    const { policy, serviceName, name } = this.#first
    const { command } = policy
    if (command === undefined) {
      const work = async (directories: readonly string[]): Promise<readonly Snapshot[]> => {
        await this.#checkOutside(directories)
        return this.#run('Backing up', { type: 'files', directories, spool })
      }
      return await access.open(this.#names, work, this.#signal)
    }
    const containerId = await this.#findContainer()
    if (containerId === undefined) {
      const text = `the backup command cannot run because no task of ${serviceName} is running with ${describeVolume(name)}; see "agent service ps ${serviceName}"`
      throw new CodedError('failed-precondition', text)
    }
    const step = { type: 'command', command, containerId, socketPath: client.socketPath } as const
    return await this.#run('Backing up', step)
  }

  async #list(): Promise<void> {
    for (const snapshot of await this.#run('Listing', { type: 'list' })) {
      const { id: ID, timeMs, hostname: Hostname, isStream, sizeBytes: Size } = snapshot
      const [CreatedAt, Type] = [formatTime(timeMs), isStream ? 'command' : 'files'] as const
      await this.#send({ Backup: { ID, CreatedAt, Hostname, Type, ...defined({ Size }) } })
    }
  }

  async #download(): Promise<void> {
    const step = { type: 'download', backupId: this.#request.backupId } as const
    await this.#run('Downloading', step, async (output: AsyncIterable<Uint8Array>) => {
      for await (const chunk of output) {
        for (let at = 0; at < chunk.length; at += dataBytesMax) {
          const part = Buffer.from(chunk.subarray(at, at + dataBytesMax))
          await this.#send({ Data: part.toString('base64') })
        }
      }
    })
  }

  async #restore(): Promise<void> {
    const { access, staging } = this.#parts
    const { name } = this.#first
    if ((await access.inspect(name, this.#signal)) !== 'absent') {
      await access.open([name], async (found) => this.#checkOutside(found), this.#signal)
    }
    const { snapshot } = await this.#fetch('restore')
    await this.#send({ Status: 'Replacing the files' })
    const aside = await staging.swap(name, { tasks: this.#request.tasks, signal: this.#signal })
    await this.#send({ Message: `Restored ${describe(snapshot)} into ${describeVolume(name)}.` })
    if (aside === undefined) return
    await this.#send({ Message: `The previous files are now in ${describeVolume(aside)}.` })
  }

  async #verify(): Promise<void> {
    const { client, testName: name, clock } = this.#parts
    const { snapshot, staged } = await this.#fetch('test')
    await this.#send({ Message: `The data of ${describe(snapshot)} is intact.` })
    if (snapshot.isStream) return
    const originalId = await this.#findContainer()
    if (originalId === undefined) {
      const Message = 'No container was started with the data, because no task is running here.'
      return await this.#send({ Message })
    }
    await this.#send({ Status: 'Waiting for the test container' })
    const restored = new Map(this.#names.map((each, at) => [each, staged[at] ?? '']))
    const test = { name, originalId, restored, clock }
    await this.#send({ Message: await runTestContainer(client, test, this.#signal) })
  }

  /** Restores the volumes' backups into temporary volumes. */
  async #fetch(
    type: 'restore' | 'test',
  ): Promise<{ readonly snapshot: Snapshot; readonly staged: readonly string[] }> {
    const { access, staging } = this.#parts
    const { backupId } = this.#request
    const staged = await staging.create(this.#names, this.#signal)
    const [snapshot] = await access.open(
      staged,
      (directories) => this.#run('Restoring', { type, backupId, directories }),
      this.#signal,
    )
    assert(snapshot !== undefined, 'a restore returns its snapshot')
    return { snapshot, staged }
  }

  #findContainer(): Promise<string | undefined> {
    const { client, ownId } = this.#parts
    return findContainer(client, { nodeId: ownId, backup: this.#first }, this.#signal)
  }

  /** A backup would contain such a target, and a restore would move the target away. */
  async #checkOutside(directories: readonly string[]): Promise<void> {
    const { location } = this.#target
    const isLocal = (this.#first.targetNodeId ?? this.#parts.ownId) === this.#parts.ownId
    if (location.type !== 'directory' || !isLocal) return
    const target = await resolve(location.path, this.#signal)
    const resolved = await Promise.all(directories.map((each) => resolve(each, this.#signal)))
    const at = resolved.findIndex((each) => isWithin(target, each))
    if (at < 0) return
    const text = `the backup target ${location.path} is inside ${describeVolume(this.#names[at] ?? '')}, so it would be lost together with that data; move the target to another disk`
    throw new CodedError('invalid-argument', text)
  }

  async #run(
    Status: string,
    step: JobStep,
    readOutput?: JobOptions['readOutput'],
  ): Promise<readonly Snapshot[]> {
    const { ownId: nodeId, access, directories } = this.#parts
    const [target, signal] = [this.#target, this.#signal]
    const volumes = this.#request.backups.map(({ name, repository }) => ({ name, repository }))
    const pause = { names: this.#names, policy: this.#request.pause }
    await this.#send({ Status })
    const stream = await directories.connect(target, this.#first.targetNodeId, signal)
    const input: JobInput = { step, target, isRemote: stream !== undefined, nodeId, volumes }
    try {
      return await runJob('agent/volume/backups/backup.worker.ts', input, {
        signal,
        stream,
        readOutput,
        paused: (work) => access.paused(pause, work, signal),
        onProgress: ({ readBytes: Current, totalBytes: Total }) =>
          void this.#send({ Status, Current, Total }).catch(() => undefined),
      })
    } finally {
      stream?.destroy()
    }
  }
}

export function targetOf({ target, policy: { targetName } }: BackupOrder): BackupTarget {
  if (target === undefined) {
    const text = `this node does not have the secret "${targetName}" that names the backup target; create the secret, or check that the node can reach a manager`
    throw new CodedError('not-found', text)
  }
  try {
    return parseTarget(target)
  } catch (error) {
    const text = `the secret "${targetName}" is not a valid backup target: ${reasonOf(error)}`
    throw new CodedError('invalid-argument', text)
  }
}

function describe({ id, timeMs }: Snapshot): string {
  return `backup ${id.slice(0, 8)} from ${formatTime(timeMs).slice(0, 19).replace('T', ' ')} UTC`
}

/** Resolves the symbolic links in a path. The store reports a path that does not exist. */
function resolve(path: string, signal: AbortSignal): Promise<string> {
  return accessPath('realpath', [path], { signal }).catch((error: unknown) => {
    if (error instanceof CodedError || signal.aborted) throw error
    return path
  })
}
