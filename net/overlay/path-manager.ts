// Decides whether each peer is reached over UDP, a TCP connection or a relay, by applying the rules
// of path-choice.ts to the observed traffic.
//
//   path-demand          decides which paths are open
//   path-probes          measures round-trip time, loss and path MTU with pings
//   tcp-links            manages the TCP connections
//   handshake-transport  sends handshake messages, which try all paths until one responds

import { equal } from '../../core/base/equal.ts'
import type { Log } from '../../core/base/log-record.ts'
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
  newPathState,
  nextPingMs,
  type PathState,
  pinged,
  ponged,
  quietAfterMs,
  quietKeepaliveMs,
  quietPingMs,
  quietUpgradeMs,
} from './path-choice.ts'
import {
  type Demand,
  demandFor,
  isPermanent,
  OutageSearch,
  openingMsMax,
  unheardAfterMs,
  unusedAfterMs,
} from './path-demand.ts'
import { PathProbes } from './path-probes.ts'
import type { OverlayPeer, Path, PeerLink } from './peer.ts'
import type { PathKind, PeerStats } from './plane.ts'
import type { HandshakeRoute, PlaneReport } from './plane-messages.ts'
import type { SendFault } from './send-batch.ts'
import { keyMsMax, type OverlaySession } from './session.ts'
import { SocketAddresses } from './socket-addresses.ts'
import { countersOf } from './tally.ts'
import { TcpLinks } from './tcp-links.ts'
import { natKeepalive } from './wire.ts'

/**
 * These values apply to the TCP connection for bulk transfers. `bulkTryMs` is the interval between
 * attempts to open it. `bulkIdleMs` is the idle time after which it is no longer used.
 */
const bulkTryMs = 1_000
const bulkIdleMs = 10_000
/**
 * A peer's traffic also counts as bulk traffic if more than this many UDP datagrams arrive from the
 * peer between two calls of `tick`.
 */
const bulkPieces = 1_000
/**
 * The minimum interval between pings that are triggered by the peer's traffic instead of by a
 * timer.
 */
const extraPingPauseMs = 500
/**
 * The node that responded to the last handshake waits this much longer than the initiator before it
 * renews the session keys. This keeps both nodes from starting a handshake at the same time.
 */
const rekeyGraceMs = 10_000
const rekeyBytes = 2 ** 36
/** The keys of a quiet peer encrypt only pings, so they are renewed as late as possible. */
const quietRekeyMs = keyMsMax - 60_000
const handshakeRetryMs = 1_000
/**
 * A peer is reported as silent after it has had no path for this long. The delay leaves time for
 * one handshake, which is all that a new peer or a change to another kind of path needs.
 */
const silenceMs = 1_000
/** This replaces `silenceMs` for a path that was closed, because no lost pings have preceded it. */
const openingSilenceMs = 3_000
/** The interval between handshakes with a peer that does not respond and gets no unicast traffic. */
const searchRetryMs = 15_000
/**
 * Paths that are opened on demand have at most this many TCP connections that have not responded yet.
 * Each takes 800 KB, and a dial to a node behind NAT only times out.
 */
const unprovenLinksMax = 4
const dialPauseMsMax = 60_000

/** The state of all paths to one peer. */
interface PeerState {
  readonly paths: Record<PathKind, PathState>
  /** The peer's possible addresses, each encoded as a struct sockaddr. */
  candidates: readonly Uint8Array[]
  link: PeerLink | undefined
  relay: OverlayPeer | undefined
  /** The time of the last attempt to open a TCP connection for bulk transfers. */
  bulkTriedMs: number
  dials: number
  /** The earliest time for the next dial, unless the path is kept. */
  dialAtMs: number
  /** The earliest time at which UDP is tried again for a path that carries only broadcasts. */
  upgradeAtMs: number
  /** The session that was current when the idle path was closed. */
  resumable: OverlaySession | undefined
  /** The number of hellos sent since the last completed handshake. */
  handshakesSent: number
  handshakeWantedMs: number
  extraPingMs: number
  /** The time of the last pong or NAT keepalive that was sent by UDP. */
  refreshedMs: number
  sentAtPing: number
  receivedAtTick: number
  /** The time at which the peer counts as silent. It is Infinity while the peer has a path. */
  silentAtMs: number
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
  readonly log: Log
}

