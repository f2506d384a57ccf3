// Serves the Docker Engine API on the agent's unix socket. The agent handles the routes in
// routes.ts and forwards other requests to the engine (proxy/pass-through.ts). An error becomes
// {"message": ...} with the status defined in core/base/error.ts.
//
// The socket belongs to root, and to the group docker if that group exists. As with Docker, write
// access to the socket is equivalent to root access to the machine.

import type { IncomingMessage, ServerResponse } from 'node:http'
import type { Duplex } from 'node:stream'
import { CodedError, formatError, reasonOf } from '../../core/base/error.ts'
import type { Log } from '../../core/base/log-record.ts'
import type { Author } from '../../core/object/access/author.ts'
import { apiVersionNewest } from '../base/api-version.ts'
import { socketBackend } from './access/authored.ts'
import type { ControlApi } from './backend.ts'
import type { ApiContext, Gate } from './cluster-context.ts'
import { createEventLog } from './event-log.ts'
import { createHttpListener, type HttpListener } from './http/http-listener.ts'
import { answerRequest, type Failure, type HttpApi, statusOf } from './http/request-handler.ts'
import { checkPath, removeStale, setSocketPermissions } from './http/socket-file.ts'
import { checkVersion, defaultVersion, pathOf, splitVersion } from './http/version.ts'
import type { LookUpImage } from './proxy/distribution.ts'
import { EngineProxy } from './proxy/engine.ts'
import { forwardWhenThawed } from './proxy/exec-turns.ts'
import { passThrough, passUpgrade, refuseUpgrade } from './proxy/pass-through.ts'
import { createRemoteContainers } from './proxy/remote-containers.ts'
import { findClusterRoute, findUpgrade, isForEngine } from './routes.ts'
import { addLogin, authFor, imageAskedFor } from './skep/logins.ts'

export interface ApiServer {
  /**
   * Resolves when clients can connect. The socket's directory must exist. Throws `conflict` if
   * another daemon is listening, `invalid-argument` for an invalid path, or `unavailable` for a system
   * error.
   */
  readonly listen: () => Promise<void>
  /**
   * Serves the API on a connection with the author's rights, and resolves when the connection has
   * closed. The connection is closed within a second after those rights have ended.
   */
  readonly serveScoped: (connection: Duplex, author: Author) => Promise<void>
  /**
   * Stops accepting connections, waits briefly for active requests, and then closes the remaining
   * connections.
   */
  readonly close: () => Promise<void>
}

export interface ApiServerOptions {
  readonly backend: ControlApi
  /** The engine's unix socket, or undefined if this node has no engine. */
  readonly engineSocket: string | undefined
  readonly lookUpImage?: LookUpImage | undefined
  readonly registry?: ApiContext['registry']
  readonly socketPath: string
  /** Without a state directory, an interrupted push cannot resume within a layer. */
  readonly stateDirectory?: string
  readonly log: Log
}

/**
 * The maximum size of the request headers. Docker allows 1 MiB, but its clients never send as much
 * as 64 KiB.
 */
const headBytesMax = 64 * 1024
const headTimeoutMs = 15_000
/** A keep-alive connection is closed after it has been idle for this long. */
const idleTimeoutMs = 10 * 60_000
/**
 * The maximum number of client connections. Each `logs -f`, `events` and `attach` holds one open.
 */
const connectionsMax = 4_096
/** How long `close` waits for active requests. */
const closeGraceMs = 1_000

const openGate: Gate = { findRoute: findClusterRoute, mayUseEngine: () => true }

/** Creates the API server, which is inactive until `listen` is called. */
export function createApiServer(options: ApiServerOptions): ApiServer {
  const engine = new EngineProxy(options.engineSocket)
  const events = createEventLog(options.backend)
  const remote = createRemoteContainers(options.backend, engine)
  const { backend, log, stateDirectory, lookUpImage, registry } = options
  const api: ApiContext = {
    backend,
    engine,
    remote,
    events,
    log,
    stateDirectory,
    lookUpImage,
    registry,
  }
  const listener = createListener({ ...api, backend: socketBackend(api.backend) }, openGate)
  return {
    listen: async () => {
      checkPath(options.socketPath)
      await removeStale(options.socketPath)
      await listener.listen(options.socketPath)
      setSocketPermissions(options.socketPath)
      events.start()
      void engine.facts()
    },
    serveScoped: async (connection, author) => {
      const { serveScoped } = await import('./access/scoped-server.ts')
      await serveScoped({ api, createListener }, connection, author)
    },
    close: async () => {
      events.stop()
      await listener.close(closeGraceMs)
    },
  }
}

function createListener(api: ApiContext, gate: Gate): HttpListener {
  const http = httpApi(api, gate)
  return createHttpListener({
    settings: {
      maxHeaderSize: headBytesMax,
      headersTimeout: headTimeoutMs,
      // Node's request timeout is disabled, because uploads to the engine (build, load, cp) may
      // take hours. request-context.ts has its own timeout for the bodies that the agent reads
      // itself.
      requestTimeout: 0,
      keepAliveTimeout: idleTimeoutMs,
      shouldUpgradeCallback: ({ method = 'GET', url = '/' }) => {
        const path = pathOf(splitVersion(url).rest)
        const canUpgrade = findUpgrade(method, path) !== undefined
        return gate.mayUseEngine() && (canUpgrade || isForEngine(method, path))
      },
    },
    connectionsMax,
    answer: (request, response) => answerRequest(http, { request, response }),
    upgrade: (request, client) => upgradeConnection(api, request, client),
    refuse: refuseBroken,
    log: api.log,
  })
}

