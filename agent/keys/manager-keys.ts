// Holds a manager's keys in memory and on disk. With autolock, the key file is encrypted with the
// unlock key.
//
// Enabling or disabling autolock, or rotating the unlock key, creates a new data key and
// re-encrypts the stored data, so that earlier copies of the keys become useless. A manager key
// that was stored unencrypted is rotated as soon as autolock is enabled (key-rotation.ts).

import { CodedError } from '../../core/base/error.ts'
import { isEqual, type KeyPair } from '../../net/secure/crypto.ts'
import type { DataKeys } from '../storage/data-key.ts'
import {
  addDataKey,
  dropDataKeys,
  type KeyLocation,
  loadManagerKeys,
  makeManagerKeys,
  type NextKey,
  removeManagerKeys,
  type StoredManagerKeys,
  saveManagerKeys,
} from '../storage/keystore.ts'
import type { RaftStorage } from '../storage/raft-storage.ts'
import { keysFor } from './node-keys.ts'

/** The Raft storage, which is encrypted with the data keys. */
export interface SealedStorage extends Pick<RaftStorage, 'changeKey'> {
  readonly stats: () => Pick<ReturnType<RaftStorage['stats']>, 'keyIds'>
}

export class ManagerKeys {
  readonly #place: KeyLocation
  #keys: StoredManagerKeys | undefined
  /** The unlock key with which the file is currently encrypted. */
  #unlockKey: Uint8Array | undefined
  /** The last queued change. Changes run one at a time. */
  #last: Promise<unknown> = Promise.resolve()

  private constructor(place: KeyLocation, keys: StoredManagerKeys | undefined) {
    this.#place = place
    this.#keys = keys
  }

  /** Generates and saves keys for the first manager of a cluster. Throws `disk-full`. */
  static async createFirst(
    place: KeyLocation,
    clusterKey: KeyPair,
    unlockKey: Uint8Array | undefined,
  ): Promise<ManagerKeys> {
    const made = makeManagerKeys(clusterKey)
    const hidden = unlockKey === undefined ? {} : { hiddenKey: made.managerKey.publicKey }
    const keys = new ManagerKeys(place, undefined)
    await keys.#save({ ...made, ...hidden }, unlockKey)
    return keys
  }

  /**
   * Saves keys for a node that is becoming a manager. The cluster's signing key arrives later with
   * the Raft log.
   */
  static async make(place: KeyLocation, keys = makeManagerKeys()): Promise<ManagerKeys> {
    await saveManagerKeys(place, { keys, unlockKey: undefined })
    return new ManagerKeys(place, keys)
  }

  /** Loads the keys from the state directory. Encrypted keys stay locked. Throws `damaged-data`. */
  static async load(place: KeyLocation): Promise<ManagerKeys> {
    const found = await loadManagerKeys(place)
    if (found.type === 'absent') {
      throw new CodedError(
        'damaged-data',
        `${place.directory}/manager.key is missing: restore it from a backup of the state directory; if there is no backup, uninstall the agent, which erases its state, and join again`,
        { detail: { reason: 'it is missing' } },
      )
    }
    return new ManagerKeys(place, found.type === 'open' ? found.keys : undefined)
  }

  /** All keys, for a backup. Throws an error with the code `locked`. */
  get keys(): StoredManagerKeys {
    return this.#open()
  }

  get isLocked(): boolean {
    return this.#keys === undefined
  }

  /** Whether the key file is encrypted with the unlock key. */
  get isSealed(): boolean {
    return this.isLocked || this.#unlockKey !== undefined
  }

  /** The key that unlocks the key file, if autolock is enabled and the manager is unlocked. */
  get unlockKey(): Uint8Array | undefined {
    return this.#unlockKey
  }

  get dataKeys(): DataKeys {
    return this.#open().dataKeys
  }

  /** The new manager key while a rotation is in progress. */
  get next(): NextKey | undefined {
    return this.#open().next
  }

