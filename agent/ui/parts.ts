// Renders the components that several screens share: headings, tables, bars, and the lists of
// problems and events.

import { formatDay } from '../../core/base/time.ts'
import { type ConditionRow, type ConsequenceRow, shortId } from '../../core/status/overview.ts'
import { formatAge } from '../../core/status/wording.ts'
import { copyableCommand } from './copy.ts'
import type { DisplayEvent } from './events.ts'
import { boxOf, mark } from './marks.ts'
import { type Content, h, type Tree } from './tree.ts'
import type { View } from './view.ts'
import { formatTimeOfDay } from './words.ts'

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
function sentence(subject: string, message: string, href?: string): Content {
  if (!message.startsWith(subject)) return message
  const bold = h('b', {}, subject)
  return [
    href === undefined ? bold : h('a', { href }, bold),
    unbroken(message.slice(subject.length)),
  ]
}

/** Prevents the browser from breaking a line inside a short hyphenated name such as "edge-3". */
export function unbroken(text: string): Content {
  return text
    .split(/\b(\w{1,12}-\w{1,6})\b/)
    .map((part, index) => (index % 2 === 1 ? h('span', { class: 'one' }, part) : part))
}

/**
 * Renders a list of problems. Each entry shows the cause, its consequences indented below, and the
 * suggested fix.
 */
export function conditionList(view: View, conditions: readonly ConditionRow[]): Content {
  const { nodes, services } = view.statuses
  const said = ({ Subject, Message, NodeID = '', ServiceID = '' }: ConsequenceRow): Content => {
    const node = nodes.get(NodeID)
    const about = node?.row.Name === Subject ? node : (services.get(ServiceID) ?? node)
    return sentence(Subject, Message, about?.href)
  }
  const item = (condition: ConditionRow): Tree => {
    const { ID, Urgent, SinceMs, Follows, Help, Command } = condition
    const tone = Urgent ? 'bad' : 'warn'
    return h(
      'li',
      { key: ID, class: boxOf(tone) },
      h(
        'div',
        { class: 'say' },
        mark(tone),
        h('span', {}, said(condition)),
        h('time', {}, formatAge(view.clock.nowMs - SinceMs)),
      ),
      Follows.length > 0 &&
        h(
          'ul',
          { class: 'then' },
          Follows.map((each) => h('li', {}, said(each))),
        ),
      (Help ?? Command) &&
        h('div', { class: 'help' }, Help, Command && copyableCommand(view, Command)),
    )
  }
  return conditions.length > 0 && h('ul', { class: 'wrong' }, conditions.map(item))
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
