// Stores the access log of one service on this node, in the files NAME and NAME.1 (the older one).
// Each line starts with its time. To spare flash storage, lines are appended in batches and are not
// synced, so a crash loses the newest lines. Readers also see the lines that are not written yet.

import { appendFile, mkdir, readFile, rename, rm, stat } from 'node:fs/promises'
import { dirname } from 'node:path'
import { reasonOf } from '../../core/base/error.ts'
import type { Log } from '../../core/base/log-record.ts'
import { formatTime, minuteMs } from '../../core/base/time.ts'
import type { Clock } from '../base/clock.ts'

export interface AccessFileOptions {
  readonly path: string
  /** Returns the size limit of each of the two files. */
  readonly fileBytesMax: () => number
  readonly clock: Pick<Clock, 'steadyMs' | 'after'>
  readonly log: Log
}

/** Lines are written after this time, or as soon as `batchBytes` have accumulated. */
const batchMs = 30_000
const batchBytes = 128 * 1024
/** Lines are dropped while this much is waiting for a slow disk or a slow reader. */
const waitingBytesMax = 1024 * 1024
const storedLine = /^\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{9}Z [ -~]+$/

export class AccessFile {
  readonly #options: AccessFileOptions
  readonly #unwritten = new LineQueue()
  readonly #followers = new Map<LineQueue, () => void>()
  /** The end of the chain of file operations, which run one at a time. */
  #work: Promise<unknown> = Promise.resolve()
  #cancelTimer: (() => void) | undefined
  #isFlushQueued = false
  /** The time at which a failure was last logged. It is undefined while writes succeed. */
  #failedAtMs: number | undefined
  /** False until this process has appended to the file, whose last line may be incomplete. */
  #isTerminated = false
  #isClosed = false
  #lastUs = 0

  constructor(options: AccessFileOptions) {
    this.#options = options
  }

  add(atMs: number, text: string): void {
    const line = `${this.#stamp(atMs)} ${text}`
    this.#unwritten.push(line)
    for (const [queue, wake] of this.#followers) {
      queue.push(line)
      wake()
    }
    if (this.#unwritten.bytes >= batchBytes) this.#flush()
    else this.#cancelTimer ??= this.#options.clock.after(batchMs, () => this.#flush())
  }

  /** Yields all stored lines as one batch. With `follow`, it then yields new lines as they arrive. */
  async *read(follow: boolean, signal: AbortSignal): AsyncIterable<readonly string[]> {
    const { path } = this.#options
    const queue = new LineQueue()
    let wake = (): void => undefined
    const onChange = (): void => wake()
    signal.addEventListener('abort', onChange)
    try {
      yield await this.#enqueue(async () => {
        const texts = await Promise.all([`${path}.1`, path].map(readIfPresent))
        const stored = texts.flatMap((text) => text.split('\n').slice(0, -1))
        if (follow) this.#followers.set(queue, onChange)
        return [...stored.filter((line) => storedLine.test(line)), ...this.#unwritten.lines()]
      })
      while (follow && !signal.aborted && !this.#isClosed) {
        const lines = queue.take()
        if (lines.length > 0) yield lines
        else {
          await new Promise<void>((resolve) => {
            wake = resolve
          })
        }
      }
    } finally {
      signal.removeEventListener('abort', onChange)
      this.#followers.delete(queue)
    }
  }

  /** Writes the remaining lines, and ends the readers. */
  async close(): Promise<void> {
    this.#isClosed = true
    for (const wake of this.#followers.values()) wake()
    this.#flush()
    await this.#work
  }

  async remove(): Promise<void> {
    const { path } = this.#options
    this.#unwritten.take()
    await this.close()
    await Promise.all([path, `${path}.1`].map((file) => rm(file, { force: true })))
  }

  /**
   * Formats a time. Consecutive lines get different times, because a reader that reconnects resumes
   * after the time of its last line. Only a clock that was set back makes the time decrease.
   */
  #stamp(atMs: number): string {
    const atUs = Math.round(atMs * 1_000)
    const isBehind = atUs <= this.#lastUs && this.#lastUs - atUs < 1_000_000
    this.#lastUs = isBehind ? this.#lastUs + 1 : atUs
    const seconds = formatTime(Math.floor(this.#lastUs / 1_000_000) * 1_000).slice(0, 19)
    return `${seconds}.${String(this.#lastUs % 1_000_000).padStart(6, '0')}000Z`
  }

  #flush(): void {
    this.#cancelTimer?.()
    this.#cancelTimer = undefined
    if (this.#isFlushQueued) return
    this.#isFlushQueued = true
    void this.#enqueue(async () => {
      const { log, clock } = this.#options
      this.#isFlushQueued = false
      const count = this.#unwritten.count
      const lines = this.#unwritten.take()
      if (lines.length === 0) return
      try {
        await this.#append(lines)
        if (this.#failedAtMs !== undefined) log('info', 'access-log.recovered')
        this.#failedAtMs = undefined
      } catch (error) {
        if (clock.steadyMs() - (this.#failedAtMs ?? -Infinity) >= minuteMs) {
          this.#failedAtMs = clock.steadyMs()
          log('error', 'access-log.failed', { reason: reasonOf(error) })
        }
        this.#isTerminated = false
        this.#unwritten.drop(count, lines.at(-1) ?? '')
      }
    })
  }

  async #append(lines: readonly string[]): Promise<void> {
    const { path, fileBytesMax } = this.#options
    const text = `${this.#isTerminated ? '' : '\n'}${lines.join('\n')}\n`
    await mkdir(dirname(path), { recursive: true, mode: 0o700 })
    const size = (await stat(path).catch(() => undefined))?.size ?? 0
    if (size > 0 && size + text.length > fileBytesMax()) await rename(path, `${path}.1`)
    await appendFile(path, text, { mode: 0o600 })
    this.#isTerminated = true
  }

  #enqueue<T>(act: () => Promise<T>): Promise<T> {
    const result = this.#work.then(act)
    this.#work = result.catch(() => undefined)
    return result
  }
}

/** Returns the text of the line that stands for dropped lines. */
export function droppedText(count: number): string {
  return `The access log dropped ${count} ${count === 1 ? 'line' : 'lines'} here, because this node could not store or send them in time.`
}

/** A bounded queue. Lines that do not fit are replaced by one line that gives their number. */
class LineQueue {
  bytes = 0
  /** The number of lines since the last `take`, including the dropped ones. */
  count = 0
  #lines: string[] = []
  #dropped = 0
  #droppedAt = ''

  push(line: string): void {
    if (this.bytes >= waitingBytesMax) return this.drop(1, line)
    if (this.#dropped > 0) this.#lines = this.lines()
    this.#dropped = 0
    this.#lines.push(line)
    this.bytes += line.length
    this.count += 1
  }

  drop(count: number, lastLine: string): void {
    this.#dropped += count
    this.#droppedAt = lastLine.slice(0, lastLine.indexOf(' '))
    this.count += count
  }

  lines(): string[] {
    if (this.#dropped === 0) return this.#lines
    return [...this.#lines, `${this.#droppedAt} ${droppedText(this.#dropped)}`]
  }

  take(): readonly string[] {
    const lines = this.lines()
    this.#lines = []
    this.#dropped = 0
    this.bytes = 0
    this.count = 0
    return lines
  }
}

/** A file that cannot be read is treated as empty, so that the lines in memory are still shown. */
function readIfPresent(path: string): Promise<string> {
  return readFile(path, 'latin1').catch(() => '')
}
