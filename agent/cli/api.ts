// All commands use this client to call the Docker Engine API. The client sends and receives JSON.
// An error response becomes a CodedError with Docker's message. If the message suggests a `docker`
// command, the matching `agent` command is shown instead.
//
// The API version is negotiated once. Normally the client calls /_ping, as Docker does. If the
// command's first request is a GET, the client skips the ping and sends the request with its own
// newest version. A request whose version the daemon rejects is repeated with the daemon's. That
// also happens later if a rollback replaces the agent.

import { defined } from '../../core/base/defined.ts'
import { CodedError, type ErrorCode, hasCode } from '../../core/base/error.ts'
import { readText } from '../../net/base/streams.ts'
import { apiVersionMin, commandVersionMax, compareVersions } from '../base/api-version.ts'
import { isAdminRefusal } from '../base/error-texts.ts'
import type { UpgradedConnection } from './client/http-upgrade.ts'
import { HttpClient, type HttpResponse, type HttpTarget } from './client/unix-http.ts'
import { connectFailure, parseHost } from './daemon-host.ts'

/** The query parameters of a request. Undefined values are not sent. */
export type Query = Readonly<Record<string, string | readonly string[] | undefined>>

/** Maps each filter name to its values. */
export type FilterValues = Readonly<Record<string, readonly string[]>>

/** The optional parts of a request, in addition to its method and path. */
export interface ApiRequest {
  readonly query?: Query
  /** The request body. A Uint8Array is sent unchanged, and any other value is sent as JSON. */
  readonly body?: unknown
  /** A stream that is sent unchanged instead of `body`. */
  readonly stream?: AsyncIterable<Uint8Array>
  readonly headers?: Readonly<Record<string, string>>
  readonly signal?: AbortSignal
}

/** A response body, both as text and as a parsed value. */
export interface RawResponse<T> {
  readonly value: T
  readonly text: string
}

/** A connection to one daemon. Call `close` when the command finishes. */
export class ApiClient {
  readonly host: string
  readonly target: HttpTarget
  readonly #client: HttpClient
  #version: string | undefined
  #nodeId: string | undefined
  #agentVersion: string | undefined
  #staleMs: number | undefined

  /** Throws `invalid-argument` unless the host starts with unix://, tcp:// or ssh://. */
  constructor(host: string, target: HttpTarget = parseHost(host)) {
    this.host = host
    this.target = target
    this.#client = new HttpClient(target)
  }

