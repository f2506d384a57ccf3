// Detects which TCP flows of the containers are bulk transfers. For a peer that is reached by UDP,
// bulk flows use an additional TCP connection, which is cheaper per byte and handles packet loss
// much better. Other flows stay on UDP, so they do not wait behind bulk data. To avoid reordering,
// all frames of a bulk flow move to the TCP connection. The flow moves back to UDP when it becomes
// quiet. Detection uses the total number of bytes and not the size of the frames, because a bulk
// transfer on a lossy path has small frames.
//
// A hash of the addresses and ports selects a flow's slot in a table. If two flows collide, the
// bulk flow keeps the slot and the other flow uses UDP.

import { ethernetBytes, etherType, ip6HeaderBytes, ipProtocol } from './ethernet.ts'

/** The length of each interval in which a flow's bytes are counted. */
export const countMs = 250
/**
 * A TCP flow counts as a bulk transfer once it sends this many bytes in one measuring interval. The
 * flow stops being a bulk transfer when it sends less than `bulkBytesLeast` in an interval.
 */
export const bulkBytes = 64 * 1024
const bulkBytesLeast = 8 * 1024
const slots = 1_024

export class BulkFlows {
  readonly #numbers = new Int32Array(slots)
  readonly #sinceMs = new Float64Array(slots).fill(Number.NEGATIVE_INFINITY)
  readonly #bytes = new Float64Array(slots)
  readonly #isBulk = new Uint8Array(slots)

  /**
   * Adds the frame's size to the byte count of its TCP flow, and reports whether that flow is a
   * bulk transfer. The caller has checked that the frame's headers are complete.
   */
  isBulk(
    frame: { readonly view: DataView; readonly at: number; readonly length: number },
    nowMs: number,
  ): boolean {
    const number = flowNumber(frame)
    if (number === undefined) return false
    const slot = number & (slots - 1)
    const ageMs = nowMs - (this.#sinceMs[slot] ?? 0)
    if (this.#numbers[slot] !== number) {
      // Two TCP flows have hashed to the same table slot. An active bulk transfer keeps the slot,
      // so the bytes of the other flow are not counted.
      if (this.#isBulk[slot] === 1 && ageMs < 2 * countMs) return false
      this.#numbers[slot] = number
      this.#start(slot, nowMs, 0)
    } else if (ageMs >= countMs) {
      const isStill = ageMs < 2 * countMs && (this.#bytes[slot] ?? 0) >= bulkBytesLeast
      this.#start(slot, nowMs, isStill ? (this.#isBulk[slot] ?? 0) : 0)
    }
    const bytes = (this.#bytes[slot] ?? 0) + frame.length
    this.#bytes[slot] = bytes
    if (bytes >= bulkBytes) this.#isBulk[slot] = 1
    return this.#isBulk[slot] === 1
  }

  #start(slot: number, nowMs: number, isBulk: number): void {
    this.#sinceMs[slot] = nowMs
    this.#bytes[slot] = 0
    this.#isBulk[slot] = isBulk
  }
}

/** Returns a 32-bit hash of a TCP flow, or undefined if the frame is not TCP. */
export function flowNumber(frame: {
  readonly view: DataView
  readonly at: number
  readonly length: number
}): number | undefined {
  const { view, at, length } = frame
  const type = view.getUint16(at + 12)
  const ipAt = at + ethernetBytes
  let number = 0
  let portsAt = ipAt + ip6HeaderBytes
  if (type === etherType.ip4) {
    if (view.getUint8(ipAt + 9) !== ipProtocol.tcp) return undefined
    portsAt = ipAt + (view.getUint8(ipAt) & 15) * 4
    number = mix(view.getInt32(ipAt + 12), view.getInt32(ipAt + 16))
  } else if (type === etherType.ip6) {
    if (view.getUint8(ipAt + 6) !== ipProtocol.tcp) return undefined
    for (let word = 8; word < ip6HeaderBytes; word += 4) {
      number = mix(number, view.getInt32(ipAt + word))
    }
  } else return undefined
  return portsAt + 4 > at + length ? undefined : mix(number, view.getInt32(portsAt))
}

/**
 * Mixes a value into a hash. It multiplies by an odd constant and folds the high bits into the low
 * bits, so that every input bit affects the index in the hash table.
 */
function mix(number: number, more: number): number {
  const product = Math.imul(number ^ more, 0x9e37_79b1)
  return product ^ (product >>> 15)
}
