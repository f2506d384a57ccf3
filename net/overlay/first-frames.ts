// Queues the frames for peers whose paths are being opened on demand, so that even a single datagram
// arrives. Unlike held-frames.ts, it keeps all frames in order, but only briefly.

import type { Memory } from '../native/memory.ts'
import type { AttachedNetwork, OutboundFrame } from './network.ts'
import { frameRoomBytes } from './outbound.ts'
import { openingMsMax } from './path-demand.ts'
import type { OverlayPeer } from './peer.ts'
import { count } from './tally.ts'
import { frameBytesMax, vnetBytes } from './wire.ts'

/** The largest UDP datagram has about 50 fragments. */
export const framesOfPeerMax = 128
const queuedBytesMax = 2 * 1024 * 1024
/** The estimated memory for one place in a queue. */
const entryBytes = 64

interface QueuedFrame {
  readonly network: AttachedNetwork
  /** The frame, preceded by its vnet header. */
  readonly bytes: Uint8Array
  readonly atMs: number
  /** The number of queues that contain the frame, because a broadcast is stored only once. */
  references: number
}

export class FirstFrames {
  /** The time at which the oldest frame has waited too long. */
  expiresAtMs = Infinity
  readonly #memory: Memory
  readonly #frameAt: number
  readonly #queues = new Map<OverlayPeer, QueuedFrame[]>()
  #queuedBytes = 0

  constructor(memory: Memory) {
    this.#memory = memory
    this.#frameAt = memory.take(frameRoomBytes + frameBytesMax) + frameRoomBytes
  }

  add(peers: readonly OverlayPeer[], { network, at, length }: OutboundFrame, nowMs: number): void {
    let frame: QueuedFrame | undefined
    for (const peer of peers) {
      const queue = this.#queues.get(peer) ?? []
      if (queue.length >= framesOfPeerMax || this.#queuedBytes >= queuedBytesMax) {
        count(peer.tally.dropped, 'queue-full')
        continue
      }
      if (frame === undefined) {
        const bytes = this.#memory.bytes.slice(at - vnetBytes, at + length)
        frame = { network, bytes, atMs: nowMs, references: 0 }
        this.#queuedBytes += bytes.length
      }
      this.expiresAtMs = Math.min(this.expiresAtMs, nowMs + openingMsMax)
      frame.references++
      this.#queuedBytes += entryBytes
      queue.push(frame)
      this.#queues.set(peer, queue)
    }
  }

  /**
   * Passes the frames whose peers have a path to `send`. A frame that has waited too long is passed too,
   * and is then dropped or held like any frame without a path.
   */
  release(nowMs: number, send: (peer: OverlayPeer, frame: OutboundFrame) => void): void {
    this.expiresAtMs = Infinity
    for (const [peer, queue] of this.#queues) {
      for (let frame = queue[0]; frame !== undefined; frame = queue[0]) {
        const { network, bytes, atMs } = frame
        if (!peer.hasPath && nowMs - atMs < openingMsMax) break
        this.#memory.bytes.set(bytes, this.#frameAt - vnetBytes)
        send(peer, { network, at: this.#frameAt, length: bytes.length - vnetBytes })
        queue.shift()
        this.#queuedBytes -= entryBytes + (--frame.references === 0 ? bytes.length : 0)
      }
      if (queue[0] === undefined) this.#queues.delete(peer)
      else this.expiresAtMs = Math.min(this.expiresAtMs, queue[0].atMs + openingMsMax)
    }
  }
}
