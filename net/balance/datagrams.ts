// Serves one published UDP port. A flow is identified by the client's address and port, and by the
// local address that the client has contacted. Responses leave from that address. All datagrams of a
// flow go to the backend that received the first one, until the flow has been idle for a minute. A
// flow with a single datagram expires after 10 s, because DNS clients use a new port for each
// query. When there are too many flows, the flow that has been idle for the longest time is
// evicted.
//
// Each flow to a task on this node has its own connected socket. The kernel can therefore assign
// each response to its flow, and can report a closed port. A flow to a task on another node uses
// the tunnel (mesh/tunnel-datagrams.ts) or the multiplexer. While that node cannot take a flow,
// its datagrams are held (restart/held-datagrams.ts).

import { assert } from '../../core/base/assert.ts'
import { CodedError } from '../../core/base/error.ts'
import { EAGAIN } from '../linux/constants.ts'
import { EPOLLIN } from '../linux/sockets/epoll.ts'
import { forgetSocket } from '../linux/sockets/kept-sockets.ts'
import { localAddressKey, responseControl } from '../linux/sockets/packet-info.ts'
import type { PolledDescriptor } from '../linux/sockets/poller.ts'
import { openUdpSocket } from '../linux/sockets/socket.ts'
import { decodeDualStackAddress, socketAddressKey } from '../linux/sockets/socket-address.ts'
import { systemError } from '../native/ffi.ts'
import {
  BackendPool,
  type ClientFlow,
  FlowMeter,
  type LocalBackend,
  noteFailure,
  noteSuccess,
  type RemoteBackend,
  type TaskBackend,
} from './backend.ts'
import { listenWithRetries, openPortSocket } from './listen.ts'
import { noteHidden, openTaskDescriptor } from './local-delivery.ts'
import type { DatagramEvents, DatagramPipe } from './mesh/mesh.ts'
import type { ClientAddress } from './mesh/mesh-target.ts'
import { TunnelDatagrams } from './mesh/tunnel-datagrams.ts'
import type { PortOptions, PortState, ProtocolPort } from './published-port.ts'
import { type RelayTools, relayTools } from './relay-tools.ts'
import { workOffBacklog } from './restart/backlog.ts'
import { type Datagram, HeldDatagrams, UnansweredDatagrams } from './restart/held-datagrams.ts'

/**
 * The maximum number of datagram batches that are read from one socket before other sockets are
 * served.
 */
const batchesPerTurn = 8
/** A port that stops listening passes on the responses of its tasks for this long. */
const quietMs = 200

/** Identifies a client's address and port, and the local address. */
type FlowKey = number | string

interface Client extends ClientAddress {
  readonly key: FlowKey
  readonly answer: (data: Uint8Array) => void
}

interface DatagramFlow extends ClientFlow {
  /** Returns the number of datagrams that the client has sent. */
  readonly received: () => number
  /**
   * True if it is safe to call `send` from a callback of the poller. It is not safe if the
   * datagrams go through the multiplexer.
   */
  readonly isPolled: boolean
  /** `atMs` is the arrival time of a datagram that was held. */
  readonly send: (data: Uint8Array, atMs?: number) => void
}

interface TaskPipe extends DatagramEvents {
  readonly place: LocalBackend
  readonly from: ClientAddress
}

export class UdpPort implements ProtocolPort {
  readonly pool: BackendPool
  readonly #options: PortOptions
  #listening: AbortController | undefined
  #cancelUnlisten: (() => void) | undefined
  /** Ordered by the time of each client's last datagram. */
  readonly #flows = new Map<FlowKey, DatagramFlow>()
  /** The first address at which a client has contacted the port. */
  #firstLocal: FlowKey | undefined
  #socket: PolledDatagrams | undefined
  #state: PortState = { state: 'starting' }
  #refused = 0
  readonly #held: HeldDatagrams<Client>

