// Keeps this node's access logs, one for each service that has a logged route on this node. A log
// is deleted when the node no longer has such a route, for example because the service was removed.

import { readdir, rm } from 'node:fs/promises'
import { join } from 'node:path'
import { CodedError, reasonOf } from '../../core/base/error.ts'
import type { Log } from '../../core/base/log-record.ts'
import { minuteMs } from '../../core/base/time.ts'
import type { HostTable } from '../../core/dispatch/host-table.ts'
import type { AccessBatch } from '../../net/balance/web/access-batch.ts'
import type { Clock } from '../base/clock.ts'
import { removeAll } from '../base/large-directories.ts'
import type { LogEntry, LogOptions } from '../containers/executor.ts'
import { AccessFile, droppedText } from '../storage/access-file.ts'

export interface AccessLogsOptions {
  readonly directory: string
  readonly clock: Pick<Clock, 'nowMs' | 'steadyMs' | 'after'>
  readonly log: Log
}

/** Each service has two files of at most this size. */
const fileBytesMax = 2 * 1024 * 1024
/** If many services are logged, their files are rotated earlier to stay near this total size. */
const totalBytesMax = 64 * 1024 * 1024
const linesPerBatch = 128

export class AccessLogs {
  readonly #options: AccessLogsOptions
  readonly #files = new Map<string, AccessFile>()
  /** Wakes the readers that wait for a log to be created. */
  readonly #waiting = new Set<() => void>()
  #isClosed = false
  #cancelCleanup: (() => void) | undefined

  constructor(options: AccessLogsOptions) {
    this.#options = options
  }

  setHosts({ sites }: HostTable): void {
    const { directory, clock, log } = this.#options
    const wanted = new Set<string>()
    for (const { routes } of sites) {
      for (const route of routes) if (route.isLogged === true) wanted.add(serviceOf(route.upstream))
    }
    for (const [id, file] of this.#files) {
      if (wanted.has(id)) continue
      this.#files.delete(id)
      file.remove().catch(this.#warn)
    }
    for (const id of wanted) {
      if (this.#files.has(id)) continue
      const options = { path: join(directory, id), fileBytesMax: this.#fileBytesMax, clock, log }
      this.#files.set(id, new AccessFile(options))
    }
    for (const wake of this.#waiting) wake()
  }

  /**
   * Schedules the removal of files that an earlier run of the agent has left behind. Call this when
   * a manager has sent all assignments, because only then is the table of host names complete.
   */
  cleanUpSoon(): void {
    const { directory, clock } = this.#options
    this.#cancelCleanup ??= clock.after(minuteMs, async () => {
      for (const name of await readdir(directory).catch(() => [])) {
        if (this.#files.has(name.replace(/\.1$/, ''))) continue
        await rm(join(directory, name), { force: true }).catch(this.#warn)
      }
    })
  }

  add({ upstream, lines, dropped }: AccessBatch): void {
    const file = this.#files.get(serviceOf(upstream))
    const nowMs = this.#options.clock.nowMs()
    for (const { ageMs, text } of lines) file?.add(nowMs - ageMs, text)
    if (dropped > 0) file?.add(nowMs, droppedText(dropped))
  }

  /** Reads a service's log. The log is empty if this node has no logged route of the service. */
  async *read(
    serviceId: string,
    options: LogOptions,
    signal: AbortSignal,
  ): AsyncIterable<readonly LogEntry[]> {
    const { sinceMs = -Infinity, untilMs = Infinity } = options
    let { tail = Infinity } = options
    const isSelected = (line: string): boolean => {
      const atMs = Date.parse(timeOf(line))
      return atMs >= sinceMs && atMs <= untilMs
    }
    for await (const all of this.#batches(serviceId, options.follow, signal)) {
      const lines = all.filter(isSelected)
      for (let at = Math.max(0, lines.length - tail); at < lines.length; at += linesPerBatch) {
        yield lines.slice(at, at + linesPerBatch).map(entryOf)
      }
      tail = Infinity
    }
  }

  /**
   * A follower also waits for a log that does not exist yet, as after a restart of the agent. It
   * fails with `unavailable` when the agent stops, so that the manager reconnects.
   */
  async *#batches(
    serviceId: string,
    follow: boolean,
    signal: AbortSignal,
  ): AsyncIterable<readonly string[]> {
    while (!signal.aborted) {
      if (this.#isClosed) throw new CodedError('unavailable', 'its agent has stopped')
      const file = this.#files.get(serviceId)
      if (file !== undefined) yield* file.read(follow, signal)
      if (!follow) return
      if (file === undefined) await this.#nextChange(signal)
    }
  }

  async #nextChange(signal: AbortSignal): Promise<void> {
    const { promise, resolve } = Promise.withResolvers<void>()
    const wake = (): void => resolve()
    this.#waiting.add(wake)
    signal.addEventListener('abort', wake)
    await promise
    signal.removeEventListener('abort', wake)
    this.#waiting.delete(wake)
  }

  async close(): Promise<void> {
    this.#isClosed = true
    for (const wake of this.#waiting) wake()
    this.#cancelCleanup?.()
    await Promise.all([...this.#files.values()].map((file) => file.close()))
  }

  /** Deletes all logs. Call this after `close`. */
  async erase(): Promise<void> {
    await removeAll(this.#options.directory).catch(this.#warn)
  }

  readonly #fileBytesMax = (): number =>
    Math.min(fileBytesMax, totalBytesMax / 2 / Math.max(1, this.#files.size))

  readonly #warn = (error: unknown): void => {
    this.#options.log('warn', 'access-log.not-removed', { reason: reasonOf(error) })
  }
}

/** An upstream's key is the service's ID, optionally followed by a colon and a port. */
function serviceOf(upstream: string): string {
  return upstream.replace(/:.*/, '')
}

function timeOf(line: string): string {
  return line.slice(0, line.indexOf(' '))
}

function entryOf(line: string): LogEntry {
  const time = timeOf(line)
  return { stream: 'stdout', time, data: Buffer.from(line.slice(time.length + 1), 'latin1') }
}
