// Lays out the rows of `agent top` for a terminal of any size. In a narrow terminal, long names and
// notes are truncated and the least important columns are dropped. In a short terminal, healthy
// nodes are hidden and the services scroll.

import { formatTime } from '../../../core/base/time.ts'
import { formatCount, formatHeadline, formatStackScope } from '../../../core/status/wording.ts'
import type { Colour } from '../output/colour.ts'
import { formatList, type ListForm } from '../output/list.ts'
import { displayWidth, ellipsis } from '../output/table.ts'
import {
  type NodeColumn,
  type Row,
  type ServiceColumn,
  type ServiceLine,
  shown,
  type TopData,
} from './rows.ts'

export interface Line {
  readonly text: string
  readonly colour?: Colour | undefined
  readonly isSelected?: boolean
}

export interface Frame {
  readonly nodes: readonly Row<NodeColumn>[]
  readonly services: readonly ServiceLine[]
  /** The width of the terminal, or Infinity if the output is not a terminal. */
  readonly columns: number
  readonly rows: number
  /** If true, long lines wrap instead of being truncated. */
  readonly isWhole: boolean
  /**
   * `selected` and `first` are indexes into the list of services. `selected` is the selected row.
   * `first` is the top row that was visible when the screen was last drawn.
   */
  readonly selected?: number
  readonly first?: number
}

interface Column<Name extends string> {
  readonly name: Name
  readonly heading: string
  /**
   * The minimum width of the column, including the gap between columns. A minimum width keeps the
   * columns from shifting when values change.
   */
  readonly widthMin: number
  /**
   * The column's priority. If the terminal is too narrow, the column with the lowest priority is
   * dropped first. A column without a priority is never dropped.
   */
  readonly need?: number
}

const nodeColumns: readonly Column<NodeColumn>[] = [
  { name: 'name', heading: 'NODE', widthMin: 11 },
  { name: 'status', heading: 'STATUS', widthMin: 9 },
  { name: 'cpu', heading: 'CPU', widthMin: 6 },
  { name: 'memory', heading: 'MEMORY', widthMin: 15, need: 4 },
  { name: 'disk', heading: 'DISK', widthMin: 7, need: 3 },
  { name: 'network', heading: 'NET IN / OUT', widthMin: 18, need: 1 },
  { name: 'tasks', heading: 'TASKS', widthMin: 5, need: 2 },
]

const serviceColumns: readonly Column<ServiceColumn>[] = [
  { name: 'name', heading: 'SERVICE', widthMin: 11 },
  { name: 'node', heading: 'NODE', widthMin: 7, need: 4 },
  { name: 'running', heading: 'RUNNING', widthMin: 10 },
  { name: 'cpu', heading: 'CPU', widthMin: 7 },
  { name: 'memory', heading: 'MEMORY', widthMin: 9, need: 5 },
  { name: 'connections', heading: 'CONN/S', widthMin: 9, need: 3 },
  { name: 'network', heading: 'NET IN / OUT', widthMin: 18, need: 2 },
  { name: 'block', heading: 'READ / WRITTEN', widthMin: 18, need: 1 },
]
/** These columns are shown only when services are named on the command line. */
const detailColumns: readonly ServiceColumn[] = ['node', 'network', 'block']

const gap = 2
const nameWidthMax = 40
/**
 * The minimum widths of a row's name and note. In a narrow terminal, all optional columns are
 * dropped before a name or note is truncated further.
 */
const [nameWidthMin, noteWidthMin] = [20, 14]
/**
 * Long names are truncated to make room for the note at the end of a row. The note gets up to
 * `noteWidthWanted` characters in this way. If the row is still too wide without its optional
 * columns, names are truncated further, down to `nameWidthLeast` characters.
 */
const [noteWidthWanted, nameWidthLeast] = [40, 10]
/** The maximum width of the note at the end of a row if the output is not a terminal. */
const noteWidthMax = 60
const titleWidthMin = 84

