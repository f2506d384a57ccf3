// Forwards requests to the container engine, and its responses to the client, without changing
// their bodies.
//
//   client --request--> agent --request--> engine        Ordinary requests are streamed in both directions.
//          <-response--        <-response--
//
//   client ==Upgrade==> agent ==Upgrade==> engine        For attach, exec and build sessions, the two
//          <===101====         <===101====               sockets are joined after the 101 response.
//          <---------- raw bytes ----------->            Half-closes are forwarded too.
//
// Nothing is buffered outside the two sockets, so a slow reader slows down the writer.

import type { ClientRequest, IncomingMessage, ServerResponse } from 'node:http'
import type { Duplex, Readable } from 'node:stream'
import { CodedError } from '../../../core/base/error.ts'
import { padAuth } from '../../../core/spec/registry-login.ts'
import { noteBuffer } from '../../../net/native/gc-pressure.ts'
import { type JoinedSocket, joinSockets } from '../../base/join-sockets.ts'
import { type RequestContext, readBody } from '../http/request-context.ts'
import { hasBody } from '../http/unread-body.ts'
import { pathForEngine, requireParameters } from '../http/version.ts'
import { type EngineProxy, noAnswer, readAnswer } from './engine.ts'
import { awaitHeadersRead } from './headers-read.ts'

/**
 * Hop-by-hop headers (RFC 9110 section 7.6.1), which are not forwarded. Trailers are dropped, so
 * the Trailer header is dropped too.
 */
const hopHeaders = [
  ...['connection', 'keep-alive', 'proxy-connection', 'transfer-encoding', 'trailer'],
]

/**
 * The headers that carry registry credentials. The first is for a single registry. The second is
 * for all registries that an image build might use.
 */
const loginHeaders = ['x-registry-auth', 'x-registry-config']

/**
 * Forwards a request to the engine and relays the response. Resolves when the response has been
 * sent or the client has disconnected. `bytes` replaces the request body, for example because
 * the body has already been read. Throws `unavailable` if the engine is unreachable.
 */
export async function passThrough(
  engine: EngineProxy,
  request: IncomingMessage,
  response: ServerResponse,
  bytes?: Buffer | Readable,
): Promise<void> {
  const path = await enginePath(engine, request)
  const headers = bytes === undefined ? requestHeaders(request) : withBody(request, bytes)
  if (response.destroyed) return
  const call = engine.open({ method: request.method ?? 'GET', path, headers })
  const { promise, resolve, reject } = Promise.withResolvers<void>()
  let answered: IncomingMessage | undefined
  const unanswered = (error: Error): void => {
    if (answered === undefined) reject(engine.unreachable(error))
    // After the response has begun, errors in sending the request are ignored. Such errors are
    // normal, because the engine stops reading when it does not need the rest of the request body.
  }
  call.on('error', unanswered)
  // Handle a request that closes with neither a response nor an error. This happens if the engine
  // sends status 101 although no upgrade was requested.
  call.on('close', () => unanswered(noAnswer()))
  call.on('continue', () => {
    if (!response.headersSent) response.writeContinue()
  })
  call.on('response', (answer) => {
    const fault = faultOf(answer)
    if (fault !== undefined) {
      reject(fault)
      call.destroy()
      return
    }
    answered = answer
    engine.noteVersion(headerText(answer.headers['api-version']))
    if (isUnframed(answer)) {
      // Turn off chunked encoding, and relay raw bytes until the connection closes. A client that
      // attaches to a container without an HTTP upgrade expects this format.
      response.useChunkedEncodingByDefault = false
      response.shouldKeepAlive = false
    }
    // The client sees the end of such a response while it is still sending its request.
    const isEarly = hasBody(request) && !request.complete
    if (isEarly && answer.headers['transfer-encoding'] === undefined)
      response.shouldKeepAlive = false
    response.writeHead(answer.statusCode ?? 502, reasonPhraseOf(answer), responseHeaders(answer))
    response.flushHeaders()
    const relay = (): void => {
      answer.on('data', (bytes: Buffer) => noteBuffer(2 * bytes.length)).pipe(response)
    }
    const isRaw = answer.statusCode === 200 && isUnframed(answer)
    if (isRaw) awaitHeadersRead(request.socket).then(relay, reject)
    else relay()
    // Destroy the connection so that the client does not mistake a truncated response for a
    // complete one.
    answer.on('error', () => response.destroy())
    answer.on('aborted', () => response.destroy())
  })
  response.on('finish', resolve)
  response.on('close', () => {
    call.destroy()
    resolve()
  })
  request.on('error', () => call.destroy())
  if (Buffer.isBuffer(bytes)) call.end(bytes)
  else if (bytes !== undefined) bytes.on('error', reject).pipe(call)
  else if (hasBody(request)) {
    // Send the headers first, because the engine may have to respond before the client sends the
    // body.
    call.flushHeaders()
    forwardBody(request, call)
  } else {
    // Send the request in one write. A second write would fail if the engine responds and closes
    // immediately.
    call.end()
  }
  return promise
}

