// The write-ahead log, which makes Raft's state durable before Raft acknowledges it.
//
// Operations that are saved together become one numbered record with one fdatasync (group commit).
// The next record is written only after that sync. For example, if any part of record 8 is
// readable, then record 7 must have been durable. This rule distinguishes damage from a torn tail,
// which is a last record that a crash left incomplete.
//
//   save(op) ---> queue ---> [ one record: write, fdatasync ] ---> resolved, in order
//                   ^------------- operations that arrive meanwhile share the next record
//
// When the log is opened, a record may lack a sector because the sector is blank or left over from
// an earlier use of the file. If no later record follows, this is a torn tail. The record was never
// synced or acknowledged, so it is zeroed and the next record is written in its place. If a later
// record or segment follows, or the sector fails its checksum, the log is damaged. Opening the log
// then fails with an error that names the file and offset. Data is never discarded silently.
//
// Conflicting Raft entries are not removed from the file. Instead, when the log is replayed, an
// entry with index N replaces all previously written entries with index N or higher. Each segment
// starts with a checkpoint of all state except entries, so an old segment can be freed once its
// entries are no longer needed.
//
// Snapshot contents are handled in snapshots.ts and keys in keystore.ts. Entries are opaque to this
// file.

import { assert, present } from '../../core/base/assert.ts'
import { CodedError, hasCode, reasonOf, shortReasonOf } from '../../core/base/error.ts'
import type { Log } from '../../core/base/log-record.ts'
import { seal } from '../../net/secure/crypto.ts'
import { forgetEntries } from '../../net/wire/entry-bytes.ts'
import { type DataKeys, findDataKey } from './data-key.ts'
import { type Disk, type DiskFile, isNoSpace } from './disk.ts'
import { parentOf } from './files.ts'
import {
  formatHead,
  formatRecord,
  recordBytesMax,
  sectorBytes,
  sectorsOf,
  segmentBytes,
  segmentSectors,
} from './segment.ts'
import { type LiveSegment, type LoadedLog, loadLog, segmentSuffix } from './wal-load.ts'
import {
  type Checkpoint,
  emptyLog,
  encodeOperation,
  encodeRecord,
  hardStateAfter,
  type LogOperation,
  type LogState,
  type WalPiece,
  type WalRecord,
} from './wal-record.ts'

/**
 * Several operations are combined into one record until the record reaches this size. Encrypting a
 * larger record would block the event loop for too long.
 */
const recordBytesWanted = 256 * 1024
/**
 * An operation that exceeds this size is split into fragments of this size, with one record for
 * each fragment.
 */
const pieceBytes = 1024 * 1024
/** The maximum number of freed segments that are kept for reuse. Any others are removed. */
const sparesMax = 3
/** Preallocation writes this many zero bytes at a time, in the thread pool. */
const zeroBytes = 512 * 1024
/** The maximum number of queued operations. Raft's own limits are much lower. */
const queueMax = 65_536

/**
 * The options for `openWal`. `onFatal` is called once, when an error makes it impossible to know
 * what is on the disk.
 */
export interface WalOptions {
  readonly disk: Disk
  readonly directory: string
  readonly keys: DataKeys
  readonly log: Log
  /**
   * Runs a callback at the end of the current event loop iteration. If this option is absent,
   * writing starts immediately.
   */
  readonly soon?: (callback: () => void) => void
  /** Called when the process must exit because the log can no longer guarantee durability. */
  readonly onFatal: (error: CodedError) => void
  /** Called when there is no space for the next segment, and again when space is available. */
  readonly onSpace: (isFull: boolean) => void
  /**
   * Discards a damaged last record as if a crash had interrupted its write. The data in that record
   * is lost.
   */
  readonly acceptLossAtTail?: boolean
}

/** Statistics for metrics and for key rotation. */
export interface WalStats {
  readonly segments: number
  readonly spares: number
  readonly sizeBytes: number
  readonly records: number
  readonly operations: number
  readonly syncs: number
  readonly isFull: boolean
  /** The IDs of the data keys that are currently needed to read the log. */
  readonly keyIds: readonly string[]
}

