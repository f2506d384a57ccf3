// Pass-through: what is the engine's goes to the engine, byte for byte, and comes back so.
//
//   client --request--> agent --request--> engine        ordinary: streamed both ways
//          <--answer---        <--answer---
//
//   client ==Upgrade==> agent ==Upgrade==> engine        attach, exec, build sessions: after the
//          <===101====         <===101====               101 two sockets are joined, half-closes
//          <---------- raw bytes ----------->            and all
//
// Nothing is buffered beyond what the two sockets hold: a slow reader slows the writer.

import type { IncomingMessage, ServerResponse } from 'node:http'
import type { Duplex } from 'node:stream'
import { CodedError } from '../../../core/base/error.ts'
import { padAuth } from '../../../core/spec/registry-login.ts'
import { type RequestContext, readBody } from '../http/request-context.ts'
import { pathForEngine, requireParameters } from '../http/version.ts'
import { type EngineProxy, noAnswer, readAnswer } from './engine.ts'

/**
 * Headers of one hop (RFC 9110 section 7.6.1): ours to the client, ours to the engine. Trailers are not
 * passed on, and so are not announced.
 */
const hopHeaders = [
  ...['connection', 'keep-alive', 'proxy-connection', 'transfer-encoding', 'trailer'],
]

/** Logins for one registry, and for all that a build may ask. */
const loginHeaders = ['x-registry-auth', 'x-registry-config']

/** How long a client may go on sending a body after the engine has answered without wanting it. */
const lingerMs = 500

/**
 * Passes a request to the engine and its answer back. Resolves when the answer has been given to
 * the client or the client has gone. `bytes` is the request's body, if it has been read already.
 * Throws unavailable if the engine cannot be reached.
 */
export async function passThrough(
  engine: EngineProxy,
  request: IncomingMessage,
  response: ServerResponse,
  bytes?: Buffer,
): Promise<void> {
  const path = await enginePath(engine, request)
  const headers = bytes === undefined ? requestHeaders(request) : withBody(request, bytes)
  if (response.destroyed) return
  const call = engine.open({ method: request.method ?? 'GET', path, headers })
  const { promise, resolve, reject } = Promise.withResolvers<void>()
  let answered: IncomingMessage | undefined
  const unanswered = (error: Error): void => {
    if (answered === undefined) reject(engine.unreachable(error))
    // After the answer began only its own stream counts: an engine that does not want the rest
    // of the body closes that direction.
  }
  call.on('error', unanswered)
  // It may end without a word and without an error: after a 101 that nobody has asked for.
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
      // Raw bytes until the connection ends, as attach without an upgrade has them.
      response.useChunkedEncodingByDefault = false
      response.shouldKeepAlive = false
    }
    response.writeHead(answer.statusCode ?? 502, reasonPhraseOf(answer), responseHeaders(answer))
    response.flushHeaders()
    answer.pipe(response)
    // A broken answer must not look like a complete one.
    answer.on('error', () => response.destroy())
    answer.on('aborted', () => response.destroy())
  })
  response.on('finish', () => {
    if (!request.complete) closeAfterAnswer(request)
    resolve()
  })
  response.on('close', () => {
    call.destroy()
    resolve()
  })
  request.on('error', () => call.destroy())
  if (bytes !== undefined) call.end(bytes)
  else if (hasBody(request)) {
    // The head goes first: the engine may have to answer before the body begins.
    call.flushHeaders()
    request.pipe(call)
  } else {
    // In one write: an engine that answers and closes at once would break a second one.
    call.end()
  }
  return promise
}

/** What the engine has answered, and the client was given. */
export interface Passed {
  readonly status: number
  readonly body: string
}

/**
 * Passes a request with this body, which was read and perhaps changed, and gives the client the
 * answer, which has to be short, once `before` is done with it. Throws unavailable if the engine cannot be
 * reached, and what `before` throws; the client has nothing yet then.
 */
export async function passBody(
  engine: EngineProxy,
  { request, response }: Pick<RequestContext, 'request' | 'response'>,
  body: Buffer,
  before?: (answer: Passed) => Promise<void>,
): Promise<Passed> {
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
  await before?.(passed)
  response.writeHead(status, reasonPhraseOf(answer), [
    ...without(responseHeaders(answer), 'content-length'),
    ...['Content-Length', String(all.length)],
  ])
  response.end(all)
  return passed
}

