// Separates durations from this machine's date, which can be stepped at any time, for example by
// NTP on a board without a clock battery.

import { dayMs, plausibleMsMin } from '../../core/base/time.ts'
import type { Clock } from './clock.ts'

/** The time of the commit. The build embeds it, so it is absent when running from source. */
declare const SKEP_COMMIT_MS: number | undefined

/**
 * A clock that shows an earlier date has not been set. The margin allows for a hardware clock in
 * local time, on this machine or on the machine that made the commit.
 */
export const earliestDateMs: number = Math.max(
  plausibleMsMin,
  typeof SKEP_COMMIT_MS === 'number' ? SKEP_COMMIT_MS - 2 * dayMs : 0,
)

type Source = Pick<Clock, 'nowMs' | 'bootMs'>

/** Smaller movements of the date against the boot clock are measurement errors. */
const stepMsMin = 250
const originsMs = new WeakMap<Source, number>()

/**
 * Returns a time that starts at this machine's date when it is first read, and then advances
 * steadily, also during a suspend. State machines use it for their events.
 */
export function hostTimeMs(clock: Source): number {
  let originMs = originsMs.get(clock)
  if (originMs === undefined) {
    originMs = clock.nowMs() - clock.bootMs()
    originsMs.set(clock, originMs)
  }
  return Math.round(originMs + clock.bootMs())
}

/** Returns a clock whose `nowMs` is `hostTimeMs`, for components that only measure durations. */
export function withoutSteps(clock: Clock): Clock {
  return { ...clock, nowMs: () => hostTimeMs(clock) }
}

/**
 * Returns a function that reports how far the date has been stepped away from `hostTimeMs`. The
 * result changes only when the date is stepped or has drifted noticeably.
 */
export function watchSteps(clock: Source): () => number {
  let steppedMs = 0
  const measure = (): number => -hostTimeMs(clock) + clock.nowMs()
  return () => {
    if (Math.abs(measure() - steppedMs) < stepMsMin) return steppedMs
    // The process may have been paused between reading the two clocks, so measure again.
    const againMs = measure()
    if (Math.abs(againMs - steppedMs) >= stepMsMin) steppedMs = againMs
    return steppedMs
  }
}
