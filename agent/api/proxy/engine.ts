// The HTTP client that the agent's API server uses to reach a container engine on a unix socket.
// The client caches the engine's version information until the engine fails or reports another
// version.
//
// This file uses node:http, whereas the task executor uses the undici library
// (agent/containers/docker/docker-client.ts). undici cannot forward requests unchanged. It rejects
// the `Expect` header, closes a connection that responds with 100 Continue, and writes the headers
// of an upgrade itself. Requests that the API server makes for itself use node:http too. That
// module is already loaded, and undici would add 2 to 3 MB of memory on nodes without Docker.
//
// Each request opens its own connection, so no stale connection remains after the engine restarts.
// The cost is small, because connecting to a unix socket takes about 50 microseconds.

import { type ClientRequest, type IncomingMessage, request } from 'node:http'
import type { Duplex, Readable } from 'node:stream'
import { CodedError, type ErrorCode, reasonOf } from '../../../core/base/error.ts'
import { type JsonRecord, parseJson, record, text } from '../../../core/base/loose-json.ts'
import { readBytes } from '../../../net/base/streams.ts'
import { dial } from '../../base/sockets.ts'
import { checkDockerNotStopped } from '../../base/systemd.ts'
import { pathForEngine } from '../http/version.ts'

/** The versions that an engine reports. */
export interface EngineFacts {
  readonly version: string
  readonly apiVersion: string
  readonly minApiVersion: string
  readonly isBuiltIn: boolean
  /** The complete response to GET /version. */
  readonly document: Readonly<Record<string, unknown>>
}

/** A response that has been read completely. */
export interface EngineAnswer {
  readonly status: number
  readonly headers: IncomingMessage['headers']
  readonly body: string
  /** The parsed body, or undefined if the body is not JSON. */
  readonly json: unknown
}

export interface EngineProxyRequest {
  readonly method: string
  /** The path includes the version prefix and the query. */
  readonly path: string
  /** The headers as a flat list in which names and values alternate. */
  readonly headers: readonly string[]
}

/**
 * The client on whose behalf a request is sent. An API route handler passes its request context as
 * this value.
 */
export interface EngineCaller {
  /** The client's API version. If this field is absent, the path gets no version prefix. */
  readonly version?: string
  readonly signal?: AbortSignal
}

export interface EngineJsonRequest {
  /** The default is GET. */
  readonly method?: 'GET' | 'HEAD' | 'POST' | 'DELETE'
  /**
   * The path without the API version prefix. If `filters` is set, the path must not contain a
   * query.
   */
  readonly path: string
  /** Docker's `filters` parameter as JSON text. If the text is empty, the parameter is omitted. */
  readonly filters?: string
  readonly headers?: Readonly<Record<string, string>>
  /** This value is sent as JSON. */
  readonly body?: unknown
  /** The default is `engineTimeoutMs`. */
  readonly timeoutMs?: number
  /** The size limit of the response, if it may be unusually large. */
  readonly bytesMax?: number
}

/** The default timeout of the agent's own requests. A healthy engine responds within a few milliseconds. */
export const engineTimeoutMs = 5_000

/**
 * The size limit of a buffered response. For comparison, the /info response of a large engine is
 * about 10 kB.
 */
const answerBytesMax = 8 * 1024 * 1024

/**
 * The agent of another node. That agent offers the same API as an engine, but is not reached
 * through a local socket.
 */
export interface RemoteEngine {
  readonly name: string
  readonly connect: (signal: AbortSignal) => Promise<Duplex>
}

export class EngineProxy {
  readonly #target: string | RemoteEngine | undefined
  #known: EngineFacts | undefined
  #asking: Promise<EngineFacts | undefined> | undefined
  /** The error from the last failed attempt to fetch the engine's versions. */
  #failure: unknown

  /** The target is a socket path, another node, or undefined if this node has no engine. */
  constructor(target: string | RemoteEngine | undefined) {
    this.#target = target
  }

  /** The path is undefined if there is no engine or if the engine is on another node. */
  get socketPath(): string | undefined {
    return typeof this.#target === 'string' ? this.#target : undefined
  }

