// Renders the screen of one service: its update status, actions, problems, tasks, last log lines, port
// traffic, charts, protections and configuration.

import { withAddress } from '../../../core/object/service.ts'
import { type PortRow, shortId, type UpdateRow } from '../../../core/status/overview.ts'
import { formatAge, formatClock } from '../../../core/status/wording.ts'
import { actionButton, actionPanel, scaleButtons } from './action-panel.ts'
import { rollbackOf } from './actions.ts'
import type { Marker } from './chart.ts'
import { units } from './chart.ts'
import type { EarlierTask, Setting } from './details.ts'
import { fleetLine } from './fleet-screen.ts'
import { historySection, markersOf } from './history-section.ts'
import { lastLines } from './logs-screen.ts'
import { colourOf, mark } from './marks.ts'
import { byId, heading, link, list, note, status, track, whenLoaded } from './parts.ts'
import { formatPlace } from './place.ts'
import type { PortRates } from './port-rates.ts'
import { problemSection } from './problem-list.ts'
import { loggedServiceOf, problemsAt } from './screen-data.ts'
import { domainLink } from './service-table.ts'
import { findFleet, type ServiceStatus } from './status.ts'
import { taskTable } from './task-table.ts'
import { type Content, h, type Tree } from './tree.ts'
import { formatNextRun, scheduleOf, updateOutcome, updateTitle } from './update-status.ts'
import { fetchedValue, type View } from './view.ts'
import { formatRate, versionOf } from './words.ts'

const slotSquaresMax = 40
const barsMax = 12

const onFailure: Readonly<Record<UpdateRow['OnFailure'], string>> = {
  pause: 'If a new task fails, the update pauses.',
  rollback: 'If a new task fails, the service is rolled back.',
  continue: 'The update continues even if a new task fails.',
}

export function serviceScreen(view: View, service: ServiceStatus): Content {
  const { Name, Mode, Desired, Stack, IsPilot } = service.row
  const isJob = Mode.endsWith('-job')
  const rollback = rollbackOf(service.row)
  const fleet = findFleet(view.overview, fetchedValue(view.local.config)?.stack)
  const isManager = view.overview.Cluster.Scope === 'cluster'
  const problems = problemsAt(view)
  const isPauseShown = problems.some(({ Kind, Subject }) => Kind === 'update' && Subject === Name)
  const isLogShown = problems.some((each) => loggedServiceOf(view, each) === Name)
  const { ServiceNotes = [] } = view.overview.Cluster
  const notes = ServiceNotes.filter(({ ServiceID }) => ServiceID === service.row.ID)
  const lines = !isLogShown && lastLines(view, Name)
  return [
    h(
      'section',
      { key: 'head' },
      h('h1', {}, Name),
      facts(view, service),
      fleet && fleetLine(view, fleet),
      IsPilot &&
        note(
          'This service is part of a pilot. Its tasks cannot be changed until the stack is promoted or rolled back.',
        ),
      rollOut(view, service),
      !isPauseShown && outcome(view, service),
      isManager &&
        h(
          'div',
          { key: 'actions', class: 'actions' },
          Mode === 'replicated' && scaleButtons(view, Name, Desired),
          !IsPilot &&
            actionButton(view, isJob ? 'Run job' : 'Restart', {
              type: 'restart',
              service: Name,
              ...(Stack !== undefined && !isJob && { stack: Stack }),
            }),
          !IsPilot && rollback && actionButton(view, ...rollback),
          h('a', { key: 'logs', href: formatPlace({ type: 'logs', name: Name }) }, 'Logs'),
        ),
      actionPanel(view),
    ),
    problemSection(view),
    notes.length > 0 &&
      h(
        'section',
        { key: 'notes' },
        notes.map(({ Text }) => note(Text)),
      ),
    h(
      'section',
      { key: 'tasks' },
      heading('Tasks'),
      service.tasks.length === 0
        ? note('This service has no tasks.')
        : taskTable(view, service.tasks),
    ),
    earlierTasks(view, service),
    lines && h('section', { key: 'lines' }, heading('Last log lines'), lines),
    portSections(view, service),
    charts(view, service),
    configSections(view),
  ]
}

