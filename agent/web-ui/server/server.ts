// The HTTP server of the web UI. It applies these checks to every request, in order:
//
//   wrong host or origin? -> static file? send it -> no session? 401 -> unknown route? 404 -> too many? 429 -> run the route

import { createServer, type IncomingMessage, type Server, type ServerResponse } from 'node:http'
import type { Socket } from 'node:net'
import type { Duplex } from 'node:stream'
import { acceptsGzip } from '../../../core/base/accept-encoding.ts'
import type { HostPort } from '../../../core/base/address.ts'
import { CodedError, errorCodes } from '../../../core/base/error.ts'
import { limits } from '../../../core/base/limits.ts'
import { readText } from '../../../net/base/streams.ts'
import { drained } from '../../base/drained.ts'
import type { ErrorBody } from '../browser/protocol.ts'
import { displayMessageOf } from './agent-connection.ts'

export interface PageFile {
  readonly type: string
  readonly bytes: Uint8Array
  readonly isGzipped: boolean
}

export interface PageRoute {
  readonly atOnceMax: number
  /** Handles the request. Throws a CodedError to reject it. */
  readonly handle: (call: PageCall) => Promise<void>
}

export interface PageCall {
  readonly query: URLSearchParams
  readonly socket: Socket
  /** Aborted when the browser disconnects or the server closes. */
  readonly signal: AbortSignal
  /** Reads the request body as a JSON object. Throws `bad-request` or `too-large`. */
  readonly readJson: () => Promise<Readonly<Record<string, unknown>>>
  readonly sendJson: (value: unknown) => void
  readonly setHeader: (name: string, value: string) => void
  /**
   * Starts a response of JSON lines, and returns a function that sends one line. That function
   * resolves when the browser can accept more data. If the server shuts down, `last` is sent as the
   * final line.
   */
  readonly beginLines: <Line>(last?: Line) => (line: Line) => Promise<void>
}

/** The routes, keyed by "METHOD /path". */
export type PageRoutes = ReadonlyMap<string, PageRoute>

/** What a server offers, and to whom. */
export interface PageSite {
  /** The static files, keyed by URL path. */
  readonly files: ReadonlyMap<string, PageFile>
  /** Returns the response to a request that must not be served, such as one for another host. */
  readonly screen: (request: IncomingMessage, isFile: boolean) => Refusal | undefined
  /** Further headers of all responses. */
  readonly headers?: Readonly<Record<string, string>>
  /** The routes that need no session. */
  readonly openRoutes: PageRoutes
  /** Admits a request to the routes of its session. Throws `unauthenticated`. */
  readonly enter: (request: IncomingMessage) => Promise<Admission>
}

export interface Refusal extends ErrorBody {
  readonly status: number
  readonly location?: string
}

export interface Admission {
  readonly routes: PageRoutes
  /** Aborts when the session ends. */
  readonly signal?: AbortSignal
  /** Called when the request has finished. */
  readonly leave?: () => void
}

export interface PageServer {
  /** The listening port. If port 0 was requested, this is the port that the kernel chose. */
  readonly port: number
  readonly close: () => Promise<void>
}

const policy = [
  ...["default-src 'none'", "script-src 'self'", "style-src 'self'", "connect-src 'self'"],
  ...["base-uri 'none'", "form-action 'none'", "frame-ancestors 'none'"],
  ...["require-trusted-types-for 'script'", "trusted-types 'none'"],
].join('; ')

const headersOfAll = new Map([
  ['Content-Security-Policy', policy],
  ['X-Content-Type-Options', 'nosniff'],
  // With `no-referrer`, some browsers would send "Origin: null" even to the page's own origin.
  ['Referrer-Policy', 'same-origin'],
  ['Cross-Origin-Resource-Policy', 'same-origin'],
  ['Cache-Control', 'no-store'],
])

