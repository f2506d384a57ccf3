// Implements `agent status`, which lists the problems of the cluster and suggests fixes. The agent
// writes the description of each problem (see core/status), and this file formats the descriptions.

import { CodedError, hasCode } from '../../../core/base/error.ts'
import { blockedPortsOf } from '../../../core/object/blocked-ports.ts'
import { joinChoices, splitChoices } from '../../../core/status/choices.ts'
import {
  applyChange,
  type ConditionRow,
  type NodeRow,
  type Overview,
  type OverviewChange,
} from '../../../core/status/overview.ts'
import { formatCount, formatHeadline, formatStackScope } from '../../../core/status/wording.ts'
import type { ApiClient } from '../api.ts'
import type { CliIo } from '../cli-io.ts'
import type { CommandContext } from '../command.ts'
import { writeLines } from '../messages.ts'
import { paint } from '../output/colour.ts'
import { type ListForm, listFormat, writeList } from '../output/list.ts'
import { asLines, type Styled } from '../output/terminal-text.ts'

const conditionForm: ListForm = {
  typeName: '*status.conditionContext',
  headings: {
    ID: 'ID',
    Kind: 'KIND',
    Subject: 'SUBJECT',
    Message: 'MESSAGE',
    Since: 'SINCE',
    Urgent: 'URGENT',
    Follows: 'FOLLOWS',
    Help: 'HELP',
    Consequences: 'CONSEQUENCES',
    Advice: 'ADVICE',
    Command: 'COMMAND',
  },
  table: 'table {{.Kind}}\t{{.Subject}}\t{{.Since}}\t{{.Message}}',
}

/**
 * The timeout for the agent's response. A manager may wait a few seconds for a leader before it
 * responds. An agent that exceeds this timeout is considered hung.
 */
const answerMsMax = 20_000

/**
 * Prints the status, and returns exit code 1 if there is a problem or a change is in progress. If no
 * agent responds, `examineMachine` runs the checks of `agent doctor` on this machine instead.
 */
export async function showStatus(
  { api, flags, io }: CommandContext,
  examineMachine: () => Promise<string>,
): Promise<number> {
  const format = flags.text('format')
  const isQuiet = flags.isOn('quiet')
  const overview = await readConditions(api).catch(async (error: unknown) => {
    if (hasCode(error, 'unavailable', 'timeout') && !isQuiet && format === '') {
      io.stdout.write(await examineMachine())
    }
    if (!hasCode(error, 'not-found')) throw error
    const text = `the server at ${api.host} is an older agent or Docker, which does not support this command: upgrade it, or use "agent node ls" and "agent service ls"`
    throw new CodedError('failed-precondition', text, { cause: error })
  })
  const rows = [...overview.Conditions, ...overview.Transitions]
  if (!isQuiet && format === '') io.stdout.write(formatStatus(overview, io))
  else if (!isQuiet) {
    writeList(io.stdout, {
      form: conditionForm,
      format: listFormat(conditionForm, { format, isQuiet: false }),
      // Programs get one row for each node, however many nodes have the problem.
      rows: rows
        .flatMap((row) => row.Members ?? row)
        .map((row) => ({ fields: conditionFields(row) })),
    })
  }
  return rows.length === 0 ? 0 : 1
}

/**
 * Fetches the cluster overview without the list of services. Throws `not-found` if the agent is too
 * old to provide an overview, and `timeout` if the agent hangs.
 */
async function readConditions(api: ApiClient): Promise<Overview> {
  const signal = AbortSignal.timeout(answerMsMax)
  try {
    const query = { services: 'false' }
    return applyChange(
      undefined,
      await api.get<OverviewChange>('/skep/overview', { query, signal }),
    )
  } catch (error) {
    if (!signal.aborted) throw error
    const text = `the agent at ${api.host} did not respond within ${answerMsMax / 1000} seconds: restart it`
    throw new CodedError('timeout', text, { cause: error })
  }
}

function conditionFields(row: ConditionRow): Readonly<Record<string, unknown>> {
  const { ID, Kind, Subject, Message, SinceMs, Urgent, Follows, Help = '', Command = '' } = row
  return {
    ID,
    Kind,
    Subject,
    Message,
    Since: new Date(SinceMs).toISOString().replace(/\.\d+/, ''),
    Urgent,
    Follows: Follows.map((each) => each.Message),
    Help: joinChoices(Help),
    Consequences: Follows.map((each) => each.Message),
    Advice: joinChoices(Help),
    Command,
  }
}

/**
 * Formats the status report. It consists of a headline, the problems with their consequences and
 * advice, the changes in progress, and a summary of the warnings from `agent doctor`.
 */
