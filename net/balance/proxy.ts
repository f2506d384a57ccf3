// Serves one published TCP port. It admits a client, asks the connector for a connection to a task,
// and starts the matching type of relay.
//
//   accept --> admit --> [read the PROXY header] --> connect --> socket                fast-relay.ts
//                                                           |--> tunnel stream         mesh/tunnel-relay.ts
//                                                           |--> multiplexer stream    stream-relay.ts
//                                                           '--> nothing               reset
//
// The port owns the client's descriptor until it either starts a relay or resets the client.

import { unreachable } from '../../core/base/assert.ts'
import { defined } from '../../core/base/defined.ts'
import type { IngressPolicy } from '../../core/object/ingress-policy.ts'
import { EPOLLET } from '../linux/sockets/epoll.ts'
import type { SocketAddress } from '../linux/sockets/socket-address.ts'
import type { BackendPool } from './backend.ts'
import { ClientAdmission, type Seat } from './client-admission.ts'
import { FastRelay } from './fast-relay.ts'
import { FullPort, outOfDescriptors } from './full-port.ts'
import { destinationOf, isClientOf, listenWithRetries, pairOf } from './listen.ts'
import { TcpListener } from './listener.ts'
import type { ClientAddress } from './mesh/mesh-target.ts'
import { TunnelRelay } from './mesh/tunnel-relay.ts'
import { readProxyHeader } from './proxy-header.ts'
import { encodeProxyHeader } from './proxy-protocol.ts'
import type { PortOptions, PortState, ProtocolPort } from './published-port.ts'
import { relayTools } from './relay-tools.ts'
import { finishFlows } from './restart/finish-flows.ts'
import { StreamRelay } from './stream-relay.ts'
import { type ConnectRequest, TaskConnector, type Upstream } from './task-connector.ts'
import { discardUpstream } from './web/upstream-descriptor.ts'

/** How long a load balancer may take to send its PROXY header. */
const headerMs = 5_000

const exhausted =
  'no file descriptors are free, so new clients must wait until others disconnect; raise the limit on open files (LimitNOFILE in the systemd unit)'

type AnyRelay = FastRelay | TunnelRelay | StreamRelay

/** A client that has been admitted, but whose data is not yet being relayed to a task. */
interface Arrival extends ConnectRequest {
  readonly fd: number
  /** Behind a load balancer, the seat's address is the balancer's address. */
  readonly seat: Seat
  /** The address that the client connected to, if a load balancer has reported it. */
  readonly destination?: ClientAddress
}

export class TcpPort implements ProtocolPort {
  readonly connector: TaskConnector
  readonly pool: BackendPool
  readonly full: FullPort
  /**
   * The ports with the same number that are bound to addresses. The kernel does not let them listen
   * beside this port, so they receive their clients from this port's socket.
   */
  guests: readonly TcpPort[] = []
  /** If this function is set, it takes ownership of each accepted client. */
  divert: ((fd: number, peer: SocketAddress) => void) | undefined
  readonly #options: PortOptions
  #listening: AbortController | undefined
  readonly #admission: ClientAdmission
  /**
   * The relays of the clients that connected to this port directly. Clients that other nodes
   * forward to this node are not included.
   */
  readonly #relays = new Map<AnyRelay, Seat>()
  #listener: TcpListener | undefined
  #isClosed = false
  #state: PortState = { state: 'starting' }
  #badHeaders = 0
  #isExhausted = false

  constructor(options: PortOptions) {
    this.#options = options
    this.connector = new TaskConnector(options)
    this.pool = this.connector.pool
    this.full = new FullPort(options)
    this.#admission = new ClientAdmission({ ...options, onFull: (lost) => this.full.note(lost) })
  }