/**
 * Works like `pipe`, but ends the request together with its last bytes. The engine may respond and close
 * as soon as it has them, and a separate empty write would then fail before the response is read.
 */
function forwardBody(request: IncomingMessage, call: ClientRequest): void {
  let leftBytes = Number(request.headers['content-length'] ?? Infinity)
  const forward = (bytes: Buffer): void => {
    leftBytes -= bytes.length
    if (leftBytes === 0) call.end(bytes)
    else if (!call.write(bytes)) request.pause()
  }
  request.on('data', forward)
  request.on('end', () => call.writableEnded || call.destroyed || call.end())
  call.on('drain', () => request.resume())
  // The rest of a body that the engine does not want is discarded.
  const discard = (): void => void request.off('data', forward).resume()
  call.on('close', discard).on('response', (answer) => answer.on('end', discard))
}

/** The engine's response, as relayed to the client. */
export interface RelayedResponse {
  readonly status: number
  readonly body: string
}

/**
 * Forwards a request whose body has already been read and possibly changed. The response must be
 * short, because it is buffered. The `before` callback receives the response before the client
 * does, and may return a replacement for its JSON body.
 *
 * Throws `unavailable` if the engine is unreachable, and rethrows errors from the `before`
 * callback. In both cases, nothing has been sent to the client.
 */
export async function passBody(
  engine: EngineProxy,
  { request, response }: Pick<RequestContext, 'request' | 'response'>,
  body: Buffer | Readable,
  before?: (answer: RelayedResponse) => Promise<object | undefined>,
): Promise<RelayedResponse> {
  const path = await enginePath(engine, request)
  const headers = withBody(request, body)
  const call = engine.open({ method: request.method ?? 'POST', path, headers })
  const { answer, body: all } = await readAnswer(call, body).catch((error: unknown) => {
    throw error instanceof CodedError ? error : engine.unreachable(error)
  })
  engine.noteVersion(headerText(answer.headers['api-version']))
  const fault = faultOf(answer)
  if (fault !== undefined) throw fault
  const status = answer.statusCode ?? 502
  const passed = { status, body: all.toString('utf8') }
  const replacement = await before?.(passed)
  const sent = replacement === undefined ? all : Buffer.from(`${JSON.stringify(replacement)}\n`)
  response.writeHead(status, reasonPhraseOf(answer), [
    ...without(responseHeaders(answer), 'content-length'),
    ...['Content-Length', String(sent.length)],
  ])
  response.end(sent)
  return passed
}

/** Returns an error if the engine's status code cannot be relayed, and undefined otherwise. */
function faultOf({ statusCode }: Pick<IncomingMessage, 'statusCode'>): CodedError | undefined {
  if (statusCode !== undefined && statusCode >= 200) return undefined
  return new CodedError(
    'engine',
    `the container engine responded with the invalid status ${statusCode}`,
  )
}

/** Returns the HTTP reason phrase. Characters that are illegal in headers are replaced. */
function reasonPhraseOf({ statusMessage = '' }: Pick<IncomingMessage, 'statusMessage'>): string {
  return statusMessage.replaceAll(/[^\t\x20-\x7e\x80-\xff]/g, '?')
}

/** Reports whether the response body is delimited only by the closing of the connection. */
function isUnframed({ headers }: IncomingMessage): boolean {
  return headers['transfer-encoding'] === undefined && headers['content-length'] === undefined
}

async function enginePath(engine: EngineProxy, request: IncomingMessage): Promise<string> {
  const facts = await engine.facts()
  if (facts !== undefined) requireParameters(request.url ?? '/', facts.apiVersion)
  return pathForEngine(
    request.url ?? '/',
    facts && { min: facts.minApiVersion, max: facts.apiVersion },
  )
}

/**
 * Returns the request headers to forward, without hop-by-hop headers. Each forwarded request uses a
 * new connection to the engine.
 */
function requestHeaders(request: IncomingMessage): readonly string[] {
  const headers = headersForEngine(request)
  if (request.headers['transfer-encoding'] !== undefined) {
    headers.push('Transfer-Encoding', 'chunked')
  } else if (request.headers['content-length'] === undefined && hasBodyByDefault(request.method)) {
    headers.push('Content-Length', '0')
  }
  return [...headers, 'Connection', 'close']
}

/** Returns the headers to use when a request is forwarded with another body. */
function withBody(request: IncomingMessage, bytes: Buffer | Readable): readonly string[] {
  const headers = without(headersForEngine(request), 'content-length', 'expect')
  const framing = Buffer.isBuffer(bytes)
    ? ['Content-Length', String(bytes.length)]
    : ['Transfer-Encoding', 'chunked']
  return [...headers, ...framing, 'Connection', 'close']
}

/**
 * Returns the client's headers with base64 padding added to credentials, because the engine
 * silently ignores unpadded credentials.
 */
function headersForEngine(request: IncomingMessage): string[] {
  const headers = withoutHopHeaders(request.rawHeaders)
  return headers.map((value, at) => {
    const isLogin = at % 2 === 1 && loginHeaders.includes((headers[at - 1] ?? '').toLowerCase())
    return isLogin ? padAuth(value) : value
  })
}

