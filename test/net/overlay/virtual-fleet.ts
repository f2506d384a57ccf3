// Runs the packet engines and handshakes of many nodes in one thread, in virtual time. The nodes use
// real sockets on loopback, and a pair of datagram sockets stands in for each TAP device.

import { readSync, writeSync } from 'node:fs'
import { present } from '../../../core/base/assert.ts'
import { defined } from '../../../core/base/defined.ts'
import type { NetworkId, NodeId } from '../../../core/base/id.ts'
import { closeEventFd, openEventFd, signalEventFd } from '../../../net/linux/sockets/eventfd.ts'
import { checked, closeFd, libc } from '../../../net/native/ffi.ts'
import { Handshakes } from '../../../net/overlay/handshakes.ts'
import { PacketEngine } from '../../../net/overlay/packet-engine.ts'
import type { PeerStats } from '../../../net/overlay/plane.ts'
import type { PlaneCommand, PlaneReport, TaggedNode } from '../../../net/overlay/plane-messages.ts'
import { vnetBytes } from '../../../net/overlay/wire.ts'
import { makeExchangeKeys } from '../../../net/secure/crypto.ts'
import { broadcast, frame, ip4Packet } from './frames.ts'

const [AF_UNIX, SOCK_DGRAM, SOCK_NONBLOCK] = [1, 2, 0o4000]
const host = '127.0.0.1'
const vni = 4096

export interface FleetOptions {
  readonly boxes: number
  /** If true, no node knows an address of a box. */
  readonly isBehindNat: boolean
  readonly isMetered: boolean
}

/** Node 0 is a manager without containers, and every other node is a box with one container. */
export class VirtualFleet {
  nowMs = 1_000_000
  readonly options: FleetOptions
  readonly nodes: readonly VirtualNode[]

  constructor(options: FleetOptions) {
    this.options = options
    this.nodes = Array.from({ length: options.boxes + 1 }, (_, at) => new VirtualNode(this, at))
    for (const node of this.nodes) node.configure()
    this.pass(3_000)
  }

  node(number: number): VirtualNode {
    return present(this.nodes[number], 'a node')
  }

  /** Lets the nodes exchange messages while no time passes. */
  settle(turns = 20): void {
    for (let turn = 0; turn < turns; turn++) for (const node of this.nodes) node.takeTurn()
  }

  pass(ms: number): void {
    const stepMs = ms > 6_000 ? 1_000 : 250
    for (let passedMs = 0; passedMs < ms; passedMs += stepMs) {
      this.nowMs += stepMs
      this.settle(3)
    }
    this.settle(8)
  }

  close(): void {
    for (const node of this.nodes) node.stop()
  }
}

interface Process {
  readonly engine: PacketEngine
  readonly handshakes: Handshakes
  readonly wakeFd: number
  readonly containerFd: number
}

export class VirtualNode {
  readonly number: number
  /** The numbers of the nodes that this node reports as silent. */
  readonly silent = new Set<number>()
  /** The number of hellos that this node has sent. */
  hellos = 0
  /** A frozen node responds to nothing. */
  isFrozen = false
  isDown = false
  readonly #fleet: VirtualFleet
  readonly #keys = makeExchangeKeys()
  readonly #commands: PlaneCommand[] = []
  #process: Process
  #port = 0
  #peers: readonly PeerStats[] = []

  constructor(fleet: VirtualFleet, number: number) {
    this.#fleet = fleet
    this.number = number
    this.#process = this.#start()
  }

  get id(): NodeId {
    return String(this.number) as NodeId
  }

  get mac(): string {
    return `02:42:0a:00:01:${this.number.toString(16).padStart(2, '0')}`
  }

  get address(): string {
    return `10.0.1.${this.number}`
  }

