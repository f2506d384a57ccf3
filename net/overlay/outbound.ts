// Encrypts frames from local containers and sends them over each peer's current path.
//
//   whole frame   | headroom | kind, vni | vnet | frame |   encrypted in one call
//   slices        The first slice's header is in the headroom. Later headers use a separate buffer.

import type { Memory } from '../native/memory.ts'
import { BulkFlows } from './bulk-flows.ts'
import { writeMac } from './ethernet.ts'
import { type GsoShape, readGsoShape, sliceLength } from './gso-frame.ts'
import { HeldFrames } from './held-frames.ts'
import type { OutboundFrame } from './network.ts'
import { type OverlayPeer, type Path, type PeerLink, pathMtuMin, strideOf } from './peer.ts'
import type { SendBatch } from './send-batch.ts'
import type { OverlaySession } from './session.ts'
import { count } from './tally.ts'
import {
  frameHeadBytes,
  groupBytesMax,
  groupKind,
  groupTagBytes,
  headerBytes,
  piecesMax,
  relayHeadBytes,
  shortBytesMax,
  sliceHeadBytes,
  vnetBytes,
  writeKind,
} from './wire.ts'

/**
 * The number of bytes that are kept free in front of a frame. This space is large enough for the
 * longest header.
 */
export const frameRoomBytes = 64
/**
 * A large frame is sent in slices, and each slice carries a copy of the frame's headers. This is
 * the maximum size of that copy.
 */
const copyBytesMax = 256

/**
 * The size of the largest encrypted message (group) that a relay can forward over any network path.
 * The calculation assumes the minimum MTU.
 */
const relayedBytesMax = piecesMax * strideOf(pathMtuMin, 6) - groupTagBytes

/** The plaintext of one message (group), given as two ranges of memory. */
export interface Plain {
  readonly headAt: number
  readonly headLength: number
  readonly at: number
  readonly length: number
}

export class Outbound {
  /**
   * Whether a TCP link's queue is above its high-water mark, so that reading from the TAP devices
   * must pause.
   */
  isCongested = false
  /** The time at which the current iteration of the event loop began. */
  nowMs = 0
  readonly #memory: Memory
  readonly #batch: SendBatch
  readonly #headAt: number
  readonly #relayAt: number
  readonly #flows = new BulkFlows()
  readonly #held: HeldFrames
  readonly #onBulk: (peer: OverlayPeer) => void
  #frameId = 0

  constructor(options: {
    readonly memory: Memory
    readonly batch: SendBatch
    /**
     * Called when a container sends a bulk transfer to a peer that does not yet have a TCP
     * connection for bulk traffic.
     */
    readonly onBulk: (peer: OverlayPeer) => void
  }) {
    const { memory } = options
    this.#memory = memory
    this.#batch = options.batch
    this.#onBulk = options.onBulk
    this.#headAt = memory.take(sliceHeadBytes + copyBytesMax)
    this.#relayAt = memory.take(groupBytesMax)
    this.#held = new HeldFrames(memory)
  }