  /** Returns the newest API version that both the client and the daemon support. */
  async version(): Promise<string> {
    if (this.#version !== undefined) return this.#version
    let answer = await this.#send({ method: 'HEAD', path: '/_ping' })
    await readText(answer.body)
    if (answer.status !== 200) {
      answer = await this.#send({ method: 'GET', path: '/_ping' })
      await readText(answer.body)
    }
    return this.#learn(answer)
  }

  /**
   * Returns the ID of the daemon's node, or undefined if the daemon is Docker or is not part of a
   * swarm.
   */
  async nodeId(): Promise<string | undefined> {
    await this.version()
    return this.#nodeId
  }

  /** Returns whether the daemon is a release of Skep before `version`. */
  async isOlderThan(version: string): Promise<boolean> {
    await this.version()
    return compareVersions(this.#agentVersion ?? version, version) < 0
  }

  async get<T>(path: string, request: ApiRequest = {}): Promise<T> {
    return (await this.getRaw<T>(path, request)).value
  }

  /** Works like `get`, but also returns the response text. */
  async getRaw<T>(path: string, request: ApiRequest = {}): Promise<RawResponse<T>> {
    const answer = await this.stream('GET', path, request)
    return decode<T>(await readText(answer.body), path)
  }

  /** Sends a POST request with a JSON body. Returns undefined if the response has no body. */
  post<T>(path: string, request: ApiRequest = {}): Promise<T> {
    return this.#change<T>('POST', path, request)
  }

  /**
   * Upgrades a request to a bidirectional byte stream. Throws the daemon's error if it rejects the
   * upgrade.
   */
  async upgrade(path: string, body?: unknown): Promise<UpgradedConnection> {
    const request = { path: `/v${await this.version()}${path}`, body }
    const { openUpgradedConnection: openConversation } = await import('./client/http-upgrade.ts')
    const answer = await openConversation(this.target, request)
    if ('socket' in answer) return answer
    throw await responseError(path, answer.status, answer.text.trim())
  }

  delete<T>(path: string, request: ApiRequest = {}): Promise<T> {
    return this.#change<T>('DELETE', path, request)
  }

  async #change<T>(method: string, path: string, request: ApiRequest): Promise<T> {
    const answer = await this.stream(method, path, request)
    const text = await readText(answer.body)
    return text.trim() === '' ? (undefined as T) : decode<T>(text, path).value
  }

  /**
   * Returns the response without reading its body. Throws the daemon's error if the status is 400
   * or higher.
   */
  async stream(method: string, path: string, request: ApiRequest = {}): Promise<HttpResponse> {
    checkName(path)
    const answer = await this.#versionedResponse(method, path, request)
    const stale = Number(answer.headers['skep-stale'] ?? Number.NaN)
    if (!Number.isNaN(stale)) this.#staleMs = Math.max(this.#staleMs ?? 0, stale)
    if (answer.status >= 400)
      throw await responseError(path, answer.status, (await readText(answer.body)).trim())
    return answer
  }

  async #versionedResponse(
    method: string,
    path: string,
    request: ApiRequest,
  ): Promise<HttpResponse> {
    const tried = this.#version ?? (method === 'GET' ? commandVersionMax : await this.version())
    const answer = await this.#request(method, `/v${tried}${path}`, request)
    const { 'api-version': offered, 'skep-version': agent } = answer.headers
    // A response that the agent forwards from its engine carries the engine's version, not the agent's.
    const isAccepted = offered !== undefined && compareVersions(offered, tried) >= 0
    const isNews = this.#version === undefined || !isAccepted
    if (isNews && agent !== undefined && offered !== undefined) this.#learn(answer)
    const isRefused = answer.status === 400 && !isAccepted && this.#version !== tried
    if (!isRefused || request.stream !== undefined) return answer
    answer.leave()
    return this.#request(method, `/v${await this.version()}${path}`, request)
  }

  /** Remembers what a response says about the daemon, and returns the version to use. */
  #learn({ headers }: HttpResponse): string {
    this.#nodeId = headers['skep-node']
    this.#agentVersion = headers['skep-version']
    this.#version = commonVersion(headers['api-version'] ?? apiVersionMin)
    return this.#version
  }

  #request(method: string, path: string, request: ApiRequest): Promise<HttpResponse> {
    const { body: bytes } = request
    const isBytes = bytes instanceof Uint8Array
    return this.#send({
      method,
      path: `${path}${formatQuery(request.query ?? {})}`,
      headers: {
        ...request.headers,
        ...(request.body === undefined || isBytes ? {} : { 'content-type': 'application/json' }),
      },
      ...(request.body === undefined ? {} : { body: isBytes ? bytes : JSON.stringify(bytes) }),
      ...defined({ body: request.stream, signal: request.signal }),
    })
  }

  /**
   * How long the responding manager had been without a leader. The value is the largest Skep-Stale
   * header of all responses, or undefined if all responses were up to date.
   */
  get staleMs(): number | undefined {
    return this.#staleMs
  }

  close(): void {
    this.#client.close()
  }

  async #send(request: Parameters<HttpClient['send']>[0]): Promise<HttpResponse> {
    try {
      return await this.#client.send(request)
    } catch (error) {
      // Report the agent as unreachable only if the error has the code `unavailable`, which marks a
      // connection error. Checking the errno would not be enough, because ENOENT can mean either a
      // missing socket or a missing file for the request body.
      if (!hasCode(error, 'unavailable')) throw error
      throw connectFailure(this.host, error.cause) ?? error
    }
  }
}

/**
 * Rejects a path with an empty object name, which would request the list of all objects instead of
 * one object.
 */
function checkName(path: string): void {
  const [, kind] = /^\/(\w+)s\/(?:\/|$)/.exec(path) ?? []
  if (kind === undefined) return
  throw new CodedError('bad-request', `invalid ${kind} name or ID: value is empty`)
}