  constructor(options: PortOptions) {
    this.#options = options
    this.pool = new BackendPool(options.mesh.silentNodes)
    this.#held = new HeldDatagrams({
      clock: options.clock,
      holdMs: options.limits.holdMs,
      send: (datagram, from) => this.#deliver(datagram, from),
      onDropped: () => {
        this.#refused += 1
      },
    })
  }

  listen(hasBacklog: boolean): void {
    this.#closeListener()
    this.#listening = new AbortController()
    listenWithRetries(this.#options, {
      protocol: 'udp',
      signal: this.#listening.signal,
      listen: () => {
        this.#socket = this.#openListener(relayTools(), hasBacklog)
      },
      onState: (state) => {
        this.#state = state
      },
    })
  }

  unlisten(): void {
    this.#listening?.abort()
    this.#socket?.pause()
    this.#state = { state: 'starting' }
    const timer = setTimeout(() => this.#closeListener(), quietMs).unref()
    this.#cancelUnlisten = () => clearTimeout(timer)
  }

  /** The flows of the port's own clients end too, because their responses need the socket. */
  #closeListener(): void {
    this.#cancelUnlisten?.()
    for (const flow of [...this.#flows.values()]) flow.destroy()
    this.#held.close()
    this.#socket?.close()
    this.#socket = undefined
  }

  state(): PortState {
    const held = this.#held.size
    return { ...this.#state, connections: this.#flows.size, held, refused: this.#refused }
  }

  /** Reports whether the responses to the datagrams that were read have probably been sent. */
  finish(): boolean {
    const nowMs = this.#options.clock.nowMs()
    const isQuiet = ({ flows }: TaskBackend): boolean =>
      [...flows].every((flow) => nowMs - flow.activeAtMs() >= quietMs)
    return this.#held.size === 0 && this.pool.all().every(isQuiet)
  }

  /**
   * Ends the UDP flows to tasks that were removed from the ingress table without being drained. The
   * next datagram of each affected client then goes to another task. Call this after every change
   * to the backend pool.
   */
  wake(isDraining: (backend: TaskBackend) => boolean): void {
    for (const backend of this.pool.all()) {
      if (backend.isChosen || isDraining(backend)) continue
      // This includes the flows that other nodes forward to this node.
      for (const flow of [...backend.flows]) flow.destroy()
    }
  }

  /** Ends the flows that have been idle for too long. */
  expire(nowMs: number): void {
    const { udpIdleMs, udpOneShotIdleMs } = this.#options.limits
    for (const flow of this.#flows.values()) {
      const idleMs = nowMs - flow.activeAtMs()
      if (idleMs >= (flow.received() > 1 ? udpIdleMs : udpOneShotIdleMs)) flow.destroy()
    }
  }

  close(): void {
    this.#listening?.abort()
    this.#closeListener()
    for (const flow of this.pool.all().flatMap(({ flows }) => [...flows])) flow.destroy()
  }

  /**
   * Forwards datagrams to a task on this node, for a client that has contacted another node.
   * Forwarding continues until the returned pipe is closed. If `isPolled` is true, it is safe to
   * call the event handlers from callbacks of the poller. Throws with the errno if the task is
   * unreachable.
   */
  carry(
    backend: TaskBackend,
    events: DatagramEvents & { readonly from: ClientAddress },
    isPolled: boolean,
  ): DatagramPipe {
    const { place } = backend
    assert('address' in place, 'a task of this node')
    const { poller } = relayTools()
    const meter = new FlowMeter(backend, this.#options.clock.nowMs)
    let isOpen = true
    const close = (): void => {
      if (!isOpen) return
      isOpen = false
      pipe.close()
      backend.flows.delete(flow)
      this.pool.sweep()
    }
    const fail = (): void => {
      if (!isOpen) return
      close()
      events.onFailed()
    }
    const respond = (data: Uint8Array): void => {
      if (!isOpen) return
      meter.noteBytes(data.length, false)
      events.onMessage(data)
    }
    const respondLater = (data: Uint8Array): void => {
      const copy = Buffer.from(data)
      poller.again(() => respond(copy))
    }
    const pipe = this.#openTask(backend, {
      place,
      from: events.from,
      onMessage: isPolled ? respond : respondLater,
      onFailed: isPolled ? fail : () => poller.again(fail),
    })
    const flow: ClientFlow = {
      activeAtMs: () => meter.activeAtMs(),
      isAwaited: () => false,
      end: fail,
      destroy: fail,
    }
    noteSuccess(backend)
    backend.flows.add(flow)
    const send = (data: Uint8Array): void => {
      meter.noteBytes(data.length, true)
      pipe.send(data)
    }
    return { send, close }
  }

  #openListener(tools: RelayTools, hasBacklog: boolean): PolledDatagrams {
    const socket = new PolledDatagrams({
      tools,
      isListener: true,
      hasBacklog,
      fd: openPortSocket(this.#options, 'udp', (address) =>
        // Free binding permits a source address that is local only through a route. It would
        // also let a port bind to an address that this node does not have.
        openUdpSocket({
          ...address,
          hasPacketInfo: true,
          isFreeBind: this.#options.hostAddress === undefined,
        }),
      ),
      onMessage: (data, index) => {
        const { datagrams, poller } = tools
        const control = datagrams.controlOf(index)
        const client = socketAddressKey(datagrams.memory.view, datagrams.addressAt(index))
        const local = localAddressKey(control)
        this.#firstLocal ??= local
        // Most ports are contacted at a single address, whose keys need no string for an IPv4 client.
        const key = local === this.#firstLocal ? client : `${client}>${local}`
        const flow = this.#flows.get(key)
        if (flow?.isPolled === true) return this.#pass(key, flow, data)
        const name = datagrams.addressOf(index)
        const { host, port } = decodeDualStackAddress(name)
        const source = responseControl(control)
        const answer = (answer: Uint8Array): void => socket.sendTo(answer, name, source)
        const copy = Buffer.from(data)
        poller.again(() => this.#receive(copy, { key, address: host, port, answer }))
      },
      // Errors are ignored, because each error concerns only one client's datagram and not the
      // whole port.
      onFailed: () => undefined,
    })
    return socket
  }

  #receive(data: Uint8Array, from: Client): void {
    if (this.#socket === undefined) return
    const datagram = { data, atMs: this.#options.clock.nowMs() }
    if (!this.#deliver(datagram, from)) this.#held.add(datagram, from)
  }

  /** Sends or drops the datagram. Returns false if it must wait for another node instead. */
  #deliver({ data, atMs }: Datagram, from: Client): boolean {
    const flow = this.#flows.get(from.key) ?? this.#begin(from)
    if (flow === 'wait') return false
    if (flow === undefined) this.#refused += 1
    else this.#pass(from.key, flow, data, atMs)
    return true
  }

  #pass(key: FlowKey, flow: DatagramFlow, data: Uint8Array, atMs?: number): void {
    this.#flows.delete(key)
    this.#flows.set(key, flow)
    flow.send(data, atMs)
  }

  #begin(from: Client): DatagramFlow | 'wait' | undefined {
    const { clock, limits, mesh } = this.#options
    const tried = new Set<TaskBackend>()
    for (;;) {
      const backend = this.pool.pick(clock.nowMs(), tried, from.address)
      if (backend === undefined) return undefined
      const { place } = backend
      // The pool chooses a silent node only if there is no other.
      if ('nodeId' in place && mesh.silentNodes?.has(place.nodeId) === true) return 'wait'
      tried.add(backend)
      const [oldest] = this.#flows.values()
      if (this.#flows.size >= limits.udpFlowsPerPortMax) oldest?.destroy()
      try {
        const flow = this.#makeFlow(from, backend)
        noteSuccess(backend)
        backend.flows.add(flow)
        this.#flows.set(from.key, flow)
        return flow
      } catch (error) {
        // The task's network is gone, or no descriptor is free.
        if (!(error instanceof CodedError)) throw error
        noteFailure(backend, clock.nowMs())
      }
    }
  }

  #makeFlow(from: Client, backend: TaskBackend): DatagramFlow {
    const { clock } = this.#options
    const meter = new FlowMeter(backend, clock.nowMs)
    let received = 0
    let isOpen = true
    const destroy = (): void => {
      if (!isOpen) return
      isOpen = false
      upstream.close()
      backend.flows.delete(flow)
      this.#flows.delete(from.key)
      this.pool.sweep()
    }
    const events: DatagramEvents = {
      onFailed: (isRefused = false) => {
        if ('nodeId' in place) this.#options.mesh.silentNodes?.add(place.nodeId)
        noteFailure(backend, clock.nowMs())
        destroy()
        for (const datagram of unanswered?.toRepeat(isRefused) ?? []) this.#held.add(datagram, from)
      },
      onMessage: (data) => {
        unanswered?.noteResponse()
        meter.noteBytes(data.length, false)
        if (this.#socket !== undefined) from.answer(data)
      },
    }
    const { place } = backend
    const unanswered = 'nodeId' in place ? new UnansweredDatagrams() : undefined
    const client = { address: from.address, port: from.port }
    const upstream =
      'address' in place
        ? this.#openTask(backend, { place, from: client, ...events })
        : this.#openRemote(place, client, events)
    const flow: DatagramFlow = {
      activeAtMs: () => meter.activeAtMs(),
      // A UDP client never counts as waiting for a response, because not every datagram gets one.
      isAwaited: () => false,
      received: () => received,
      isPolled: upstream instanceof PolledDatagrams || upstream instanceof TunnelDatagrams,
      send: (data, atMs) => {
        received += 1
        meter.noteBytes(data.length, true)
        unanswered?.noteSent(data, atMs ?? meter.activeAtMs())
        upstream.send(data)
      },
      end: destroy,
      destroy,
    }
    return flow
  }

  #openRemote(place: RemoteBackend, client: ClientAddress, events: DatagramEvents): DatagramPipe {
    const { mesh } = this.#options
    const tunnel = mesh.tunnelTo?.(place.nodeId)
    if (tunnel?.takesFlows !== true) return mesh.datagrams(place, { client, ...events })
    const pipe = new TunnelDatagrams(tunnel, events)
    pipe.open({ taskId: place.taskId, port: place.port, client })
    return pipe
  }

  /** Opens a socket that is connected to a task on this node. Throws with the errno. */
  #openTask(backend: TaskBackend, { place, from, onMessage, onFailed }: TaskPipe): DatagramPipe {
    const tools = relayTools()
    const opened = openTaskDescriptor(this.#options, { place, client: from.address })
    const { fd, target, hidden } = opened
    const result = tools.calls.connect(fd, { host: target, port: place.port })
    if (result < 0) {
      tools.calls.close(fd)
      throw systemError(`UDP to ${target} port ${place.port}`, -result)
    }
    const socket = new PolledDatagrams({ tools, fd, onMessage, onFailed })
    noteHidden(backend, hidden)
    return socket
  }
}

