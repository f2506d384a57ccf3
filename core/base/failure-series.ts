// Decides whether connections keep failing. A single client, a burst and a port scan fail only
// briefly, so the failures are counted in rounds, and a series needs several rounds.
//
//   failures   xxx x      xx          x
//   rounds     1          2           3 = failing ....... until a success, or a quiet period

import { hourMs, minuteMs } from './time.ts'

export interface FailureSeries {
  readonly firstMs: number
  readonly lastMs: number
  readonly roundMs: number
  /** The number of further rounds after which the series counts as failing. */
  readonly roundsLeft: number
}

export interface SeriesRule {
  readonly roundsMin: number
  /** Until the series counts as failing, a longer pause starts a new series. */
  readonly gapMsMax: number
}

/** A round outlasts the 10 seconds for which the ingress repeats the attempts of one client. */
const roundMsMin = 15_000
const usualRule: SeriesRule = { roundsMin: 3, gapMsMax: 5 * minuteMs }
/** A series of this length is not a port scan, so a pause between clients does not end it. */
const lastingMs = 3 * minuteMs

export function withFailure(
  series: FailureSeries | undefined,
  nowMs: number,
  { roundsMin, gapMsMax } = usualRule,
): FailureSeries {
  const isContinued =
    series !== undefined &&
    (series.roundsLeft > 0 ? nowMs - series.lastMs <= gapMsMax : isFailing(series, nowMs))
  if (!isContinued)
    return { firstMs: nowMs, lastMs: nowMs, roundMs: nowMs, roundsLeft: roundsMin - 1 }
  if (nowMs - series.roundMs < roundMsMin) return { ...series, lastMs: nowMs }
  return { ...series, lastMs: nowMs, roundMs: nowMs, roundsLeft: series.roundsLeft - 1 }
}

/** A short series ends soon after its last failure, so that a scan is over before its alert is due. */
export function isFailing(series: FailureSeries | undefined, nowMs: number): boolean {
  if (series === undefined || series.roundsLeft > 0) return false
  const lengthMs = series.lastMs - series.firstMs
  return nowMs - series.lastMs <= (lengthMs >= lastingMs ? hourMs : Math.max(lengthMs, minuteMs))
}
