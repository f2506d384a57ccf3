// Node keys: those of the worker, in memory and on the disk. While a key is being changed there are
// two; which of them is in use is said by the certificate that node.state holds, so that the change
// from one to the other is the writing of that one file.

import { CodedError } from '../../core/base/error.ts'
import { keyInCertificate } from '../../net/secure/certificate.ts'
import { isEqual, type KeyPair } from '../../net/secure/crypto.ts'
import {
  type KeyPlace,
  loadNodeKeys,
  makeNodeKeys,
  type NextKey,
  type StoredNodeKeys,
  saveNodeKeys,
} from '../storage/keystore.ts'

export class NodeKeys {
  readonly #place: KeyPlace
  #stored: StoredNodeKeys

  private constructor(place: KeyPlace, stored: StoredNodeKeys) {
    this.#place = place
    this.#stored = stored
  }

  /** New keys, written down; with those keys that the node has asked to join with. */
  static async make(
    place: KeyPlace,
    { nowMs, keys }: { readonly nowMs: number; readonly keys?: KeyPair },
  ): Promise<NodeKeys> {
    const stored = makeNodeKeys(nowMs, keys)
    await saveNodeKeys(place, stored)
    return new NodeKeys(place, stored)
  }

  /** The keys of the folder. Throws damaged-data. */
  static async load(place: KeyPlace): Promise<NodeKeys> {
    const stored = await loadNodeKeys(place)
    if (stored !== undefined) return new NodeKeys(place, stored)
    throw new CodedError(
      'damaged-data',
      `${place.directory}/node.key is gone: restore it from a backup of the state folder, or uninstall and join again`,
    )
  }

  /** All of them, for a backup. */
  get keys(): StoredNodeKeys {
    return this.#stored
  }

  get storageKey(): Uint8Array {
    return this.#stored.storageKey
  }

  get madeAtMs(): number | undefined {
    return this.#stored.madeAtMs
  }

  /** The worker's key, but for one that is being changed. */
  get inUse(): KeyPair {
    return this.#stored.keys
  }

  /** What is, or soon will be, the worker's key. */
  get next(): NextKey | undefined {
    return this.#stored.next
  }

  /** The worker's key that this certificate is for. */
  keysFor(certificate: Uint8Array): KeyPair {
    return keysFor(this.#stored.keys, { next: this.next, certificate })
  }

  /** Writes down the next key of this worker. Throws disk-full. */
  async saveNext(next: NextKey): Promise<void> {
    const stored = { ...this.#stored, next }
    await saveNodeKeys(this.#place, stored)
    this.#stored = stored
  }

  /** The next key is the one in use from here on; the one before it is gone. Throws disk-full. */
  async useNext(madeAtMs: number): Promise<void> {
    const { next, ...rest } = this.#stored
    if (next === undefined) return
    const stored = { ...rest, keys: next.keys, madeAtMs }
    await saveNodeKeys(this.#place, stored)
    this.#stored = stored
  }
}

/** The next key if the certificate is for that one. */
export function keysFor(
  keys: KeyPair,
  of: { readonly next: NextKey | undefined; readonly certificate: Uint8Array },
): KeyPair {
  const { next, certificate } = of
  if (next === undefined) return keys
  return isEqual(keyInCertificate(certificate), next.keys.publicKey) ? next.keys : keys
}
