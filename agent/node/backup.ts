// Saves a manager's state to one encrypted file, and restores it on a machine that is not in a
// cluster.
//
// The restored node has the identity and keys of the saved manager, and starts a new epoch. As
// after `agent recover`, it is the only manager. core/dispatch/lost-history.ts decides which of the
// other nodes it accepts.

import { present } from '../../core/base/assert.ts'
import { defined } from '../../core/base/defined.ts'
import { CodedError } from '../../core/base/error.ts'
import { makeId, type NodeId } from '../../core/base/id.ts'
import { seededRandom } from '../../core/base/random.ts'
import { withFrozenFleets } from '../../core/control/fleet/restore.ts'
import type { Cluster } from '../../core/object/cluster.ts'
import type { ClusterObject } from '../../core/object/object.ts'
import type { Task } from '../../core/object/task.ts'
import { isDirectoryName } from '../../core/object/volume/volume.ts'
import { joinState, recoverState } from '../../core/raft/bootstrap.ts'
import type { SnapshotHead } from '../../core/raft/types.ts'
import { encodeCertificate, readUnverified } from '../../net/secure/certificate.ts'
import { ignoreAbsent } from '../base/async-files.ts'
import type { Clock } from '../base/clock.ts'
import { accessPath } from '../base/path-process.ts'
import { stateLevel, version } from '../base/version.ts'
import {
  type Addresses,
  eraseState,
  markFinished,
  markUnfinished,
  type NodeIdentity,
  saveIdentity,
} from '../keys/identity.ts'
import { decodeBackup, encodeBackup } from '../storage/backup-file.ts'
import { makeDataKey } from '../storage/data-key.ts'
import { realDisk } from '../storage/disk.ts'
import {
  type StoredManagerKeys,
  type StoredNodeKeys,
  saveManagerKeys,
  saveNodeKeys,
} from '../storage/keystore.ts'
import { levelOfObjects } from '../storage/state-level.ts'
import { refuseRunningCluster } from './running-cluster.ts'

/** The header that precedes the cluster objects in a backup. */
interface BackupHead {
  /** The format version (state level) of the cluster objects in the backup. */
  readonly format: number
  readonly agentVersion: string
  readonly madeAtMs: number
  readonly identity: NodeIdentity
  readonly nodeKeys: StoredNodeKeys
  readonly managerKeys: StoredManagerKeys
  readonly snapshot: SnapshotHead
}

export interface BackupParts extends Omit<BackupHead, 'format' | 'agentVersion'> {
  readonly objects: readonly ClusterObject[]
}

/** Encodes and encrypts a backup file. */
export function makeBackup({ objects, ...parts }: BackupParts, key: Uint8Array): Uint8Array {
  const format = levelOfObjects(objects)
  const head: BackupHead = { format, agentVersion: version, ...parts }
  return encodeBackup(key, [head, ...objects])
}

export interface RestoreRequest {
  /** The contents of the backup file, which `key` decrypts. */
  readonly bytes: Uint8Array
  readonly key: Uint8Array
  /** Restores the backup even if its cluster is still running. */
  readonly isForced: boolean
  /** The addresses of this machine. */
  readonly addresses: {
    readonly listenOn: string
    readonly managerAddress: string
    readonly address: string
    readonly configured: Addresses
  }
}

export interface Restored {
  readonly nodeId: NodeId
  readonly madeAtMs: number
  /** The key that unlocks the restored manager, if autolock is enabled. */
  readonly unlockKey?: Uint8Array
}

/**
 * Recreates the saved manager's state directory, from which the node can then start normally.
 * Throws `bad-request` for a wrong key, `damaged-data`, `not-supported` for a newer format,
 * `conflict` if a Raft log exists, or `failed-precondition` if a pinned directory is empty or the
 * cluster is still running.
 *
 * If this function throws, it leaves no files behind. If the process is killed, the next agent
 * erases the partial state.
 */
