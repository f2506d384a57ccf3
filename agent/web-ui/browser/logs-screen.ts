// Renders the logs of all tasks of a service in time order, interleaved with the service's events.
// The log follows new lines while it is scrolled to the bottom, and pauses when the user scrolls
// up. If the user selects a time range, the screen shows the end of that range instead.

import { dayMs, formatDay, formatTime, hourMs, minuteMs } from '../../../core/base/time.ts'
import { copyableCommand } from './copy.ts'
import type { DisplayEvent } from './events.ts'
import { parseColours, type Span } from './foreign-text.ts'
import { downloadLog, type LogSource } from './log-period.ts'
import { boxOf } from './marks.ts'
import { note } from './parts.ts'
import { formatPlace } from './place.ts'
import { logLinesMax, skippedLinesMax } from './protocol.ts'
import { findNode, isWidespread, type ServiceStatus } from './status.ts'
import type { NumberedLine, StreamState } from './stream-state.ts'
import { type Content, classes, h, type Tree } from './tree.ts'
import { fetchedValue, type Period, type View } from './view.ts'
import { formatTimeOfDay } from './words.ts'

/**
 * A scroll position within this distance of the bottom counts as the bottom. The value is just
 * large enough to cover rounding errors. A busy log scrolls to the bottom on every frame, so a
 * larger value would undo the user's attempts to scroll up.
 */
const endPixels = 3
/**
 * Events are shown if they occurred at most this long before the first log line. The events that
 * started a task occur slightly before the task's first log line.
 */
const eventsBeforeMs = 10_000

const [live, custom] = ['Live', 'Custom range']
const rangesMs: Readonly<Record<string, number>> = {
  'Last 15 minutes': 15 * minuteMs,
  'Last hour': hourMs,
  'Last 24 hours': dayMs,
  'Last 7 days': 7 * dayMs,
}

export function logsScreen(view: View, service: ServiceStatus, only: string | undefined): Content {
  const name = service.row.Name
  const node = only && (findNode(view.statuses, only)?.row.Name ?? only)
  const { known, local, clock, overview } = view
  const { filter = '', held, period, periodLines, download } = local
  const { log, events } = period === undefined ? (held ?? known) : linesOfPeriod(view, period)
  const ownEvents = events.filter(({ taskNode = node }) => !node || taskNode === node)
  const entries = logEntries({ log, events: ownEvents }, { service: name, filter })
  const problem = period === undefined ? known.broken.logs : periodLines?.problem
  const isLoading = period !== undefined && periodLines === undefined
  const days = [log[0], log.at(-1)].map((line) =>
    formatDay((line?.atMs ?? clock.nowMs) + clock.utcOffsetMs),
  )
  const isToday = days.every((day) => day === formatDay(clock.nowMs + clock.utcOffsetMs))
  const onscroll = ({ currentTarget: box }: { readonly currentTarget: Element }): void => {
    const isAtEnd = box.scrollHeight - box.scrollTop - box.clientHeight < endPixels
    if (isAtEnd !== (held === undefined)) view.set({ held: isAtEnd ? undefined : known })
  }
  // The browser would animate these keys, and a new line cancels an animation that has not yet moved.
  const onkeydown = (event: KeyboardEvent & { readonly currentTarget: Element }): void => {
    const box = event.currentTarget
    const pixels = { Home: box.scrollTop, PageUp: box.clientHeight, ArrowUp: 40 }[event.key]
    if (pixels === undefined || held !== undefined) return
    event.preventDefault()
    box.scrollTop -= pixels
    onscroll(event)
  }
  const onchange = ({ target }: { readonly target: HTMLSelectElement }): void => {
    location.hash = formatPlace({ type: 'logs', name: target.value, only })
  }
  const oninput = ({ target }: { readonly target: HTMLInputElement }): void =>
    view.set({ filter: target.value, held: undefined })
  const item = (entry: NumberedLine | DisplayEvent): Tree =>
    'number' in entry
      ? h(
          'li',
          { key: entry.number },
          h('time', {}, formatTimeOfDay(entry.atMs, clock, 'milliseconds')),
          h('span', {}, sourceOf(entry)),
          h('span', {}, marked(parseColours(entry.text), filter)),
        )
      : h(
          'li',
          { key: entry.key, class: classes('note', boxOf(entry.tone)) },
          h('time', {}, formatTimeOfDay(entry.atMs, clock, 'seconds')),
          h('span', {}, '\u2014'),
          h('span', {}, entry.message),
        )
  const flags =
    period?.sinceMs === undefined
      ? `--follow --tail ${logLinesMax}`
      : `--since ${formatTime(period.sinceMs)}`
  const hasLines = entries.some((entry) => 'number' in entry)
  const sourceWidth = Math.max(
    16,
    ...entries.map((entry) => ('number' in entry ? sourceOf(entry).length : 0)),
  )
  return h(
    'section',
    {},
    h('h1', { class: 'head' }, `Logs of ${name}`, node && ` on ${node}`),
    h(
      'div',
      { class: 'tools' },
      h(
        'select',
        { 'aria-label': 'Service', onchange },
        overview.Services.map(({ Name }) =>
          h('option', { key: `${Name} ${Name === name}`, selected: Name === name }, Name),
        ),
      ),
      nodeSelector(view, service, only),
      h('input', {
        key: `${name} ${only}`,
        type: 'search',
        placeholder: 'Filter',
        'aria-label': 'Filter',
        oninput,
      }),
      h(
        'button',
        { key: 'follow', class: 'on', onclick: () => showPeriod(view, undefined) },
        held || period ? 'Jump to latest' : 'Following',
      ),
    ),
    periodTools(view, { name, only }, log),
    !only &&
      !period &&
      isWidespread(service) &&
      note(
        'This log starts with only the last few lines of each node. Select a node to read more.',
      ),
    download?.problem && note(`The download is incomplete: ${download.problem}`),
    h(
      'ul',
      {
        key: 'log',
        id: 'log',
        class: 'log',
        tabindex: 0,
        'aria-label': 'Log, oldest line first',
        '--source': `${Math.min(40, sourceWidth)}ch`,
        onscroll,
        onkeydown,
      },
      entries.map(item),
    ),
    !isToday && note(`These lines are from ${[...new Set(days)].join(' to ')}.`),
    problem
      ? note(`Cannot load all log lines: ${problem}`)
      : !hasLines &&
          note(
            isLoading
              ? 'Loading...'
              : filter === ''
                ? `There are no log lines ${period ? 'in this time range' : 'yet'}.`
                : `None of these ${log.length} lines matches the filter.`,
          ),
    note(
      copyableCommand(
        view,
        `agent service logs ${flags} ${name}${only && service.row.Mode.startsWith('global') ? `.${only}` : ''}`,
      ),
    ),
  )
}

