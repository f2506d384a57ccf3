// Renders the screen of one node: its details, actions, problems, tasks and charts.

import type { NodeRow } from '../../core/status/overview.ts'
import { formatBytes, formatClock, formatCount } from '../../core/status/wording.ts'
import { actionButton, actionPanel } from './action-panel.ts'
import { units } from './chart.ts'
import { historySection, markersOf } from './history-section.ts'
import { colourOf } from './marks.ts'
import { taskList } from './node-map.ts'
import { byId, conditionList, heading, note } from './parts.ts'
import { type NodeStatus, partsOf } from './status.ts'
import { type Content, h, type Tree } from './tree.ts'
import type { View } from './view.ts'

export function nodeScreen(view: View, node: NodeStatus): Content {
  const { row, reference, tasks } = node
  const wrong = conditionList(
    view,
    view.overview.Conditions.filter((each) =>
      partsOf(each).some(({ NodeID }) => NodeID === row.ID),
    ),
  )
  const canChange = view.overview.Cluster.Scope === 'cluster' && !row.HasLeft
  return [
    h(
      'section',
      { key: 'head' },
      h('h1', {}, row.Name || row.ID),
      facts(view, node),
      !wrong && row.Message && note(row.Message),
      canChange &&
        h(
          'div',
          { key: 'actions', class: 'actions' },
          row.Availability !== 'drain' &&
            actionButton(view, 'Drain', { type: 'drain', node: reference }),
          row.Availability !== 'active' &&
            actionButton(view, 'Activate', { type: 'activate', node: reference }),
        ),
      actionPanel(view),
    ),
    wrong && h('section', { key: 'wrong' }, wrong),
    tasks.length > 0 &&
      h(
        'section',
        { key: 'tasks' },
        heading('Tasks'),
        taskList(view, tasks, `Tasks on ${row.Name}`),
      ),
    charts(view, row),
  ]
}

function facts({ clock }: View, { row, tone, isUnreachable }: NodeStatus): Tree {
  const { State, Availability, DownSinceMs, HasLeft, Architecture, CPUs, MemoryBytes } = row
  const since = DownSinceMs === undefined ? '' : ` since ${formatClock(DownSinceMs, clock)}`
  return h(
    'p',
    { class: 'facts' },
    h(
      'span',
      { class: (State === 'down' || isUnreachable) && colourOf(tone) },
      HasLeft ? 'left the cluster' : isUnreachable ? 'unreachable' : `${State}${since}`,
    ),
    Availability !== 'active' && h('span', {}, Availability === 'drain' ? 'drained' : 'paused'),
    h('span', {}, row.Role),
    row.Address && h('span', { class: 'mono' }, row.Address),
    row.FloatingAddresses &&
      h('span', {}, 'holds ', h('span', { class: 'mono' }, row.FloatingAddresses.join(', '))),
    Architecture &&
      h('span', {}, `${Architecture}, ${formatCount(CPUs, 'CPU')}, ${formatBytes(MemoryBytes)}`),
    row.AgentVersion && h('span', {}, `agent ${row.AgentVersion}`),
    row.JoinToken && h('span', {}, `joined with token ${row.JoinToken}`),
  )
}

function charts(view: View, row: NodeRow): Tree {
  const now = byId(view.known.usage?.Nodes).get(row.ID)
  const cpus = now?.Cpus || row.CPUs || 1
  const share = (cpu: number): number => Math.min(1, cpu / cpus)
  return historySection(view, {
    bends: markersOf(view, 'node', row.Name),
    charts: [
      {
        name: 'CPU',
        pointsOf: ({ Cpu }) => Cpu?.map((cpu) => cpu && share(cpu)),
        now: now?.Cpu && share(now.Cpu),
        unit: units.percent,
      },
      {
        name: 'Memory',
        pointsOf: ({ Memory }) => Memory,
        now: now?.Memory,
        unit: units.bytes,
        limit: now?.MemoryTotal,
      },
      {
        name: 'Disk',
        pointsOf: ({ Disk }) => Disk,
        now: now?.Disk,
        unit: units.bytes,
        limit: now?.DiskTotal,
      },
      {
        name: 'Network (in and out)',
        pointsOf: ({ Received, Sent }) =>
          Received?.map((bytes, at) => (bytes === null ? null : bytes + (Sent?.[at] ?? 0))),
        now: now?.Received === undefined ? undefined : now.Received + (now.Sent ?? 0),
        unit: units.byteRate,
      },
    ],
  })
}
