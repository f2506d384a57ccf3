// Reads a container's log lines from the records that its launcher writes (see launch.ts).
//
//   log.2   log.1   log        oldest first; the last file may grow or be renamed during a read
//
// A record holds the output of one read from the container, so it may contain many lines or part of
// a line. A line gets the timestamp of its first record. An incomplete record at the end of a file
// is read again later. Data corrupted by a power failure is skipped up to the next plausible
// header. For `--tail` and `--since`, log-start.ts finds the position at which to start.

import { type FSWatcher, watch } from 'node:fs'
import { type FileHandle, open, readdir } from 'node:fs/promises'
import { join } from 'node:path'
import { lockShared } from '../../../net/linux/file.ts'
import { ignoreAbsent, statIfAny } from '../../base/async-files.ts'
import type { LogEntry, LogOptions } from '../executor.ts'
import { launchFiles, logName } from './launcher/launch-status.ts'
import {
  atMsOf,
  headerBytes,
  type LogRecord,
  lengthAt,
  newline,
  nextHeader,
  recordAt,
} from './log-record.ts'
import { findStart } from './log-start.ts'

export interface LogSource {
  readonly directory: string
  /** Returns false once the container has exited and its log is complete. */
  readonly isRunning: () => boolean
}

const chunkBytes = 256 * 1024
/** As in Docker, longer lines are split into fragments of this size. */
const pieceBytes = 16 * 1024
/** The polling interval. Polling detects changes that the file watcher missed. */
const lookMs = 1_000
/** The size of the timestamp at the start of a record. */
const timeBytes = 16

export interface ReadOptions extends LogOptions {
  /**
   * Whether to return output as it was written instead of line by line. A prompt without a newline
   * then appears too.
   */
  readonly isRaw?: boolean
  /**
   * Pass the unlock function that `holdLog` returned, if no output may be lost. The container then
   * waits for this reader before the oldest log file is overwritten. The reader takes its own lock,
   * and then calls the unlock function.
   */
  readonly heldUntil?: () => void
  /** Called when a followed log has been read to its end. All later output is then yielded. */
  readonly onCaughtUp?: () => void
}

/**
 * Locks the log so that no output is lost before a reader starts. Returns a function that releases
 * the lock.
 */
export async function holdLog(directory: string): Promise<() => void> {
  const file = await open(join(directory, launchFiles.log), 'a', 0o640)
  lockShared(file.fd)
  return () => void file.close().catch(() => undefined)
}

/** Yields a container's log entries until the log ends or the signal aborts. */
export async function* readLog(
  source: LogSource,
  options: ReadOptions,
  signal: AbortSignal,
): AsyncIterable<LogEntry> {
  const { tail, sinceMs = 0, untilMs = Number.POSITIVE_INFINITY } = options
  const last: LogEntry[] = []
  let hasCaughtUp = tail === undefined
  for await (const found of entries(source, options, signal)) {
    if (found === 'caught-up') {
      if (!hasCaughtUp) yield* newest(last, tail)
      hasCaughtUp = true
      options.onCaughtUp?.()
      continue
    }
    const { atMs, entry } = found
    if (atMs > untilMs) break
    if (atMs < sinceMs || !options[entry.stream]) continue
    if (hasCaughtUp) yield entry
    else if (tail !== undefined && tail > 0) {
      last.push(entry)
      // Old lines are dropped in batches, because dropping them one at a time would take quadratic
      // time.
      if (last.length >= tail * 2) last.splice(0, last.length - tail)
    }
  }
  if (!hasCaughtUp) yield* newest(last, tail)
}

function newest(entries: readonly LogEntry[], tail = 0): readonly LogEntry[] {
  return entries.slice(Math.max(0, entries.length - tail))
}

interface TimedEntry {
  readonly atMs: number
  readonly entry: LogEntry
}

