// Sends pings and pongs to measure whether a path works, and to measure its round-trip time, loss
// and MTU.
//
//   ping          a token and the number of pieces sent so far
//   pong          the same values, and the number of pieces received
//   padded ping   tests whether a packet of that size gets through
//
// path-manager.ts uses the results to choose paths.

import type { Memory } from '../native/memory.ts'
import type { OpenedDatagram, Origin } from './inbound.ts'
import type { Outbound } from './outbound.ts'
import { groupPiecesAt, nextLoss, pathMtus, shorterMtu } from './path-choice.ts'
import { type OverlayPeer, type Path, pathMtuMin, strideOf } from './peer.ts'
import type { PathKind } from './plane.ts'
import type { SocketAddresses } from './socket-addresses.ts'
import { groupKind, groupTagBytes, pingBytes, pongBytes, writeKind } from './wire.ts'

const pingsMax = 4_096
const pongMsMax = 5_000
/** The delays between MTU probes. The last delay repeats. */
const mtuProbeMs = [2_000, 10_000, 600_000] as const
/**
 * If this many consecutive long datagrams are lost, the path MTU is assumed to have decreased. A
 * datagram is long if it needs more than the minimum MTU.
 */
const lostLongMax = 3

interface Ping {
  readonly peer: OverlayPeer
  readonly kind: PathKind
  readonly sentMs: number
  /** The packet size that this ping tests, if it is an MTU probe. */
  readonly mtu: number | undefined
  /** The destination of the ping, if it is not the peer's current address. */
  readonly address: Uint8Array | undefined
}

/** The measurements of the UDP path to a peer. */
interface UdpProbes {
  /**
   * The counts of sent and received datagrams in the last pong. They are the baseline for the next
   * measurement of packet loss.
   */
  counts: PieceCounts | undefined
  /**
   * The number of consecutive long datagrams that were sent but have not arrived. A datagram is
   * long if it needs more than the minimum MTU.
   */
  lostLong: number
  mtuProbeAtMs: number
  mtuProbes: number
}

interface PieceCounts {
  readonly sent: number
  readonly sentLong: number
  readonly received: number
  readonly receivedLong: number
}

export class PathProbes {
  readonly #memory: Memory
  readonly #outbound: Outbound
  readonly #addresses: SocketAddresses
  readonly #pings = new Map<number, Ping>()
  readonly #probes = new Map<OverlayPeer, UdpProbes>()
  readonly #plainAt: number
  #lastToken = 0

  constructor(options: {
    readonly memory: Memory
    readonly outbound: Outbound
    readonly addresses: SocketAddresses
  }) {
    this.#memory = options.memory
    this.#outbound = options.outbound
    this.#addresses = options.addresses
    this.#plainAt = options.memory.take(16_384)
  }

