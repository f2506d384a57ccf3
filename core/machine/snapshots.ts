// Decides when this manager takes a snapshot of the store. It also holds back committed entries
// while a snapshot from the leader is being read.

import { defaultClusterSpec } from '../object/defaults.ts'
import type { ClusterObject } from '../object/object.ts'
import type { Entry, Snapshot, SnapshotHead } from '../raft/types.ts'
import type { ManagerContext } from './manager-context.ts'

/**
 * The maximum number of log entries to keep after a snapshot. The limit is needed because these
 * entries are also kept in memory.
 */
const entriesKeptMax = 100_000
/**
 * Log entries stay in memory until a snapshot replaces them. A snapshot is therefore also due when
 * the new entries reach this size, and are `logGrowthMax` times as large as the last snapshot.
 */
const logBytesMin = 1024 * 1024
const logGrowthMax = 4
/**
 * A store with more objects than this is considered large, because its snapshot takes at least a
 * tenth of a second.
 */
const smallObjectsMax = 10_000
/**
 * The store is considered to have stopped growing if it has not reached a new maximum size for this
 * long.
 */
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
  /** The size of the entries that were applied since the last snapshot was started or read. */
  #logBytes = 0
  #isBeingTaken = false
  /**
   * After a snapshot has failed, no new attempt is made until the log has been applied up to this
   * index.
   */
  #indexMin = 0
  /**
   * While a snapshot is postponed, this field holds the highest number of objects that the store
   * has had, and the time at which that number was reached.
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
  takeIfDue(nowMs: number, applied: readonly Entry[] = []): void {
    for (const entry of applied) this.#logBytes += entry.sizeBytes
    const index = this.#context.store.appliedIndex
    if (this.#isBeingTaken || index < this.#indexMin) return
    if (index - this.#index < this.#interval && !this.#isLogLarge) return
    if (this.#isPostponed(nowMs)) return
    this.#peak = undefined
    this.#logBytes = 0
    this.#isBeingTaken = true
    const { head, objects } = this.copy()
    this.#objectsCount = objects.length
    this.#context.emit({ type: 'takeSnapshot', head, objects })
  }

  /**
   * Checks whether it is time to take a postponed snapshot. No timer is needed, because heartbeats
   * and Raft ticks already trigger this method often enough.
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

  /**
   * If a snapshot is being read, queues these committed entries so that they are applied later.
   * Returns true if the entries were queued.
   */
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
    this.#logBytes = 0
    this.#objectsCount = objectsCount
    return { index: snapshot.index, entries }
  }

  /**
   * The number of log entries to keep after a snapshot, so that slow followers can catch up. The
   * value comes from the cluster's settings and has an upper limit. If the setting has Swarm's
   * default value, the result is 0, and Raft then uses its own default.
   */
  get entriesKept(): number {
    const usual = defaultClusterSpec.raft.logEntriesForSlowFollowers
    const asked = this.#context.store.committed.cluster()?.spec.raft.logEntriesForSlowFollowers
    return asked === usual ? 0 : Math.min(asked ?? 0, entriesKeptMax)
  }

  /**
   * Reports whether to postpone a snapshot because a large store is still growing. During such
   * growth, most log entries create new objects, so a snapshot would be almost as large as the
   * entries that it replaces. A snapshot would also add work while the managers are busiest. The
   * postponement ends at the latest when the number of new log entries reaches the number of
   * objects in the store.
   */
  #isPostponed(nowMs: number): boolean {
    const { objectsCount, appliedIndex } = this.#context.store
    if (objectsCount <= smallObjectsMax || appliedIndex - this.#index >= objectsCount) return false
    const isLarger = objectsCount > (this.#peak?.objectsCount ?? this.#objectsCount)
    if (isLarger) this.#peak = { objectsCount, atMs: nowMs }
    return this.#peak !== undefined && nowMs - this.#peak.atMs < growthPauseMs
  }

  /** The size of the log is ignored if the operator has chosen a snapshot interval. */
  get #isLogLarge(): boolean {
    if (this.#logBytes < logBytesMin) return false
    const { raft, store } = this.#context
    const interval = store.committed.cluster()?.spec.raft.snapshotInterval
    if (interval !== defaultClusterSpec.raft.snapshotInterval) return false
    return this.#logBytes >= logGrowthMax * (raft.snapshot?.sizeBytes ?? 0)
  }

  /**
   * The number of log entries between snapshots. The interval is at least the number of objects,
   * because a larger snapshot costs more and should be taken less often.
   */
  get #interval(): number {
    const cluster = this.#context.store.committed.cluster()
    return Math.max(cluster?.spec.raft.snapshotInterval ?? 10_000, this.#objectsCount)
  }
}