function nodeSelector(
  { statuses }: View,
  service: ServiceStatus,
  only: string | undefined,
): Content {
  const ids = new Set(service.tasks.map(({ row }) => row.NodeID))
  if (ids.size < 2 && only === undefined) return undefined
  const nodes = [...statuses.nodes.values()].filter(
    ({ row, reference }) => ids.has(row.ID) || reference === only,
  )
  const onchange = ({ target }: { readonly target: HTMLSelectElement }): void => {
    location.hash = formatPlace({ type: 'logs', name: service.row.Name, only: target.value })
  }
  const option = (value: string, text: string): Tree => {
    const selected = value === (only ?? '')
    return h('option', { key: `${value} ${selected}`, value, selected }, text)
  }
  return h(
    'select',
    { key: 'node', 'aria-label': 'Node', onchange },
    option('', 'All nodes'),
    nodes.map(({ row, reference }) => option(reference, row.Name)),
  )
}

function linesOfPeriod(
  { known, local }: View,
  { sinceMs = 0, untilMs = Infinity }: Period,
): Pick<StreamState, 'log' | 'events'> {
  return {
    log: (local.periodLines?.lines ?? []).map((line, at) => ({ ...line, number: -1 - at })),
    events: known.events.filter(({ atMs }) => atMs >= sinceMs && atMs <= untilMs),
  }
}

function showPeriod(view: View, period: Period | undefined): void {
  view.set({ period, held: undefined })
}

