// The local container engine as the API sees it: a unix socket that speaks HTTP. Holds what is known of it
// (versions), asked once and forgotten when the engine goes or changes.
//
// By node:http, not by undici as in the executor (agent/containers/docker/docker-client.ts): undici refuses
// `Expect`, ends a connection that answers 100 Continue, and writes the headers of an upgrade itself, so that
// requests cannot pass through it as they came. The agent's own questions go the same way: the server needs
// node:http anyway, and undici would take 2 to 3 MB more on nodes without Docker, which never load it.
//
// Each request takes a connection of its own: connecting to a unix socket costs some 50 us, and a
// connection that is never shared cannot be stale after a restart of the engine.

import { type ClientRequest, type IncomingMessage, request } from 'node:http'
import type { Duplex } from 'node:stream'
import { CodedError, reasonOf } from '../../../core/base/error.ts'
import { readJson } from '../../../core/base/json.ts'
import { readBytes, type SizeLimit } from '../../../net/base/streams.ts'
import { dial } from '../../base/sockets.ts'

/** What an engine says of itself. */
export interface EngineFacts {
  readonly version: string
  readonly apiVersion: string
  readonly minApiVersion: string
  /** Its whole answer to GET /version. */
  readonly document: Readonly<Record<string, unknown>>
}

/** An answer that was read to its end. */
export interface EngineAnswer {
  readonly status: number
  readonly headers: IncomingMessage['headers']
  readonly body: string
}

export interface EngineProxyRequest {
  readonly method: string
  /** With its version and query. */
  readonly path: string
  /** Name, value, name, value. */
  readonly headers: readonly string[]
}

export interface EngineGet {
  readonly method?: 'GET' | 'HEAD' | 'POST' | 'DELETE'
  readonly path: string
  readonly headers?: Readonly<Record<string, string>>
  /** Sent as JSON. */
  readonly body?: unknown
  readonly timeoutMs: number
  readonly signal?: AbortSignal
}

/** How long a question of ours may take. A healthy engine answers within a few milliseconds. */
export const engineTimeoutMs = 5_000

/** Largest answer that we read ourselves; /info of a large engine is some 10 kB. */
const answerBytesMax = 8 * 1024 * 1024
const answerLimit: SizeLimit = {
  sizeMax: answerBytesMax,
  error: () => new CodedError('too-large', `the engine's answer is over ${answerBytesMax} bytes`),
}

/** What speaks the same API and has no socket here: the agent of another node. */
export interface RemoteEngine {
  readonly name: string
  readonly connect: (signal: AbortSignal) => Promise<Duplex>
}

export class EngineProxy {
  readonly #target: string | RemoteEngine | undefined
  #known: EngineFacts | undefined
  #asking: Promise<EngineFacts | undefined> | undefined
  /** Why the last question for them had no answer. */
  #failure: unknown

  /** The engine at that socket, or on another node; with undefined, an engine that is never there. */
  constructor(target: string | RemoteEngine | undefined) {
    this.#target = target
  }

  /** Undefined without an engine, and for one that is on another node. */
  get socketPath(): string | undefined {
    return typeof this.#target === 'string' ? this.#target : undefined
  }

  /** The error of a request that could not reach it. */
  unreachable(cause: unknown): CodedError {
    const reason = reasonOf(cause)
    const message =
      typeof this.#target === 'object'
        ? `Cannot reach the agent of ${this.#target.name}: ${reason}`
        : `Cannot reach the container engine at unix://${this.#target ?? ''}: ${reason}. Is dockerd running?`
    return new CodedError('unavailable', message, { cause })
  }

  /** What is known now, without asking. */
  known(): EngineFacts | undefined {
    return this.#known
  }