async function* entries(
  source: LogSource,
  options: ReadOptions,
  signal: AbortSignal,
): AsyncIterable<TimedEntry | 'caught-up'> {
  const { follow, isRaw = false, heldUntil, tail, sinceMs } = options
  const lines = isRaw ? pieces : new Lines()
  const changes = follow ? new Changes(source.directory) : undefined
  let file: LogFile | undefined
  let next: LogFile | undefined
  let isFirst = true
  try {
    file = await oldest(source.directory)
    // The log file may not exist yet, because the launcher reports that the container is running
    // before it creates the file.
    while (file === undefined && changes !== undefined && source.isRunning() && !signal.aborted) {
      await changes.next(signal)
      file = await oldest(source.directory)
    }
    file ??= await oldest(source.directory)
    if (file !== undefined && !isRaw && (tail !== undefined || sinceMs !== undefined)) {
      file = await skipOlder(source.directory, file, options)
    }
    if (heldUntil !== undefined) file?.hold()
    heldUntil?.()
    while (file !== undefined && !signal.aborted) {
      // Check whether the container is running before reading the log. In the opposite order,
      // output that is written just before the container exits could be missed.
      const isRunning = source.isRunning()
      for await (const { record } of file.records()) yield* lines.take(record)
      next = await following(source.directory, file)
      if (next !== undefined) {
        if (heldUntil !== undefined) next.hold()
        // Read the old file once more, because records may have been appended between the last read
        // and the log rotation.
        for await (const { record } of file.records()) yield* lines.take(record)
        await file.close()
        file = next
        next = undefined
        continue
      }
      if (changes === undefined || !isRunning) break
      if (isFirst) yield 'caught-up'
      isFirst = false
      await changes.next(signal)
    }
    yield* lines.rest()
  } finally {
    changes?.close()
    await Promise.all([file?.close(), next?.close()])
  }
}

/**
 * Finds where reading should start for `--tail` and `--since`. Returns the log file that contains
 * that position, with its read offset set. The other log files are closed.
 */
async function skipOlder(directory: string, first: LogFile, options: LogOptions): Promise<LogFile> {
  const files = [first]
  let found = first
  try {
    // The loop is bounded, because a container may rotate its log faster than the files can be
    // opened.
    for (let left = (await ages(directory)).length - 1; left > 0; left--) {
      const next = await following(directory, files.at(-1) ?? first)
      if (next === undefined) break
      files.push(next)
    }
    const start = await findStart(files, options)
    if (start !== undefined) found = start.file
    found.seek(start?.position ?? 0)
    return found
  } finally {
    await Promise.all(files.filter((file) => file !== found).map((file) => file.close()))
  }
}

/** A position in a log. It stays valid when the log is rotated. */
export interface RecordPosition {
  readonly file: string
  readonly offset: number
}

export interface FollowOptions {
  readonly directory: string
  /** The position at which to continue. By default, the log is read from its beginning. */
  readonly from: RecordPosition | undefined
  /** Aborts when the container has exited and its log is complete. */
  readonly exited: AbortSignal
  /** Reports that the reader's file was rotated away, so that records may have been missed. */
  readonly onGap: () => void
}

interface PlacedRecord {
  readonly record: LogRecord
  readonly at: RecordPosition
  readonly next: RecordPosition
}

/** Yields a log's records with their positions, until the log is complete or the signal aborts. */
export async function* followRecords(
  options: FollowOptions,
  signal: AbortSignal,
): AsyncIterable<PlacedRecord> {
  const { directory, exited, onGap } = options
  const changes = new Changes(directory)
  const wakeUp = AbortSignal.any([exited, signal])
  let file: LogFile | undefined
  let next: LogFile | undefined
  try {
    file = await resume(options)
    while (!signal.aborted) {
      const isComplete = exited.aborted
      file ??= await oldest(directory)
      if (file !== undefined) {
        // The next file is opened first, so that the current file is complete when it is read.
        next = await following(directory, file)
        if (next !== undefined && (await ageOf(directory, file)) === undefined) onGap()
        yield* placedRecords(file)
      }
      if (next !== undefined) {
        await file?.close()
        file = next
        next = undefined
      } else if (isComplete) break
      else await changes.next(wakeUp)
    }
  } finally {
    changes.close()
    await Promise.all([file?.close(), next?.close()])
  }
}

async function* placedRecords(source: LogFile): AsyncIterable<PlacedRecord> {
  let file: string | undefined
  for await (const { record, offset } of source.records()) {
    file ??= await source.identity()
    const next = { file, offset: offset + headerBytes + record.data.length }
    yield { record, at: { file, offset }, next }
  }
}

/** Opens the log at the saved position. Returns undefined if the log does not contain it. */
async function resume({ directory, from, onGap }: FollowOptions): Promise<LogFile | undefined> {
  let file = from === undefined ? undefined : await oldest(directory)
  if (from === undefined || file === undefined) return undefined
  while (file !== undefined) {
    const current: LogFile = file
    let isFound = false
    try {
      isFound = (await current.identity()) === from.file
      if (isFound) {
        // A power failure can cut off records that had already been read.
        current.seek(Math.min(from.offset, await current.size()))
        return current
      }
      file = await following(directory, current)
    } finally {
      if (!isFound) await current.close()
    }
  }
  onGap()
  return undefined
}

