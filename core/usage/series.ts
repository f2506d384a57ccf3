// Merges the usage histories from several nodes into the time series that the API returns. Each
// node's history ends at the time of the request. Samples of equal age can therefore be added, even
// if the nodes' clocks differ.

import { minuteMs } from '../base/time.ts'
import {
  absentCode,
  decodeAmount,
  encodeAmount,
  isLevel,
  type Measure,
  measures,
  plus,
  rounded,
} from './measure.ts'
import { dayPoints, type Excerpt, hourPoints, minutesPerDayPoint } from './ring.ts'
import type { History, MissedNode, Points, UsageSeries } from './usage.ts'

export const trendPoints = 48
const dayPointsPerTrendPoint = dayPoints / trendPoints
const dayStepMs = minutesPerDayPoint * minuteMs
export const trendStepMs = dayPointsPerTrendPoint * dayStepMs

/**
 * The CPU usage of a service on one node. There is one encoded value for each half hour, which
 * gives the number of processors in use.
 */
export interface Trend {
  readonly service: string
  readonly codes: Uint16Array
}

type Values = readonly (number | undefined)[]

/**
 * Merges the time series from several nodes into one history. For the history of a single node,
 * `cpus` is the upper limit of the CPU values.
 */
export function historyOf(
  excerpts: readonly Excerpt[],
  {
    atMs,
    missed,
    cpus = Infinity,
  }: { readonly atMs: number; readonly missed: readonly MissedNode[]; readonly cpus?: number },
): History {
  const telling = excerpts.filter(({ codes }) => Object.keys(codes).length > 0)
  const limited = (measure: Measure, values: Values): Values =>
    measure === 'Cpu' ? values.map((value) => value && Math.min(value, cpus)) : values
  const ageMs = Math.max(0, ...telling.map((excerpt) => excerpt.ageMs))
  return {
    AtMs: atMs,
    ...(ageMs < dayPoints * dayStepMs ? { SinceMs: atMs - ageMs } : {}),
    Hour: seriesOf(minuteMs, (measure) =>
      telling.map((one) => limited(measure, hourOf(one, measure))),
    ),
    Day: seriesOf(dayStepMs, (measure) =>
      telling.map((one) => limited(measure, dayOf(one, measure))),
    ),
    Missed: missed,
  }
}

/** Returns the encoded half-hour averages of an excerpt's CPU usage. */
export function trendCodes(excerpt: Excerpt): Uint16Array {
  const day = dayOf(excerpt, 'Cpu')
  return Uint16Array.from({ length: trendPoints }, (_, at) => {
    const part = day.slice(at * dayPointsPerTrendPoint, (at + 1) * dayPointsPerTrendPoint)
    const sum = part.reduce(plus, undefined)
    return encodeAmount('Cpu', sum === undefined ? undefined : sum / dayPointsPerTrendPoint)
  })
}

/**
 * Adds up the CPU usage series that several nodes have reported for one service. Returns undefined
 * if there is no data.
 */
export function addTrends(trends: readonly Trend[]): Points | undefined {
  return addSeries(
    trends.map(({ codes }) => Array.from(codes, (code) => decodeAmount('Cpu', code))),
  )
}

function seriesOf(stepMs: number, partsOf: (measure: Measure) => readonly Values[]): UsageSeries {
  const curves: Partial<Record<Measure, Points>> = {}
  for (const measure of measures) {
    const points = addSeries(partsOf(measure))
    if (points !== undefined) curves[measure] = points
  }
  return { StepMs: stepMs, ...curves }
}

function addSeries(parts: readonly Values[]): Points | undefined {
  const points = (parts[0] ?? []).map((_, at) => {
    const sum = parts.map((part) => part[at]).reduce(plus, undefined)
    return sum === undefined ? null : rounded(sum)
  })
  return points.some((point) => point !== null) ? points : undefined
}

function hourOf({ codes }: Excerpt, measure: Measure): Values {
  return Array.from({ length: hourPoints }, (_, at) =>
    pointOf(measure, { code: codes[measure]?.[at], minutes: 1 }),
  )
}

function dayOf({ codes, newestMinutes }: Excerpt, measure: Measure): Values {
  return Array.from({ length: dayPoints }, (_, at) => {
    const minutes = at === dayPoints - 1 ? newestMinutes : minutesPerDayPoint
    return pointOf(measure, { code: codes[measure]?.[hourPoints + at], minutes })
  })
}

function pointOf(
  measure: Measure,
  { code, minutes }: { readonly code: number | undefined; readonly minutes: number },
): number | undefined {
  const amount = decodeAmount(measure, code ?? absentCode)
  return amount === undefined || isLevel(measure) ? amount : amount / (minutes * 60)
}