  /** Known facts, asked for if need be; undefined when the engine does not answer. */
  async facts(): Promise<EngineFacts | undefined> {
    if (this.#known !== undefined || this.#target === undefined) return this.#known
    this.#asking ??= this.#ask()
    return this.#asking
  }

  /** The same; throws unavailable, with the reason. */
  async requireFacts(): Promise<EngineFacts> {
    const facts = await this.facts()
    if (facts !== undefined) return facts
    throw this.unreachable(this.#failure ?? new Error('it names no version of its API'))
  }

  /** Forgets the facts if the engine has just named another API version than theirs. */
  noteVersion(apiVersion: string | undefined): void {
    if (apiVersion !== undefined && this.#known?.apiVersion !== apiVersion) this.#known = undefined
  }

  /** Begins a request. Throws unavailable if this node has no engine. */
  open(options: EngineProxyRequest): ClientRequest {
    const target = this.#target
    if (target === undefined) {
      throw new CodedError(
        'unavailable',
        'This node has no container engine: the agent runs containers itself and answers only for nodes, services, tasks and the cluster.',
      )
    }
    const headers = [...options.headers]
    if (typeof target === 'string') {
      const createConnection = (): Duplex => dial({ path: target, allowHalfOpen: true })
      return request({ ...options, headers, createConnection })
    }
    return request({
      ...options,
      headers,
      createConnection: (_options, done) => {
        target.connect(AbortSignal.timeout(engineTimeoutMs)).then(
          (stream) => done(null, stream),
          (error: Error) => done(error, undefined as unknown as Duplex),
        )
        return undefined
      },
    })
  }

  /** Sends a request of ours, reads the answer. Throws unavailable, timeout, too-large. */
  async get(options: EngineGet): Promise<EngineAnswer> {
    const sent = options.body === undefined ? undefined : Buffer.from(JSON.stringify(options.body))
    const about = sent && {
      'Content-Type': 'application/json',
      'Content-Length': String(sent.length),
    }
    const headers = Object.entries({ Host: 'docker', ...about, ...options.headers }).flat()
    const call = this.open({ method: options.method ?? 'GET', path: options.path, headers })
    const timeout = AbortSignal.timeout(options.timeoutMs)
    const signal = options.signal ? AbortSignal.any([timeout, options.signal]) : timeout
    const stop = (): void => void call.destroy(stopReason(timeout, options))
    signal.addEventListener('abort', stop, { once: true })
    if (signal.aborted) stop()
    try {
      const { answer, body } = await readAnswer(call, sent)
      const { statusCode: status = 0, headers } = answer
      return { status, headers, body: body.toString('utf8') }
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
      const answer = await this.get({ path: '/version', timeoutMs: engineTimeoutMs })
      this.#known = answer.status === 200 ? parseFacts(answer.body) : undefined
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

function stopReason(timeout: AbortSignal, options: EngineGet): CodedError {
  const what = `${options.method ?? 'GET'} ${options.path}`
  return timeout.aborted
    ? new CodedError(
        'timeout',
        `the container engine did not answer ${what} within ${options.timeoutMs} ms`,
      )
    : new CodedError('unavailable', `${what} was cancelled by its caller`)
}

/**
 * Sends a request and reads its answer, which has to be short, to the end. Throws too-large, and what
 * the connection has died of.
 */
export function readAnswer(
  call: ClientRequest,
  body?: Buffer,
): Promise<{ readonly answer: IncomingMessage; readonly body: Buffer }> {
  return new Promise((resolve, reject) => {
    let isBegun = false
    call.on('error', reject)
    // It may end without a word and without an error: after a 101 that nobody has asked for.
    call.on('close', () => isBegun || reject(noAnswer()))
    call.on('response', (answer) => {
      isBegun = true
      readBytes(answer, answerLimit).then((body) => resolve({ answer, body }), reject)
    })
    call.end(body)
  })
}

/** Why a request failed whose connection has ended in good order. */
export function noAnswer(): Error {
  return new Error('it closes the connection without an answer')
}

/** What an engine says of its versions goes into headers of ours. */
const versionPattern = /^[\x21-\x7e]{1,100}$/
const apiVersionPattern = /^\d{1,4}\.\d{1,4}$/

function parseFacts(body: string): EngineFacts | undefined {
  const document = parseObject(body)
  const text = (name: string, pattern: RegExp): string | undefined => {
    const value = document?.[name]
    return typeof value === 'string' && pattern.test(value) ? value : undefined
  }
  const apiVersion = text('ApiVersion', apiVersionPattern)
  if (document === undefined || apiVersion === undefined) return undefined
  return {
    version: text('Version', versionPattern) ?? 'unknown',
    apiVersion,
    minApiVersion: text('MinAPIVersion', apiVersionPattern) ?? apiVersion,
    document,
  }
}

/** A JSON object, or undefined for anything else. */
export function parseObject(text: string): Readonly<Record<string, unknown>> | undefined {
  try {
    const value = readJson(text)
    if (typeof value !== 'object' || value === null || Array.isArray(value)) return undefined
    return value as Readonly<Record<string, unknown>>
  } catch {
    return undefined
  }
}
