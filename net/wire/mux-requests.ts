// Tracks the outgoing and incoming requests of one multiplexer.
//
//   outgoing   request --> reply | failure | cancel (on timeout or abort)
//   incoming   request --> handler --> reply | failure
//
// The handler's signal aborts when the peer cancels the request or the connection closes.

import { assert } from '../../core/base/assert.ts'
import { CodedError } from '../../core/base/error.ts'
import type { Timers } from '../base/clock.ts'
import { decode, decodeLimits, encode } from './codec.ts'
import type { MessageParts } from './message-parts.ts'
import { decodeEnvelope, decodeError, encodeEnvelope, encodeError, type Hello } from './messages.ts'
import { canceledError, limitReached, protocolError } from './mux-errors.ts'
import type { MuxSender } from './mux-sender.ts'

export interface MuxRequestsOptions {
  readonly sender: MuxSender
  readonly parts: MessageParts
  readonly timers: Timers
  /** The maximum number of concurrent requests from the peer. */
  readonly requestsMax: number
  /** Returns the limits that the peer has announced. */
  readonly peersLimits: () => Pick<Hello, 'requestsMax' | 'messageBytesMax'>
  readonly takeId: () => number
  readonly onRequest: (kind: string, body: unknown, served: RequestContext) => unknown
  readonly onFault: (error: unknown) => void
  /** Called when a request has finished. */
  readonly onSettled: () => void
}

export interface MuxRequestOptions {
  readonly timeoutMs: number
  readonly signal?: AbortSignal | undefined
}

/**
 * The context of an incoming request. Its signal is created lazily, and aborts when the reply is no
 * longer wanted.
 */
export type RequestContext = Pick<AbortController, 'signal'>

/** An outgoing request that awaits its reply. */
interface OwnRequest {
  readonly resolve: (value: unknown) => void
  readonly reject: (error: CodedError) => void
  /** Cancels the request's timer and removes its abort listener. */
  readonly release: () => void
}

/** The maximum timeout of a request, which is one day. */
const timeoutMsMax = 86_400_000

export class MuxRequests {
  readonly #options: MuxRequestsOptions
  readonly #own = new Map<number, OwnRequest>()
  /** The incoming requests that are being handled. */
  readonly #served = new Map<number, AbortController>()

  constructor(options: MuxRequestsOptions) {
    this.#options = options
  }

  /** The number of open requests in both directions. */
  get size(): number {
    return this.#own.size + this.#served.size
  }

  isOwn(id: number): boolean {
    return this.#own.has(id)
  }

  isServed(id: number): boolean {
    return this.#served.has(id)
  }

