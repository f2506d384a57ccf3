// How each peer is reached: by UDP, a TCP connection or a relay. Sets each peer's path by the rules of
// path-choice.ts, out of what is sent and received.
//
//   path-probes          pings, round-trip time, loss, path MTU
//   tcp-links            connections
//   handshake-transport  handshake messages, which take all paths until one answers

import type { Level, LogFields } from '../../core/base/log-record.ts'
import type { Epoll } from '../linux/sockets/epoll.ts'
import type { UdpSocket } from '../linux/sockets/udp.ts'
import type { Memory } from '../native/memory.ts'
import { HandshakeTransport } from './handshake-transport.ts'
import type { Inbound, OpenedDatagram, Origin } from './inbound.ts'
import type { Outbound } from './outbound.ts'
import {
  broken,
  choosePath,
  isUp,
  nextPingMs,
  type PathState,
  pinged,
  ponged,
  silentPath,
} from './path-choice.ts'
import { PathProbes } from './path-probes.ts'
import type { OverlayPeer, Path, PeerLink } from './peer.ts'
import type { PathKind, PeerStats } from './plane.ts'
import type { HandshakeRoute, PlaneReport } from './plane-messages.ts'
import type { SendFault } from './send-batch.ts'
import type { OverlaySession } from './session.ts'
import { SocketAddresses } from './socket-addresses.ts'
import { countersOf } from './tally.ts'
import { TcpLinks } from './tcp-links.ts'

/** How often a connection for bulk is tried, and how long it is kept in use without any. */
const bulkTryMs = 1_000
const bulkIdleMs = 10_000
/** So many pieces by UDP since the last tick are bulk, too, as who receives them sees it. */
const bulkPieces = 1_000
const relaysTried = 3
/** Between pings that answer what a peer does, not a timer. */
const extraPingPauseMs = 500
/** The side that answered the last handshake waits a little: one of the two is enough. */
const rekeyGraceMs = 10_000
const rekeyBytes = 2 ** 36
/** Older keys are not used, whatever happens. */
const keyMsMax = 600_000
const handshakeRetryMs = 1_000

/** What is known of the paths to one peer. */
interface PeerState {
  readonly paths: Record<PathKind, PathState>
  /** Addresses that may be it, as struct sockaddr. */
  candidates: readonly Uint8Array[]
  link: PeerLink | undefined
  relay: OverlayPeer | undefined
  /** When a connection for bulk was tried last. */
  bulkTriedMs: number
  dials: number
  /** Handshake messages sent since the last handshake. */
  handshakesSent: number
  handshakeWantedMs: number
  extraPingMs: number
  sentAtPing: number
  receivedAtTick: number
}

export interface PathManagerOptions {
  readonly memory: Memory
  readonly socket: UdpSocket
  readonly outbound: Outbound
  readonly epoll: Epoll
  readonly rekeyMs: number
  readonly inbound: () => Inbound
  readonly peers: () => Iterable<OverlayPeer>
  readonly peerOfId: (id: string) => OverlayPeer | undefined
  readonly report: (report: PlaneReport) => void
  readonly log: (level: Level, event: string, fields: LogFields) => void
}

export class PathManager {
  /** When tick() wants to be called. */
  wakeAtMs = 0
  readonly links: TcpLinks
  readonly #options: PathManagerOptions
  readonly #addresses: SocketAddresses
  readonly #probes: PathProbes
  readonly #handshakes: HandshakeTransport
  readonly #states = new Map<OverlayPeer, PeerState>()

  constructor(options: PathManagerOptions) {
    this.#options = options
    this.#addresses = new SocketAddresses(options.memory, options.socket.family)
    this.links = new TcpLinks({
      epoll: options.epoll,
      inbound: options.inbound,
      // The other side knows whose it is when something authentic has come.
      onOpened: ({ peer }, nowMs) => {
        if (peer !== undefined) this.#pingPath(peer, this.#stateOf(peer), { kind: 'tcp', nowMs })
      },
      onClosed: (link) => this.#loseLink(link),
    })
    const shared = { ...options, addresses: this.#addresses, links: this.links }
    this.#probes = new PathProbes(shared)
    this.#handshakes = new HandshakeTransport(shared)
  }

  /** The addresses of the peer's node are known, or have changed. */
  setAddresses(peer: OverlayPeer, nowMs: number): void {
    const { addresses = [], port = 0 } = peer.node ?? {}
    this.#stateOf(peer).candidates = addresses.flatMap(
      (host) => this.#addresses.encode({ host, port }) ?? [],
    )
    this.wakeAtMs = nowMs
  }

