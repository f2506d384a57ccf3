// The curves of a service or of a node, with what is missing from them and since when they are kept.

import { hourMs } from '../../core/base/time.ts'
import { formatClock } from '../../core/status/wording.ts'
import type { History, Points, UsageSeries } from '../../core/usage/usage.ts'
import { type Bend, type Chart, chart } from './chart.ts'
import { heading, note } from './parts.ts'
import { type Content, h, type Tree } from './tree.ts'
import type { View } from './view.ts'

export interface ChartPlan extends Pick<Chart, 'name' | 'now' | 'format' | 'limit'> {
  /** Undefined: no such chart. */
  readonly pointsOf: (curves: UsageSeries) => Points | undefined
}

export interface HistoryPlan {
  readonly charts: readonly ChartPlan[]
  readonly bends: readonly Bend[]
  readonly aside?: string
}

export function historySection(view: View, plan: HistoryPlan): Tree {
  const { history } = view.local
  const content =
    history !== undefined && 'value' in history
      ? seriesOf(view, history.value, plan)
      : [heading('The last 24 hours'), history && note(`No curves: ${history.failure}`)]
  return h('section', { key: 'history' }, content)
}

function seriesOf(view: View, history: History, { charts, bends, aside }: HistoryPlan): Content {
  const { nowMs } = view.clock
  // By its age: the clock of the node that answers may not be the leader's.
  const keptMs = history.SinceMs === undefined ? Infinity : history.AtMs - history.SinceMs
  const isYoung = keptMs < hourMs
  const curves = isYoung ? history.Hour : history.Day
  const drawn = charts.flatMap(({ pointsOf, ...rest }) => {
    const points = pointsOf(curves)
    return points === undefined
      ? []
      : [chart(view, { ...rest, points, stepMs: curves.StepMs, endMs: nowMs, bends })]
  })
  const since = Number.isFinite(keptMs) && `kept since ${formatClock(nowMs - keptMs, view.clock)}`
  return [
    heading(
      isYoung ? 'The last hour' : 'The last 24 hours',
      drawn.length > 0 && [aside, since].filter(Boolean).join(', '),
    ),
    drawn.length > 0
      ? h('div', { class: 'charts' }, drawn)
      : note('No curves yet: they begin a minute after a container has started.'),
    history.Missed.length > 0 &&
      note(
        `Without ${history.Missed.map(({ Name, Reason }) => `${Name} (${Reason})`).join(', ')}.`,
      ),
  ]
}

/** Those events of a service, or of a node, that may have bent its curves. */
export function bendsOf({ known }: View, kind: 'service' | 'node', name: string): readonly Bend[] {
  return known.events.flatMap(({ atMs, tone, bend, [kind]: whom }) =>
    bend === undefined || whom !== name ? [] : [{ atMs, tone, text: bend }],
  )
}
