// The fast path: clients of a published port that are joined with their task without Node's sockets.
//
//   accept -> pick -> dial -> relay                all in one turn of the event loop, mostly
//      |       |   \-> open a stream on the tunnel to the task's node -> tunnel relay
//      |       |       |
//      +-------+-------+--> whatever is not that simple goes on as a socket of Node's: no tunnel to the
//                           task's node yet, or no task, or it did not answer, or a balancer has
//                           something to say first
//
// Until the relay begins nothing is read from the client, so it can be handed over at any time.

import { CodedError, hasCode } from '../../core/base/error.ts'
import { EAGAIN } from '../linux/constants.ts'
import { EPOLLIN } from '../linux/sockets/epoll.ts'
import { Poller } from '../linux/sockets/poller.ts'
import { copyDescriptor, listen, openTcpListener } from '../linux/sockets/socket.ts'
import type { SocketAddress } from '../linux/sockets/socket-address.ts'
import { exhaustedResults, SocketCalls } from '../linux/sockets/socket-calls.ts'
import { closeFd } from '../native/ffi.ts'
import {
  type LocalBackend,
  noteFailure,
  noteSuccess,
  type RemoteBackend,
  type TaskBackend,
} from './backend.ts'
import { FastRelay, RelayTools } from './fast-relay.ts'
import { openForBoth } from './listen.ts'
import { type LocalDelivery, noteHidden } from './local-delivery.ts'
import type { MeshDialer } from './mesh/mesh.ts'
import type { IngressTunnel } from './mesh/tunnel.ts'
import { TunnelRelay } from './mesh/tunnel-relay.ts'
import { dialRemoteTask, dialTask } from './task-dial.ts'

/** Clients taken from one port before the others have their turn. */
const acceptsPerTurn = 64
/** How long a port without a free descriptor takes no clients; they wait in the kernel's queue. */
const pauseMs = 250

/** What the port decides about its clients. */
export interface FastHost {
  /** Counts it and returns true, or refuses it. */
  readonly admit: (address: string) => boolean
  /** It is gone, after `admit`. */
  readonly dismiss: (address: string) => void
  /** The task for it, and what it is to read first; undefined: let Node serve it. */
  readonly choose: (client: SocketAddress, fd: number) => Choice | undefined
  /** Takes the descriptor, and the client with it; `first` is the task to try first. */
  readonly serve: (fd: number, client: SocketAddress, first: TaskBackend | undefined) => void
  /** How long a task on another node may take to answer. */
  readonly connectTimeoutMs: () => number
  /** Accepting has stopped for want of descriptors, or goes on. */
  readonly onExhausted: (isExhausted: boolean) => void
}

export interface Choice {
  readonly backend: TaskBackend
  readonly head?: Uint8Array
}

/** A client that is to be joined with the task of its choice. */
interface AcceptedClient extends Choice {
  readonly fd: number
  readonly client: SocketAddress
}

/** To tasks of this node, and of others. */
type Delivery = LocalDelivery & { readonly mesh: MeshDialer }

let tools: RelayTools | undefined

/** What all ports share; undefined where the system does not allow it. */
export function relayTools(): RelayTools | undefined {
  try {
    tools ??= new RelayTools(new Poller(), new SocketCalls())
    return tools
  } catch (error) {
    if (hasCode(error, 'unavailable')) return undefined
    throw error
  }
}

export class FastPath {
  readonly #tools: RelayTools
  readonly #host: FastHost
  readonly #delivery: Delivery
  readonly #relays = new Set<FastRelay | TunnelRelay>()
  #listener: number | undefined
  #paused: NodeJS.Timeout | undefined
  #isExhausted = false
  #isLent = false

  constructor(options: {
    readonly tools: RelayTools
    readonly host: FastHost
    readonly delivery: Delivery
  }) {
    this.#tools = options.tools
    this.#host = options.host
    this.#delivery = options.delivery
  }

