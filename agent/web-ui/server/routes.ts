// Implements the routes defined in agent/web-ui/browser/protocol.ts. Each route makes fixed requests to the
// agent, so a browser has no general access to the agent's API.

import { defined } from '../../../core/base/defined.ts'
import { CodedError } from '../../../core/base/error.ts'
import { limits } from '../../../core/base/limits.ts'
import type { Clock } from '../../base/clock.ts'
import type { Query } from '../../cli/api.ts'
import type { CliIo } from '../../cli/cli-io.ts'
import { writeLine } from '../../cli/messages.ts'
import { type Details, excerptsMax } from '../browser/details.ts'
import {
  type PortStats,
  paths,
  type RunLine,
  type StreamLine,
  skippedLinesMax,
  type User,
  wordsOf,
} from '../browser/protocol.ts'
import { isVolumeName, namePattern, parseAction, runAction } from './actions.ts'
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
  type VolumeQuery,
} from './lists.ts'
import { readAgentLog, readLastLines, sendLog } from './log-excerpts.ts'
import { readPreview } from './preview.ts'
import { readRequests } from './requests.ts'
import { readRevisions } from './revisions.ts'
import type { PageCall, PageRoute } from './server.ts'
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

/** The API accepts times with up to 12 digits of seconds. */
const timeMsMax = 999e12

type DetailReader<T> = (get: Get, call: PageCall, agent: AgentCall) => Promise<T>

const details: { readonly [Name in keyof Details]: DetailReader<Details[Name]> } = {
  config: (get, call) => readServiceConfig(get, required(call, 'service')),
  schedules: readSchedules,
  stacks: readStacks,
  revisions: (get, call) => readRevisions(get, required(call, 'stack')),
  volumes: (get, call) => readVolumes(get, volumeQuery(call)),
  sizes: (get, call) => readVolumes(get, { ...volumeQuery(call), hasSizes: true }),
  backups: (get, call) =>
    readBackups(get, { volume: required(call, 'volume'), node: nameIn(call, 'node') }),
  stateBackup: readStateBackup,
  domains: readDomains,
  requests: (get, { query }, agent) => readRequests(get, query.get('domain') ?? '', agent),
  nodeLabels: (get, call) => readNodeLabels(get, required(call, 'node')),
  agentLog: (get, call, agent) => readAgentLog(get, required(call, 'node'), agent),
  lastLines: (get, call, agent) =>
    readLastLines(
      get,
      { services: namesIn(call, 'services'), crashed: namesIn(call, 'crashed') },
      agent,
    ),
  preview: (get, { query }, agent) => readPreview(get, parseAction(parseWords(query)), agent),
  accessKeys: readAccessKeys,
  audit: readAudit,
}

/** Returns the allowed routes, keyed by method and path. */
export function pageRoutes(options: RouteOptions): ReadonlyMap<string, PageRoute> {
  const { uiStreamsMax, uiCommandsMax, uiRequestsMax } = limits
  const route = (handle: typeof stream, atOnceMax: number): PageRoute => {
    return { atOnceMax, handle: (call) => handle(call, options) }
  }
  const detail = ([name, read]: [string, DetailReader<unknown>]): [string, PageRoute] => [
    `GET ${Reflect.get(paths, name)}`,
    route(async (call, { line }) => {
      await line.reached()
      const get: Get = (path, query = {}) => line.shared.get(path, { query, signal: call.signal })
      call.sendJson(await read(get, call, { api: line.shared, signal: call.signal }))
    }, uiRequestsMax),
  ]
  return new Map([
    [`GET ${paths.stream}`, route(stream, uiStreamsMax)],
    [`GET ${paths.history}`, route(history, uiRequestsMax)],
    [`GET ${paths.ports}`, route(ports, uiRequestsMax)],
    [`GET ${paths.log}`, route(log, uiCommandsMax)],
    ...Object.entries(details).map(detail),
    [`POST ${paths.run}`, route(run, uiCommandsMax)],
  ])
}