  listen(hasBacklog: boolean): void {
    this.#listening = new AbortController()
    listenWithRetries(this.#options, {
      protocol: 'tcp',
      signal: this.#listening.signal,
      listen: () => this.#openListener(hasBacklog),
      onState: (state) => {
        this.#state = state
      },
    })
  }

  unlisten(): void {
    this.#listening?.abort()
    this.#listener?.close()
    this.#state = { state: 'starting' }
  }

  state(): PortState {
    return {
      ...this.#state,
      ...(this.#isExhausted ? { reason: exhausted } : {}),
      connections: this.#admission.count,
      held: this.connector.held,
      refused: this.#admission.refused,
      badHeaders: this.#badHeaders,
    }
  }

  setPolicy(policy: IngressPolicy): void {
    this.connector.policy = policy
    this.#admission.setPolicy(policy)
  }

  expire(nowMs: number): void {
    this.connector.expire(nowMs)
  }

  /** Closes the connections that may end before a restart, and reports whether all have ended. */
  finish(elapsedMs: number): boolean {
    const flows = this.pool.all().flatMap(({ flows }) => [...flows])
    const isDone = finishFlows(flows, { nowMs: this.#options.clock.nowMs(), elapsedMs })
    const isConnecting = this.pool.all().some(({ connecting }) => connecting > 0)
    return isDone && !isConnecting && this.#admission.count === this.#relays.size
  }

  /**
   * Lets the clients that are waiting for a backend try again. Call this after every change to the
   * backend pool.
   */
  wake(): void {
    this.connector.wake()
  }

  /**
   * Serves a client that the web proxy has accepted and then handed back. The web proxy has not
   * consumed any of the client's data. If this method returns false, the caller still owns the
   * descriptor.
   */
  takeBack(fd: number, peer: SocketAddress): boolean {
    if (this.#isClosed) return false
    this.#serve(fd, peer)
    return true
  }

  /**
   * Stops listening immediately. Established connections continue, and clients that are waiting for
   * a backend are reset.
   */
  close(): void {
    this.#isClosed = true
    this.unlisten()
    this.connector.close()
  }

  #openListener(hasBacklog: boolean): void {
    const { port, hostAddress, log } = this.#options
    this.#listener = new TcpListener({
      tools: relayTools(),
      port,
      ...defined({ hostAddress }),
      hasBacklog,
      onClient: (fd, peer) =>
        this.divert === undefined ? this.#serve(fd, peer) : this.divert(fd, peer),
      onExhausted: (isExhausted) => {
        if (isExhausted && !this.#isExhausted) {
          log('warn', 'ingress.exhausted', { port, reason: exhausted })
        }
        if (isExhausted) this.full.note(outOfDescriptors)
        this.#isExhausted = isExhausted
      },
    })
  }

  #serve(fd: number, peer: SocketAddress): void {
    const { host, port } = peer
    for (const guest of this.guests) {
      const { hostAddress } = guest.#options
      if (hostAddress !== undefined && isClientOf(hostAddress, pairOf(fd, peer)))
        return guest.#serve(fd, peer)
    }
    const isProxy = this.#admission.isProxy(host)
    const seat = this.#admission.admit(host, isProxy)
    if (seat === undefined) return relayTools().calls.reset(fd)
    const arrival: Arrival = { fd, seat, isAdmitted: true, client: { address: host, port } }
    if (isProxy) this.#serveProxied(arrival)
    else this.#connect(arrival, false)
  }

  #serveProxied(balancer: Arrival): void {
    const { fd, seat } = balancer
    const tools = relayTools()
    readProxyHeader(tools, { fd, timeoutMs: headerMs }, (result) => {
      if (result.type === 'invalid') {
        const { reason } = result
        this.#options.log('debug', 'ingress.bad-header', { balancer: seat.address, reason })
        this.#badHeaders += 1
        return this.#reject(balancer)
      }
      const { pair } = result
      const arrival =
        pair === undefined
          ? balancer
          : { ...balancer, client: pair.source, destination: pair.destination }
      if (pair !== undefined) this.#admission.attribute(seat, pair.source.address)
      this.#connect(arrival, true)
    })
  }

  /** Searches for a task. The client can be evicted while it waits. */
  #connect(arrival: Arrival, isProxied: boolean): void {
    const { fd, seat } = arrival
    const { poller } = relayTools()
    // A load balancer's socket is watched so that the search for a backend stops if the client
    // resets the connection. Health checks often do that right after the PROXY header. No event
    // types are requested, because epoll always reports a reset.
    const isWatched = isProxied && poller.add(fd, EPOLLET, { onReady: () => pending.cancel() })
    let isEvicted = false
    seat.flow = {
      isSilent: false,
      activeAtMs: this.#options.clock.nowMs,
      destroy: () => {
        isEvicted = true
        if (isWatched) poller.remove(fd)
        pending.cancel()
        this.#reject(arrival)
      },
    }
    const pending = this.connector.connect(arrival, (upstream) => {
      if (isEvicted) return upstream && discardUpstream(upstream)
      if (isWatched) poller.remove(fd)
      this.#join(arrival, upstream)
    })
  }

  /** Hands the client's descriptor to a relay, or resets the client if no task has answered. */
  #join(arrival: Arrival, upstream: Upstream | undefined): void {
    if (upstream === undefined) {
      this.#admission.refused += 1
      return this.#reject(arrival)
    }
    const { fd, seat } = arrival
    const clientAddress = seat.address
    const { backend } = upstream
    const tools = relayTools()
    const { nowMs } = this.#options.clock
    const onClosed = this.#forget
    const head = this.#headFor(arrival)
    switch (upstream.type) {
      case 'socket': {
        const task = upstream.fd
        const plan = { tools, client: fd, task, backend, clientAddress, nowMs, onClosed }
        // The result needs no check, because the first bytes of a connection always fit into the
        // kernel's send buffer.
        if (head !== undefined) tools.calls.send(task, head)
        return this.#remember(new FastRelay(plan), seat).start()
      }
      case 'tunnel': {
        const relay = new TunnelRelay({
          tools,
          tunnel: upstream.tunnel,
          id: upstream.id,
          fd,
          isClient: true,
          backend,
          clientAddress,
          nowMs,
          onClosed,
        })
        return this.#remember(relay, seat).start(head)
      }
      case 'stream': {
        const { stream } = upstream
        const plan = { tools, stream, fd, isClient: true, backend, clientAddress, nowMs, onClosed }
        if (head !== undefined) stream.write(head)
        return this.#remember(new StreamRelay(plan), seat).start()
      }
      default:
        unreachable(upstream)
    }
  }

  /** Returns the PROXY header for the task, if the service has asked for one. */
  #headFor({ fd, client, destination }: Arrival): Buffer | undefined {
    const version = this.connector.policy?.proxyProtocol ?? 'none'
    if (version === 'none') return undefined
    const pair = { source: client, destination: destination ?? destinationOf(fd) }
    return encodeProxyHeader(version, pair)
  }

  #remember<Relay extends AnyRelay>(relay: Relay, seat: Seat): Relay {
    relay.backend.flows.add(relay)
    this.#relays.set(relay, seat)
    seat.flow = relay
    return relay
  }

  readonly #forget = (relay: AnyRelay): void => {
    relay.backend.flows.delete(relay)
    const seat = this.#relays.get(relay)
    this.#relays.delete(relay)
    if (seat !== undefined) this.#dismiss(seat)
  }

  #reject({ fd, seat }: Arrival): void {
    relayTools().calls.reset(fd)
    this.#dismiss(seat)
  }

  #dismiss(seat: Seat): void {
    this.#admission.dismiss(seat)
    this.pool.sweep()
  }
}
