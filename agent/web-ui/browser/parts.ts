// Renders the components that several screens share: headings, tables, bars, and the lists of
// changes and events.

import { formatDay } from '../../../core/base/time.ts'
import { shortId } from '../../../core/status/overview.ts'
import type { Change } from './details.ts'
import type { DisplayEvent } from './events.ts'
import { colourOf, mark, type Tone } from './marks.ts'
import { formatPlace, type Place } from './place.ts'
import { type Content, h, type Tree } from './tree.ts'
import type { Fetched, View } from './view.ts'
import { asSentence, formatTimeOfDay } from './words.ts'

export function heading(title: string, aside?: Content): Tree {
  return h(
    'div',
    { class: 'head' },
    h('h2', {}, title),
    aside && h('span', { class: 'more' }, aside),
  )
}

export function note(...content: readonly Content[]): Tree {
  return h('p', { class: 'dim aside' }, content)
}

export interface Column<Row> {
  readonly title: string
  /** CSS classes of the column. `num` aligns it to the right, and `wide` hides it on a phone. */
  readonly class?: string
  readonly cell: (row: Row) => Content
}

export function table<Row extends { readonly row: { readonly ID: string } }>(
  columns: readonly Column<Row>[],
  rows: readonly Row[],
): Tree {
  const cells = (row: Row): Content =>
    columns.map((column) => h('td', { class: column.class }, column.cell(row)))
  return h(
    'table',
    {},
    h(
      'thead',
      {},
      h(
        'tr',
        {},
        columns.map((column) => h('th', { class: column.class }, column.title)),
      ),
    ),
    h(
      'tbody',
      {},
      rows.map((row) => h('tr', { key: row.row.ID }, cells(row))),
    ),
  )
}

/** Renders a bar that is filled to the given fraction, from 0 to 1. */
export function track(part: number): Tree {
  return h(
    'div',
    { class: 'track' },
    h('i', { '--part': `${Math.round(Math.min(1, part || 0) * 100)}%` }),
  )
}

/** Returns a map of the rows, keyed by the short IDs that the overview uses. */
export function byId<Row extends { readonly ID: string }>(
  rows: readonly Row[] = [],
): ReadonlyMap<string, Row> {
  return new Map(rows.map((row) => [shortId(row.ID), row]))
}

/** Formats a usage value, or renders nothing if the value is missing. */
export function usageValue(value: number | undefined, format: (value: number) => string): Content {
  return value !== undefined && format(value)
}

/** Renders a sentence with its subject in bold. */
export function sentence(subject: string, message: string, href?: string): Content {
  if (!message.startsWith(subject)) return message
  const bold = h('b', {}, subject)
  return [
    href === undefined ? bold : h('a', { href }, bold),
    unbroken(message.slice(subject.length)),
  ]
}

/** Renders lines of advice. A line that begins with a dash is one of several choices. */
export function adviceLines(lines: readonly string[]): Content {
  return lines.map((line) =>
    line.startsWith('- ')
      ? h('span', { class: 'choice' }, unbroken(line.slice(2)))
      : h('span', { class: 'advice' }, unbroken(line)),
  )
}

/** Prevents the browser from breaking a line inside a short hyphenated name such as "edge-3". */
export function unbroken(text: string): Content {
  return text
    .split(/\b(\w{1,12}-\w{1,6})\b/)
    .map((part, index) => (index % 2 === 1 ? h('span', { class: 'one' }, part) : part))
}

/** Renders polled data, or explains why the data is unavailable or may be out of date. */
export function whenLoaded<T>(
  { overview: { Cluster } }: View,
  { asked, what }: { readonly asked: Fetched<T> | undefined; readonly what: string },
  render: (value: T) => Content,
): Content {
  if (Cluster.Scope === 'node') {
    return note(
      `${Cluster.AnsweredBy} is not an active manager, so it cannot show ${what}. Run agent ui on a manager.`,
    )
  }
  const stale =
    Cluster.IsStale &&
    note(`The cluster has no leader, so ${what} may be unavailable or out of date.`)
  if (asked === undefined) return [note('Loading...'), stale]
  return [
    'failure' in asked
      ? note(asSentence(`Cannot load ${what}: ${asked.failure}`))
      : render(asked.value),
    stale,
  ]
}

/** Renders a table whose rows are identified by their position. */
export function list<Item extends object>(
  items: readonly Item[],
  columns: readonly Column<Item>[],
): Tree {
  return table(
    columns,
    items.map((item, index) => ({ ...item, row: { ID: String(index) } })),
  )
}

export function status(tone: Tone, text: string): Tree {
  return h('span', { class: colourOf(tone) }, tone !== 'well' && [mark(tone), '\u00a0'], text)
}

/** Renders a link to the screen of an object. */
export function link(place: Extract<Place, { name: string }>, content: Content = place.name): Tree {
  return h('a', { class: 'to', href: formatPlace(place) }, content)
}

/** Renders the differences between two versions of a stack or service. */
export function changeList(changes: readonly Change[]): Tree {
  // The common beginning of most fields would fill a line on a phone.
  const detail = (text: string): Tree =>
    h('li', { class: 'mono' }, text.replace(/^TaskTemplate\.(ContainerSpec\.)?/, ''))
  return h(
    'ul',
    { class: 'changes' },
    changes.map(({ title, details }) =>
      h('li', {}, title, details.length > 0 && h('ul', {}, details.map(detail))),
    ),
  )
}

export function eventList({ clock, known }: View, events: readonly DisplayEvent[]): Content {
  const dayOf = (atMs: number): string => formatDay(atMs + clock.utcOffsetMs)
  const item = ({ key, atMs, tone, subject, message }: DisplayEvent): Tree =>
    h(
      'li',
      { key },
      h(
        'time',
        { class: 'dim' },
        formatTimeOfDay(atMs, clock, 'seconds'),
        dayOf(atMs) !== dayOf(clock.nowMs) && h('small', {}, ` ${dayOf(atMs)}`),
      ),
      mark(tone),
      h('span', {}, sentence(subject, message)),
    )
  const { events: trouble } = known.broken
  return [
    trouble && note(`Cannot load new events: ${trouble}`),
    events.length > 0
      ? h('ul', { class: 'events' }, events.map(item))
      : !trouble && note('There have been no events since this agent started.'),
  ]
}
