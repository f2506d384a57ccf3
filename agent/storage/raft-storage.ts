// The persistent storage of one Raft member. It applies Raft's `StorageOperation`s to the log and
// the snapshots.
//
//   chunk    --> snapshots: staged
//   install  --> snapshots: completed, synced --> log: installed --> snapshots: adopted
//   hardState, entries, compactTo --> log
//
// The log is authoritative: a snapshot received from the leader takes effect only when the log
// records it. After a crash at any point, the member therefore has either the old log or the new
// snapshot.
//
// A snapshot is a sequence of MessagePack frames. The first frame holds the format number, and the
// other frames hold the store's objects. The format number is the state level, which is the version
// of the objects' format (core/store/level.ts). An agent that does not support that level rejects
// the whole snapshot instead of reading part of it. For the same reason, a level is recorded in the
// state directory before any data of that level is written.

import { CodedError, hasCode } from '../../core/base/error.ts'
import type { Restored, Snapshot, SnapshotHead, StorageOperation } from '../../core/raft/types.ts'
import { decode, encodeView } from '../../net/wire/codec.ts'
import { createFrameParser, FrameWriter } from '../../net/wire/length-frames.ts'
import { shareSpec } from '../../net/wire/shared-specs.ts'
import type { DataKeys } from './data-key.ts'
import { parentOf } from './files.ts'
import {
  openSnapshots,
  type SnapshotStore,
  type SnapshotStoreOptions,
  type StagedPiece,
} from './snapshots.ts'
import { type LevelKeeper, levelOfEntries, levelOfObjects } from './state-level.ts'
import { openWal, type Wal, type WalOptions, type WalStats } from './wal.ts'
import { damaged, type LogState } from './wal-record.ts'

/** Values are written to disk in chunks of about this size. */
const chunkBytesWanted = 64 * 1024
/** The size limit for one store object. The limits on secrets and configs are much lower. */
const valueBytesMax = 16 * 1024 * 1024
/** The number of bytes at the start of a snapshot that must be read to find its format number. */
const startBytes = 32

export interface RaftStorageOptions extends WalOptions, Pick<SnapshotStoreOptions, 'olderKept'> {
  /** Returns the IDs of the snapshots that are being sent to followers and must not be pruned. */
  readonly snapshotsInUse: () => readonly string[]
  readonly levels: LevelKeeper
}

export interface RaftStorageStats extends WalStats {
  readonly snapshots: number
}

/** The persistent state of one Raft member. */
export interface RaftStorage {
  /**
   * The state to pass to `createRaft`. It is undefined for a new member, which must call `begin`
   * first.
   */
  readonly restored: Restored | undefined
  /**
   * The highest state level (data format version) of the data that is stored or about to be stored.
   */
  readonly level: number
  /** Saves the initial state of a member that creates, joins or recovers a cluster. */
  readonly begin: (restored: Restored) => Promise<void>
  /**
   * Resolves when the operation is durable. Operations complete in order, and wait while the disk
   * is full. A rejection means that the process must exit.
   */
  readonly save: (operation: StorageOperation) => Promise<void>
  /**
   * Saves a snapshot of the values. Resolves when the snapshot and all entries up to `head.index`
   * are durable.
   */
  readonly takeSnapshot: (head: SnapshotHead, values: readonly unknown[]) => Promise<Snapshot>
  /** Yields the values of a snapshot in their stored order. Throws `damaged-data`. */
  readonly readSnapshot: (snapshotId: string) => AsyncGenerator<unknown>
  /** Reads the `data` for a `snapshotChunk` message that Raft wants to send. */
  readonly readPiece: (
    snapshotId: string,
    range: { readonly offset: number; readonly count: number },
  ) => Promise<Uint8Array>
  /**
   * Re-encrypts all stored data with the first key in `keys`. A snapshot that is being received
   * stays encrypted with its old key. The caller must therefore keep each old key for as long as
   * `stats` lists that key. Throws `disk-full`, after which the call can be retried.
   */
  readonly changeKey: (keys: DataKeys) => Promise<void>
  /**
   * Retries blocked writes and reports whether the disk has space. Call it periodically after
   * `onSpace(true)` has reported a full disk.
   */
  readonly retrySpace: () => Promise<boolean>
  readonly stats: () => RaftStorageStats
  readonly close: () => Promise<void>
}

