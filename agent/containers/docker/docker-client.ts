// A client for Docker's API on a Unix socket. This is the only file that imports undici.
//
// The client has two connection pools. Quick calls (inspect, list) share a few persistent
// connections. Each potentially slow call (events, logs, pull, start, stop) gets its own connection
// from the second pool, so that slow calls never delay a quick call.
//
// The first call loads only undici's pool and `request` modules. Loading these modules takes 53-75
// ms and 8 MB of private memory, about the same as node:http. Loading the whole package would take
// 93-194 ms and 14 MB.

import { Readable } from 'node:stream'
import type { buildConnector, Dispatcher, Pool } from 'undici'
import { CodedError, type ErrorCode, reasonOf } from '../../../core/base/error.ts'
import { type JsonRecord, parseJson, record, text } from '../../../core/base/loose-json.ts'
import { describeErrorCode } from '../../../core/base/system-faults.ts'
import { readPrefix } from '../../../net/base/streams.ts'
import { apiVersionMin, dockerVersionMax, isOlder } from '../../base/api-version.ts'
import { checkDockerNotStopped } from '../../base/systemd.ts'

export interface EngineRequest {
  readonly method: 'GET' | 'POST' | 'DELETE'
  /** The path without the version prefix, such as `/containers/json`. */
  readonly path: string
  /**
   * The query parameters. Undefined values are omitted, and objects such as filters are sent as
   * JSON.
   */
  readonly query?: Readonly<Record<string, string | number | boolean | object | undefined>>
  readonly body?: unknown
  /** A raw byte stream to send instead of `body`. */
  readonly source?: AsyncIterable<Uint8Array>
  readonly headers?: Readonly<Record<string, string>>
  /**
   * The API version for this request. Set it if a field of the request needs a version above
   * `dockerVersionMax`. The version is used only if the engine supports that version.
   */
  readonly version?: string
}

export interface EngineStream {
  readonly body: AsyncIterable<Uint8Array>
  /** The MIME type of the response. */
  readonly contentType: string
}

const quickConnectionsMax = 4
const slowConnectionsMax = 512
/**
 * The timeout for requests that should be quick, such as inspect and list. If it expires, the
 * Docker engine is assumed to be stuck.
 */
const quickTimeoutMs = 120_000
/** The maximum size of a response. A list of thousands of containers takes about 10 MB. */
const answerBytesMax = 64 * 1024 * 1024
/** Docker's error messages are short, so only this much of an error response is read. */
const errorBytesMax = 64 * 1024

interface Opened {
  readonly quick: Pool
  readonly slow: Pool
  readonly request: (
    pool: Pool,
    options: Dispatcher.RequestOptions,
  ) => Promise<Dispatcher.ResponseData>
}

/**
 * Holds the connections to one Docker engine. A call that fails throws a CodedError or the abort
 * reason of its signal.
 */
export class DockerClient {
  readonly socketPath: string
  #opened: Promise<Opened> | undefined
  #engineVersion: string | undefined
  /**
   * The oldest API version that the engine accepts. This client normally uses `dockerVersionMax`,
   * and asks for the oldest version only if the engine's newest version is higher than
   * `dockerVersionMax`.
   */
  #engineVersionMin: string | undefined
  #setup: JsonRecord | undefined
  #isClosed = false

  constructor(socketPath: string) {
    this.socketPath = socketPath
  }

  /**
   * Sends a request that is expected to finish quickly, such as inspect or list. Returns the parsed
   * JSON, or undefined if the response is empty.
   */
  async call(request: EngineRequest, signal: AbortSignal): Promise<unknown> {
    return await this.#readJson(await this.#send('quick', request, signal), request, signal)
  }

  /**
   * Works like `call`, but has no timeout. It is used to create, start, stop and remove containers.
   */
  async slowCall(request: EngineRequest, signal: AbortSignal): Promise<unknown> {
    return await this.#readJson(await this.#send('slow', request, signal), request, signal)
  }

  /**
   * Opens a streaming response. The stream closes when the signal aborts or the reader stops
   * iterating.
   */
  async stream(request: EngineRequest, signal: AbortSignal): Promise<EngineStream> {
    const answer = await this.#send('slow', request, signal)
    const type = answer.headers['content-type']
    return {
      body: this.#read(answer.body, signal),
      contentType: typeof type === 'string' ? type : '',
    }
  }

