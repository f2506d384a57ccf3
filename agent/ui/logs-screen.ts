// Renders the logs of all tasks of a service in time order, interleaved with the service's events.
// The log follows new lines while it is scrolled to the bottom, and pauses when the user scrolls
// up.

import { copyableCommand } from './copy.ts'
import type { DisplayEvent } from './events.ts'
import { parseColours, type Span } from './foreign-text.ts'
import { boxOf } from './marks.ts'
import { note } from './parts.ts'
import { formatPlace } from './place.ts'
import { logLinesMax } from './protocol.ts'
import type { NumberedLine, StreamState } from './stream-state.ts'
import { type Content, classes, h, type Tree } from './tree.ts'
import type { View } from './view.ts'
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

export function logsScreen(view: View, name: string): Content {
  const { known, local, clock, overview } = view
  const { filter = '', held } = local
  const entries = logEntries(held ?? known, { service: name, filter })
  const onscroll = ({ currentTarget: box }: Event & { readonly currentTarget: Element }): void => {
    const isAtEnd = box.scrollHeight - box.scrollTop - box.clientHeight < endPixels
    if (isAtEnd !== (held === undefined)) view.set({ held: isAtEnd ? undefined : known })
  }
  const onchange = ({ target }: { readonly target: HTMLSelectElement }): void => {
    location.hash = formatPlace({ type: 'logs', name: target.value })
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
  const hasLines = entries.some((entry) => 'number' in entry)
  const sourceWidth = Math.max(
    16,
    ...entries.map((entry) => ('number' in entry ? sourceOf(entry).length : 0)),
  )
  return h(
    'section',
    {},
    h('h1', { class: 'head' }, `Logs of ${name}`),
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
      h('input', {
        key: name,
        type: 'search',
        placeholder: 'Filter',
        'aria-label': 'Filter',
        oninput,
      }),
      h(
        'button',
        { key: 'follow', class: 'on', onclick: () => view.set({ held: undefined }) },
        held ? 'Jump to latest' : 'Following',
      ),
    ),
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
      },
      entries.map(item),
    ),
    known.broken.logs
      ? note(`Cannot load new log lines: ${known.broken.logs}`)
      : !hasLines &&
          note(
            filter === ''
              ? 'There are no log lines yet.'
              : `None of the last ${logLinesMax} lines matches the filter.`,
          ),
    note(copyableCommand(view, `agent service logs --follow --tail ${logLinesMax} ${name}`)),
  )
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