async function stream(call: PageCall, options: RouteOptions): Promise<void> {
  const { line, clock, machine, canRun, farewell } = options
  const logs = nameIn(call, 'logs')
  const service = nameIn(call, 'service')
  const query = {
    ...defined({ logs, service }),
  }
  const user = await readUser(call, line)
  const send = call.beginLines<StreamLine>(
    farewell ? { type: 'end', message: farewell } : undefined,
  )
  const unsee = options.onSeen()
  try {
    await send({ type: 'hello', machine, canRun, ...defined({ user }) })
    await sendStream({ line, clock, query, send, signal: call.signal })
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

async function history(call: PageCall, { line }: RouteOptions): Promise<void> {
  const query = { history: 'true', service: nameIn(call, 'service'), node: nameIn(call, 'node') }
  call.sendJson(await ask(call, line, { path: '/skep/figures', query }))
}

async function ports(call: PageCall, { line }: RouteOptions): Promise<void> {
  const service = required(call, 'service')
  // Only the statistics of the published ports are sent to the browser, because the rest of the
  // response includes the service's environment variables.
  const { Ingress = { Ports: [] } } = await ask<{ readonly Ingress?: PortStats }>(call, line, {
    path: `/services/${service}`,
    query: { ingress: 'true' },
  })
  call.sendJson(Ingress)
}

async function log(call: PageCall, { line }: RouteOptions): Promise<void> {
  const period = {
    sinceMs: numberIn(call, 'since', timeMsMax),
    untilMs: numberIn(call, 'until', timeMsMax),
    skip: numberIn(call, 'skip', skippedLinesMax) ?? 0,
  }
  const asked = { name: required(call, 'service'), isWhole: call.query.get('all') === 'true' }
  await line.reached()
  const agent = { api: line.shared, signal: call.signal }
  await sendLog(agent, { ...asked, ...period }, call.beginLines<StreamLine>())
}

async function run(call: PageCall, { io, line, canRun }: RouteOptions): Promise<void> {
  if (!canRun) {
    const message = 'the web UI is read-only with --listen-addr; run the command in a terminal'
    throw new CodedError('forbidden', message)
  }
  const words = wordsOf(parseAction((await call.readJson())['words']))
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

/** Returns the value of a query parameter. Throws `bad-request` if it is not a valid name or ID. */
function nameIn({ query }: PageCall, field: string): string | undefined {
  const name = query.get(field) ?? undefined
  return name === undefined ? undefined : checkName(field, name)
}

function checkName(field: string, name: string): string {
  if (field === 'volume' ? isVolumeName(name) : namePattern.test(name)) return name
  throw new CodedError('bad-request', `${field}: ${JSON.stringify(name)} is not a valid name or ID`)
}

function required(call: PageCall, field: string): string {
  const name = nameIn(call, field)
  if (name === undefined) throw new CodedError('bad-request', `${field}: a name is required`)
  return name
}

function namesIn({ query }: PageCall, field: string): readonly string[] {
  const names = (query.get(field) ?? '').split(',').filter(Boolean)
  if (names.length <= excerptsMax) return names.map((name) => checkName(field, name))
  throw new CodedError('bad-request', `${field}: at most ${excerptsMax} names are allowed`)
}

function volumeQuery(call: PageCall): VolumeQuery {
  return { volume: nameIn(call, 'volume'), node: nameIn(call, 'node') }
}

function numberIn({ query }: PageCall, field: string, max: number): number | undefined {
  const text = query.get(field) ?? undefined
  if (text === undefined) return undefined
  if (/^\d+$/.test(text) && Number(text) <= max) return Number(text)
  throw new CodedError(
    'bad-request',
    `${field}: ${JSON.stringify(text)} is not a number from 0 to ${max}`,
  )
}

function parseWords(query: URLSearchParams): unknown {
  try {
    return JSON.parse(query.get('words') ?? '')
  } catch {
    return undefined
  }
}