function facts(view: View, { row, tone }: ServiceStatus): Tree {
  const schedule = scheduleOf(view, row.Name)
  const { stack, volumes = [] } = fetchedValue(view.local.config) ?? {}
  const isIdle = schedule !== undefined && row.Running === 0
  const port = ({ Address, Published, Target, Protocol, IsHostMode }: PortRow): Tree =>
    h(
      'span',
      {},
      'port ',
      h('b', {}, `${withAddress(Address, Published || 'any')} to ${Target}/${Protocol}`),
      IsHostMode
        ? ' on nodes that run a task'
        : ` on every node${Address === undefined ? '' : ' that has this address'}`,
    )
  return h(
    'p',
    { class: 'facts' },
    schedule && [
      h('span', {}, 'schedule ', h('b', { class: 'mono' }, schedule.cron)),
      h('b', {}, formatNextRun(schedule, view.clock)),
    ],
    !isIdle &&
      h(
        'span',
        {},
        h(
          'b',
          { class: row.Running < row.Desired && colourOf(tone) },
          `${row.Running} of ${row.Desired}`,
        ),
        ' running',
      ),
    !schedule &&
      row.Completed !== undefined &&
      h('span', {}, h('b', {}, String(row.Completed)), ' completed'),
    h('span', { class: 'mono' }, row.Image),
    row.Ports?.map(port),
    row.Hosts?.map((host) => h('span', {}, 'at ', domainLink(host))),
    stack && link({ type: 'stack', name: stack }, `stack ${stack}`),
    volumes.map((name) => link({ type: 'volume', name }, `volume ${name}`)),
  )
}

function outcome({ clock, local }: View, service: ServiceStatus): Content {
  const text = updateOutcome(service, { clock, cause: fetchedValue(local.config)?.rollbackCause })
  return text && h('p', { key: 'outcome', class: 'outcome' }, mark('warn'), h('span', {}, text))
}

function rollOut({ clock }: View, service: ServiceStatus): Content {
  const { row, tasks } = service
  const update = row.Update
  if (update === undefined || update.State.endsWith('completed')) return undefined
  const { State, Done, Total, StartedMs, OnFailure } = update
  const isPaused = State.endsWith('paused')
  const tone = isPaused ? 'warn' : 'move'
  const since = StartedMs === undefined ? '' : `, started ${formatAge(clock.nowMs - StartedMs)} ago`
  const fresh = tasks.filter((task) => task.row.OldImage === undefined)
  const failed = fresh.filter((task) => task.tone === 'bad').length
  const coming = fresh.filter((task) => task.tone === 'move' || task.tone === 'wait').length
  const count = Math.min(Total, slotSquaresMax)
  const square = (_: unknown, index: number): Tree => {
    const slot = (index * Total) / count
    return h('i', {
      class:
        slot < Done
          ? 'is-new'
          : slot < Done + failed
            ? 'is-bad'
            : slot < Done + failed + coming && 'is-now',
    })
  }
  return h(
    'div',
    { key: 'roll', class: 'roll', role: 'group', 'aria-label': 'Update' },
    h(
      'p',
      {},
      h(
        'span',
        { class: tone },
        mark(tone),
        ` ${updateTitle(service)}${isPaused ? ' is paused' : ''}: `,
      ),
      h('b', {}, `${Done} of ${Total} done`),
      h('span', { class: 'dim' }, `${since}. `, State === 'updating' && onFailure[OnFailure]),
    ),
    h('div', { class: 'slots', 'aria-hidden': 'true' }, Array.from({ length: count }, square)),
  )
}

function earlierTasks(view: View, { tasks }: ServiceStatus): Content {
  const listed = new Set(tasks.map(({ row }) => row.ID))
  const all = fetchedValue(view.local.config)?.earlierTasks ?? []
  const earlier = all.filter(({ id }) => !listed.has(shortId(id)))
  if (earlier.length === 0) return undefined
  const nodeCell = ({ nodeId }: EarlierTask): Content => {
    const node = view.statuses.nodes.get(shortId(nodeId))
    return node === undefined ? '\u2013' : h('a', { href: node.href }, node.row.Name)
  }
  const stateCell = ({ state, endedMs, error }: EarlierTask): Content => [
    status(state === 'failed' || state === 'rejected' ? 'bad' : 'well', state),
    h('span', { class: 'dim' }, ` at ${formatClock(endedMs, view.clock)}`),
    error && h('span', { class: 'sub' }, error),
  ]
  return h(
    'section',
    { key: 'earlier' },
    heading('Earlier tasks'),
    list(earlier, [
      { title: 'Task', class: 'short', cell: ({ name }) => h('span', { class: 'mono' }, name) },
      { title: 'Node', class: 'short', cell: nodeCell },
      { title: 'State', cell: stateCell },
      {
        title: 'Version',
        class: 'wide short',
        cell: ({ image }) => h('span', { class: 'mono' }, versionOf(image)),
      },
    ]),
  )
}

