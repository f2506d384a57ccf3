// Sends the log of one container to its log server.
//
//   container --> launcher --> log files --> forwarder --> journald or syslog
//                                        '-> agent service logs
//
// The log files are the only buffer. The container therefore never waits for the server, and no
// line is lost while the server or the agent is down, until the files are rotated away. The file
// `log-sent` in the container's directory records the progress. It is saved at intervals and when
// the agent stops, so only a crash can cause lines to be sent twice.

import { join } from 'node:path'
import { CodedError, shortReasonOf } from '../../../../core/base/error.ts'
import { list, number, parseJson, record, text } from '../../../../core/base/loose-json.ts'
import { describeErrorCode } from '../../../../core/base/system-faults.ts'
import { readTextOrEmpty } from '../../../base/async-files.ts'
import type { Clock } from '../../../base/clock.ts'
import { writeVolatile } from '../../../base/volatile-file.ts'
import type { LogEntry } from '../../executor.ts'
import { followRecords, Lines, type RecordPosition } from '../log-reader.ts'
import type { LogRecord } from '../log-record.ts'
import { connectLog, type LogConnection } from './log-connection.ts'
import type { LogDestination } from './log-formats.ts'

export interface ForwarderOptions {
  readonly directory: string
  readonly destination: LogDestination
  readonly clock: Pick<Clock, 'after' | 'sleep' | 'soon'>
  /** Aborts when the container has exited and its log is complete. */
  readonly exited: AbortSignal
  /** Stops the forwarder, which saves its progress immediately. */
  readonly signal: AbortSignal
  /** Receives the reason while lines cannot be sent, and undefined when they are sent again. */
  readonly onFailure: (reason: string | undefined) => void
  /** Reports that log files were rotated away before they were read. */
  readonly onGap: () => void
}

interface Progress {
  /** The position of the first record that has not been sent completely. */
  readonly position: RecordPosition
  /** The incomplete lines that precede the record. */
  readonly begun: readonly LogRecord[]
  /** The number of the record's lines that have been sent. */
  sentLines: number
}

const fileName = 'log-sent'
const saveMs = 2_000
const retryMs = 1_000
/** A node may keep many exited containers whose log server no longer exists. */
const exitedRetryMs = 5_000
/** After this many lines, the forwarder lets the event loop handle other work. */
const linesPerTurn = 256

/** Resolves when the container has exited and all its lines are sent, or when the signal aborts. */
export async function forwardLog(options: ForwarderOptions): Promise<void> {
  await new Forwarder(options).run()
}

class Forwarder {
  readonly #options: ForwarderOptions
  #progress: Progress | undefined
  #connection: LogConnection | undefined
  #cancelSave: (() => void) | undefined
  #saved = Promise.resolve()
  #isFailing = false
  #lineCount = 0

  constructor(options: ForwarderOptions) {
    this.#options = options
  }

  async run(): Promise<void> {
    const { directory, exited, signal } = this.#options
    this.#progress = parseProgress(await readTextOrEmpty(join(directory, fileName)))
    const save = (): void => this.#save()
    signal.addEventListener('abort', save)
    try {
      // Connecting early reports a dead server even if the container prints nothing.
      await this.#retry(async () => exited.aborted || this.#connect())
      await this.#forward()
    } catch (error) {
      if (!signal.aborted) throw error
    } finally {
      signal.removeEventListener('abort', save)
      this.#connection?.close()
      save()
      await this.#saved
    }
  }

  async #forward(): Promise<void> {
    const { directory, exited, signal, onGap } = this.#options
    const from = this.#progress?.position
    const lines = new Lines(this.#progress?.begun)
    for await (const found of followRecords({ directory, from, exited, onGap }, signal)) {
      const { at, next } = found
      const isResumed = at.file === from?.file && at.offset === from.offset
      const sentLines = isResumed ? (this.#progress?.sentLines ?? 0) : 0
      const progress = { position: at, begun: lines.begun(), sentLines }
      this.#progress = progress
      for (const { entry } of [...lines.take(found.record)].slice(sentLines)) {
        await this.#send(entry)
        progress.sentLines++
        this.#saveLater()
      }
      this.#progress = { position: next, begun: lines.begun(), sentLines: 0 }
      this.#saveLater()
    }
    signal.throwIfAborted()
    for (const { entry } of lines.rest()) await this.#send(entry)
    if (this.#progress === undefined || this.#progress.begun.length === 0) return
    this.#progress = { ...this.#progress, begun: [] }
    this.#saveLater()
  }

  async #send(entry: LogEntry): Promise<void> {
    const { destination, clock } = this.#options
    if (++this.#lineCount % linesPerTurn === 0) await new Promise<void>((done) => clock.soon(done))
    const message = destination.encode(entry)
    if (message === undefined) return
    await this.#retry(async () => await (this.#connection ?? (await this.#connect())).send(message))
  }

  async #connect(): Promise<LogConnection> {
    const { destination, clock, signal } = this.#options
    const onStall = (error: unknown): void => this.#fail(error)
    this.#connection = await connectLog(destination.addresses, { clock, signal, onStall })
    return this.#connection
  }

  /** Repeats an operation on a new connection until it succeeds. */
  async #retry(operation: () => Promise<unknown>): Promise<void> {
    const { clock, exited, signal, onFailure } = this.#options
    for (;;) {
      signal.throwIfAborted()
      // A server may have closed an idle connection, so only a new connection counts as a failure.
      const isReused = this.#connection !== undefined
      try {
        await operation()
        break
      } catch (error) {
        this.#connection?.close()
        this.#connection = undefined
        if (isReused || signal.aborted) continue
        this.#fail(error)
        await clock.sleep(exited.aborted ? exitedRetryMs : retryMs, signal)
      }
    }
    if (this.#isFailing) onFailure(undefined)
    this.#isFailing = false
  }

  #fail(error: unknown): void {
    const name = error instanceof CodedError ? text(error.detail['name']) : ''
    this.#isFailing = true
    this.#options.onFailure(describeErrorCode(name) ?? shortReasonOf(error))
  }

  #saveLater(): void {
    this.#cancelSave ??= this.#options.clock.after(saveMs, () => this.#save())
  }

  /** Saves the progress if it has changed. */
  #save(): void {
    if (this.#cancelSave === undefined || this.#progress === undefined) return
    this.#cancelSave()
    this.#cancelSave = undefined
    const begun = this.#progress.begun.map((each) => ({
      ...each,
      data: each.data.toString('base64'),
    }))
    const text = JSON.stringify({ ...this.#progress, begun })
    // The disk may be full. Older progress only causes lines to be sent twice after a restart.
    this.#saved = writeVolatile(join(this.#options.directory, fileName), text).catch(
      () => undefined,
    )
  }
}

/** Returns undefined if the file is missing or damaged. The log is then sent from its beginning. */
function parseProgress(json: string): Progress | undefined {
  const { position, begun, sentLines } = record(parseJson(json))
  const { file, offset } = record(position)
  if (text(file) === '') return undefined
  return {
    position: { file: text(file), offset: number(offset) },
    begun: list(begun)
      .map(record)
      .map(({ stream, seconds, nanoseconds, data }) => ({
        stream: stream === 'stderr' ? 'stderr' : 'stdout',
        seconds: number(seconds),
        nanoseconds: number(nanoseconds),
        data: Buffer.from(text(data), 'base64'),
      })),
    sentLines: number(sentLines),
  }
}
