// From a request to the handler of its route, and from an error to an answer. Both servers use it: the
// agent's (server.ts) and that of its own container engine (containers/server.ts). What differs between
// them is an HttpApi.

import type { IncomingMessage, ServerResponse } from 'node:http'
import type { Duplex } from 'node:stream'
import { AssertionError } from '../../../core/base/assert.ts'
import { CodedError, errorCodes } from '../../../core/base/error.ts'
import { apiVersionMin, isOlder } from '../../base/api-version.ts'
import { type RequestContext, sendJson } from './request-context.ts'
import type { Router } from './router.ts'
import { pathOf, splitVersion } from './version.ts'

export interface HttpApi<Shared extends object> {
  readonly findRoute: Router<Shared>
  /** What handlers get besides the request. */
  readonly shared: Shared
  /** The version to answer in. Throws bad-request for one that is not spoken. */
  readonly negotiate: (asked: string | undefined) => Promise<string>
  /** Answers what has no route. */
  readonly answerUnrouted: (request: IncomingMessage, response: ServerResponse) => Promise<void>
  /** Sets the headers that all answers have. */
  readonly setHeaders: (response: ServerResponse) => void
  readonly formatError: (error: unknown) => string
  /** Called for answers of status 500 and above. */
  readonly logFailure: (request: IncomingMessage, failure: Failure) => void
  /** How long the rest of a refused body is read before the answer. */
  readonly unreadBodyMsMax: number
}

export interface Failure {
  readonly status: number
  readonly message: string
  readonly error: unknown
}

/** Who has asked. */
export interface HttpExchange {
  readonly request: IncomingMessage
  readonly response: ServerResponse
  /** The connection, if the client wants to take it over. */
  readonly socket?: Duplex
}

/** Answers one request. Never rejects but with a failed assertion, which ends the process. */
export async function answerRequest<Shared extends object>(
  api: HttpApi<Shared>,
  exchange: HttpExchange,
): Promise<void> {
  const { request, response, socket } = exchange
  const { version: asked, rest } = splitVersion(request.url ?? '/')
  try {
    const found = api.findRoute(request.method ?? 'GET', pathOf(rest))
    const version = await api.negotiate(asked)
    if (found === undefined) return await api.answerUnrouted(request, response)
    if (socket === undefined && request.headers.expect !== undefined) response.writeContinue()
    api.setHeaders(response)
    const call = new Call(exchange, { params: found.params, version, url: rest })
    await found.route.handle(Object.assign(call, api.shared))
  } catch (error) {
    if (error instanceof AssertionError) throw error
    await sendError(api, { ...exchange, asked }, error)
  }
}

/**
 * A class, because V8 keeps the getters of an object literal among its old objects: they would hold each request
 * with all its buffers until the next full collection.
 */
class Call implements RequestContext {
  readonly request: IncomingMessage
  readonly response: ServerResponse
  readonly params: readonly string[]
  readonly version: string
  readonly upgraded?: Duplex
  readonly #exchange: HttpExchange
  readonly #url: string
  #query: URLSearchParams | undefined
  #signal: AbortSignal | undefined

  constructor(
    exchange: HttpExchange,
    asked: Pick<RequestContext, 'params' | 'version'> & { readonly url: string },
  ) {
    this.request = exchange.request
    this.response = exchange.response
    this.params = asked.params
    this.version = asked.version
    if (exchange.socket !== undefined) this.upgraded = exchange.socket
    this.#exchange = exchange
    this.#url = asked.url
  }

  // Most calls are answered before anybody asks for these.
  get query(): URLSearchParams {
    this.#query ??= new URLSearchParams(this.#url.slice(pathOf(this.#url).length))
    return this.#query
  }

  get signal(): AbortSignal {
    this.#signal ??= signalOf(this.#exchange)
    return this.#signal
  }
}

/** Aborts when the connection closes before the answer is complete. */
function signalOf({ response, socket }: HttpExchange): AbortSignal {
  const gone = new AbortController()
  const connection = socket ?? response
  const closed = (): void => {
    if (socket === undefined && response.writableFinished) return
    gone.abort(new CodedError('unavailable', 'the client has gone'))
  }
  if (connection.closed) closed()
  else connection.on('close', closed)
  return gone.signal
}

async function sendError<Shared extends object>(
  api: HttpApi<Shared>,
  failed: HttpExchange & { readonly asked: string | undefined },
  error: unknown,
): Promise<void> {
  const { request, response, socket, asked } = failed
  // Node says that a request is complete only after it has handed over the body.
  if (!request.complete) await new Promise(setImmediate)
  if ((socket ?? response).destroyed) return
  if (!request.complete && api.unreadBodyMsMax > 0) await readRest(request, api.unreadBodyMsMax)
  const status = statusOf(error)
  const message = api.formatError(error)
  if (status >= 500) api.logFailure(request, { status, message, error })
  if (socket !== undefined && response.socket === null) {
    // The connection has left HTTP: an error can only end it.
    socket.destroy()
    return
  }
  if (response.headersSent) {
    // Half an answer must not look like a whole one.
    response.destroy()
    return
  }
  api.setHeaders(response)
  if (!request.complete) {
    response.setHeader('Connection', 'close')
    request.resume()
  }
  if (asked !== undefined && isOlder(asked, apiVersionMin)) {
    // Clients that old print the body as it is.
    response.writeHead(status, { 'Content-Type': 'text/plain; charset=utf-8' })
    response.end(`${message}\n`)
    return
  }
  sendJson({ response }, status, { message })
}

/** HTTP status of whatever was thrown. */
export function statusOf(error: unknown): number {
  return errorCodes[error instanceof CodedError ? error.code : 'internal'].status
}

/** A client that still sends when the connection ends would see that, and not the answer. */
function readRest(request: IncomingMessage, msMax: number): Promise<void> {
  return new Promise((resolve) => {
    const timer = setTimeout(resolve, msMax)
    const finish = (): void => {
      clearTimeout(timer)
      resolve()
    }
    request.once('close', finish).once('end', finish).resume()
  })
}
