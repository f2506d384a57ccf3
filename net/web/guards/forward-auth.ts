// Forward authentication asks another HTTP server about each request, as Traefik's forwardAuth and
// Caddy's forward_auth do. The question is a GET request with the client's headers and no body.
//
//   asking --2xx--> discarding: the request goes to the task, and the response body is discarded
//      |--other status--> denied: the response is streamed to the client
//      '--no response--> the client gets 502, 503 or 504, and the reason is logged
//
// The client's request body waits in the exchange meanwhile, and the client is not read any further.

import type { Log } from '../../../core/base/log-record.ts'
import type { TaskProtocol } from '../../../core/object/domains/host-route.ts'
import type { AuthCall, AuthFailure, AuthSink } from '../../balance/web/outside-calls.ts'
import type { Exchange } from '../exchange.ts'
import { clientAddressOf, forwardedFields, isSecure } from '../forwarded.ts'
import type { LinkPool } from '../link-pool.ts'
import { busy } from '../local-responses.ts'
import { type Fields, type RequestHead, type ResponseHead, withoutFields } from '../message.ts'
import type { RoutedRequest, Upstream } from '../sites.ts'
import { type OutsideRequests, ServiceCall } from './auth-calls.ts'
import { type AuthServer, isWithheld } from './auth-server.ts'

export interface GuardedRequest {
  readonly exchange: Exchange
  readonly head: RequestHead
  readonly found: RoutedRequest
  /** Returns the client's pool of connections to an authentication service. */
  readonly poolFor: (upstream: Upstream, protocol: TaskProtocol) => LinkPool | undefined
  /** Forwards the request. `identity` holds the headers that the authentication server has set. */
  readonly admit: (head: RequestHead, identity?: Fields) => void
}

/**
 * The time limit for the server's response, and for each pause in the body of a denial. It exceeds
 * the 10 s for which a request waits for a task, so that a missing task is reported as such.
 */
export const authMsMax = 15_000
/** The body of a 2xx response is read so that the connection can be reused, up to this size. */
const discardedBytesMax = 64 * 1024
/** The client's response is cut off if the body of a denial, such as a login page, exceeds this size. */
const deniedBytesMax = 8 * 1024 * 1024
/** The failures of one server are logged at most this often. */
const logEveryMs = 10_000
/** A server that has not failed for this long is forgotten, because it may no longer be in use. */
const forgetMs = 60_000

interface AuthenticatorOptions {
  readonly outside: Pick<OutsideRequests, 'send'>
  readonly nowMs: () => number
  readonly log: Log
}

/** Runs the forward authentication of all requests in the web proxy. */
export class ForwardAuthenticator {
  readonly #options: AuthenticatorOptions
  readonly #checks = new Set<Check>()
  /** The last logged failure of each server, and whether the server has responded since. */
  readonly #failures = new Map<string, { readonly atMs: number; isOver: boolean }>()

  constructor(options: AuthenticatorOptions) {
    this.#options = options
  }

