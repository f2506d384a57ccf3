// Server: the Docker Engine API on the agent's unix socket. Each request is either ours (the table
// in routes.ts) or the engine's (pass-through.ts), and each error becomes {"message": ...} with the
// status of the one table in core/base/error.ts.
//
// The socket is root's and, where there is one, group docker's: whoever may write to it is root on
// this machine, as with Docker's own.

import type { IncomingMessage, ServerResponse } from 'node:http'
import type { Duplex } from 'node:stream'
import { AssertionError } from '../../core/base/assert.ts'
import { CodedError, formatError, reasonOf } from '../../core/base/error.ts'
import type { Log } from '../../core/base/log-record.ts'
import { isOlder } from '../base/api-version.ts'
import type { ControlApi } from './backend.ts'
import type { ApiContext } from './cluster-context.ts'
import { createEventLog } from './event-log.ts'
import { createHttpListener } from './http/http-listener.ts'
import { answerRequest, type Failure, type HttpApi, statusOf } from './http/request-handler.ts'
import { checkPath, giveToGroup, removeStale } from './http/socket-file.ts'
import { checkVersion, offeredVersion, pathOf, splitVersion } from './http/version.ts'
import { EngineProxy } from './proxy/engine.ts'
import { passThrough, passUpgrade, refuseUpgrade } from './proxy/pass-through.ts'
import { createRemoteContainers } from './proxy/remote-containers.ts'
import { findClusterRoute, isForEngine } from './routes.ts'
import { addLogin } from './skep/logins.ts'

export interface ApiServer {
  /**
   * Resolves when clients can connect. The socket's folder must be there. Throws conflict if
   * another daemon answers there, invalid-argument for a path that no socket can have, unavailable
   * when the system refuses.
   */
  readonly listen: () => Promise<void>
  /** Stops accepting, lets short requests finish, then ends what is left. */
  readonly close: () => Promise<void>
}

export interface ApiServerOptions {
  readonly backend: ControlApi
  /** The engine's unix socket; undefined on a node without one. */
  readonly engineSocket: string | undefined
  readonly socketPath: string
  readonly log: Log
}

/** Head of a request: engines allow 1 MiB, no client of theirs sends 64 KiB. */
const headBytesMax = 64 * 1024
const headTimeoutMs = 15_000
/** Clients keep a connection for their next call; one that is idle for long is closed. */
const idleTimeoutMs = 10 * 60_000
/** Clients of one node: each `logs -f`, `events` and `attach` is one. */
const connectionsMax = 4_096
/** How long `close` waits for requests under way. */
const closeGraceMs = 1_000

/** The API server. Nothing happens before `listen`. */
export function createApiServer(options: ApiServerOptions): ApiServer {
  const engine = new EngineProxy(options.engineSocket)
  const events = createEventLog(options.backend)
  const remote = createRemoteContainers(options.backend, engine)
  const api: ApiContext = { backend: options.backend, engine, remote, events, log: options.log }
  const http = httpApi(api)
  const listener = createHttpListener({
    settings: {
      maxHeaderSize: headBytesMax,
      headersTimeout: headTimeoutMs,
      // Bodies for the engine (build, load, cp) may take hours; request-context.ts bounds those of ours.
      requestTimeout: 0,
      keepAliveTimeout: idleTimeoutMs,
      shouldUpgradeCallback: ({ method = 'GET', url = '/' }) =>
        isForEngine(method, pathOf(splitVersion(url).rest)),
    },
    connectionsMax,
    answer: (request, response) => answerRequest(http, { request, response }),
    upgrade: (request, client) => upgradeToEngine(api, request, client),
    refuse: refuseBroken,
    log: options.log,
  })
  return {
    listen: async () => {
      checkPath(options.socketPath)
      await removeStale(options.socketPath)
      await listener.listen(options.socketPath)
      giveToGroup(options.socketPath)
      events.start()
      void engine.facts()
    },
    close: async () => {
      events.stop()
      await listener.close(closeGraceMs)
    },
  }
}

