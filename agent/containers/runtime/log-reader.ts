// Log reader: the lines of a container, out of the records that its launcher writes (launch.ts).
//
//   log.2   log.1   log        the oldest first; the last one may grow, and be renamed while we read
//
// A record is what the program wrote at once, so it may hold many lines or a part of one. A line
// has the time of its beginning. The end of a file may be half a record: the rest comes soon. What a
// power cut has left in the middle of a file is passed over, to the next record that can be one.
// Where only the last lines are asked for, log-start.ts says what need not be read.

import { closeSync, type FSWatcher, openSync, readdirSync, statSync, watch } from 'node:fs'
import { type FileHandle, open } from 'node:fs/promises'
import { join } from 'node:path'
import { lockShared } from '../../../net/linux/file.ts'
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
  /** False once the container has ended: what is there then is all. */
  readonly isRunning: () => boolean
}

const chunkBytes = 256 * 1024
/** Longer lines come in pieces, as by Docker. */
const pieceBytes = 16 * 1024
/** A change that no notification has come of is seen by then. */
const lookMs = 1_000

export interface ReadOptions extends LogOptions {
  /** As it was written, not line by line: a prompt waits for its answer without a line's end. */
  readonly isRaw?: boolean
  /**
   * Nothing may be missed: the container waits for this reader before it drops its oldest file. Until the
   * reader is there `holdLog` does that for it, and is let go of then.
   */
  readonly heldUntil?: () => void
}

/** Keeps all that is written from now on, for a reader who is to come. Returns what lets go of it. */
export function holdLog(directory: string): () => void {
  const fd = openSync(join(directory, launchFiles.log), 'a', 0o640)
  lockShared(fd)
  let isHeld = true
  return () => {
    if (isHeld) closeSync(fd)
    isHeld = false
  }
}

