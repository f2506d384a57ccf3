// Decides when this manager takes a snapshot of the store. It also holds back committed entries
// while a snapshot from the leader is being read.

import { defaultClusterSpec } from '../object/defaults.ts'
import type { ClusterObject } from '../object/object.ts'
import type { Entry, Snapshot, SnapshotHead } from '../raft/types.ts'
import type { ManagerContext } from './manager-context.ts'

/** The number of retained entries is limited because they are also kept in memory. */
const entriesKeptMax = 100_000
/**
 * A store with more objects than this is considered large, because its snapshot takes at least a
 * tenth of a second.
 */
const smallObjectsMax = 10_000
/** A store has stopped growing if it has not reached a new maximum size for this long. */
const growthPauseMs = 5_000

interface Stored {
  readonly index: number
  readonly objects: readonly ClusterObject[]
}

export class Snapshots {
  readonly #context: ManagerContext
  /** The index of the newest snapshot. */
  #index: number
  /** The number of objects in the last snapshot that was taken or read. */
  #objectsCount: number
  #isBeingTaken = false
  /** After a failed snapshot, the next attempt waits until this index. */
  #indexMin = 0
  /**
   * While a snapshot is postponed, the store's highest object count and the time at which it was
   * reached.
   */
  #peak: { readonly objectsCount: number; readonly atMs: number } | undefined
  /**
   * The leader's snapshot that is being read, and the later entries that were committed during the
   * read.
   */
  #restoring: { readonly snapshot: Snapshot; readonly entries: Entry[] } | undefined

  /** The second parameter is the snapshot from which this manager starts. */
  constructor(context: ManagerContext, { index, objects }: Stored = { index: 0, objects: [] }) {
    this.#context = context
    this.#index = index
    this.#objectsCount = objects.length
  }

  /** Returns all committed objects and the matching snapshot header. */
  copy(): { readonly head: SnapshotHead; readonly objects: readonly ClusterObject[] } {
    const { raft, store } = this.#context
    return { head: raft.snapshotHead(store.appliedIndex), objects: store.dump() }
  }

  /** Requests a snapshot if enough entries have been applied since the last one. */
  takeIfDue(nowMs: number): void {
    const index = this.#context.store.appliedIndex
    if (this.#isBeingTaken || index < this.#indexMin) return
    if (index - this.#index < this.#interval || this.#isPostponed(nowMs)) return
    this.#peak = undefined
    this.#isBeingTaken = true
    const { head, objects } = this.copy()
    this.#objectsCount = objects.length
    this.#context.emit({ type: 'takeSnapshot', head, objects })
  }

  /**
   * Checks whether a postponed snapshot is due. This method needs no timer, because it is called
   * often enough on heartbeats and Raft ticks.
   */
  takeIfPostponed(nowMs: number): void {
    if (this.#peak !== undefined) this.takeIfDue(nowMs)
  }

  saved(snapshot: Snapshot): void {
    this.#isBeingTaken = false
    this.#index = Math.max(this.#index, snapshot.index)
  }

  failed(): void {
    this.#isBeingTaken = false
    this.#indexMin = this.#context.store.appliedIndex + Math.ceil(this.#interval / 10)
  }

  /** Requests that this snapshot be read, so that it can replace the store. */
  read(snapshot: Snapshot): void {
    this.#peak = undefined
    this.#restoring = { snapshot, entries: [] }
    this.#context.emit({ type: 'readSnapshot', snapshot })
  }

  /** Holds back committed entries while a snapshot is being read. Returns true if it did so. */
  holdBack(entries: readonly Entry[]): boolean {
    this.#restoring?.entries.push(...entries)
    return this.#restoring !== undefined
  }

  /**
   * Completes a snapshot read, and returns its index and the entries to apply after it. Returns
   * undefined if a newer snapshot has arrived in the meantime.
   */
  finishRead(
    snapshotId: string,
    objectsCount: number,
  ): { readonly index: number; readonly entries: readonly Entry[] } | undefined {
    if (this.#restoring?.snapshot.id !== snapshotId) return undefined
    const { snapshot, entries } = this.#restoring
    this.#restoring = undefined
    this.#index = snapshot.index
    this.#objectsCount = objectsCount
    return { index: snapshot.index, entries }
  }

  /**
   * The number of entries to keep after a snapshot for slow followers. The value comes from the
   * cluster's settings and is capped. If the setting has Swarm's default value, the result is 0,
   * which lets Raft decide.
   */
  get entriesKept(): number {
    const usual = defaultClusterSpec.raft.logEntriesForSlowFollowers
    const asked = this.#context.store.committed.cluster()?.spec.raft.logEntriesForSlowFollowers
    return asked === usual ? 0 : Math.min(asked ?? 0, entriesKeptMax)
  }

  /**
   * Reports whether to postpone a snapshot because a large store is still growing. Most new entries
   * then create objects that a snapshot would have to contain too. A snapshot would therefore save
   * little space, and would add work while the managers are busiest. The delay ends when the log
   * has as many new entries as the store has objects.
   */
  #isPostponed(nowMs: number): boolean {
    const { objectsCount, appliedIndex } = this.#context.store
    if (objectsCount <= smallObjectsMax || appliedIndex - this.#index >= objectsCount) return false
    const isLarger = objectsCount > (this.#peak?.objectsCount ?? this.#objectsCount)
    if (isLarger) this.#peak = { objectsCount, atMs: nowMs }
    return this.#peak !== undefined && nowMs - this.#peak.atMs < growthPauseMs
  }

  /**
   * The number of entries between snapshots. The cost of a snapshot grows with the number of
   * objects, so the interval is never smaller than that number.
   */
  get #interval(): number {
    const cluster = this.#context.store.committed.cluster()
    return Math.max(cluster?.spec.raft.snapshotInterval ?? 10_000, this.#objectsCount)
  }
}