/**
 * Encodes filters for the API's `filters` query parameter. Returns undefined if there are no
 * filters.
 */
export function formatFilters(filters: FilterValues): string | undefined {
  const names = Object.keys(filters)
  if (names.length === 0) return undefined
  const sets = names.toSorted().map((name) => {
    const values = (filters[name] ?? []).toSorted()
    return [name, Object.fromEntries(values.map((value) => [value, true]))]
  })
  return JSON.stringify(Object.fromEntries(sets))
}

function formatQuery(query: Query): string {
  const pairs = Object.entries(query).flatMap(([name, values = []]) =>
    [values].flat().map((value) => `${name}=${encodeURIComponent(value)}`),
  )
  return pairs.length === 0 ? '' : `?${pairs.join('&')}`
}

function decode<T>(text: string, path: string): RawResponse<T> {
  try {
    // The JSON is not validated, because the daemon is trusted to follow its own API and the fields
    // in api-json.ts are optional.
    return { value: JSON.parse(text) as T, text: text.trim() }
  } catch (cause) {
    throw new CodedError(
      'damaged-data',
      `the response to ${path} is not JSON: ${text.slice(0, 80)}`,
      {
        cause,
      },
    )
  }
}

/** Skep's own routes, except those that implement Docker's commands for services and stacks. */
const ownRoutes = /^\/skep\/(?!services|stacks)/

async function responseError(path: string, status: number, text: string): Promise<CodedError> {
  let message = text
  try {
    const body: unknown = JSON.parse(text)
    if (typeof body === 'object' && body !== null && 'message' in body) {
      message = String(body.message).trim()
    }
  } catch {
    // The body is not JSON, so its text is used as the message.
  }
  if (message === '') message = `request returned status ${status} with no message`
  const { explainEngine } = await import('../../core/spec/pull-faults.ts')
  const words = withOwnCommands(explainEngine(message).text)
  // Swarm has no errors about Skep's labels and routes, so no script expects its prefixes there.
  const bare = /^rpc error: code = \w+ desc = (.*)/s.exec(words)?.[1]
  const isOwn = bare !== undefined && (ownRoutes.test(path) || /\blabel skep\./.test(bare))
  return new CodedError(codeOf(status), isOwn ? bare : `${daemonPrefix}${words}`, {
    detail: { status },
  })
}

/**
 * Replaces Docker's commands in an error message with the matching `agent` commands. The daemon
 * cannot do this itself, because Docker clients look for Docker's exact text, such as `Use "docker
 * swarm init"`.
 */
function withOwnCommands(message: string): string {
  return message.replace(/"docker swarm (init|join|leave|unlock)"/g, '"agent $1"')
}

/** The prefix of the error messages that come from the daemon. */
export const daemonPrefix = 'Error response from daemon: '

const codes: Readonly<Record<number, ErrorCode>> = {
  400: 'bad-request',
  404: 'not-found',
  409: 'conflict',
  501: 'not-supported',
  503: 'unavailable',
}

function codeOf(status: number): ErrorCode {
  return codes[status] ?? (status >= 500 ? 'internal' : 'bad-request')
}

/** Returns the newest API version that both this client and the daemon support. */
function commonVersion(offered: string): string {
  return compareVersions(offered, commandVersionMax) < 0 ? offered : commandVersionMax
}

/** Reports whether the server has refused the request with HTTP status 403. */
export function isForbidden(error: unknown): error is CodedError {
  return error instanceof CodedError && error.detail['status'] === 403
}

/** An older agent passes a request that it does not know to its engine. These texts are Docker's and Podman's. */
export function isMissingRoute(error: unknown): boolean {
  if (hasCode(error, 'not-found')) return /page not found|daemon: Not Found$/.test(error.message)
  return hasCode(error, 'not-supported')
}

/** For a route that is open to all roles. An older agent reserves the routes that it does not know for administrators. */
export function isUnknownRoute(error: unknown): boolean {
  return isMissingRoute(error) || (error instanceof CodedError && isAdminRefusal(error.message))
}
