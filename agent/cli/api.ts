// The Docker Engine API as the commands use it: a path, a query, JSON both ways. A daemon's error becomes
// a CodedError with docker's words, except that it names our own commands.
//
// The API version is negotiated once: by /_ping, as docker does, or, where a command begins with a GET, by the
// answer to that, which saves a round trip. A request without a version in its path gets the newest one that
// the daemon has; if that is newer than ours, it is sent again with ours.

import { defined } from '../../core/base/defined.ts'
import { CodedError, type ErrorCode, hasCode } from '../../core/base/error.ts'
import { readText } from '../../net/base/streams.ts'
import { apiVersionMin, commandVersionMax, compareVersions } from '../base/api-version.ts'
import type { Conversation } from './client/http-upgrade.ts'
import { HttpClient, type HttpResponse, type HttpTarget } from './client/unix-http.ts'
import { connectFailure, parseHost } from './daemon-host.ts'

/** Names and values behind a `?`; a value left out is not sent. */
export type Query = Readonly<Record<string, string | undefined>>

/** Values of filters by name. */
export type FilterValues = Readonly<Record<string, readonly string[]>>

/** What a request has besides its method and path. */
export interface ApiRequest {
  readonly query?: Query
  /** Bytes go as they are, anything else as JSON. */
  readonly body?: unknown
  /** Sent as it is, in place of a body. */
  readonly stream?: AsyncIterable<Uint8Array>
  readonly headers?: Readonly<Record<string, string>>
  readonly signal?: AbortSignal
}

/** An answer as text and as its parsed value. */
export interface RawAnswer<T> {
  readonly value: T
  readonly text: string
}

/** A connection to one daemon. `close` it when the command ends. */
export class ApiClient {
  readonly host: string
  readonly #client: HttpClient
  #version: string | undefined
  #nodeId: string | undefined
  #staleMs: number | undefined

  /** Throws invalid-argument for a host that is neither unix://, tcp:// nor ssh://. */
  constructor(host: string, target: HttpTarget = parseHost(host)) {
    this.host = host
    this.#client = new HttpClient(target)
  }

  /** The version that both sides speak. */
  async version(): Promise<string> {
    if (this.#version !== undefined) return this.#version
    let answer = await this.#send({ method: 'HEAD', path: '/_ping' })
    await readText(answer.body)
    if (answer.status !== 200) {
      answer = await this.#send({ method: 'GET', path: '/_ping' })
      await readText(answer.body)
    }
    this.#nodeId = answer.headers['skep-node']
    const known = answer.headers['api-version'] ?? apiVersionMin
    this.#version = compareVersions(known, commandVersionMax) < 0 ? known : commandVersionMax
    return this.#version
  }

  /** The id of the node that answers; undefined where the daemon is Docker's, or in no swarm. */
  async nodeId(): Promise<string | undefined> {
    await this.version()
    return this.#nodeId
  }

  async get<T>(path: string, request: ApiRequest = {}): Promise<T> {
    return (await this.getRaw<T>(path, request)).value
  }

  /** As `get`, with the text that the daemon sent. */
  async getRaw<T>(path: string, request: ApiRequest = {}): Promise<RawAnswer<T>> {
    const answer = await this.stream('GET', path, request)
    return decode<T>(await readText(answer.body), path)
  }

  /** Sends a body as JSON; an answer without a body is undefined. */
  post<T>(path: string, request: ApiRequest = {}): Promise<T> {
    return this.#change<T>('POST', path, request)
  }

  /** Upgrades a request to a stream of raw bytes in both directions. Throws the daemon's refusal. */
  async upgrade(path: string, body?: unknown): Promise<Conversation> {
    const target = parseHost(this.host)
    const request = { path: `/v${await this.version()}${path}`, body }
    const { openConversation } = await import('./client/http-upgrade.ts')
    const answer = await openConversation(target, request)
    if ('socket' in answer) return answer
    throw await refusal(answer.status, answer.text.trim())
  }

  delete<T>(path: string, request: ApiRequest = {}): Promise<T> {
    return this.#change<T>('DELETE', path, request)
  }

  async #change<T>(method: string, path: string, request: ApiRequest): Promise<T> {
    const answer = await this.stream(method, path, request)
    const text = await readText(answer.body)
    return text.trim() === '' ? (undefined as T) : decode<T>(text, path).value
  }

