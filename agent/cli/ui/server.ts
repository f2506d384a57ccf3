// The HTTP server of `agent ui`. It applies these checks to every request, in order:
//
//   wrong Host? 421 -> static file? send it -> unknown route? 404 -> no key? 401 -> too many? 429 -> run the route

import { createServer, type IncomingMessage, type ServerResponse } from 'node:http'
import type { Socket } from 'node:net'
import { acceptsGzip } from '../../../core/base/accept-encoding.ts'
import type { HostPort } from '../../../core/base/address.ts'
import { CodedError, errorCodes } from '../../../core/base/error.ts'
import { limits } from '../../../core/base/limits.ts'
import { readText } from '../../../net/base/streams.ts'
import { drained } from '../../base/drained.ts'
import { type ErrorBody, keyHeader } from '../../ui/protocol.ts'
import type { Access } from './access.ts'
import { displayMessageOf } from './agent-connection.ts'

export interface PageFile {
  readonly type: string
  readonly bytes: Uint8Array
  readonly isGzipped: boolean
}

export interface PageRoute {
  /** True if the route can be used without a session key. */
  readonly isOpen?: boolean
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
  /**
   * Starts a response of JSON lines, and returns a function that sends one line. That function
   * resolves when the browser can accept more data. If the server shuts down, `last` is sent as the
   * final line.
   */
  readonly beginLines: <Line>(last?: Line) => (line: Line) => Promise<void>
}

export interface PageServerOptions {
  readonly address: HostPort
  /** The static files, keyed by URL path. */
  readonly files: ReadonlyMap<string, PageFile>
  /** The routes, keyed by "METHOD /path". */
  readonly routes: ReadonlyMap<string, PageRoute>
  readonly access: Access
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
  ['Referrer-Policy', 'no-referrer'],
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
export async function startPageServer(options: PageServerOptions): Promise<PageServer> {
  const server = createServer({ headersTimeout: requestMsMax, requestTimeout: requestMsMax })
  server.maxConnections = limits.uiConnectionsMax
  const state: ServerState = { ...options, running: new Map(), closing: new Set() }
  server.on('request', (request, response) => {
    response.on('error', () => response.destroy())
    void answer(state, { request, response })
  })
  await new Promise<void>((resolve, reject) => {
    // The error listener stays registered in order to ignore later errors, which only mean that a
    // connection could not be accepted.
    server.on('error', reject).listen(options.address, resolve)
  })
  const bound = server.address()
  return {
    port: typeof bound === 'object' && bound !== null ? bound.port : options.address.port,
    close: async () => {
      const closed = new Promise((resolve) => server.close(resolve))
      for (const end of state.closing) end()
      const timer = setTimeout(() => server.closeAllConnections(), closeGraceMs)
      await closed
      clearTimeout(timer)
    },
  }
}

interface ServerState extends PageServerOptions {
  readonly running: Map<PageRoute, number>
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
  const [path = '', search = ''] = (request.url ?? '').split(/\?(.*)/s)
  try {
    if (!isAllowedHost(request.headers.host ?? '', state.address)) {
      const message =
        'the web UI must be opened by its IP address; use the link exactly as agent ui prints it'
      return sendJson(response, 421, { message })
    }
    const isRead = request.method === 'GET' || request.method === 'HEAD'
    const file = isRead ? state.files.get(path) : undefined
    if (file !== undefined) return sendFile(exchange, file)
    const route = state.routes.get(`${request.method} ${path}`)
    if (route === undefined) throw new CodedError('not-found', 'page not found')
    await enterRoute(state, route, { ...exchange, search })
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
    refuse(exchange, error)
  }
}

/**
 * Reports whether the Host header names this server. Other domain names are rejected to prevent DNS
 * rebinding. Any port is accepted, because `ssh -L` can forward from a different port.
 */
function isAllowedHost(header: string, { host }: HostPort): boolean {
  const name = header.replace(/:\d{1,5}$/, '').toLowerCase()
  return ['127.0.0.1', 'localhost', '[::1]', host.includes(':') ? `[${host}]` : host].includes(name)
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
  { access, running, closing }: ServerState,
  route: PageRoute,
  { request, response, search }: Exchange & { readonly search: string },
): Promise<void> {
  const leave = route.isOpen === true ? undefined : access.enter(`${request.headers[keyHeader]}`)
  const count = (by: number): void => void running.set(route, (running.get(route) ?? 0) + by)
  const gone = new AbortController()
  response.on('close', () => gone.abort())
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
      beginLines: (last) => {
        lastLine = last
        return beginLines(response)
      },
    })
    response.end()
  } finally {
    closing.delete(end)
    count(-1)
    leave?.()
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
  const status = error.code === 'resource-exhausted' ? 429 : errorCodes[error.code].status
  sendJson(response, status, refusal)
}