  // Handshakes

  /** False: nobody expects it, and it is dropped. */
  receiveHandshake(bytes: Uint8Array, origin: Origin): boolean {
    return this.#handshakes.receive(bytes, origin)
  }

  /** Sends a handshake message by its route, or by all paths that may lead to the peer. */
  sendHandshake(
    peer: OverlayPeer | undefined,
    message: { readonly bytes: Uint8Array; readonly route?: HandshakeRoute },
    nowMs: number,
  ): void {
    const { bytes, route } = message
    if (route !== undefined) return this.#handshakes.answer(bytes, route)
    if (peer?.node === undefined) return
    this.#handshakes.expectAnswer(bytes)
    const state = this.#stateOf(peer)
    const { path } = peer
    const count = ++state.handshakesSent
    for (const address of state.candidates) this.#handshakes.sendTo(address, bytes)
    if (path?.type === 'udp') {
      this.#handshakes.sendTo(this.#addresses.copy(peer.addressAt), bytes)
    }
    if (state.link !== undefined && !state.link.isBroken) state.link.writeHandshake(bytes)
    else if (count >= 2) this.#dial(peer, state, nowMs)?.writeHandshake(bytes)
    if (count >= 3 || path?.type === 'relay') this.#sendThroughRelays(peer, bytes)
    if (count >= 3 && !isUp(state.paths[path?.type ?? 'udp'])) peer.path = undefined
  }

