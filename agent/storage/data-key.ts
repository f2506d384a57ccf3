// Data keys encrypt log records and snapshots. Each key has a short ID that is derived from it. The
// ID is stored unencrypted next to the encrypted data. After a key rotation, the IDs show which key to
// use and which keys are no longer needed.

import { CodedError } from '../../core/base/error.ts'
import { keyBytes, makeRandomBytes, sha256 } from '../../net/secure/crypto.ts'

/** A data key. `id` is 16 hex digits of the key's hash and reveals nothing about the key. */
export interface DataKey {
  readonly id: string
  readonly key: Uint8Array
}

/**
 * A non-empty list of data keys, newest first. The first key encrypts, and all keys can decrypt.
 */
export type DataKeys = readonly [DataKey, ...DataKey[]]

/** Generates a random data key. */
export function makeDataKey(): DataKey {
  return asDataKey(makeRandomBytes(keyBytes))
}

/** Returns the data key for 32 bytes of key material. */
export function asDataKey(key: Uint8Array): DataKey {
  return { id: Buffer.from(sha256(key)).toString('hex', 0, 8), key }
}

/**
 * Returns the key with which the file at `path` was encrypted. Throws `damaged-data` if that key is
 * not in the list.
 */
export function findDataKey(keys: DataKeys, sealedBy: { id: string; path: string }): DataKey {
  const found = keys.find((key) => key.id === sealedBy.id)
  if (found !== undefined) return found
  const known = keys.map((key) => key.id).join(', ')
  throw new CodedError(
    'damaged-data',
    `${sealedBy.path}: encrypted with data key ${sealedBy.id}, but the key file holds ${known}; ` +
      'restore manager.key and raft/ from the same backup, or join the cluster again',
    { detail: { path: sealedBy.path, keyId: sealedBy.id, hasOwnRemedy: true } },
  )
}