  request(kind: string, body: unknown, options: MuxRequestOptions): Promise<unknown> {
    const { timeoutMs, signal } = options
    const { sender, timers, peersLimits, takeId } = this.#options
    assert(timeoutMs > 0 && timeoutMs <= timeoutMsMax, 'a request has a deadline within a day')
    return new Promise((resolve, reject) => {
      if (signal?.aborted === true) throw canceledError(kind)
      if (this.#own.size >= peersLimits().requestsMax)
        throw limitReached('requests', this.#own.size)
      const bytes = this.#fit(kind, encodeEnvelope(kind, body, Math.ceil(timeoutMs)))
      const id = takeId()
      const cancelTimer = timers.after(timeoutMs, () => {
        const text = `no response to ${kind} within ${Math.round(timeoutMs) / 1_000} s`
        this.#cancel(id, new CodedError('timeout', text))
      })
      const abort = (): void => this.#cancel(id, canceledError(kind))
      signal?.addEventListener('abort', abort, { once: true })
      const release = (): void => {
        cancelTimer()
        signal?.removeEventListener('abort', abort)
      }
      this.#own.set(id, { resolve, reject, release })
      sender.post('request', id, bytes)
    })
  }

  /** Resolves a request with its complete reply. Throws `bad-request` if the reply is malformed. */
  replied(id: number, bytes: Uint8Array): void {
    // The reply is decoded before the request is removed from the pending requests. A decoding
    // error closes the connection, and only requests that are still pending are then rejected.
    const value = decode(bytes)
    this.#settle(id)?.resolve(value)
  }

  failed(id: number, payload: Uint8Array): void {
    this.#options.parts.delete(id)
    const error = decodeError(payload)
    this.#settle(id)?.reject(error)
  }

  /** Handles the peer's cancellation of a request. */
  cancelled(id: number): void {
    const { parts, sender } = this.#options
    parts.delete(id)
    sender.withdraw(id)
    this.#served.get(id)?.abort(canceledError('the request from the peer'))
    this.#served.delete(id)
    this.#options.onSettled()
  }

  /**
   * Handles an incoming request. Throws `bad-request` if the request is malformed, or if the peer
   * is far above the request limit.
   */
  serve(id: number, bytes: Uint8Array): void {
    const { kind, body, timeoutMs } = decodeEnvelope(bytes, decodeLimits)
    const { requestsMax, sender, timers } = this.#options
    // Unsent replies count toward the limit. Otherwise they could accumulate without bound if the
    // peer never reads from the connection.
    if (this.#served.size + sender.waitingCount >= requestsMax * 2) {
      throw protocolError('has too many open requests')
    }
    if (this.#served.size >= requestsMax) {
      sender.post('failure', id, encodeError(limitReached('requests', requestsMax)))
      return
    }
    const controller = new AbortController()
    this.#served.set(id, controller)
    const answer = this.#callHandler(kind, body, controller)
    if (!(answer instanceof Promise)) {
      if (this.#served.get(id) === controller) this.#reply(id, kind, answer)
      this.#served.delete(id)
      this.#options.onSettled()
      return
    }
    // The peer normally cancels a request that times out. This timer covers a peer that has
    // disappeared.
    const ms = timeoutMs === 0 ? timeoutMsMax : Math.min(timeoutMs, timeoutMsMax)
    let isLate = false
    const cancelTimer = timers.after(ms, () => {
      isLate = true
      controller.abort(canceledError(kind))
    })
    const isWanted = (): boolean => !isLate && this.#served.get(id) === controller
    const end = (): void => {
      cancelTimer()
      if (this.#served.get(id) === controller) this.#served.delete(id)
      this.#options.onSettled()
    }
    answer.then(
      (value) => {
        if (isWanted()) this.#reply(id, kind, value)
        end()
      },
      (error: unknown) => {
        const failure = this.#failureOf(kind, error)
        if (isWanted()) sender.post('failure', id, failure)
        end()
      },
    )
  }

  /**
   * Rejects the outgoing requests and aborts the incoming requests after the connection has closed.
   */
  close(error: CodedError): void {
    for (const id of [...this.#own.keys()]) this.#settle(id)?.reject(error)
    for (const controller of this.#served.values()) controller.abort(error)
    this.#served.clear()
  }

  #callHandler(kind: string, body: unknown, served: RequestContext): unknown {
    try {
      return this.#options.onRequest(kind, body, served)
    } catch (error) {
      return Promise.reject(error)
    }
  }

  #reply(id: number, kind: string, value: unknown): void {
    const { sender } = this.#options
    try {
      sender.post('reply', id, this.#fit(kind, encode(value ?? null)))
    } catch (error) {
      sender.post('failure', id, this.#failureOf(kind, error))
    }
  }

  #failureOf(kind: string, error: unknown): Uint8Array {
    if (error instanceof CodedError) return encodeError(error)
    this.#options.onFault(error)
    return encodeError(
      new CodedError('internal', `${kind} failed on the remote node because of a bug`),
    )
  }

  #cancel(id: number, error: CodedError): void {
    const request = this.#settle(id)
    if (request === undefined) return
    const { parts, sender } = this.#options
    const hasLeft = !sender.withdraw(id)
    parts.delete(id)
    if (hasLeft) sender.push('cancel', id)
    request.reject(error)
  }

  #settle(id: number): OwnRequest | undefined {
    const request = this.#own.get(id)
    this.#own.delete(id)
    request?.release()
    if (request !== undefined) queueMicrotask(() => this.#options.onSettled())
    return request
  }

  #fit(kind: string, bytes: Uint8Array): Uint8Array {
    const { messageBytesMax } = this.#options.peersLimits()
    if (bytes.length <= messageBytesMax) return bytes
    throw new CodedError(
      'too-large',
      `message ${kind} has ${bytes.length} bytes, but the peer accepts at most ${messageBytesMax}`,
    )
  }
}
