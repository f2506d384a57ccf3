// Manager keys: in memory and on the disk, where they are sealed if the cluster locks its managers.
// Turning locking on or off, or rotating the unlock key, brings a new data key, under which all that lies
// on the disk is sealed anew: whoever has a copy of the keys from before opens nothing. A manager's own
// key that lay open is to be changed as soon as the keys are sealed (key-rotation.ts).

import { CodedError } from '../../core/base/error.ts'
import { isEqual, type KeyPair } from '../../net/secure/crypto.ts'
import type { DataKeys } from '../storage/data-key.ts'
import {
  addDataKey,
  dropDataKeys,
  type KeyPlace,
  loadManagerKeys,
  makeManagerKeys,
  type NextKey,
  removeManagerKeys,
  type StoredManagerKeys,
  saveManagerKeys,
} from '../storage/keystore.ts'
import type { RaftStorage } from '../storage/raft-storage.ts'
import { keysFor } from './node-keys.ts'

/** What the data keys seal. */
export interface SealedStorage extends Pick<RaftStorage, 'changeKey'> {
  readonly stats: () => Pick<ReturnType<RaftStorage['stats']>, 'keyIds'>
}

export class ManagerKeys {
  readonly #place: KeyPlace
  #keys: StoredManagerKeys | undefined
  /** What the file is sealed under now. */
  #unlockKey: Uint8Array | undefined
  /** Changes run one after the other. */
  #last: Promise<unknown> = Promise.resolve()

  private constructor(place: KeyPlace, keys: StoredManagerKeys | undefined) {
    this.#place = place
    this.#keys = keys
  }

  /** New keys for the first manager of a cluster, written down. Throws disk-full. */
  static async createFirst(
    place: KeyPlace,
    clusterKey: KeyPair,
    unlockKey: Uint8Array | undefined,
  ): Promise<ManagerKeys> {
    const made = makeManagerKeys(clusterKey)
    const hidden = unlockKey === undefined ? {} : { hiddenKey: made.managerKey.publicKey }
    const keys = new ManagerKeys(place, undefined)
    await keys.#save({ ...made, ...hidden }, unlockKey)
    return keys
  }

  /** Keys for a node that is to be a manager, written down; the cluster's come with its log. */
  static async make(place: KeyPlace, keys = makeManagerKeys()): Promise<ManagerKeys> {
    await saveManagerKeys(place, { keys, unlockKey: undefined })
    return new ManagerKeys(place, keys)
  }

  /** The keys of the folder, locked if they are sealed. Throws damaged-data. */
  static async load(place: KeyPlace): Promise<ManagerKeys> {
    const found = await loadManagerKeys(place)
    if (found.type === 'absent') {
      throw new CodedError(
        'damaged-data',
        `${place.directory}/manager.key is gone: restore it from a backup of the state folder, or uninstall and join again`,
      )
    }
    return new ManagerKeys(place, found.type === 'open' ? found.keys : undefined)
  }

  /** All of them, for a backup. Throws locked. */
  get keys(): StoredManagerKeys {
    return this.#open()
  }

  get isLocked(): boolean {
    return this.#keys === undefined
  }

  /** On the disk it opens with the unlock key only. */
  get isSealed(): boolean {
    return this.isLocked || this.#unlockKey !== undefined
  }

  get dataKeys(): DataKeys {
    return this.#open().dataKeys
  }

  /** What is, or soon will be, the manager's key. */
  get next(): NextKey | undefined {
    return this.#open().next
  }

  /** The manager's key that this certificate is for. */
  keysFor(certificate: Uint8Array): KeyPair {
    return keysFor(this.#open().managerKey, { next: this.next, certificate })
  }

  get managerKey(): KeyPair {
    return this.#open().managerKey
  }

  /** The keys are sealed, and the manager's key has been on a disk in clear: another one is due. */
  get isExposed(): boolean {
    const { managerKey, hiddenKey } = this.#open()
    const isHidden = hiddenKey !== undefined && isEqual(hiddenKey, managerKey.publicKey)
    return this.#unlockKey !== undefined && !isHidden
  }

  /**
   * Writes down the next key of this manager. One that is there already may have lain open, and may be the
   * one that the cluster has recorded by now: it is not given up, but followed by another. Throws disk-full.
   */
  saveNext(next: NextKey): Promise<void> {
    return this.#put((keys) => {
      const { publicKey } = next.keys
      const isNew = keys.next === undefined || !isEqual(keys.next.keys.publicKey, publicKey)
      return { ...keys, next, ...(isNew ? { hiddenKey: publicKey } : {}) }
    })
  }

  /** The next key is the one in use from here on; the one before it is gone. */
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

  /** On the disk first, then in use. Throws disk-full. */
  async #save(keys: StoredManagerKeys, unlockKey: Uint8Array | undefined): Promise<void> {
    await saveManagerKeys(this.#place, { keys, unlockKey })
    const { hiddenKey: _open, ...rest } = keys
    this.#keys = unlockKey === undefined ? rest : keys
    this.#unlockKey = unlockKey
  }

  /** Removes them: this node is no manager any more. */
  async remove(): Promise<void> {
    // Not before what is being written has been.
    await this.#last
    await removeManagerKeys(this.#place)
  }

  /** Opens the keys. Throws bad-request in Swarm's words for a wrong key. */
  async unlock(key: Uint8Array): Promise<void> {
    const found = await loadManagerKeys(this.#place, key)
    if (found.type !== 'open') {
      throw new CodedError('bad-request', 'swarm could not be unlocked: invalid key provided')
    }
    this.#keys = found.keys
    this.#unlockKey = found.isSealed ? key : undefined
  }

  /** Seals the keys as the cluster wants it; resolves with whether that was a change. Throws disk-full. */
  followLock(wanted: () => Uint8Array | undefined): Promise<boolean> {
    return this.#inTurn(async () => {
      const unlockKey = wanted()
      const isSame =
        unlockKey === undefined
          ? this.#unlockKey === undefined
          : this.#unlockKey !== undefined && isEqual(unlockKey, this.#unlockKey)
      if (isSame) return false
      // Also what was sealed lies open to who has the old unlock key.
      const { hiddenKey: _open, ...keys } = addDataKey(this.#open())
      await this.#save(keys, unlockKey)
      return true
    })
  }

  /**
   * Seals log and snapshots with the newest data key, and forgets those that nothing needs any more. Goes on
   * where a crash came between. Throws disk-full.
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
