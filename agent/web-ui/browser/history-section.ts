// Renders the charts of a service or node. It also shows when recording began and which nodes have
// no data.

import { hourMs } from '../../../core/base/time.ts'
import { formatClock, summarizeMissed } from '../../../core/status/wording.ts'
import type { History, Points, UsageSeries } from '../../../core/usage/usage.ts'
import { type Chart, chart, type Marker } from './chart.ts'
import { heading, note } from './parts.ts'
import { type Content, h, type Tree } from './tree.ts'
import type { View } from './view.ts'

export interface ChartPlan extends Pick<Chart, 'name' | 'now' | 'unit' | 'limit' | 'capacity'> {
  /** Selects the chart's time series. The chart is omitted if this returns undefined. */
  readonly pointsOf: (curves: UsageSeries) => Points | undefined
}

export interface HistoryPlan {
  readonly charts: readonly ChartPlan[]
  readonly bends: readonly Marker[]
  readonly aside?: string
}

const titles = { Hour: 'Last hour', Day: 'Last 24 hours' } as const

export function historySection(view: View, plan: HistoryPlan): Tree {
  const { history } = view.local
  const content =
    history !== undefined && 'value' in history
      ? seriesOf(view, history.value, plan)
      : [heading(titles.Day), history && note(`Cannot load the charts: ${history.failure}`)]
  return h('section', { key: 'history' }, content)
}

function seriesOf(view: View, history: History, { charts, bends, aside }: HistoryPlan): Content {
  const { nowMs } = view.clock
  // The start of the history is converted to an age, because the clock of the responding node may
  // differ from the leader's clock.
  const keptMs = history.SinceMs === undefined ? Infinity : history.AtMs - history.SinceMs
  const { span = keptMs < hourMs ? 'Hour' : 'Day' } = view.local
  const curves = history[span]
  const other = span === 'Hour' ? 'Day' : 'Hour'
  const toggle = h(
    'button',
    { key: 'span', class: 'small', onclick: () => view.set({ span: other }) },
    `Show ${titles[other].toLowerCase()}`,
  )
  const drawn = charts.flatMap(({ pointsOf, ...rest }) => {
    const points = pointsOf(curves)
    return points === undefined
      ? []
      : [chart(view, { ...rest, points, stepMs: curves.StepMs, endMs: nowMs, bends })]
  })
  const since =
    Number.isFinite(keptMs) && `recorded since ${formatClock(nowMs - keptMs, view.clock)}`
  const missed = summarizeMissed(
    history.Missed.map(({ Name, Reason }) => ({ name: Name, reason: Reason })),
  )
  return [
    heading(titles[span], [
      drawn.length > 0 && [aside, since].filter(Boolean).join(', '),
      ' ',
      toggle,
    ]),
    drawn.length > 0
      ? h('div', { class: 'charts' }, drawn)
      : note('No data yet. Charts appear one minute after a container starts.'),
    missed.length > 0 &&
      note(
        `Data is missing from ${missed.map(({ name, reason }) => `${name} (${reason})`).join(', ')}.`,
      ),
  ]
}

/**
 * Returns chart markers for the events that may have affected the resource usage of a service or
 * node.
 */
export function markersOf(
  { known }: View,
  kind: 'service' | 'node',
  name: string,
): readonly Marker[] {
  return known.events.flatMap(({ atMs, tone, bend, [kind]: whom }) =>
    bend === undefined || whom !== name ? [] : [{ atMs, tone, text: bend }],
  )
}