  /** Returns the manager key pair that matches the certificate. */
  keysFor(certificate: Uint8Array): KeyPair {
    return keysFor(this.#open().managerKey, { next: this.next, certificate })
  }

  get managerKey(): KeyPair {
    return this.#open().managerKey
  }

  /**
   * Whether autolock is enabled but the manager key was once stored unencrypted. Such a key must be
   * rotated.
   */
  get isExposed(): boolean {
    const { managerKey, hiddenKey } = this.#open()
    const isHidden = hiddenKey !== undefined && isEqual(hiddenKey, managerKey.publicKey)
    return this.#unlockKey !== undefined && !isHidden
  }

  /**
   * Saves the new manager key of a key rotation. If a new key was saved earlier, the caller passes
   * that key again, because the cluster may already have recorded it. If that key was once stored
   * unencrypted, it still counts as exposed, and a second rotation replaces it. Throws `disk-full`.
   */
  saveNext(next: NextKey): Promise<void> {
    return this.#put((keys) => {
      const { publicKey } = next.keys
      const isNew = keys.next === undefined || !isEqual(keys.next.keys.publicKey, publicKey)
      return { ...keys, next, ...(isNew ? { hiddenKey: publicKey } : {}) }
    })
  }

  /** Makes the next key the current key and erases the old key. */
  useNext(): Promise<void> {
    return this.#put(({ next, ...keys }) =>
      next === undefined ? keys : { ...keys, managerKey: next.keys },
    )
  }

  #put(change: (keys: StoredManagerKeys) => StoredManagerKeys): Promise<void> {
    return this.#inTurn(() => this.#save(change(this.#open()), this.#unlockKey))
  }

  #inTurn<T>(act: () => Promise<T>): Promise<T> {
    const done = this.#last.then(act)
    this.#last = done.catch(() => undefined)
    return done
  }

  /** Writes the keys to disk, and then starts to use them. Throws `disk-full`. */
  async #save(keys: StoredManagerKeys, unlockKey: Uint8Array | undefined): Promise<void> {
    await saveManagerKeys(this.#place, { keys, unlockKey })
    const { hiddenKey: _open, ...rest } = keys
    this.#keys = unlockKey === undefined ? rest : keys
    this.#unlockKey = unlockKey
  }

  /** Removes the key file when this node stops being a manager. */
  async remove(): Promise<void> {
    // Wait for pending writes first.
    await this.#last
    await removeManagerKeys(this.#place)
  }

  /** Decrypts the keys. Throws `bad-request` with Swarm's message if the unlock key is wrong. */
  async unlock(key: Uint8Array): Promise<void> {
    const found = await loadManagerKeys(this.#place, key)
    if (found.type !== 'open') {
      throw new CodedError('bad-request', 'swarm could not be unlocked: invalid key provided')
    }
    this.#keys = found.keys
    this.#unlockKey = found.isSealed ? key : undefined
  }

  /**
   * Rewrites the key file to match the cluster's autolock setting, and reports whether anything
   * changed. Throws `disk-full`.
   */
  followLock(wanted: () => Uint8Array | undefined): Promise<boolean> {
    return this.#inTurn(async () => {
      const unlockKey = wanted()
      const isSame =
        unlockKey === undefined
          ? this.#unlockKey === undefined
          : this.#unlockKey !== undefined && isEqual(unlockKey, this.#unlockKey)
      if (isSame) return false
      // After the unlock key changes, the manager key counts as exposed, even if it was always
      // stored encrypted. The old unlock key can still decrypt earlier copies of the key file.
      const { hiddenKey: _open, ...keys } = addDataKey(this.#open())
      await this.#save(keys, unlockKey)
      return true
    })
  }

  /**
   * Re-encrypts the log and snapshots with the newest data key, and drops data keys that are no
   * longer needed. It resumes work that a crash interrupted. Throws `disk-full`.
   */
  sealData(storage: SealedStorage): Promise<void> {
    return this.#inTurn(async () => {
      const before = this.#open()
      if (before.dataKeys.length === 1) return
      await storage.changeKey(before.dataKeys)
      const keys = dropDataKeys(before, storage.stats().keyIds)
      if (keys.dataKeys.length < before.dataKeys.length) await this.#save(keys, this.#unlockKey)
    })
  }

  #open(): StoredManagerKeys {
    if (this.#keys === undefined) throw new CodedError('locked', 'the manager is locked')
    return this.#keys
  }
}
