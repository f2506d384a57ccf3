// Delta-encodes urgent messages such as heartbeats, which repeat with small changes several times a
// second, and the short requests and replies that are the heartbeats of workers. Both ends of a connection remember the last few messages, and the sender transmits only
// the difference from one of them.
//
//   delta   slot u8, then runs of   offset u16 BE | length u8 | bytes        (frame type `echo`)
//
// A message that is sent as a delta replaces the remembered message on which it is based. A message
// that is sent in full replaces the message in the oldest slot. The connection preserves order, so
// both ends stay in sync without acknowledgements.

import { CodedError } from '../../core/base/error.ts'
import { agentCapabilities } from '../../core/object/agent-capability.ts'
import type { MuxFrame } from './frames.ts'

/** Delta encoding is used only if both agents announce this feature in their hello messages. */
export const deltaFeature: string = agentCapabilities['delta-encoding'].feature

/** With this feature, the frames that `isShortCall` selects are encoded as deltas too. */
export const requestDeltaFeature: string = agentCapabilities['request-deltas'].feature

/** A worker's heartbeat has about 45 bytes. Both ends must use the same limit. */
const shortCallBytesMax = 64

export function isShortCall({ type, isPart, payload }: MuxFrame): boolean {
  return (type === 'request' || type === 'reply') && !isPart && payload.length <= shortCallBytesMax
}

const slotsMax = 8
/** Messages longer than this are not stored as a base for delta encoding. */
const rememberedBytesMax = 512
const runHeaderBytes = 3
/**
 * Two ranges of changed bytes are merged if at most this many unchanged bytes separate them.
 * Sending the unchanged bytes is cheaper than sending the offset and length of a second range.
 */
const bridgeBytes = 2

/**
 * The recent messages of one direction of a connection. The sender and the receiver each keep an
 * instance.
 */
export class DeltaHistory {
  readonly #slots: Uint8Array[] = []
  #next = 0

  /** Remembers a message that was sent in full. */
  remember(message: Uint8Array): void {
    if (message.length > rememberedBytesMax) return
    // The message is copied, because a view would keep the whole buffer that contains it in memory.
    this.#slots[this.#next] = message.slice()
    this.#next = (this.#next + 1) % slotsMax
  }

  /**
   * Encodes the message as a delta and remembers it. Returns undefined if a delta would save less
   * than half of the bytes.
   */
  shorten(message: Uint8Array): Uint8Array | undefined {
    let best: { readonly slot: number; readonly bytes: Uint8Array } | undefined
    for (let slot = 0; slot < this.#slots.length; slot++) {
      const earlier = this.#slots[slot]
      if (earlier?.length !== message.length) continue
      const bytes = encodeDelta(slot, earlier, message)
      if (best === undefined || bytes.length < best.bytes.length) best = { slot, bytes }
    }
    if (best === undefined || best.bytes.length * 2 > message.length) return undefined
    this.#slots[best.slot]?.set(message)
    return best.bytes
  }

  /** Reconstructs a message from a delta. Throws `bad-request` if the delta is invalid. */
  restore(delta: Uint8Array): Uint8Array {
    const slot = delta[0] ?? slotsMax
    const earlier = this.#slots[slot]
    if (earlier === undefined) throw malformed(`names slot ${slot}, which is empty`)
    const message = earlier.slice()
    for (let at = 1; at < delta.length; ) {
      if (delta.length - at < runHeaderBytes) throw malformed('ends within a run')
      const offset = (delta[at] ?? 0) * 256 + (delta[at + 1] ?? 0)
      const length = delta[at + 2] ?? 0
      at += runHeaderBytes
      if (delta.length - at < length) throw malformed('ends within a run')
      if (offset + length > message.length) throw malformed('reaches beyond the message')
      message.set(delta.subarray(at, at + length), offset)
      at += length
    }
    earlier.set(message)
    return message
  }
}

function encodeDelta(slot: number, earlier: Uint8Array, message: Uint8Array): Uint8Array {
  const bytes = [slot]
  for (let at = 0; at < message.length; ) {
    if (earlier[at] === message[at]) {
      at++
      continue
    }
    let end = at + 1
    for (let equal = 0; end + equal < message.length && end - at < 200; ) {
      if (earlier[end + equal] !== message[end + equal]) {
        end += equal + 1
        equal = 0
      } else if (++equal > bridgeBytes) break
    }
    bytes.push(at >> 8, at & 0xff, end - at)
    for (; at < end; at++) bytes.push(message[at] ?? 0)
  }
  return new Uint8Array(bytes)
}

function malformed(why: string): CodedError {
  return new CodedError('bad-request', `malformed delta: it ${why}`)
}