function hasBodyByDefault(method: string | undefined): boolean {
  return method !== 'GET' && method !== 'HEAD' && method !== 'DELETE'
}

/**
 * Returns the response headers to relay to the client. Node decides again whether to use chunked
 * encoding, depending on whether Content-Length is present.
 */
function responseHeaders(answer: IncomingMessage): string[] {
  return withoutHopHeaders(answer.rawHeaders)
}

function withoutHopHeaders(rawHeaders: readonly string[]): string[] {
  return without(rawHeaders, ...hopHeaders)
}

/** Removes headers from a flat list of names and values. `names` must be in lower case. */
function without(rawHeaders: readonly string[], ...names: readonly string[]): string[] {
  const headers: string[] = []
  for (let at = 0; at + 1 < rawHeaders.length; at += 2) {
    const name = rawHeaders[at] ?? ''
    if (!names.includes(name.toLowerCase())) headers.push(name, rawHeaders[at + 1] ?? '')
  }
  return headers
}

function headerText(value: string | string[] | undefined): string | undefined {
  return Array.isArray(value) ? value[0] : value
}

/**
 * Forwards an upgrade request (`Upgrade: tcp`, `h2c` or `websocket`) to the engine, and joins the
 * two sockets if the engine accepts. `head` contains the bytes already received after the request.
 * Throws `unavailable` only before anything has been written to the client.
 */
export async function passUpgrade(
  engine: EngineProxy,
  request: IncomingMessage,
  client: { readonly socket: Duplex; readonly head: Buffer },
): Promise<void> {
  const { socket } = client
  const body = await readBody({ request })
  const path = await enginePath(engine, request)
  const headers = [...upgradeHeaders(request), 'Content-Length', String(body.length)]
  if (socket.destroyed) return
  const call = engine.open({ method: request.method ?? 'GET', path, headers })
  const { promise, resolve, reject } = Promise.withResolvers<void>()
  let isAnswered = false
  socket.on('close', () => {
    call.destroy()
    resolve()
  })
  const broken = (error: Error): void => {
    if (!isAnswered) reject(engine.unreachable(error))
    else socket.destroy()
  }
  call.on('error', broken)
  call.on('upgrade', (answer, engineSocket, engineHead) => {
    isAnswered = true
    const headers = statusLines(answer, answer.rawHeaders)
    void acceptUpgrade({ request, client, headers }, { socket: engineSocket, head: engineHead })
  })
  call.on('close', () => {
    if (!isAnswered) broken(noAnswer())
  })
  call.on('response', (answer) => {
    // The engine declined the upgrade, usually with an error. Close the connection after the
    // response. Otherwise any further bytes on the connection could be mistaken for part of this
    // exchange.
    isAnswered = true
    socket.write(
      statusLines(answer, [...withoutHopHeaders(answer.rawHeaders), 'Connection', 'close']),
    )
    answer.pipe(socket)
    answer.on('error', () => socket.destroy())
  })
  call.end(body)
  return promise
}

/** The response with which the agent's own routes accept an upgrade. */
export const upgradedHeaders =
  'HTTP/1.1 101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n'

/**
 * Sends the headers of a 101 response, and joins the client to `other` once the client has read them.
 * The promise never rejects, because a failure closes both connections.
 */
export async function acceptUpgrade(
  upgrade: {
    readonly request: IncomingMessage
    readonly client: { readonly socket: Duplex; readonly head: Buffer }
    readonly headers: string
  },
  other: JoinedSocket,
): Promise<void> {
  const { request, client, headers } = upgrade
  const abort = (): void => void client.socket.destroy()
  other.socket.on('error', abort)
  client.socket.write(headers)
  // If the request has a body, `client.socket` can be a wrapper without a descriptor.
  if (client.head.length === 0) await awaitHeadersRead(request.socket, client.socket).catch(abort)
  joinSockets(client, other)
}

/**
 * Returns the request headers to forward, including the upgrade headers. Headers that describe the
 * length or transfer encoding of the body are omitted.
 */
function upgradeHeaders(request: IncomingMessage): readonly string[] {
  return without(request.rawHeaders, 'content-length', 'transfer-encoding', 'trailer')
}

function statusLines(answer: IncomingMessage, rawHeaders: readonly string[]): string {
  let text = `HTTP/1.1 ${answer.statusCode} ${answer.statusMessage ?? ''}\r\n`
  for (let at = 0; at + 1 < rawHeaders.length; at += 2) {
    text += `${rawHeaders[at]}: ${rawHeaders[at + 1]}\r\n`
  }
  return `${text}\r\n`
}

/** Writes an error response directly to the socket of an upgrade request, and closes the socket. */
export function refuseUpgrade(
  socket: Duplex,
  answer: { readonly status: number; readonly message: string },
): void {
  const body = `${JSON.stringify({ message: answer.message })}\n`
  socket.end(
    `HTTP/1.1 ${answer.status} Error\r\nContent-Type: application/json\r\n` +
      `Content-Length: ${Buffer.byteLength(body)}\r\nConnection: close\r\n\r\n${body}`,
  )
}
