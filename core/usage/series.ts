// Curves: what the rings of several nodes say of one thing, as the points that the API shows. Each excerpt ends when
// it was asked for, so points of one age are added, whatever the nodes' clocks say.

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

/** A service's CPU on one node: codes of processors, half an hour each. */
export interface Trend {
  readonly service: string
  readonly codes: Uint16Array
}

type Values = readonly (number | undefined)[]

export function historyOf(
  excerpts: readonly Excerpt[],
  { atMs, missed }: { readonly atMs: number; readonly missed: readonly MissedNode[] },
): History {
  const telling = excerpts.filter(({ codes }) => Object.keys(codes).length > 0)
  const ageMs = Math.max(0, ...telling.map((excerpt) => excerpt.ageMs))
  return {
    AtMs: atMs,
    ...(ageMs < dayPoints * dayStepMs ? { SinceMs: atMs - ageMs } : {}),
    Hour: seriesOf(minuteMs, (measure) => telling.map((one) => hourOf(one, measure))),
    Day: seriesOf(dayStepMs, (measure) => telling.map((one) => dayOf(one, measure))),
    Missed: missed,
  }
}

/** The means of an excerpt's CPU. */
export function trendCodes(excerpt: Excerpt): Uint16Array {
  const day = dayOf(excerpt, 'Cpu')
  return Uint16Array.from({ length: trendPoints }, (_, at) => {
    const part = day.slice(at * dayPointsPerTrendPoint, (at + 1) * dayPointsPerTrendPoint)
    const sum = part.reduce(plus, undefined)
    return encodeAmount('Cpu', sum === undefined ? undefined : sum / dayPointsPerTrendPoint)
  })
}

/** Those of one service on several nodes; undefined for one hole. */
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
