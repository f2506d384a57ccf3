// Stores a node's keys in two files, one for each role.
//
//   node.key      The worker's X25519 key, and the key that encrypts the worker's data. This file
//                 is never encrypted, so that a locked node still runs its tasks, networks and
//                 published ports, even after a reboot.
//   manager.key   The manager's X25519 key, the data keys of the Raft log and the cluster's
//                 signing key. It has mode 0600. With autolock, it is encrypted (nacl.secretbox)
//                 with the unlock key, which is not stored unencrypted on this disk.
//
// The unlock key has Swarm's format, SWMKEY-1-<32 bytes, base64 without padding>, and the related
// errors use Swarm's texts.
//
// A data key is rotated in three steps, so that a crash between them does no harm:
//
//   1. Write the key file with the new key in front of the old one.
//   2. Re-encrypt the log with the new key (RaftStorage.changeKey).
//   3. Once neither the log nor a snapshot needs the old key, write the key file without it.
//
// A node's own keys are rotated in a similar way (agent/keys/key-rotation.ts). The file holds both
// keys until the cluster has accepted the new one.
//
// A key that was once written unencrypted may remain recoverable from old flash pages or volume
// snapshots. Enabling autolock therefore also rotates the data keys and the manager key.
// `hiddenKey` records whether the manager key has been rotated since then.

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

/**
 * The key that will replace the current key, together with the certificate that the cluster has
 * issued for the new key.
 */
export interface NextKey {
  readonly keys: KeyPair
  /** The encoded and signed certificate. */
  readonly certificate: Uint8Array
}

/** The keys of a worker. */
export interface StoredNodeKeys {
  /** The worker's static X25519 key for the Noise handshake. */
  readonly keys: KeyPair
  /** The time at which the keys were created, by this node's clock. It is undefined if unknown. */
  readonly madeAtMs: number | undefined
  /** The 32-byte key that encrypts the worker's data on disk. It never changes. */
  readonly storageKey: Uint8Array
  readonly next?: NextKey
}

/** The keys of a manager. */
export interface StoredManagerKeys {
  /** The manager's static X25519 key for the Noise handshake. */
  readonly managerKey: KeyPair
  readonly next?: NextKey
  /**
   * The public key of the newest manager key pair that has never been written to disk unencrypted.
   */
  readonly hiddenKey?: Uint8Array
  /**
   * The Ed25519 key that signs member tables. It is undefined until this manager has received the
   * key, either in the initial Raft log or from a leader.
   */
  readonly clusterKey: KeyPair | undefined
  /** The data keys, newest first. */
  readonly dataKeys: DataKeys
}

/** The result of loading the manager key file. */
export type LoadedManagerKeys =
  | { readonly type: 'absent' }
  | { readonly type: 'locked' }
  | { readonly type: 'open'; readonly keys: StoredManagerKeys; readonly isSealed: boolean }

/** The location of the key files. */
export interface KeyLocation {
  readonly disk: Disk
  /** The state directory. */
  readonly directory: string
}

/** Generates an unlock key of 32 random bytes. */
export function makeUnlockKey(): Uint8Array {
  return makeRandomBytes(keyBytes)
}

/** Formats an unlock key as the text that the user stores. */
export function formatUnlockKey(key: Uint8Array): string {
  return `${unlockKeyPrefix}${Buffer.from(key).toString('base64').replace(/=+$/, '')}`
}

/**
 * Parses an unlock key. Throws `bad-request` with Swarm's text if it is malformed. A well-formed
 * key of the wrong length is detected later, when decryption fails.
 */
export function parseUnlockKey(text: string): Uint8Array {
  const body = text.startsWith(unlockKeyPrefix) ? text.slice(unlockKeyPrefix.length) : ''
  // Four base64 characters encode three bytes, so a single leftover character is invalid.
  if (!/^[A-Za-z0-9+/]+$/.test(body) || body.length % 4 === 1) {
    throw new CodedError('bad-request', 'invalid key string')
  }
  return new Uint8Array(Buffer.from(body, 'base64'))
}

/**
 * Creates the keys of a worker. Pass `keys` to reuse the key pair with which the node asked to
 * join.
 */
export function makeNodeKeys(madeAtMs: number, keys: KeyPair = makeExchangeKeys()): StoredNodeKeys {
  return { keys, madeAtMs, storageKey: makeRandomBytes(keyBytes) }
}

/** Loads the worker's keys, or returns undefined if there are none. Throws `damaged-data`. */
export async function loadNodeKeys(place: KeyLocation): Promise<StoredNodeKeys | undefined> {
  const path = `${place.directory}/${nodeKeyName}`
  const found = await loadState(place.disk, path)
  if (found.type === 'absent') return undefined
  if (found.type === 'sealed')
    throw badKeyFile(path, 'is encrypted, but this file must never be encrypted')
  const { privateKey, madeAtMs, storageKey, next } = fieldsOf(found.value)
  const keys = exchangePair(privateKey, path)
  return {
    keys,
    madeAtMs: typeof madeAtMs === 'number' ? madeAtMs : undefined,
    // Files that were written before Skep supported key rotation have no storage key. The worker's
    // data was then encrypted with the private key itself.
    storageKey: isKey(storageKey) ? storageKey : keys.privateKey,
    ...nextOf(next, path),
  }
}

/** Saves the worker's keys atomically. Throws `disk-full`. */
export async function saveNodeKeys(place: KeyLocation, nodeKeys: StoredNodeKeys): Promise<void> {
  const { keys, madeAtMs, storageKey, next } = nodeKeys
  const value = { privateKey: keys.privateKey, madeAtMs, storageKey, next: plainNext(next) }
  await saveState(place.disk, `${place.directory}/${nodeKeyName}`, { value })
}

/** Generates the keys for a new manager. */
export function makeManagerKeys(clusterKey?: KeyPair): StoredManagerKeys {
  return { managerKey: makeExchangeKeys(), clusterKey, dataKeys: [makeDataKey()] }
}

/**
 * Loads the manager's keys. Throws `bad-request` with Swarm's text if the unlock key is wrong, and
 * `damaged-data` if the file is invalid. The unlock key is ignored if the file is not encrypted.
 */
export async function loadManagerKeys(
  place: KeyLocation,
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

/** Saves the manager's keys atomically, encrypted if an unlock key is given. Throws `disk-full`. */
export async function saveManagerKeys(
  place: KeyLocation,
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

/** Removes the manager key file when this node stops being a manager. */
export async function removeManagerKeys(place: KeyLocation): Promise<void> {
  await place.disk.remove(`${place.directory}/${managerKeyName}`)
  await place.disk.syncDirectory(place.directory)
}

/**
 * Returns the keys with a new data key at the front of the list. This is the first step of rotating
 * the data key.
 */
export function addDataKey(keys: StoredManagerKeys): StoredManagerKeys {
  return { ...keys, dataKeys: [makeDataKey(), ...keys.dataKeys] }
}

/**
 * Returns the keys without the old data keys that no stored data needs. This is the last step of
 * rotating the data key.
 */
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
  const text = `${path} ${why}; restore the state directory from a backup, or join the cluster again as a new node`
  return new CodedError('damaged-data', text, { detail: { path, reason: `it ${why}` } })
}
