// One published UDP port. A client's address and port name its flow: all its datagrams go to the
// backend that got the first, until it is silent for a minute (or 10 s if it never spoke twice, as
// DNS clients do, who use a new port for each question). When there are too many flows, the one
// that was silent the longest makes room.
//
// Each flow has a socket of its own towards the backend, connected, so that answers are told apart
// by the kernel and it reports a port that nobody listens on. Between a client and a task of this
// node they go by system calls alone where the system allows it (fast-datagrams.ts); so they do to a
// task of another node, where a tunnel stands (tunnel-datagrams.ts).

import { assert } from '../../core/base/assert.ts'
import { CodedError, hasCode } from '../../core/base/error.ts'
import { DatagramSocket } from '../linux/sockets/datagram-socket.ts'
import { openUdpSocket } from '../linux/sockets/socket.ts'
import { decodeDualStackAddress, socketAddressKey } from '../linux/sockets/socket-address.ts'
import { systemError } from '../native/ffi.ts'
import {
  BackendPool,
  type ClientFlow,
  type LocalBackend,
  noteFailure,
  noteSuccess,
  type RemoteBackend,
  type TaskBackend,
} from './backend.ts'
import { FastDatagrams } from './fast-datagrams.ts'
import { relayTools } from './fast-path.ts'
import type { RelayTools } from './fast-relay.ts'
import { explainListen, openForBoth } from './listen.ts'
import { noteHidden, openTaskDescriptor } from './local-delivery.ts'
import type { DatagramEvents, DatagramPipe } from './mesh/mesh.ts'
import type { ClientAddress } from './mesh/mesh-target.ts'
import { TunnelDatagrams } from './mesh/tunnel-datagrams.ts'
import type { PortOptions, PortState, ProtocolPort } from './published-port.ts'

const listenRetryMs = 1_000

/** Of a client's address and port. */
type FlowKey = number | string

interface Client extends ClientAddress {
  readonly key: FlowKey
  readonly answer: (data: Uint8Array) => void
}

interface DatagramFlow extends ClientFlow {
  readonly backend: TaskBackend
  /** Datagrams that came from the client. */
  readonly received: () => number
  /** Its datagrams may be sent in a turn of the poller. */
  readonly isFast: boolean
  readonly send: (data: Uint8Array) => void
}

export class UdpPort implements ProtocolPort {
  readonly pool = new BackendPool()
  readonly #options: PortOptions
  readonly #closing = new AbortController()
  /** In the order of their last datagram from the client. */
  readonly #flows = new Map<FlowKey, DatagramFlow>()
  readonly #tools: RelayTools | undefined
  #socket: { readonly close: () => void } | undefined
  #state: PortState = { state: 'starting' }
  #refused = 0

  constructor(options: PortOptions) {
    this.#options = options
    this.#tools = options.hasFastPath === false ? undefined : relayTools()
    this.#open().catch((error) => this.#fail(error))
  }