  /** Asks the server, and then either answers the request or calls its `admit`. */
  check(server: AuthServer, request: GuardedRequest): void {
    const { outside, nowMs } = this.#options
    const { url, serviceName } = server
    const upstream = request.found.route.guards?.authUpstream
    const { exchange } = request
    const name = serviceName ?? url?.host ?? exchange.serviceName
    const fail = ({ status, reason }: AuthFailure): void => {
      this.#logFailure(name, reason)
      const text = 'the authentication server of this site is not available'
      if (status !== 502 && status !== 504) exchange.answer({ status: 503, text })
      else exchange.answer({ status, text, reason: `the authentication server failed: ${reason}` })
    }
    if (url === undefined) return fail({ status: 503, reason: 'its URL is invalid' })
    if (serviceName !== undefined && upstream === undefined)
      return fail({ status: 503, reason: 'no service has this name' })
    const pool = upstream && request.poolFor(upstream, url.protocol === 'https:' ? 'https' : 'http')
    if (upstream !== undefined && pool === undefined) return exchange.answer(busy)
    const fields = questionFields(request)
    const onResponse = (): void => this.#logRecovery(name)
    const check = new Check({ server, request, fail, onResponse, nowMs, checks: this.#checks })
    if (pool === undefined) check.call = outside.send({ url: url.href, fields }, check)
    else {
      const call = new ServiceCall({ url, fields }, pool, check)
      check.call = call
      if (!call.start()) exchange.answer(busy)
    }
  }

  /** Enforces the time limits. It is called once a second. */
  expire(nowMs: number): void {
    for (const [server, { atMs }] of this.#failures)
      if (nowMs - atMs >= forgetMs) this.#failures.delete(server)
    for (const check of this.#checks) {
      if (nowMs - check.activeAtMs < authMsMax) continue
      check.fail({ status: 504, reason: `it did not respond within ${authMsMax / 1_000} seconds` })
    }
  }

  #logFailure(server: string, why: string): void {
    const nowMs = this.#options.nowMs()
    const last = this.#failures.get(server)
    if (last !== undefined && nowMs - last.atMs < logEveryMs) return
    this.#failures.set(server, { atMs: nowMs, isOver: false })
    this.#options.log('error', 'hosts.authentication-failed', { reason: `${server}: ${why}` })
  }

  #logRecovery(server: string): void {
    const failure = this.#failures.get(server)
    if (failure === undefined || failure.isOver) return
    failure.isOver = true
    if ([...this.#failures.values()].every(({ isOver }) => isOver))
      this.#options.log('info', 'hosts.authentication-recovered')
  }
}

/**
 * Returns the headers of the question. The server decides by the headers that describe the request,
 * so even a trusted load balancer cannot set them. It may have passed them on from its client.
 */
function questionFields({ head, found }: GuardedRequest): Fields {
  const { origin, route, target, unstripped = target } = found
  const address = clientAddressOf(head, origin, route.upstream.proxies) ?? 'unknown'
  const fields = withoutFields(head.fields, isWithheld)
  const scheme = isSecure(head, origin) ? 'https' : 'http'
  return [
    ...forwardedFields({ ...head, fields }, { address, scheme, isTrusted: false }, undefined),
    ...['X-Forwarded-Method', head.method, 'X-Forwarded-Uri', unstripped],
  ]
}

type CheckState = 'asking' | 'discarding' | 'denied' | 'over'

interface CheckOptions extends Pick<AuthenticatorOptions, 'nowMs'> {
  readonly server: AuthServer
  readonly request: GuardedRequest
  readonly fail: (failure: AuthFailure) => void
  readonly onResponse: () => void
  /** The checks in progress. A check adds and removes itself. */
  readonly checks: Set<Check>
}

/** The authentication of one request. */
class Check implements AuthSink {
  call: AuthCall | undefined
  activeAtMs: number
  readonly #options: CheckOptions
  #state: CheckState = 'asking'
  #bodyBytes = 0

  constructor(options: CheckOptions) {
    this.#options = options
    this.activeAtMs = options.nowMs()
    options.checks.add(this)
    options.request.exchange.check = this
  }

  head(head: ResponseHead): void {
    if (this.#state !== 'asking' || head.status < 200) return
    const { server, request, onResponse } = this.#options
    onResponse()
    if (head.status >= 300 && request.head.method !== 'HEAD') {
      this.#state = 'denied'
      return request.exchange.onHead(head)
    }
    this.#state = 'discarding'
    request.exchange.check = undefined
    if (head.status >= 300) {
      request.exchange.onHead({ ...head, length: 0 })
      return request.exchange.onEnd(undefined)
    }
    const identity = withoutFields(head.fields, (name) => !server.copied.has(name))
    request.admit(request.head, identity)
  }

  data(bytes: Uint8Array): boolean {
    this.#bodyBytes += bytes.length
    const isDenial = this.#state === 'denied'
    if (this.#bodyBytes > (isDenial ? deniedBytesMax : discardedBytesMax))
      this.fail({ status: 502, reason: 'its response is too large' })
    if (this.#state !== 'denied') return true
    this.activeAtMs = this.#options.nowMs()
    return this.#options.request.exchange.onData(bytes)
  }

  end(): void {
    if (this.#finish() === 'denied') this.#options.request.exchange.onEnd(undefined)
  }

  fail(failure: AuthFailure): void {
    const state = this.#finish()
    this.call?.abort()
    if (state === 'asking') this.#options.fail(failure)
    else if (state === 'denied') {
      const reason = `the authentication server failed: ${failure.reason}`
      this.#options.request.exchange.onBreak(reason, false)
    }
  }

  /** The client has room for more of the denial. */
  resume(): void {
    this.call?.resume()
  }

  /** The request is over, for example because the client has disconnected. */
  abort(): void {
    if (this.#finish() !== 'over') this.call?.abort()
  }

  /** Ends the check, and returns its previous state. */
  #finish(): CheckState {
    const state = this.#state
    this.#state = 'over'
    this.#options.checks.delete(this)
    this.#options.request.exchange.check = undefined
    return state
  }
}