  get #facts(): TaggedNode {
    const { isBehindNat, isMetered } = this.#fleet.options
    return {
      id: this.id,
      tag: this.number + 1,
      addresses: isBehindNat && this.number > 0 ? [] : [host],
      port: this.#port,
      // No program can listen on this port.
      tcpPort: 0,
      key: this.#keys.publicKey,
      hasAes: true,
      isManager: this.number === 0,
      isDown: this.isDown,
      ...(isMetered && { isMetered }),
    }
  }

  /** Sends this node all nodes, and the containers of `members`. */
  configure(members: readonly VirtualNode[] = this.#fleet.nodes.slice(1)): void {
    const nodes = this.#fleet.nodes.filter((node) => node !== this).map((node) => node.#facts)
    this.#process.handshakes.setNodes(nodes)
    this.#commands.push({ type: 'nodes', nodes, isRelay: this.number === 0 })
    if (this.number === 0) return
    const set = members.map(({ mac, address, id }) => ({ mac, addresses: [address], nodeId: id }))
    this.#commands.push({ type: 'endpoints', vni, change: { set, removed: [], isComplete: true } })
  }

  /** Sends a datagram that ends with the byte `mark`. */
  send(to: VirtualNode | 'all', mark: number): void {
    const { mac, address } = to === 'all' ? { mac: broadcast, address: '10.0.1.255' } : to
    this.write(
      frame({ to: mac, from: this.mac, payload: ip4Packet(this.address, address, [mark]) }),
    )
  }

  write(bytes: Uint8Array): void {
    writeSync(this.#process.containerFd, Buffer.concat([Buffer.alloc(vnetBytes), bytes]))
    this.takeTurn()
  }

  /** Returns the last byte of each frame that the container has received since the last call. */
  received(): readonly number[] {
    const [buffer, marks]: [Buffer, number[]] = [Buffer.alloc(2_048), []]
    try {
      for (;;) marks.push(buffer.readUInt8(readSync(this.#process.containerFd, buffer) - 1))
    } catch (error) {
      if (Object(error).code !== 'EAGAIN') throw error
      return marks
    }
  }

  /** Returns the kind of each open path by the peer's number. */
  paths(): Readonly<Record<string, string>> {
    this.#commands.push({ type: 'stats', number: 0 })
    this.takeTurn()
    return Object.fromEntries(this.#peers.flatMap(({ id, path }) => (path ? [[id, path]] : [])))
  }

  takeTurn(): void {
    if (this.isFrozen) return
    // A readable descriptor keeps the engine from sleeping.
    signalEventFd(this.#process.wakeFd)
    this.#process.engine.takeTurn()
  }

  restart({ isCrash }: { readonly isCrash: boolean }): void {
    // An engine without peers cannot announce its end.
    if (isCrash) this.#commands.push({ type: 'nodes', nodes: [], isRelay: false })
    this.stop()
    this.isFrozen = false
    this.#process = this.#start()
    this.configure()
  }

  stop(): void {
    const { engine, wakeFd, containerFd } = this.#process
    this.#commands.push({ type: 'close' })
    signalEventFd(wakeFd)
    engine.run()
    this.#commands.length = 0
    closeEventFd(wakeFd)
    closeFd(containerFd)
  }

  #start(): Process {
    const steadyMs = (): number => this.#fleet.nowMs
    const wakeFd = openEventFd()
    const ends = Buffer.alloc(8)
    checked('new socket pair', libc().socketpair(AF_UNIX, SOCK_DGRAM | SOCK_NONBLOCK, 0, ends))
    const tap = { fd: ends.readInt32LE(0), name: 'tap' }
    const network = { id: 'shop' as NetworkId, vni, tap, mtu: 1380, guarded: [] }
    this.#commands.push({ type: 'network', network })
    const handshakes = new Handshakes({
      ownTag: this.number + 1,
      keys: () => this.#keys,
      hasAes: true,
      steadyMs,
      send: (peer, bytes, route) => {
        if (route === undefined) this.hellos++
        this.#commands.push({ type: 'handshake', peer, bytes, ...defined({ route }) })
      },
      onKeys: (peer, keys, route) => this.#commands.push({ type: 'session', peer, keys, route }),
    })
    const engine = new PacketEngine({
      settings: { ownId: this.id, host, port: this.#port, rekeyMs: 120_000, wakeFd },
      receive: () => this.#commands.shift(),
      report: (report) => this.#take(report, handshakes),
      steadyMs,
      heap: { sizeBytes: () => 0, shrink: () => undefined },
    })
    return { engine, handshakes, wakeFd, containerFd: ends.readInt32LE(4) }
  }

  #take(report: PlaneReport, handshakes: Handshakes): void {
    if (report.type === 'opened') this.#port = report.port
    else if (report.type === 'handshake-wanted') handshakes.request(report.peer)
    else if (report.type === 'handshake') handshakes.receive(report.bytes, report.route)
    else if (report.type === 'stats') this.#peers = report.stats.peers
    else if (report.type === 'silence') {
      this.silent[report.isSilent ? 'add' : 'delete'](Number(report.peer))
    }
  }
}