/** An engine that speaks HTTP, but none that can be passed on; undefined for a sound answer. */
function faultOf({ statusCode }: Pick<IncomingMessage, 'statusCode'>): CodedError | undefined {
  if (statusCode !== undefined && statusCode >= 200) return undefined
  return new CodedError('engine', `the engine answers with the status ${statusCode}, which is none`)
}

/** The reason phrase of the status, without what no header may hold. */
function reasonPhraseOf({ statusMessage = '' }: Pick<IncomingMessage, 'statusMessage'>): string {
  return statusMessage.replaceAll(/[^\t\x20-\x7e\x80-\xff]/g, '?')
}

export function hasBody(request: IncomingMessage): boolean {
  const { headers } = request
  return headers['transfer-encoding'] !== undefined || (headers['content-length'] ?? '0') !== '0'
}

/** True for an answer that is over when its connection ends. */
function isUnframed({ headers }: IncomingMessage): boolean {
  return headers['transfer-encoding'] === undefined && headers['content-length'] === undefined
}

/** Lets the client see the answer although it is still sending, then closes. */
function closeAfterAnswer(request: IncomingMessage): void {
  request.unpipe()
  request.resume()
  const { socket } = request
  socket.end()
  const timer = setTimeout(() => socket.destroy(), lingerMs)
  socket.once('close', () => clearTimeout(timer))
}

async function enginePath(engine: EngineProxy, request: IncomingMessage): Promise<string> {
  const facts = await engine.facts()
  if (facts !== undefined) requireParameters(request.url ?? '/', facts.apiVersion)
  return pathForEngine(
    request.url ?? '/',
    facts && { min: facts.minApiVersion, max: facts.apiVersion },
  )
}

/** The request's headers for the engine: all but those of the hop; each call has a connection. */
function requestHeaders(request: IncomingMessage): readonly string[] {
  const headers = headersForEngine(request)
  if (request.headers['transfer-encoding'] !== undefined) {
    headers.push('Transfer-Encoding', 'chunked')
  } else if (request.headers['content-length'] === undefined && hasBodyByDefault(request.method)) {
    headers.push('Content-Length', '0')
  }
  return [...headers, 'Connection', 'close']
}

/** The headers for a body whose length is known by now. */
function withBody(request: IncomingMessage, bytes: Buffer): readonly string[] {
  const headers = without(headersForEngine(request), 'content-length', 'expect')
  return [...headers, 'Content-Length', String(bytes.length), 'Connection', 'close']
}

/** Those of the client. Logins get their padding: without it the engine would drop them, and say nothing. */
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

/** The answer's headers for the client; framing is made anew from what is known of the length. */
function responseHeaders(answer: IncomingMessage): string[] {
  return withoutHopHeaders(answer.rawHeaders)
}

function withoutHopHeaders(rawHeaders: readonly string[]): string[] {
  return without(rawHeaders, ...hopHeaders)
}

/** Name, value, name, value, but for those of these names, in lower case. */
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
 * Passes a request that wants to leave HTTP (`Upgrade: tcp`, `h2c`, `websocket`) to the engine, and
 * joins the two sockets when the engine agrees. `head` is what came behind the request already.
 * Throws unavailable, before anything was written to the client.
 */
export async function passUpgrade(
  engine: EngineProxy,
  request: IncomingMessage,
  client: { readonly socket: Duplex; readonly head: Buffer },
): Promise<void> {
  const { socket, head } = client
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
    socket.write(statusLines(answer, answer.rawHeaders))
    joinSockets({ socket, head }, { socket: engineSocket, head: engineHead })
  })
  call.on('close', () => {
    if (!isAnswered) broken(noAnswer())
  })
  call.on('response', (answer) => {
    // Not upgraded: an error, mostly. The connection ends with it, so that nothing sent later on
    // it can be taken for more of this stream.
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

/** All of them, those that ask for the upgrade too: only the body's length is known anew. */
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

interface Peer {
  readonly socket: Duplex
  /** Bytes of it that were read already. */
  readonly head: Buffer
}

/** Joins two sockets: each byte, and each end of input, goes over to the other side. */
function joinSockets(client: Peer, engine: Peer): void {
  for (const [from, to] of [
    [client, engine],
    [engine, client],
  ] as const) {
    if (from.head.length > 0) to.socket.write(from.head)
    from.socket.pipe(to.socket)
    from.socket.on('error', () => to.socket.destroy())
    from.socket.on('close', () => {
      // A socket that died without an end leaves the other without one too.
      if (!from.socket.readableEnded) to.socket.destroy()
    })
  }
}

/** Writes an error to a socket whose request was taken out of HTTP, and ends it. */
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
