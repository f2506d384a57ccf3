// Handles a client connection that the web proxy has decided to serve, and routes each of its
// requests:
//
//   host name --> certificate check --> ACME challenge? --> path --> guards (guards.ts) --> task

import { parseIp } from '../../core/base/address.ts'
import type { TaskProtocol } from '../../core/object/domains/host-route.ts'
import type { Descriptors } from '../balance/descriptors.ts'
import type { ClientPair } from '../balance/listen.ts'
import type { ProxiedPair } from '../balance/proxy-protocol.ts'
import type { Scheme } from '../balance/web/web-messages.ts'
import type { AccessLog } from './access-log.ts'
import type { ClientConnection } from './connection.ts'
import { Exchange, type ExchangeHost } from './exchange.ts'
import { fixResponseHeaders, withFixedHeaders } from './fixed-headers.ts'
import { clientAddressOf, forwardedFields, isSecure, type Origin } from './forwarded.ts'
import { withIdentity } from './guards/auth-server.ts'
import { type GuardHost, guardRequest, redirectOf } from './guards/guards.ts'
import { GzipResponse } from './gzip.ts'
import { HeadBudget } from './head-budget.ts'
import { serveHttp1 } from './http1/client-connection.ts'
import { serveHttp2 } from './http2/client-connection.ts'
import { LinkPool } from './link-pool.ts'
import type { LocalResponse } from './local-responses.ts'
import {
  type Fields,
  headMsMax,
  type RequestHead,
  type ResponseSink,
  type Send,
} from './message.ts'
import {
  findRoute,
  type Guards,
  isAmong,
  nameOf,
  type RoutedRequest,
  type Site,
  type Sites,
  type Upstream,
} from './sites.ts'
import { SocketStream } from './socket-stream.ts'
import { StickySession } from './sticky-session.ts'
import type { StreamTools } from './stream-tools.ts'
import type { TaskLinks } from './task-links.ts'
import type { TlsSession } from './tls-session.ts'

/** The functions and state of the web proxy that a client connection uses. */
export interface ClientHost extends ExchangeHost, GuardHost {
  readonly tools: StreamTools
  readonly links: TaskLinks
  readonly descriptors: Descriptors
  /** Reports whether the client with this address may exceed the descriptor budget. */
  readonly mayBorrow: (address: string) => boolean
  readonly sites: () => Sites
  /**
   * Reports whether a service also publishes the web proxy's port (80 or 443). If a client requests
   * a host name that the proxy does not know, the client is passed to that service.
   */
  readonly isShared: (scheme: Scheme, pair: ClientPair) => boolean
  readonly budget: HeadBudget
  readonly accessLog: AccessLog
  /**
   * The number of open connections from each client address to each upstream service. Only
   * upstreams that have a connection limit are counted.
   */
  readonly connectionCounts: Map<string, number>
}

export interface Arrival {
  readonly fd: number
  readonly scheme: Scheme
  /** The source and destination of the TCP connection. */
  readonly pair: ProxiedPair
  /** The addresses from the connection's PROXY header, if it had one. */
  readonly proxied: ProxiedPair | undefined
  readonly atMs: number
  readonly onClosed: () => void
}

/**
 * The client's address as one upstream service sees it. The address can differ between upstreams,
 * because each upstream trusts its own list of load balancers.
 */
interface ClientIdentity {
  readonly upstream: Upstream
  readonly origin: Origin
  readonly pair: ProxiedPair
}

interface FoundRoute extends RoutedRequest {
  readonly visit: ClientIdentity
}

const challengePath = /^\/\.well-known\/acme-challenge\/([\w-]{1,256})$/
/**
 * The client connection's idle timeout is this much longer than the task's. The task therefore
 * times out first, and the client can still be sent an error response.
 */
const graceMs = 2_000
/**
 * The maximum number of pools of task connections that one client connection can have. There is a
 * pool for each combination of upstream service and TLS server name.
 */
const poolsMax = 256
/** A client connection can borrow descriptors only while it has fewer links than this. */
const borrowingLinksMax = 8

