// Schedules the early health checks of a container whose replica has been healthy before
// (core/object/prior-health.ts). They run in addition to the regular checks, and only a success has
// an effect, so a container that never passes becomes unhealthy at the usual time.

import { nsPerMs } from '../../core/base/time.ts'
import type { HealthConfig } from '../../core/object/service.ts'
import type { Clock } from '../base/clock.ts'

/** The defaults are the same as Docker's. */
const defaults = { intervalMs: 30_000, timeoutMs: 30_000, startIntervalMs: 5_000, retries: 3 }
const pauseMsMin = 100
/** Each pause is this share of the time since the start, so a start is noticed at most 25% late. */
const pauseShare = 0.25

/**
 * Repeats `check` with growing pauses until it returns true, or until the regular checks are as
 * frequent. That is at most 30 checks within 150 seconds. A check with its own start interval is left alone.
 */
export async function repeatEarly(
  health: HealthConfig,
  check: () => Promise<boolean>,
  {
    clock,
    signal,
  }: { readonly clock: Pick<Clock, 'sleep' | 'steadyMs'>; readonly signal: AbortSignal },
): Promise<void> {
  if ((health.startIntervalNs ?? 0) > 0) return
  const pauseMsMax = Math.min(timingOf(health).intervalMs, defaults.intervalMs)
  const startedAtMs = clock.steadyMs()
  for (let pauseMs = pauseMsMin; pauseMs < pauseMsMax; ) {
    await clock.sleep(pauseMs, signal)
    if (await check()) return
    pauseMs = Math.max(pauseMsMin, (clock.steadyMs() - startedAtMs) * pauseShare)
  }
}

export interface HealthTiming {
  readonly intervalMs: number
  readonly timeoutMs: number
  readonly startIntervalMs: number
  readonly startPeriodMs: number
  readonly retries: number
}

/** Returns the settings of a check. An unset or zero value selects the default. */
export function timingOf(health: HealthConfig): HealthTiming {
  const ms = (ns = 0): number => Math.max(0, ns) / nsPerMs
  return {
    intervalMs: ms(health.intervalNs) || defaults.intervalMs,
    timeoutMs: ms(health.timeoutNs) || defaults.timeoutMs,
    startIntervalMs: ms(health.startIntervalNs) || defaults.startIntervalMs,
    startPeriodMs: ms(health.startPeriodNs),
    retries: health.retries || defaults.retries,
  }
}