  /**
   * Returns the newest API version that the engine supports. The value is cached until the engine
   * restarts.
   */
  async engineVersion(signal: AbortSignal): Promise<string> {
    if (this.#engineVersion !== undefined) return this.#engineVersion
    const answer = await this.#request('quick', { method: 'GET', path: '/_ping' }, signal)
    await answer.body.dump()
    const offered = answer.headers['api-version']
    const version = typeof offered === 'string' && offered !== '' ? offered : apiVersionMin
    if (isOlder(version, apiVersionMin)) {
      throw new CodedError(
        'engine',
        `Docker at ${this.socketPath} supports API ${version}, but this agent needs ${apiVersionMin} or newer; upgrade Docker`,
      )
    }
    this.#engineVersionMin = isOlder(dockerVersionMax, version)
      ? await this.#queryMinimumVersion(signal)
      : undefined
    this.#engineVersion = version
    return version
  }

  /**
   * Queries the engine's minimum API version. The minimum is higher in newer engines, and
   * administrators can raise it with DOCKER_MIN_API_VERSION.
   */
  async #queryMinimumVersion(signal: AbortSignal): Promise<string | undefined> {
    const request = { method: 'GET', path: '/version' } as const
    const answer = await this.#request('quick', request, signal)
    const minimum = text(record(await this.#readJson(answer, request, signal))['MinAPIVersion'])
    return minimum === '' ? undefined : minimum
  }

  /**
   * Returns the response of GET /info. Use it only for fields that never change while the engine
   * runs. The response is cached, because each request takes 30 ms.
   */
  async setup(signal: AbortSignal): Promise<JsonRecord> {
    this.#setup ??= record(await this.call({ method: 'GET', path: '/info' }, signal))
    return this.#setup
  }

  /** Clears the cached engine information. Call this when the engine may have restarted. */
  forgetEngine(): void {
    this.#engineVersion = undefined
    this.#setup = undefined
  }

  async close(): Promise<void> {
    this.#isClosed = true
    const opened = await this.#opened
    await Promise.all([opened?.quick.destroy(), opened?.slow.destroy()])
  }

  async #send(
    poolName: 'quick' | 'slow',
    request: EngineRequest,
    signal: AbortSignal,
  ): Promise<Dispatcher.ResponseData> {
    const engine = await this.engineVersion(signal)
    const wanted = request.version ?? dockerVersionMax
    const least = this.#engineVersionMin ?? wanted
    const most = isOlder(wanted, least) ? least : wanted
    const version = isOlder(engine, most) ? engine : most
    const path = `/v${version}${request.path}${formatQuery(request.query)}`
    const answer = await this.#request(poolName, { ...request, path }, signal)
    if (answer.statusCode < 400) return answer
    throw await this.#errorOfResponse(answer, request)
  }

  async #request(
    poolName: 'quick' | 'slow',
    request: Pick<EngineRequest, 'method' | 'path' | 'body' | 'source' | 'headers'>,
    signal: AbortSignal,
  ): Promise<Dispatcher.ResponseData> {
    signal.throwIfAborted()
    if (this.#isClosed) throw new CodedError('unavailable', 'the executor is closed')
    try {
      this.#opened ??= open(this.socketPath)
      const { request: ask, [poolName]: pool } = await this.#opened
      return await ask(pool, {
        method: request.method,
        path: request.path,
        headers: { ...(request.body === undefined ? {} : jsonHeaders), ...request.headers },
        body: bodyOf(request),
        signal,
      })
    } catch (error) {
      throw this.#failure(error, signal)
    }
  }

  async #readJson(
    answer: Dispatcher.ResponseData,
    { method, path }: EngineRequest,
    signal: AbortSignal,
  ): Promise<unknown> {
    const bytes = await readPrefix(answer.body, answerBytesMax + 1).catch((error: unknown) => {
      throw this.#failure(error, signal)
    })
    if (bytes.length > answerBytesMax) {
      const text = `${method} ${path}: Docker's response is larger than ${answerBytesMax} bytes`
      throw new CodedError('engine', text)
    }
    const body = bytes.toString('utf8')
    const value = parseJson(body)
    if (body === '' || value !== undefined) return value
    const start = body.slice(0, 80).toWellFormed()
    throw new CodedError(
      'engine',
      `${method} ${path}: Docker's response is not valid JSON: ${start}`,
    )
  }