function configSections(view: View): Content {
  const item = ({ name, values }: Setting): Tree =>
    h(
      'div',
      { key: name },
      h('dt', {}, name),
      values.length === 0
        ? h('dd', { class: 'dim' }, 'None')
        : values.map((value) => h('dd', {}, value)),
    )
  const protections = fetchedValue(view.local.config)?.protections
  return [
    protections &&
      h(
        'section',
        { key: 'protections' },
        heading('Protections'),
        h('dl', { class: 'settings' }, protections.map(item)),
      ),
    h(
      'section',
      { key: 'config' },
      heading('Configuration'),
      whenLoaded(view, { asked: view.local.config, what: 'the configuration' }, ({ settings }) => [
        h('dl', { class: 'settings' }, settings.map(item)),
        note(
          'Environment variables, other labels and command arguments are not shown, because they can contain credentials.',
        ),
      ]),
    ),
  ]
}

function portSections(view: View, service: ServiceStatus): Content {
  const { ports } = view.local
  if (ports === undefined) return undefined
  if ('failure' in ports)
    return h(
      'section',
      { key: 'ports' },
      heading('Ports'),
      note(`Cannot load the port statistics: ${ports.failure}`),
    )
  const nodeName = (id: string): string | undefined => view.statuses.nodes.get(id)?.row.Name
  const taskNames = new Map(
    service.tasks.map(({ row, name }) => [row.ID, row.Slot === 0 ? nodeName(row.NodeID) : name]),
  )
  const section = ({ port, perSecond, failures, nodes, tasks }: PortRates): Tree =>
    h(
      'section',
      { key: port },
      heading(
        `Port ${port}`,
        `${formatRate(perSecond).replace('/', ' connections/')}, ${failures === 0 ? 'none failed' : `${failures} failed in total`}`,
      ),
      h(
        'div',
        { class: 'charts' },
        bars('Connections by entry node', nodes, nodeName),
        bars('Connections by task', tasks, (id) => taskNames.get(id)),
      ),
    )
  return ports.value.map(section)
}

/**
 * Renders a bar chart of connection rates. If there are more than `barsMax` entries, only the
 * busiest are shown.
 */
function bars(
  title: string,
  rates: ReadonlyMap<string, number>,
  nameOf: (id: string) => string | undefined,
): Tree {
  const all = [...rates].flatMap(([id, rate]) => {
    const name = nameOf(shortId(id))
    return name === undefined ? [] : [{ id, name, rate }]
  })
  all.sort((a, b) => a.name.localeCompare(b.name, 'en', { numeric: true }))
  const shown =
    all.length > barsMax ? all.toSorted((a, b) => b.rate - a.rate).slice(0, barsMax) : all
  const most = Math.max(...shown.map(({ rate }) => rate))
  return h(
    'div',
    {},
    h('div', { class: 'head dim' }, title),
    h(
      'ul',
      { class: 'in' },
      shown.map(({ id, name, rate }) =>
        h(
          'li',
          { key: id },
          h('span', { class: 'mono' }, name),
          track(rate / most),
          h('span', { class: 'num' }, formatRate(rate)),
        ),
      ),
    ),
    all.length > barsMax && note(`And ${all.length - barsMax} more.`),
  )
}

function charts(view: View, service: ServiceStatus): Tree {
  const { row } = service
  const now = byId(view.known.usage?.Services).get(row.ID)
  const limit = row.MemoryLimitBytes && row.MemoryLimitBytes * Math.max(1, row.Desired)
  const told = markersOf(view, 'service', row.Name)
  // The service's last update gets a chart marker even if no event records it. The event may have
  // expired, or may have been lost when the agent restarted.
  const atMs = row.Update?.StartedMs
  const isTold = told.some((bend) => Math.abs(bend.atMs - (atMs ?? 0)) < 10_000)
  const update: readonly Marker[] =
    atMs === undefined || isTold ? [] : [{ atMs, tone: 'move', text: updateTitle(service) }]
  return historySection(view, {
    aside: 'Total of all tasks',
    bends: [...told, ...update],
    charts: [
      { name: 'CPU', pointsOf: ({ Cpu }) => Cpu, now: now?.Cpu, unit: units.percent },
      {
        name: 'Memory',
        pointsOf: ({ Memory }) => Memory,
        now: now?.Memory,
        unit: units.bytes,
        limit,
      },
      {
        name: 'Network (out)',
        pointsOf: ({ Sent }) => Sent,
        now: now?.Sent,
        unit: units.byteRate,
      },
      {
        name: 'Connections',
        pointsOf: ({ Connections }) => Connections,
        now: now?.Connections,
        unit: units.rate,
      },
    ],
  })
}
