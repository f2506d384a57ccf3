// Key store: the keys on this disk, in two files, one for each role of a node.
//
//   node.key      the worker's: its X25519 key, and the key that seals what it stores. Never sealed
//                 itself, so that a locked node still runs its tasks, networks and published ports, also
//                 after a reboot.
//   manager.key   the manager's: its own X25519 key, the data keys of raft's log, the
//                 cluster's signing key. Plain with mode 0600, or, with autolock on, sealed
//                 (nacl.secretbox) under the unlock key, which stands nowhere on this disk.
//
// The unlock key is a text for people: SWMKEY-1-<32 bytes, base64 without padding>, as Swarm's.
// The words of the errors are Swarm's too.
//
// A data key is changed in three steps, so that a crash between them harms nothing:
//   1. the file is written with the new key in front          (both can be read)
//   2. the log goes on under the new key                      (RaftStorage.changeKey)
//   3. once neither log nor snapshots need the old key, the file is written without it
//
// A node's own keys change likewise, see agent/keys/key-rotation.ts: until the cluster has taken the next
// one, the file holds both.
//
// What was written plain once may be found on the disk for good: flash keeps old pages, snapshots of the
// volume old files. So sealing a key file is not enough: data keys and the manager's key are then changed,
// and `hiddenKey` tells whether the manager's has been.

import { CodedError } from '../../core/base/error.ts'
import {
  exchangePublicKey,
  type KeyPair,
  keyBytes,
  makeExchangeKeys,
  makeRandomBytes,
  signingPublicKey,
} from '../../net/secure/crypto.ts'
import { asDataKey, type DataKeys, makeDataKey } from './data-key.ts'
import type { Disk } from './disk.ts'
import { loadState, saveState } from './files.ts'

const unlockKeyPrefix = 'SWMKEY-1-'
const nodeKeyName = 'node.key'
const managerKeyName = 'manager.key'

/** A key that is to follow the one in use, with the certificate of the cluster for it. */
export interface NextKey {
  readonly keys: KeyPair
  /** Encoded and signed. */
  readonly certificate: Uint8Array
}

/** What makes a worker. */
export interface StoredNodeKeys {
  /** X25519: the worker's Noise static key. */
  readonly keys: KeyPair
  /** When they were made, by this node's clock; undefined: not known. */
  readonly madeAtMs: number | undefined
  /** 32 bytes that seal what the worker keeps on its disk. They never change. */
  readonly storageKey: Uint8Array
  readonly next?: NextKey
}

/** What makes a manager. */
export interface StoredManagerKeys {
  /** X25519: the manager's Noise static key. */
  readonly managerKey: KeyPair
  readonly next?: NextKey
  /** Public part of the newest manager's key that was never on a disk but sealed. */
  readonly hiddenKey?: Uint8Array
  /** Ed25519: signs member tables. Undefined until it has come with the first log or from a leader. */
  readonly clusterKey: KeyPair | undefined
  /** Newest first. */
  readonly dataKeys: DataKeys
}

/** The manager's key file as found. */
export type LoadedManagerKeys =
  | { readonly type: 'absent' }
  | { readonly type: 'locked' }
  | { readonly type: 'open'; readonly keys: StoredManagerKeys; readonly isSealed: boolean }

/** Where keys stand. */
export interface KeyPlace {
  readonly disk: Disk
  /** The state folder. */
  readonly directory: string
}

/** A new unlock key: 32 random bytes. */
export function makeUnlockKey(): Uint8Array {
  return makeRandomBytes(keyBytes)
}

/** The text that a user keeps in a password manager. */
export function formatUnlockKey(key: Uint8Array): string {
  return `${unlockKeyPrefix}${Buffer.from(key).toString('base64').replace(/=+$/, '')}`
}

/**
 * The bytes of an unlock key. Throws bad-request 'invalid key string', Swarm's words, for what has
 * not its form; a well-formed one of a wrong length is found out when it does not open anything.
 */
export function parseUnlockKey(text: string): Uint8Array {
  const body = text.startsWith(unlockKeyPrefix) ? text.slice(unlockKeyPrefix.length) : ''
  // Four characters are three bytes; one left over cannot be.
  if (!/^[A-Za-z0-9+/]+$/.test(body) || body.length % 4 === 1) {
    throw new CodedError('bad-request', 'invalid key string')
  }
  return new Uint8Array(Buffer.from(body, 'base64'))
}

/** New keys for a worker; or with those that it had when it asked to join. */
export function makeNodeKeys(madeAtMs: number, keys: KeyPair = makeExchangeKeys()): StoredNodeKeys {
  return { keys, madeAtMs, storageKey: makeRandomBytes(keyBytes) }
}

/** The worker's keys; undefined if there are none. Throws damaged-data. */
export async function loadNodeKeys(place: KeyPlace): Promise<StoredNodeKeys | undefined> {
  const path = `${place.directory}/${nodeKeyName}`
  const found = await loadState(place.disk, path)
  if (found.type === 'absent') return undefined
  if (found.type === 'sealed') throw badKeyFile(path, 'is sealed, and should never be')
  const { privateKey, madeAtMs, storageKey, next } = fieldsOf(found.value)
  const keys = exchangePair(privateKey, path)
  return {
    keys,
    madeAtMs: typeof madeAtMs === 'number' ? madeAtMs : undefined,
    // Files of before keys rotated have none: what they sealed was sealed under the key itself.
    storageKey: isKey(storageKey) ? storageKey : keys.privateKey,
    ...nextOf(next, path),
  }
}

