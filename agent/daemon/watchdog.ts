// Sends keep-alive notifications to systemd's watchdog, so that systemd restarts an agent whose
// event loop hangs. Containers keep running, and the new agent adopts them.
//
// The unit's WatchdogSec allows several minutes for startup, because loading a large cluster state
// from a slow disk takes a long time. Once the agent is running, it requests a shorter timeout.

import { reasonOf } from '../../core/base/error.ts'
import type { Log } from '../../core/base/log-record.ts'
import { notifyService } from '../../net/linux/service-notify.ts'
import type { Clock } from '../base/clock.ts'

/**
 * The minimum watchdog timeout. If the event loop hangs for longer than the timeout, systemd
 * restarts the agent. Only slow machines get a longer timeout.
 */
const silenceMsMin = 30_000
/** The time that the systemd unit allows for startup, which is also the maximum timeout. */
export const startSecondsMax = 300
const silenceMsMax = startSecondsMax * 1_000
/**
 * The watchdog timeout is this factor multiplied by the CPU time that the agent needed to start.
 * Slow machines therefore get a longer timeout.
 */
const silenceStarts = 5
/**
 * The interval between notifications. This interval is added to the watchdog timeout, because the
 * agent may start to hang up to one interval after the last notification.
 */
const notifyIntervalMs = 5_000

/**
 * `socketPath` and `watchdogUsec` come from the environment that systemd sets (see
 * sd_watchdog_enabled(3)).
 */
export interface WatchdogOptions {
  readonly socketPath: string | undefined
  readonly watchdogUsec: string | undefined
  /** The CPU time that startup took. */
  readonly startCpuMs: number
  /** Reports whether the kernel may be evicting the agent's code. */
  readonly isShortOfMemory?: () => boolean
  readonly clock: Pick<Clock, 'after'>
  readonly log: Log
}

/** Starts the notifications if the watchdog is enabled. Returns a function that stops them. */
export function startWatchdog(options: WatchdogOptions): () => void {
  const { socketPath, watchdogUsec, startCpuMs, clock, log } = options
  if (socketPath === undefined || watchdogUsec === undefined) return () => undefined
  const silenceMs = Math.round(
    Math.min(silenceMsMax, Math.max(silenceMsMin, silenceStarts * startCpuMs)),
  )
  let cancel = (): void => undefined
  let shortCount = 0
  const speak = (): void => {
    cancel = clock.after(notifyIntervalMs, speak)
    // An agent that waits for its evicted code is slow but not hung. A restart would need even more
    // memory, so the longest timeout applies during a shortage and for as long after it.
    shortCount =
      options.isShortOfMemory?.() === true ? silenceMsMax / notifyIntervalMs : shortCount - 1
    setTimeoutMs(socketPath, { silenceMs: shortCount > 0 ? silenceMsMax : silenceMs, log })
  }
  speak()
  return () => cancel()
}

/**
 * Lets the process stay silent while a new executable starts or is on trial. Does nothing unless
 * systemd's watchdog is enabled.
 */
export function allowSilence(
  socketPath: string | undefined,
  { seconds, log }: { readonly seconds: number; readonly log: Log },
): void {
  if (socketPath === undefined || process.env['WATCHDOG_USEC'] === undefined) return
  setTimeoutMs(socketPath, { silenceMs: seconds * 1_000, log })
}

function setTimeoutMs(
  socketPath: string,
  { silenceMs, log }: { readonly silenceMs: number; readonly log: Log },
): void {
  try {
    notifyService(socketPath, [
      `WATCHDOG_USEC=${(silenceMs + notifyIntervalMs) * 1000}`,
      'WATCHDOG=1',
    ])
  } catch (error) {
    log('warn', 'watchdog.not-told', { reason: reasonOf(error) })
  }
}

/**
 * Asks systemd for more time to stop than the unit's TimeoutStopSec, which is shorter than the grace
 * periods of some containers. `socketPath` is undefined without systemd.
 */
export function extendStopTimeout(
  socketPath: string | undefined,
  { seconds, log }: { readonly seconds: number; readonly log: Log },
): void {
  if (socketPath === undefined) return
  try {
    notifyService(socketPath, [`EXTEND_TIMEOUT_USEC=${seconds * 1_000_000}`])
  } catch (error) {
    log('warn', 'watchdog.not-told', { reason: reasonOf(error) })
  }
}
