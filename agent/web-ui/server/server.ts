// The HTTP server of the web UI. It applies these checks to every request, in order:
//
//   wrong host or origin? -> static file? send it -> no session? 401 -> unknown route? 404 -> too many? 429
//     -> invalid input? 400 -> run the route
//
// Each request is a failure boundary. After a bug, it gets status 500, or is cut off if its response has begun.

import {
  createServer,
  type IncomingMessage,
  type Server,
  type ServerResponse,
  STATUS_CODES,
} from 'node:http'
import type { Socket } from 'node:net'
import type { Duplex } from 'node:stream'
import { acceptsGzip } from '../../../core/base/accept-encoding.ts'
import type { HostPort } from '../../../core/base/address.ts'
import { CodedError, errorCodes } from '../../../core/base/error.ts'
import { limits } from '../../../core/base/limits.ts'
import { codeOf } from '../../../core/base/system-faults.ts'
import { readText } from '../../../net/base/streams.ts'
import { drained } from '../../base/drained.ts'
import type { ErrorBody } from '../browser/protocol.ts'
import { displayMessageOf } from './agent-connection.ts'
import { runInBoundary } from './boundary.ts'
import {
  bodyBytesMax,
  findRoute,
  type InputOf,
  json,
  type RouteName,
  type RouteRow,
  routeTable,
} from './route-table.ts'

export interface PageFile {
  readonly type: string
  readonly bytes: Uint8Array
  readonly isGzipped: boolean
}

/** Handles a request. Throws a CodedError to reject it. */
export type PageRoute<Name extends RouteName> = (
  input: InputOf<Name>,
  call: PageCall,
) => Promise<void>

export interface PageCall {
  readonly socket: Socket
  /** Aborted when the browser disconnects, the request fails or the server closes. */
  readonly signal: AbortSignal
  readonly sendJson: (value: unknown) => void
  readonly setHeader: (name: string, value: string) => void
  /**
   * Starts a response of JSON lines, and returns a function that sends one line. That function
   * resolves when the browser can accept more data. If the server shuts down, `last` is sent as the
   * final line.
   */
  readonly beginLines: <Line>(last?: Line) => (line: Line) => Promise<void>
}

export type PageRoutes = { readonly [Name in RouteName]?: PageRoute<Name> }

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
  /** Receives the unexpected exceptions of requests. */
  readonly onBug: (error: unknown) => void
  /** Tells the user where `onBug` reports them. */
  readonly bugRemedy: string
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

/** The limit of a request's URL and headers together. */
const headBytesMax = 16 * 1024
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
  const server = createServer({
    headersTimeout: requestMsMax,
    requestTimeout: requestMsMax,
    maxHeaderSize: headBytesMax,
  })
  const state: ServerState = { ...site, running: new WeakMap(), closing: new Set() }
  const responses = new WeakMap<Duplex, ServerResponse>()
  server.on('request', (request, response) => {
    responses.set(request.socket, response)
    serveRequest(state, { request, response })
  })
  server.on('clientError', (error, connection) => {
    const response = responses.get(connection)
    if (response?.headersSent === true && !response.writableFinished) connection.destroy()
    else if (connection.writable) refuseMalformed(connection, error)
  })
  return { server, state }
}

interface ServerState extends PageSite {
  /** The number of requests in progress for each handler. */
  readonly running: WeakMap<object, number>
  /**
   * Holds one function for each response in progress. Calling the function finishes that response.
   */
  readonly closing: Set<() => void>
}

interface Exchange {
  readonly request: IncomingMessage
  readonly response: ServerResponse
}

interface RunningExchange extends Exchange {
  readonly signal: AbortSignal
  readonly abort: () => void
  /** Resolves when the request has failed. Its handler may then never finish. */
  readonly failed: Promise<void>
}

function serveRequest(state: ServerState, exchange: Exchange): void {
  const gone = new AbortController()
  const failure = Promise.withResolvers<void>()
  const fail = (error: unknown): void => {
    if (error instanceof CodedError) refuse(exchange, error)
    else {
      state.onBug(error)
      // The exception's text is not sent, because it may quote a value that the web UI hides.
      const message = `the request has failed because of a bug in Skep: ${state.bugRemedy}`
      refuse(exchange, new CodedError('internal', message))
    }
    failure.resolve()
  }
  // The signal's listeners belong to this request, whoever aborts it.
  const abort = (): void =>
    runInBoundary(fail, () => gone.abort(new CodedError('unavailable', 'the request has ended')))
  exchange.response.on('error', () => exchange.response.destroy()).on('close', abort)
  runInBoundary(fail, () =>
    answer(state, { ...exchange, signal: gone.signal, abort, failed: failure.promise }),
  )
}

