// Renders charts of the last hour or day, with markers for the events that may have affected the
// values. Each chart also states its current and peak values as text.

import { hourMs, minuteMs } from '../../../core/base/time.ts'
import { formatBytes } from '../../../core/status/wording.ts'
import type { Points } from '../../../core/usage/usage.ts'
import { boxOf, rankOf, type Tone } from './marks.ts'
import { type Content, classes, h, type Tree } from './tree.ts'
import type { View } from './view.ts'
import { type Clock, formatByteRate, formatPercent, formatRate, formatTimeOfDay } from './words.ts'

export interface Chart {
  readonly name: string
  readonly points: Points
  readonly stepMs: number
  /** The time of the last point. */
  readonly endMs: number
  /** The current value, or undefined if it is not available. */
  readonly now: number | undefined
  readonly unit: Unit
  readonly limit?: number | undefined
  /** The size of a machine's resource. The axis ends there, so that the chart shows how full it is. */
  readonly capacity?: number | undefined
  readonly bends: readonly Marker[]
}

export interface Unit {
  readonly format: (value: number) => string
  /**
   * The top of the axis is never lower than this value. `format` must be able to show the value
   * without rounding.
   */
  readonly axisMin: number
}

export const units = {
  percent: { format: formatPercent, axisMin: 0.01 },
  bytes: { format: formatBytes, axisMin: 1e6 },
  byteRate: { format: formatByteRate, axisMin: 100 },
  rate: { format: formatRate, axisMin: 1 },
} as const satisfies Record<string, Unit>

export interface Marker {
  readonly atMs: number
  readonly tone: Tone
  readonly text: string
}

const plane = { viewBox: '0 0 100 100', preserveAspectRatio: 'none', 'aria-hidden': 'true' }
const bendsMax = 12
/**
 * The minimum distance between event labels, in percent of the chart's width. Closer labels would
 * overlap on a phone.
 */
const labelsApart = 30

export function chart(view: View, plan: Chart): Tree {
  const { name, points, stepMs, endMs, now, unit, limit, capacity } = plan
  const { format } = unit
  const last = points.length - 1
  const timeOf = (index: number): string =>
    formatTimeOfDay(endMs - (last - index) * stepMs, view.clock, 'minutes')
  const highest = Math.max(0, ...points.map((point) => point ?? 0))
  const most = Math.max(highest, now ?? 0)
  // If the resource limit is far above the data, the vertical axis does not extend to the limit.
  // Extending the axis that far would make the line look flat.
  const top = capacity
    ? Math.max(capacity, most)
    : roundUp(Math.max(most, unit.axisMin, limit !== undefined && limit < most * 3 ? limit : 0))
  const limitAt = limit !== undefined && limit <= top ? 100 - (limit / top) * 100 : undefined
  const { pointed } = view.local
  const index = pointed?.chart === name ? Math.round(pointed.at * last) : undefined
  const value = index === undefined ? now : points[index]
  const point = (event: PointerEvent & { readonly currentTarget: Element }): void => {
    const { left, width } = event.currentTarget.getBoundingClientRect()
    view.set({
      pointed: { chart: name, at: Math.max(0, Math.min(1, (event.clientX - left) / width)) },
    })
  }
  const onpointerleave = (): void => view.set({ pointed: undefined })
  const bends = placeMarkers(plan)
  return h(
    'figure',
    { key: name },
    h(
      'figcaption',
      {},
      h('h3', {}, name),
      h(
        'span',
        { class: 'now' },
        `${index === undefined ? 'Now' : timeOf(index)}: ${typeof value === 'number' ? format(value) : 'No data'}`,
      ),
      h(
        'span',
        { class: 'dim' },
        `Peak ${format(most)} at ${timeOf(most > highest ? last : points.lastIndexOf(highest))}`,
      ),
      limitAt !== undefined && h('span', { class: 'warn' }, `Limit ${format(limit ?? 0)}`),
    ),
    h(
      'div',
      { class: 'plot', onpointermove: point, onpointerdown: point, onpointerleave },
      h(
        'svg',
        plane,
        h('path', { class: 'area', d: areaPath(points, top) }),
        h('path', { class: 'grid', d: 'M0 100H100M0 0H100' }),
        limitAt !== undefined && h('path', { class: 'limit', d: `M0 ${limitAt}H100` }),
        h('path', { d: linePath(points, top) }),
        bends.map(({ at, tone, hasRoom }) =>
          h('path', { class: hasRoom ? classes('event', boxOf(tone)) : 'at', d: `M${at} 0V100` }),
        ),
        index !== undefined && h('path', { class: 'at', d: `M${(index / last) * 100} 0V100` }),
      ),
      h('span', { class: 'y', '--at': '0%', 'aria-hidden': 'true' }, format(top)),
      h('span', { class: 'y', '--at': '100%', 'aria-hidden': 'true' }, '0'),
      bends.map((bend) => markerLabel(bend, view.clock)),
    ),
    h(
      'div',
      { class: 'hours', 'aria-hidden': 'true' },
      ticks(plan, view.clock),
      h('span', {}, 'now'),
    ),
  )
}