  /** Managers may reach it; with those that we have no keys with, a handshake is made first. */
  #sendThroughRelays(peer: OverlayPeer, bytes: Uint8Array): void {
    let tried = 0
    for (const via of this.#options.peers()) {
      if (via === peer || via.node?.isManager !== true || tried === relaysTried) continue
      tried++
      if (via.current === undefined) {
        this.#options.report({ type: 'handshake-wanted', peer: via.id })
      } else this.#handshakes.sendThrough(via, peer.tag, bytes)
    }
  }

  /** A handshake is done; its last message came by this route. */
  onSession(peer: OverlayPeer, route: HandshakeRoute | undefined, nowMs: number): void {
    const state = this.#stateOf(peer)
    state.handshakesSent = 0
    if (route?.type === 'udp') {
      const address = this.#addresses.encode(route)
      if (address !== undefined) {
        const isInUse = isUp(state.paths.udp) && peer.path?.type === 'udp'
        if (!isInUse) this.#probes.setAddress(peer, address)
        this.#answered(peer, 'udp', nowMs)
      }
    } else if (route?.type === 'tcp') {
      const link = this.links.get(route.link)
      if (link !== undefined) this.#bind(peer, link, nowMs)
    } else if (route?.type === 'relay') {
      const via = this.#options.peerOfId(route.via)
      if (via !== undefined) {
        state.relay = via
        this.#answered(peer, 'relay', nowMs)
      }
    }
    // The peer uses the new keys, and learns of our paths, when it has received something under them. An
    // idle path would leave it with the old keys until these are renewed.
    const kind = peer.path?.type
    if (kind !== undefined) this.#pingPath(peer, state, { kind, nowMs })
    this.wakeAtMs = nowMs
  }

  // What is received

  /** A group from this peer was authentic. `isNewest`: none sent later has come before. */
  onAuthenticated(
    group: {
      readonly peer: OverlayPeer
      readonly session: OverlaySession
      readonly origin: Origin
      readonly isNewest: boolean
    },
    nowMs: number,
  ): void {
    const { peer, origin } = group
    peer.receivedMs = nowMs
    if (!group.isNewest || group.session !== peer.current) return
    if (origin.type !== 'udp' && peer.path?.type === 'udp') this.#showPath(peer, nowMs)
    if (origin.type === 'udp') {
      this.#receivedByUdp(peer, origin.addressAt, nowMs)
    } else if (origin.type === 'tcp') {
      if (origin.link.peer !== peer) this.#bind(peer, origin.link, nowMs)
      origin.link.receivedMs = nowMs
    } else {
      const state = this.#stateOf(peer)
      const isNew = state.relay !== origin.via || !isUp(state.paths.relay)
      if (!isNew || (peer.path !== undefined && peer.path.type !== 'relay')) return
      state.relay = origin.via
      this.#answered(peer, 'relay', nowMs)
    }
  }

  #receivedByUdp(peer: OverlayPeer, addressAt: number, nowMs: number): void {
    if (!this.#addresses.isSame(peer.addressAt, addressAt)) {
      return this.#roam(peer, addressAt, nowMs)
    }
    if (peer.path?.type === 'udp') return
    if (peer.path === undefined) return this.#answered(peer, 'udp', nowMs)
    this.#tryAddress(peer, addressAt, nowMs)
  }

  /** It sends from another address: follow it if UDP is the path, else try that address. */
  #roam(peer: OverlayPeer, addressAt: number, nowMs: number): void {
    if (peer.path !== undefined && peer.path.type !== 'udp') {
      return this.#tryAddress(peer, addressAt, nowMs)
    }
    this.#probes.setAddress(peer, this.#addresses.copy(addressAt))
    this.#probes.probeMtuAt(peer, nowMs)
    this.#answered(peer, 'udp', nowMs)
    this.wakeAtMs = nowMs
  }

  /** Its datagrams reach us while our path is another: do ours reach it? */
  #tryAddress(peer: OverlayPeer, addressAt: number, nowMs: number): void {
    if (!this.#mayPing(peer, nowMs)) return
    this.#probes.pingAddress(peer, this.#addresses.copy(addressAt), nowMs)
  }

  /** It takes a worse path to us than we to it, and learns of ours when a ping comes there. */
  #showPath(peer: OverlayPeer, nowMs: number): void {
    if (!this.#mayPing(peer, nowMs)) return
    this.#pingPath(peer, this.#stateOf(peer), { kind: 'udp', nowMs })
  }

  /** Not measured by the pings that are due: both sides would send theirs at the same time. */
  #mayPing(peer: OverlayPeer, nowMs: number): boolean {
    const state = this.#stateOf(peer)
    if (nowMs - state.extraPingMs < extraPingPauseMs) return false
    state.extraPingMs = nowMs
    return true
  }

  onPing(peer: OverlayPeer, origin: Origin, ping: OpenedDatagram): void {
    this.#probes.pong(peer, origin, ping)
  }

  onPong(peer: OverlayPeer, pong: OpenedDatagram, nowMs: number): void {
    const kind = this.#probes.takePong(peer, pong, nowMs)
    if (kind === undefined) return
    this.#answered(peer, kind, nowMs)
    if (kind === 'udp') this.#probes.learnLoss(peer, pong, nowMs)
  }

  /** A batch for this address could not be sent. */
  onFault(fault: SendFault, addressAt: number): void {
    if (fault === 'too-long') this.#probes.shortenMtu(addressAt)
  }

  // TCP connections

  /** The connection belongs to the peer: something authentic of it has come through. */
  #bind(peer: OverlayPeer, link: PeerLink, nowMs: number): void {
    link.peer = peer
    link.receivedMs = nowMs
    this.#stateOf(peer).link = link
    this.#answered(peer, 'tcp', nowMs)
    if (peer.path?.type === 'tcp') peer.path = { type: 'tcp', link }
  }

  /** Dials the next of the peer's addresses. */
  #dial(peer: OverlayPeer, state: PeerState, nowMs: number): PeerLink | undefined {
    const { node } = peer
    const host = node?.addresses[state.dials++ % node.addresses.length]
    if (node === undefined || host === undefined) return undefined
    const link = this.links.dial(peer, { host, port: node.tcpPort ?? node.port }, nowMs)
    if (link !== undefined) state.link = link
    return link
  }

  #loseLink(link: PeerLink): void {
    for (const [peer, state] of this.#states) {
      if (state.link !== link) continue
      state.link = undefined
      peer.bulk = undefined
      state.paths.tcp = broken(state.paths.tcp)
      if (peer.path?.type === 'tcp') this.#choosePath(peer, state)
      this.wakeAtMs = 0
    }
  }

  /**
   * A flow has bulk for a peer that is reached by UDP: it may go by a connection as soon as one answers.
   * Where none can be had it is tried again, now and then, for as long as there is bulk.
   */
  openBulk(peer: OverlayPeer, nowMs: number): void {
    const state = this.#stateOf(peer)
    const pauseMs = bulkTryMs * Math.min(16, 2 ** state.paths.tcp.unanswered)
    if (nowMs - state.bulkTriedMs < pauseMs) return
    state.bulkTriedMs = nowMs
    this.#pingPath(peer, state, { kind: 'tcp', nowMs })
  }

  /** The connection is used beside UDP while it answers and there is something for it. */
  #chooseBulk(peer: OverlayPeer, state: PeerState, nowMs: number): void {
    const { link } = state
    const tcp = state.paths.tcp
    const isWanted = nowMs - peer.bulkMs < bulkIdleMs
    // One that was idle may be dead: it has to answer first.
    const isAlive = isUp(tcp) && (peer.bulk !== undefined || tcp.unanswered === 0)
    if (link === undefined || peer.path?.type !== 'udp' || !isWanted || !isAlive) {
      peer.bulk = undefined
    } else if (peer.bulk?.link !== link) peer.bulk = { type: 'tcp', link }
  }

  // What is due

  /** Does what is due. */
  tick(nowMs: number): void {
    this.wakeAtMs = nowMs + 60_000
    for (const peer of this.#options.peers()) this.#tickPeer(peer, nowMs)
    this.links.expire(nowMs)
    this.#probes.expire(nowMs)
  }

  #tickPeer(peer: OverlayPeer, nowMs: number): void {
    if (peer.node === undefined) return
    const state = this.#stateOf(peer)
    this.#requestHandshake(peer, state, nowMs)
    if (peer.current === undefined) return
    this.#choosePath(peer, state)
    this.#chooseBulk(peer, state, nowMs)
    state.link?.chooseCongestionControl(nowMs)
    // Who sends it may not be able to dial us, behind our router.
    const isFlooded = peer.receivedPieces - state.receivedAtTick > bulkPieces
    state.receivedAtTick = peer.receivedPieces
    if (isFlooded && state.link === undefined) this.openBulk(peer, nowMs)
    this.#pingDue(peer, state, nowMs)
    if (peer.path?.type !== 'udp') return
    const nextMs = this.#probes.probeMtu(peer, nowMs)
    if (nextMs !== undefined) this.#wake(nextMs)
  }

  #pingDue(peer: OverlayPeer, state: PeerState, nowMs: number): void {
    const current = peer.path?.type
    const isBusy = peer.sentPieces - state.sentAtPing > 3
    const hasBulk = peer.bulk !== undefined
    for (const path of Object.values(state.paths)) {
      const isBeside = hasBulk && path.kind === 'tcp'
      const use = isBeside ? { current: path.kind, isBusy: true } : { current, isBusy }
      const dueMs = nextPingMs(path, use)
      if (dueMs > nowMs) {
        this.#wake(Math.max(dueMs, nowMs))
        // Traffic that starts while we sleep is looked at soon enough.
        if (path.kind === current) this.#wake(nowMs + 1_000)
        continue
      }
      this.#pingPath(peer, state, { kind: path.kind, nowMs })
      this.#wake(nowMs + 250)
    }
  }

  /** Asks for a handshake where there is none, or the keys are old. */
  #requestHandshake(peer: OverlayPeer, state: PeerState, nowMs: number): void {
    const session = peer.current
    const isNeeded = peer.isNeighbor || state.handshakesSent > 0
    const graceMs = session?.isInitiator === false ? rekeyGraceMs : 0
    const oldMs = this.#options.rekeyMs + graceMs
    const isOld =
      session !== undefined && (nowMs - session.createdMs > oldMs || session.sentBytes > rekeyBytes)
    if (session !== undefined && nowMs - session.createdMs > keyMsMax) peer.current = undefined
    if (!isOld && !(session === undefined && isNeeded)) {
      if (session !== undefined) this.#wake(session.createdMs + oldMs)
      return
    }
    if (nowMs - state.handshakeWantedMs >= handshakeRetryMs) {
      state.handshakeWantedMs = nowMs
      this.#options.report({ type: 'handshake-wanted', peer: peer.id })
    }
    this.#wake(state.handshakeWantedMs + handshakeRetryMs)
  }

  #pingPath(
    peer: OverlayPeer,
    state: PeerState,
    { kind, nowMs }: { readonly kind: PathKind; readonly nowMs: number },
  ): void {
    state.paths[kind] = pinged(state.paths[kind], nowMs)
    if (kind === 'udp') {
      state.sentAtPing = peer.sentPieces + 1
      const isInUse = peer.path?.type === 'udp'
      if (isInUse) this.#probes.pingAddress(peer, undefined, nowMs)
      if (isInUse && state.paths.udp.unanswered <= 2) return
      for (const address of state.candidates) this.#probes.pingAddress(peer, address, nowMs)
    } else if (kind === 'tcp' && (state.link === undefined || state.link.isBroken)) {
      this.#dial(peer, state, nowMs)
    } else {
      const path = this.#pathOf(peer, state, kind)
      if (path !== undefined) this.#probes.ping(peer, path, { nowMs })
    }
  }

  // The choice

  #answered(peer: OverlayPeer, kind: PathKind, nowMs: number): void {
    const state = this.#stateOf(peer)
    const wasUp = isUp(state.paths[kind])
    state.paths[kind] = ponged(state.paths[kind], nowMs)
    if (!wasUp && kind === 'udp') this.#probes.probeMtuAt(peer, nowMs)
    if (!wasUp) this.wakeAtMs = nowMs
    // A better path is taken at once; leaving one is the tick's.
    const isAny = choosePath(Object.values(state.paths)) !== undefined
    if (isAny && (peer.current !== undefined || peer.path === undefined)) {
      this.#choosePath(peer, state)
    }
    if (kind === 'tcp') this.#chooseBulk(peer, state, nowMs)
  }

  #choosePath(peer: OverlayPeer, state: PeerState): void {
    const kind = choosePath(Object.values(state.paths))
    if (kind === peer.path?.type && kind !== 'relay') return
    const before = peer.path?.type
    peer.path = this.#pathOf(peer, state, kind)
    if (before !== peer.path?.type) {
      this.#options.log('info', 'overlay.path', {
        peer: peer.id,
        from: before ?? 'none',
        to: peer.path?.type ?? 'none',
      })
    }
    if (peer.path === undefined) {
      // Nothing answers: the handshake tries all paths again, connections and relays at once.
      state.handshakesSent = Math.max(state.handshakesSent, 2)
      peer.current = undefined
    }
  }

  #pathOf(peer: OverlayPeer, state: PeerState, kind: PathKind | undefined): Path | undefined {
    if (kind === 'udp') return { type: 'udp', addressAt: peer.addressAt, stride: peer.stride }
    if (kind === 'tcp' && state.link !== undefined) return { type: 'tcp', link: state.link }
    if (kind === 'relay' && state.relay !== undefined) return { type: 'relay', via: state.relay }
    return undefined
  }

  #wake(atMs: number): void {
    this.wakeAtMs = Math.min(this.wakeAtMs, atMs)
  }

  #stateOf(peer: OverlayPeer): PeerState {
    const known = this.#states.get(peer)
    if (known !== undefined) return known
    const state: PeerState = {
      paths: { udp: silentPath('udp'), tcp: silentPath('tcp'), relay: silentPath('relay') },
      candidates: [],
      link: undefined,
      relay: undefined,
      bulkTriedMs: 0,
      dials: 0,
      handshakesSent: 0,
      handshakeWantedMs: 0,
      extraPingMs: 0,
      sentAtPing: 0,
      receivedAtTick: 0,
    }
    this.#states.set(peer, state)
    return state
  }

  /** The peer is no node of ours any more. */
  forget(peer: OverlayPeer): void {
    const link = this.#states.get(peer)?.link
    if (link !== undefined) this.links.end(link)
    this.#states.delete(peer)
    for (const state of this.#states.values()) {
      if (state.relay !== peer) continue
      state.relay = undefined
      state.paths.relay = broken(state.paths.relay)
      this.wakeAtMs = 0
    }
    peer.path = undefined
    peer.bulk = undefined
    this.#probes.forget(peer)
  }

  statsOf(peer: OverlayPeer): PeerStats {
    return {
      id: peer.id as PeerStats['id'],
      path: peer.path?.type,
      address: this.#describePath(peer),
      cipher: peer.current?.cipher,
      rttMs: peer.rttMs,
      loss: peer.loss,
      pathMtu: peer.pathMtu,
      hasBulkPath: peer.bulk !== undefined,
      handshakes: peer.handshakes,
      ...countersOf(peer.tally),
    }
  }

  /** An address, or the relay's id. */
  #describePath({ path, node, addressAt }: OverlayPeer): string | undefined {
    if (path === undefined) return undefined
    if (path.type === 'relay') return path.via.id
    return path.type === 'udp' ? this.#addresses.format(addressAt) : node?.addresses[0]
  }
}
