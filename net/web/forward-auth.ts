// Forward authentication asks another HTTP server about each request, as Traefik's forwardAuth and
// Caddy's forward_auth do. The question is a GET request with the client's headers and no body.
//
//   asking --2xx--> discarding: the request goes to the task, and the response body is discarded
//      |--other status--> denied: the response is streamed to the client
//      '--no response--> the client gets 502, 503 or 504, and the reason is logged
//
// The client's request body waits in the exchange meanwhile, and the client is not read any further.

import type { Log } from '../../core/base/log-record.ts'
import type { ForwardAuth, TaskProtocol } from '../../core/object/host-route.ts'
import { serviceInAuthUrl } from '../../core/object/labels/auth-url.ts'
import type { AuthCall, AuthFailure, AuthSink } from '../balance/web/outside-calls.ts'
import { type OutsideRequests, ServiceCall } from './auth-calls.ts'
import { clientAddressOf, forwardedFields, isForwardingHeader, isSecure } from './forwarded.ts'
import type { GuardedRequest } from './guards.ts'
import type { LinkPool } from './link-pool.ts'
import { busy } from './local-responses.ts'
import { type Fields, type ResponseHead, withoutFields } from './message.ts'
import type { Upstream } from './sites.ts'

export interface AuthServer {
  /** Undefined if the URL is invalid. */
  readonly url: URL | undefined
  /** The service name in the URL. It is undefined for a server outside the cluster. */
  readonly serviceName: string | undefined
  /** Undefined for a server outside the cluster, and for a service that does not exist. */
  readonly upstream: Upstream | undefined
  /** The lower-case names of the headers that are copied from the response to the request. */
  readonly copied: ReadonlySet<string>
  /** Reports whether a task could mistake a client's header for one of the copied headers. */
  readonly isReserved: (name: string) => boolean
  readonly isForgedTrailer: (name: string) => boolean
}

export type PoolSource = (upstream: Upstream, protocol: TaskProtocol) => LinkPool | undefined

/**
 * The time limit for the server's response, and for each pause in the body of a denial. It exceeds
 * the 10 s for which a request waits for a task, so that a missing task is reported as such.
 */
export const authMsMax = 15_000
/** The body of a 2xx response is read so that the connection can be reused, up to this size. */
const discardedBytesMax = 64 * 1024
/** The failures of one server are logged at most this often. */
const logEveryMs = 10_000

/** These headers describe one connection or one body, so they are never copied. */
const framing = /^(?:host|te|upgrade|connection|expect|content-length|transfer-encoding)$/
/** Authelia and authentik prefer these headers of nginx to X-Forwarded-Uri and -Method. */
const original = /^x-original-(?:url|uri|method|host)$/

export function authServerOf(auth: ForwardAuth, upstream: Upstream | undefined): AuthServer {
  const copied = auth.copiedHeaders.filter((name) => !framing.test(name))
  const reserved = new Set(copied.map(plainName))
  const isReserved = (name: string): boolean => reserved.has(plainName(name))
  return {
    url: URL.parse(auth.url) ?? undefined,
    serviceName: serviceInAuthUrl(auth.url)?.name,
    upstream,
    copied: new Set(copied),
    isReserved,
    isForgedTrailer: (name) => isForwardingHeader(name) || isReserved(name),
  }
}

/** Replaces the client's copies of the listed headers with those of the authentication server. */
export function withIdentity(
  fields: Fields,
  identity: Fields,
  server: AuthServer | undefined,
): Fields {
  const kept = withoutFields(fields, (name) => server?.isReserved(name) === true)
  return [...kept, ...identity]
}

/** CGI and similar interfaces cannot tell Remote_User from Remote-User. */
function plainName(name: string): string {
  return name.toLowerCase().replaceAll(/[^a-z\d]/g, '-')
}

interface AuthenticatorOptions {
  readonly outside: Pick<OutsideRequests, 'send'>
  readonly nowMs: () => number
  readonly log: Log
}