function httpApi(api: ApiContext): HttpApi<{ readonly api: ApiContext }> {
  return {
    findRoute: findClusterRoute,
    shared: { api },
    negotiate: (asked) => negotiateVersion(api, asked),
    answerUnrouted: async (request, response) => {
      const path = pathOf(splitVersion(request.url ?? '/').rest)
      if (!isForEngine(request.method ?? 'GET', path)) {
        throw new CodedError('not-found', 'page not found')
      }
      addLogin(api.backend, request)
      await passThrough(await api.remote.engineFor(path), request, response)
    },
    setHeaders: (response) => setHeaders(api, response),
    formatError: errorText,
    logFailure: (request, failure) => logFailure(api, request, failure),
    // Bodies of these routes are short: a long one is refused at once.
    unreadBodyMsMax: 0,
  }
}

/** The version asked for, or the one offered now. Throws bad-request if it is outside of what we speak. */
async function negotiateVersion(api: ApiContext, asked: string | undefined): Promise<string> {
  let offered = offeredVersion(api.engine.known()?.apiVersion)
  if (asked === undefined) return offered
  if (isOlder(offered, asked)) offered = offeredVersion((await api.engine.facts())?.apiVersion)
  checkVersion(asked, offered)
  return asked
}

/**
 * The headers that all answers of a Docker engine carry, and two of ours: they spare our own client
 * a ping, and /info, which takes an engine some 10 ms.
 */
function setHeaders(api: ApiContext, response: ServerResponse): void {
  const facts = api.engine.known()
  const { agentVersion, nodeId } = api.backend.state()
  const engineVersion = facts?.version ?? agentVersion
  response.setHeader('Api-Version', offeredVersion(facts?.apiVersion))
  response.setHeader('Docker-Experimental', 'false')
  response.setHeader('Ostype', 'linux')
  response.setHeader('Server', `Docker/${engineVersion} (linux)`)
  response.setHeader('Skep-Version', agentVersion)
  if (nodeId !== undefined) response.setHeader('Skep-Node', nodeId)
}

/** The text of an error, as clients of the Docker API see it. */
function errorText(error: unknown): string {
  if (error instanceof CodedError) return formatError(error)
  return `internal error: ${reasonOf(error)}`
}

function logFailure(api: ApiContext, request: IncomingMessage, failure: Failure): void {
  const { status, message, error } = failure
  const isKnown = error instanceof CodedError && error.code !== 'internal'
  api.log(isKnown ? 'debug' : 'error', 'http.failed', {
    method: request.method ?? '',
    path: pathOf(request.url ?? ''),
    status,
    message,
    ...(isKnown || !(error instanceof Error) ? {} : { stack: error.stack }),
  })
}

async function upgradeToEngine(
  api: ApiContext,
  request: IncomingMessage,
  client: { readonly socket: Duplex; readonly head: Buffer },
): Promise<void> {
  try {
    const { version: asked, rest } = splitVersion(request.url ?? '/')
    await negotiateVersion(api, asked)
    await passUpgrade(await api.remote.engineFor(pathOf(rest)), request, client)
  } catch (error) {
    if (error instanceof AssertionError) throw error
    refuseUpgrade(client.socket, { status: statusOf(error), message: errorText(error) })
  }
}

/** A request that is no HTTP, is too long or comes too slowly. */
function refuseBroken(error: Error & { readonly code?: string }, socket: Duplex): void {
  if (!socket.writable) {
    socket.destroy()
    return
  }
  const known: Readonly<Record<string, readonly [number, string]>> = {
    HPE_HEADER_OVERFLOW: [431, `the head of the request is over ${headBytesMax} bytes`],
    ERR_HTTP_REQUEST_TIMEOUT: [408, `the head of the request took over ${headTimeoutMs} ms`],
  }
  const [status, message] = known[error.code ?? ''] ?? [400, `malformed request: ${error.message}`]
  refuseUpgrade(socket, { status, message })
}