/** The open log of one member. */
export interface Wal {
  /** The state of the log when it was opened. Its `hardState` is undefined if the log was empty. */
  readonly restored: LogState
  /**
   * Resolves when the operation is durable. Concurrent operations complete in order. While the disk
   * is full, all operations wait until `retrySpace` finds space, because Raft cannot continue
   * without them. After a disk error, all calls reject with `damaged-data`. A call that is still
   * waiting when the log closes rejects with `disk-full`.
   */
  readonly save: (operation: LogOperation) => Promise<void>
  /**
   * Discards the entries up to `index` and frees unused segments. A durable snapshot must cover
   * those entries.
   */
  readonly compact: (index: number) => Promise<void>
  /**
   * Re-encrypts the log with the first key in `keys`, and uses that key from now on. The other keys
   * are needed to read the old records.
   */
  readonly changeKey: (keys: DataKeys) => Promise<void>
  /**
   * Retries writing and reports whether the disk has space. Call it periodically while the disk is
   * full.
   */
  readonly retrySpace: () => Promise<boolean>
  readonly stats: () => WalStats
  /** Writes the queued operations and closes the log. */
  readonly close: () => Promise<void>
}

/**
 * Opens the log in a directory, or creates a new log if there is none. Throws `not-supported` for a
 * newer format, `disk-full` if there is no space for a new log, or `damaged-data` with the file,
 * offset and remedy. Damaged files are left unchanged.
 */
export async function openWal(options: WalOptions): Promise<Wal> {
  const loaded = await loadLog(options)
  const writer = new LogWriter(options, loaded)
  await (loaded === undefined ? writer.begin() : writer.resume(loaded))
  return writer
}

/** The segment that is being written. */
interface Current extends LiveSegment {
  readonly file: DiskFile
  readonly nextSector: number
}

interface Waiting {
  readonly operation: LogOperation
  readonly bytes: Uint8Array
  /** If set, this queue item is a key change instead of an operation. */
  readonly keys?: DataKeys
  readonly resolve: () => void
  readonly reject: (error: CodedError) => void
}

class LogWriter implements Wal {
  readonly #options: WalOptions
  readonly restored: LogState
  #keys: DataKeys
  #checkpoint: Checkpoint
  #lastIndex: number
  /** The older segments that are still needed, oldest first. */
  #older: readonly LiveSegment[] = []
  #current: Current | undefined
  /**
   * The number of sectors that a failed write may have modified. These sectors follow the last
   * record.
   */
  #dirtySectors = 0
  #spares: string[] = []
  #preparing: Promise<void> | undefined
  #queue: Waiting[] = []
  #running: Promise<void> | undefined
  #isFull = false
  /** True while the queue is blocked by a full disk and waits for `retrySpace`. */
  #isHeld = false
  #isClosed = false
  #failure: CodedError | undefined
  #counts = { records: 0, operations: 0, syncs: 0 }

  constructor(options: WalOptions, loaded: LoadedLog | undefined) {
    this.#options = options
    this.#keys = options.keys
    this.restored = loaded?.state ?? emptyLog
    const { entries, hardState, installed, compactedTo } = this.restored
    this.#checkpoint = { hardState, installed, compactedTo }
    this.#lastIndex = entries[entries.length - 1]?.index ?? compactedTo
  }

  /** Creates a new log with a first segment and a spare one. */
  async begin(): Promise<void> {
    const { disk, directory } = this.#options
    await disk.makeDirectory(directory)
    await disk.syncDirectory(parentOf(directory))
    // Any segment files here have no header, so they are left over from an interrupted attempt to
    // create the log.
    for (const name of await disk.list(directory)) {
      if (name.endsWith(segmentSuffix)) await disk.remove(`${directory}/${name}`)
    }
    await this.#prepareSpare()
    await this.#rotate()
  }