/** Writes the worker's keys: the file is the old or the new one, whatever comes. Throws disk-full. */
export async function saveNodeKeys(place: KeyPlace, nodeKeys: StoredNodeKeys): Promise<void> {
  const { keys, madeAtMs, storageKey, next } = nodeKeys
  const value = { privateKey: keys.privateKey, madeAtMs, storageKey, next: plainNext(next) }
  await saveState(place.disk, `${place.directory}/${nodeKeyName}`, { value })
}

/** New keys for a manager to be. */
export function makeManagerKeys(clusterKey?: KeyPair): StoredManagerKeys {
  return { managerKey: makeExchangeKeys(), clusterKey, dataKeys: [makeDataKey()] }
}

/**
 * The manager's keys. Throws bad-request with Swarm's words if the file is sealed and the given key is
 * another; damaged-data if it is not what was written. A file that is not sealed opens with any key, or
 * none.
 */
export async function loadManagerKeys(
  place: KeyPlace,
  unlockKey?: Uint8Array,
): Promise<LoadedManagerKeys> {
  const path = `${place.directory}/${managerKeyName}`
  const found = await loadState(place.disk, path, unlockKey)
  if (found.type === 'absent') return found
  if (found.type === 'value') {
    return { type: 'open', keys: readManagerKeys(found.value, path), isSealed: found.isSealed }
  }
  if (unlockKey === undefined) return { type: 'locked' }
  throw new CodedError('bad-request', 'swarm could not be unlocked: invalid key provided')
}

/** Writes the manager's keys, sealed if there is an unlock key; as `saveNodeKeys`. */
export async function saveManagerKeys(
  place: KeyPlace,
  {
    keys,
    unlockKey,
  }: { readonly keys: StoredManagerKeys; readonly unlockKey: Uint8Array | undefined },
): Promise<void> {
  const { managerKey, next, hiddenKey, clusterKey, dataKeys } = keys
  const value = {
    managerKey: managerKey.privateKey,
    next: plainNext(next),
    hiddenKey: unlockKey === undefined ? undefined : hiddenKey,
    clusterKey: clusterKey?.privateKey,
    dataKeys: dataKeys.map((each) => each.key),
  }
  const path = `${place.directory}/${managerKeyName}`
  await saveState(place.disk, path, { value, key: unlockKey })
}

/** This node is no manager any more. */
export async function removeManagerKeys(place: KeyPlace): Promise<void> {
  await place.disk.remove(`${place.directory}/${managerKeyName}`)
  await place.disk.syncDirectory(place.directory)
}

/** With a new data key in front: step 1 of a change. */
export function addDataKey(keys: StoredManagerKeys): StoredManagerKeys {
  return { ...keys, dataKeys: [makeDataKey(), ...keys.dataKeys] }
}

/** Without the old data keys that nothing on the disk needs: step 3 of a change. */
export function dropDataKeys(
  keys: StoredManagerKeys,
  neededIds: readonly string[],
): StoredManagerKeys {
  const [first, ...older] = keys.dataKeys
  return { ...keys, dataKeys: [first, ...older.filter((each) => neededIds.includes(each.id))] }
}

function readManagerKeys(value: unknown, path: string): StoredManagerKeys {
  const { managerKey, next, hiddenKey, clusterKey, dataKeys } = fieldsOf(value)
  if (!Array.isArray(dataKeys) || !dataKeys.every(isKey))
    throw badKeyFile(path, 'has a bad data key')
  const [first, ...older] = dataKeys.map((key) => asDataKey(key))
  if (first === undefined) throw badKeyFile(path, 'has no data key')
  return {
    managerKey: exchangePair(managerKey, path),
    ...nextOf(next, path),
    ...(isKey(hiddenKey) ? { hiddenKey } : {}),
    clusterKey: clusterKey === undefined ? undefined : signingPair(clusterKey, path),
    dataKeys: [first, ...older],
  }
}

function fieldsOf(value: unknown): Record<string, unknown> {
  return (value ?? {}) as Record<string, unknown>
}

function plainNext(next: NextKey | undefined): object | undefined {
  if (next === undefined) return undefined
  return { privateKey: next.keys.privateKey, certificate: next.certificate }
}

function nextOf(value: unknown, path: string): { readonly next?: NextKey } {
  if (value === undefined || value === null) return {}
  const { privateKey, certificate } = fieldsOf(value)
  if (!(certificate instanceof Uint8Array))
    throw badKeyFile(path, 'has a key without a certificate')
  return { next: { keys: exchangePair(privateKey, path), certificate } }
}

function exchangePair(privateKey: unknown, path: string): KeyPair {
  if (!isKey(privateKey)) throw badKeyFile(path, 'has no node key')
  return { privateKey, publicKey: exchangePublicKey(privateKey) }
}

function signingPair(privateKey: unknown, path: string): KeyPair {
  if (!isKey(privateKey)) throw badKeyFile(path, 'has a bad cluster key')
  return { privateKey, publicKey: signingPublicKey(privateKey) }
}

function isKey(value: unknown): value is Uint8Array {
  return value instanceof Uint8Array && value.length === keyBytes
}

function badKeyFile(path: string, why: string): CodedError {
  const text = `${path} ${why}: restore the state folder from a backup, or join again as a new node`
  return new CodedError('damaged-data', text, { detail: { path } })
}
