// Carries out one request on the node: a backup, a listing, a download, a restore, a test restore or
// a deletion.

import { present } from '../../../core/base/assert.ts'
import { CodedError, reasonOf } from '../../../core/base/error.ts'
import { parseJson } from '../../../core/base/loose-json.ts'
import { shellWord } from '../../../core/base/shell-word.ts'
import { formatTime } from '../../../core/base/time.ts'
import { isEmptyBackup } from '../../../core/object/volume/backup-evidence.ts'
import {
  type BackupTarget,
  describeTarget,
  locationOf,
  parseTarget,
} from '../../../core/object/volume/backup-target.ts'
import type { DataIdentity } from '../../../core/object/volume/data-identity.ts'
import { restoredIdentity } from '../../../core/object/volume/restored-identity.ts'
import type { BackupOrder } from '../../../core/object/volume/storage-order.ts'
import { isWithin } from '../../../core/object/volume/task-storage.ts'
import { describeVolume, isDirectoryName } from '../../../core/object/volume/volume.ts'
import { readLines } from '../../../net/base/streams.ts'
import { noteBuffer } from '../../../net/native/gc-pressure.ts'
import { accessPath } from '../../base/path-process.ts'
import type { DockerClient } from '../../containers/docker/docker-client.ts'
import type { Snapshot } from '../restic/snapshots.ts'
import { tagsOf } from '../restic/tags.ts'
import type { BackupDirectories } from '../stores/directory-streams.ts'
import { watchRequest } from '../stores/slow-target.ts'
import type { StepResult } from './backup.worker.ts'
import {
  type Catalog,
  chooseCompanion,
  describeBackup,
  isCurrent,
  listedBackups,
  type Subject,
  surveyOf,
} from './catalog.ts'
import {
  announceRestore,
  type Destination,
  identifyExchange,
  inspectDestination,
  type RestoreParts,
  weighCurrent,
} from './destination.ts'
import type { KnownRepositories } from './known-repositories.ts'
import {
  type BackupClient,
  type BackupRequest,
  dataBytesMax,
  isRestore,
  readBackupMessage,
  repositoryOrders,
  type SendMessage,
} from './messages.ts'
import { putBack } from './put-back.ts'
import { Repositories, type StoredBackups } from './repositories.ts'
import { findContainer } from './task-containers.ts'
import { runTestContainer } from './test-container.ts'

export interface OperationParts extends RestoreParts {
  readonly clusterId: string
  readonly known: KnownRepositories
  readonly directories: BackupDirectories
  readonly client: DockerClient
  /** The directory that holds the changes of a pause until they are uploaded. */
  readonly spool: string
  readonly cacheDirectory: string
  readonly testName: string
}

export interface OperationClient extends BackupClient {
  /** Reports whether a manager that the node can still reach has asked for the job. */
  readonly isConfirmed: () => boolean
}

/** The lists are in the order of the volumes. */
export interface Outcome extends Partial<StoredBackups> {
  readonly warnings?: readonly (readonly string[])[]
}

export async function runOperation(
  parts: OperationParts,
  request: BackupRequest,
  client: OperationClient,
): Promise<Outcome> {
  const { ownId, clusterId, access, known } = parts
  const orders = repositoryOrders(request)
  if (orders.length === 0) {
    await putBack(parts, request, client)
    return {}
  }
  const hasTask = request.source === undefined && request.tasks[0]?.nodeId === ownId
  const subjects: Subject[] = []
  for (const order of orders) {
    const { name, repository, storedAt, ownerId } = order
    const target = targetOf(order)
    const identity =
      request.type === 'backup'
        ? await access.identify(name, client.signal)
        : identityInUse(access.identityOf(name), order.identity, hasTask)
    const isKnown =
      storedAt === locationOf(target, ownId, repository) ||
      known.at(locationOf(target, ownId)).includes(repository)
    const asker = identity === undefined ? { clusterId } : { ...identity, clusterId }
    subjects.push({
      name,
      repository,
      asker,
      ownerId,
      isExpected: isKnown && !request.isRepositoryNew,
    })
  }
  return await new Operation(parts, request, subjects, client).run()
}

/** A node that does not run the volume's task may have an unrelated or outdated volume of that name. */
function identityInUse(
  recorded: DataIdentity | undefined,
  ordered: DataIdentity | undefined,
  hasTask: boolean,
): DataIdentity | undefined {
  return hasTask ? (recorded ?? ordered) : (ordered ?? recorded)
}

