// Manages snapshot files. A snapshot holds the whole store, so the log entries before it can be
// discarded. This file treats the contents as opaque bytes, which arrive in chunks and may total
// tens of megabytes.
//
//   create    chunks --> making.new --sync--> rename --directory sync--> listed
//   receive   chunks from the leader --> staged.new --sync--> recorded in the log --> rename --> listed
//   read      each chunk is decrypted and verified, and the overall hash is checked at the end
//
// A snapshot's ID is the SHA-256 hash of its bytes. A damaged snapshot is skipped, and an older one
// is used if the log reaches back far enough. The file format is described in snapshot-file.ts.

import { CodedError, hasCode, shortReasonOf } from '../../core/base/error.ts'
import type { Log } from '../../core/base/log-record.ts'
import type { Snapshot, SnapshotHead } from '../../core/raft/types.ts'
import type { DataKeys } from './data-key.ts'
import { type Disk, isNoSpace } from './disk.ts'
import { parentOf } from './files.ts'
import {
  type ByteRange,
  readSnapshot,
  readSnapshotEnds,
  readSnapshotRange,
  type SnapshotDigest,
  SnapshotWriter,
  type StoredSnapshot,
} from './snapshot-file.ts'
import { damaged } from './wal-record.ts'

/** At least two snapshots are kept: the newest, and one as a fallback. */
const keptMin = 2
const keptMax = 100
const suffix = '.snapshot'
const makingName = 'making.new'
const stagedName = 'staged.new'

export interface SnapshotStoreOptions {
  readonly disk: Disk
  readonly directory: string
  readonly keys: DataKeys
  readonly log: Log
  /**
   * Returns how many older snapshots to keep besides the newest (`swarm update --max-snapshots`).
   * At least one is always kept.
   */
  readonly olderKept?: () => number
}

/** A chunk of a snapshot that is being received. */
export interface StagedPiece {
  readonly snapshotId: string
  readonly offset: number
  readonly bytes: Uint8Array
}

type Chunks = AsyncIterable<Uint8Array> | Iterable<Uint8Array>

/**
 * The snapshots of one member. At most one snapshot is being created and one is being received at
 * any time.
 */
export interface SnapshotStore {
  /**
   * Returns the snapshots with a valid header and end mark, oldest first. Only `check` and `read`
   * verify their contents.
   */
  readonly list: () => readonly StoredSnapshot[]
  /**
   * Saves the chunks as a snapshot with this header, and resolves when it is durable. Throws
   * `disk-full`, leaving no partial file.
   */
  readonly make: (head: SnapshotHead, chunks: Chunks) => Promise<Snapshot>
  /**
   * Writes a received chunk to the staging file. Offset 0 starts a new snapshot, and any other
   * chunk must start where the previous chunk ended. Throws `disk-full`, after which the same chunk
   * can be retried.
   */
  readonly stage: (piece: StagedPiece) => Promise<void>
  /**
   * Finishes and syncs the received snapshot, but does not add it to `list` yet. If the received
   * data does not match `snapshot`, discards the data and throws `damaged-data`. If the disk is
   * full, throws `disk-full`, and the call can be retried.
   */
  readonly complete: (snapshot: Snapshot) => Promise<void>
  /**
   * Adds the received snapshot to `list`. Call it after `complete`, once the log has recorded the
   * snapshot as installed.
   */
  readonly adopt: (snapshotId: string) => Promise<void>
  /** Yields a snapshot's bytes in verified chunks. Throws `damaged-data`. */
  readonly read: (snapshotId: string) => AsyncGenerator<Uint8Array>
  /**
   * Reads a range of a snapshot's bytes for sending to a follower. The result is shorter than the
   * range if the snapshot ends first.
   */
  readonly readAt: (snapshotId: string, range: ByteRange) => Promise<Uint8Array>
  /** Reports whether all bytes of the snapshot are intact. */
  readonly check: (snapshotId: string) => Promise<boolean>
  /** Removes old snapshots, keeping at least the newest two and those in use. */
  readonly prune: (inUse: readonly string[]) => Promise<void>
  /**
   * Re-encrypts the existing snapshots with the first key in `keys`, and uses that key for new
   * snapshots. Throws `disk-full`.
   */
  readonly changeKey: (keys: DataKeys) => Promise<void>
  /** Returns the IDs of the data keys that the stored and staged snapshots need. */
  readonly keyIds: () => readonly string[]
  readonly close: () => Promise<void>
}