export class WebClient {
  readonly stream: SocketStream
  readonly #host: ClientHost
  readonly #arrival: Arrival
  readonly #budget: HeadBudget
  readonly #pools = new Map<string, LinkPool>()
  /** The keys of `connectionCounts` under which this connection is counted. */
  #counted: Set<string> | undefined
  #connection: ClientConnection | undefined
  /** The name of the website whose TLS certificate was presented to this client. */
  #shownName = ''
  #isHttp2 = false
  #hasRequested = false
  #isWindingDown = false
  #idleMsMax: number
  #linkCount = 0
  // The result of the last lookup is cached, because most clients repeatedly request the same host
  // name and service.
  #last: { authority: string; sites: Sites; name: string; site: Site | LocalResponse } | undefined
  #visit: ClientIdentity | undefined

  constructor(host: ClientHost, arrival: Arrival, idleMsMax: number) {
    this.#host = host
    this.#arrival = arrival
    this.#budget = new HeadBudget(host.budget)
    this.#idleMsMax = idleMsMax
    this.stream = new SocketStream({
      tools: host.tools,
      fd: arrival.fd,
      peer: 'client',
      onSecure: () => this.startHttp(this.stream.tls?.isHttp2 === true),
      onClosed: () => this.#onClosed(),
    })
  }

  /** True if no request is in progress. */
  get isIdle(): boolean {
    return this.#connection?.isIdle ?? true
  }

  /** Starts TLS with a session that presents this site's certificate. */
  secure(session: TlsSession, site: Site): void {
    this.#shownName = site.name
    this.stream.secure(session)
  }

  startHttp(isHttp2: boolean): void {
    this.#isHttp2 = isHttp2
    this.#connection = (isHttp2 ? serveHttp2 : serveHttp1)(this.stream, this.#send)
  }