/** Renders the controls for the time range, the older lines and the download. */
function periodTools(view: View, source: LogSource, log: readonly NumberedLine[]): Tree {
  const { local, clock } = view
  const { period, download } = local
  const { choice = live, sinceMs, untilMs } = period ?? {}
  const onchange = ({ target: { value } }: { readonly target: HTMLSelectElement }): void =>
    showPeriod(
      view,
      value === live
        ? undefined
        : { choice: value, sinceMs: clock.nowMs - (rangesMs[value] ?? hourMs) },
    )
  // The fields use the cluster's time zone, like all other times.
  const field = (label: string, name: 'sinceMs' | 'untilMs'): Tree => {
    const atMs = period?.[name]
    const value = atMs === undefined ? '' : formatTime(atMs + clock.utcOffsetMs).slice(0, 16)
    const edit = ({ target }: { readonly target: HTMLInputElement }): void => {
      const ms = Date.parse(`${target.value}Z`) - clock.utcOffsetMs
      showPeriod(view, { choice, sinceMs, untilMs, [name]: Number.isNaN(ms) ? undefined : ms })
    }
    return h(
      'label',
      { key: name },
      label,
      h('input', { type: 'datetime-local', value, onchange: edit }),
    )
  }
  const older = (): void => {
    const firstMs = log[0]?.atMs ?? 0
    const skipped = untilMs === firstMs ? (period?.skip ?? 0) : 0
    const skip = skipped + log.filter(({ atMs }) => atMs === firstMs).length
    const end = skip > skippedLinesMax ? { untilMs: firstMs - 1 } : { untilMs: firstMs, skip }
    showPeriod(view, { choice: custom, sinceMs, ...end })
  }
  const save = async (): Promise<void> => {
    if (download?.isRunning) return
    view.set({ download: { isRunning: true } })
    const problem = await downloadLog(source, { sinceMs, untilMs })
    view.set({ download: { isRunning: false, problem } })
  }
  return h(
    'div',
    { key: 'period', class: 'tools' },
    h(
      'select',
      { 'aria-label': 'Time range', onchange },
      [live, ...Object.keys(rangesMs), custom].map((name) =>
        h('option', { key: `${name} ${name === choice}`, selected: name === choice }, name),
      ),
    ),
    choice === custom && [field('From', 'sinceMs'), field('Until', 'untilMs')],
    log.length >= logLinesMax &&
      h('button', { key: 'older', class: 'on', onclick: older }, 'Older lines'),
    h(
      'button',
      { key: 'save', class: 'on', onclick: save },
      download?.isRunning ? 'Downloading...' : 'Download',
    ),
  )
}

/** Renders the last lines of a service, or of its failed task. Returns nothing if there are none. */
export function lastLines({ local, clock }: View, service: string, node?: string): Content {
  const all = fetchedValue(local.lastLines)?.find((each) => each.service === service)?.lines ?? []
  const lines = all.filter((line) => line.node === (node ?? line.node))
  return (
    lines.length > 0 &&
    h(
      'ul',
      { key: 'lines', class: 'lines', 'aria-label': `Last log lines of ${service}` },
      lines.map(({ atMs, text }) =>
        h(
          'li',
          {},
          h('time', {}, formatTimeOfDay(atMs, clock, 'seconds')),
          ' ',
          marked(parseColours(shorten(text)), ''),
        ),
      ),
    )
  )
}

/** A long line would push the rest of a problem off a phone's screen. */
function shorten(text: string): string {
  return text.length > 300 ? `${text.slice(0, 300).toWellFormed()}\u2026` : text
}

function sourceOf({ task, node }: NumberedLine): string {
  return `${task} ${node}`
}

/**
 * Returns the log lines that contain the filter text, ignoring case. The service's events since the
 * first log line are merged into the result.
 */
export function logEntries(
  { log, events }: Pick<StreamState, 'log' | 'events'>,
  { service, filter }: { readonly service: string; readonly filter: string },
): readonly (NumberedLine | DisplayEvent)[] {
  const pattern = patternOf(filter)
  const textOf = (line: NumberedLine): string =>
    parseColours(line.text)
      .map(({ text }) => text)
      .join('')
  const lines =
    filter === '' ? log : log.filter((line) => pattern.test(`${sourceOf(line)} ${textOf(line)}`))
  const sinceMs = (log[0]?.atMs ?? 0) - eventsBeforeMs
  const notes = events.filter((event) => event.service === service && event.atMs >= sinceMs)
  return [...notes.reverse(), ...lines].sort((a, b) => a.atMs - b.atMs)
}

function patternOf(filter: string): RegExp {
  return new RegExp(`(${filter.replace(/[\\^$.*+?()[\]{}|]/g, '\\$&')})`, 'i')
}

function marked(spans: readonly Span[], filter: string): Content {
  return spans.map(({ text, style }) => {
    // Only the first few matches are highlighted, so that a line of one repeated letter does not
    // create thousands of elements.
    const parts = filter === '' ? [] : text.split(patternOf(filter), 8)
    const content = [
      parts.map((part, index) => (index % 2 === 1 ? h('mark', {}, part) : part)),
      text.slice(parts.join('').length),
    ]
    return style === '' ? content : h('span', { class: style }, content)
  })
}
