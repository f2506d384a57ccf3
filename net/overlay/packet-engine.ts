// The event loop of the data plane thread. One epoll instance watches the TAP devices, the UDP
// socket and the TCP connections.
//
//   TAP --read--> check --> encrypt --> send batch --> UDP       or --> link --> TCP
//   TAP <--write-- check <-- decrypt <-- reassembly <-- UDP      or <-- link <-- TCP
//
// Frames are not copied. An outbound frame is read into a buffer with headroom and encrypted
// directly into the send buffer. An inbound frame is decrypted in place.
//
// While a send queue is full, the TAP devices are not read, which applies backpressure to the
// containers. Paths are chosen in path-manager.ts, peers are tracked in peer-table.ts, and
// handshakes run in the main thread.

import { unreachable } from '../../core/base/assert.ts'
import { CodedError } from '../../core/base/error.ts'
import type { Log } from '../../core/base/log-record.ts'
import { steadyMs } from '../linux/clock.ts'
import { EAGAIN } from '../linux/constants.ts'
import { EPOLLIN, EPOLLOUT, Epoll } from '../linux/sockets/epoll.ts'
import { drainEventFd } from '../linux/sockets/eventfd.ts'
import { UdpSocket } from '../linux/sockets/udp.ts'
import { closeFd, errno } from '../native/ffi.ts'
import { Memory } from '../native/memory.ts'
import { syscallBatch } from '../native/syscall-batch.ts'
import { isMembershipReport, writeMac } from './ethernet.ts'
import { FirstFrames } from './first-frames.ts'
import { ownNode, solicitationBytes } from './forwarding-table.ts'
import { type Heap, IdleCollector } from './idle-collector.ts'
import { Inbound, type OpenedDatagram, type Origin } from './inbound.ts'
import { writeNeighborAnswer } from './neighbor-responder.ts'
import { AttachedNetwork, type OutboundFrame } from './network.ts'
import { frameRoomBytes, Outbound } from './outbound.ts'
import { PathManager } from './path-manager.ts'
import type { OverlayPeer } from './peer.ts'
import { PeerTable } from './peer-table.ts'
import type { PlaneEndpoints, PlaneStats } from './plane.ts'
import type { PlaneCommand, PlaneReport, WorkerSettings } from './plane-messages.ts'
import { SendBatch } from './send-batch.ts'
import { count, countersOf, type Drops } from './tally.ts'
import { queueBytesMax } from './tcp-link.ts'
import { frameBytesMax, groupBytesMax, vnetBytes } from './wire.ts'

const memoryBytes = 4 * 1024 * 1024
/** The maximum number of frames read from one TAP device before other descriptors are served. */
const framesPerTurn = 32
const shortFrameBytes = 2_048
/** The maximum number of batches read from the UDP socket before the TAP devices are served. */
const receivesPerTurn = 4
/**
 * The maximum time for which the thread sleeps. A limit is needed because the process cannot exit
 * while the thread is blocked.
 */
const sleepMsMax = 1_000
/**
 * The interval at which the thread checks whether a TCP connection is still congested. The thread
 * does not read container traffic during the congestion.
 */
const congestedWakeMs = 2

export interface PacketEngineOptions {
  readonly settings: WorkerSettings
  readonly receive: () => PlaneCommand | undefined
  readonly report: (report: PlaneReport) => void
  /** Replaces the system's monotonic clock. */
  readonly steadyMs?: () => number
  /** Replaces the thread's heap. */
  readonly heap?: Heap
}

