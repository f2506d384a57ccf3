// Watchdog: systemd restarts an agent whose main loop stands still. Its containers live on, and the next agent
// takes them over.
//
// The unit gives the start some minutes (WatchdogSec), for a large state on a slow disk; who has started asks to be
// looked after more closely.

import { reasonOf } from '../../core/base/error.ts'
import type { Log } from '../../core/base/log-record.ts'
import { notifyService } from '../../net/linux/service-notify.ts'
import type { Clock } from '../base/clock.ts'

/** Who has stood still for so long is ended and started again, on a usual machine. */
const silenceMsMin = 30_000
/** As long as the unit gives the start. */
const silenceMsMax = 300_000
/** In starts: on a slow machine all that the main loop does at once takes longer, as the start did. */
const silenceStarts = 5
/** The last word may be so old when the main loop stops: systemd waits that much longer. */
const speakMs = 5_000

/** What systemd has given this process, by names of its environment (sd_watchdog_enabled(3)). */
export interface WatchdogOptions {
  readonly socketPath: string | undefined
  readonly watchdogUsec: string | undefined
  /** CPU time of the start. */
  readonly startCpuMs: number
  readonly clock: Pick<Clock, 'after'>
  readonly log: Log
}

/** Does nothing where nobody watches. Returns what stops it. */
export function startWatchdog(options: WatchdogOptions): () => void {
  const { socketPath, watchdogUsec, startCpuMs, clock, log } = options
  if (socketPath === undefined || watchdogUsec === undefined) return () => undefined
  const silenceMs = Math.round(
    Math.min(silenceMsMax, Math.max(silenceMsMin, silenceStarts * startCpuMs)),
  )
  let cancel = (): void => undefined
  const speak = (): void => {
    cancel = clock.after(speakMs, speak)
    try {
      notifyService(socketPath, [`WATCHDOG_USEC=${(silenceMs + speakMs) * 1000}`, 'WATCHDOG=1'])
    } catch (error) {
      log('warn', 'watchdog.not-told', { reason: reasonOf(error) })
    }
  }
  speak()
  return () => cancel()
}
