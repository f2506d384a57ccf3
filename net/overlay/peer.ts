// The state of another node in the data plane thread, including its sessions, its path and its
// counters.

import type { OverlayNode } from '../../core/dispatch/overlay.ts'
import type { OverlaySession } from './session.ts'
import { TrafficCounters } from './tally.ts'
import type { TcpLink } from './tcp-link.ts'
import { headerBytes, piecesMax } from './wire.ts'

/** The initial path MTU, which is the minimum that IPv6 guarantees (RFC 8200 §5). */
export const pathMtuMin = 1_280

/** A TCP connection to a peer. */
export type PeerLink = TcpLink<OverlayPeer>

/** The route over which encrypted data is sent to a peer. */
export type Path =
  | { readonly type: 'udp'; readonly addressAt: number; readonly stride: number }
  | { readonly type: 'tcp'; readonly link: PeerLink }
  | { readonly type: 'relay'; readonly via: OverlayPeer }

export class OverlayPeer {
  /** The number by which the forwarding tables refer to this peer. */
  readonly index: number
  readonly id: string
  /** The hash of the node ID that identifies the peer on the wire. */
  tag = 0
  /** Whether the peer shares a network with this node. */
  isNeighbor = false
  /** Whether this node opens the path before there is any traffic (path-demand.ts). */
  isKept = false
  /** Whether the peer was needed and has not responded since. */
  isSought = false
  /** Whether the peer has been reported as silent. */
  isSilent = false
  /** The time of the last unicast frame to or from this peer. */
  neededMs = Number.NEGATIVE_INFINITY
  /** Whether a unicast frame has arrived that `neededMs` does not include yet. */
  hasDelivered = false
  /** The time of the last broadcast or multicast frame for this peer. */
  floodedMs = Number.NEGATIVE_INFINITY
  node: OverlayNode | undefined
  /** The session used for encryption. All sessions in `sessions` can decrypt. */
  current: OverlaySession | undefined
  readonly sessions: OverlaySession[] = []
  /** The path that frames to this peer currently use. */
  path: Path | undefined
  /** The TCP connection that bulk flows use while the main path is UDP. */
  bulk: Extract<Path, { type: 'tcp' }> | undefined
  /** The time at which a frame of a bulk flow was last sent to this peer. */
  bulkMs = Number.NEGATIVE_INFINITY
  /** The time at which anything other than a ping or a pong was last sent to this peer. */
  usedMs = Number.NEGATIVE_INFINITY
  /** The offset of the peer's UDP socket address in the thread's memory. */
  readonly addressAt: number
  pathMtu = pathMtuMin
  /**
   * The number of encrypted bytes in each datagram when a message is split into several datagrams.
   */
  stride = strideOf(pathMtuMin, 6)
  groupPieces = piecesMax
  /**
   * The total numbers of UDP datagrams sent and received. They are used to compute the loss rate.
   */
  sentPieces = 0
  receivedPieces = 0
  /**
   * The numbers of long datagrams that were sent and received. A datagram is long if it needs more
   * than the minimum MTU.
   */
  sentLong = 0
  receivedLong = 0
  loss = 0
  rttMs: number | undefined
  handshakes = 0
  /** The time at which authenticated data last arrived from this peer. */
  receivedMs = 0
  readonly tally = new TrafficCounters()

  constructor(options: {
    readonly index: number
    readonly id: string
    readonly addressAt: number
  }) {
    this.index = options.index
    this.id = options.id
    this.addressAt = options.addressAt
  }

  /** Whether frames can be sent to the peer now. */
  get hasPath(): boolean {
    return this.path !== undefined && this.current !== undefined
  }
}

/**
 * Returns how many encrypted bytes fit in an IP packet of `mtu` bytes and of the given IP version.
 */
export function strideOf(mtu: number, family: 4 | 6): number {
  const udpHeader = 8
  return mtu - (family === 4 ? 20 : 40) - udpHeader - headerBytes
}