export async function restoreBackup(
  directory: string,
  { bytes, key, addresses, isForced }: RestoreRequest,
  clock: Clock,
): Promise<Restored> {
  const { head, objects } = openBackup(key, bytes)
  const log = `${directory}/raft`
  // Check for an existing Raft log first. The restore would overwrite the keys that decrypt that
  // log.
  if ((await realDisk.list(log)).length > 0) {
    throw new CodedError(
      'conflict',
      `${log} already contains a Raft log: move that directory elsewhere, and restore again`,
    )
  }
  await checkDirectories(objects, head.identity.nodeId)
  if (!isForced) await refuseRunningCluster(head.identity, head.snapshot.membership.members, clock)
  try {
    await markUnfinished(directory)
    const restored = await writeManager(directory, { head, objects, addresses }, clock)
    await markFinished(directory)
    return restored
  } catch (error) {
    await eraseState(directory)
    throw error
  }
}

interface OpenedBackup {
  readonly head: BackupHead
  readonly objects: readonly ClusterObject[]
}

/** Decrypts a whole backup. Throws `bad-request` for a wrong key, `damaged-data`, or `not-supported` for a newer format. */
export function openBackup(key: Uint8Array, bytes: Uint8Array): OpenedBackup {
  const [first, ...rest] = decodeBackup(key, bytes)
  return { head: checkHead(first), objects: rest as readonly ClusterObject[] }
}

async function writeManager(
  directory: string,
  { head, objects, addresses }: OpenedBackup & Pick<RestoreRequest, 'addresses'>,
  clock: Pick<Clock, 'nowMs' | 'randomBytes' | 'soon'>,
): Promise<Restored> {
  const { identity, snapshot } = head
  const place = { disk: realDisk, directory }
  const dataKeys = [makeDataKey()] as const
  const epochId = makeId(seededRandom(clock.randomBytes(16)))
  const memberId = identity.manager?.memberId ?? identity.nodeId
  const counter = restoredEpochOf(snapshot.epoch.counter, clock.nowMs())
  const cluster = restoredCluster(objects, { snapshot, counter })
  // With autolock, the keys must already be encrypted when they are first written, because
  // overwritten data can be recovered from a disk.
  const { unlockKey } = cluster
  await saveNodeKeys(place, head.nodeKeys)
  const keys = { ...head.managerKeys, dataKeys }
  await saveManagerKeys(place, { keys, unlockKey })
  const { openIdleLog } = await import('../manager/manager.ts')
  const storage = await openIdleLog(directory, dataKeys, clock)
  try {
    // Build the log as if this manager had joined, received a snapshot and then been recovered.
    const { hardState } = joinState({ ...snapshot.epoch, counter: counter - 1 })
    const { term, index } = snapshot
    const base = { hardState: { ...hardState, term, commit: index }, entries: [] }
    await storage.begin({ ...base, snapshot: undefined })
    const state = withFrozenFleets(objects).map((object) =>
      object.kind === 'cluster' ? cluster : withoutNewVolumes(unheard(object), identity.nodeId),
    )
    const stored = await storage.takeSnapshot(snapshot, state)
    await storage.save({ id: 1, commit: index, install: stored })
    const recovery = { id: memberId, address: addresses.managerAddress, epochId }
    const recovered = recoverState({ ...base, snapshot: stored }, recovery)
    await storage.begin(recovered)
    const { listenOn: listenAddress, ...own } = addresses
    const { epoch } = recovered.hardState
    // Drop the data path address, which belonged to the original machine.
    const { dataPathAddress: _before, ...kept } = recertified(identity, cluster, counter)
    await saveIdentity(directory, { ...kept, ...own, listenAddress, epoch })
  } finally {
    await storage.close()
  }
  const lock = unlockKey === undefined ? {} : { unlockKey }
  return { nodeId: identity.nodeId, madeAtMs: head.madeAtMs, ...lock }
}

/**
 * Returns the counter of the epoch that a restore starts. Nodes follow only a higher counter, and
 * the backup cannot know which recoveries and restores have happened since it was made. The counter
 * is therefore the time of the restore. If the clock is wrong, nodes may have to be re-admitted.
 */