async function answer(state: ServerState, exchange: RunningExchange): Promise<void> {
  const { request, response, signal } = exchange
  response.setHeaders(headersOfAll)
  response.setHeaders(new Map(Object.entries(state.headers ?? {})))
  const [path = '', search = ''] = (request.url ?? '').split(/\?(.*)/s)
  const isRead = request.method === 'GET' || request.method === 'HEAD'
  const file = isRead ? state.files.get(path) : undefined
  const refusal = state.screen(request, file !== undefined)
  if (refusal?.location !== undefined) response.setHeader('Location', refusal.location)
  if (refusal !== undefined) return sendJson(response, refusal.status, { message: refusal.message })
  if (file !== undefined) return sendFile(exchange, file)
  const name = findRoute(request.method, path)
  const admission: Admission =
    name !== undefined && name in state.openRoutes
      ? { routes: state.openRoutes }
      : await state.enter(request)
  try {
    if (name === undefined) throw notFound()
    admission.signal?.addEventListener('abort', () => response.destroy(), { signal })
    if (!signal.aborted)
      await enterRoute(state, exchange, { name, routes: admission.routes, search })
  } finally {
    admission.leave?.()
  }
}

function notFound(): CodedError {
  return new CodedError('not-found', 'page not found')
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

async function enterRoute<Name extends RouteName>(
  { running, closing }: ServerState,
  { request, response, signal, abort, failed }: RunningExchange,
  {
    name,
    routes,
    search,
  }: { readonly name: Name; readonly routes: PageRoutes; readonly search: string },
): Promise<void> {
  const [row, route] = [routeTable[name], routes[name]]
  if (route === undefined) throw notFound()
  const count = (by: number): void => void running.set(route, (running.get(route) ?? 0) + by)
  let lastLine: unknown
  const end = (): void => {
    if (lastLine !== undefined) response.end(lineOf(lastLine))
    abort()
  }
  count(1)
  closing.add(end)
  try {
    if ((running.get(route) ?? 0) > row.atOnceMax) {
      const message = `${row.atOnceMax} requests of this kind are already in progress, which is the limit; close some tabs of the web UI`
      throw new CodedError('resource-exhausted', message)
    }
    const handled = route(await readInput(row, request, search), {
      socket: request.socket,
      signal,
      sendJson: (value) => sendJson(response, 200, value),
      setHeader: (name, value) => void response.setHeader(name, value),
      beginLines: (last) => {
        lastLine = last
        return beginLines(response)
      },
    })
    await Promise.race([handled, failed])
    response.end()
  } finally {
    closing.delete(end)
    count(-1)
  }
}

/** Throws `bad-request` or `too-large`. */
async function readInput<Input>(
  { method, fields, read }: RouteRow<Input>,
  request: IncomingMessage,
  search: string,
): Promise<Input> {
  if (method === 'GET' || fields.length === 0) {
    const query = new URLSearchParams(search)
    return read(Object.fromEntries(fields.map((field) => [field, query.get(field) ?? undefined])))
  }
  const sizeBytes = Number(request.headers['content-length'])
  if (!(sizeBytes <= bodyBytesMax)) {
    const message = `the body must have a Content-Length of at most ${bodyBytesMax} bytes`
    throw new CodedError('too-large', message)
  }
  // Reading fails if the client disconnects.
  return json(read)(await readText(request).catch(() => ''), 'body')
}

function beginLines(response: ServerResponse): (line: unknown) => Promise<void> {
  // `Connection: close` ends the connection together with this response. When the server shuts
  // down, it then does not have to wait for the connection to become idle. The headers are sent with the
  // first line, so a failure before that line still gets its status.
  response.setHeader('Content-Type', 'application/x-ndjson').setHeader('Connection', 'close')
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
  if (response.writableEnded) return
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

const parserRefusals: Readonly<Record<string, Refusal>> = {
  HPE_HEADER_OVERFLOW: {
    status: 431,
    message: `the URL and the headers exceed the limit of ${headBytesMax} bytes: shorten the URL, or delete the cookies of this site`,
  },
  ERR_HTTP_REQUEST_TIMEOUT: {
    status: 408,
    message: `the request did not arrive within ${requestMsMax / 1000} seconds`,
  },
}

/**
 * Responds to a request that Node's parser has rejected. Node itself would destroy the connection
 * before its response has reached the proxy.
 */
function refuseMalformed(connection: Duplex, error: Error): void {
  const { status = 400, message = 'the request is not valid HTTP' } =
    parserRefusals[codeOf(error) ?? ''] ?? {}
  const body = lineOf({ message })
  const lines = [
    `HTTP/1.1 ${status} ${STATUS_CODES[status]}`,
    ...[...headersOfAll].map((header) => header.join(': ')),
    ...['Content-Type: application/json', `Content-Length: ${body.length}`, 'Connection: close'],
  ]
  connection.end(`${lines.join('\r\n')}\r\n\r\n${body}`, () => {
    setTimeout(() => connection.destroy(), closeGraceMs).unref()
  })
}
