// Runs a forwarder for each container that uses the `journald` or `syslog` log driver, and reports
// the forwarders' failures to `agent status`.

import { reasonOf } from '../../../../core/base/error.ts'
import type { Log } from '../../../../core/base/log-record.ts'
import { untilAborted, withDeadline } from '../../../../net/base/abort.ts'
import type { Clock } from '../../../base/clock.ts'
import type { ResolvedConfig } from '../container.ts'
import { destinationOf } from './log-formats.ts'
import { forwardLog } from './log-forwarder.ts'
import { formatAddress } from './log-options.ts'
import { forwardingLogDrivers } from './supported.ts'

export interface LogForwardingOptions {
  readonly directoryOf: (id: string) => string
  readonly clock: Clock
  readonly log: Log
}

/** The forwarding of one run of a container. */
interface Run {
  readonly exited: AbortController
  /** All runs of a container share this controller. */
  readonly stopped: AbortController
  readonly done: Promise<void>
}

/** How long the removal of a container waits for its last lines to be sent. */
const drainMsMax = 5_000
/**
 * How long the status reports the failure of a container that has exited. The failure must clear
 * after the user has corrected a service's log options, although its old containers are kept.
 */
const exitedReportMs = 15_000
/** The delay before a log file that could not be read is read again. */
const readAgainMs = 5_000

export class LogForwarding {
  readonly #options: LogForwardingOptions
  /** The latest unfinished run of each container, by container ID. */
  readonly #runs = new Map<string, Run>()
  /** The IDs of the containers whose lines cannot be sent. */
  readonly #failing = new Set<string>()
  /** The failures that the status reports, by container ID. */
  readonly #failures = new Map<string, string>()
  #isClosed = false

  constructor(options: LogForwardingOptions) {
    this.#options = options
  }

  /** Starts sending the container's unsent lines, if its log driver requires that. */
  start(config: ResolvedConfig, { isRunning }: { readonly isRunning: boolean }): void {
    if (!forwardingLogDrivers.includes(config.log.driver) || this.#isClosed) return
    const { id } = config
    const before = this.#runs.get(id)
    // Only the latest run can still produce output.
    before?.exited.abort()
    const [exited, stopped] = [new AbortController(), before?.stopped ?? new AbortController()]
    if (!isRunning) exited.abort()
    const done = (before?.done ?? Promise.resolve()).then(async () => {
      await this.#forward(config, exited.signal, stopped.signal)
      if (this.#runs.get(id)?.exited === exited) this.#runs.delete(id)
    })
    this.#runs.set(id, { exited, stopped, done })
  }

  /** Notes that the container has exited. Its forwarder ends when all lines are sent. */
  noteExit(id: string): void {
    this.#runs.get(id)?.exited.abort()
  }

  /** Sends the last lines of a container that is about to be removed, unless its server is down. */
  async finish({ id, name }: ResolvedConfig): Promise<void> {
    const { clock, log } = this.#options
    const run = this.#runs.get(id)
    if (run === undefined) return
    run.exited.abort()
    const timeoutMs = this.#failing.has(id) ? 0 : drainMsMax
    try {
      await withDeadline({ clock, timeoutMs }, (deadline) => untilAborted(run.done, deadline))
    } catch {
      log('warn', 'log-driver.lines-discarded', { container: name })
      run.stopped.abort()
      await run.done
    }
  }

  /** Stops all forwarders and saves their progress. */
  close(): void {
    this.#isClosed = true
    for (const { stopped } of this.#runs.values()) stopped.abort()
  }

  async #forward(config: ResolvedConfig, exited: AbortSignal, signal: AbortSignal): Promise<void> {
    const { directoryOf, clock, log } = this.#options
    const { id, name } = config
    let isReported = true
    let cancel = (): void => undefined
    const onExit = (): void => {
      cancel = clock.after(exitedReportMs, () => {
        isReported = false
        this.#report(id, undefined)
      })
    }
    if (exited.aborted) onExit()
    else exited.addEventListener('abort', onExit)
    const note = (failure: string | undefined): void => {
      if (failure === undefined) this.#failing.delete(id)
      else this.#failing.add(id)
      if (isReported) this.#report(id, failure)
    }
    while (!signal.aborted) {
      try {
        const destination = destinationOf(config)
        const [server = ''] = destination.addresses.map(formatAddress)
        await forwardLog({
          directory: directoryOf(id),
          destination,
          clock,
          exited,
          signal,
          onFailure: (reason) => note(reason && `${name} to ${server}: ${reason}`),
          onGap: () => log('error', 'log-driver.lines-lost', { reason: `${name} to ${server}` }),
        })
        break
      } catch (error) {
        note(`${name}: ${reasonOf(error)}`)
        await clock.sleep(readAgainMs, signal).catch(() => undefined)
      }
    }
    exited.removeEventListener('abort', onExit)
    cancel()
    note(undefined)
  }

  /** Records a container's failure or its end. The status always shows the oldest failure. */
  #report(id: string, failure: string | undefined): void {
    const [before] = this.#failures.values()
    if (failure === undefined) this.#failures.delete(id)
    else this.#failures.set(id, failure)
    const [reason] = this.#failures.values()
    if (reason === before || this.#isClosed) return
    if (before !== undefined) this.#options.log('info', 'log-driver.failure-ended', { was: before })
    if (reason !== undefined) this.#options.log('error', 'log-driver.failed', { reason })
  }
}
