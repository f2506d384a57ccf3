// Holds the worker's keys in memory and on disk. During a rotation there are two keys. The
// certificate in node.state determines which key is in use, so writing that one file switches keys
// atomically.

import { CodedError } from '../../core/base/error.ts'
import { keyInCertificate } from '../../net/secure/certificate.ts'
import { isEqual, type KeyPair } from '../../net/secure/crypto.ts'
import {
  type KeyLocation,
  loadNodeKeys,
  makeNodeKeys,
  type NextKey,
  type StoredNodeKeys,
  saveNodeKeys,
} from '../storage/keystore.ts'

export class NodeKeys {
  readonly #place: KeyLocation
  #stored: StoredNodeKeys

  private constructor(place: KeyLocation, stored: StoredNodeKeys) {
    this.#place = place
    this.#stored = stored
  }

  /**
   * Generates and saves new keys. Pass `keys` to keep the key pair that the node used in its join
   * request.
   */
  static async make(
    place: KeyLocation,
    { nowMs, keys }: { readonly nowMs: number; readonly keys?: KeyPair },
  ): Promise<NodeKeys> {
    const stored = makeNodeKeys(nowMs, keys)
    await saveNodeKeys(place, stored)
    return new NodeKeys(place, stored)
  }

  /** Loads the keys from the state directory. Throws `damaged-data`. */
  static async load(place: KeyLocation): Promise<NodeKeys> {
    const stored = await loadNodeKeys(place)
    if (stored !== undefined) return new NodeKeys(place, stored)
    throw new CodedError(
      'damaged-data',
      `${place.directory}/node.key is missing: restore it from a backup of the state directory; if there is no backup, uninstall the agent, which erases its state, and join again`,
    )
  }

  /** All keys, for a backup. */
  get keys(): StoredNodeKeys {
    return this.#stored
  }

  get storageKey(): Uint8Array {
    return this.#stored.storageKey
  }

  get madeAtMs(): number | undefined {
    return this.#stored.madeAtMs
  }

  /** The worker's current key. During a rotation, use `keysFor` instead. */
  get inUse(): KeyPair {
    return this.#stored.keys
  }

  /** The new worker key while a rotation is in progress. */
  get next(): NextKey | undefined {
    return this.#stored.next
  }

  /** Returns the worker key pair that matches the certificate. */
  keysFor(certificate: Uint8Array): KeyPair {
    return keysFor(this.#stored.keys, { next: this.next, certificate })
  }

  /** Saves the worker's next key. Throws `disk-full`. */
  async saveNext(next: NextKey): Promise<void> {
    const stored = { ...this.#stored, next }
    await saveNodeKeys(this.#place, stored)
    this.#stored = stored
  }

  /** Makes the next key the current key and erases the old key. Throws `disk-full`. */
  async useNext(madeAtMs: number): Promise<void> {
    const { next, ...rest } = this.#stored
    if (next === undefined) return
    const stored = { ...rest, keys: next.keys, madeAtMs }
    await saveNodeKeys(this.#place, stored)
    this.#stored = stored
  }
}

/**
 * Returns the next key pair if the certificate is for that key, and the current key pair otherwise.
 */
export function keysFor(
  keys: KeyPair,
  of: { readonly next: NextKey | undefined; readonly certificate: Uint8Array },
): KeyPair {
  const { next, certificate } = of
  if (next === undefined) return keys
  return isEqual(keyInCertificate(certificate), next.keys.publicKey) ? next.keys : keys
}
