// Reads and writes the file in the state directory that records this node's identity. The file is
// small and is replaced atomically. Private keys are stored in separate files
// (agent/storage/keystore.ts).

import { stat } from 'node:fs/promises'
import { basename, join } from 'node:path'
import { CodedError, hasCode, reasonOf } from '../../core/base/error.ts'
import { asId, type ClusterId, type NodeId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import type { Epoch } from '../../core/raft/types.ts'
import {
  certificateBytesMax,
  readSuccession,
  type Succession,
} from '../../net/secure/certificate.ts'
import { keyBytes } from '../../net/secure/crypto.ts'
import { successionsMax } from '../../net/secure/handshake.ts'
import { bytes, list, optional, refine, struct, text, withDefault } from '../../net/wire/check.ts'
import { readEpoch } from '../../net/wire/raft-messages.ts'
import { exists, statIfAny } from '../base/async-files.ts'
import { type Damages, isUnreadable } from '../storage/damage.ts'
import { realDisk } from '../storage/disk.ts'
import { loadState, replaceFile, saveState } from '../storage/files.ts'
import { loadNodeKeys } from '../storage/keystore.ts'
import { formerManagerPrefix } from '../storage/manager-files.ts'
import { removeMembers } from '../storage/members.ts'
import { forgetStarts } from '../storage/starts.ts'
import { markStateDirectory } from '../storage/state-directory.ts'
import { tenureFileName } from '../storage/tenure-file.ts'
import { type AddressNotes, readAddressNotes } from './address-notes.ts'

export interface NodeIdentity {
  readonly nodeId: NodeId
  readonly clusterId: ClusterId
  /** The node's address, without a port. */
  readonly address: string
  /** The host:port that this node listens on while it is a manager. */
  readonly listenAddress: string
  /** The host:port that other nodes dial while this node is a manager. */
  readonly managerAddress: string
  /** The address for overlay traffic. If absent, other nodes may use any address of this node. */
  readonly dataPathAddress?: string
  /** The newest public key of the cluster that this node knows. */
  readonly clusterKey: Uint8Array
  /** Earlier cluster keys, newest first. Certificates may still be signed with them. */
  readonly formerKeys: readonly Uint8Array[]
  /**
   * The chain of signatures that leads from the earlier cluster keys to the current key. Each key
   * has signed its successor.
   */
  readonly successions: readonly Succession[]
  /** The encoded certificate for this node's worker key. */
  readonly certificate: Uint8Array
  /**
   * The cluster epoch that this node belongs to. Each recovery of the cluster starts a new epoch.
   */
  readonly epoch?: Epoch
  /**
   * The daemon's addresses at the time when the node joined. They are used to detect a later
   * change.
   */
  readonly configured?: Addresses
  readonly addressNotes?: AddressNotes
  /** The manager certificate and the Raft member ID, while this node is a manager. */
  readonly manager?: { readonly certificate: Uint8Array; readonly memberId: string }
}

/** The daemon's addresses as host:port, taken from its flags or from the machine. */
export interface Addresses {
  readonly listen: string
  readonly advertise: string
}

const shortText = text(300)
const certificate = bytes({ max: certificateBytesMax })

const readIdentity = struct<NodeIdentity>('identity', {
  nodeId: refine(shortText, asId<NodeId>),
  clusterId: refine(shortText, asId<ClusterId>),
  address: shortText,
  listenAddress: shortText,
  managerAddress: shortText,
  dataPathAddress: optional(shortText),
  addressNotes: optional(readAddressNotes),
  clusterKey: bytes(keyBytes),
  formerKeys: withDefault(list(bytes(keyBytes), successionsMax, 'value'), []),
  successions: list(readSuccession, successionsMax),
  certificate,
  epoch: optional(readEpoch),
  configured: optional(
    struct<Addresses>('configured', { listen: shortText, advertise: shortText }),
  ),
  manager: optional(
    struct<NonNullable<NodeIdentity['manager']>>('manager', { certificate, memberId: shortText }),
  ),
})

function pathOf(directory: string): string {
  return `${directory}/node.state`
}

/** Returns undefined if the node is not in a cluster. Throws `damaged-data`. */
export async function loadIdentity(directory: string): Promise<NodeIdentity | undefined> {
  const file = await loadState(realDisk, pathOf(directory))
  if (file.type === 'absent') return undefined
  try {
    return readIdentity(file.type === 'value' ? file.value : undefined)
  } catch (error) {
    const text = `${pathOf(directory)} does not contain a valid node identity: restore it from a backup of the state directory; if there is no backup, uninstall the agent, which erases its state, and join again`
    throw new CodedError('damaged-data', text, { cause: error })
  }
}

/** Reports whether the directory has an identity file, even an unreadable one. */
export function hasIdentity(directory: string): Promise<boolean> {
  return exists(pathOf(directory))
}

/** Saves the identity atomically. Throws `disk-full`. */
export async function saveIdentity(directory: string, identity: NodeIdentity): Promise<void> {
  await saveState(realDisk, pathOf(directory), { value: identity })
}

/**
 * Saves an identity in which only addresses have changed. A full disk must not cut the node off, and
 * is only logged, because the next start finds the machine's addresses again.
 */
export async function saveAddresses(
  identity: NodeIdentity,
  { stateDirectory, log }: { readonly stateDirectory: string; readonly log: Log },
): Promise<void> {
  try {
    await saveIdentity(stateDirectory, identity)
  } catch (error) {
    if (!hasCode(error, 'disk-full')) throw error
    log('warn', 'node.address-not-saved', { reason: reasonOf(error) })
  }
}

/** Returns the paths of the entries of a directory, which may be missing. */
async function pathsIn(directory: string): Promise<readonly string[]> {
  return (await realDisk.list(directory)).map((name) => join(directory, name))
}

/**
 * Erases the state of a node that cannot be opened. Unreadable files are moved aside. The
 * containers of the node's tasks remain, because they can no longer be identified.
 */
export async function discardUnreadableState(directory: string, damages: Damages): Promise<void> {
  const remedy = 'this file was set aside by "agent leave": delete it when you no longer need it'
  const readers = {
    [pathOf(directory)]: () => loadIdentity(directory),
    [`${directory}/node.key`]: () => loadNodeKeys({ disk: realDisk, directory }),
  }
  for (const [path, read] of Object.entries(readers)) {
    try {
      await read()
    } catch (error) {
      if (!isUnreadable(error)) throw error
      await damages.setAside({ path, reason: reasonOf(error), remedy })
    }
  }
  await eraseState(directory)
}

/**
 * Returns the path of a marker file that exists while `init`, `join` or `restore` is creating a
 * node. As long as the file exists, the node's state is not yet valid.
 */
function unfinishedPathOf(directory: string): string {
  return `${directory}/unfinished`
}

export async function markUnfinished(directory: string): Promise<void> {
  await replaceFile(realDisk, unfinishedPathOf(directory), new Uint8Array())
}

export async function markFinished(directory: string): Promise<void> {
  await realDisk.remove(unfinishedPathOf(directory))
  await realDisk.syncDirectory(directory)
}

/** Init, join and restore all finish within this time. */
const initMsMax = 10 * 60_000

/** Erases a node whose creation was interrupted, and reports whether there was one. */
export async function eraseUnfinished(directory: string): Promise<boolean> {
  if (!(await exists(unfinishedPathOf(directory)))) return false
  if (await wasUsedSinceMarker(directory)) {
    await markFinished(directory)
    return false
  }
  await eraseState(directory)
  return true
}

/**
 * Reports whether the node's state was written long after the creation of the marker file, which
 * marks a node as unfinished. This can happen after a downgrade to Skep's first release. That
 * release ignores the marker, so it can create a valid cluster and leave the marker in place.
 */
async function wasUsedSinceMarker(directory: string): Promise<boolean> {
  const begunMs = (await stat(unfinishedPathOf(directory))).mtimeMs
  // A worker has no Raft log, so the identity file and the worker's files are also checked.
  const files = await Promise.all(['raft', 'worker'].map((name) => pathsIn(join(directory, name))))
  const written = await Promise.all([...files.flat(), pathOf(directory)].map(statIfAny))
  return written.some((found) => found !== undefined && found.mtimeMs > begunMs + initMsMax)
}

/**
 * Resets the state directory to that of a node outside any cluster. Everything in `worker/` belongs
 * to the cluster, so a new file in that directory needs no entry here.
 */
export async function eraseState(directory: string): Promise<void> {
  const paths = [
    ...['raft', 'manager.key', 'node.key', tenureFileName].map((name) => join(directory, name)),
    join(directory, 'upgrade-files'),
    ...(await pathsIn(directory)).filter((path) => basename(path).startsWith(formerManagerPrefix)),
    ...(await pathsIn(join(directory, 'worker'))),
  ]
  for (const path of paths) await realDisk.remove(path)
  if (await exists(join(directory, 'worker')))
    await realDisk.syncDirectory(join(directory, 'worker'))
  await removeMembers(directory)
  await forgetStarts(realDisk, directory)
  await realDisk.remove(pathOf(directory))
  await markStateDirectory(realDisk, { path: directory, level: 1 })
  await realDisk.syncDirectory(directory)
  await markFinished(directory)
}