  /** Sends a UDP ping to `address` or, if that is undefined, to the peer's current address. */
  pingAddress(peer: OverlayPeer, address: Uint8Array | undefined, nowMs: number): void {
    const addressAt = address === undefined ? peer.addressAt : this.#addresses.keep(address)
    const stride = strideOf(pathMtuMin, this.#addresses.familyOf(addressAt))
    const path = { type: 'udp', addressAt, stride } as const
    this.ping(peer, path, { nowMs, address })
  }

  ping(
    peer: OverlayPeer,
    path: Path,
    options: {
      readonly nowMs: number
      readonly address?: Uint8Array | undefined
      readonly mtu?: number
      readonly length?: number
    },
  ): void {
    if (this.#pings.size >= pingsMax) return
    const { nowMs, address, mtu, length = pingBytes } = options
    const { view } = this.#memory
    const at = this.#plainAt
    const token = ++this.#lastToken >>> 0
    writeKind(view, at, { kind: groupKind.ping, vni: 0 })
    view.setUint32(at + 4, token, true)
    view.setUint32(at + 8, peer.sentPieces >>> 0, true)
    view.setUint32(at + 12, peer.sentLong >>> 0, true)
    this.#pings.set(token, { peer, kind: path.type, sentMs: nowMs, mtu, address })
    this.#send(peer, path, length)
  }

  /** Responds to a ping over the path on which it arrived. */
  pong(peer: OverlayPeer, origin: Origin, ping: OpenedDatagram): void {
    const { view } = this.#memory
    const at = this.#plainAt
    writeKind(view, at, { kind: groupKind.pong, vni: 0 })
    view.setUint32(at + 4, ping.memory.view.getUint32(ping.at + 4, true), true)
    view.setUint32(at + 8, ping.memory.view.getUint32(ping.at + 8, true), true)
    view.setUint32(at + 12, ping.memory.view.getUint32(ping.at + 12, true), true)
    view.setUint32(at + 16, peer.receivedPieces >>> 0, true)
    view.setUint32(at + 20, peer.receivedLong >>> 0, true)
    this.#send(peer, this.#pathBack(peer, origin), pongBytes)
  }

  bye(peer: OverlayPeer, path: Path): void {
    writeKind(this.#memory.view, this.#plainAt, { kind: groupKind.bye, vni: 0 })
    this.#send(peer, path, 4)
  }

  #send(peer: OverlayPeer, path: Path, length: number): void {
    const { usedMs } = peer
    this.#outbound.send(peer, path, { headAt: this.#plainAt, headLength: length, at: 0, length: 0 })
    peer.usedMs = usedMs
  }

  #pathBack(peer: OverlayPeer, origin: Origin): Path {
    if (origin.type === 'tcp') return { type: 'tcp', link: origin.link }
    if (origin.type === 'relay') return { type: 'relay', via: origin.via }
    const isKnown = this.#addresses.isSame(peer.addressAt, origin.addressAt)
    const addressAt = isKnown
      ? peer.addressAt
      : this.#addresses.keep(this.#addresses.copy(origin.addressAt))
    return { type: 'udp', addressAt, stride: strideOf(pathMtuMin, 6) }
  }

  /**
   * Processes a pong and returns the path (UDP, TCP or relay) that it confirms. Returns undefined
   * if the pong answers an MTU probe or matches no known ping.
   */
  takePong(peer: OverlayPeer, pong: OpenedDatagram, nowMs: number): PathKind | undefined {
    const token = pong.memory.view.getUint32(pong.at + 4, true)
    const ping = this.#pings.get(token)
    if (ping === undefined || ping.peer !== peer) return undefined
    this.#pings.delete(token)
    const rttMs = nowMs - ping.sentMs
    peer.rttMs = peer.rttMs === undefined ? rttMs : peer.rttMs * 0.8 + rttMs * 0.2
    if (ping.address !== undefined && peer.path?.type !== 'udp') this.setAddress(peer, ping.address)
    if (ping.mtu === undefined) return ping.kind
    if (ping.mtu > peer.pathMtu) this.#setPathMtu(peer, ping.mtu)
    return undefined
  }

  /** Updates the loss estimate from the counts in a UDP pong. */
  learnLoss(peer: OverlayPeer, pong: OpenedDatagram, nowMs: number): void {
    const probes = this.#probesOf(peer)
    const read = (at: number): number => pong.memory.view.getUint32(pong.at + at, true)
    const before = probes.counts
    const counts = { sent: read(8), sentLong: read(12), received: read(16), receivedLong: read(20) }
    probes.counts = counts
    if (before === undefined) return
    const sent = (counts.sent - before.sent) >>> 0
    const received = (counts.received - before.received) >>> 0
    // A difference this large means that the datagram counters have decreased, which happens when
    // the peer restarts.
    if (sent > 2 ** 31 || received > 2 ** 31) return
    peer.loss = nextLoss(peer.loss, { sent, received })
    peer.groupPieces = groupPiecesAt(peer.loss)
    if (counts.receivedLong !== before.receivedLong) probes.lostLong = 0
    else probes.lostLong += (counts.sentLong - before.sentLong) >>> 0
    if (probes.lostLong < lostLongMax || peer.pathMtu === pathMtuMin) return
    // Pings arrive, but datagrams that need more than the minimum MTU do not. The path MTU must
    // therefore have decreased.
    this.#setPathMtu(peer, pathMtuMin)
    probes.lostLong = 0
    probes.mtuProbeAtMs = nowMs
    probes.mtuProbes = 0
  }

  /** Sets the peer's current UDP address. */
  setAddress(peer: OverlayPeer, address: Uint8Array): void {
    this.#memory.bytes.set(address, peer.addressAt)
    this.#setPathMtu(peer, peer.pathMtu)
  }

  #setPathMtu(peer: OverlayPeer, mtu: number): void {
    peer.pathMtu = mtu
    peer.stride = strideOf(mtu, this.#addresses.familyOf(peer.addressAt))
    if (peer.path?.type === 'udp') peer.path = { ...peer.path, stride: peer.stride }
  }

  /** Schedules the next MTU probe. The first call of `probeMtu` after `atMs` sends that probe. */
  probeMtuAt(peer: OverlayPeer, atMs: number): void {
    this.#probesOf(peer).mtuProbeAtMs = atMs
  }

  /**
   * If an MTU probe is due, probes larger packet sizes and returns the time of the next probe.
   * Otherwise returns undefined.
   */
  probeMtu(peer: OverlayPeer, nowMs: number): number | undefined {
    const probes = this.#probesOf(peer)
    if (nowMs < probes.mtuProbeAtMs) return undefined
    // A probe uses a copy of the peer's address, so that a rejected probe does not lower the peer's
    // path MTU. When the kernel rejects a datagram as too long, `shortenMtu` finds the peer by the
    // memory offset of the address. The offset of the copy matches no peer.
    const address = this.#addresses.copy(peer.addressAt)
    for (const mtu of pathMtus) {
      if (mtu <= peer.pathMtu) continue
      // Each probe is sent separately, because one oversized packet would make its whole batch
      // fail.
      this.#outbound.flush()
      const addressAt = this.#addresses.keep(address)
      const stride = strideOf(mtu, this.#addresses.familyOf(addressAt))
      const length = stride - groupTagBytes
      this.ping(peer, { type: 'udp', addressAt, stride }, { nowMs, address, mtu, length })
    }
    this.#outbound.flush()
    const pauseMs = mtuProbeMs[Math.min(probes.mtuProbes, mtuProbeMs.length - 1)] ?? 600_000
    probes.mtuProbes++
    probes.mtuProbeAtMs = nowMs + pauseMs
    return probes.mtuProbeAtMs
  }

  /** Lowers the path MTU after the kernel has rejected a packet to this address as too long. */
  shortenMtu(addressAt: number): void {
    for (const [peer, probes] of this.#probes) {
      if (peer.addressAt !== addressAt || peer.pathMtu <= pathMtuMin) continue
      this.#setPathMtu(peer, shorterMtu(peer.pathMtu))
      probes.mtuProbes = 1
      probes.mtuProbeAtMs = 0
    }
  }

  #probesOf(peer: OverlayPeer): UdpProbes {
    const known = this.#probes.get(peer)
    if (known !== undefined) return known
    const probes = { counts: undefined, lostLong: 0, mtuProbeAtMs: 0, mtuProbes: 0 }
    this.#probes.set(peer, probes)
    return probes
  }

  /** Discards pings that have timed out. */
  expire(nowMs: number): void {
    for (const [token, ping] of this.#pings) {
      if (nowMs - ping.sentMs < pongMsMax) return
      this.#pings.delete(token)
    }
  }

  forget(peer: OverlayPeer): void {
    this.#probes.delete(peer)
    for (const [token, ping] of this.#pings) if (ping.peer === peer) this.#pings.delete(token)
  }
}
