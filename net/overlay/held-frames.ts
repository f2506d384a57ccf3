// Keeps the latest TCP frames for peers that have no path, and sends them when the path returns. A
// container's kernel doubles its pause after each retransmission, so a connection would otherwise stay
// silent for up to twice the length of a dropout. TCP tolerates late and repeated segments, whereas
// other protocols might not.

import type { Memory } from '../native/memory.ts'
import { flowNumber } from './bulk-flows.ts'
import type { AttachedNetwork, OutboundFrame } from './network.ts'
import type { OverlayPeer } from './peer.ts'
import { frameHeadBytes } from './wire.ts'

/** One frame is kept for each of this many connections. */
const framesMax = 256
/** A retransmission is a single packet, which fits unless the network has jumbo frames. */
const frameBytesMax = 2_048
/** This is below the maximum lifetime of a segment, which is two minutes (RFC 9293). */
const holdMsMax = 90_000

interface HeldFrame {
  readonly peer: OverlayPeer
  readonly network: AttachedNetwork
  /** The frame, preceded by `frameHeadBytes`. */
  readonly bytes: Uint8Array
  readonly atMs: number
}

export class HeldFrames {
  readonly #memory: Memory
  readonly #headAt: number
  /** The frames by their flow numbers, with the oldest frame first. */
  readonly #frames = new Map<number, HeldFrame>()

  constructor(memory: Memory) {
    this.#memory = memory
    // `Outbound` may write a longer header in front of the frame.
    this.#headAt = memory.take(2 * frameBytesMax) + frameBytesMax / 2
  }

  add(peer: OverlayPeer, { network, at, length }: OutboundFrame, nowMs: number): void {
    const flow = flowNumber({ view: this.#memory.view, at, length })
    if (flow === undefined || length > frameBytesMax) return
    const bytes = this.#memory.bytes.slice(at - frameHeadBytes, at + length)
    this.#frames.delete(flow)
    this.#frames.set(flow, { peer, network, bytes, atMs: nowMs })
    const [oldest = flow] = this.#frames.keys()
    if (this.#frames.size > framesMax) this.#frames.delete(oldest)
  }

  /** Passes the frames whose peers have a path again to `send`, and discards old frames. */
  release(nowMs: number, send: (peer: OverlayPeer, frame: OutboundFrame) => void): void {
    for (const [flow, { peer, network, bytes, atMs }] of this.#frames) {
      const isOld = nowMs - atMs > holdMsMax
      if (!isOld && !peer.hasPath) continue
      this.#frames.delete(flow)
      if (isOld) continue
      this.#memory.bytes.set(bytes, this.#headAt)
      const at = this.#headAt + frameHeadBytes
      send(peer, { network, at, length: bytes.length - frameHeadBytes })
    }
  }
}