  /**
   * Sends a frame over the peer's path. Returns false if the frame was dropped, and counts the
   * drop.
   */
  sendFrame(peer: OverlayPeer, frame: OutboundFrame): boolean {
    const { path } = peer
    if (path === undefined || peer.current === undefined) {
      this.#held.add(peer, frame, this.nowMs)
      return drop(peer, 'no-session')
    }
    const chosenPath = path.type === 'udp' ? (this.#bulkPath(peer, frame) ?? path) : path
    const isSent =
      chosenPath.type === 'tcp'
        ? this.#sendWhole(peer, chosenPath, frame)
        : this.#sendFitting(peer, chosenPath, frame)
    if (!isSent) return false
    peer.tally.sentPackets++
    peer.tally.sentBytes += frame.length
    frame.network.tally.sentPackets++
    frame.network.tally.sentBytes += frame.length
    return true
  }

  /** Sends the frames that were held for peers without a path, if those peers have one now. */
  sendHeld(): void {
    this.#held.release(this.nowMs, (peer, frame) => this.sendFrame(peer, frame))
  }

  /** Returns the peer's TCP path for bulk traffic if the frame belongs to a bulk flow. */
  #bulkPath(peer: OverlayPeer, { at, length }: OutboundFrame): Path | undefined {
    if (!this.#flows.isBulk({ view: this.#memory.view, at, length }, this.nowMs)) return undefined
    peer.bulkMs = this.nowMs
    if (peer.bulk === undefined) this.#onBulk(peer)
    return peer.bulk
  }

  /** Sends the current batch, so that the following datagrams start a new batch. */
  flush(): void {
    this.#batch.flush()
  }

  /**
   * Encrypts one message (group) and sends it over `path`. Returns false if the message was
   * dropped, and counts the drop.
   */
  send(peer: OverlayPeer, path: Path, plain: Plain): boolean {
    peer.usedMs = this.nowMs
    const session = peer.current
    if (session === undefined) return drop(peer, 'no-session')
    if (session.isUsedUp) return drop(peer, 'key-used-up')
    if (path.type === 'udp') return this.#sendByUdp(peer, session, path, plain)
    if (path.type === 'tcp') return this.#sendByTcp(peer, session, path.link, plain)
    return this.#sendByRelay(peer, session, path.via, plain)
  }

  /**
   * Returns how many bytes of plaintext fit into one encrypted message that is sent to the peer as
   * `pieces` datagrams.
   */
  #roomOf(peer: OverlayPeer, pieces: number): number {
    const { path } = peer
    if (path?.type === 'relay') {
      const room = path.via.path?.type === 'tcp' ? relayedBytesMax : this.#roomOf(path.via, pieces)
      return Math.min(room, relayedBytesMax) - relayHeadBytes - headerBytes - groupTagBytes
    }
    return Math.min(pieces * peer.stride, groupBytesMax) - groupTagBytes
  }

  #sendFitting(peer: OverlayPeer, path: Path, frame: OutboundFrame): boolean {
    const whole = frameHeadBytes + frame.length
    const room = this.#roomOf(peer, peer.groupPieces)
    if (whole <= room) return this.#sendWhole(peer, path, frame)
    const shape = readGsoShape(this.#memory.view, frame.at - vnetBytes, frame.length)
    if (shape !== undefined) return this.#sendSlices(peer, path, { frame, shape })
    const most = this.#roomOf(peer, piecesMax)
    return whole <= most ? this.#sendWhole(peer, path, frame) : drop(peer, 'too-long')
  }

  #sendWhole(peer: OverlayPeer, path: Path, frame: OutboundFrame): boolean {
    const headAt = frame.at - frameHeadBytes
    writeKind(this.#memory.view, headAt, { kind: groupKind.frame, vni: frame.network.vni })
    return this.send(peer, path, {
      headAt,
      headLength: frameHeadBytes + frame.length,
      at: 0,
      length: 0,
    })
  }

