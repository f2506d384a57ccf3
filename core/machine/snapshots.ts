// Snapshots of the store: when this manager takes one, and what is committed while one that its leader
// has sent is being read.

import { defaultClusterSpec } from '../object/defaults.ts'
import type { ClusterObject } from '../object/object.ts'
import type { Entry, Snapshot, SnapshotHead } from '../raft/types.ts'
import type { ManagerContext } from './manager-context.ts'

/** They are in memory, too. */
const entriesKeptMax = 100_000
/** A store of more objects is large: its snapshot takes a tenth of a second and more. */
const smallObjectsMax = 10_000
/** A store that has not been larger for so long has stopped growing. */
const growthPauseMs = 5_000

interface Stored {
  readonly index: number
  readonly objects: readonly ClusterObject[]
}

export class Snapshots {
  readonly #context: ManagerContext
  /** Index of the newest one. */
  #index: number
  /** Objects in the last one that was taken or read here. */
  #objectsCount: number
  #isBeingTaken = false
  /** After one that failed: not before this index again. */
  #indexMin = 0
  /** While one is put off: the most objects that the store has had, and since when. */
  #peak: { readonly objectsCount: number; readonly atMs: number } | undefined
  /** A leader's snapshot that is being read, and what was committed behind it meanwhile. */
  #restoring: { readonly snapshot: Snapshot; readonly entries: Entry[] } | undefined

  /** With the one that this manager starts from. */
  constructor(context: ManagerContext, { index, objects }: Stored = { index: 0, objects: [] }) {
    this.#context = context
    this.#index = index
    this.#objectsCount = objects.length
  }

  /** All that is committed here, with what a snapshot of it is headed by. */
  copy(): { readonly head: SnapshotHead; readonly objects: readonly ClusterObject[] } {
    const { raft, store } = this.#context
    return { head: raft.snapshotHead(store.appliedIndex), objects: store.dump() }
  }

  /** Has one taken if enough has been applied since the last. */
  takeIfDue(nowMs: number): void {
    const index = this.#context.store.appliedIndex
    if (this.#isBeingTaken || index < this.#indexMin) return
    if (index - this.#index < this.#interval || this.#isPutOff(nowMs)) return
    this.#peak = undefined
    this.#isBeingTaken = true
    const { head, objects } = this.copy()
    this.#objectsCount = objects.length
    this.#context.emit({ type: 'takeSnapshot', head, objects })
  }

  /** Time has passed. It needs no timer: heartbeats and raft's ticks come often enough. */
  takeIfPutOff(nowMs: number): void {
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

  /** The state is to be replaced by this one, once it is read. */
  read(snapshot: Snapshot): void {
    this.#peak = undefined
    this.#restoring = { snapshot, entries: [] }
    this.#context.emit({ type: 'readSnapshot', snapshot })
  }

  /** True if these committed entries have to wait for a snapshot that is being read. */
  holdBack(entries: readonly Entry[]): boolean {
    this.#restoring?.entries.push(...entries)
    return this.#restoring !== undefined
  }

  /** It was read: its index, and the entries to apply after it. Undefined if a newer one came meanwhile. */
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
   * Behind a snapshot, for managers that are late: what the cluster's settings ask for, within reason. The default
   * is Swarm's, and leaves it to raft.
   */
  get entriesKept(): number {
    const usual = defaultClusterSpec.raft.logEntriesForSlowFollowers
    const asked = this.#context.store.committed.cluster()?.spec.raft.logEntriesForSlowFollowers
    return asked === usual ? 0 : Math.min(asked ?? 0, entriesKeptMax)
  }

  /**
   * While a large store grows: an entry that made a new object is no waste in the log, and a snapshot would only write
   * it again, when the managers are busiest. No longer than until there are as many entries as objects.
   */
  #isPutOff(nowMs: number): boolean {
    const { objectsCount, appliedIndex } = this.#context.store
    if (objectsCount <= smallObjectsMax || appliedIndex - this.#index >= objectsCount) return false
    const isLarger = objectsCount > (this.#peak?.objectsCount ?? this.#objectsCount)
    if (isLarger) this.#peak = { objectsCount, atMs: nowMs }
    return this.#peak !== undefined && nowMs - this.#peak.atMs < growthPauseMs
  }

  /** One costs as much as there are objects: so many entries at least are worth the next. */
  get #interval(): number {
    const cluster = this.#context.store.committed.cluster()
    return Math.max(cluster?.spec.raft.snapshotInterval ?? 10_000, this.#objectsCount)
  }
}