  /** Returns the error for a request that could not reach the engine. */
  unreachable(cause: unknown): CodedError {
    const reason = reasonOf(cause)
    const message =
      typeof this.#target === 'object'
        ? `Cannot reach the agent of ${this.#target.name}: ${reason}`
        : `Cannot reach the container engine at unix://${this.#target ?? ''}: ${reason}. Is dockerd running?`
    return new CodedError('unavailable', message, { cause })
  }

  /** Returns the cached version information of the engine without sending a request. */
  known(): EngineFacts | undefined {
    return this.#known
  }

  /**
   * Returns the engine's versions, and fetches them if necessary. Returns undefined if the engine
   * does not respond.
   */
  async facts(): Promise<EngineFacts | undefined> {
    if (this.#known !== undefined || this.#target === undefined) return this.#known
    this.#asking ??= this.#ask()
    return this.#asking
  }

  /**
   * Returns the engine's versions, or throws `unavailable` with the reason why they could not be
   * fetched.
   */
  async requireFacts(): Promise<EngineFacts> {
    const facts = await this.facts()
    if (facts !== undefined) return facts
    throw this.unreachable(this.#failure ?? new Error('it did not report an API version'))
  }

  /**
   * Replaces the API version at the start of a URL with the nearest version that the engine
   * supports.
   */
  async adaptVersion(url: string): Promise<string> {
    const facts = await this.facts()
    return pathForEngine(url, facts && { min: facts.minApiVersion, max: facts.apiVersion })
  }

  /**
   * Clears the cached version information if the engine has reported a different API version in a
   * response.
   */
  noteVersion(apiVersion: string | undefined): void {
    if (apiVersion !== undefined && this.#known?.apiVersion !== apiVersion) this.#known = undefined
  }

  /** Begins a request. Throws `unavailable` if this node has no engine. */
  open(options: EngineProxyRequest): ClientRequest {
    const target = this.#target
    if (target === undefined) {
      throw new CodedError(
        'unavailable',
        'This node has no container engine. The agent runs containers itself and serves only the API for nodes, services, tasks and the cluster.',
      )
    }
    const headers = [...options.headers]
    return request({
      ...options,
      headers,
      createConnection: (_options, done) => {
        connect(target).then(
          (stream) => done(null, stream),
          (error: Error) => done(error, undefined as unknown as Duplex),
        )
        return undefined
      },
    })
  }

  /**
   * Sends a request and returns the response, whatever its status. The request uses the caller's
   * API version, or the nearest version that the engine supports. Throws `unavailable`, `timeout`
   * or `too-large`.
   */
  async json(caller: EngineCaller, options: EngineJsonRequest): Promise<EngineAnswer> {
    const { method = 'GET', filters = '', timeoutMs = engineTimeoutMs } = options
    const query = filters === '' ? '' : `?filters=${encodeURIComponent(filters)}`
    let path = `${options.path}${query}`
    if (caller.version !== undefined) path = await this.adaptVersion(`/v${caller.version}${path}`)
    const sent = options.body === undefined ? undefined : Buffer.from(JSON.stringify(options.body))
    const about = sent && {
      'Content-Type': 'application/json',
      'Content-Length': String(sent.length),
    }
    const headers = Object.entries({ Host: 'docker', ...about, ...options.headers }).flat()
    const call = this.open({ method, path, headers })
    const timeout = AbortSignal.timeout(timeoutMs)
    const signal = caller.signal ? AbortSignal.any([timeout, caller.signal]) : timeout
    const stop = (): void => void call.destroy(stopReason(timeout, `${method} ${path}`, timeoutMs))
    signal.addEventListener('abort', stop, { once: true })
    if (signal.aborted) stop()
    try {
      const { answer, body: bytes } = await readAnswer(call, sent, options.bytesMax)
      const body = bytes.toString('utf8')
      return {
        status: answer.statusCode ?? 0,
        headers: answer.headers,
        body,
        json: parseJson(body),
      }
    } catch (error) {
      if (error instanceof CodedError) throw error
      this.#known = undefined
      throw this.unreachable(error)
    } finally {
      signal.removeEventListener('abort', stop)
    }
  }

  async #ask(): Promise<EngineFacts | undefined> {
    this.#failure = undefined
    try {
      const answer = await this.json({}, { path: '/version' })
      this.#known = answer.status === 200 ? parseFacts(record(answer.json)) : undefined
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
      this.#known = undefined
      this.#failure = error.cause ?? error
    } finally {
      this.#asking = undefined
    }
    return this.#known
  }
}

async function connect(target: string | RemoteEngine): Promise<Duplex> {
  if (typeof target === 'string') {
    await checkDockerNotStopped(target)
    return dial({ path: target, allowHalfOpen: true })
  }
  const timeout = AbortSignal.timeout(engineTimeoutMs)
  return await target.connect(timeout).catch((error: unknown) => {
    throw timeout.aborted ? connectTimeout() : error
  })
}

/** The error has no code, so that `unreachable` adds the name of the node to it. */
function connectTimeout(): Error {
  return new Error(
    `it did not accept a connection within ${engineTimeoutMs / 1_000} s; check the node with "agent status"`,
  )
}

function stopReason(timeout: AbortSignal, requestLine: string, timeoutMs: number): CodedError {
  return timeout.aborted
    ? new CodedError(
        'timeout',
        `the container engine did not respond to ${requestLine} within ${timeoutMs} ms`,
      )
    : new CodedError('unavailable', `${requestLine} was cancelled by its caller`)
}

const refusalCodes: Readonly<Record<number, ErrorCode>> = {
  400: 'bad-request',
  403: 'forbidden',
  404: 'not-found',
  409: 'conflict',
}

/**
 * Converts an error response to an error with the engine's message. If the response has no message,
 * `fallback` is used.
 */
export function engineErrorOf(
  { status, body, json }: EngineAnswer,
  fallback = body.trim(),
): CodedError {
  return new CodedError(refusalCodes[status] ?? 'engine', text(record(json)['message']) || fallback)
}

/** Sends a request and buffers its response. Throws `too-large` or the error of the connection. */
export function readAnswer(
  call: ClientRequest,
  body?: Buffer | Readable,
  sizeMax = answerBytesMax,
): Promise<{ readonly answer: IncomingMessage; readonly body: Buffer }> {
  const error = (): Error =>
    new CodedError('too-large', `the container engine's response exceeds ${sizeMax} bytes`)
  return new Promise((resolve, reject) => {
    let isBegun = false
    call.on('error', reject)
    // Handle a request that closes with neither a response nor an error. This happens if the engine
    // sends status 101 although no upgrade was requested.
    call.on('close', () => isBegun || reject(noAnswer()))
    call.on('response', (answer) => {
      isBegun = true
      readBytes(answer, { sizeMax, error }).then((body) => resolve({ answer, body }), reject)
    })
    if (body === undefined || Buffer.isBuffer(body)) call.end(body)
    else body.on('error', (error) => call.destroy(error)).pipe(call)
  })
}

/** Returns the error for a connection that was closed cleanly before the response. */
export function noAnswer(): Error {
  return new Error('it closed the connection without a response')
}

/**
 * The engine's version strings are validated because the agent copies them into its own response
 * headers.
 */
const versionPattern = /^[\x21-\x7e]{1,100}$/
const apiVersionPattern = /^\d{1,4}\.\d{1,4}$/

function parseFacts(document: EngineFacts['document']): EngineFacts | undefined {
  const field = (name: string, pattern: RegExp): string | undefined => {
    const value = document[name]
    return typeof value === 'string' && pattern.test(value) ? value : undefined
  }
  const apiVersion = field('ApiVersion', apiVersionPattern)
  if (apiVersion === undefined) return undefined
  return {
    version: field('Version', versionPattern) ?? 'unknown',
    apiVersion,
    minApiVersion: field('MinAPIVersion', apiVersionPattern) ?? apiVersion,
    isBuiltIn: record(document['Platform'])['Name'] === 'Skep',
    document,
  }
}

/** Parses a JSON object. Returns undefined for any other text. */
export function parseObject(source: string): JsonRecord | undefined {
  const value = parseJson(source)
  return isObject(value) ? value : undefined
}

export function isObject(value: unknown): value is JsonRecord {
  return typeof value === 'object' && value !== null && !Array.isArray(value)
}