  #sendSlices(
    peer: OverlayPeer,
    path: Path,
    { frame, shape }: { readonly frame: OutboundFrame; readonly shape: GsoShape },
  ): boolean {
    const { bytes, view } = this.#memory
    const id = this.#frameId++ & 0xffff
    const vnetAt = frame.at - vnetBytes
    const pieces = peer.groupPieces
    let offset = 0
    while (offset < frame.length) {
      const isFirst = offset === 0
      const headAt = isFirst ? frame.at - sliceHeadBytes : this.#headAt
      const copied = isFirst ? 0 : shape.headerLength
      const least = sliceHeadBytes + copied + shape.gsoSize + shape.headerLength
      // Messages are made smaller when packet loss is high. Even then, each slice of a large frame
      // must hold at least one whole packet.
      const room = Math.max(
        this.#roomOf(peer, pieces),
        Math.min(least, this.#roomOf(peer, piecesMax)),
      )
      const length = sliceLength({
        shape,
        offset,
        total: frame.length,
        room: room - sliceHeadBytes - copied,
      })
      if (!isFirst) {
        bytes.copyWithin(headAt + sliceHeadBytes - vnetBytes, vnetAt, frame.at + copied)
      }
      writeKind(view, headAt, { kind: groupKind.slice, vni: frame.network.vni })
      view.setUint16(headAt + 4, id, true)
      view.setUint16(headAt + 6, shape.headerLength, true)
      view.setUint32(headAt + 8, offset, true)
      view.setUint32(headAt + 12, frame.length, true)
      const plain = isFirst
        ? { headAt, headLength: sliceHeadBytes + length, at: 0, length: 0 }
        : { headAt, headLength: sliceHeadBytes + copied, at: frame.at + offset, length }
      if (!this.send(peer, path, plain)) return false
      offset += length
    }
    return true
  }

  #sendByUdp(
    peer: OverlayPeer,
    session: OverlaySession,
    path: { readonly addressAt: number; readonly stride: number },
    plain: Plain,
  ): boolean {
    if (this.#batch.isBlocked) return drop(peer, 'queue-full')
    const length = plain.headLength + plain.length + groupTagBytes
    const pieces = Math.ceil(length / path.stride)
    if (pieces > piecesMax) return drop(peer, 'too-long')
    const headerAt = this.#batch.groupAt
    session.begin(headerAt, { count: pieces, stride: pieces === 1 ? 0 : path.stride })
    this.#seal(session, plain, this.#memory, headerAt + headerBytes)
    this.#batch.add({ addressAt: path.addressAt, length, stride: path.stride, count: pieces })
    peer.sentPieces += pieces
    if (Math.min(length, path.stride) + headerBytes > shortBytesMax) peer.sentLong += pieces
    return true
  }

  #sendByTcp(peer: OverlayPeer, session: OverlaySession, link: PeerLink, plain: Plain): boolean {
    if (!link.hasRoom) return drop(peer, 'queue-full')
    const headerAt = link.unitAt
    session.beginIn(link.memory, headerAt)
    this.#seal(session, plain, link.memory, headerAt + headerBytes)
    link.add(plain.headLength + plain.length + groupTagBytes)
    if (link.isOverMark && !link.isBlocked) link.flush()
    if (link.isOverMark) this.isCongested = true
    return true
  }

  /** Encrypts a message for the peer, and then encrypts the result again for the relay. */
  #sendByRelay(
    peer: OverlayPeer,
    session: OverlaySession,
    via: OverlayPeer,
    plain: Plain,
  ): boolean {
    const { path } = via
    if (path === undefined || path.type === 'relay') return drop(peer, 'no-relay')
    const { view } = this.#memory
    const headerAt = this.#relayAt + relayHeadBytes
    const length = plain.headLength + plain.length + groupTagBytes
    if (relayHeadBytes + headerBytes + length > groupBytesMax) return drop(peer, 'too-long')
    writeKind(view, this.#relayAt, { kind: groupKind.relay, vni: 0 })
    writeMac(view, this.#relayAt + 4, peer.tag)
    session.begin(headerAt, { count: 1, stride: 0 })
    this.#seal(session, plain, this.#memory, headerAt + headerBytes)
    const headLength = relayHeadBytes + headerBytes + length
    return this.send(via, path, { headAt: this.#relayAt, headLength, at: 0, length: 0 })
  }

  #seal(session: OverlaySession, plain: Plain, target: Memory, to: number): void {
    const sealedAt = target.locate(to)
    session.add(sealedAt, this.#memory.locate(plain.headAt), plain.headLength)
    if (plain.length > 0) {
      session.add(sealedAt + plain.headLength, this.#memory.locate(plain.at), plain.length)
    }
    session.finish(sealedAt + plain.headLength + plain.length)
  }
}

function drop(peer: OverlayPeer, reason: string): false {
  count(peer.tally.dropped, reason)
  return false
}
