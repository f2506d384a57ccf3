// Receives the clients of port 80 or 443 from the ingress, waits for their first bytes, and creates a
// WebClient for each client that requests a configured host name. Other clients go to the service
// that publishes the port, or get an error if no service publishes it.

import type { Cidr } from '../../core/base/address.ts'
import { hasCode, reasonOf } from '../../core/base/error.ts'
import type { Log } from '../../core/base/log-record.ts'
import {
  type AdmittedFlow,
  ClientAdmission,
  type Overflow,
  type Seat,
} from '../balance/client-admission.ts'
import { type ClientPair, destinationOf, isClientOf, pairOf } from '../balance/listen.ts'
import type { IngressLimits } from '../balance/published-port.ts'
import type { Publisher, Scheme, WebReport } from '../balance/web/web-messages.ts'
import { EAGAIN } from '../linux/constants.ts'
import { EPOLLIN } from '../linux/sockets/epoll.ts'
import type { SocketAddress } from '../linux/sockets/socket-address.ts'
import { type ClientHost, WebClient } from './client.ts'
import { type FirstBytes, readFirstBytes } from './first-bytes.ts'
import { answerAndClose } from './http1/client-connection.ts'
import { headMsMax } from './message.ts'
import { isAmong, parseProxies, type Site } from './sites.ts'
import { endEvents, streamEvents } from './socket-stream.ts'
import type { TlsContexts } from './tls-context.ts'
import { TlsSession } from './tls-session.ts'
import type { LoopHandler } from './web-loop.ts'

export interface ListenerOptions {
  readonly scheme: Scheme
  readonly host: ClientHost
  readonly contexts: TlsContexts
  readonly limits: IngressLimits
  readonly report: (report: WebReport) => void
  readonly log: Log
}

/** A client whose first bytes have not arrived yet. */
interface PendingClient extends LoopHandler {
  readonly fd: number
  readonly client: SocketAddress
  readonly seat: Seat
  readonly isProxy: boolean
  readonly atMs: number
  /** All epoll events that have been reported for the descriptor so far. */
  events: number
}

/** TLS records that contain a fatal alert (RFC 8446, 6). */
const alerts = {
  unrecognizedName: Buffer.of(21, 3, 3, 0, 2, 2, 112),
  internalError: Buffer.of(21, 3, 3, 0, 2, 2, 80),
}

export class Listener {
  readonly #options: ListenerOptions
  readonly #admission: ClientAdmission
  readonly #newcomers = new Set<PendingClient>()
  readonly #clients = new Set<WebClient>()
  /**
   * The trusted load balancers of the service that publishes this listener's port. The field is
   * undefined if no service publishes that port.
   */
  #publisher: readonly Cidr[] | undefined
  #publishedOn: Publisher['hostAddresses']
  /** The connections that were lost since the last report to the ingress. */
  #overflow: Overflow | undefined
  #isWindingDown = false

  constructor(options: ListenerOptions) {
    const { limits, host } = options
    const clock = { nowMs: () => host.tools.loop.nowMs }
    this.#options = options
    const onFull = (lost: Overflow): void => this.#noteFull(lost)
    this.#admission = new ClientAdmission({ limits, descriptors: host.descriptors, clock, onFull })
  }

  get clientCount(): number {
    return this.#admission.count
  }

  loadOf(address: string): number {
    return this.#admission.loadOf(address)
  }

  /** Reports whether a service publishes this port on the address that the client has contacted. */
  isShared(pair: ClientPair): boolean {
    const isHere = (address: string): boolean => isClientOf(address, pair)
    return this.#publishedOn?.some(isHere) ?? this.#publisher !== undefined
  }

  /** True if `expire` must report that the port was full. */
  get isExpiryDue(): boolean {
    return this.#overflow !== undefined
  }

  setPublisher(publisher: Publisher | undefined): void {
    this.#publisher = publisher && parseProxies(publisher)
    this.#publishedOn = publisher?.hostAddresses
  }

  /** Works like `isShared`, but makes a system call only if the address matters. */
  #isSharedFor({ fd, client }: PendingClient): boolean {
    if (this.#publishedOn === undefined) return this.#publisher !== undefined
    return this.isShared(pairOf(fd, client))
  }