export function formatStatus(overview: Overview, io: Pick<CliIo, 'env' | 'stdout'>): Styled {
  const { Cluster, Conditions, MoreConditions, Transitions, Nodes } = overview
  const changes = `${formatCount(Transitions.length, 'change')} in progress`
  const isOnlyChanging = Conditions.length === 0 && Transitions.length > 0
  const headline = isOnlyChanging
    ? changes
    : formatHeadline(Conditions.length + MoreConditions).toLowerCase()
  const changing = Transitions.flatMap((row) => [
    headOf(row),
    ...below(row).map((line) => `  ${line}`),
  ])
  const wrong = Conditions.flatMap((row) => [
    paint(io, io.stdout, { text: headOf(row), colour: row.Urgent ? 'red' : 'yellow' }),
    ...below(row).map((line) => `  ${line}`),
  ])
  const blocks = [
    [
      `${Cluster.Scope === 'cluster' ? 'Cluster ' : ''}${Cluster.Name}: ${headline}${formatStackScope(Cluster.Stack)}`,
      ...(Cluster.Fleets ?? []).map(({ Stack, Summary }) => `${Stack}: ${Summary}`),
    ],
    [...wrong, ...(MoreConditions === 0 ? [] : [`... and ${MoreConditions} more.`])],
    isOnlyChanging || changing.length === 0
      ? changing
      : [`There ${Transitions.length === 1 ? 'is' : 'are'} also ${changes}:`, ...changing],
    (Cluster.Notes ?? []).flatMap((note) => hanging(splitChoices(note))),
    warningLines(Nodes),
    Cluster.Scope === 'node' && Cluster.Notice !== undefined ? [Cluster.Notice] : [],
  ]
  return asLines(blocks.flatMap((lines) => (lines.length === 0 ? [] : ['', ...lines])).slice(1))
}

/**
 * Returns the lines that are printed below a problem: its consequences, the advice and the
 * suggested command.
 */
function below({ Kind, Lines = [], Follows, Help, Command }: ConditionRow): readonly string[] {
  const consequences = Follows.flatMap((each) => hanging(each.Lines ?? [each.Message]))
  const help = Help === undefined ? [] : splitChoices(Help)
  // For a node problem, the advice is printed before the consequences. The advice says that the
  // node rejoins automatically. The user should know this first, because the consequences may
  // mention a command that abandons the node's volumes. Advice that introduces the command stays with it.
  const isIntroduced = Help?.endsWith(':') === true
  const ofNode = isIntroduced
    ? [...help, Command, ...consequences]
    : [...help, ...consequences, Command]
  const lines = Kind === 'node' ? ofNode : [...consequences, ...help, Command]
  return [...Lines.slice(1), ...lines.filter((line) => line !== undefined)]
}

function headOf({ Message, Lines }: ConditionRow): string {
  return Lines?.[0] ?? Message
}

/** Indents all lines but the first. */
function hanging(lines: readonly string[]): readonly string[] {
  return lines.map((line, at) => (at === 0 ? line : `  ${line}`))
}

/**
 * Summarizes the warnings from `agent doctor` in one line. One line is enough, because these
 * warnings do not count as problems and rarely change. Blocked ports have their own note.
 */
function warningLines(nodes: readonly NodeRow[]): readonly string[] {
  const names = nodes
    .filter(
      ({ State, Limits = [] }) =>
        State !== 'down' && Limits.some(({ Text }) => blockedPortsOf(Text) === undefined),
    )
    .map(({ Name }) => Name)
  if (names.length === 0) return []
  const shown =
    names.length > 4
      ? `${names.slice(0, 3).join(', ')} and ${formatCount(names.length - 3, 'other')}`
      : names.join(', ')
  return [`There are warnings on ${shown}. Run "agent doctor" there to see them.`]
}

/**
 * Prints the problems of the given services to stderr, and returns the printed messages.
 */
export async function warnOfTasks(
  { api, io }: Pick<CommandContext, 'api' | 'io'>,
  serviceIds: readonly string[],
): Promise<readonly string[]> {
  const { Conditions = [] } = await readConditions(api).catch((error: unknown) => {
    // The request for the cluster overview can fail with an older agent, with Docker or behind a
    // restrictive proxy. The task listing must still succeed in that case.
    if (error instanceof CodedError) return { Conditions: [] }
    throw error
  })
  const isAsked = ({ Kind, ServiceID = '-' }: ConditionRow['Follows'][number]): boolean =>
    ['task-fails', 'task-waits', 'update', 'service', 'traffic'].includes(Kind) &&
    serviceIds.some((id) => id.startsWith(ServiceID))
  const messages: string[] = []
  for (const row of Conditions) {
    const Follows = row.Follows.filter(isAsked)
    if (!(row.Members ?? [row]).some(isAsked) && Follows.length === 0) continue
    const details = below({ ...row, Follows }).map((line) => `  ${line}`)
    writeLines(io.stderr, [`WARNING: ${headOf(row)}`, ...details])
    messages.push(...[row, ...Follows].map(({ Message }) => Message))
  }
  return messages
}