class Operation {
  readonly #parts: OperationParts
  readonly #request: BackupRequest
  readonly #subjects: readonly Subject[]
  readonly #send: SendMessage
  readonly #signal: AbortSignal
  readonly #isConfirmed: () => boolean
  readonly #first: BackupOrder
  readonly #names: readonly string[]
  readonly #target: BackupTarget
  readonly #repositories: Repositories
  #isTargetSlow = false

  constructor(
    parts: OperationParts,
    request: BackupRequest,
    subjects: readonly Subject[],
    { send, signal, isConfirmed }: OperationClient,
  ) {
    const { ownId: nodeId, directories, cacheDirectory } = parts
    const { type, isShrinkAccepted, isRepositoryNew } = request
    const backups = repositoryOrders(request)
    const first = present(backups[0], 'the volume of a request')
    const target = targetOf(first)
    const known =
      type === 'backup' && !isRepositoryNew ? parts.known.at(locationOf(target, nodeId)) : []
    this.#parts = parts
    this.#request = request
    this.#subjects = subjects
    this.#send = send
    this.#signal = signal
    this.#isConfirmed = isConfirmed
    this.#first = first
    this.#names = backups.map(({ name }) => name)
    this.#target = target
    this.#repositories = new Repositories({
      input: { target, nodeId, subjects, known, isShrinkAccepted, cacheDirectory },
      source: first,
      connect: (limit) => directories.connect(target, first.targetNodeId, limit),
      onSlow: () => this.#noteSlowTarget(),
      send,
      signal,
    })
  }

  async run(): Promise<Outcome> {
    const { type, backupId = '' } = this.#request
    const stored = type === 'backup' ? await this.#backUp() : {}
    if (type === 'list') await this.#list()
    else if (type === 'files') await this.#listFiles()
    else if (type === 'download' || type === 'download-selection') await this.#download()
    else if (isRestore(type)) await this.#restore()
    else if (type === 'verify') await this.#verify()
    else if (type === 'forget')
      await this.#send({ Survey: await this.#repositories.forget(backupId) })
    return { ...stored, warnings: this.#names.map((name) => this.#repositories.warningsOf(name)) }
  }

  #backUp(): Promise<StoredBackups> {
    const store = async (): Promise<readonly StepResult[]> => {
      const results = await this.#store()
      await this.#remember()
      for (const [at, { created }] of results.entries()) {
        const volume = describeVolume(this.#names[at] ?? '')
        await this.#send({ Message: `Created backup ${created?.id.slice(0, 8)} of ${volume}.` })
        if (created && isEmptyBackup(created)) await this.#warnOfEmpty(at)
      }
      return results
    }
    const retention = { keep: this.#first.policy.keep, isConfirmed: this.#isConfirmed }
    return this.#repositories.backUp(store, this.#request.isPruning ? retention : undefined)
  }

  async #store(): Promise<readonly StepResult[]> {
    const { access, client, spool } = this.#parts
    const { policy, serviceName, name } = this.#first
    const { command } = policy
    const [names, signal] = [this.#names, this.#signal]
    // The thread reads nothing after its pause, and writes no snapshot if the pause fails.
    const paused = async <T>(work: (signal: AbortSignal) => Promise<T>): Promise<T> => {
      const pause = { names, policy: this.#request.pause }
      const result = await (command === undefined
        ? access.paused(pause, work, signal)
        : work(signal))
      await this.#checkIdentities()
      return result
    }
    if (command === undefined) {
      const work = async (directories: readonly string[]): Promise<readonly StepResult[]> => {
        await this.#checkOutside(directories)
        return this.#repositories.run({ type: 'files', directories, spool }, { paused })
      }
      return await access.open(names, work, signal)
    }
    const containerId = await this.#findContainer()
    if (containerId === undefined) {
      const text = `the backup command cannot run because no task of ${serviceName} is running with ${describeVolume(name)}; see "agent service ps ${serviceName}"`
      throw new CodedError('failed-precondition', text)
    }
    const step = { type: 'command', command, containerId, socketPath: client.socketPath } as const
    return await this.#repositories.run(step, { paused })
  }

  async #checkIdentities(): Promise<void> {
    for (const { name, asker } of this.#subjects) {
      if ((await this.#parts.access.identify(name, this.#signal)).id === asker.id) continue
      const text = `${describeVolume(name)} was replaced during the backup, so no backup was stored; try again`
      throw new CodedError('not-found', text)
    }
  }

  /** Records that the volumes have backups at the target. */
  async #remember(): Promise<void> {
    const { access, known, ownId } = this.#parts
    for (const { name, repository } of this.#subjects) {
      known.add(locationOf(this.#target, ownId, repository))
      await access.markBackedUp(name)
    }
  }

  async #list(): Promise<void> {
    const [catalog] = await this.#repositories.list()
    const tags = new Map(catalog.snapshots.map(({ id, stamp }) => [id, stamp && tagsOf(stamp)]))
    for (const Backup of listedBackups(catalog))
      await this.#send({ Backup, Tags: tags.get(Backup.ID) ?? [] })
    // A listing proves that a new secret opens the backups. It may be older than a concurrent backup.
    const survey = this.#repositories.survey(catalog)
    if (survey.evidence?.content === 'files')
      await this.#parts.access.noteRepository(catalog.name, survey)
  }

  async #listFiles(): Promise<void> {
    const { backupId, paths } = this.#request
    const [catalog] = await this.#repositories.list()
    const { id: snapshotId } = await this.#repositories.choose(catalog, backupId)
    const readOutput = async (output: AsyncIterable<Uint8Array>): Promise<void> => {
      for await (const line of readLines(output))
        await this.#send(readBackupMessage(parseJson(line)))
    }
    await this.#repositories.run({ type: 'entries', snapshotId, paths }, { readOutput })
  }

  async #download(): Promise<void> {
    const [catalog] = await this.#repositories.list()
    const { id: snapshotId } = await this.#repositories.choose(catalog, this.#request.backupId)
    const readOutput = async (output: AsyncIterable<Uint8Array>): Promise<void> => {
      for await (const chunk of output) {
        for (let at = 0; at < chunk.length; at += dataBytesMax) {
          const part = chunk.subarray(at, at + dataBytesMax)
          noteBuffer(4 * part.length)
          await this.#send({ Data: part.toBase64() })
        }
      }
    }
    await this.#repositories.run(
      { type: 'download', snapshotId, paths: this.#request.paths },
      { readOutput },
    )
    const volume = describeVolume(this.#first.name)
    await this.#send({ Message: `Downloaded backup ${snapshotId.slice(0, 8)} of ${volume}.` })
  }

  async #restore(): Promise<void> {
    const { access, staging } = this.#parts
    const { backupId, paths, source } = this.#request
    const client = { send: this.#send, signal: this.#signal }
    const destination = await inspectDestination(this.#parts, this.#request, client)
    const { name, isIntact, signal } = destination
    if (isIntact) await access.open([name], (found) => this.#checkOutside(found), signal)
    else if (isDirectoryName(name)) await this.#checkOutside([name])
    const [catalog] = await this.#repositories.list()
    const snapshot = await this.#repositories.choose(catalog, backupId)
    if (snapshot.isStream) {
      const text = `backup ${snapshot.id.slice(0, 8)} holds the output of a command, not the files of ${describeVolume(catalog.name)}; save it with --output FILE and load it with the application's own tools`
      const remedy = `, after "agent volume accept ${shellWord(name)}" has started the task without its data`
      throw new CodedError('invalid-argument', isIntact || source ? text : text + remedy)
    }
    if (isEmptyBackup(snapshot))
      await this.#send({
        Warning: `Backup ${snapshot.id.slice(0, 8)} has no files, so ${describeVolume(name)} will be empty.`,
      })
    const isPlain = source === undefined && paths === undefined
    const incoming = {
      origin: source ? 'foreign' : 'current',
      incomingBytes: snapshot.stamp?.weightBytes ?? 0,
    } as const
    const identify = (): Promise<DataIdentity> =>
      isPlain
        ? this.#identityAfter(catalog, snapshot, destination)
        : identifyExchange(destination, incoming)
    const fill = async (staged: string): Promise<void> => {
      await this.#fetch([snapshot], [staged])
      await this.#send({ Status: 'Replacing the files' })
    }
    const aside = await staging.replace(name, { ...destination, identify, fill })
    if (isPlain) await this.#remember()
    await announceRestore(destination, {
      source: describeBackup(snapshot) + (source ? ` of ${describeVolume(catalog.name)}` : ''),
      paths,
      aside,
      backupAt: paths === undefined ? formatTime(snapshot.timeMs) : undefined,
    })
    if (isPlain) await this.#surveyRestored(catalog, snapshot)
  }

  async #surveyRestored(catalog: Catalog, snapshot: Snapshot): Promise<void> {
    const { access, clusterId } = this.#parts
    const { name } = catalog
    const asker = { ...present(access.identityOf(name), 'the restored identity'), clusterId }
    const Survey = this.#repositories.survey({ ...catalog, asker }, snapshot)
    await this.#send({ Survey })
    if (Survey.beforeShrink === undefined && surveyOf(catalog).beforeShrink !== undefined) {
      const Warning = `The latest backup was made after the data shrank, and a restore without an ID would use that backup. Check the restored data, and then run "agent volume backup ${shellWord(name)}".`
      await this.#send({ Warning })
    }
  }

  /** A backup without a stamp counts as an earlier state of the volume's data. */
  async #identityAfter(
    { name, snapshots: backups, asker }: Catalog,
    { id: backupId, stamp }: Snapshot,
    destination: Destination,
  ): Promise<DataIdentity> {
    const { access, ownId: nodeId } = this.#parts
    const id = stamp?.origin.id ?? asker.id ?? backupId.slice(0, 25)
    const currentBytes = await weighCurrent(destination)
    const [known, current] = [this.#first.identity, access.identityOf(name)]
    const isStamped = stamp !== undefined
    return restoredIdentity({ id, isStamped, backups, known, current, currentBytes, nodeId })
  }

  async #verify(): Promise<void> {
    const { client, staging, testName: name, clock } = this.#parts
    const [catalog, ...others] = await this.#repositories.list()
    const { backupId } = this.#request
    // A scheduled test must check the present data's backup, even if a restore would offer a choice.
    const current = catalog.snapshots.filter((each) => isCurrent(each, catalog.asker))
    const snapshots = backupId === undefined && current.length > 0 ? current : catalog.snapshots
    const snapshot = await this.#repositories.choose({ ...catalog, snapshots }, backupId)
    const chosen = [snapshot, ...others.map((each) => chooseCompanion(each, snapshot))]
    // A database initializes an empty directory and becomes healthy, which would prove nothing.
    if (chosen.every(isEmptyBackup)) {
      const text = `${describeBackup(snapshot)} has no files, so it cannot restore any data; check that ${describeVolume(catalog.name)} is mounted where the program writes its data`
      throw new CodedError('failed-precondition', text)
    }
    for (const [at, each] of chosen.entries()) if (isEmptyBackup(each)) await this.#warnOfEmpty(at)
    const staged = await staging.create(this.#names, this.#signal)
    await this.#fetch(chosen, staged)
    await this.#send({ Message: `The data of ${describeBackup(snapshot)} is intact.` })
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
  async #fetch(snapshots: readonly Snapshot[], staged: readonly string[]): Promise<void> {
    await this.#parts.access.open(
      staged,
      (directories) =>
        this.#repositories.run({
          type: 'restore',
          snapshots,
          directories,
          paths: this.#request.paths,
        }),
      this.#signal,
    )
  }

  #findContainer(): Promise<string | undefined> {
    const { client, ownId } = this.#parts
    return findContainer(client, { nodeId: ownId, backup: this.#first }, this.#signal)
  }

  /** The managers decide from the evidence whether `agent status` reports an empty backup. */
  #warnOfEmpty(at: number): Promise<void> {
    const Warning = `The backup of ${describeVolume(this.#names[at] ?? '')} has no files. If it should have data, check that it is mounted where the program writes.`
    return this.#send({ Warning })
  }

  #noteSlowTarget(): void {
    if (this.#isTargetSlow) return
    this.#isTargetSlow = true
    const Message = `Waiting for the backup target ${describeTarget(this.#target)}, which is slow or is not responding.`
    void this.#send({ Message }).catch(() => undefined)
  }

  /** A backup would contain such a target, and a restore would move the target away. */
  async #checkOutside(directories: readonly string[]): Promise<void> {
    const { location } = this.#target
    const isLocal = (this.#first.targetNodeId ?? this.#parts.ownId) === this.#parts.ownId
    if (location.type !== 'directory' || !isLocal) return
    const resolving = resolve(location.path, this.#signal)
    const target = await watchRequest(resolving, this.#parts.clock, () => this.#noteSlowTarget())
    const resolved = await Promise.all(directories.map((each) => resolve(each, this.#signal)))
    const at = resolved.findIndex((each) => isWithin(target, each))
    if (at < 0) return
    const text = `the backup target ${location.path} is inside ${describeVolume(this.#request.backups[at]?.name ?? '')}, so it would be lost together with that data; move the target to another disk`
    throw new CodedError('invalid-argument', text)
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

/** Resolves the symbolic links in a path. The store reports a path that does not exist. */
function resolve(path: string, signal: AbortSignal): Promise<string> {
  return accessPath('realpath', [path], { signal }).catch((error: unknown) => {
    if (error instanceof CodedError || signal.aborted) throw error
    return path
  })
}
