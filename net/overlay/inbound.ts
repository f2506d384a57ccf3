// Decrypts and checks the data that arrives from peers over UDP or TCP, and writes the frames to
// the TAP devices.
//
//   known session, new counter -> reassemble group -> authenticate -> dispatch by kind
//                                           frame  -> check -> TAP
//                                           slice  -> check -> reassemble -> TAP
//                                           relay  -> forward to another node, or decrypt
//                                           ping, pong, bye -> path-manager
//
// No content is trusted until its group is authenticated. Even then, a peer may send frames only
// from its own endpoints.

import type { Memory } from '../native/memory.ts'
import { syscallBatch } from '../native/syscall-batch.ts'
import { isGroupMac, readMac } from './ethernet.ts'
import type { OwnedFrame } from './forwarding-table.ts'
import type { AttachedNetwork } from './network.ts'
import type { OverlayPeer, PeerLink } from './peer.ts'
import { type GroupSlot, PieceReassembly } from './piece-reassembly.ts'
import type { OverlaySession } from './session.ts'
import { isSliceValid, SliceReassembly } from './slice-reassembly.ts'
import { count, type Drops } from './tally.ts'
import {
  datagramType,
  frameBytesMax,
  frameHeadBytes,
  groupBytesMax,
  groupKind,
  groupTagBytes,
  handshakeBytes,
  headerBytes,
  natKeepalive,
  pingBytes,
  pongBytes,
  readCounter,
  readVni,
  relayHeadBytes,
  shortBytesMax,
  sliceHeadBytes,
  vnetBytes,
} from './wire.ts'

/**
 * How a datagram arrived: over UDP from the address at `addressAt`, over a TCP link, or through a
 * relay.
 */
export type Origin =
  | { readonly type: 'udp'; readonly addressAt: number }
  | { readonly type: 'tcp'; readonly link: PeerLink }
  | { readonly type: 'relay'; readonly via: OverlayPeer; readonly tag: number }

/** The location of a received datagram in memory. */
export interface Datagram {
  readonly memory: Memory
  readonly at: number
  readonly length: number
  readonly origin: Origin
}

/**
 * The location in memory of a decrypted group. A group is one encrypted message, which can span
 * several datagrams.
 */
export interface OpenedDatagram {
  readonly memory: Memory
  readonly at: number
  readonly length: number
}

export interface InboundOptions {
  /** The memory that holds the UDP socket's buffers. */
  readonly memory: Memory
  readonly drops: Drops
  readonly sessions: ReadonlyMap<
    number,
    { readonly session: OverlaySession; readonly peer: OverlayPeer }
  >
  readonly networks: ReadonlyMap<number, AttachedNetwork>
  /**
   * Called for every encrypted message (group) that passes authentication. `isNewest` is true if
   * the message's counter is the highest received so far.
   */
  readonly onAuthenticated: (group: {
    readonly peer: OverlayPeer
    readonly session: OverlaySession
    readonly origin: Origin
    readonly isNewest: boolean
  }) => void
  readonly onPing: (peer: OverlayPeer, origin: Origin, ping: OpenedDatagram) => void
  readonly onPong: (peer: OverlayPeer, pong: OpenedDatagram) => void
  readonly onBye: (peer: OverlayPeer) => void
  /**
   * Called for a message that this node must relay to the node that `tag` identifies. `opened.at`
   * is the offset of the relay header.
   */
  readonly onRelay: (from: OverlayPeer, tag: number, opened: OpenedDatagram) => void
  /**
   * Called for a datagram that looks like a handshake message. Returns false if the message is
   * dropped.
   */
  readonly onHandshake: (bytes: Uint8Array, origin: Origin) => boolean
}

export class Inbound {
  readonly #options: InboundOptions
  readonly #pieces: PieceReassembly
  readonly #slices: SliceReassembly
  readonly #syscalls = syscallBatch()
  readonly #copyAt: number
  /**
   * Whether the slice reassembler has taken ownership of the buffer (`GroupSlot`) that holds the
   * current message.
   */
  #isSlotKept = false
  #slot: GroupSlot | undefined

  constructor(options: InboundOptions) {
    this.#options = options
    this.#pieces = new PieceReassembly(options.memory)
    this.#slices = new SliceReassembly(options.memory, this.#pieces)
    this.#copyAt = options.memory.take(groupBytesMax)
  }