function httpApi(api: ApiContext, gate: Gate): HttpApi<{ readonly api: ApiContext }> {
  return {
    findRoute: gate.findRoute,
    shared: { api },
    negotiate: (asked) => negotiateVersion(api, asked),
    answerUnrouted: async (request, response) => {
      const path = pathOf(splitVersion(request.url ?? '/').rest)
      if (!isForEngine(request.method ?? 'GET', path)) {
        throw new CodedError('not-found', 'page not found')
      }
      if (await answerLookup(api, request, response)) return
      addLogin(api.backend, request)
      await forwardWhenThawed(api, request, async (owner) => {
        const { engine, stateDirectory } = api
        const isCopy = request.method === 'PUT' && path.endsWith('/archive') && owner === engine
        if (!isCopy || stateDirectory === undefined) return passThrough(owner, request, response)
        const { passArchive } = await import('./proxy/archive-upload.ts')
        return passArchive(engine, { request, response }, stateDirectory)
      })
    },
    setHeaders: (response) => setHeaders(api, response),
    formatError: errorText,
    logFailure: (request, failure) => logFailure(api, request, failure),
    // These routes expect short bodies, so an error is sent without waiting for the rest of the
    // body.
    unreadBodyMsMax: 0,
  }
}

/** Responds to GET /distribution/{name}/json if possible. Returns false if the engine must respond. */
async function answerLookup(
  api: ApiContext,
  request: IncomingMessage,
  response: ServerResponse,
): Promise<boolean> {
  const { backend, lookUpImage } = api
  const image = request.method === 'GET' ? imageAskedFor(request) : undefined
  if (image === undefined || lookUpImage === undefined) return false
  const sent = request.headers['x-registry-auth']
  const auth = authFor(backend, image, typeof sent === 'string' ? sent : undefined)
  const closed = new AbortController()
  response.once('close', () => closed.abort())
  const found = await lookUpImage(image, { auth, signal: closed.signal })
  if (found === undefined) return closed.signal.aborted
  setHeaders(api, response)
  response.setHeader('Content-Type', 'application/json').end(`${JSON.stringify(found)}\n`)
  return true
}

/**
 * Returns the requested API version, or the default version. Throws `bad-request`
 * for an unsupported version.
 */
async function negotiateVersion(api: ApiContext, asked: string | undefined): Promise<string> {
  if (asked === undefined) {
    const facts = api.engine.known()
    return defaultVersion(facts?.isBuiltIn ? undefined : facts?.apiVersion)
  }
  checkVersion(asked)
  return asked
}

/**
 * Sets Docker's standard response headers and two Skep headers. The Skep headers save the agent's
 * CLI a ping and a request for /info. That matters because the engine takes about 10 ms to respond
 * to /info.
 */
function setHeaders(api: ApiContext, response: ServerResponse): void {
  const facts = api.engine.known()
  const { agentVersion, nodeId } = api.backend.state()
  const engineVersion = facts?.version ?? agentVersion
  response.setHeader('Api-Version', apiVersionNewest)
  response.setHeader('Docker-Experimental', 'false')
  response.setHeader('Ostype', 'linux')
  response.setHeader('Server', `Docker/${engineVersion} (linux)`)
  response.setHeader('Skep-Version', agentVersion)
  if (nodeId !== undefined) response.setHeader('Skep-Node', nodeId)
}

/** Formats an error for clients of the Docker API. */
function errorText(error: unknown): string {
  if (error instanceof CodedError) return formatError(error)
  return `internal error: ${reasonOf(error)}`
}

function logFailure(api: ApiContext, request: IncomingMessage, failure: Failure): void {
  const { status, message, error } = failure
  // The leader has already reported a bug in a command.
  const isKnown =
    error instanceof CodedError &&
    (error.code !== 'internal' || error.detail['isReported'] === true)
  api.log(isKnown ? 'debug' : 'error', 'http.failed', {
    method: request.method ?? '',
    path: pathOf(request.url ?? ''),
    status,
    message,
    ...(isKnown || !(error instanceof Error) ? {} : { stack: error.stack }),
  })
}

async function upgradeConnection(
  api: ApiContext,
  request: IncomingMessage,
  client: { readonly socket: Duplex; readonly head: Buffer },
): Promise<void> {
  try {
    const { version, rest } = splitVersion(request.url ?? '/')
    await negotiateVersion(api, version)
    const own = findUpgrade(request.method ?? 'GET', pathOf(rest))
    if (own !== undefined) return await own.upgrade(api, { id: own.id, request, client })
    await forwardWhenThawed(api, request, (owner) => passUpgrade(owner, request, client))
  } catch (error) {
    const failure = { status: statusOf(error), message: errorText(error), error }
    if (failure.status >= 500) logFailure(api, request, failure)
    refuseUpgrade(client.socket, failure)
  }
}

/** Responds to a request that is not valid HTTP, is too long or arrives too slowly. */
function refuseBroken(error: Error & { readonly code?: string }, socket: Duplex): void {
  if (!socket.writable) {
    socket.destroy()
    return
  }
  const known: Readonly<Record<string, readonly [number, string]>> = {
    HPE_HEADER_OVERFLOW: [431, `the request headers exceed ${headBytesMax} bytes`],
    ERR_HTTP_REQUEST_TIMEOUT: [
      408,
      `the request headers did not arrive within ${headTimeoutMs} ms`,
    ],
  }
  const [status, message] = known[error.code ?? ''] ?? [400, `malformed request: ${error.message}`]
  refuseUpgrade(socket, { status, message })
}
