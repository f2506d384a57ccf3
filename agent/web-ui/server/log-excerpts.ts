// Reads parts of logs for the web UI: a period of a service's log, the last lines of a failed task,
// and the end of an agent's log. No function here holds more than a fixed number of lines.

import { defined } from '../../../core/base/defined.ts'
import { CodedError } from '../../../core/base/error.ts'
import { readLines } from '../../../net/base/streams.ts'
import type { NodeJson, ServiceJson } from '../../cli/api-json.ts'
import type { Details, LogExcerpt } from '../browser/details.ts'
import {
  type LogLine,
  logLineCharactersMax,
  logLinesMax,
  type StreamLine,
} from '../browser/protocol.ts'
import { displayMessageOf } from './agent-connection.ts'
import type { AgentCall, Get } from './get.ts'
import { type LogRequest, openLog } from './log-lines.ts'
import { readEndedTasks } from './service-config.ts'

const lastLinesMax = 8
const agentLinesMax = 20

export interface LogPeriod {
  readonly name: string
  readonly node?: string | undefined
  readonly sinceMs: number | undefined
  readonly untilMs: number | undefined
  readonly skip: number
  /** True for all lines of the period instead of the last ones. */
  readonly isWhole: boolean
}

export async function sendLog(
  { api, signal }: AgentCall,
  { name, node, sinceMs, untilMs, skip, isWhole }: LogPeriod,
  send: (line: StreamLine) => Promise<void>,
): Promise<void> {
  const seconds = (ms: number | undefined): string | undefined =>
    ms === undefined ? undefined : (ms / 1000).toFixed(6)
  // An engine applies `tail` before `until`, so the end of an earlier period is found here.
  const tail = isWhole || untilMs !== undefined ? undefined : String(logLinesMax + skip)
  const request = {
    name,
    node,
    signal,
    query: { since: seconds(sinceMs), until: seconds(untilMs && untilMs + 0.999), tail },
  }
  let message: string | undefined
  if (isWhole) {
    message = await problemOf(async () => {
      for await (const batch of await openLog(api, request)) await send(batch)
    })
  } else {
    const { lines, problem } = await newestLines(api, request, logLinesMax + skip)
    await send({ type: 'log', lines: lines.slice(0, Math.max(0, lines.length - skip)) })
    message = problem
  }
  if (message !== undefined) await send({ type: 'broken', source: 'logs', message })
}

export function readLastLines(
  get: Get,
  { services, crashed }: Readonly<Record<'services' | 'crashed', readonly string[]>>,
  { api, signal }: AgentCall,
): Promise<Details['lastLines']> {
  const failedTaskOf = async (name: string): Promise<string | undefined> => {
    const tasks = await readEndedTasks(get, await get<ServiceJson>(`/services/${name}`))
    return tasks.find(({ Status }) => Status?.State === 'failed')?.ID
  }
  const read = async (name: string): Promise<Details['lastLines'][number]> => {
    // If the tasks cannot be listed, the request for the log reports the reason.
    const taskId = crashed.includes(name)
      ? await failedTaskOf(name).catch(() => undefined)
      : undefined
    const request = { name, taskId, signal, query: { tail: String(lastLinesMax) } }
    return { service: name, ...(await newestLines(api, request, lastLinesMax)) }
  }
  return Promise.all([...new Set([...crashed, ...services])].map(read))
}

export async function readAgentLog(
  get: Get,
  node: string,
  { api, signal }: AgentCall,
): Promise<LogExcerpt<string>> {
  const lines: string[] = []
  const problem = await problemOf(async () => {
    const { ID } = await get<NodeJson>(`/nodes/${node}`)
    const query = { tail: String(agentLinesMax) }
    const { body } = await api.stream('GET', `/skep/nodes/${ID}/logs`, { query, signal })
    for await (const line of readLines(body))
      if (lines.push(line.slice(0, logLineCharactersMax).trimEnd()) === agentLinesMax) break
  })
  return { lines, ...defined({ problem }) }
}

/** The lines of different tasks can arrive in any order. */
async function newestLines(
  api: AgentCall['api'],
  request: LogRequest,
  count: number,
): Promise<LogExcerpt<LogLine>> {
  let lines: readonly LogLine[] = []
  const problem = await problemOf(async () => {
    for await (const batch of await openLog(api, request))
      lines = [...lines, ...batch.lines].sort((a, b) => a.atMs - b.atMs).slice(-count)
  })
  return { lines, ...defined({ problem }) }
}

/** Runs the work, and returns the message of its failure. The lines read so far remain useful. */
export async function problemOf(work: () => Promise<void>): Promise<string | undefined> {
  try {
    await work()
    return undefined
  } catch (error) {
    if (error instanceof CodedError) return displayMessageOf(error)
    throw error
  }
}