  state(): PortState {
    return { ...this.#state, connections: this.#flows.size, held: 0, refused: this.#refused }
  }

  /**
   * After a change of the pool: datagrams know no end, so the flows of a task that left the table
   * without being drained move on to another with their next datagram.
   */
  wake(isDraining: (backend: TaskBackend) => boolean): void {
    for (const backend of this.pool.all()) {
      if (backend.isChosen || isDraining(backend)) continue
      // Those that other nodes carry here are among them.
      for (const flow of [...backend.flows]) flow.destroy()
    }
  }

  /** Ends the flows that have been silent for too long. */
  expire(nowMs: number): void {
    const { udpIdleMs, udpOneShotIdleMs } = this.#options.limits
    for (const flow of this.#flows.values()) {
      const idleMs = nowMs - flow.activeAtMs()
      if (idleMs >= (flow.received() > 1 ? udpIdleMs : udpOneShotIdleMs)) flow.destroy()
    }
  }

  close(): void {
    this.#closing.abort()
    for (const flow of this.pool.all().flatMap(({ flows }) => [...flows])) flow.destroy()
    this.#socket?.close()
    this.#socket = undefined
  }

  async #open(): Promise<void> {
    const { clock, port, log } = this.#options
    const signal = this.#closing.signal
    while (!signal.aborted) {
      try {
        this.#socket = this.#tools === undefined ? this.#listen() : this.#listenFast(this.#tools)
        this.#state = { state: 'listening' }
        return
      } catch (error) {
        const reason = explainListen(port, 'udp', error)
        if (this.#state.reason !== reason) log('warn', 'ingress.listen-failed', { port, reason })
        this.#state = { state: 'failed', reason }
      }
      await clock.sleep(listenRetryMs, signal).catch(() => undefined)
    }
  }

  #listenFast(tools: RelayTools): FastDatagrams {
    const socket = new FastDatagrams({
      tools,
      fd: openForBoth(this.#options.port, openUdpSocket),
      onMessage: (data, index) => {
        const { datagrams, poller } = tools
        const key = socketAddressKey(datagrams.memory.view, datagrams.addressAt(index))
        const flow = this.#flows.get(key)
        if (flow?.isFast === true) return this.#pass(key, flow, data)
        const name = datagrams.addressOf(index)
        const { host, port } = decodeDualStackAddress(name)
        const answer = (answer: Uint8Array): void => socket.sendTo(answer, name)
        const kept = Buffer.from(data)
        poller.again(() => this.#receive(kept, { key, address: host, port, answer }))
      },
      // Of one client's datagram; the next is another's.
      onFailed: () => undefined,
    })
    return socket
  }

  #listen(): DatagramSocket {
    const socket: DatagramSocket = new DatagramSocket({
      fd: openForBoth(this.#options.port, openUdpSocket),
      onMessage: (data, from) => {
        const answer = (answer: Uint8Array): void => socket.send(answer, from)
        const { host, port } = from
        this.#receive(data, { key: `${host} ${port}`, address: host, port, answer })
      },
      // A client that cannot be reached is no fault of the port.
      onError: () => undefined,
    })
    return socket
  }

  #fail(error: unknown): void {
    const reason = explainListen(this.#options.port, 'udp', error)
    this.#state = { state: 'failed', reason }
    this.#options.log('error', 'ingress.failed', { port: this.#options.port, reason })
  }

  #receive(data: Uint8Array, from: Client): void {
    if (this.#closing.signal.aborted) return
    const { key } = from
    const flow = this.#flows.get(key) ?? this.#begin(from)
    if (flow === undefined) {
      this.#refused += 1
      return
    }
    this.#pass(key, flow, data)
  }

  #pass(key: FlowKey, flow: DatagramFlow, data: Uint8Array): void {
    this.#flows.delete(key)
    this.#flows.set(key, flow)
    flow.send(data)
  }

  #begin(from: Client): DatagramFlow | undefined {
    const { clock, limits } = this.#options
    const tried = new Set<TaskBackend>()
    for (;;) {
      const backend = this.pool.pick(clock.nowMs(), tried, from.address)
      if (backend === undefined) return undefined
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
        // Its network is gone, or there are no descriptors.
        if (!(error instanceof CodedError)) throw error
        noteFailure(backend, clock.nowMs())
      }
    }
  }

  #makeFlow(from: Client, backend: TaskBackend): DatagramFlow {
    const { clock } = this.#options
    let activeAtMs = clock.nowMs()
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
      onFailed: () => {
        noteFailure(backend, clock.nowMs())
        destroy()
      },
      onMessage: (data) => {
        activeAtMs = clock.nowMs()
        backend.bytesOut += data.length
        if (this.#socket !== undefined) from.answer(data)
      },
    }
    const { place } = backend
    const client = { address: from.address, port: from.port }
    const upstream =
      'address' in place
        ? this.#openTask(backend, { place, from: client, ...events })
        : this.#openRemote(place, client, events)
    const send = (data: Uint8Array): void => {
      activeAtMs = clock.nowMs()
      received += 1
      backend.bytesIn += data.length
      upstream.send(data)
    }
    const flow: DatagramFlow = {
      backend,
      activeAtMs: () => activeAtMs,
      isAwaited: () => false, // A datagram need not be answered.
      received: () => received,
      isFast: upstream instanceof FastDatagrams || upstream instanceof TunnelDatagrams,
      send,
      end: destroy,
      destroy,
    }
    return flow
  }

  #openRemote(place: RemoteBackend, client: ClientAddress, events: DatagramEvents): DatagramPipe {
    const { mesh } = this.#options
    // What a tunnel brings comes in turns of the poller, and is passed on by system calls.
    const tunnel = this.#tools === undefined ? undefined : mesh.lineTo?.(place.nodeId)
    if (tunnel?.takesFlows !== true) return mesh.datagrams(place, { client, ...events })
    const pipe = new TunnelDatagrams(tunnel, events)
    pipe.open({ taskId: place.taskId, port: place.port, client })
    return pipe
  }

  /**
   * Carries the datagrams of a client that another node has; `close` of the pipe ends it. With `tools` all of it
   * happens in turns of the poller. Throws with the errno where the task cannot be reached.
   */
  carry(
    backend: TaskBackend,
    events: DatagramEvents & { readonly from: ClientAddress },
    tools?: RelayTools,
  ): DatagramPipe {
    const { clock } = this.#options
    const { place } = backend
    assert('address' in place, 'a task of this node')
    let activeAtMs = clock.nowMs()
    let isOpen = true
    const end = (): void => {
      if (!isOpen) return
      isOpen = false
      pipe.close()
      backend.flows.delete(flow)
      this.pool.sweep()
    }
    const fail = (): void => {
      end()
      events.onFailed()
    }
    const to: TaskPipe = {
      place,
      from: events.from,
      onMessage: (data) => {
        activeAtMs = clock.nowMs()
        backend.bytesOut += data.length
        events.onMessage(data)
      },
      onFailed: fail,
    }
    const pipe = tools ? this.#openFast(tools, backend, to) : this.#openPipe(backend, to)
    const flow: ClientFlow = {
      activeAtMs: () => activeAtMs,
      isAwaited: () => false,
      end: fail,
      destroy: fail,
    }
    noteSuccess(backend)
    backend.flows.add(flow)
    return {
      send: (data) => {
        activeAtMs = clock.nowMs()
        backend.bytesIn += data.length
        pipe.send(data)
      },
      close: end,
    }
  }

  /** Throws with the errno. */
  #openTask(backend: TaskBackend, to: TaskPipe): DatagramPipe {
    try {
      if (this.#tools !== undefined) return this.#openFast(this.#tools, backend, to)
    } catch (error) {
      if (!hasCode(error, 'unavailable', 'internal')) throw error
    }
    // What is missing here may not be missing there: the other kind of socket reports what it is.
    return this.#openPipe(backend, to)
  }

  #openFast(tools: RelayTools, backend: TaskBackend, to: TaskPipe): FastDatagrams {
    const { place, from, onMessage, onFailed } = to
    const opened = openTaskDescriptor(this.#options, { place, client: from.address })
    const { fd, target, hidden } = opened
    const result = tools.calls.connect(fd, { host: target, port: place.port })
    if (result < 0) {
      tools.calls.close(fd)
      throw systemError(`UDP to ${target} port ${place.port}`, -result)
    }
    const socket = new FastDatagrams({ tools, fd, onMessage, onFailed })
    noteHidden(backend, hidden)
    return socket
  }

  #openPipe(backend: TaskBackend, to: TaskPipe): DatagramPipe {
    const { place, from, onMessage, onFailed } = to
    const client = from.address
    const { fd, target, hidden } = openTaskDescriptor(this.#options, { place, client })
    const peer = { host: target, port: place.port }
    const socket = new DatagramSocket({ fd, peer, onMessage, onError: onFailed })
    noteHidden(backend, hidden)
    return socket
  }
}

interface TaskPipe extends DatagramEvents {
  readonly place: LocalBackend
  readonly from: ClientAddress
}