  retire(): void {
    if (this.#connection === undefined) this.stream.close()
    else this.#connection.retire()
  }

  /** Closes the connection after the next response. A quiet connection gets no further request. */
  windDown(isQuiet: boolean): void {
    this.#isWindingDown = true
    if (this.#hasRequested && isQuiet) this.retire()
  }

  /** Enforces the timeouts. It is called once a second. */
  expire(nowMs: number): void {
    const { stream } = this
    const connection = this.#connection
    stream.expire(nowMs)
    if (stream.isClosed) return
    connection?.expire(nowMs)
    const silentMs = nowMs - stream.activeAtMs
    if (connection?.isIdle === true && silentMs >= this.#idleMsMax) connection.retire()
    const isLate = connection === undefined && nowMs - this.#arrival.atMs >= headMsMax
    if (isLate || nowMs - stream.activeAtMs >= this.#idleMsMax + graceMs + this.#heldMs)
      stream.fail()
  }

  /**
   * The extra idle time that the client is allowed while a connection to a task is being opened or
   * used. That connection has its own timeouts.
   */
  get #heldMs(): number {
    return this.#linkCount > 0 ? headMsMax : 0
  }

  readonly #send: Send = (head, response) => {
    this.#hasRequested = true
    if (this.#isWindingDown) this.#host.soon(this.retire.bind(this))
    const found = this.#route(head)
    if ('status' in found || found.route.isLogged !== true)
      return this.#start(head, response, found)
    const { key, proxies } = found.route.upstream
    const clientAddress = clientAddressOf(head, found.origin, proxies) ?? found.origin.address
    const request = { upstream: key, clientAddress, isHttp2: this.#isHttp2, head }
    const entry = this.#host.accessLog.begin(request, response)
    return entry.watch(this.#start(head, entry, found))
  }

  #start(head: RequestHead, response: ResponseSink, found: FoundRoute | LocalResponse): Exchange {
    const exchange = new Exchange({ host: this.#host, budget: this.#budget }, head, response)
    if (exchange.isOver) return exchange
    if ('status' in found) exchange.answer(found)
    else this.#admit(exchange, head, found)
    return exchange
  }

  #route(head: RequestHead): FoundRoute | LocalResponse {
    const { target, authority } = head
    const sites = this.#host.sites()
    if (this.#last?.authority !== authority || this.#last.sites !== sites) {
      const name = nameOf(authority)
      this.#last = { authority, sites, name, site: this.#siteOf(sites, name) }
    }
    const { site, name } = this.#last
    if ('status' in site) return site
    const token = site.isOrdered ? challengePath.exec(target)?.[1] : undefined
    if (token !== undefined && sites.accountThumbprint !== undefined) {
      return { status: 200, text: `${token}.${sites.accountThumbprint}` }
    }
    const found = findRoute(site, target)
    if (found === undefined)
      return { status: 404, text: `no service is configured for this path of ${name}` }
    if (found === 'ambiguous') return ambiguous
    const visit = this.#identityFor(found.route.upstream)
    return { ...found, site, name, visit, origin: visit.origin }
  }

  #siteOf(sites: Sites, name: string): Site | LocalResponse {
    const { scheme } = this.#arrival
    const site = sites.find(name)
    if (site === undefined && !this.#host.isShared(scheme, this.#arrival.pair)) {
      return { status: 404, text: `no service in this cluster has the host name ${name}` }
    }
    if (site === undefined || scheme === 'http') return site ?? misdirected
    if (site.certificate === undefined) return misdirected
    const isCovered = site.name === this.#shownName || this.stream.tls?.covers(name) === true
    return isCovered ? site : misdirected
  }

  #admit(exchange: Exchange, head: RequestHead, found: FoundRoute): void {
    const { upstream, guards, isCompressed, responseHeaders } = found.route
    if (isCompressed === true || responseHeaders !== undefined)
      this.#filterResponse(exchange, head, found)
    exchange.serviceName = upstream.serviceName
    this.#idleMsMax = upstream.policy.idleTimeoutMs
    if (guards !== undefined) return this.#guard(exchange, head, found, guards)
    const redirect = redirectOf(head, found)
    if (redirect === undefined) this.#forward(exchange, head, found)
    else exchange.answer(redirect)
  }

  /** Applies the fixed headers, and then gzip, to the responses of both the task and the proxy. */
  #filterResponse(exchange: Exchange, head: RequestHead, { route, origin }: FoundRoute): void {
    const { isCompressed, responseHeaders } = route
    const isHttps = isSecure(head, origin)
    if (isCompressed === true)
      exchange.filterResponse((next) => new GzipResponse(next, head, this.#host.soon))
    if (responseHeaders !== undefined)
      exchange.filterResponse((next) => fixResponseHeaders(next, responseHeaders, isHttps))
  }

  /** This is a method of its own, so that only guarded requests allocate its closures. */
  #guard(exchange: Exchange, head: RequestHead, found: FoundRoute, guards: Guards): void {
    guardRequest(this.#host, guards, {
      exchange,
      head,
      found,
      poolFor: (upstream, protocol) =>
        this.#poolFor(upstream, protocol, '', this.#identityFor(upstream).pair),
      admit: (checked, identity) => this.#forward(exchange, checked, found, identity),
    })
  }

  #forward(exchange: Exchange, head: RequestHead, found: FoundRoute, identity?: Fields): void {
    const { route, target, visit, name } = found
    const { upstream, pair, origin } = visit
    if (!this.#count(visit)) {
      // The connection is closed after the response, because it exceeds the limit.
      this.#host.soon(this.retire.bind(this))
      return exchange.answer(tooManyConnections(upstream))
    }
    // HTTP/2 does not support protocol upgrades, so an upgrade request is sent to the task over
    // HTTP/1.1.
    const protocol =
      route.protocol === 'h2c' && head.upgrade !== undefined ? 'http' : route.protocol
    const serverName = protocol === 'https' && parseIp(name) === undefined ? name : ''
    const pool = this.#poolFor(upstream, protocol, serverName, pair)
    if (pool === undefined) return exchange.answer(misdirected)
    if (route.stickyCookie !== undefined)
      exchange.session = new StickySession(route.stickyCookie, head.fields, isSecure(head, origin))
    const prefix = route.isStripped && route.path !== '/' ? route.path : undefined
    const { method, authority, length, takesTrailers, upgrade } = head
    let fields = forwardedFields(head, origin, prefix)
    if (identity !== undefined) fields = withIdentity(fields, identity, route.guards?.authServer)
    let sent: RequestHead = { method, target, authority, fields, length, takesTrailers, upgrade }
    if (route.requestHeaders !== undefined)
      sent = withFixedHeaders(sent, route.requestHeaders, isSecure(head, origin))
    exchange.forward(sent, pool)
  }

  /** Returns the pool of connections to an upstream, or undefined if there are too many pools. */
  #poolFor(
    upstream: Upstream,
    protocol: TaskProtocol,
    serverName: string,
    pair: ProxiedPair,
  ): LinkPool | undefined {
    const key = protocol === 'http' ? upstream.key : `${upstream.key} ${protocol} ${serverName}`
    let pool = this.#pools.get(key)
    if (pool?.options.policy === upstream.policy) return pool
    if (pool === undefined && !this.#hasRoomForPool()) return undefined
    const options = {
      links: this.#host.links,
      places: this.#places,
      upstream: upstream.key,
      pair,
      policy: upstream.policy,
      protocol,
      serverName,
    }
    pool ??= new LinkPool(options)
    pool.options = options
    this.#pools.set(key, pool)
    return pool
  }

  /**
   * Drops unused pools of task connections, and reports whether another pool is allowed. The number
   * of pools is limited because a load balancer can request any number of host names over one
   * long-lived connection.
   */
  #hasRoomForPool(): boolean {
    for (const [key, pool] of this.#pools) if (pool.isEmpty) this.#pools.delete(key)
    return this.#pools.size < poolsMax
  }

  /**
   * Determines the client's address for an upstream. A PROXY header is used only if the upstream
   * trusts the sender of the header.
   */
  #identityFor(upstream: Upstream): ClientIdentity {
    if (this.#visit?.upstream === upstream) return this.#visit
    const { pair: own, proxied, scheme } = this.#arrival
    const isBelieved = proxied !== undefined && isAmong(upstream.proxies, own.source.address)
    const pair = isBelieved ? proxied : own
    const { address } = pair.source
    const isTrusted = isAmong(upstream.proxies, address)
    this.#visit = {
      upstream,
      pair,
      origin: { address, isTrusted, scheme },
    }
    return this.#visit
  }