  /** Processes one UDP datagram or one length-prefixed message from a TCP connection. */
  take(datagram: Datagram): void {
    const { drops, sessions } = this.#options
    const { memory, at, length } = datagram
    const { view } = memory
    if (length === natKeepalive.length && view.getUint8(at) === natKeepalive[0]) return
    if (length <= headerBytes) return count(drops, 'truncated')
    const type = view.getUint8(at)
    if (type === datagramType.hello || type === datagramType.welcome) {
      const bytes = memory.bytes.slice(at, at + Math.min(length, handshakeBytes + 1))
      if (!this.#options.onHandshake(bytes, datagram.origin)) count(drops, 'unwanted-handshake')
      return
    }
    if (type !== datagramType.data) return count(drops, 'unknown-type')
    const known = sessions.get(view.getUint32(at + 4, true))
    if (known === undefined) return count(drops, 'unknown-session')
    const { peer, session } = known
    const counter = readCounter(view, at)
    if (!session.windowOf(counter).isFresh(counter)) return count(peer.tally.dropped, 'replayed')
    const pieces = (view.getUint8(at + 1) & 15) + 1
    if (pieces === 1) {
      const sealed = { headerAt: at, at: at + headerBytes, length: length - headerBytes }
      return this.#open({ peer, session, counter, datagram, sealed, pieces })
    }
    if (datagram.origin.type !== 'udp') return count(peer.tally.dropped, 'malformed')
    this.#takePiece({ peer, session, counter, datagram, pieces })
  }

  /**
   * Writes incomplete frames to their TAP devices. It is called when no more input is available.
   */
  flush(): void {
    this.#slices.flush()
  }

  /** Discards the partly received messages (groups) of a session that has ended. */
  forget(session: OverlaySession): void {
    this.#pieces.forget(session)
  }

  #takePiece(piece: {
    readonly peer: OverlayPeer
    readonly session: OverlaySession
    readonly counter: number
    readonly datagram: Datagram
    readonly pieces: number
  }): void {
    const { peer, session, counter, datagram, pieces } = piece
    const { view } = datagram.memory
    const slot = this.#pieces.add({
      session,
      counter,
      index: view.getUint8(datagram.at + 1) >> 4,
      count: pieces,
      stride: view.getUint16(datagram.at + 2, true),
      at: datagram.at + headerBytes,
      length: datagram.length - headerBytes,
    })
    if (slot === undefined) return
    this.#slot = slot
    this.#isSlotKept = false
    const sealed = { headerAt: datagram.at, at: slot.at, length: slot.length }
    this.#open({ peer, session, counter, datagram, sealed, pieces })
    this.#slot = undefined
    if (!this.#isSlotKept) this.#pieces.release(slot)
  }

  #open(group: {
    readonly peer: OverlayPeer
    readonly session: OverlaySession
    readonly counter: number
    readonly datagram: Datagram
    readonly pieces: number
    readonly sealed: { readonly headerAt: number; readonly at: number; readonly length: number }
  }): void {
    const { peer, session, counter, datagram, sealed } = group
    const { memory, origin } = datagram
    if (sealed.length < groupTagBytes + 4 || !session.open(memory, sealed)) {
      return count(peer.tally.dropped, 'forged')
    }
    const window = session.windowOf(counter)
    const isNewest = counter > window.highest
    window.accept(counter)
    if (origin.type === 'udp') {
      peer.receivedPieces += group.pieces
      if (datagram.length > shortBytesMax) peer.receivedLong += group.pieces
    }
    this.#options.onAuthenticated({ peer, session, origin, isNewest })
    this.#takeOpened(peer, origin, { memory, at: sealed.at, length: sealed.length - groupTagBytes })
  }

  #takeOpened(peer: OverlayPeer, origin: Origin, opened: OpenedDatagram): void {
    const kind = opened.memory.view.getUint8(opened.at)
    if (kind === groupKind.frame) return this.#takeFrame(peer, opened)
    if (kind === groupKind.slice) return this.#takeSlice(peer, opened)
    if (kind === groupKind.relay) return this.#takeRelayed(peer, opened)
    if (kind === groupKind.bye) return this.#options.onBye(peer)
    if (kind === groupKind.ping && opened.length >= pingBytes) {
      return this.#options.onPing(peer, origin, opened)
    }
    if (kind === groupKind.pong && opened.length >= pongBytes) {
      return this.#options.onPong(peer, opened)
    }
    count(peer.tally.dropped, 'malformed')
  }

  #takeFrame(peer: OverlayPeer, opened: OpenedDatagram): void {
    const { memory } = opened
    const network = this.#options.networks.get(readVni(memory.view, opened.at))
    if (network === undefined) return count(peer.tally.dropped, 'unknown-network')
    const at = opened.at + frameHeadBytes
    const length = opened.length - frameHeadBytes
    if (length > frameBytesMax) return count(peer.tally.dropped, 'oversized')
    if (!this.#isAllowed(peer, network, { view: memory.view, at, length, owner: peer.index }))
      return
    const from = memory.locate(opened.at + frameHeadBytes - vnetBytes)
    const { write } = this.#syscalls.callees
    if (this.#syscalls.call(write, network.fd, from, length + vnetBytes) < 0) {
      return count(network.tally.dropped, 'tap-refused')
    }
    network.tally.addReceived(length)
    peer.tally.addReceived(length)
  }

  #takeSlice(peer: OverlayPeer, opened: OpenedDatagram): void {
    const { memory } = opened
    const { view } = memory
    const network = this.#options.networks.get(readVni(view, opened.at))
    if (network === undefined) return count(peer.tally.dropped, 'unknown-network')
    if (opened.length < sliceHeadBytes) return count(peer.tally.dropped, 'malformed')
    if (memory !== this.#options.memory) return this.#takeCopied(peer, opened)
    const headerLength = view.getUint16(opened.at + 6, true)
    const offset = view.getUint32(opened.at + 8, true)
    const copied = offset === 0 ? 0 : headerLength
    const slice = {
      network,
      peer,
      id: view.getUint16(opened.at + 4, true),
      vnetAt: opened.at + sliceHeadBytes - vnetBytes,
      headerLength,
      offset,
      total: view.getUint32(opened.at + 12, true),
      at: opened.at + sliceHeadBytes + copied,
      length: opened.length - sliceHeadBytes - copied,
    }
    if (!isSliceValid(slice)) return count(peer.tally.dropped, 'malformed')
    const frame = { view, at: opened.at + sliceHeadBytes, length: headerLength, owner: peer.index }
    // Only the first slice of a large frame needs the address check. The slices that continue it
    // are written to the TAP device with the first slice's header.
    if (!this.#slices.continues(slice) && !this.#isAllowed(peer, network, frame)) return
    if (!this.#slices.add(slice, this.#slot)) return count(peer.tally.dropped, 'malformed')
    this.#isSlotKept = this.#slot !== undefined
  }

  /**
   * Handles a slice of a large frame that a relay has forwarded over TCP. The slice is first copied
   * into the UDP socket's memory, because slices can be reassembled only there.
   */
  #takeCopied(peer: OverlayPeer, opened: OpenedDatagram): void {
    const { memory } = this.#options
    if (opened.length > groupBytesMax) return count(peer.tally.dropped, 'oversized')
    this.#slices.flush()
    const end = opened.at + opened.length
    memory.bytes.set(opened.memory.bytes.subarray(opened.at, end), this.#copyAt)
    this.#takeSlice(peer, { memory, at: this.#copyAt, length: opened.length })
    this.#slices.flush()
  }

  #isAllowed(peer: OverlayPeer, network: AttachedNetwork, frame: OwnedFrame): boolean {
    const verdict = network.table.checkInbound(frame)
    if (verdict === 'deliver') {
      peer.hasDelivered ||= !isGroupMac(readMac(frame.view, frame.at))
      return true
    }
    count(peer.tally.dropped, verdict)
    count(network.tally.dropped, verdict)
    return false
  }

  #takeRelayed(via: OverlayPeer, opened: OpenedDatagram): void {
    if (opened.length < relayHeadBytes + headerBytes) return count(via.tally.dropped, 'malformed')
    const { memory } = opened
    // The two bytes after the node tag give the direction. They are 0 on the way to the relay, and
    // 1 on the way from the relay.
    const tag = readMac(memory.view, opened.at + 4)
    if (memory.view.getUint16(opened.at + 10) === 0) return this.#options.onRelay(via, tag, opened)
    const at = opened.at + relayHeadBytes
    const length = opened.length - relayHeadBytes
    this.take({ memory, at, length, origin: { type: 'relay', via, tag } })
  }
}