/**
 * Opens the subdirectories `wal` and `snapshots`. Throws `not-supported` for a newer format,
 * `disk-full`, or `damaged-data` with the file, offset and remedy. Damaged files are left
 * unchanged.
 */
export async function openRaftStorage(options: RaftStorageOptions): Promise<RaftStorage> {
  const { directory } = options
  await options.disk.makeDirectory(directory)
  await options.disk.syncDirectory(parentOf(directory))
  const snapshots = await openSnapshots({ ...options, directory: `${directory}/snapshots` })
  const member = new MemberStorage(options, snapshots)
  await member.open()
  return member
}

class MemberStorage implements RaftStorage {
  readonly #options: RaftStorageOptions
  readonly #snapshots: SnapshotStore
  #log: Wal | undefined
  #restored: Restored | undefined
  /**
   * `#last` is the latest operation. `#slow` is the latest unfinished operation that needs more
   * than a log write.
   */
  #last: Promise<void> = Promise.resolve()
  #slow: Promise<void> | undefined
  #level = 1
  /** The state level (data format version) that is currently recorded in the state directory. */
  #markedLevel = 0
  /**
   * The index of the snapshot that was installed to replace the earlier log. It is set only while
   * the log still starts at this index. The log cannot be reopened without that snapshot.
   */
  #installedIndex: number | undefined
  /** The first bytes of the snapshot that is being received. */
  #stagedStart = Buffer.alloc(0)
  #isLogFull = false
  #wake: (() => void) | undefined
  #isFull = false
  /** Serializes the writing and renaming of snapshots. */
  #lastSnapshot: Promise<unknown> = Promise.resolve()

  constructor(options: RaftStorageOptions, snapshots: SnapshotStore) {
    this.#options = options
    this.#snapshots = snapshots
  }

  async open(): Promise<void> {
    const log = await openWal({
      ...this.#options,
      directory: `${this.#options.directory}/wal`,
      onSpace: (isFull) => {
        this.#isLogFull = isFull
        this.#announceSpace()
      },
    })
    this.#log = log
    try {
      this.#restored = await this.#restore(log.restored)
      this.#level = await this.#levelOf(this.#restored)
      await this.#mark()
    } catch (error) {
      await log.close()
      throw error
    }
  }

  get restored(): Restored | undefined {
    return this.#restored
  }

  get level(): number {
    return this.#level
  }

  async begin(restored: Restored): Promise<void> {
    const { snapshot, hardState, entries } = restored
    // Rewrite the whole snapshot, because its header has changed (for example to a new epoch).
    if (snapshot !== undefined) {
      const { id, sizeBytes: _, ...head } = snapshot
      await this.#snapshots.make(head, this.#snapshots.read(id))
    }
    await this.#wal.save({ hardState, entries })
    this.#restored = restored
  }

  save(operation: StorageOperation): Promise<void> {
    this.#level = Math.max(this.#level, levelOfEntries(operation.entries))
    const isRise = this.#level !== this.#markedLevel
    const isSlow = isRise || operation.chunk !== undefined || operation.install !== undefined
    const before = this.#slow
    if (!isSlow && before === undefined) {
      const saved = this.#wal.save(operation)
      this.#last = saved.catch(() => undefined)
      return saved
    }
    const saved = this.#saveSlowly(operation, before ?? this.#last)
    const settled = saved.catch(() => undefined)
    this.#slow = settled
    this.#last = settled
    void settled.then(() => {
      if (this.#slow === settled) this.#slow = undefined
    })
    return saved
  }

  async takeSnapshot(head: SnapshotHead, values: readonly unknown[]): Promise<Snapshot> {
    // Raft can apply an entry before the entry is on this member's disk. The write may even still
    // be queued behind the installation of a snapshot. Wait for the write, because a snapshot must
    // not become durable before the entries that it covers.
    await this.#last
    await this.#wal.save({})
    const level = levelOfObjects(values)
    // Normally, the state level (data format version) was already raised when the log entries were
    // saved. A snapshot from a restored backup is the exception.
    if (level > this.#markedLevel) {
      this.#level = level
      await this.#mark()
    }
    return await this.#inTurn(async () => {
      const snapshot = await this.#snapshots.make(head, formatValues(values, level))
      if (head.index > (this.#installedIndex ?? Infinity)) await this.#leaveInstalled()
      await this.#snapshots.prune(this.#options.snapshotsInUse())
      return snapshot
    })
  }

  #inTurn<T>(act: () => Promise<T>): Promise<T> {
    const done = this.#lastSnapshot.then(act)
    this.#lastSnapshot = done.catch(() => undefined)
    return done
  }

