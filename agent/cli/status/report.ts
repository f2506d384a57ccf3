// Lays out the report of `agent status`: a headline, one paragraph for each problem, the changes in
// progress, and the notes.

import { blockedPortsOf } from '../../../core/object/blocked-ports.ts'
import { splitChoices } from '../../../core/status/choices.ts'
import {
  type ConditionRow,
  distinctNotes,
  type NodeRow,
  type Overview,
} from '../../../core/status/overview.ts'
import { formatCount, formatHeadline, formatStackScope } from '../../../core/status/wording.ts'
import type { CliIo } from '../cli-io.ts'
import { paint } from '../output/colour.ts'
import { asLines, type Styled } from '../output/terminal-text.ts'
import { splitHeadline, wrapLine } from '../output/wrap.ts'

/** Beside a problem, further notes are only counted. The agent lists those that need no action last. */
const notesMax = 3

export function formatStatus(
  overview: Overview,
  io: Pick<CliIo, 'env' | 'stdout'>,
  { hasAllNotes = false }: { readonly hasAllNotes?: boolean } = {},
): Styled {
  const { Cluster, Conditions, MoreConditions, Transitions, Nodes } = overview
  const { columns = Infinity } = io.stdout
  const changes = `${formatCount(Transitions.length, 'change')} in progress`
  const isOnlyChanging = Conditions.length === 0 && Transitions.length > 0
  const headline = isOnlyChanging
    ? changes
    : formatHeadline(Conditions.length + MoreConditions).toLowerCase()
  const changing = Transitions.flatMap((row) => problemLines(row, columns))
  const problems = Conditions.map((row) => {
    const [text = '', ...rest] = problemLines(row, columns)
    return [paint(io, io.stdout, { text, colour: row.Urgent ? 'red' : 'yellow' }), ...rest]
  })
  const blocks = [
    [
      `${Cluster.Scope === 'cluster' ? 'Cluster ' : ''}${Cluster.Name}: ${headline}${formatStackScope(Cluster.Stack)}`,
      ...(Cluster.Fleets ?? []).map(({ Stack, Summary }) => `${Stack}: ${Summary}`),
    ],
    ...problems,
    MoreConditions === 0 ? [] : [`... and ${MoreConditions} more.`],
    isOnlyChanging || changing.length === 0
      ? changing
      : [`There ${Transitions.length === 1 ? 'is' : 'are'} also ${changes}:`, ...changing],
    noteLines(overview, hasAllNotes).flatMap((line) => wrapLine(line, columns)),
    warningLines(Nodes, Cluster.Scope === 'node' ? '' : 'agent node exec NODE '),
    Cluster.Scope === 'node' && Cluster.Notice !== undefined ? [Cluster.Notice] : [],
  ]
  return asLines(blocks.flatMap((lines) => (lines.length === 0 ? [] : ['', ...lines])).slice(1))
}

/** Returns a line with the cause, and below it the consequences, the advice and the suggested command. */
export function problemLines(row: ConditionRow, columns: number = Infinity): readonly string[] {
  const { Kind, Message, Lines = [Message], Follows, Help, Command } = row
  const wrap = (line: string): readonly string[] => wrapLine(`  ${line}`, columns)
  const [head = '', ...details] = [...splitHeadline(Lines[0] ?? ''), ...Lines.slice(1)]
  const consequences = Follows.flatMap((each) => hanging(each.Lines ?? [each.Message])).flatMap(
    wrap,
  )
  const help = Help === undefined ? [] : splitChoices(Help).flatMap(wrap)
  const command = Command === undefined ? [] : [`  ${Command}`]
  // For a node problem, the advice is printed before the consequences. The advice says that the
  // node rejoins automatically. The user should know this first, because the consequences may
  // mention a command that abandons the node's volumes. Advice that introduces the command stays with it.
  const ofNode = Help?.endsWith(':')
    ? [...help, ...command, ...consequences]
    : [...help, ...consequences, ...command]
  const rest = Kind === 'node' ? ofNode : [...consequences, ...help, ...command]
  return [...wrapLine(head, columns), ...details.flatMap(wrap), ...rest]
}

function noteLines(overview: Overview, hasAll: boolean): readonly string[] {
  const notes = hasAll ? (overview.Cluster.Notes ?? []) : distinctNotes(overview)
  const isBeside = overview.Conditions.length > 0 && notes.length > 0
  const shown = isBeside && !hasAll ? notes.slice(0, notesMax) : notes
  const count =
    shown.length < notes.length
      ? ` (${shown.length} of ${notes.length}; "agent status --all" shows the others)`
      : ''
  return [
    ...(isBeside ? [`Notes${count}:`] : []),
    ...shown.flatMap((note) => hanging(splitChoices(note))),
  ]
}

/** Indents all lines but the first. */
function hanging(lines: readonly string[]): readonly string[] {
  return lines.map((line, at) => (at === 0 ? line : `  ${line}`))
}

/**
 * Summarizes the warnings from `agent doctor` in one line. One line is enough, because these
 * warnings do not count as problems and rarely change. Blocked ports have their own note.
 */
function warningLines(nodes: readonly NodeRow[], way: string): readonly string[] {
  const warned = nodes.filter(
    ({ State, Limits = [] }) =>
      State !== 'down' && Limits.some(({ Text }) => blockedPortsOf(Text) === undefined),
  )
  // Several nodes can have one host name.
  const names = [...Map.groupBy(warned, ({ Name }) => Name)].map(([name, { length }]) =>
    length > 1 ? `${length} nodes named ${name}` : name,
  )
  if (names.length === 0) return []
  const shown =
    names.length > 4
      ? `${names.slice(0, 3).join(', ')} and ${formatCount(names.length - 3, 'other')}`
      : names.join(', ')
  return [`There are warnings on ${shown}. To see them, run "${way}agent doctor".`]
}