  async *#read(body: AsyncIterable<Uint8Array>, signal: AbortSignal): AsyncIterable<Uint8Array> {
    try {
      yield* body
    } catch (error) {
      throw this.#failure(error, signal)
    }
  }

  /**
   * Converts a transport failure (a socket error, a timeout or an abort) to the error that the
   * caller receives.
   */
  #failure(error: unknown, signal: AbortSignal): unknown {
    if (signal.aborted) return signal.reason
    if (error instanceof CodedError) return error
    const fields = record(error)
    const name = text(fields['code'])
    // The request was invalid, so nothing was sent.
    if (name === 'UND_ERR_INVALID_ARG' || name.startsWith('ERR_INVALID_')) {
      return new CodedError('invalid-argument', `invalid request for Docker: ${reasonOf(error)}`)
    }
    if (name === 'UND_ERR_HEADERS_TIMEOUT' || name === 'UND_ERR_BODY_TIMEOUT') {
      return new CodedError(
        'timeout',
        `Docker at ${this.socketPath} did not respond within ${quickTimeoutMs / 1000} seconds; check Docker's log`,
        { cause: error },
      )
    }
    return new CodedError(
      'unavailable',
      `cannot connect to Docker at ${this.socketPath} (${describeErrorCode(name) ?? reasonOf(error)}); start Docker, or specify its socket with --docker-host`,
      { cause: error },
    )
  }

  async #errorOfResponse(
    answer: Dispatcher.ResponseData,
    request: EngineRequest,
  ): Promise<CodedError> {
    // The status code is reported even if the error body cannot be read.
    const body = await readPrefix(answer.body, errorBytesMax).then(String, () => '')
    const message = text(record(parseJson(body))['message'])
    return new CodedError(
      codeOf(answer.statusCode),
      message ||
        `${request.method} ${request.path}: Docker responded with status ${answer.statusCode}`,
      { detail: { status: answer.statusCode } },
    )
  }
}

const jsonHeaders = { 'content-type': 'application/json' }

function bodyOf({
  body,
  source,
}: Pick<EngineRequest, 'body' | 'source'>): string | Readable | null {
  if (source !== undefined) return Readable.from(readable(source), { objectMode: false })
  return body === undefined ? null : JSON.stringify(body)
}

/** Wraps a request body so that an error while reading it is not mistaken for an engine failure. */
async function* readable(source: AsyncIterable<Uint8Array>): AsyncIterable<Uint8Array> {
  try {
    yield* source
  } catch (error) {
    if (error instanceof CodedError) throw error
    const text = `cannot read the data to send to Docker: ${reasonOf(error)}`
    throw new CodedError('invalid-argument', text, { cause: error })
  }
}

async function open(socketPath: string): Promise<Opened> {
  const [{ default: Pool }, { default: request }, { default: connectorOf }] = await Promise.all([
    import('undici/lib/dispatcher/pool.js'),
    import('undici/lib/api/api-request.js'),
    import('undici/lib/core/connect.js'),
  ])
  const dial = connectorOf({ socketPath })
  const connect: buildConnector.connector = (options, done) => {
    checkDockerNotStopped(socketPath)
      .then(() => dial(options, done))
      .catch((error: Error) => done(error, null))
  }
  const origin = 'http://docker'
  return {
    quick: new Pool(origin, {
      connect,
      connections: quickConnectionsMax,
      headersTimeout: quickTimeoutMs,
      bodyTimeout: quickTimeoutMs,
    }),
    slow: new Pool(origin, {
      connect,
      connections: slowConnectionsMax,
      headersTimeout: 0,
      bodyTimeout: 0,
    }),
    request: (pool, options) => request.call(pool, options),
  }
}

const codes: Readonly<Record<number, ErrorCode>> = {
  400: 'invalid-argument',
  404: 'not-found',
  409: 'conflict',
}

function codeOf(status: number): ErrorCode {
  return codes[status] ?? 'engine'
}

function formatQuery(query: EngineRequest['query']): string {
  const parts = Object.entries(query ?? {}).flatMap(([key, value]) => {
    if (value === undefined) return []
    const shown = typeof value === 'object' ? JSON.stringify(value) : String(value)
    return [`${key}=${encodeURIComponent(shown)}`]
  })
  return parts.length === 0 ? '' : `?${parts.join('&')}`
}