  /** Throws with the errno (EADDRINUSE, EACCES); nothing is open then. */
  listen(port: number, backlog: number): void {
    const fd = openForBoth(port, openTcpListener)
    try {
      this.#tools.calls.tuneListener(fd)
      listen(fd, backlog)
      if (!this.#watch(fd))
        throw new CodedError('unavailable', 'the kernel can watch no more sockets')
    } catch (error) {
      closeFd(fd)
      throw error
    }
    this.#listener = fd
  }

  get relays(): ReadonlySet<FastRelay | TunnelRelay> {
    return this.#relays
  }

  /** Stops listening; what is joined goes on. */
  close(): void {
    const fd = this.#listener
    if (fd === undefined) return
    this.#unwatch(fd)
    this.#listener = undefined
    closeFd(fd)
  }

  /**
   * Stops accepting, and returns a descriptor by which somebody else can. Undefined, and nothing has changed, if it is
   * closed or lent already, or no descriptor is to be had.
   */
  lend(): number | undefined {
    if (this.#listener === undefined || this.#isLent) return undefined
    try {
      const fd = copyDescriptor(this.#listener)
      this.#unwatch(this.#listener)
      this.#isLent = true
      return fd
    } catch (error) {
      if (hasCode(error, 'unavailable')) return undefined
      throw error
    }
  }

  /** Accepts again. */
  reclaim(): void {
    const fd = this.#listener
    if (fd === undefined || !this.#isLent) return
    this.#isLent = false
    if (!this.#watch(fd)) this.#wakeLater(fd)
  }

  /** A client that was accepted, here or by a borrower. */
  take(fd: number, client: SocketAddress): void {
    if (this.#host.admit(client.host)) this.#begin(fd, client)
    else this.#tools.calls.reset(fd)
  }

  #unwatch(listener: number): void {
    if (this.#paused === undefined && !this.#isLent) this.#tools.poller.remove(listener)
    clearTimeout(this.#paused)
    this.#paused = undefined
  }

  #acceptAll(listener: number): void {
    const { calls } = this.#tools
    for (let count = 0; count < acceptsPerTurn && this.#listener === listener; count++) {
      const fd = calls.accept(listener)
      if (fd < 0 && exhaustedResults.has(fd)) return this.#pauseAccepting(listener)
      if (this.#isExhausted) this.#setExhausted(false)
      if (fd === -EAGAIN) return
      // Others tell of a client that is gone already.
      if (fd < 0) continue
      this.take(fd, calls.peer())
    }
  }

  #watch(listener: number): boolean {
    const onReady = (): void => this.#acceptAll(listener)
    return this.#tools.poller.add(listener, EPOLLIN, { onReady })
  }

  /** The kernel would go on telling of clients that cannot be taken: for a while nobody listens. */
  #pauseAccepting(listener: number): void {
    if (this.#paused !== undefined) return
    this.#tools.poller.remove(listener)
    this.#setExhausted(true)
    this.#wakeLater(listener)
  }

  #setExhausted(isExhausted: boolean): void {
    this.#isExhausted = isExhausted
    this.#host.onExhausted(isExhausted)
  }

  #wakeLater(listener: number): void {
    this.#paused = setTimeout(() => {
      if (!this.#watch(listener)) return this.#wakeLater(listener)
      this.#paused = undefined
      this.#acceptAll(listener)
    }, pauseMs)
    this.#paused.unref()
  }

  #begin(fd: number, client: SocketAddress): void {
    const choice = this.#host.choose(client, fd)
    if (choice === undefined) return this.#host.serve(fd, client, undefined)
    const { place } = choice.backend
    if ('address' in place) return this.#dial({ ...choice, fd, client }, place)
    const tunnel = this.#delivery.mesh.lineTo?.(place.nodeId)
    if (tunnel?.isUsable !== true) return this.#host.serve(fd, client, choice.backend)
    this.#dialRemote({ ...choice, fd, client }, place, tunnel)
  }

  #dial(accepted: AcceptedClient, place: LocalBackend): void {
    const { backend, client } = accepted
    backend.connecting += 1
    dialTask(
      { tools: this.#tools, delivery: this.#delivery },
      { place, client: client.host },
      (dialed) => {
        if (dialed.type !== 'connected') return this.#giveUp(accepted, dialed.type === 'refused')
        noteHidden(backend, dialed.hidden)
        const relay = new FastRelay({
          tools: this.#tools,
          client: accepted.fd,
          task: dialed.fd,
          backend,
          clientAddress: client.host,
          nowMs: this.#delivery.clock.nowMs,
          onClosed: this.#forget,
        })
        this.#join(accepted, relay)
        // The first bytes of a connection always fit into the kernel's buffer.
        if (accepted.head !== undefined) this.#tools.calls.send(dialed.fd, accepted.head)
        relay.start()
      },
    )
  }

  /** Asks the task's node for it, on the tunnel that stands. */
  #dialRemote(accepted: AcceptedClient, place: RemoteBackend, tunnel: IngressTunnel): void {
    const { backend, fd, client } = accepted
    backend.connecting += 1
    const from = { address: client.host, port: client.port }
    const timeoutMs = this.#host.connectTimeoutMs()
    dialRemoteTask(tunnel, { place, client: from, timeoutMs }, (dialed) => {
      if (dialed.type !== 'opened') return this.#giveUp(accepted, dialed.type === 'refused')
      const relay = new TunnelRelay({
        tools: this.#tools,
        tunnel,
        id: dialed.id,
        fd,
        isClient: true,
        backend,
        clientAddress: client.host,
        nowMs: this.#delivery.clock.nowMs,
        onClosed: this.#forget,
      })
      this.#join(accepted, relay)
      relay.start(accepted.head)
    })
  }

  /** Nothing was read of the client: Node's way goes on with it, and tries another task. */
  #giveUp({ backend, fd, client }: AcceptedClient, isRefused: boolean): void {
    backend.connecting -= 1
    if (isRefused) noteFailure(backend, this.#delivery.clock.nowMs())
    // One that is silent may answer the node's own address: Node's way tries both.
    this.#host.serve(fd, client, isRefused ? undefined : backend)
  }

  #join({ backend }: AcceptedClient, relay: FastRelay | TunnelRelay): void {
    noteSuccess(backend)
    backend.connecting -= 1
    backend.flows.add(relay)
    this.#relays.add(relay)
  }

  readonly #forget = (relay: FastRelay | TunnelRelay): void => {
    relay.backend.flows.delete(relay)
    this.#relays.delete(relay)
    this.#host.dismiss(relay.clientAddress)
  }
}