/** Returns the lines of the screen and the index of the first visible service. */
export function layOut(scene: TopData, frame: Frame): { lines: readonly Line[]; first: number } {
  const { services, rows, selected } = frame
  const fitted = (lines: readonly Line[]): readonly Line[] =>
    lines.flatMap((line) => fit(line, frame))
  const columns = serviceColumns.filter(
    ({ name }) => scene.named.length > 0 || !detailColumns.includes(name),
  )
  const [heading = { text: '' }, ...table] = tableOf(columns, services, frame)
  const title = fitted(titleOf(scene, frame))
  // The service table is allowed to use up to two thirds of the terminal's height. The node table
  // gets the rest.
  const nodesRoom = rows - title.length - 4 - Math.min(table.length, Math.ceil((rows * 2) / 3) - 4)
  let room = rows === Infinity ? rows : nodesRoom
  let nodes = fitted(nodeTable(frame, room))
  // If long lines wrap, one node's row can occupy several lines. Rows are therefore removed until
  // the node table fits.
  while (nodes.length > Math.max(0, nodesRoom + 1)) nodes = fitted(nodeTable(frame, --room))
  const gaps = (lines: readonly Line[]): readonly Line[] =>
    lines.length === 0 ? [] : [...lines, { text: '' }]
  const head = [...gaps(title), ...gaps(nodes), ...fitted([heading])]
  const body = table.map((line, at) => fit({ ...line, isSelected: at === selected }, frame))
  const isAllSeen = head.length + body.flat().length <= rows
  const { first, count } = windowOf(body, {
    ...frame,
    room: rows - head.length - (isAllSeen ? 0 : 1),
  })
  const rest = `(${first + 1} to ${first + count} of ${body.length})`
  const seen = [
    ...body.slice(first, first + count).flat(),
    ...(isAllSeen ? [] : fitted([{ text: rest }])),
  ]
  return { lines: [...head, ...seen].slice(0, rows), first }
}

/** Truncates or wraps a line to the width of the terminal. */
export function fit(
  line: Line,
  { columns, isWhole }: Pick<Frame, 'columns' | 'isWhole'>,
): readonly Line[] {
  if (!isWhole) return [{ ...line, text: ellipsis(line.text, columns) }]
  const texts = ['']
  let width = 0
  for (const character of line.text) {
    width += displayWidth(character)
    if (width > columns) {
      texts.push('')
      width = displayWidth(character)
    }
    texts[texts.length - 1] += character
  }
  return texts.map((text) => ({ ...line, text }))
}

const serviceForm: ListForm = {
  typeName: '*top.serviceContext',
  headings: {
    ID: 'ID',
    Name: 'SERVICE',
    Running: 'RUNNING',
    CPUPerc: 'CPU',
    MemUsage: 'MEMORY',
    Connections: 'CONN/S',
    NetIO: 'NET IN / OUT',
    BlockIO: 'READ / WRITTEN',
    Note: 'NOTE',
  },
  table: '',
}

/**
 * Formats one row for each service with a `--format` template. Throws if the template is invalid.
 */
export function formatServices(
  lines: readonly ServiceLine[],
  { format, isWhole }: { readonly format: string; readonly isWhole: boolean },
): string {
  const rows = lines
    .filter(({ isTask }) => !isTask)
    .map(({ id, name, cells, note }) => ({
      fields: {
        ID: id,
        Name: name,
        Running: cells.running,
        CPUPerc: cells.cpu,
        MemUsage: cells.memory,
        Connections: cells.connections,
        NetIO: cells.network,
        BlockIO: cells.block,
        Note: isWhole ? note : ellipsis(note, noteWidthMax),
      },
    }))
  return formatList({ form: serviceForm, format, rows })
}

/**
 * Returns a title such as "berlin: 4 of 5 nodes, 10 services, 3 problems", followed by the time.
 */
function titleOf({ overview, nowMs }: TopData, { columns }: Frame): readonly Line[] {
  const { Cluster, Nodes, Services, Conditions, MoreConditions } = overview
  const members = Nodes.filter(({ HasLeft }) => HasLeft !== true)
  const upCount = members.filter(({ State }) => State === 'ready').length
  const nodes = `${upCount < members.length ? `${upCount} of ` : ''}${formatCount(members.length, 'node')}`
  const state =
    formatHeadline(Conditions.length + MoreConditions).toLowerCase() +
    shown(formatStackScope(Cluster.Stack))
  const name = shown(Cluster.Name)
  const full = `${name}: ${nodes}, ${formatCount(Services.length, 'service')}, ${state}`
  const text = displayWidth(full) <= columns ? full : `${name}: ${state}`
  const time = formatTime(nowMs + Cluster.UtcOffsetMs).slice(11, 19)
  const room =
    Math.min(columns, Math.max(titleWidthMin, displayWidth(text) + gap + time.length)) -
    displayWidth(text)
  return [
    { text: room < gap + time.length ? text : text + time.padStart(room) },
    ...(Cluster.Notice === undefined
      ? []
      : [{ text: shown(Cluster.Notice), colour: 'yellow' as const }]),
  ]
}