/** A file that is read as it grows. */
class LogFile {
  readonly inode: number
  readonly #handle: FileHandle
  #position = 0

  constructor(handle: FileHandle, inode: number) {
    this.#handle = handle
    this.inode = inode
  }

  /** Locks the file against rotation until it is closed. */
  hold(): void {
    lockShared(this.#handle.fd)
  }

  async size(): Promise<number> {
    return (await this.#handle.stat()).size
  }

  /** Reads a byte range. The result is shorter than the range if the file ends first. */
  async bytes({ from, to }: { readonly from: number; readonly to: number }): Promise<Buffer> {
    const bytes = Buffer.allocUnsafe(to - from)
    const { bytesRead } = await this.#handle.read(bytes, 0, bytes.length, from)
    return bytes.subarray(0, bytesRead)
  }

  /** Sets the position from which `records` continues. */
  seek(position: number): void {
    this.#position = position
  }

  /**
   * Returns a name that identifies the file after it has been renamed. The name includes the time
   * of the first record, because the file system reuses the inodes of deleted files.
   */
  async identity(): Promise<string> {
    return `${this.inode}-${(await this.bytes({ from: 0, to: timeBytes })).toString('hex')}`
  }

  /** Yields the complete records that were added since the last call, with their offsets. */
  async *records(): AsyncIterable<{ readonly record: LogRecord; readonly offset: number }> {
    let rest: Buffer = Buffer.alloc(0)
    for (;;) {
      const chunk = await this.bytes({ from: this.#position, to: this.#position + chunkBytes })
      if (chunk.length === 0) break
      this.#position += chunk.length
      rest = Buffer.concat([rest, chunk])
      let at = nextHeader(rest, 0)
      for (let length = lengthAt(rest, at); length !== undefined; length = lengthAt(rest, at)) {
        yield { record: recordAt(rest, at), offset: this.#position - rest.length + at }
        at = nextHeader(rest, at + headerBytes + length)
      }
      rest = rest.subarray(at)
    }
    // An incomplete record is read again by the next call.
    this.#position -= rest.length
  }

  async close(): Promise<void> {
    await this.#handle.close()
  }
}

/**
 * Opens the log file that has been rotated `age` times. Returns 'another' if `isRight` reports that
 * the log was rotated in the meantime. Returns undefined if the file does not exist. The file
 * handle is closed on every failure, because Node terminates the process if an open handle is
 * garbage-collected.
 */
async function opened(
  directory: string,
  age: number,
  isRight: () => Promise<boolean>,
): Promise<LogFile | 'another' | undefined> {
  let handle: FileHandle
  try {
    handle = await open(join(directory, logName(age)), 'r')
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== 'ENOENT') throw error
    return (await isRight()) ? undefined : 'another'
  }
  let file: LogFile | undefined
  try {
    const { ino } = await handle.stat()
    if (await isRight()) file = new LogFile(handle, ino)
    return file ?? 'another'
  } finally {
    if (file === undefined) await handle.close()
  }
}

async function ages(directory: string): Promise<readonly number[]> {
  const pattern = new RegExp(`^${launchFiles.log}(?:\\.(\\d+))?$`)
  // The container may have been removed during the read.
  return ((await readdir(directory).catch(ignoreAbsent)) ?? [])
    .flatMap((name) => {
      const match = pattern.exec(name)
      return match === null ? [] : [Number(match[1] ?? 0)]
    })
    .sort((left, right) => right - left)
}

async function oldest(directory: string): Promise<LogFile | undefined> {
  for (;;) {
    const [age] = await ages(directory)
    if (age === undefined) return undefined
    // The log may have been rotated between listing and opening the file.
    const file = await opened(directory, age, async () => (await ages(directory))[0] === age)
    if (file !== 'another') return file
  }
}

/** Opens the next newer log file, or returns undefined if `file` is the newest. */
async function following(directory: string, file: LogFile): Promise<LogFile | undefined> {
  for (;;) {
    const own = await ageOf(directory, file)
    if (own === 0) return undefined
    // If log rotation has overwritten the reader's current file, the reader has fallen behind. It
    // continues with the oldest remaining file.
    if (own === undefined) return oldest(directory)
    // The callback verifies that log rotation did not rename the next newer file before that file
    // was opened. Rotation renames older files first. If `file` still has the same name, the newer
    // file has therefore not been renamed either.
    const next = await opened(directory, own - 1, () => isAt(directory, own, file))
    if (next !== 'another') return next
  }
}

/**
 * Searches the log files from the newest to the oldest. A concurrent rotation moves each file to an
 * older position, which the search has not reached yet, so the search cannot miss the file.
 */
async function ageOf(directory: string, file: LogFile): Promise<number | undefined> {
  if (await isAt(directory, 0, file)) return 0
  // Rotation can add files during the search, so the list is read for each step.
  for (let age = 1; age <= ((await ages(directory))[0] ?? 0) + 1; age++) {
    if (await isAt(directory, age, file)) return age
  }
  return undefined
}

async function isAt(directory: string, age: number, file: LogFile): Promise<boolean> {
  return (await statIfAny(join(directory, logName(age))))?.ino === file.inode
}

/** Waits for changes in a directory. Changes that happened since the previous wait count too. */
class Changes {
  readonly #watcher: FSWatcher | undefined
  #hasChanged = false
  #wake: () => void = () => undefined

  constructor(directory: string) {
    const notice = (): void => {
      this.#hasChanged = true
      this.#wake()
    }
    // If the machine has run out of inotify watches, polling is enough.
    try {
      this.#watcher = watch(directory, { persistent: false }, notice)
      this.#watcher.on('error', () => undefined)
    } catch {
      this.#watcher = undefined
    }
  }

  async next(signal: AbortSignal): Promise<void> {
    if (!this.#hasChanged && !signal.aborted) {
      await new Promise<void>((resolve) => {
        const timer = setTimeout(resolve, lookMs)
        this.#wake = () => {
          clearTimeout(timer)
          resolve()
        }
        signal.addEventListener('abort', this.#wake, { once: true })
      })
      signal.removeEventListener('abort', this.#wake)
    }
    this.#hasChanged = false
  }

  close(): void {
    this.#watcher?.close()
  }
}

/** An incomplete line. */
interface Begun {
  readonly record: LogRecord
  readonly parts: Buffer[]
  length: number
}

/** Passes records through without splitting them into lines. */
const pieces: Pick<Lines, 'take' | 'rest'> = {
  *take(record) {
    yield timed({ record, parts: [record.data], length: record.data.length })
  },
  *rest() {},
}

/** Assembles lines from records, separately for each stream. */
export class Lines {
  readonly #begun = new Map<LogEntry['stream'], Begun>()

  /** Continues the incomplete lines that `begun` returned earlier. */
  constructor(begun: readonly LogRecord[] = []) {
    for (const record of begun) {
      this.#begun.set(record.stream, { record, parts: [record.data], length: record.data.length })
    }
  }

  /** Returns the incomplete lines. */
  begun(): readonly LogRecord[] {
    return [...this.#begun.values()].map(({ record, parts }) => ({
      ...record,
      data: Buffer.concat(parts),
    }))
  }

  *take(record: LogRecord): Iterable<TimedEntry> {
    const { stream, data } = record
    let at = 0
    while (at < data.length) {
      const begun = this.#begun.get(stream) ?? { record, parts: [], length: 0 }
      const end = data.indexOf(newline, at)
      const limit = at + pieceBytes - begun.length
      const isWhole = end !== -1 && end < limit
      const to = Math.min(isWhole ? end + 1 : limit, data.length)
      begun.parts.push(data.subarray(at, to))
      begun.length += to - at
      at = to
      if (isWhole || begun.length >= pieceBytes) {
        this.#begun.delete(stream)
        yield timed(begun)
      } else this.#begun.set(stream, begun)
    }
  }

  /** Yields the remaining lines that have no final newline. */
  *rest(): Iterable<TimedEntry> {
    for (const begun of this.#begun.values()) yield timed(begun)
    this.#begun.clear()
  }
}

function timed({ record, parts }: Begun): TimedEntry {
  const { seconds, nanoseconds, stream } = record
  const [only, ...more] = parts
  const data = only !== undefined && more.length === 0 ? only : Buffer.concat(parts)
  const time = `${formatSecond(seconds)}.${String(nanoseconds).padStart(9, '0')}Z`
  return { atMs: atMsOf(record), entry: { stream, time, data } }
}

/** Caches the formatted time, because most lines have the same second as the previous line. */
let lastSecond = { seconds: -1, text: '' }

function formatSecond(seconds: number): string {
  if (seconds !== lastSecond.seconds) {
    lastSecond = { seconds, text: new Date(seconds * 1_000).toISOString().slice(0, 19) }
  }
  return lastSecond.text
}
