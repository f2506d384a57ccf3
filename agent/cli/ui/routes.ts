// Implements the routes defined in agent/ui/protocol.ts. Each route makes fixed requests to the
// agent, so a browser has no general access to the agent's API.

import { defined } from '../../../core/base/defined.ts'
import { CodedError } from '../../../core/base/error.ts'
import { limits } from '../../../core/base/limits.ts'
import type { Clock } from '../../base/clock.ts'
import {
  type PortStats,
  paths,
  type RunLine,
  type StreamLine,
  type User,
} from '../../ui/protocol.ts'
import type { Query } from '../api.ts'
import type { CliIo } from '../cli-io.ts'
import { writeLine } from '../messages.ts'
import { checkWords, namePattern, runAction } from './actions.ts'
import type { AgentConnection } from './agent-connection.ts'
import {
  readAccessKeys,
  readAudit,
  readDomains,
  readSchedules,
  readStacks,
  readVolumes,
} from './lists.ts'
import type { PageCall, PageRoute } from './server.ts'
import { type Get, readServiceConfig } from './service-config.ts'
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

/** Returns the allowed routes, keyed by method and path. */
export function pageRoutes(options: RouteOptions): ReadonlyMap<string, PageRoute> {
  const { uiStreamsMax, uiCommandsMax, uiRequestsMax } = limits
  const route = (handle: typeof stream, atOnceMax: number): PageRoute => {
    return { atOnceMax, handle: (call) => handle(call, options) }
  }
  const detail = (read: (get: Get, call: PageCall) => Promise<unknown>): PageRoute =>
    route(async (call, { line }) => {
      const get: Get = (path, query = {}) => ask(call, line, { path, query })
      call.sendJson(await read(get, call))
    }, uiRequestsMax)
  return new Map([
    [`GET ${paths.stream}`, route(stream, uiStreamsMax)],
    [`GET ${paths.history}`, route(history, uiRequestsMax)],
    [`GET ${paths.ports}`, route(ports, uiRequestsMax)],
    [`GET ${paths.config}`, detail((get, call) => readServiceConfig(get, requiredService(call)))],
    [`GET ${paths.schedules}`, detail(readSchedules)],
    [`GET ${paths.stacks}`, detail(readStacks)],
    [`GET ${paths.volumes}`, detail(readVolumes)],
    [`GET ${paths.domains}`, detail(readDomains)],
    [`GET ${paths.accessKeys}`, detail(readAccessKeys)],
    [`GET ${paths.audit}`, detail(readAudit)],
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
  const service = requiredService(call)
  // Only the statistics of the published ports are sent to the browser, because the rest of the
  // response includes the service's environment variables.
  const { Ingress = { Ports: [] } } = await ask<{ readonly Ingress?: PortStats }>(call, line, {
    path: `/services/${service}`,
    query: { ingress: 'true' },
  })
  call.sendJson(Ingress)
}

async function run(call: PageCall, { io, line, canRun }: RouteOptions): Promise<void> {
  if (!canRun) {
    const message = 'the web UI is read-only with --listen-addr; run the command in a terminal'
    throw new CodedError('forbidden', message)
  }
  const words = checkWords((await call.readJson())['words'])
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

/**
 * Returns the value of a query parameter. Throws `bad-request` if the value is not a valid name or
 * ID of a service or node.
 */
function nameIn({ query }: PageCall, field: string): string | undefined {
  const name = query.get(field) ?? undefined
  if (name === undefined || namePattern.test(name)) return name
  throw new CodedError('bad-request', `${field}: ${JSON.stringify(name)} is not a valid name or ID`)
}

function requiredService(call: PageCall): string {
  const service = nameIn(call, 'service')
  if (service === undefined) throw new CodedError('bad-request', 'service: a name is required')
  return service
}
