// Delta encoding of urgent messages, which are nearly the same several times a second: heartbeats. Both ends of
// a connection remember the last few, and only the difference from one of them is sent.
//
//   delta   slot u8, then runs of   offset u16 BE | length u8 | bytes        (frame type `echo`)
//
// A delta replaces the message that it was made from; a whole message replaces the oldest. Both ends do so in the
// same order, which the connection keeps: no answer is needed.

import { CodedError } from '../../core/base/error.ts'

/** Used if both agents name this feature in their hello. */
export const deltaFeature = 'echo'

const slotsMax = 8
/** What is longer is not remembered. */
const rememberedBytesMax = 512
const runHeaderBytes = 3
/** Equal bytes between two runs that are cheaper to repeat than to begin anew after. */
const bridgeBytes = 2

/** One end's memory; each direction of a connection has one at either end. */
export class DeltaMemory {
  readonly #slots: Uint8Array[] = []
  #next = 0

  /** A whole message has passed. */
  remember(message: Uint8Array): void {
    if (message.length > rememberedBytesMax) return
    // A view would keep its whole record.
    this.#slots[this.#next] = message.slice()
    this.#next = (this.#next + 1) % slotsMax
  }

  /** The message as a delta, and remembers it; undefined if that saves little. */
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

  /** The message that a delta stands for. Throws bad-request for what cannot be one. */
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
