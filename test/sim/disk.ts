// A simulated disk, which consists of durable data and a queue of pending writes.
//
// Operations complete in order, and one sync covers all operations that are waiting. A crash keeps
// a random prefix of the pending operations. Each operation is kept completely or not at all, as in
// a log that truncates a torn tail.

import type {
  Entry,
  HardState,
  Restored,
  Snapshot,
  StorageOperation,
} from '../../core/raft/types.ts'

/** A snapshot and its content, which is text in the simulator. */
export interface SnapshotFile {
  readonly snapshot: Snapshot
  readonly text: string
}

/** The data that survives a crash. The entries follow `baseIndex` without a gap. */
export interface Image {
  readonly hardState: HardState
  readonly commit: number
  readonly file: SnapshotFile | undefined
  readonly baseIndex: number
  readonly entries: readonly Entry[]
}

export interface Disk {
  image: Image
  queue: StorageOperation[]
  /** The number of queued operations that the current sync covers. */
  syncing: number
  /** The content of the complete snapshots that are queued but not yet installed. */
  staged: Map<string, string>
  isFull: boolean
  stalledUntilMs: number
  slowFactor: number
  /** An earlier image, as a backup would hold it. */
  backup: Image | undefined
  /**
   * The durable data before a fault destroyed it. The durability check uses it, because earlier
   * acknowledgements were correct.
   */
  ghost: Image | undefined
}

export function makeDisk(restored: Restored): Disk {
  const { hardState, entries } = restored
  return {
    image: { hardState, commit: hardState.commit, file: undefined, baseIndex: 0, entries },
    queue: [],
    syncing: 0,
    staged: new Map(),
    isFull: false,
    stalledUntilMs: 0,
    slowFactor: 1,
    backup: undefined,
    ghost: undefined,
  }
}

/** Returns the image after applying one operation. */
export function applyOperation(disk: Disk, image: Image, operation: StorageOperation): Image {
  let { hardState, file, baseIndex } = image
  let entries = image.entries
  if (operation.install !== undefined) {
    const snapshot = operation.install
    const text = disk.staged.get(snapshot.id) ?? file?.text ?? ''
    // The member may have taken a newer snapshot while this snapshot was being received.
    if (file === undefined || file.snapshot.index <= snapshot.index) file = { snapshot, text }
    baseIndex = snapshot.index
    entries = []
  }
  if (operation.hardState !== undefined) hardState = operation.hardState
  const first = operation.entries?.[0]
  if (operation.entries !== undefined && first !== undefined) {
    const kept = first.index - baseIndex - 1
    if (kept < 0 || kept > entries.length) throw new Error(`a gap before entry ${first.index}`)
    if (kept === entries.length && isOwned(entries)) {
      // It is safe to append in place, because the array is not shared.
      for (const entry of operation.entries) (entries as Entry[]).push(entry)
    } else {
      entries = own([...entries.slice(0, kept), ...operation.entries])
    }
  }
  const { compactTo } = operation
  if (compactTo !== undefined && compactTo > baseIndex) {
    entries = own(entries.slice(compactTo - baseIndex))
    baseIndex = compactTo
  }
  return { hardState, commit: Math.max(image.commit, operation.commit), file, baseIndex, entries }
}

const owned = new WeakSet<readonly Entry[]>()
function own(entries: Entry[]): readonly Entry[] {
  owned.add(entries)
  return entries
}
function isOwned(entries: readonly Entry[]): boolean {
  return owned.has(entries)
}

/** Returns a copy that later appends do not modify. */
export function copyImage(image: Image): Image {
  return { ...image, entries: [...image.entries] }
}

/** Returns the state that a member reads from the disk when it restarts. */
export function restore(image: Image): Restored {
  const { hardState, file, entries, baseIndex, commit } = image
  const restored = { ...hardState, commit: Math.max(hardState.commit, commit) }
  const snapshot = file?.snapshot
  if (snapshot !== undefined && baseIndex > snapshot.index)
    throw new Error('a gap after the snapshot')
  return { hardState: restored, snapshot, entries: [...entries] }
}

/** Reports whether the entry is durable, either in the log or in a snapshot. */
export function holds(image: Image | undefined, index: number, term: number): boolean {
  if (image === undefined) return false
  if (image.file !== undefined && image.file.snapshot.index >= index) return true
  if (index <= image.baseIndex) return true
  return image.entries[index - image.baseIndex - 1]?.term === term
}