  /**
   * Counts this connection for the upstream. Returns false if the client's address has reached the
   * upstream's limit.
   */
  #count({ upstream, origin }: ClientIdentity): boolean {
    const { clientConnectionsMax } = upstream.policy
    if (clientConnectionsMax === 0 || origin.isTrusted) return true
    const key = `${upstream.key} ${origin.address}`
    if (this.#counted?.has(key) === true) return true
    const counts = this.#host.connectionCounts
    const count = counts.get(key) ?? 0
    if (count >= clientConnectionsMax) return false
    counts.set(key, count + 1)
    this.#counted ??= new Set()
    this.#counted.add(key)
    return true
  }

  /**
   * Reserves file descriptors for this client's connections to tasks. The first such connection
   * needs no reservation, because it is included in the reservation for the client connection.
   */
  readonly #places = {
    take: (): boolean => {
      if (this.#linkCount > 0 && !this.#host.descriptors.take()) {
        const { proxied, pair } = this.#arrival
        const { address } = (proxied ?? pair).source
        const mayBorrow = this.#linkCount < borrowingLinksMax && this.#host.mayBorrow(address)
        if (!mayBorrow || !this.#host.descriptors.take(true)) return false
      }
      this.#linkCount += 1
      return true
    },
    giveBack: (): void => {
      this.#linkCount -= 1
      if (this.#linkCount > 0) this.#host.descriptors.release()
    },
  }

  #onClosed(): void {
    const counts = this.#host.connectionCounts
    for (const key of this.#counted ?? []) {
      const count = counts.get(key) ?? 0
      if (count > 1) counts.set(key, count - 1)
      else counts.delete(key)
    }
    for (const pool of this.#pools.values()) pool.close()
    this.#arrival.onClosed()
  }
}

function tooManyConnections({ serviceName, policy }: Upstream): LocalResponse {
  const text = `service ${serviceName} allows at most ${policy.clientConnectionsMax} connections per client address`
  return { status: 429, text }
}

const misdirected: LocalResponse = {
  status: 421,
  text: 'this host name cannot be served on this connection; open a new connection',
}
const ambiguous: LocalResponse = {
  status: 400,
  text: 'bad request: the path is ambiguous; remove dot segments, encoded slashes and repeated slashes',
}
