// Implements `agent status`, which lists the problems of the cluster and suggests fixes. The agent
// writes the description of each problem (see core/status), and report.ts lays them out.

import { CodedError, hasCode } from '../../../core/base/error.ts'
import { joinChoices } from '../../../core/status/choices.ts'
import {
  applyChange,
  type ConditionRow,
  type Overview,
  type OverviewChange,
} from '../../../core/status/overview.ts'
import type { ApiClient } from '../api.ts'
import type { CommandContext } from '../command.ts'
import { writeLines } from '../messages.ts'
import { type ListForm, listFormat, writeList } from '../output/list.ts'
import { formatStatus, problemLines } from './report.ts'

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
  if (!isQuiet && format === '')
    io.stdout.write(formatStatus(overview, io, { hasAllNotes: flags.isOn('all') }))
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
    const [head, ...details] = problemLines({ ...row, Follows }, io.stderr.columns)
    writeLines(io.stderr, [`WARNING: ${head}`, ...details])
    messages.push(...[row, ...Follows].map(({ Message }) => Message))
  }
  return messages
}