  /** Stops accepting requests, but lets the current requests finish. */
  retire(): void {
    for (const newcomer of this.#newcomers) this.#handOffOrClose(newcomer)
    for (const client of this.#clients) client.retire()
  }

  /** Unlike `retire`, this lets a client send the request that it is about to send. */
  windDown(idleMs: number): void {
    this.#isWindingDown = true
    const { nowMs } = this.#options.host.tools.loop
    for (const client of this.#clients) client.windDown(nowMs - client.stream.activeAtMs >= idleMs)
  }

  close(): void {
    this.retire()
    for (const client of this.#clients) client.stream.fail()
  }

  /** Enforces the timeouts. It is called once a second. */
  expire(nowMs: number): void {
    const { loop } = this.#options.host.tools
    for (const newcomer of this.#newcomers) {
      // A silent client is handed to the service that publishes this port, because that service may
      // use a protocol in which the server speaks first.
      if (nowMs - newcomer.atMs >= headMsMax) this.#handOffOrClose(newcomer)
    }
    for (const client of this.#clients) loop.attempt(() => client.expire(nowMs))
    const { scheme, report } = this.#options
    if (this.#overflow !== undefined) report({ type: 'full', scheme, overflow: this.#overflow })
    this.#overflow = undefined
  }

  #noteFull({ limit, refused, evicted, client }: Overflow): void {
    this.#overflow = {
      limit,
      refused: refused + (this.#overflow?.refused ?? 0),
      evicted: evicted + (this.#overflow?.evicted ?? 0),
      client,
    }
  }

  /** Takes ownership of an accepted client's descriptor. */
  take(fd: number, client: SocketAddress): void {
    const { host } = this.#options
    const { loop } = host.tools
    const isProxy =
      isAmong(host.sites().proxies, client.host) || isAmong(this.#publisher ?? [], client.host)
    const seat = this.#admission.admit(client.host, isProxy)
    if (seat === undefined) return loop.calls.reset(fd)
    const newcomer: PendingClient = {
      fd,
      client,
      seat,
      isProxy,
      atMs: loop.nowMs,
      events: 0,
      onReady: (_fd, events) => this.#look(newcomer, events),
      onFault: () => this.#drop(newcomer),
    }
    seat.flow = {
      isSilent: false,
      activeAtMs: () => newcomer.atMs,
      destroy: () => this.#drop(newcomer),
    }
    this.#newcomers.add(newcomer)
    if (!loop.add(fd, streamEvents, newcomer)) this.#drop(newcomer)
  }

  #look(newcomer: PendingClient, events: number): void {
    const { scheme, host } = this.#options
    const { calls } = host.tools.loop
    newcomer.events |= events
    if ((events & (EPOLLIN | endEvents)) === 0) return
    const count = calls.peek(newcomer.fd)
    if (count === -EAGAIN) return
    if (count <= 0) return this.#handOffOrClose(newcomer)
    const { buffer, byteOffset } = calls.bytes(count)
    const { isProxy } = newcomer
    const isShared = this.#isSharedFor(newcomer)
    const first = readFirstBytes(Buffer.from(buffer, byteOffset, count), {
      scheme,
      isProxy,
      isShared,
    })
    if (first !== undefined) this.#decide(newcomer, first)
    else if ((newcomer.events & endEvents) !== 0) this.#handOffOrClose(newcomer)
  }

  #decide(newcomer: PendingClient, first: FirstBytes): void {
    const { scheme, host, limits } = this.#options
    const { fd, client, seat, atMs } = newcomer
    const { protocol, name, proxy } = first
    const sites = host.sites()
    const destination = destinationOf(fd)
    const local = (proxy?.pair?.destination ?? destination).address
    const unnamed = protocol === 'tls' ? sites.findUnnamed(local) : undefined
    const site = name === undefined ? unnamed : sites.find(name)
    const isOurs = scheme === 'http' ? site !== undefined : site?.certificate !== undefined
    if (!isOurs && this.#isSharedFor(newcomer)) return this.#handOffOrClose(newcomer)
    const pair = { source: { address: client.host, port: client.port }, destination }
    const onClosed = (): void => {
      this.#clients.delete(web)
      this.#admission.dismiss(seat)
    }
    const arrival = { fd, scheme, pair, proxied: proxy?.pair, atMs, onClosed }
    const web = new WebClient(host, arrival, limits.tcpIdleMs)
    this.#newcomers.delete(newcomer)
    this.#clients.add(web)
    if (this.#isWindingDown) web.windDown(false)
    seat.flow = new WebFlow(web)
    if (proxy?.pair !== undefined) this.#admission.attribute(seat, proxy.pair.source.address)
    host.tools.loop.pass(fd, web.stream)
    if (proxy !== undefined) host.tools.loop.calls.readTo(fd, host.tools.received.at, proxy.length)
    if (protocol === 'tls') this.#secure(web, isOurs ? site : undefined)
    else if (protocol === 'other') refuse(web, scheme)
    else web.startHttp(protocol === 'http2')
    if (!web.stream.isClosed) web.stream.onReady(fd, newcomer.events | EPOLLIN)
  }

  #secure(web: WebClient, site: Site | undefined): void {
    const { host, contexts, log } = this.#options
    try {
      const context = site?.certificate && contexts.serverOf(site.certificate)
      if (site !== undefined && context !== undefined) {
        return web.secure(new TlsSession(host.tools.tls, context), site)
      }
    } catch (error) {
      if (!hasCode(error, 'invalid-argument', 'unavailable')) throw error
      log('error', 'hosts.no-tls', { name: site?.name ?? '', reason: reasonOf(error) })
    }
    web.stream.write(site === undefined ? alerts.unrecognizedName : alerts.internalError)
    web.stream.close()
  }

  /**
   * Hands the client to the service that publishes the port, or closes the connection if there is
   * no such service.
   */
  #handOffOrClose(newcomer: PendingClient): void {
    const { scheme, host, report } = this.#options
    const { fd, client } = newcomer
    if (!this.#isSharedFor(newcomer)) return this.#drop(newcomer)
    this.#newcomers.delete(newcomer)
    this.#admission.dismiss(newcomer.seat)
    host.tools.loop.remove(fd)
    report({ type: 'foreign', scheme, fd, client })
  }

  #drop(newcomer: PendingClient): void {
    const { loop } = this.#options.host.tools
    if (!this.#newcomers.delete(newcomer)) return
    this.#admission.dismiss(newcomer.seat)
    loop.pass(newcomer.fd, undefined)
    loop.calls.close(newcomer.fd)
  }
}

/** Lets the admission close a client's connection when the port is full. */
class WebFlow implements AdmittedFlow {
  readonly #web: WebClient

  constructor(web: WebClient) {
    this.#web = web
  }

  get isSilent(): boolean {
    return this.#web.isIdle
  }

  activeAtMs(): number {
    return this.#web.stream.activeAtMs
  }

  destroy(): void {
    this.#web.stream.fail()
  }
}

/**
 * Rejects a client that uses the wrong protocol. Usually such a client has confused the HTTP and
 * HTTPS ports.
 */
function refuse({ stream }: WebClient, scheme: Scheme): void {
  const text = `bad request: this port serves ${scheme.toUpperCase()}; use ${scheme}://...`
  answerAndClose(stream, { status: 400, text })
}