export class PacketEngine {
  readonly #options: PacketEngineOptions
  readonly #syscalls = syscallBatch()
  readonly #memory = new Memory(memoryBytes)
  readonly #epoll = new Epoll()
  readonly #steadyMs: () => number
  readonly #collector: IdleCollector
  readonly #firstFrames = new FirstFrames(this.#memory)
  readonly #socket: UdpSocket
  readonly #batch: SendBatch
  readonly #outbound: Outbound
  readonly #inbound: Inbound
  readonly #paths: PathManager
  readonly #networks = new Map<number, AttachedNetwork>()
  readonly #byTap = new Map<number, AttachedNetwork>()
  readonly #peers: PeerTable
  readonly #drops: Drops = {}
  readonly #frameAt: number
  readonly #relayAt: number
  /** Whether reading from the containers is paused because a send queue is full. */
  #isPaused = false
  /** The TAP devices that epoll ignores until the pause ends. */
  readonly #pausedTaps: AttachedNetwork[] = []
  #turn = 0
  #isClosed = false
  #nowMs: number

  /** Binds the UDP socket. Throws `unavailable` if the port is in use. */
  constructor(options: PacketEngineOptions) {
    this.#options = options
    this.#steadyMs = options.steadyMs ?? steadyMs
    this.#nowMs = this.#steadyMs()
    this.#collector = new IdleCollector(this.#nowMs, options.heap)
    const { settings } = options
    const memory = this.#memory
    this.#socket = new UdpSocket({
      memory,
      host: settings.host,
      port: settings.port,
      sendBytesMax: queueBytesMax,
    })
    this.#batch = new SendBatch({
      memory,
      socket: this.#socket,
      onFault: (fault, addressAt) => this.#paths.onFault(fault, addressAt),
    })
    this.#peers = new PeerTable({
      memory,
      ownId: settings.ownId,
      networks: this.#networks,
      paths: () => this.#paths,
      inbound: () => this.#inbound,
    })
    this.#frameAt =
      memory.take(frameRoomBytes + vnetBytes + frameBytesMax + 64) + frameRoomBytes + vnetBytes
    this.#relayAt = memory.take(groupBytesMax)
    this.#outbound = new Outbound({
      memory,
      batch: this.#batch,
      onBulk: (peer) => this.#paths.openBulk(peer, this.#nowMs),
    })
    this.#paths = new PathManager({
      memory,
      socket: this.#socket,
      outbound: this.#outbound,
      epoll: this.#epoll,
      rekeyMs: settings.rekeyMs,
      peers: () => this.#peers.all(),
      peerOfId: (id) => this.#peers.withId(id),
      inbound: () => this.#inbound,
      report: options.report,
      log: (...record) => this.#log(...record),
    })
    this.#inbound = new Inbound({
      memory,
      drops: this.#drops,
      sessions: this.#peers.sessions,
      networks: this.#networks,
      onAuthenticated: (group) => {
        const { peer, session } = group
        if (session !== peer.current) this.#peers.confirm(peer, session, this.#nowMs)
        this.#paths.onAuthenticated(group, this.#nowMs)
      },
      onPing: (peer, origin, ping) => this.#paths.onPing(peer, origin, ping),
      onPong: (peer, pong) => this.#paths.onPong(peer, pong, this.#nowMs),
      onBye: (peer) => this.#paths.onBye(peer),
      onRelay: (from, tag, opened) => this.#relay(from, tag, opened),
      onHandshake: (bytes, origin) => this.#paths.receiveHandshake(bytes, origin),
    })
    this.#epoll.add(settings.wakeFd, EPOLLIN)
    this.#epoll.add(this.#socket.fd, EPOLLIN)
    options.report({ type: 'opened', port: this.#socket.port })
  }

  /** Runs the event loop until the `close` command arrives. */
  run(): void {
    while (!this.#isClosed) this.takeTurn()
    this.#close()
  }

  /**
   * Runs one iteration of the event loop. This is a separate function because V8 is slow to
   * optimize a function that contains an endless loop, both at startup and after every
   * deoptimization.
   */
  takeTurn(): void {
    const paths = this.#paths
    const outbound = this.#outbound
    const limitMs = outbound.isCongested ? congestedWakeMs : sleepMsMax
    const dueMs = paths.wakeAtMs - this.#nowMs
    const ready = this.#epoll.wait(dueMs > limitMs ? limitMs : Math.max(0, Math.ceil(dueMs)))
    const nowMs = this.#steadyMs()
    this.#turn++
    this.#nowMs = nowMs
    outbound.nowMs = nowMs
    for (let index = 0; index < ready; index++) this.#serve(index)
    if (nowMs >= this.#firstFrames.expiresAtMs) this.#sendFirstFrames()
    this.#batch.flush()
    paths.links.flush()
    this.#watchQueues()
    if (nowMs >= paths.wakeAtMs) {
      this.#peers.expireSessions(nowMs)
      paths.tick(nowMs)
      this.#sendFirstFrames()
      this.#batch.flush()
      paths.links.flush()
    }
    this.#collector.noteTurn(nowMs)
  }

  #serve(index: number): void {
    const fd = this.#epoll.fdAt(index)
    if (fd === this.#socket.fd) return this.#serveSocket(this.#epoll.eventsAt(index))
    const network = this.#byTap.get(fd)
    if (network !== undefined) this.#serveTap(network)
    else if (fd === this.#options.settings.wakeFd) this.#serveCommands()
    else this.#paths.links.serve(fd, this.#epoll.eventsAt(index), this.#nowMs)
  }

  #serveSocket(events: number): void {
    if ((events & EPOLLOUT) !== 0) {
      this.#batch.flush()
      if (!this.#batch.isBlocked) this.#epoll.change(this.#socket.fd, EPOLLIN)
    }
    for (let turn = 0; turn < receivesPerTurn; turn++) {
      const buffers = this.#socket.receive()
      for (let index = 0; index < buffers; index++) this.#takeBuffer(index)
      this.#inbound.flush()
      if (this.#socket.received.isDrained) return
    }
  }

  #takeBuffer(index: number): void {
    const { received } = this.#socket
    const start = received.bufferAt(index)
    const end = start + received.lengthOf(index)
    const piece = Math.max(1, received.pieceBytesOf(index))
    const origin: Origin = { type: 'udp', addressAt: received.addressAt(index) }
    for (let at = start; at < end; at += piece) {
      this.#inbound.take({ memory: this.#memory, at, length: Math.min(piece, end - at), origin })
    }
  }

  #serveTap(network: AttachedNetwork): void {
    if (this.#isPaused) {
      this.#epoll.change(network.fd, 0)
      this.#pausedTaps.push(network)
      return
    }
    // A path may have opened in this turn, and new frames must not overtake its queue.
    if (this.#paths.wakeAtMs <= this.#nowMs) this.#sendFirstFrames()
    const isBurst = network.lastTurn === this.#turn - 1
    network.lastTurn = this.#turn
    this.#readTap(network, isBurst)
  }

  /**
   * Reads frames from a TAP device. A short first frame is often latency-sensitive, so it is sent
   * before the next read. Usually no other frame follows a short frame, so this method then stops
   * reading. The exception is a burst (`isBurst`), which means that the previous event loop
   * iteration also read frames.
   */
  #readTap(network: AttachedNetwork, isBurst: boolean): void {
    const address = this.#memory.locate(this.#frameAt - vnetBytes)
    const { read } = this.#syscalls.callees
    for (let turn = 0; turn < framesPerTurn; turn++) {
      const got = this.#syscalls.call(read, network.fd, address, vnetBytes + frameBytesMax)
      if (got < 0) {
        if (errno() !== EAGAIN) this.#loseTap(network)
        return
      }
      if (got > vnetBytes) this.#takeFrame({ network, at: this.#frameAt, length: got - vnetBytes })
      if (turn === 0 && got < shortFrameBytes) {
        this.#batch.flush()
        if (!isBurst) return
      }
      if (this.#batch.isBlocked || this.#outbound.isCongested) return
    }
  }

  /** Stops watching a TAP device that was deleted from outside the agent. */
  #loseTap(network: AttachedNetwork): void {
    this.#log('warn', 'overlay.tap-lost', { vni: network.vni, name: network.name })
    this.#epoll.remove(network.fd)
    this.#byTap.delete(network.fd)
  }

  #takeFrame(frame: OutboundFrame): void {
    const { network, at, length } = frame
    const verdict = network.table.checkOutbound(this.#memory.view, at, length)
    if (verdict === 'forward') {
      const peer = this.#peers.byIndex[network.table.target]
      if (peer !== undefined) this.#forward(peer, frame)
    } else if (verdict === 'flood') this.#flood(frame)
    else if (verdict === 'answer') this.#answerNeighbor(frame)
    else count(network.tally.dropped, verdict)
  }

  #forward(peer: OverlayPeer, frame: OutboundFrame): void {
    this.#paths.need(peer, this.#nowMs)
    if (isOpening(peer)) this.#firstFrames.add([peer], frame, this.#nowMs)
    else this.#outbound.sendFrame(peer, frame)
  }

  #flood(frame: OutboundFrame): void {
    const { network, at, length } = frame
    if (!network.mayFlood(this.#nowMs)) return count(network.tally.dropped, 'flood-limited')
    // The bridges flood all multicast traffic, so a membership report is not worth opening a path.
    const isReport = isMembershipReport(this.#memory.view, at, length)
    const waiting: OverlayPeer[] = []
    for (const owner of network.table.owners()) {
      const peer = owner === ownNode ? undefined : this.#peers.byIndex[owner]
      if (peer === undefined || (isReport && !peer.isKept)) continue
      this.#paths.needForBroadcast(peer, this.#nowMs)
      if (isOpening(peer)) waiting.push(peer)
      else this.#outbound.sendFrame(peer, frame)
    }
    this.#firstFrames.add(waiting, frame, this.#nowMs)
  }

  #sendFirstFrames(): void {
    this.#firstFrames.release(this.#nowMs, (peer, frame) => this.#outbound.sendFrame(peer, frame))
  }

  #answerNeighbor(frame: OutboundFrame): void {
    const { asked } = frame.network.table
    if (asked === undefined || frame.length > solicitationBytes + 64) return
    const length = writeNeighborAnswer(this.#memory.bytes, frame.at, asked.mac)
    this.#memory.bytes.fill(0, frame.at - vnetBytes, frame.at)
    const { write } = this.#syscalls.callees
    const from = this.#memory.locate(frame.at - vnetBytes)
    this.#syscalls.call(write, frame.network.fd, from, length + vnetBytes)
  }

  /**
   * Pauses reading from the TAP devices while a send queue is full, and resumes when the queue has
   * drained.
   */
  #watchQueues(): void {
    if (this.#batch.isBlocked) this.#epoll.change(this.#socket.fd, EPOLLIN | EPOLLOUT)
    const isOver = this.#outbound.isCongested && this.#paths.links.isCongested(this.#nowMs)
    this.#outbound.isCongested = isOver
    this.#isPaused = this.#batch.isBlocked || isOver
    if (this.#isPaused || this.#pausedTaps.length === 0) return
    for (const { fd } of this.#pausedTaps) if (this.#byTap.has(fd)) this.#epoll.change(fd, EPOLLIN)
    this.#pausedTaps.length = 0
  }

  /**
   * Forwards an encrypted message from one peer to another. This node acts as a relay between the
   * two peers.
   */
  #relay(from: OverlayPeer, tag: number, opened: OpenedDatagram): void {
    const to = this.#peers.withTag(tag)
    const { path } = to ?? {}
    if (to?.node === undefined || path === undefined || path.type === 'relay' || to === from) {
      return count(from.tally.dropped, 'no-relay')
    }
    const { bytes, view } = this.#memory
    let { at } = opened
    if (opened.memory !== this.#memory) {
      if (opened.length > groupBytesMax) return count(from.tally.dropped, 'oversized')
      at = this.#relayAt
      bytes.set(opened.memory.bytes.subarray(opened.at, opened.at + opened.length), at)
    }
    writeMac(view, at + 4, from.tag)
    view.setUint16(at + 10, 1)
    this.#outbound.send(to, path, { headAt: at, headLength: opened.length, at: 0, length: 0 })
  }

  #serveCommands(): void {
    drainEventFd(this.#options.settings.wakeFd)
    for (;;) {
      const command = this.#options.receive()
      if (command === undefined) return
      try {
        this.#execute(command)
      } catch (error) {
        // A command can fail, for example because a TAP descriptor is invalid. Such a failure must
        // not stop the other networks.
        if (!(error instanceof CodedError)) throw error
        this.#log('error', 'overlay.refused', { what: command.type, reason: error.message })
      }
    }
  }

  #execute(command: PlaneCommand): void {
    switch (command.type) {
      case 'network':
        return this.#addNetwork(new AttachedNetwork(command.network))
      case 'network-removed':
        return this.#removeNetwork(command.vni)
      case 'endpoints':
        return this.#setEndpoints(command.vni, command.change)
      case 'nodes':
        this.#paths.isRelay = command.isRelay
        return this.#peers.setNodes(command.nodes, this.#nowMs)
      case 'session':
        return this.#peers.addSession(command, this.#nowMs)
      case 'handshake': {
        const peer = this.#peers.withId(command.peer)
        return this.#paths.sendHandshake(peer, command, this.#nowMs)
      }
      case 'adopt':
        return this.#paths.links.adopt(command.fd, command.head, this.#nowMs)
      case 'stats':
        return this.#options.report({ type: 'stats', number: command.number, stats: this.#stats() })
      case 'close':
        // The rest of this turn still uses the descriptors.
        this.#isClosed = true
        return
      default:
        return unreachable(command)
    }
  }

  #addNetwork(network: AttachedNetwork): void {
    this.#removeNetwork(network.vni)
    this.#networks.set(network.vni, network)
    this.#byTap.set(network.fd, network)
    this.#epoll.add(network.fd, EPOLLIN)
  }

  #removeNetwork(vni: number): void {
    const network = this.#networks.get(vni)
    if (network === undefined) return
    this.#networks.delete(vni)
    if (this.#byTap.delete(network.fd)) this.#epoll.remove(network.fd)
    closeFd(network.fd)
    this.#peers.chooseNeighbors(this.#nowMs)
  }

  #setEndpoints(vni: number, change: PlaneEndpoints): void {
    const table = this.#networks.get(vni)?.table
    if (table === undefined) return
    if (change.isComplete) table.clear()
    for (const mac of change.removed) table.remove(mac)
    for (const { mac, addresses, nodeId } of change.set) {
      const isOwn = nodeId === this.#options.settings.ownId
      table.set({ mac, addresses, owner: isOwn ? ownNode : this.#peers.take(nodeId).index })
    }
    this.#peers.chooseNeighbors(this.#nowMs)
  }

  #log(...record: Parameters<Log>): void {
    this.#options.report({ type: 'log', record })
  }

  #stats(): PlaneStats {
    const peers = [...this.#peers.all()].filter((peer) => peer.node !== undefined)
    return {
      peers: peers.map((peer) => this.#paths.statsOf(peer)),
      networks: [...this.#networks.values()].map(({ vni, tally }) => ({
        vni,
        ...countersOf(tally),
      })),
      dropped: { ...this.#drops },
    }
  }

  #close(): void {
    this.#paths.sayBye()
    this.#batch.flush()
    this.#paths.links.flush()
    for (const vni of [...this.#networks.keys()]) this.#removeNetwork(vni)
    this.#peers.close()
    this.#paths.links.close()
    this.#socket.close()
    this.#epoll.close()
    this.#options.report({ type: 'closed' })
  }
}

/** Reports whether frames for the peer should wait for a path that is opened on demand. */
function isOpening(peer: OverlayPeer): boolean {
  return !peer.hasPath && !peer.isKept
}
