// Identity: what a node's folder says that it is. The file is small and written whole; keys stand
// beside it in files of their own (agent/storage/keystore.ts).

import { existsSync, readdirSync, rmSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { defined } from '../../core/base/defined.ts'
import { CodedError, reasonOf } from '../../core/base/error.ts'
import { asId, type ClusterId, type NodeId } from '../../core/base/id.ts'
import type { Epoch } from '../../core/raft/types.ts'
import {
  certificateBytesMax,
  readSuccession,
  type Succession,
} from '../../net/secure/certificate.ts'
import { keyBytes } from '../../net/secure/crypto.ts'
import { successionsMax } from '../../net/secure/handshake.ts'
import { readBytes, readFields, readList, readOptional, readText } from '../../net/wire/check.ts'
import { readEpoch } from '../../net/wire/raft-messages.ts'
import { type Damages, isUnreadable } from '../storage/damage.ts'
import { realDisk } from '../storage/disk.ts'
import { loadState, replaceFile, saveState } from '../storage/files.ts'
import { loadNodeKeys } from '../storage/keystore.ts'
import { removeMembers } from '../storage/members.ts'
import { forgetStarts } from '../storage/starts.ts'
import { markStateFolder } from '../storage/state-folder.ts'

export interface NodeIdentity {
  readonly nodeId: NodeId
  readonly clusterId: ClusterId
  /** Address without port. */
  readonly address: string
  /** host:port that this node listens on while it is a manager. */
  readonly listenAddress: string
  /** host:port for other nodes, while it is a manager. */
  readonly managerAddress: string
  /** Where other nodes send overlay traffic; absent: to any of its addresses. */
  readonly dataPathAddress?: string
  /** The newest public key of the cluster that this node knows. */
  readonly clusterKey: Uint8Array
  /** Those before it, which certificates may still be signed with; the newest first. */
  readonly formerKeys: readonly Uint8Array[]
  /** How the cluster came to that key from those before it. */
  readonly successions: readonly Succession[]
  /** For this node's key as a worker; encoded. */
  readonly certificate: Uint8Array
  /** The line of descent that it follows. */
  readonly epoch?: Epoch
  /** What the daemon was configured with when it joined: an address that differs later is news. */
  readonly configured?: Addresses
  /** While it is a manager: the same for that key, and its id in Raft. */
  readonly manager?: { readonly certificate: Uint8Array; readonly memberId: string }
}

/** Addresses as the daemon has them from its flags, or from this machine; host:port each. */
export interface Addresses {
  readonly listen: string
  readonly advertise: string
}

const textMax = 300

function pathOf(folder: string): string {
  return `${folder}/node.state`
}

/** Undefined for a node of no cluster. Throws damaged-data. */
export async function loadIdentity(folder: string): Promise<NodeIdentity | undefined> {
  const file = await loadState(realDisk, pathOf(folder))
  if (file.type === 'absent') return undefined
  try {
    return readIdentity(file.type === 'value' ? file.value : undefined)
  } catch (error) {
    const text = `${pathOf(folder)} does not say which node this is: restore it from a backup of the state folder, or uninstall and join again`
    throw new CodedError('damaged-data', text, { cause: error })
  }
}

function readIdentity(value: unknown): NodeIdentity {
  const fields = readFields(value, 'identity')
  const text = (name: string): string => readText(fields, name, textMax)
  const manager = readOptional(fields, 'manager', () => readFields(fields['manager'], 'manager'))
  const epoch = readOptional(fields, 'epoch', () => readEpoch(fields['epoch']))
  const dataPathAddress = readOptional(fields, 'dataPathAddress', () => text('dataPathAddress'))
  const configured = readOptional(fields, 'configured', () => readAddresses(fields['configured']))
  return {
    nodeId: asId<NodeId>(text('nodeId')),
    clusterId: asId<ClusterId>(text('clusterId')),
    address: text('address'),
    listenAddress: text('listenAddress'),
    managerAddress: text('managerAddress'),
    ...defined({ dataPathAddress }),
    clusterKey: readBytes(fields, 'clusterKey', keyBytes),
    formerKeys:
      readOptional(fields, 'formerKeys', () =>
        readList(fields, 'formerKeys', { max: successionsMax, item: readKey }),
      ) ?? [],
    successions: readList(fields, 'successions', { max: successionsMax, item: readSuccession }),
    certificate: readBytes(fields, 'certificate', { max: certificateBytesMax }),
    ...defined({ epoch, configured }),
    ...(manager === undefined
      ? {}
      : {
          manager: {
            certificate: readBytes(manager, 'certificate', { max: certificateBytesMax }),
            memberId: readText(manager, 'memberId', textMax),
          },
        }),
  }
}

function readKey(value: unknown): Uint8Array {
  return readBytes({ value }, 'value', keyBytes)
}

function readAddresses(value: unknown): Addresses {
  const fields = readFields(value, 'configured')
  return {
    listen: readText(fields, 'listen', textMax),
    advertise: readText(fields, 'advertise', textMax),
  }
}

/** True for the folder of a node, whether or not it can be read. */
export function hasIdentity(folder: string): boolean {
  return existsSync(pathOf(folder))
}

/** Writes it down, whole or not at all. Throws disk-full. */
export async function saveIdentity(folder: string, identity: NodeIdentity): Promise<void> {
  await saveState(realDisk, pathOf(folder), { value: identity })
}

const workerFiles = ['assignments', 'files', 'overlay', 'mesh', 'volumes.json'].map(
  (name) => `worker/${name}`,
)

/**
 * The same for a node that cannot be opened. What could not be read is set aside; the containers of its
 * tasks stay, for nobody knows which they are.
 */
export async function giveUpState(folder: string, damages: Damages): Promise<void> {
  const remedy = 'this node was given up by agent leave: remove it when nothing of it is needed'
  const readers = {
    [pathOf(folder)]: () => loadIdentity(folder),
    [`${folder}/node.key`]: () => loadNodeKeys({ disk: realDisk, folder }),
  }
  for (const [path, read] of Object.entries(readers)) {
    try {
      await read()
    } catch (error) {
      if (!isUnreadable(error)) throw error
      await damages.setAside({ path, reason: reasonOf(error), remedy })
    }
  }
  await eraseState(folder)
}

/** There while init, join or restore make a node: until that is done, the folder is no node's. */
function unfinishedPathOf(folder: string): string {
  return `${folder}/unfinished`
}

export async function markUnfinished(folder: string): Promise<void> {
  await replaceFile(realDisk, unfinishedPathOf(folder), new Uint8Array())
}

export async function markFinished(folder: string): Promise<void> {
  await realDisk.remove(unfinishedPathOf(folder))
  await realDisk.syncFolder(folder)
}

/** None of them lasts so long. */
const initMsMax = 10 * 60_000

/** Erases a node that an agent was making when it was killed; true if there was one. */
export async function eraseUnfinished(folder: string): Promise<boolean> {
  if (!existsSync(unfinishedPathOf(folder))) return false
  if (hasGoneOn(folder)) {
    await markFinished(folder)
    return false
  }
  await eraseState(folder)
  return true
}

/** Agents of the first release know no such mark: whoever went back to one may have a cluster by now. */
function hasGoneOn(folder: string): boolean {
  const begunMs = statSync(unfinishedPathOf(folder)).mtimeMs
  const log = join(folder, 'raft')
  const files = existsSync(log) ? readdirSync(log).map((name) => join(log, name)) : []
  // A worker has no log.
  const written = [...files, pathOf(folder), ...workerFiles.map((name) => join(folder, name))]
  return written.some((path) => existsSync(path) && statSync(path).mtimeMs > begunMs + initMsMax)
}

/** Makes the state folder that of a node of no cluster. */
export async function eraseState(folder: string): Promise<void> {
  for (const name of ['raft', 'manager.key', 'node.key', ...workerFiles]) {
    rmSync(join(folder, name), { recursive: true, force: true })
  }
  await removeMembers(folder)
  await forgetStarts(realDisk, folder)
  await realDisk.remove(pathOf(folder))
  await markStateFolder(realDisk, { path: folder, level: 1 })
  await realDisk.syncFolder(folder)
  await markFinished(folder)
}
