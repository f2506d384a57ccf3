// Renders the screen of one node: its details, actions, problems, tasks, volumes, charts, labels and
// the end of its agent's log.

import type { NodeRow } from '../../../core/status/overview.ts'
import { formatBytes, formatClock, formatCount } from '../../../core/status/wording.ts'
import { actionButton, actionPanel } from './action-panel.ts'
import { mayRun, roleOf } from './actions.ts'
import { units } from './chart.ts'
import { membershipLines } from './fleet-screen.ts'
import { historySection, markersOf } from './history-section.ts'
import { colourOf } from './marks.ts'
import { byId, heading, note } from './parts.ts'
import { problemSection } from './problem-list.ts'
import type { NodeStatus } from './status.ts'
import { taskTable } from './task-table.ts'
import { type Content, h, type Tree } from './tree.ts'
import { fetchedValue, type View } from './view.ts'
import { volumeTable } from './volume-screen.ts'

export function nodeScreen(view: View, node: NodeStatus): Content {
  const { row, reference, tasks } = node
  const wrong = problemSection(view)
  const canChange = mayRun(view, 'drain') && !row.HasLeft
  const volumes = fetchedValue(view.local.volumes)?.volumes ?? []
  return [
    h(
      'section',
      { key: 'head' },
      h('h1', {}, row.Name || row.ID),
      facts(view, node),
      membershipLines(node),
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
    wrong,
    tasks.length > 0 && h('section', { key: 'tasks' }, heading('Tasks'), taskTable(view, tasks)),
    volumes.length > 0 &&
      h(
        'section',
        { key: 'volumes' },
        heading('Volumes'),
        volumeTable(view, { volumes, missed: [] }),
      ),
    roleOf(view.known) !== 'deploy' && charts(view, row),
    labels(view),
    agentLog(view),
  ]
}

function labels({ local }: View): Content {
  const all = fetchedValue(local.nodeLabels) ?? []
  if (all.length === 0) return undefined
  return h(
    'section',
    { key: 'labels' },
    heading('Labels'),
    h(
      'ul',
      { class: 'mono' },
      all.map((label) => h('li', {}, label)),
    ),
    all.some((label) => !label.includes('=')) &&
      note("A value is shown only if a service's placement uses the label."),
  )
}

function agentLog({ local }: View): Content {
  const { lines = [], problem } = fetchedValue(local.agentLog) ?? {}
  if (lines.length === 0 && problem === undefined) return undefined
  return h(
    'section',
    { key: 'log' },
    heading("End of the agent's log"),
    lines.length > 0 &&
      h(
        'ul',
        { class: 'lines' },
        lines.map((line) => h('li', {}, line)),
      ),
    problem && note(`Cannot load the log: ${problem}`),
  )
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
        capacity: 1,
      },
      {
        name: 'Memory',
        pointsOf: ({ Memory }) => Memory,
        now: now?.Memory,
        unit: units.bytes,
        capacity: now?.MemoryTotal ?? (row.MemoryBytes || undefined),
      },
      {
        name: 'Disk',
        pointsOf: ({ Disk }) => Disk,
        now: now?.Disk,
        unit: units.bytes,
        capacity: now?.DiskTotal,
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