export class PathManager {
  /** The time at which `tick` must next be called. */
  wakeAtMs = 0
  /** Whether this node is a manager. */
  isRelay = false
  readonly links: TcpLinks
  readonly #options: PathManagerOptions
  readonly #addresses: SocketAddresses
  readonly #probes: PathProbes
  readonly #handshakes: HandshakeTransport
  readonly #states = new Map<OverlayPeer, PeerState>()
  /** The TCP connections on which the peer has responded. */
  readonly #provenLinks = new WeakSet<PeerLink>()
  readonly #search = new OutageSearch()
  /** The manager that is pinged even while it is quiet (see `#keepOpen`). */
  #anchor: OverlayPeer | undefined

  constructor(options: PathManagerOptions) {
    this.#options = options
    this.#addresses = new SocketAddresses(options.memory, options.socket.family)
    this.links = new TcpLinks({
      epoll: options.epoll,
      inbound: options.inbound,
      // The peer does not know which node has connected until it receives authenticated data, so
      // this node sends a ping to identify itself.
      onOpened: ({ peer }, nowMs) => {
        if (peer !== undefined) this.#pingPath(peer, this.#stateOf(peer), { kind: 'tcp', nowMs })
      },
      onClosed: (link) => this.#loseLink(link),
    })
    const shared = { ...options, addresses: this.#addresses, links: this.links }
    this.#probes = new PathProbes(shared)
    this.#handshakes = new HandshakeTransport(shared)
  }

  /**
   * Updates the addresses at which the peer might be reachable. They come from the peer's entry in
   * the list of nodes.
   */
  setAddresses(peer: OverlayPeer, nowMs: number): void {
    const { addresses = [], port = 0 } = peer.node ?? {}
    this.#stateOf(peer).candidates = addresses.flatMap(
      (host) => this.#addresses.encode({ host, port }) ?? [],
    )
    this.wakeAtMs = nowMs
  }

  // Opening and closing on demand

  /** Opens the path for a unicast frame, or keeps it open. */
  need(peer: OverlayPeer, nowMs: number): void {
    if (!peer.isKept && nowMs - peer.neededMs >= unusedAfterMs) this.#wake(nowMs)
    peer.neededMs = nowMs
  }

  needForBroadcast(peer: OverlayPeer, nowMs: number): void {
    if (!peer.isKept && nowMs - peer.floodedMs >= openingMsMax) this.#wake(nowMs)
    peer.floodedMs = nowMs
  }

  /**
   * Announces the end of this data plane to the workers that the next one will not contact automatically.
   * They would otherwise encrypt their next frames with keys that no longer exist.
   */
  sayBye(): void {
    for (const peer of this.#options.peers()) {
      if (peer.isKept || peer.node?.isManager === true || peer.path === undefined) continue
      this.#probes.bye(peer, peer.path)
    }
  }

  onBye(peer: OverlayPeer): void {
    this.#closePath(peer, this.#stateOf(peer))
    peer.neededMs = Number.NEGATIVE_INFINITY
    peer.hasDelivered = false
    this.wakeAtMs = 0
  }

