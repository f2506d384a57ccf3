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
  readonly roundCount: number
}

/** A round outlasts the 10 seconds for which the ingress repeats the attempts of one client. */
const roundMsMin = 15_000
const roundsMin = 3
const usualGapMsMax = 5 * minuteMs
/** A series of this length is no scan, so it survives the pauses of a service with few clients. */
const lastingMs = 3 * minuteMs

/** Adds a failure. Until the series counts as failing, a pause of `gapMsMax` starts a new series. */
export function withFailure(
  series: FailureSeries | undefined,
  nowMs: number,
  gapMsMax = usualGapMsMax,
): FailureSeries {
  const isContinued =
    series !== undefined &&
    (series.roundCount < roundsMin ? nowMs - series.lastMs <= gapMsMax : isFailing(series, nowMs))
  if (!isContinued) return { firstMs: nowMs, lastMs: nowMs, roundMs: nowMs, roundCount: 1 }
  if (nowMs - series.roundMs < roundMsMin) return { ...series, lastMs: nowMs }
  return { ...series, lastMs: nowMs, roundMs: nowMs, roundCount: series.roundCount + 1 }
}

/** A short series ends soon after its last failure, so that a scan is over before its alert is due. */
export function isFailing(series: FailureSeries | undefined, nowMs: number): boolean {
  if (series === undefined || series.roundCount < roundsMin) return false
  const lengthMs = series.lastMs - series.firstMs
  return nowMs - series.lastMs <= (lengthMs >= lastingMs ? hourMs : Math.max(lengthMs, minuteMs))
}
