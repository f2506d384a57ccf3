// The HTTP server of `agent ui`: what every request has to pass, and how it is answered.
//
//   another Host? 421 -> a file of the page? -> no such route? 404 -> no key? 401 -> too many? 429 -> its route

import { createServer, type IncomingMessage, type ServerResponse } from 'node:http'
import type { Socket } from 'node:net'
import type { HostPort } from '../../../core/base/address.ts'
import { CodedError, errorCodes } from '../../../core/base/error.ts'
import { limits } from '../../../core/base/limits.ts'
import { readText } from '../../../net/base/streams.ts'
import { drained } from '../../base/drained.ts'
import { keyHeader, type Refusal } from '../../ui/protocol.ts'
import type { Access } from './access.ts'
import { sentenceOf } from './agent-line.ts'

export interface PageFile {
  readonly type: string
  readonly bytes: Uint8Array
  readonly isGzipped: boolean
}

export interface PageRoute {
  /** It wants no key. */
  readonly isOpen?: boolean
  readonly atOnceMax: number
  /** Throws CodedError to refuse. */
  readonly handle: (call: PageCall) => Promise<void>
}

export interface PageCall {
  readonly query: URLSearchParams
  readonly socket: Socket
  /** Aborts when the browser has gone, or the server closes. */
  readonly signal: AbortSignal
  /** The body, an object. Throws bad-request, too-large. */
  readonly readJson: () => Promise<Readonly<Record<string, unknown>>>
  readonly sendJson: (value: unknown) => void
  /** Begins lines of JSON; sending one resolves when the browser wants more. `last` is sent if the server closes. */
  readonly beginLines: <Line>(last?: Line) => (line: Line) => Promise<void>
}

export interface PageServerOptions {
  readonly address: HostPort
  /** By their paths. */
  readonly files: ReadonlyMap<string, PageFile>
  /** By "METHOD /path". */
  readonly routes: ReadonlyMap<string, PageRoute>
  readonly access: Access
}

export interface PageServer {
  /** Where 0 was asked for, the one that the kernel has chosen. */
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
/** For head and body to arrive. */
const requestMsMax = 30_000
/** For the last lines to leave. */
const closeGraceMs = 500

/** Resolves when browsers can connect; rejects with the system's error. */
export async function startPageServer(options: PageServerOptions): Promise<PageServer> {
  const server = createServer({ headersTimeout: requestMsMax, requestTimeout: requestMsMax })
  server.maxConnections = limits.uiConnectionsMax
  const state: ServerState = { ...options, running: new Map(), closing: new Set() }
  server.on('request', (request, response) => {
    response.on('error', () => response.destroy())
    void answer(state, { request, response })
  })
  await new Promise<void>((resolve, reject) => {
    // It stays: later errors are connections that the kernel could not accept.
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
  /** What ends each answer that is under way. */
  readonly closing: Set<() => void>
}

interface Exchange {
  readonly request: IncomingMessage
  readonly response: ServerResponse
}

/** Rejects for a bug alone, which ends the process. */
async function answer(state: ServerState, exchange: Exchange): Promise<void> {
  const { request, response } = exchange
  response.setHeaders(headersOfAll)
  const [path = '', search = ''] = (request.url ?? '').split(/\?(.*)/s)
  try {
    if (!isOurs(request.headers.host ?? '', state.address)) {
      const message = 'this page is served by its address only: use the link as agent ui prints it'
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
 * A name of somebody else's that leads here (DNS rebinding) is not. The port may be any: `ssh -L` gives the page
 * another one.
 */
function isOurs(header: string, { host }: HostPort): boolean {
  const name = header.replace(/:\d{1,5}$/, '').toLowerCase()
  return ['127.0.0.1', 'localhost', '[::1]', host.includes(':') ? `[${host}]` : host].includes(name)
}

function sendFile({ request, response }: Exchange, file: PageFile): void {
  const isPacked = file.isGzipped && /\bgzip\b/.test(request.headers['accept-encoding'] ?? '')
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
      const message = `${route.atOnceMax} requests of this kind are under way, and no more can be: close some tabs of this page`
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
  throw new CodedError('bad-request', 'the body must be an object of JSON')
}

function beginLines(response: ServerResponse): (line: unknown) => Promise<void> {
  // Nothing is asked over it afterwards, and a server that closes need not wait for it.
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
  // Half an answer must not look like a whole one.
  if (response.headersSent) return void response.destroy()
  // What is left of a body is not read.
  if (request.method !== 'GET' && !request.complete) response.setHeader('Connection', 'close')
  const refusal: Refusal = { message: sentenceOf(error) }
  const status = error.code === 'resource-exhausted' ? 429 : errorCodes[error.code].status
  sendJson(response, status, refusal)
}