const bodyBytesMax = 4_096
/** The time limit for receiving the headers and body of a request. */
const requestMsMax = 30_000
/** How long a closing server waits for the last lines of its responses to be sent. */
const closeGraceMs = 500

/**
 * Starts the server, and resolves when browsers can connect. Rejects with the system error if it
 * cannot listen.
 */
export async function startPageServer(site: PageSite, address: HostPort): Promise<PageServer> {
  const { server, state } = createPageServer(site)
  server.maxConnections = limits.uiConnectionsMax
  await new Promise<void>((resolve, reject) => {
    // The error listener stays registered in order to ignore later errors, which only mean that a
    // connection could not be accepted.
    server.on('error', reject).listen(address, resolve)
  })
  const bound = server.address()
  return {
    port: typeof bound === 'object' && bound !== null ? bound.port : address.port,
    close: async () => {
      const closed = new Promise((resolve) => server.close(resolve))
      for (const end of state.closing) end()
      const timer = setTimeout(() => server.closeAllConnections(), closeGraceMs)
      await closed
      clearTimeout(timer)
    },
  }
}

/** Returns a function that serves one request on a connection that the caller has accepted. */
export function servePageConnections(site: PageSite): (connection: Duplex) => void {
  const { server } = createPageServer({
    ...site,
    headers: { ...site.headers, Connection: 'close' },
  })
  const requests = new WeakMap<Duplex, IncomingMessage>()
  server.on('request', (request) => requests.set(request.socket, request))
  return (connection) => {
    // Node enforces its own timeouts only on a server that listens.
    const timer = setTimeout(
      () => requests.get(connection)?.complete || connection.destroy(),
      requestMsMax,
    )
    connection.on('close', () => clearTimeout(timer)).on('finish', () => connection.destroy())
    server.emit('connection', connection)
  }
}

function createPageServer(site: PageSite): {
  readonly server: Server
  readonly state: ServerState
} {
  const server = createServer({ headersTimeout: requestMsMax, requestTimeout: requestMsMax })
  const state: ServerState = { ...site, running: new WeakMap(), closing: new Set() }
  server.on('request', (request, response) => {
    response.on('error', () => response.destroy())
    void answer(state, { request, response })
  })
  return { server, state }
}

interface ServerState extends PageSite {
  readonly running: WeakMap<PageRoute, number>
  /**
   * Holds one function for each response in progress. Calling the function finishes that response.
   */
  readonly closing: Set<() => void>
}

interface Exchange {
  readonly request: IncomingMessage
  readonly response: ServerResponse
}

/** Handles one request. The promise rejects only because of a bug, which terminates the process. */
async function answer(state: ServerState, exchange: Exchange): Promise<void> {
  const { request, response } = exchange
  response.setHeaders(headersOfAll)
  response.setHeaders(new Map(Object.entries(state.headers ?? {})))
  const [path = '', search = ''] = (request.url ?? '').split(/\?(.*)/s)
  const name = `${request.method} ${path}`
  const gone = new AbortController()
  response.on('close', () => gone.abort())
  let admission: Admission | undefined
  try {
    const isRead = request.method === 'GET' || request.method === 'HEAD'
    const file = isRead ? state.files.get(path) : undefined
    const refusal = state.screen(request, file !== undefined)
    if (refusal?.location !== undefined) response.setHeader('Location', refusal.location)
    if (refusal !== undefined)
      return sendJson(response, refusal.status, { message: refusal.message })
    if (file !== undefined) return sendFile(exchange, file)
    admission = state.openRoutes.has(name)
      ? { routes: state.openRoutes }
      : await state.enter(request)
    const route = admission.routes.get(name)
    if (route === undefined) throw new CodedError('not-found', 'page not found')
    admission.signal?.addEventListener('abort', () => response.destroy(), { signal: gone.signal })
    if (!gone.signal.aborted) await enterRoute(state, route, { ...exchange, search, gone })
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
    refuse(exchange, error)
  } finally {
    admission?.leave?.()
  }
}