/** The lines of a container. Ends at the end, or when the signal aborts. */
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
      continue
    }
    const { atMs, entry } = found
    if (atMs > untilMs) break
    if (atMs < sinceMs || !options[entry.stream]) continue
    if (hasCaughtUp) yield entry
    else if (tail !== undefined && tail > 0) {
      last.push(entry)
      // Not each time: moving all of them for one would cost the square.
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
    // The launcher says that its container runs before it opens the log.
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
      // Asked before reading: what comes after the last words is not lost.
      const isRunning = source.isRunning()
      for await (const record of file.records()) yield* lines.take(record)
      next = await following(source.directory, file)
      if (next !== undefined) {
        if (heldUntil !== undefined) next.hold()
        // Its last words may have come after we had looked, and before it was full.
        for await (const record of file.records()) yield* lines.take(record)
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

// Files

/** The file in which reading may begin, this one or a newer, set to that place. The others are closed. */
async function skipOlder(directory: string, first: LogFile, options: LogOptions): Promise<LogFile> {
  const files = [first]
  let found = first
  try {
    // No more than there are now: a container may make them faster than we open them.
    for (let left = ages(directory).length - 1; left > 0; left--) {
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

/** A file that is read as it grows. */
class LogFile {
  readonly inode: number
  readonly #handle: FileHandle
  #position = 0

  constructor(handle: FileHandle, inode: number) {
    this.#handle = handle
    this.inode = inode
  }

  /** Until it is closed. */
  hold(): void {
    lockShared(this.#handle.fd)
  }

  async size(): Promise<number> {
    return (await this.#handle.stat()).size
  }

  /** Fewer where the file ends. */
  async bytes({ from, to }: { readonly from: number; readonly to: number }): Promise<Buffer> {
    const bytes = Buffer.allocUnsafe(to - from)
    const { bytesRead } = await this.#handle.read(bytes, 0, bytes.length, from)
    return bytes.subarray(0, bytesRead)
  }

  /** `records` goes on from there. */
  seek(position: number): void {
    this.#position = position
  }

  /** Whole records that have come since. */
  async *records(): AsyncIterable<LogRecord> {
    let rest: Buffer = Buffer.alloc(0)
    for (;;) {
      const chunk = await this.bytes({ from: this.#position, to: this.#position + chunkBytes })
      if (chunk.length === 0) break
      this.#position += chunk.length
      rest = Buffer.concat([rest, chunk])
      let at = nextHeader(rest, 0)
      for (let length = lengthAt(rest, at); length !== undefined; length = lengthAt(rest, at)) {
        yield recordAt(rest, at)
        at = nextHeader(rest, at + headerBytes + length)
      }
      rest = rest.subarray(at)
    }
    // The rest is read again, once all of it is there.
    this.#position -= rest.length
  }

  async close(): Promise<void> {
    await this.#handle.close()
  }
}

/**
 * The file of that age, if `isRight` still says so once it is open. Undefined where none is. Whatever goes
 * wrong, it is closed: Node ends a process that leaves that to its garbage collection.
 */
async function opened(
  directory: string,
  age: number,
  isRight: () => boolean,
): Promise<LogFile | 'another' | undefined> {
  let handle: FileHandle
  try {
    handle = await open(join(directory, logName(age)), 'r')
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== 'ENOENT') throw error
    return isRight() ? undefined : 'another'
  }
  let file: LogFile | undefined
  try {
    const { ino } = await handle.stat()
    if (isRight()) file = new LogFile(handle, ino)
    return file ?? 'another'
  } finally {
    if (file === undefined) await handle.close()
  }
}

function ages(directory: string): readonly number[] {
  const pattern = new RegExp(`^${launchFiles.log}(?:\\.(\\d+))?$`)
  return readdirSync(directory)
    .flatMap((name) => {
      const match = pattern.exec(name)
      return match === null ? [] : [Number(match[1] ?? 0)]
    })
    .sort((left, right) => right - left)
}

async function oldest(directory: string): Promise<LogFile | undefined> {
  for (;;) {
    const [age] = ages(directory)
    if (age === undefined) return undefined
    // It may have grown older before it was opened, and another have taken its name.
    const file = await opened(directory, age, () => ages(directory)[0] === age)
    if (file !== 'another') return file
  }
}

/** The file that came after this one; undefined while it is the newest. */
async function following(directory: string, file: LogFile): Promise<LogFile | undefined> {
  for (;;) {
    const [eldest = 0] = ages(directory)
    // The newest first: files grow older while we look, and none is overlooked that way.
    const all = Array.from({ length: eldest + 2 }, (_, age) => age)
    const own = all.find((age) => inodeOf(directory, age) === file.inode)
    if (own === 0) return undefined
    // One that is gone: we were slower than the container, and go on with the oldest there is.
    if (own === undefined) return oldest(directory)
    // Older ones are renamed first: where ours still is, the next was what its name says.
    const next = await opened(directory, own - 1, () => inodeOf(directory, own) === file.inode)
    if (next !== 'another') return next
  }
}

function inodeOf(directory: string, age: number): number | undefined {
  return statSync(join(directory, logName(age)), { throwIfNoEntry: false })?.ino
}

/** Notices when something in a folder may have changed, also since it was last asked. */
class Changes {
  readonly #watcher: FSWatcher | undefined
  #hasChanged = false
  #wake: () => void = () => undefined

  constructor(directory: string) {
    const notice = (): void => {
      this.#hasChanged = true
      this.#wake()
    }
    // Without a watch (there may be too many on this machine) the timer is enough.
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

// Lines

/** A line that has begun. */
interface Begun {
  readonly record: LogRecord
  readonly parts: Buffer[]
  length: number
}

/** Records as they are. */
const pieces: Pick<Lines, 'take' | 'rest'> = {
  *take(record) {
    yield timed({ record, parts: [record.data], length: record.data.length })
  },
  *rest() {},
}

/** Puts lines together out of records, for each stream apart. */
class Lines {
  readonly #begun = new Map<LogEntry['stream'], Begun>();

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

  /** What had no end. */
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

/** Most lines are of the same second as the one before them. */
let lastSecond = { seconds: -1, text: '' }

function formatSecond(seconds: number): string {
  if (seconds !== lastSecond.seconds) {
    lastSecond = { seconds, text: new Date(seconds * 1_000).toISOString().slice(0, 19) }
  }
  return lastSecond.text
}