  async *readSnapshot(snapshotId: string): AsyncGenerator<unknown> {
    const parser = createFrameParser(valueBytesMax)
    let isFirst = true
    for await (const chunk of this.#snapshots.read(snapshotId)) {
      for (const frame of parser.push(chunk)) {
        const value = decode(frame)
        if (!isFirst) yield shareSpec(value)
        else this.#checkFormat(value, snapshotId)
        isFirst = false
      }
    }
  }

  readPiece(
    snapshotId: string,
    range: { readonly offset: number; readonly count: number },
  ): Promise<Uint8Array> {
    return this.#snapshots.readAt(snapshotId, range)
  }

  changeKey(keys: DataKeys): Promise<void> {
    return this.#inTurn(async () => {
      await this.#snapshots.changeKey(keys)
      await this.#wal.changeKey(keys)
    })
  }

  async retrySpace(): Promise<boolean> {
    this.#wake?.()
    await this.#wal.retrySpace()
    return !this.#isFull
  }

  stats(): RaftStorageStats {
    const log = this.#wal.stats()
    const stored = this.#snapshots.list()
    const keyIds = [...new Set([...log.keyIds, ...this.#snapshots.keyIds()])]
    const sizeBytes = stored.reduce((sum, each) => sum + each.snapshot.sizeBytes, log.sizeBytes)
    return { ...log, keyIds, sizeBytes, snapshots: stored.length, isFull: this.#isFull }
  }

  async close(): Promise<void> {
    await this.#log?.close()
    await this.#snapshots.close()
  }

  get #wal(): Wal {
    if (this.#log !== undefined) return this.#log
    throw new CodedError('internal', 'the storage is not open')
  }

  async #saveSlowly(operation: StorageOperation, before: Promise<void>): Promise<void> {
    await before
    await this.#inTurn(() => this.#saveWithSnapshot(operation))
  }

  async #saveWithSnapshot(operation: StorageOperation): Promise<void> {
    const { chunk, install } = operation
    if (chunk !== undefined) {
      const { snapshotId, offset, data } = chunk
      if (!(data instanceof Uint8Array)) {
        throw new CodedError(
          'bad-request',
          `a chunk of snapshot ${snapshotId} is not a byte string`,
        )
      }
      const piece: StagedPiece = { snapshotId, offset, bytes: data }
      await this.#retryWhileDiskFull(() => this.#snapshots.stage(piece))
      if (offset < startBytes) {
        const start = [this.#stagedStart.subarray(0, offset), data.subarray(0, startBytes - offset)]
        this.#stagedStart = Buffer.concat(start)
      }
    }
    // After a restart, Raft may install a snapshot that is already stored. In that case, the
    // installation only has to discard the log.
    const isStaged = install !== undefined && !this.#has(install.id)
    if (isStaged) {
      await this.#retryWhileDiskFull(() => this.#snapshots.complete(install))
      this.#level = Math.max(this.#level, this.#formatOf(this.#stagedStart, install.id))
    }
    await this.#retryWhileDiskFull(() => this.#mark())
    await this.#wal.save(operation)
    if (isStaged) {
      await this.#snapshots.adopt(install.id)
      this.#installedIndex = install.index
      await this.#snapshots.prune(this.#options.snapshotsInUse())
    }
  }

  /**
   * Compacts the log past the installed snapshot once a newer snapshot exists, so that the
   * installed snapshot can be deleted. Until then, the log starts at the installed snapshot and
   * depends on it.
   */
  async #leaveInstalled(): Promise<void> {
    const index = this.#installedIndex
    if (index === undefined) return
    this.#installedIndex = undefined
    await this.#wal.compact(index + 1)
  }

  /**
   * Records the current state level (data format version) in the state directory. This must happen
   * before data of that level is stored. Throws `not-supported` or `disk-full`.
   */
  async #mark(): Promise<void> {
    const { known, mark } = this.#options.levels
    const level = this.#level
    if (level === this.#markedLevel) return
    if (level > known) throw unknownLevel('the log', level, known)
    await mark(level)
    this.#markedLevel = level
  }

  async #levelOf(restored: Restored | undefined): Promise<number> {
    const level = levelOfEntries(restored?.entries)
    if (restored?.snapshot === undefined) return level
    const { id } = restored.snapshot
    const start = await this.#snapshots.readAt(id, { offset: 0, count: startBytes })
    return Math.max(level, this.#formatOf(start, id))
  }

  /** Returns the format number from the first bytes of a snapshot. Throws `not-supported`. */
  #formatOf(bytes: Uint8Array, snapshotId: string): number {
    const [frame] = createFrameParser(valueBytesMax).push(bytes)
    return this.#checkFormat(frame === undefined ? undefined : decode(frame), snapshotId)
  }

  #checkFormat(value: unknown, snapshotId: string): number {
    const { known } = this.#options.levels
    const format = (value as { format?: unknown } | undefined)?.format
    if (typeof format === 'number' && format >= 1 && format <= known) return format
    throw unknownLevel(`snapshot ${snapshotId}`, format, known)
  }

  /** Runs `write`. While the disk is full, `write` is retried on each call of `retrySpace`. */
  async #retryWhileDiskFull(write: () => Promise<void>): Promise<void> {
    for (;;) {
      try {
        await write()
        this.#wake = undefined
        this.#announceSpace()
        return
      } catch (error) {
        if (!hasCode(error, 'disk-full')) throw error
      }
      const { promise, resolve } = Promise.withResolvers<void>()
      this.#wake = resolve
      this.#announceSpace()
      await promise
    }
  }

  #announceSpace(): void {
    const isFull = this.#isLogFull || this.#wake !== undefined
    if (isFull === this.#isFull) return
    this.#isFull = isFull
    this.#options.onSpace(isFull)
  }

  /**
   * Returns the log entries and a snapshot. The snapshot is the newest intact one that covers the
   * compacted part of the log. If the log has lost its tail (`acceptLossAtTail`), the snapshot may
   * be ahead of the log. Raft then installs the snapshot at startup.
   */
  async #restore(log: LogState): Promise<Restored | undefined> {
    const { hardState, installed, compactedTo, entries } = log
    if (hardState === undefined) return undefined
    const snapshots = this.#snapshots
    if (installed !== undefined && compactedTo === installed.index) {
      this.#installedIndex = installed.index
      const isNewer = snapshots.list().some(({ snapshot }) => snapshot.index > installed.index)
      if (!this.#has(installed.id)) {
        // The installed snapshot can be missing for two reasons:
        //
        // - If a newer snapshot exists, Skep's first release deleted the installed snapshot. That
        //   release did so once two newer snapshots existed, and then failed to start.
        // - If no newer snapshot exists, a crash occurred after the log recorded the snapshot but
        //   before the file was renamed.
        if (isNewer) await this.#leaveInstalled()
        else await snapshots.adopt(installed.id)
      }
    }
    const known = snapshots.list().filter(({ snapshot }) => snapshot.index >= compactedTo)
    for (const { snapshot } of known.reverse()) {
      if (await snapshots.check(snapshot.id)) return { hardState, snapshot, entries }
    }
    if (compactedTo === 0) return { hardState, snapshot: undefined, entries }
    const place = { path: `${this.#options.directory}/snapshots`, offset: 0 }
    throw damaged(
      place,
      `the log starts after entry ${compactedTo}, but no intact snapshot covers the entries up to it`,
    )
  }

  #has(snapshotId: string): boolean {
    return this.#snapshots.list().some((each) => each.snapshot.id === snapshotId)
  }
}

/**
 * Encodes the values as frames and yields them in chunks. It is asynchronous so that other work can
 * run between chunks.
 */
async function* formatValues(
  values: readonly unknown[],
  format: number,
): AsyncGenerator<Uint8Array> {
  const frames = new FrameWriter()
  frames.add(encodeView({ format }))
  for (const value of values) {
    frames.add(encodeView(value))
    if (frames.sizeBytes >= chunkBytesWanted) yield frames.take()
  }
  yield frames.take()
}

function unknownLevel(what: string, level: unknown, known: number): CodedError {
  const text = `${what} has state version ${level}, but this agent supports versions up to ${known}`
  return new CodedError('not-supported', `${text}; run the newer agent version again`)
}