/** Returns the heading and at most `room` lines of nodes, or nothing if not even one node fits. */
function nodeTable(frame: Frame, room: number): readonly Line[] {
  const { nodes } = frame
  if (nodes.length <= room) return tableOf(nodeColumns, nodes, frame)
  if (room < 2) return []
  const isWell = ({ colour }: Row<NodeColumn>): number => Number(colour === undefined)
  const kept = new Set(
    nodes.toSorted((one, other) => isWell(one) - isWell(other)).slice(0, room - 1),
  )
  const lines = tableOf(
    nodeColumns,
    nodes.filter((node) => kept.has(node)),
    frame,
  )
  return [...lines, { text: `(${formatCount(nodes.length - kept.size, 'more node')})` }]
}

/** Returns the heading and one line for each row. */
function tableOf<Name extends string>(
  all: readonly Column<Name>[],
  rows: readonly Row<Name>[],
  { columns: room, isWhole }: Frame,
): readonly Line[] {
  const widthMax = isWhole ? Infinity : nameWidthMax
  let columns = all.map((column) => {
    const widest = rows.reduce(
      (most, { cells }) => Math.max(most, displayWidth(cells[column.name] ?? '')),
      0,
    )
    return { ...column, width: Math.max(column.widthMin, Math.min(widthMax, widest) + gap) }
  })
  // Some rows show a text note instead of their cells. Such a note uses the space of the missing
  // cells, so it needs no extra width.
  const hasNote = rows.some(
    ({ cells, note }) => note !== '' && all.every(({ name }) => name in cells),
  )
  const excess = (): number =>
    columns.reduce((sum, { width }) => sum + width, hasNote ? noteWidthMin : -gap) - room
  const spare = (): number => Math.max(0, (columns[0]?.width ?? 0) - nameWidthMin)
  for (let need = 1; !isWhole && excess() > spare() && need <= all.length; need++) {
    columns = columns.filter((column) => column.need !== need)
  }
  const forNotes = Math.min(spare(), excess() + (hasNote ? noteWidthWanted - noteWidthMin : 0))
  const forCells = Math.min(
    (columns[0]?.width ?? 0) - nameWidthLeast,
    excess() - (hasNote ? noteWidthMin + gap : 0),
  )
  const cut = isWhole ? 0 : Math.max(0, forNotes, forCells)
  const textOf = (cells: Row<Name>['cells'], note: string): string => {
    const parts = columns.flatMap(({ name, width: own }, at) => {
      const [cell, width] = [cells[name], at === 0 ? own - cut : own]
      if (cell === undefined) return []
      const text = at === columns.length - 1 ? cell : ellipsis(cell, width - gap)
      return [text + ' '.repeat(Math.max(0, width - displayWidth(text)))]
    })
    return (
      parts.join('') + (isWhole || room < Infinity ? note : ellipsis(note, noteWidthMax))
    ).trimEnd()
  }
  const headings: Partial<Record<Name, string>> = {}
  for (const { name, heading } of columns) headings[name] = heading
  return [
    { text: textOf(headings, '') },
    ...rows.map(({ cells, note, colour }) => ({ text: textOf(cells, note), colour })),
  ]
}

/**
 * Selects the rows that are visible in `room` lines, scrolling only as far as needed to show the
 * selected row.
 */
function windowOf(
  rows: readonly (readonly Line[])[],
  view: Pick<Frame, 'first' | 'selected'> & { readonly room: number },
): { readonly first: number; readonly count: number } {
  const { room, selected = 0 } = view
  /**
   * Returns the index of the first visible row, assuming that row `last` is at the bottom and that
   * as many rows as possible are shown.
   */
  const reaching = (last: number): number => {
    let [first, height] = [last, rows[last]?.length ?? 0]
    for (; first > 0 && height + (rows[first - 1]?.length ?? 0) <= room; first--) {
      height += rows[first - 1]?.length ?? 0
    }
    return Math.max(0, first)
  }
  const first = Math.max(
    reaching(selected),
    Math.min(view.first ?? 0, selected, reaching(rows.length - 1)),
  )
  let [count, height] = [0, 0]
  for (const lines of rows.slice(first)) {
    height += lines.length
    if (height > room && count > 0) break
    count++
  }
  return { first, count }
}