function sendFile({ request, response }: Exchange, file: PageFile): void {
  const isPacked = file.isGzipped && acceptsGzip(request.headers['accept-encoding'])
  const bytes =
    file.isGzipped && !isPacked
      ? process.getBuiltinModule('node:zlib').gunzipSync(file.bytes)
      : file.bytes
  response.writeHead(200, {
    'Content-Type': `${file.type}; charset=utf-8`,
    'Content-Length': bytes.length,
    ...(isPacked ? { 'Content-Encoding': 'gzip' } : {}),
  })
  response.end(bytes)
}

async function enterRoute(
  { running, closing }: ServerState,
  route: PageRoute,
  {
    request,
    response,
    search,
    gone,
  }: Exchange & { readonly search: string; readonly gone: AbortController },
): Promise<void> {
  const count = (by: number): void => void running.set(route, (running.get(route) ?? 0) + by)
  let lastLine: unknown
  const end = (): void => {
    if (lastLine !== undefined) response.end(lineOf(lastLine))
    gone.abort()
  }
  count(1)
  closing.add(end)
  try {
    if ((running.get(route) ?? 0) > route.atOnceMax) {
      const message = `${route.atOnceMax} requests of this kind are already in progress, which is the limit; close some tabs of the web UI`
      throw new CodedError('resource-exhausted', message)
    }
    await route.handle({
      query: new URLSearchParams(search),
      socket: request.socket,
      signal: gone.signal,
      readJson: () => readJson(request),
      sendJson: (value) => sendJson(response, 200, value),
      setHeader: (name, value) => void response.setHeader(name, value),
      beginLines: (last) => {
        lastLine = last
        return beginLines(response)
      },
    })
    response.end()
  } finally {
    closing.delete(end)
    count(-1)
  }
}

async function readJson(request: IncomingMessage): Promise<Readonly<Record<string, unknown>>> {
  const sizeBytes = Number(request.headers['content-length'])
  if (!(sizeBytes <= bodyBytesMax)) {
    const message = `the body must have a Content-Length of at most ${bodyBytesMax} bytes`
    throw new CodedError('too-large', message)
  }
  const value: unknown = await readText(request)
    .then(JSON.parse)
    .catch(() => undefined)
  if (typeof value === 'object' && value !== null) return { ...value }
  throw new CodedError('bad-request', 'the body must be a JSON object')
}

function beginLines(response: ServerResponse): (line: unknown) => Promise<void> {
  // `Connection: close` ends the connection together with this response. When the server shuts
  // down, it then does not have to wait for the connection to become idle.
  response.writeHead(200, { 'Content-Type': 'application/x-ndjson', Connection: 'close' })
  let waiting: Promise<void> | undefined
  return async (line) => {
    if (response.writableEnded || response.write(lineOf(line))) return
    waiting ??= drained(response).then(() => {
      waiting = undefined
    })
    await waiting
  }
}

function lineOf(value: unknown): string {
  return `${JSON.stringify(value)}\n`
}

function sendJson(response: ServerResponse, status: number, value: unknown): void {
  const body = lineOf(value)
  const length = Buffer.byteLength(body)
  response.writeHead(status, { 'Content-Type': 'application/json', 'Content-Length': length })
  response.end(body)
}

function refuse({ request, response }: Exchange, error: CodedError): void {
  // Destroy the connection, so that the browser does not mistake a partial response for a complete
  // response.
  if (response.headersSent) return void response.destroy()
  // The connection cannot be reused, because the rest of the request body is not read.
  if (request.method !== 'GET' && !request.complete) response.setHeader('Connection', 'close')
  const refusal: ErrorBody = { message: displayMessageOf(error) }
  const own = error.code === 'resource-exhausted' ? 429 : errorCodes[error.code].status
  // The API client has no error code for a refusal by the key's role.
  const status = error.detail['status'] === 403 ? 403 : own
  sendJson(response, status, refusal)
}