/** Runs the forward authentication of all requests in the web thread. */
export class ForwardAuthenticator {
  readonly #options: AuthenticatorOptions
  readonly #checks = new Set<Check>()
  /** The time of the last logged failure of each server. */
  readonly #loggedAtMs = new Map<string, number>()

  constructor(options: AuthenticatorOptions) {
    this.#options = options
  }

  /** Asks the server, and then either answers the request or calls its `admit`. */
  check(server: AuthServer, request: GuardedRequest): void {
    const { outside, nowMs } = this.#options
    const { url, upstream, serviceName } = server
    const { exchange } = request
    const fail = ({ status, reason }: AuthFailure): void => {
      this.#logFailure(serviceName ?? url?.host ?? exchange.serviceName, reason)
      exchange.answer({ status, text: 'the authentication server of this site is not available' })
    }
    if (url === undefined) return fail({ status: 503, reason: 'its URL is invalid' })
    if (serviceName !== undefined && upstream === undefined)
      return fail({ status: 503, reason: 'no service has this name' })
    const pool = upstream && request.poolFor(upstream, url.protocol === 'https:' ? 'https' : 'http')
    if (upstream !== undefined && pool === undefined) return exchange.answer(busy)
    const fields = questionFields(request)
    const check = new Check({ server, request, fail, nowMs, checks: this.#checks })
    if (pool === undefined) check.call = outside.send({ url: url.href, fields }, check)
    else {
      const call = new ServiceCall({ url, fields }, pool, check)
      check.call = call
      if (!call.start()) exchange.answer(busy)
    }
  }

  /** Enforces the time limit. It is called once a second. */
  expire(nowMs: number): void {
    for (const check of this.#checks) {
      if (nowMs - check.activeAtMs < authMsMax) continue
      check.fail({ status: 504, reason: `it did not respond within ${authMsMax / 1_000} seconds` })
    }
  }

  #logFailure(server: string, why: string): void {
    const nowMs = this.#options.nowMs()
    for (const [each, atMs] of this.#loggedAtMs)
      if (nowMs - atMs >= logEveryMs) this.#loggedAtMs.delete(each)
    if (this.#loggedAtMs.has(server)) return
    this.#loggedAtMs.set(server, nowMs)
    this.#options.log('error', 'hosts.authentication-failed', { reason: `${server}: ${why}` })
  }
}

/**
 * Returns the headers of the question. The server decides by the headers that describe the request,
 * so even a trusted load balancer cannot set them. It may have passed them on from its client.
 */
function questionFields({ head, found }: GuardedRequest): Fields {
  const { origin, route, target, unstripped = target } = found
  const address = clientAddressOf(head, origin, route.upstream.proxies) ?? 'unknown'
  const fields = withoutFields(
    head.fields,
    (name) => framing.test(name) || original.test(plainName(name)),
  )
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
  /** The checks in progress. A check adds and removes itself. */
  readonly checks: Set<Check>
}

/** The authentication of one request. */
class Check implements AuthSink {
  call: AuthCall | undefined
  activeAtMs: number
  readonly #options: CheckOptions
  #state: CheckState = 'asking'
  #discardedBytes = 0

  constructor(options: CheckOptions) {
    this.#options = options
    this.activeAtMs = options.nowMs()
    options.checks.add(this)
    options.request.exchange.check = this
  }

  head(head: ResponseHead): void {
    if (this.#state !== 'asking' || head.status < 200) return
    const { server, request } = this.#options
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
    if (this.#state === 'denied') {
      this.activeAtMs = this.#options.nowMs()
      return this.#options.request.exchange.onData(bytes)
    }
    this.#discardedBytes += bytes.length
    if (this.#discardedBytes > discardedBytesMax) this.abort()
    return true
  }

  end(): void {
    if (this.#finish() === 'denied') this.#options.request.exchange.onEnd(undefined)
  }

  fail(failure: AuthFailure): void {
    const state = this.#finish()
    this.call?.abort()
    if (state === 'asking') this.#options.fail(failure)
    else if (state === 'denied') this.#options.request.exchange.onBreak(false)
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