  /** The answer with its body unread. Throws the daemon's error when the status is 400 or more. */
  async stream(method: string, path: string, request: ApiRequest = {}): Promise<HttpResponse> {
    checkName(path)
    const answer =
      (await this.#firstAnswer(method, path, request)) ??
      (await this.#ask(method, `/v${await this.version()}${path}`, request))
    const stale = Number(answer.headers['skep-stale'] ?? Number.NaN)
    if (!Number.isNaN(stale)) this.#staleMs = Math.max(this.#staleMs ?? 0, stale)
    if (answer.status >= 400) throw await daemonError(answer)
    return answer
  }

  /** The answer to a command's first request, if a version need not be known to ask it. */
  async #firstAnswer(
    method: string,
    path: string,
    request: ApiRequest,
  ): Promise<HttpResponse | undefined> {
    if (this.#version !== undefined || method !== 'GET') return undefined
    const answer = await this.#ask(method, path, request)
    const { 'api-version': version, 'skep-version': agent, 'skep-node': node } = answer.headers
    if (version === undefined || compareVersions(version, commandVersionMax) > 0) {
      answer.leave()
      return undefined
    }
    // What the agent passes through has the version of the engine behind it, which is not its own.
    if (agent !== undefined) {
      this.#version = version
      this.#nodeId = node
    }
    return answer
  }

  #ask(method: string, path: string, request: ApiRequest): Promise<HttpResponse> {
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
   * How long ago the leader last answered, when an answer came from a manager without one: the most
   * of all answers, as its header Skep-Stale says. Undefined when all answers were up to date.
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
      // What was to be sent may have failed by the same errno: a file that is not there.
      if (!hasCode(error, 'unavailable')) throw error
      throw connectFailure(this.host, error.cause) ?? error
    }
  }
}

/** An empty name would ask for the list of all objects instead of for one. */
function checkName(path: string): void {
  const [, kind] = /^\/(\w+)s\/(?:\/|$)/.exec(path) ?? []
  if (kind === undefined) return
  throw new CodedError('bad-request', `invalid ${kind} name or ID: value is empty`)
}

/** Filters as the API wants them in a query; undefined when there are none. */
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
  const pairs = Object.entries(query).filter(([, value]) => value !== undefined)
  if (pairs.length === 0) return ''
  return `?${pairs.map(([name, value]) => `${name}=${encodeURIComponent(value ?? '')}`).join('&')}`
}

function decode<T>(text: string, path: string): RawAnswer<T> {
  try {
    // A daemon is trusted to speak its own API: every field of the shapes in api-json.ts is optional.
    return { value: JSON.parse(text) as T, text: text.trim() }
  } catch (cause) {
    throw new CodedError(
      'damaged-data',
      `the answer to ${path} is not JSON: ${text.slice(0, 80)}`,
      {
        cause,
      },
    )
  }
}

async function daemonError(answer: HttpResponse): Promise<CodedError> {
  return refusal(answer.status, (await readText(answer.body)).trim())
}

async function refusal(status: number, text: string): Promise<CodedError> {
  let message = text
  try {
    const body: unknown = JSON.parse(text)
    if (typeof body === 'object' && body !== null && 'message' in body) {
      message = String(body.message).trim()
    }
  } catch {
    // Not JSON: the text itself is the best that is known.
  }
  if (message === '') message = `request returned status ${status} with no message`
  const { explainEngine } = await import('../../core/spec/pull-faults.ts')
  const words = withOwnCommands(explainEngine(message).text)
  return new CodedError(codeOf(status), `${daemonPrefix}${words}`, { detail: { status } })
}

/**
 * A daemon advises in Docker's words, which its clients look for: `Use "docker swarm init"`. Whoever typed
 * `agent` is told `Use "agent init"`.
 */
function withOwnCommands(message: string): string {
  return message.replace(/"docker swarm (init|join|leave|unlock)"/g, '"agent $1"')
}

/** How errors begin that the daemon has answered with. */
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