/**
 * Opens the snapshot directory, creating it if needed. A snapshot that was completely received
 * before a restart is kept, so that `adopt` can still add it to the list.
 */
export async function openSnapshots(options: SnapshotStoreOptions): Promise<SnapshotStore> {
  const { disk, directory, log } = options
  await disk.makeDirectory(directory)
  await disk.syncDirectory(parentOf(directory))
  const stored: StoredSnapshot[] = []
  for (const name of await disk.list(directory)) {
    if (!name.endsWith(suffix)) continue
    const path = `${directory}/${name}`
    try {
      stored.push(await readSnapshotEnds(disk, { path, keys: options.keys }))
    } catch (error) {
      if (!hasCode(error, 'damaged-data')) throw error
      log('error', 'snapshot.damaged', { path, error: error.message })
    }
  }
  await disk.remove(`${directory}/${makingName}`)
  return new Store(options, stored)
}

class Store implements SnapshotStore {
  readonly #options: SnapshotStoreOptions
  #keys: DataKeys
  #stored: readonly StoredSnapshot[]
  #staging: Staging | undefined

  constructor(options: SnapshotStoreOptions, stored: readonly StoredSnapshot[]) {
    this.#options = options
    this.#keys = options.keys
    this.#stored = byIndex(stored)
  }

  list(): readonly StoredSnapshot[] {
    return this.#stored
  }

  async make(head: SnapshotHead, chunks: Chunks): Promise<Snapshot> {
    const path = `${this.#options.directory}/${makingName}`
    const writer = await this.#createWriter(path)
    try {
      for await (const chunk of chunks) await writer.append(chunk)
      const snapshot: Snapshot = { ...head, ...writer.digest() }
      await writer.finish(snapshot)
      await this.#name(await readSnapshotEnds(this.#options.disk, { path, keys: this.#keys }))
      return snapshot
    } catch (error) {
      await writer.abandon()
      throw spaceError(path, error)
    }
  }

  async stage({ snapshotId, offset, bytes }: StagedPiece): Promise<void> {
    const path = `${this.#options.directory}/${stagedName}`
    if (offset === 0) {
      await this.#staging?.writer.abandon()
      this.#staging = undefined
      const [{ id: keyId }] = this.#keys
      this.#staging = { snapshotId, keyId, writer: await this.#createWriter(path), size: 0 }
    }
    const staging = this.#staging
    if (staging?.snapshotId !== snapshotId || staging.size !== offset) {
      const have = staging === undefined ? 'nothing' : `${staging.snapshotId} up to ${staging.size}`
      const text = `received a chunk of snapshot ${snapshotId} at offset ${offset}, but the staged data is ${have}`
      throw new CodedError('out-of-sequence', text)
    }
    try {
      await staging.writer.append(bytes)
      this.#staging = { ...staging, size: offset + bytes.length }
    } catch (error) {
      throw spaceError(path, error)
    }
  }

  async complete(snapshot: Snapshot): Promise<void> {
    const staging = this.#staging
    const path = `${this.#options.directory}/${stagedName}`
    if (staging?.snapshotId !== snapshot.id) {
      throw new CodedError('out-of-sequence', `snapshot ${snapshot.id} is not the staged one`)
    }
    const { id, sizeBytes } = staging.digest ?? staging.writer.digest()
    this.#staging = { ...staging, digest: { id, sizeBytes } }
    if (id !== snapshot.id || sizeBytes !== snapshot.sizeBytes) {
      await this.#unstage()
      const want = `${snapshot.sizeBytes} bytes with digest ${snapshot.id}`
      const text = `the received snapshot has ${sizeBytes} bytes with digest ${id}, not ${want}`
      throw new CodedError('damaged-data', text, { detail: { path } })
    }
    try {
      await staging.writer.finish(snapshot)
      // The log is about to refer to this file, so the file's directory entry must be durable
      // first.
      await this.#options.disk.syncDirectory(this.#options.directory)
      this.#staging = undefined
    } catch (error) {
      throw spaceError(path, error)
    }
  }