/** Returns the smallest round number (1, 2, 3, 4, 5, 6 or 8 times a power of ten) that is at least `value`. */
export function roundUp(value: number): number {
  const exponent = Math.floor(Math.log10(value))
  const candidates = [1, 2, 3, 4, 5, 6, 8, 10].map((digit) => Number(`${digit}e${exponent}`))
  return candidates.find((candidate) => candidate >= value) ?? value
}

/** Renders a sparkline, a small chart without labels, for a table row. */
export function spark(points: Points): Tree {
  const values = points.filter((point) => point !== null)
  const mean = values.reduce((sum, value) => sum + value, 0) / values.length
  // The scale is at least twice the mean, so that a constant value is drawn in the middle instead
  // of at the top.
  const top = Math.max(...values, 2 * mean) * 1.1 || 1
  return h('svg', { class: 'spark', ...plane }, h('path', { d: linePath(points, top) }))
}

/**
 * Returns the SVG path of a time series in a 100 by 100 box. The line is interrupted at missing
 * values, and an isolated point becomes a dot.
 */
export function linePath(points: Points, top: number): string {
  return stretchesOf(points, top)
    .map((stretch) => `M${stretch.join('L')}${stretch.length === 1 ? 'h0' : ''}`)
    .join('')
}

function areaPath(points: Points, top: number): string {
  return stretchesOf(points, top)
    .map((stretch) => `M${stretch[0]?.[0]},100L${stretch.join('L')}V100Z`)
    .join('')
}

function stretchesOf(points: Points, top: number): (readonly [x: number, y: number])[][] {
  const stretches: (readonly [number, number])[][] = []
  const rounded = (part: number): number => Math.round(part * 10_000) / 100
  points.forEach((value, index) => {
    if (value === null) return
    if (typeof points[index - 1] !== 'number') stretches.push([])
    stretches.at(-1)?.push([rounded(index / (points.length - 1)), rounded(1 - value / top)])
  })
  return stretches
}

interface PlacedMarker extends Marker {
  /** The horizontal position, in percent of the chart's width. */
  readonly at: number
  readonly hasRoom: boolean
}

/**
 * Positions the event markers that fall within the chart's time range. If labels would overlap, the
 * more severe event keeps its label, or the later event if both are equally severe.
 */
export function placeMarkers({
  bends,
  points,
  stepMs,
  endMs,
}: Pick<Chart, 'bends' | 'points' | 'stepMs' | 'endMs'>): readonly PlacedMarker[] {
  const spanMs = (points.length - 1) * stepMs
  const placed: PlacedMarker[] = []
  for (const bend of bends.toSorted((a, b) => rankOf(a.tone) - rankOf(b.tone) || b.atMs - a.atMs)) {
    const at = Math.min(100, 100 - ((endMs - bend.atMs) / spanMs) * 100)
    const near = placed.filter((other) => Math.abs(other.at - at) < labelsApart)
    const isDouble = near.some((other) => other.text === bend.text && Math.abs(other.at - at) < 2)
    if (at < 0 || isDouble || placed.length === bendsMax) continue
    placed.push({ ...bend, at, hasRoom: !near.some(({ hasRoom }) => hasRoom) })
  }
  return placed
}

function markerLabel({ at, atMs, tone, text, hasRoom }: PlacedMarker, clock: Clock): Tree {
  const time = h('i', { class: 'hide' }, ` at ${formatTimeOfDay(atMs, clock, 'minutes')}`)
  return h(
    'span',
    { class: hasRoom ? classes('event', boxOf(tone)) : 'hide', '--at': `${at}%` },
    text,
    time,
  )
}

/** Renders the labels of the time axis at round times of day. */
function ticks({ points, stepMs, endMs }: Chart, clock: Clock): Content {
  const spanMs = (points.length - 1) * stepMs
  const everyMs = spanMs > hourMs ? 6 * hourMs : 15 * minuteMs
  const sinceLastMs = (endMs + clock.utcOffsetMs) % everyMs
  return [3, 2, 1, 0].map((count) => {
    const agoMs = sinceLastMs + count * everyMs
    const at = 100 - (agoMs / spanMs) * 100
    return (
      at >= 0 &&
      at < 88 &&
      h('span', { '--at': `${at}%` }, formatTimeOfDay(endMs - agoMs, clock, 'minutes'))
    )
  })
}