  /**
   * Continues an existing log. The last record is rewritten and synced, because it may exist only
   * in the page cache and not yet be durable.
   */
  async resume(loaded: LoadedLog): Promise<void> {
    const { disk, log } = this.#options
    for (const path of loaded.leftovers) await disk.remove(path)
    const last = present(loaded.segments[loaded.segments.length - 1], 'the last segment')
    this.#older = loaded.segments.slice(0, -1)
    const file = await disk.open(last.path, 'write')
    this.#current = { ...last, file, nextSector: loaded.nextSector }
    this.#spares = [...loaded.spares]
    try {
      if (loaded.torn !== undefined) {
        const { from, to } = loaded.torn
        log('warn', 'wal.torn', { path: last.path, offset: from * sectorBytes, sectors: to - from })
        await blank(file, loaded.torn)
      }
      const { from, to } = loaded.tail
      await file.write(
        from * sectorBytes,
        await file.read(from * sectorBytes, (to - from) * sectorBytes),
      )
      await file.sync()
      await disk.syncDirectory(this.#options.directory)
    } catch (error) {
      await file.close()
      throw ioError(last.path, error)
    }
    await this.#trimSpares()
    this.#wantSpare()
  }

  save(operation: LogOperation): Promise<void> {
    const bytes = this.#failure === undefined ? encodeOperation(operation) : new Uint8Array(0)
    return this.#enqueue({ operation, bytes })
  }

  compact(index: number): Promise<void> {
    return this.save({ compactTo: index })
  }

  changeKey(keys: DataKeys): Promise<void> {
    return this.#enqueue({ operation: {}, bytes: new Uint8Array(0), keys })
  }

  async retrySpace(): Promise<boolean> {
    this.#wantSpare()
    await this.#preparing
    await this.#running
    return !this.#isFull
  }

  stats(): WalStats {
    const segments = this.#current === undefined ? [] : [...this.#older, this.#current]
    return {
      segments: segments.length,
      spares: this.#spares.length,
      sizeBytes: (segments.length + this.#spares.length) * segmentBytes,
      ...this.#counts,
      isFull: this.#isFull,
      keyIds: [...new Set(segments.map((segment) => segment.keyId))],
    }
  }

  async close(): Promise<void> {
    if (this.#isClosed) return
    this.#isClosed = true
    await this.#running
    await this.#preparing
    for (const item of this.#queue.splice(0))
      item.reject(this.#noSpace('it was closed while waiting for disk space'))
    forgetEntries()
    await this.#current?.file.close()
    this.#current = undefined
  }

  #enqueue(item: Omit<Waiting, 'resolve' | 'reject'>): Promise<void> {
    assert(!this.#isClosed, 'a closed log is not written')
    assert(this.#queue.length < queueMax, 'Raft limits the number of pending storage operations')
    return new Promise((resolve, reject) => {
      if (this.#failure !== undefined) reject(this.#failure)
      else this.#queue.push({ ...item, resolve, reject })
      this.#start()
    })
  }

  #start(): void {
    // Start writing at the end of the event loop iteration. All operations of this iteration can
    // then share the first record, and network messages are sent before the record is encrypted.
    this.#running ??= this.#turn().then(() => this.#run())
  }

  async #turn(): Promise<void> {
    await undefined
    const { soon } = this.#options
    if (soon !== undefined) await new Promise<void>((resolve) => soon(resolve))
  }

  async #run(): Promise<void> {
    while (this.#queue.length > 0 && !this.#isHeld && this.#failure === undefined) {
      const group = this.#nextGroup()
      try {
        await this.#write(group)
        this.#queue.splice(0, group.length)
        this.#counts.operations += group.length
        for (const item of group) item.resolve()
      } catch (error) {
        if (hasCode(error, 'disk-full')) {
          this.#isHeld = true
          this.#setFull(true)
        } else this.#fail(error)
      }
    }
    this.#running = undefined
  }

  /**
   * Returns the operations at the front of the queue that fit in one record, without removing them.
   */
  #nextGroup(): readonly Waiting[] {
    let count = 0
    let size = 0
    for (const { keys, bytes } of this.#queue) {
      const isAlone = keys !== undefined || bytes.length > pieceBytes
      size += bytes.length
      if (count > 0 && (isAlone || size > recordBytesWanted)) break
      count++
      if (isAlone) break
    }
    return this.#queue.slice(0, count)
  }

  /** Writes a group of operations and resolves when it is durable. */
  async #write(group: readonly Waiting[]): Promise<void> {
    const [first] = group
    if (first === undefined) return
    if (first.keys !== undefined) return await this.#seal(first.keys)
    const operations = group.map((item) => item.operation)
    // An empty operation needs no write. Its caller only waits for the earlier operations to become
    // durable.
    if (operations.every(isEmpty)) return
    this.#checkOrder(operations)
    if (first.bytes.length <= pieceBytes) {
      await this.#writeRecord({ operations: group.map((item) => item.bytes) }, operations)
    } else {
      for (const piece of piecesOf(first.bytes)) await this.#writeRecord({ piece }, operations)
    }
  }

  /**
   * Re-encrypts the log by rewriting all entries into unused files, so that no sector encrypted
   * with an older key remains. The entries are written as a single log operation, which makes the
   * rewrite atomic. Throws `disk-full`, after which the call can be retried.
   */
  async #seal(keys: DataKeys): Promise<void> {
    const { disk, directory } = this.#options
    await this.#preparing
    await this.#removeSpares(this.#spares)
    const { entries } = (await loadLog({ disk, directory, keys }))?.state ?? emptyLog
    this.#keys = keys
    await this.#rotate()
    const start = present(this.#current, 'the current segment').generation
    if (entries.length > 0) {
      const operation = { entries }
      const bytes = encodeOperation(operation)
      if (bytes.length <= pieceBytes) await this.#writeRecord({ operations: [bytes] }, [operation])
      else for (const piece of piecesOf(bytes)) await this.#writeRecord({ piece }, [operation])
    }
    const old = this.#older.filter((segment) => segment.generation < start)
    this.#older = this.#older.map((one) => (old.includes(one) ? { ...one, lastIndex: 0 } : one))
    // Write a record that marks the old segments as no longer needed.
    const same = { compactTo: this.#checkpoint.compactedTo }
    await this.#writeRecord({ operations: [encodeOperation(same)] }, [same])
    await this.#removeSpares(old.map(({ path }) => path))
  }

  async #removeSpares(paths: readonly string[]): Promise<void> {
    this.#spares = this.#spares.filter((path) => !paths.includes(path))
    const { disk, directory } = this.#options
    for (const path of paths) await disk.remove(path)
    if (paths.length > 0) await disk.syncDirectory(directory)
  }

  #checkOrder(operations: readonly LogOperation[]): void {
    let last = this.#lastIndex
    for (const operation of operations) {
      const first = operation.entries?.[0]?.index
      const base = operation.install?.index ?? last
      assert(first === undefined || first <= base + 1, `entry ${first} does not follow ${base}`)
      last = lastIndexAfter(operation, last)
    }
  }

  /**
   * Writes one record. `operations` are the operations that the record contains in full or in part.
   */
  async #writeRecord(content: RecordContent, operations: readonly LogOperation[]): Promise<void> {
    const isWhole = content.piece?.isLast !== false
    const after = isWhole ? operations.reduce(checkpointAfter, this.#checkpoint) : this.#checkpoint
    const isInstall = content.piece === undefined && operations.some((one) => one.install)
    const firstGeneration = (): number => this.#firstNeeded({ after, isInstall })
    let sealed = this.#sealRecord(content, firstGeneration())
    const { nextSector } = present(this.#current, 'the current segment')
    if (nextSector + sectorsOf(sealed.length) > segmentSectors) {
      await this.#rotate()
      sealed = this.#sealRecord(content, firstGeneration())
    }
    await this.#append(sealed)
    this.#checkpoint = after
    const current = present(this.#current, 'the current segment')
    const highest = Math.max(current.lastIndex, ...operations.map((one) => lastIndexAfter(one, 0)))
    this.#current = { ...current, lastIndex: highest }
    if (isWhole) {
      this.#lastIndex = operations.reduce((last, one) => lastIndexAfter(one, last), this.#lastIndex)
    }
    await this.#free(firstGeneration())
  }

  #sealRecord(content: RecordContent, firstGeneration: number): Uint8Array {
    const { path, records, keyId } = present(this.#current, 'the current segment')
    // A segment's header names one key for all its records, so a newer key takes effect in the next
    // segment.
    const { key } = findDataKey(this.#keys, { id: keyId, path })
    const record: WalRecord =
      records === 0 ? { ...content, checkpoint: this.#checkpoint, firstGeneration } : content
    const isFreeing = firstGeneration > this.#oldest()
    const sealed = seal(key, encodeRecord(isFreeing ? { ...record, firstGeneration } : record))
    if (sealed.length > recordBytesMax) {
      const why = `a log record has ${sealed.length} bytes, but the limit is ${recordBytesMax}`
      throw new CodedError('too-large', why)
    }
    return sealed
  }

  /** Appends a record and resolves when it is durable. */
  async #append(sealed: Uint8Array): Promise<void> {
    const current = present(this.#current, 'the current segment')
    const { file, nextSector, generation } = current
    const record = current.records + 1
    const bytes = formatRecord({ generation, record, firstSector: nextSector, sealed })
    const sectors = bytes.length / sectorBytes
    try {
      if (this.#dirtySectors > 0) {
        // Zero the sectors of the failed write, so that they cannot be mistaken for parts of the
        // new record.
        await blank(file, { from: nextSector, to: nextSector + this.#dirtySectors })
        await file.sync()
        this.#dirtySectors = 0
      }
      this.#dirtySectors = sectors
      await file.write(nextSector * sectorBytes, bytes)
    } catch (error) {
      if (isNoSpace(error)) throw this.#noSpace(reasonOf(error))
      throw error
    }
    await file.sync()
    this.#dirtySectors = 0
    this.#counts.syncs++
    this.#counts.records++
    this.#current = { ...current, records: record, nextSector: nextSector + sectors }
  }

  /** Switches to the next segment. Throws `disk-full`, in which case nothing has changed. */
  async #rotate(): Promise<void> {
    this.#wantSpare()
    await this.#preparing
    const [path] = this.#spares
    if (path === undefined) throw this.#noSpace('there is no space for the next segment')
    const [key] = this.#keys
    const before = this.#current
    const generation = (before?.generation ?? 0) + 1
    const file = await this.#options.disk.open(path, 'write')
    try {
      await file.write(
        0,
        formatHead(generation, { recordsBefore: before?.records ?? 0, keyId: key.id }),
      )
      // Sync the header before writing any record, so that a segment with records always has a
      // valid header.
      await file.sync()
    } catch (error) {
      await file.close()
      throw isNoSpace(error) ? this.#noSpace(reasonOf(error)) : error
    }
    this.#counts.syncs++
    this.#spares.shift()
    if (before !== undefined) {
      await before.file.close()
      const { file: _, nextSector: __, ...older } = before
      this.#older = [...this.#older, older]
    }
    this.#dirtySectors = 0
    const fresh = { path, generation, records: 0, lastIndex: 0, keyId: key.id }
    this.#current = { ...fresh, file, nextSector: 1 }
    this.#wantSpare()
  }

  /** Returns the generation number of the oldest segment in use. */
  #oldest(): number {
    return (this.#older[0] ?? present(this.#current, 'the current segment')).generation
  }

  /**
   * Returns the generation number of the oldest segment that is still needed after an operation.
   */
  #firstNeeded({ after, isInstall }: { after: Checkpoint; isInstall: boolean }): number {
    const needed = this.#older.find((segment) => segment.lastIndex > after.compactedTo)
    const current = present(this.#current, 'the current segment').generation
    return isInstall ? current : (needed?.generation ?? current)
  }

  async #free(firstGeneration: number): Promise<void> {
    const freed = this.#older.filter((segment) => segment.generation < firstGeneration)
    if (freed.length === 0) return
    this.#older = this.#older.slice(freed.length)
    this.#spares.push(...freed.map((segment) => segment.path))
    this.#setFull(false)
    await this.#trimSpares()
  }

  async #trimSpares(): Promise<void> {
    // The directory is not synced after the removal. If a removed file reappears after a crash, it
    // simply becomes a spare segment again.
    for (const path of this.#spares.splice(sparesMax)) await this.#options.disk.remove(path)
  }

  /** Starts preparing a spare segment if there is none, so that it is ready before it is needed. */
  #wantSpare(): void {
    if (this.#spares.length > 0 || this.#isClosed) return
    this.#preparing ??= this.#prepareSpare().finally(() => {
      this.#preparing = undefined
    })
  }

  /**
   * Creates a segment filled with zeros, so that later writes never change the file's size or
   * allocate disk blocks.
   */
  async #prepareSpare(): Promise<void> {
    const { disk, directory, log } = this.#options
    const taken = new Set([...this.#older, ...this.#currentList()].map((one) => one.path))
    for (const spare of this.#spares) taken.add(spare)
    let number = 1
    while (taken.has(segmentPath(directory, number))) number++
    const path = segmentPath(directory, number)
    try {
      const file = await disk.open(path, 'create')
      try {
        const zeros = new Uint8Array(zeroBytes)
        for (let at = 0; at < segmentBytes; at += zeroBytes) await file.write(at, zeros)
        await file.sync()
      } finally {
        await file.close()
      }
      await disk.syncDirectory(directory)
    } catch (error) {
      log('warn', 'wal.no-space', { path, error: reasonOf(error) })
      await disk.remove(path).catch(() => undefined)
      // Normally, queued writes wait until the disk has space. A log that is still being created
      // has no queue, so an error is thrown instead.
      if (this.#current === undefined) {
        throw isNoSpace(error) ? this.#noSpace(reasonOf(error)) : ioError(path, error)
      }
      this.#setFull(true)
      return
    }
    this.#spares.push(path)
    this.#setFull(false)
  }

  #currentList(): readonly LiveSegment[] {
    return this.#current === undefined ? [] : [this.#current]
  }

  #setFull(isFull: boolean): void {
    if (!isFull && this.#isHeld) {
      this.#isHeld = false
      this.#start()
    }
    if (this.#isFull === isFull) return
    this.#isFull = isFull
    const { log, directory } = this.#options
    if (isFull) log('error', 'wal.full', { directory })
    else log('info', 'wal.freed', { directory })
    this.#options.onSpace(isFull)
  }

  #noSpace(why: string): CodedError {
    const { directory } = this.#options
    const text = `${directory}: the log cannot be written: ${why}; free some space on its file system`
    return new CodedError('disk-full', text, { detail: { directory } })
  }

  #fail(error: unknown): void {
    const path = this.#current?.path ?? this.#options.directory
    const failure = error instanceof CodedError ? error : ioError(path, error)
    this.#failure = failure
    for (const item of this.#queue.splice(0)) item.reject(failure)
    this.#options.log('error', 'wal.failed', { error: failure.message })
    this.#options.onFatal(failure)
  }
}

type RecordContent = Pick<WalRecord, 'operations' | 'piece'>

function* piecesOf(bytes: Uint8Array): Generator<WalPiece> {
  const count = Math.ceil(bytes.length / pieceBytes)
  for (let number = 0; number < count; number++) {
    const part = bytes.subarray(number * pieceBytes, (number + 1) * pieceBytes)
    yield { number, isLast: number === count - 1, bytes: part }
  }
}

function checkpointAfter(before: Checkpoint, operation: LogOperation): Checkpoint {
  const { install, compactTo } = operation
  const compactedTo = install?.index ?? before.compactedTo
  return {
    hardState: hardStateAfter(before.hardState, operation),
    installed: install ?? before.installed,
    compactedTo: Math.max(compactedTo, compactTo ?? 0),
  }
}

function isEmpty({ hardState, entries, install, compactTo }: LogOperation): boolean {
  return (hardState ?? entries ?? install ?? compactTo) === undefined
}

function lastIndexAfter(operation: LogOperation, before: number): number {
  const { entries, install } = operation
  return entries?.[entries.length - 1]?.index ?? install?.index ?? before
}

async function blank(file: DiskFile, { from, to }: { from: number; to: number }): Promise<void> {
  await file.write(from * sectorBytes, new Uint8Array((to - from) * sectorBytes))
}

function segmentPath(directory: string, number: number): string {
  return `${directory}/${String(number).padStart(5, '0')}${segmentSuffix}`
}

function ioError(path: string, error: unknown): CodedError {
  const text =
    `${path}: ${shortReasonOf(error)}; the state of the disk is unknown, so the agent must exit; ` +
    'check the disk (dmesg, smartctl) and start the agent again, which rereads and verifies the log'
  return new CodedError('damaged-data', text, {
    detail: { path, hasOwnRemedy: true },
    cause: error,
  })
}