function restoredEpochOf(savedCounter: number, nowMs: number): number {
  return Math.max(savedCounter + 1, Math.floor(nowMs))
}

/** Returns the backup's cluster object, with a record of the restore. */
function restoredCluster(
  objects: readonly ClusterObject[],
  { snapshot, counter }: { readonly snapshot: SnapshotHead; readonly counter: number },
): Cluster {
  const saved = objects.find((object) => object.kind === 'cluster')
  const nodeIds = objects.flatMap((object) => (object.kind === 'node' ? [object.id] : []))
  const backup = { epoch: snapshot.epoch.counter, index: snapshot.index }
  return {
    ...present(saved, 'the cluster of a backup'),
    restored: { epoch: counter, backup, nodeIds },
  }
}

/** A node that was ready when the backup was made is not ready until it has reconnected. */
function unheard(object: ClusterObject): ClusterObject {
  if (object.kind !== 'node' || object.status.state !== 'ready') return object
  return { ...object, status: { ...object.status, state: 'unknown' } }
}

/**
 * Withdraws the restored node's permissions to create volumes. Only the original machine has a record
 * of the permissions that were used, so this machine would replace its data with empty volumes.
 */
function withoutNewVolumes(object: ClusterObject, nodeId: NodeId): ClusterObject {
  if (object.kind === 'volume') {
    const places = object.places.map((place) =>
      place.nodeId === nodeId ? { ...place, isMade: true } : place,
    )
    return { ...object, places }
  }
  if (object.kind !== 'task' || object.nodeId !== nodeId) return object
  const withdraw = (claims: Task['volumes']): Task['volumes'] =>
    claims?.map((claim) => ({ ...claim, isNew: false }))
  const { volumes, directories } = object
  return {
    ...object,
    ...defined({ volumes: withdraw(volumes), directories: withdraw(directories) }),
  }
}

/** A task waits while its pinned directory is missing, but it would start on an empty directory. */
async function checkDirectories(objects: readonly ClusterObject[], nodeId: NodeId): Promise<void> {
  const pinned = objects
    .filter((object) => object.kind === 'volume')
    .filter(({ places }) => places.some((place) => place.nodeId === nodeId))
    .map(({ name }) => name)
    .filter(isDirectoryName)
  const isEmpty = (path: string): Promise<boolean | undefined> =>
    accessPath('isEmptyDirectory', [path, 'lost+found']).catch(ignoreAbsent)
  const empties = await Promise.all(pinned.map(isEmpty))
  const paths = pinned.filter((_, at) => empties[at])
  if (paths.length === 0) return
  throw new CodedError(
    'failed-precondition',
    `tasks would start without their data, because these pinned directories are empty on this machine: ${paths.join(', ')}; remove each directory with rmdir so that its tasks wait for "agent volume restore", or put its files in place, and then restore again`,
  )
}

/**
 * Signs the manager's certificates again for the new epoch. A node whose member table lists a later
 * key of this manager can then see that its table is outdated.
 */
function recertified(identity: NodeIdentity, { key }: Cluster, epoch: number): NodeIdentity {
  const sign = (before: Uint8Array): Uint8Array =>
    encodeCertificate({ ...readUnverified(before), epoch }, key.privateKey)
  const { certificate, manager } = identity
  return {
    ...identity,
    certificate: sign(certificate),
    ...(manager && { manager: { ...manager, certificate: sign(manager.certificate) } }),
  }
}

/**
 * Checks only the format version of the backup's header. The other fields can be trusted, because
 * successful decryption proves that an agent wrote them.
 */
function checkHead(value: unknown): BackupHead {
  const head = value as BackupHead
  if (head.format >= 1 && head.format <= stateLevel) return head
  throw new CodedError(
    'not-supported',
    `the backup has format ${head.format} and was created by agent ${head.agentVersion}, but this agent (${version}) supports formats up to ${stateLevel}: restore it with agent ${head.agentVersion} or later`,
  )
}
