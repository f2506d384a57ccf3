// Implements the routes of route-table.ts that need a session. Each route makes fixed requests to the
// agent, so a browser has no general access to the agent's API.

import { defined } from '../../../core/base/defined.ts'
import { CodedError } from '../../../core/base/error.ts'
import { limits } from '../../../core/base/limits.ts'
import type { Clock } from '../../base/clock.ts'
import type { Query } from '../../cli/api.ts'
import type { CliIo } from '../../cli/cli-io.ts'
import { writeLine } from '../../cli/messages.ts'
import type { Details } from '../browser/details.ts'
import {
  type PortStats,
  type RunLine,
  type StreamLine,
  type User,
  wordsOf,
} from '../browser/protocol.ts'
import { runAction } from './actions.ts'
import type { AgentConnection } from './agent-connection.ts'
import type { AgentCall, Get } from './get.ts'
import {
  readAccessKeys,
  readAudit,
  readBackups,
  readDomains,
  readNodeLabels,
  readSchedules,
  readStacks,
  readStateBackup,
  readVolumes,
} from './lists.ts'
import { readAgentLog, readLastLines, sendLog } from './log-excerpts.ts'
import { readPreview } from './preview.ts'
import { readRequests } from './requests.ts'
import { readRevisions } from './revisions.ts'
import type { InputOf, RouteName } from './route-table.ts'
import type { PageCall, PageRoute, PageRoutes } from './server.ts'
import { readServiceConfig } from './service-config.ts'
import { sendStream } from './stream.ts'

export interface RouteOptions {
  readonly io: CliIo
  readonly clock: Clock
  readonly line: AgentConnection
  readonly machine: string
  readonly canRun: boolean
  /** Shown in the browser when the server shuts down. Without it, the browser reconnects. */
  readonly farewell?: string
  /**
   * Called when a browser tab with the web UI becomes visible. Returns a function to call when the
   * tab is hidden or closed.
   */
  readonly onSeen: () => () => void
}

type SessionRouteName = Exclude<RouteName, 'page' | 'style' | 'script' | 'key' | 'login' | 'logout'>

/** Returns new handlers, whose concurrent requests the server counts separately from all others. */
export function pageRoutes(options: RouteOptions): Required<Pick<PageRoutes, SessionRouteName>> {
  const { line } = options
  const detail =
    <Name extends keyof Details>(
      read: (get: Get, input: InputOf<Name>, agent: AgentCall) => Promise<Details[Name]>,
    ): PageRoute<Name> =>
    async (input, { signal, sendJson }) => {
      await line.reached()
      const get: Get = (path, query = {}) => line.shared.get(path, { query, signal })
      sendJson(await read(get, input, { api: line.shared, signal }))
    }
  return {
    stream: (input, call) => stream(input, call, options),
    history: (input, call) => history(input, call, options),
    ports: (input, call) => ports(input, call, options),
    log: (input, call) => log(input, call, options),
    run: (input, call) => run(input, call, options),
    config: detail((get, { service }) => readServiceConfig(get, service)),
    schedules: detail(readSchedules),
    stacks: detail(readStacks),
    revisions: detail((get, { stack }) => readRevisions(get, stack)),
    volumes: detail(readVolumes),
    sizes: detail((get, input) => readVolumes(get, { ...input, hasSizes: true })),
    backups: detail(readBackups),
    stateBackup: detail(readStateBackup),
    domains: detail(readDomains),
    requests: detail((get, { domain }, agent) => readRequests(get, domain, agent)),
    nodeLabels: detail((get, { node }) => readNodeLabels(get, node)),
    agentLog: detail((get, { node }, agent) => readAgentLog(get, node, agent)),
    lastLines: detail(readLastLines),
    preview: detail((get, { words }, agent) => readPreview(get, words, agent)),
    accessKeys: detail(readAccessKeys),
    audit: detail(readAudit),
  }
}

async function stream(
  input: InputOf<'stream'>,
  call: PageCall,
  options: RouteOptions,
): Promise<void> {
  const { line, clock, machine, canRun, farewell } = options
  const user = await readUser(call, line)
  const send = call.beginLines<StreamLine>(
    farewell ? { type: 'end', message: farewell } : undefined,
  )
  const unsee = options.onSeen()
  try {
    await send({ type: 'hello', machine, canRun, ...defined({ user }) })
    await sendStream({ line, clock, query: defined(input), send, signal: call.signal })
  } finally {
    unsee()
  }
}

/** Returns undefined if the agent is too old to say, or cannot be reached. The stream reports the latter. */
function readUser(call: PageCall, line: AgentConnection): Promise<User | undefined> {
  return ask<User>(call, line, { path: '/skep/rights', query: {} }).catch((error: unknown) => {
    if (error instanceof CodedError || call.signal.aborted) return undefined
    throw error
  })
}

async function history(
  input: InputOf<'history'>,
  call: PageCall,
  { line }: RouteOptions,
): Promise<void> {
  const query = { history: 'true', ...input }
  call.sendJson(await ask(call, line, { path: '/skep/figures', query }))
}

async function ports(
  { service }: InputOf<'ports'>,
  call: PageCall,
  { line }: RouteOptions,
): Promise<void> {
  // Only the statistics of the published ports are sent to the browser, because the rest of the
  // response includes the service's environment variables.
  const { Ingress = { Ports: [] } } = await ask<{ readonly Ingress?: PortStats }>(call, line, {
    path: `/services/${service}`,
    query: { ingress: 'true' },
  })
  call.sendJson(Ingress)
}

async function log(input: InputOf<'log'>, call: PageCall, { line }: RouteOptions): Promise<void> {
  const { service: name, node, since: sinceMs, until: untilMs, skip, all } = input
  const period = { name, node, sinceMs, untilMs, skip, isWhole: all === 'true' }
  await line.reached()
  const agent = { api: line.shared, signal: call.signal }
  await sendLog(agent, period, call.beginLines<StreamLine>())
}

async function run(
  input: InputOf<'run'>,
  call: PageCall,
  { io, line, canRun }: RouteOptions,
): Promise<void> {
  if (!canRun) {
    const message = 'the web UI is read-only with --listen-addr; run the command in a terminal'
    throw new CodedError('forbidden', message)
  }
  const words = wordsOf(input.words)
  await line.reached()
  writeLine(io.stdout, `Running from the web UI: agent ${words.join(' ')}`)
  const signal = AbortSignal.any([call.signal, AbortSignal.timeout(limits.uiCommandMs)])
  await runAction(words, { io, line, signal, send: call.beginLines<RunLine>() })
}

function ask<T>(
  { signal }: PageCall,
  line: AgentConnection,
  { path, query }: { readonly path: string; readonly query: Query },
): Promise<T> {
  return line.reached().then(() => line.shared.get<T>(path, { query, signal }))
}
