// status: what is wrong, and what would help. The sentences are the agent's (core/status); here they are laid out.

import { CodedError, hasCode } from '../../../core/base/error.ts'
import { shownText } from '../../../core/base/text.ts'
import {
  applyChange,
  type ConditionRow,
  type NodeRow,
  type Overview,
  type OverviewChange,
} from '../../../core/status/overview.ts'
import { formatCount, formatHeadline } from '../../../core/status/wording.ts'
import type { ApiClient } from '../api.ts'
import type { CliIo } from '../cli-io.ts'
import type { CommandContext } from '../command.ts'
import { writeLine } from '../messages.ts'
import { paint } from '../output/colour.ts'
import { type ListForm, listFormat, writeList } from '../output/list.ts'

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
    Command: 'COMMAND',
  },
  table: 'table {{.Kind}}\t{{.Subject}}\t{{.Since}}\t{{.Message}}',
}

/** A manager waits some seconds for a leader; an agent that takes longer than this hangs. */
const answerMsMax = 20_000

/**
 * Exit code 1 if anything is wrong. `examineMachine` gives the doctor's text for this machine, and is asked where no
 * agent answers.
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
    const text = `what answers at ${api.host} is an older agent, or Docker: upgrade it, or see "agent node ls" and "agent service ls"`
    throw new CodedError('failed-precondition', text, { cause: error })
  })
  if (!isQuiet && format === '') io.stdout.write(formatStatus(overview, io))
  else if (!isQuiet) {
    writeList(io.stdout, {
      form: conditionForm,
      format: listFormat(conditionForm, { format, isQuiet: false }),
      rows: overview.Conditions.map((row) => ({ fields: conditionFields(row) })),
    })
  }
  return overview.Conditions.length === 0 ? 0 : 1
}

/** The overview without its services. Throws not-found for an older agent, timeout for one that hangs. */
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
    const text = `the agent at ${api.host} has not answered in ${answerMsMax / 1000} s: restart it`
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
    Help,
    Command,
  }
}

/** The headline, each cause with what follows and helps below it, and what only limits a machine. */
export function formatStatus(overview: Overview, io: Pick<CliIo, 'env' | 'stdout'>): string {
  const { Cluster, Conditions, MoreConditions, Nodes } = overview
  const headline = formatHeadline(Conditions.length + MoreConditions).toLowerCase()
  const wrong = Conditions.flatMap((row) => {
    const text = plain(row.Message)
    return [
      paint(io, io.stdout, { text, colour: row.Urgent ? 'red' : 'yellow' }),
      ...below(row).map((line) => `  ${plain(line)}`),
    ]
  })
  const blocks = [
    [plain(`${Cluster.Name}: ${headline}`)],
    [...wrong, ...(MoreConditions === 0 ? [] : [`and ${MoreConditions} more`])],
    limitLines(Nodes),
    Cluster.Scope === 'node' && Cluster.Notice !== undefined ? [plain(`(${Cluster.Notice})`)] : [],
  ]
  return `${blocks
    .filter((lines) => lines.length > 0)
    .map((lines) => lines.join('\n'))
    .join('\n\n')}\n`
}

/** That a node comes back by itself helps nobody at a terminal. */
function below({ Kind, Follows, Help, Command }: ConditionRow): readonly string[] {
  const lines = [
    ...Follows.map(({ Message }) => Message),
    Kind === 'node' ? undefined : Help,
    Command,
  ]
  return lines.filter((line) => line !== undefined)
}

/** Machines of one make have the same limits, so each is told once. */
function limitLines(nodes: readonly NodeRow[]): readonly string[] {
  const all = nodes
    .filter(({ State }) => State !== 'down')
    .flatMap(({ Name, Limits = [] }) => Limits.map((limit) => ({ Name, ...limit })))
  const lines = [...Map.groupBy(all, ({ Text }) => Text)].flatMap(([text, found]) => {
    const names = found.map(({ Name }) => Name)
    const shown =
      names.length > 4
        ? `${names.slice(0, 3).join(', ')} and ${formatCount(names.length - 3, 'other')}`
        : names.join(', ')
    const remedy = found[0]?.Remedy ?? ''
    return [`  ${shown}: ${text}`, ...(remedy === '' ? [] : [`    ${remedy}`])].map(plain)
  })
  return lines.length === 0 ? [] : ['Not wrong, but a limit:', ...lines]
}

/** Names of nodes and errors of tasks are others' words, and a terminal obeys some characters. */
function plain(text: string): string {
  return shownText(text, text.length)
}

/** For `service ps`, whose column ERROR is cut short: what status says of these services' tasks, on stderr. */
export async function warnOfTasks(
  { api, io }: Pick<CommandContext, 'api' | 'io'>,
  serviceIds: readonly string[],
): Promise<void> {
  const { Conditions = [] } = await readConditions(api).catch((error: unknown) => {
    // An older agent, Docker, or a proxy that lets only lists through: the list is what was asked for.
    if (error instanceof CodedError) return { Conditions: [] }
    throw error
  })
  const isAsked = ({ Kind, ServiceID = '-' }: ConditionRow['Follows'][number]): boolean =>
    ['task-fails', 'task-waits', 'update'].includes(Kind) &&
    serviceIds.some((id) => id.startsWith(ServiceID))
  for (const row of Conditions) {
    const Follows = row.Follows.filter(isAsked)
    if (!isAsked(row) && Follows.length === 0) continue
    writeLine(io.stderr, `WARNING: ${plain(row.Message)}`)
    for (const line of below({ ...row, Follows })) writeLine(io.stderr, `  ${plain(line)}`)
  }
}
