// Collects the lines of a message head or a trailer section, up to the empty line that ends it. The
// input can be split at any point. Each byte is examined once, and a head that arrives in one piece
// is not copied. A line may end with LF alone here, and the parser decides whether that is valid.

import { headBytesMax } from '../message.ts'

const LF = 0x0a
const CR = 0x0d

export class HeadCollector {
  #text = ''
  #kept: Buffer | undefined
  #count = 0
  /** The number of bytes of the current line that have been collected. */
  #lineBytes = 0
  #isAfterCr = false

  get isEmpty(): boolean {
    return this.#count === 0
  }

  /** Returns the text of an incomplete head. */
  peekText(): string {
    return this.#kept?.toString('latin1', 0, this.#count) ?? ''
  }

  /**
   * Returns the offset after the head, 'more' if the head is incomplete, or an error. After an
   * error the collector is unusable.
   */
  take(bytes: Buffer, from: number): number | 'more' | 'too-long' {
    const limit = Math.min(bytes.length, from + headBytesMax - this.#count)
    let lineAt = from - this.#lineBytes
    for (let at = from; at < limit; at++) {
      if (bytes[at] !== LF) continue
      const isAfterCr = at > from ? bytes[at - 1] === CR : this.#isAfterCr
      if (at - lineAt === (isAfterCr ? 1 : 0)) return this.#end(bytes, from, at + 1)
      lineAt = at + 1
    }
    if (limit < bytes.length) return 'too-long'
    this.#keep(bytes, from, limit)
    this.#lineBytes = limit - lineAt
    if (limit > from) this.#isAfterCr = bytes[limit - 1] === CR
    return 'more'
  }

  /**
   * Returns the collected text, including the empty line that ends the head. Call this method only
   * once, after `take` has returned an offset.
   */
  takeText(): string {
    const text = this.#text
    this.#text = ''
    return text
  }

  #end(bytes: Buffer, from: number, to: number): number {
    if (this.#kept === undefined) this.#text = bytes.toString('latin1', from, to)
    else this.#text = this.#keep(bytes, from, to).toString('latin1', 0, this.#count)
    this.#kept = undefined
    this.#count = 0
    this.#lineBytes = 0
    this.#isAfterCr = false
    return to
  }

  #keep(bytes: Buffer, from: number, to: number): Buffer {
    const needed = this.#count + to - from
    if (this.#kept === undefined || needed > this.#kept.length) {
      const larger = Buffer.allocUnsafe(Math.min(2 * needed, headBytesMax))
      this.#kept?.copy(larger, 0, 0, this.#count)
      this.#kept = larger
    }
    this.#count += bytes.copy(this.#kept, this.#count, from, to)
    return this.#kept
  }
}