  /** The keys and the TCP connection expire later, because the peer may still use them. */
  #closePath(peer: OverlayPeer, state: PeerState): void {
    for (const { kind } of Object.values(state.paths)) state.paths[kind] = newPathState(kind)
    state.handshakesSent = 0
    state.handshakeWantedMs = Number.NEGATIVE_INFINITY
    state.resumable = undefined
    peer.current = undefined
    peer.path = undefined
    peer.bulk = undefined
  }

  /** Closes a path without unicast traffic, unless the peer's messages show that it still works. */
  #closeIfUnheard(peer: OverlayPeer, state: PeerState, nowMs: number): void {
    const session = peer.current
    if (session === undefined && peer.path === undefined) return
    const isHeard = nowMs - Math.max(peer.receivedMs, session?.createdMs ?? 0) < unheardAfterMs
    if (peer.hasPath && isHeard) return this.#wake(nowMs + 1_000)
    this.#closePath(peer, state)
    state.resumable = session
  }

  /**
   * Pings a closed path with its last keys, so that a periodic broadcast does not cost a handshake with
   * every neighbor. The pong opens the path. Without a pong, a handshake follows.
   */
  #resume(peer: OverlayPeer, state: PeerState, nowMs: number): void {
    const session = state.resumable
    state.resumable = undefined
    if (session === undefined || !peer.sessions.includes(session)) return
    peer.current = session
    for (const { kind } of Object.values(state.paths)) {
      if (kind === 'udp' && peer.receivedPieces === 0) continue
      const path = this.#pathOf(peer, state, kind)
      if (path !== undefined) this.#probes.ping(peer, path, { nowMs })
    }
    peer.current = undefined
    state.handshakeWantedMs = nowMs
  }

  // Handshakes

  /** Handles a handshake message. Returns false if it is unexpected and was dropped. */
  receiveHandshake(bytes: Uint8Array, origin: Origin): boolean {
    return this.#handshakes.receive(bytes, origin)
  }

  /**
   * Sends a handshake message over the given route. If no route is given, sends it over all paths
   * that might reach the peer.
   */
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
    // Frames wait for a path that is opened on demand, so its first hello tries more routes.
    const isAwaited = path === undefined && !peer.isKept && !peer.node.isManager
    const hasAddress = path?.type === 'udp' || (isAwaited && peer.receivedPieces > 0)
    const inUse = hasAddress ? this.#addresses.copy(peer.addressAt) : undefined
    if (inUse !== undefined && !state.candidates.some((address) => equal(address, inUse))) {
      this.#handshakes.sendTo(inUse, bytes)
    }
    if (state.link !== undefined && !state.link.isBroken) state.link.writeHandshake(bytes)
    else if (count >= 2) this.#dial(peer, state, nowMs)?.writeHandshake(bytes)
    if (count >= 3 || isAwaited || path?.type === 'relay')
      this.#sendThroughRelays(peer, bytes, nowMs)
    if (count >= 3 && !isUp(state.paths[path?.type ?? 'udp'])) peer.path = undefined
  }

  /**
   * Sends the first handshake message (hello) through managers that might be able to relay it to
   * the peer. If this node has no session with such a manager yet, it requests a handshake with
   * that manager. All managers are tried, because the two nodes may have only one in common.
   */
  #sendThroughRelays(peer: OverlayPeer, bytes: Uint8Array, nowMs: number): void {
    for (const via of this.#options.peers()) {
      if (via === peer || via.node?.isManager !== true) continue
      if (via.current === undefined) this.need(via, nowMs)
      else this.#handshakes.sendThrough(via, peer.tag, bytes)
    }
  }

  /**
   * Updates the paths after a handshake has completed. `route` is the route of the last handshake
   * message.
   */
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
    // This node sends a ping that is encrypted with the new keys. The peer switches to those keys,
    // and learns the path to this node, only when it receives such data. Without the ping, an idle
    // peer would keep the old keys until the next key renewal.
    const kind = peer.path?.type
    if (kind !== undefined) this.#pingPath(peer, state, { kind, nowMs })
    this.wakeAtMs = nowMs
  }

  // Received traffic

  /**
   * Updates the state of the peer's paths after an authenticated message has arrived. `isNewest` is
   * true if the message's counter is the highest received so far.
   */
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
    if (origin.type !== 'udp' && peer.path?.type === 'udp') this.#advertiseUdpPath(peer, nowMs)
    if (origin.type === 'udp') {
      this.#receivedByUdp(peer, origin.addressAt, nowMs)
    } else if (origin.type === 'tcp') {
      if (origin.link.peer !== peer || peer.path === undefined) this.#bind(peer, origin.link, nowMs)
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

  /**
   * Handles a datagram from a new address of the peer. Normally the peer's path switches to the new
   * address. If the current path is not UDP, the new address is only probed.
   */
  #roam(peer: OverlayPeer, addressAt: number, nowMs: number): void {
    if (peer.path !== undefined && peer.path.type !== 'udp') {
      return this.#tryAddress(peer, addressAt, nowMs)
    }
    this.#probes.setAddress(peer, this.#addresses.copy(addressAt))
    this.#probes.probeMtuAt(peer, nowMs)
    this.#answered(peer, 'udp', nowMs)
    this.wakeAtMs = nowMs
  }

  /**
   * Pings the peer's UDP address while another path is in use, to test whether UDP works in both
   * directions.
   */
  #tryAddress(peer: OverlayPeer, addressAt: number, nowMs: number): void {
    if (!this.#mayPing(peer, nowMs)) return
    this.#probes.pingAddress(peer, this.#addresses.copy(addressAt), nowMs)
  }

  /**
   * Sends a ping over UDP if this node uses UDP but the peer still uses TCP or a relay. The ping
   * lets the peer discover that UDP works.
   */
  #advertiseUdpPath(peer: OverlayPeer, nowMs: number): void {
    if (!this.#mayPing(peer, nowMs)) return
    this.#pingPath(peer, this.#stateOf(peer), { kind: 'udp', nowMs })
  }

  /**
   * Reports whether the rate limit allows an extra, unscheduled ping. Scheduled pings do not count
   * toward this limit. If they did, both nodes would send their pings at the same time.
   */
  #mayPing(peer: OverlayPeer, nowMs: number): boolean {
    const state = this.#stateOf(peer)
    if (nowMs - state.extraPingMs < extraPingPauseMs) return false
    state.extraPingMs = nowMs
    return true
  }

  onPing(peer: OverlayPeer, origin: Origin, ping: OpenedDatagram): void {
    if (origin.type === 'udp') this.#stateOf(peer).refreshedMs = peer.receivedMs
    this.#probes.pong(peer, origin, ping)
  }

  onPong(peer: OverlayPeer, pong: OpenedDatagram, nowMs: number): void {
    const kind = this.#probes.takePong(peer, pong, nowMs)
    if (kind === undefined) return
    this.#answered(peer, kind, nowMs)
    if (kind === 'udp') this.#probes.learnLoss(peer, pong, nowMs)
  }

  /** Handles a failure to send a batch to this address. */
  onFault(fault: SendFault, addressAt: number): void {
    if (fault === 'too-long') this.#probes.shortenMtu(addressAt)
  }

  // TCP connections

  /**
   * Assigns a connection to the peer after the connection has delivered authenticated data from
   * that peer.
   */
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
    if (!this.#takeDial(peer, state, nowMs)) return undefined
    const host = node?.addresses[state.dials++ % node.addresses.length]
    if (node === undefined || host === undefined) return undefined
    const link = this.links.dial(peer, { host, port: node.tcpPort ?? node.port }, nowMs)
    if (link !== undefined) state.link = link
    return link
  }

  /** Limits the dials for paths that are opened on demand. Returns false if this dial must wait. */
  #takeDial(peer: OverlayPeer, state: PeerState, nowMs: number): boolean {
    if (peer.isKept || peer.node?.isManager === true || peer.path?.type === 'udp') return true
    if (nowMs < state.dialAtMs) return false
    const unproven = this.#states
      .values()
      .filter(({ link }) => link !== undefined && !this.#provenLinks.has(link))
    if (unproven.toArray().length >= unprovenLinksMax) return false
    state.dialAtMs = nowMs + Math.min(dialPauseMsMax, handshakeRetryMs * 2 ** state.dials)
    return true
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
   * Opens a TCP connection to a peer that is normally reached over UDP. The connection carries bulk
   * flows. Failed attempts are retried with backoff for as long as the bulk traffic continues.
   */
  openBulk(peer: OverlayPeer, nowMs: number): void {
    const state = this.#stateOf(peer)
    const pauseMs = bulkTryMs * Math.min(16, 2 ** state.paths.tcp.unanswered)
    if (nowMs - state.bulkTriedMs < pauseMs) return
    state.bulkTriedMs = nowMs
    this.#pingPath(peer, state, { kind: 'tcp', nowMs })
  }

  /**
   * Decides whether to use the TCP connection in addition to UDP. The connection is used as long as
   * it responds and there is bulk traffic.
   */
  #chooseBulk(peer: OverlayPeer, state: PeerState, nowMs: number): void {
    const { link } = state
    const tcp = state.paths.tcp
    const isWanted = nowMs - peer.bulkMs < bulkIdleMs
    // A connection that was idle may be dead, so it must respond to a ping before it is used again.
    const isAlive = isUp(tcp) && (peer.bulk !== undefined || tcp.unanswered === 0)
    if (link === undefined || peer.path?.type !== 'udp' || !isWanted || !isAlive) {
      peer.bulk = undefined
    } else if (peer.bulk?.link !== link) peer.bulk = { type: 'tcp', link }
  }

  // Timers

  /** Runs the scheduled handshakes, pings and expirations. */
  tick(nowMs: number): void {
    this.wakeAtMs = nowMs + 60_000
    this.#anchor = chooseAnchor(this.#options.peers())
    for (const peer of this.#options.peers()) {
      if (peer.hasDelivered) peer.neededMs = nowMs
      peer.hasDelivered = false
      const demand = demandFor(peer, this.isRelay, nowMs)
      const delayMs = peer.isKept || peer.hasPath ? silenceMs : openingSilenceMs
      if (demand === 'full') this.#tickPeer(peer, nowMs)
      else this.#tickUnused(peer, demand, nowMs)
      this.#followSilence(peer, { demand, delayMs }, nowMs)
    }
    if (!this.isRelay && this.#search.follow([...this.#options.peers()])) this.#wake(nowMs)
    this.#options.outbound.sendHeld()
    this.links.expire(nowMs)
    this.#probes.expire(nowMs)
  }

  #tickPeer(peer: OverlayPeer, nowMs: number): void {
    if (peer.node === undefined) return
    const state = this.#stateOf(peer)
    this.#requestHandshake(peer, 'full', nowMs)
    if (peer.current === undefined) return
    this.#choosePath(peer, state)
    this.#chooseBulk(peer, state, nowMs)
    state.link?.chooseCongestionControl(nowMs)
    // The receiver of bulk traffic also tries to open the TCP connection. If the receiver is behind
    // a NAT, the sender may be unable to connect.
    const isFlooded = peer.receivedPieces - state.receivedAtTick > bulkPieces
    state.receivedAtTick = peer.receivedPieces
    if (isFlooded && state.link === undefined) this.openBulk(peer, nowMs)
    this.#pingDue(peer, state, nowMs)
    if (peer.path?.type !== 'udp' || isQuietAt(peer, nowMs)) return
    const nextMs = this.#probes.probeMtu(peer, nowMs)
    if (nextMs !== undefined) this.#wake(nextMs)
  }

  /** Looks after a peer that has no unicast traffic. */
  #tickUnused(peer: OverlayPeer, demand: Demand, nowMs: number): void {
    if (peer.node === undefined) return
    const state = this.#stateOf(peer)
    this.#closeIfUnheard(peer, state, nowMs)
    if (demand === 'none') {
      state.handshakesSent = 0
      return
    }
    if (!peer.hasPath) this.#resume(peer, state, nowMs)
    else if (peer.path?.type !== 'udp' && nowMs >= state.upgradeAtMs) {
      state.upgradeAtMs = nowMs + quietUpgradeMs
      this.#pingPath(peer, state, { kind: 'udp', nowMs })
    }
    this.#requestHandshake(peer, demand, nowMs)
  }

  /**
   * Reports a needed peer that has lost all paths, and reports it again when it has one. The handshakes
   * that `#requestHandshake` repeats are the probes that find the peer again.
   */
  #followSilence(
    peer: OverlayPeer,
    { demand, delayMs }: { readonly demand: Demand; readonly delayMs: number },
    nowMs: number,
  ): void {
    const state = this.#stateOf(peer)
    const isMissed = peer.isNeighbor && !peer.hasPath && (demand === 'full' || demand === 'search')
    peer.isSought = isMissed && !peer.isKept && peer.node?.isDown === false
    state.silentAtMs = isMissed ? Math.min(state.silentAtMs, nowMs + delayMs) : Infinity
    if (state.silentAtMs > nowMs) this.#wake(state.silentAtMs)
    this.#setSilent(peer, state.silentAtMs <= nowMs)
  }

  #setSilent(peer: OverlayPeer, isSilent: boolean): void {
    if (peer.isSilent === isSilent) return
    peer.isSilent = isSilent
    this.#options.report({ type: 'silence', peer: peer.id, isSilent })
  }

  #pingDue(peer: OverlayPeer, state: PeerState, nowMs: number): void {
    const current = peer.path?.type
    const isBusy = peer.sentPieces - state.sentAtPing > 3
    const hasBulk = peer.bulk !== undefined
    const isQuiet = !hasBulk && isQuietAt(peer, nowMs)
    if (isQuiet && current === 'udp' && state.paths.udp.unanswered === 0) {
      return this.#keepOpen(peer, state, nowMs)
    }
    for (const path of Object.values(state.paths)) {
      const isBeside = hasBulk && path.kind === 'tcp'
      const use = isBeside ? { current: path.kind, isBusy: true } : { current, isBusy, isQuiet }
      const dueMs = nextPingMs(path, use)
      if (dueMs > nowMs) {
        this.#wake(Math.max(dueMs, nowMs))
        // The thread must wake within a second to check for new traffic, because a path that
        // carries traffic is pinged more often than an idle one.
        if (path.kind === current) this.#wake(nowMs + 1_000)
        continue
      }
      this.#pingPath(peer, state, { kind: path.kind, nowMs })
      this.#wake(nowMs + 250)
    }
  }

  /**
   * Keeps the UDP path to a quiet peer open in NATs. A keepalive costs a fifth of a ping, but does not
   * reveal that the peer has restarted or that the NAT has changed its port. One manager therefore
   * still gets pings, and other nodes can always reach this node through that manager.
   */
  #keepOpen(peer: OverlayPeer, state: PeerState, nowMs: number): void {
    const isPinged = this.#anchor === undefined || this.#anchor === peer
    const dueMs = Math.max(
      state.paths.udp.pingMs + (isPinged ? quietPingMs : quietKeepaliveMs),
      state.refreshedMs + quietKeepaliveMs,
    )
    // The thread wakes within a second to check for new traffic.
    this.#wake(nowMs + 1_000)
    if (dueMs > nowMs) return this.#wake(dueMs)
    if (isPinged) return this.#pingPath(peer, state, { kind: 'udp', nowMs })
    state.refreshedMs = nowMs
    this.#handshakes.sendTo(this.#addresses.copy(peer.addressAt), natKeepalive)
  }

  /**
   * Requests a handshake if the session is missing, or if the keys are due for renewal.
   */
  #requestHandshake(peer: OverlayPeer, demand: Demand, nowMs: number): void {
    const state = this.#stateOf(peer)
    const session = peer.current
    const isUnused = demand !== 'full'
    const graceMs = session?.isInitiator === false ? rekeyGraceMs : 0
    const oldMs =
      (isUnused || isQuietAt(peer, nowMs) ? quietRekeyMs : this.#options.rekeyMs) + graceMs
    const isOld =
      session !== undefined && (nowMs - session.createdMs > oldMs || session.sentBytes > rekeyBytes)
    if (session !== undefined && !isOld) return this.#wake(session.createdMs + oldMs)
    const retryMs = isUnused && state.handshakesSent >= 3 ? searchRetryMs : handshakeRetryMs
    if (nowMs - state.handshakeWantedMs >= retryMs) {
      state.handshakeWantedMs = nowMs
      this.#options.report({ type: 'handshake-wanted', peer: peer.id })
    }
    this.#wake(state.handshakeWantedMs + retryMs)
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

  // Path selection

  #answered(peer: OverlayPeer, kind: PathKind, nowMs: number): void {
    const state = this.#stateOf(peer)
    const wasUp = isUp(state.paths[kind])
    state.paths[kind] = ponged(state.paths[kind], nowMs)
    if (!wasUp && kind === 'udp') this.#probes.probeMtuAt(peer, nowMs)
    if (!wasUp) this.wakeAtMs = nowMs
    // A better path is used immediately. The switch away from a failed path happens later, in
    // `tick`.
    const isAny = choosePath(Object.values(state.paths)) !== undefined
    if (isAny && (peer.current !== undefined || peer.path === undefined)) {
      this.#choosePath(peer, state)
    }
    if (kind !== 'tcp') return
    if (state.link !== undefined) this.#provenLinks.add(state.link)
    state.dialAtMs = 0
    this.#chooseBulk(peer, state, nowMs)
  }

  #choosePath(peer: OverlayPeer, state: PeerState): void {
    const kind = choosePath(Object.values(state.paths))
    if (kind === peer.path?.type && kind !== 'relay') return
    const before = peer.path?.type
    peer.path = this.#pathOf(peer, state, kind)
    if (before !== peer.path?.type) {
      const isRoutine = before === undefined && !isPermanent(peer, this.isRelay)
      this.#options.log(isRoutine ? 'debug' : 'info', 'overlay.path', {
        peer: peer.id,
        from: before ?? 'none',
        to: peer.path?.type ?? 'none',
      })
    }
    if (peer.path === undefined) {
      // No path to the peer responds. The first handshake attempts normally use only UDP. Raising
      // the count of attempts makes the next handshake also use TCP and relays immediately.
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
      paths: { udp: newPathState('udp'), tcp: newPathState('tcp'), relay: newPathState('relay') },
      candidates: [],
      link: undefined,
      relay: undefined,
      bulkTriedMs: 0,
      dials: 0,
      dialAtMs: 0,
      upgradeAtMs: 0,
      resumable: undefined,
      handshakesSent: 0,
      handshakeWantedMs: 0,
      extraPingMs: 0,
      refreshedMs: 0,
      sentAtPing: 0,
      receivedAtTick: 0,
      silentAtMs: Infinity,
    }
    this.#states.set(peer, state)
    return state
  }

  /** Discards the path state of a peer that has left the cluster. */
  forget(peer: OverlayPeer): void {
    const own = this.#stateOf(peer)
    this.#setSilent(peer, false)
    if (own.link !== undefined) this.links.end(own.link)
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

  /** Returns the remote address of the current path, or the node ID of the relay. */
  #describePath({ path, node, addressAt }: OverlayPeer): string | undefined {
    if (path === undefined) return undefined
    if (path.type === 'relay') return path.via.id
    return path.type === 'udp' ? this.#addresses.format(addressAt) : node?.addresses[0]
  }
}

function isQuietAt({ node, usedMs }: OverlayPeer, nowMs: number): boolean {
  return node?.isMetered === true && nowMs - usedMs > quietAfterMs
}

/** Returns the manager with the smallest ID among those that are reached by UDP. */
function chooseAnchor(peers: Iterable<OverlayPeer>): OverlayPeer | undefined {
  let anchor: OverlayPeer | undefined
  for (const peer of peers) {
    const isFit = peer.node?.isManager === true && peer.path?.type === 'udp'
    if (isFit && (anchor === undefined || peer.id < anchor.id)) anchor = peer
  }
  return anchor
}