export interface PolledDatagramsPlan {
  readonly tools: RelayTools
  /** The socket takes ownership of this descriptor. */
  readonly fd: number
  /** True for the socket of a published port, which other processes may inherit. */
  readonly isListener?: true
  /** True if many datagrams may be waiting in an inherited socket. */
  readonly hasBacklog?: boolean
  /**
   * `index` locates the sender's address in `tools.datagrams`. The address and the data are valid
   * only during the call.
   */
  readonly onMessage: (data: Uint8Array, index: number) => void
  /**
   * Called when the peer's port is closed or unreachable. The code that opened the socket should
   * then close it.
   */
  readonly onFailed: () => void
}

/** A UDP socket that is served by the poller. */
export class PolledDatagrams implements PolledDescriptor {
  readonly #plan: PolledDatagramsPlan
  #isOpen = true
  #isWatched = false
  #cancelBacklog: (() => void) | undefined

  /** Closes the descriptor and throws `unavailable` if the poller cannot watch it. */
  constructor(plan: PolledDatagramsPlan) {
    this.#plan = plan
    if (plan.hasBacklog === true) this.#resume()
    if (plan.hasBacklog === true || this.#watch()) return
    this.close()
    throw new CodedError('unavailable', 'the kernel cannot watch any more sockets')
  }

  /** Sends to the connected peer. The datagram is dropped if the kernel has no room for it. */
  send(data: Uint8Array): void {
    if (this.#isOpen) this.#check(this.#plan.tools.calls.send(this.#plan.fd, data))
  }

  /** Sends to an encoded socket address. Errors are ignored, because they concern only that recipient. */
  sendTo(data: Uint8Array, name: Uint8Array, control: Uint8Array): void {
    if (this.#isOpen) this.#plan.tools.calls.sendTo(this.#plan.fd, data, name, control)
  }

  close(): void {
    if (!this.#isOpen) return
    this.#isOpen = false
    const { fd, tools, isListener } = this.#plan
    if (isListener === true) {
      // Another process may hold the socket, so closing would not remove it from epoll.
      this.pause()
      forgetSocket(fd)
    } else tools.poller.forget(fd)
    tools.calls.close(fd)
  }

  /** Stops reading. Datagrams then wait in the kernel, and the socket can still send. */
  pause(): void {
    this.#cancelBacklog?.()
    if (this.#isWatched) this.#plan.tools.poller.remove(this.#plan.fd)
    this.#isWatched = false
  }

  /** Starts reading, beginning with the datagrams that have waited. */
  #resume(): void {
    this.#cancelBacklog = workOffBacklog(
      () => this.#read(1),
      () => {
        if (!this.#watch()) this.#resume()
      },
    )
  }

  onReady(): void {
    this.#read(batchesPerTurn)
  }

  #watch(): boolean {
    this.#isWatched = this.#plan.tools.poller.add(this.#plan.fd, EPOLLIN, this)
    return this.#isWatched
  }

  /** Reports whether the socket has no more datagrams. */
  #read(batchesMax: number): boolean {
    const { fd, tools, onMessage } = this.#plan
    const { datagrams } = tools
    for (let batch = 0; batch < batchesMax && this.#isOpen; batch++) {
      const count = datagrams.receive(fd)
      if (count < 0) {
        this.#check(count)
        return true
      }
      for (let index = 0; index < count && this.#isOpen; index++) {
        onMessage(datagrams.bytesOf(index), index)
      }
      if (datagrams.isDrained) return true
    }
    return false
  }

  #check(result: number): void {
    if (result < 0 && result !== -EAGAIN) this.#plan.onFailed()
  }
}