  async adopt(snapshotId: string): Promise<void> {
    if (this.#stored.some((each) => each.snapshot.id === snapshotId)) return
    const path = `${this.#options.directory}/${stagedName}`
    const staged = await readSnapshotEnds(this.#options.disk, { path, keys: this.#keys })
    if (staged.snapshot.id !== snapshotId) {
      const why = `the file holds snapshot ${staged.snapshot.id}, but the log expects ${snapshotId}`
      throw damaged({ path, offset: 0 }, why)
    }
    await this.#name(staged)
  }

  async *read(snapshotId: string): AsyncGenerator<Uint8Array> {
    yield* readSnapshot(this.#options.disk, this.#find(snapshotId), this.#keys)
  }

  async readAt(snapshotId: string, range: ByteRange): Promise<Uint8Array> {
    const wanted = { ...range, keys: this.#keys }
    return await readSnapshotRange(this.#options.disk, this.#find(snapshotId), wanted)
  }

  async check(snapshotId: string): Promise<boolean> {
    try {
      for await (const _ of this.read(snapshotId));
      return true
    } catch (error) {
      if (!hasCode(error, 'damaged-data')) throw error
      this.#options.log('error', 'snapshot.damaged', { error: error.message })
      return false
    }
  }

  async prune(inUse: readonly string[]): Promise<void> {
    const asked = 1 + (this.#options.olderKept?.() ?? 0)
    const old = this.#stored.slice(0, -Math.min(keptMax, Math.max(keptMin, asked)))
    await this.#remove(old.filter((each) => !inUse.includes(each.snapshot.id)))
  }

  async #remove(doomed: readonly StoredSnapshot[]): Promise<void> {
    this.#stored = this.#stored.filter((each) => !doomed.includes(each))
    for (const { path } of doomed) await this.#options.disk.remove(path)
  }

  async changeKey(keys: DataKeys): Promise<void> {
    this.#keys = keys
    for (const old of this.#stored) {
      if (old.keyId === keys[0].id) continue
      const { id, sizeBytes: _, ...head } = old.snapshot
      try {
        await this.make(head, this.read(id))
        await this.#remove([old])
      } catch (error) {
        if (!hasCode(error, 'damaged-data')) throw error
        this.#options.log('error', 'snapshot.damaged', { error: error.message })
      }
    }
  }

  keyIds(): readonly string[] {
    const staged = this.#staging === undefined ? [] : [this.#staging.keyId]
    return [...this.#stored.map(({ keyId }) => keyId), ...staged]
  }

  async close(): Promise<void> {
    await this.#unstage()
  }

  async #unstage(): Promise<void> {
    const staging = this.#staging
    this.#staging = undefined
    await staging?.writer.abandon()
  }

  async #createWriter(path: string): Promise<SnapshotWriter> {
    try {
      return await SnapshotWriter.create(this.#options.disk, { path, keys: this.#keys })
    } catch (error) {
      throw spaceError(path, error)
    }
  }

  async #name(made: StoredSnapshot): Promise<void> {
    const { disk, directory } = this.#options
    const { index, id } = made.snapshot
    // The file name includes the key ID, so a re-encrypted snapshot gets a new name and readers of
    // the old file are not disturbed.
    const name = [String(index).padStart(16, '0'), id.slice(0, 16), made.keyId.slice(0, 8)].join(
      '-',
    )
    const path = `${directory}/${name}${suffix}`
    await disk.rename(made.path, path)
    await disk.syncDirectory(directory)
    const others = this.#stored.filter((each) => each.path !== path)
    this.#stored = byIndex([...others, { ...made, path }])
  }

  #find(snapshotId: string): StoredSnapshot {
    const found = this.#stored.find((each) => each.snapshot.id === snapshotId)
    if (found !== undefined) return found
    throw new CodedError('not-found', `snapshot ${snapshotId} does not exist on this node`)
  }
}

interface Staging {
  readonly snapshotId: string
  readonly keyId: string
  readonly writer: SnapshotWriter
  readonly size: number
  /** The digest is cached here, because the writer can compute it only once. */
  readonly digest?: SnapshotDigest
}

function byIndex(stored: readonly StoredSnapshot[]): readonly StoredSnapshot[] {
  return [...stored].sort((left, right) => left.snapshot.index - right.snapshot.index)
}

function spaceError(path: string, error: unknown): unknown {
  if (!isNoSpace(error)) return error
  const text = `${path}: the snapshot cannot be written: ${shortReasonOf(error)}; free some space on its file system`
  return new CodedError('disk-full', text, { detail: { path }, cause: error })
}
