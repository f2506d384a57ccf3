// The encoder of MessagePack (github.com/msgpack/msgpack, spec.md): plain data to bytes in one walk, which also
// refuses what a peer would. Each value takes its shortest form, but for whole numbers beyond 32 bits, which are
// floats. All that a manager writes and sends passes here, so nothing is allocated on the way. Decoding is in codec.ts.

import { AssertionError, assert } from '../../core/base/assert.ts'
import { CodedError } from '../../core/base/error.ts'

/** Arrays and maps within each other. */
export const depthMax = 32

/** A buffer that has grown beyond the second is given back when its bytes are taken. */
const bufferBytes = 8 * 1024
const bufferBytesMax = 256 * 1024
/** A first byte and a float. */
const headBytesMax = 9
/** From here on a call of Node's own encoder is worth its price. */
const longTextLength = 64
/** V8 has many kinds of strings, and would look the method up for each character: half of all the time. */
const { charCodeAt } = String.prototype

/** Collects encoded values. After one that was refused its bytes are of no use. */
export class Encoder {
  #bytes = Buffer.allocUnsafeSlow(bufferBytes)
  #at = 0

  get sizeBytes(): number {
    return this.#at
  }

  /** Drops what was collected. */
  clear(): void {
    this.#at = 0
  }

  /** Takes and throws what `encode` of codec.ts does. */
  add(value: unknown): void {
    this.#value(value, 0)
  }

  /** The same with its length before it, as length-frames.ts reads it. */
  addFrame(value: unknown): void {
    this.#reserve(4)
    const start = this.#at
    this.#at += 4
    this.#value(value, 0)
    this.#bytes.writeUInt32BE(this.#at - start - 4, start)
  }

  /** What was collected, as a copy: the buffer is used again, and a short message must not pin it. */
  take(): Uint8Array {
    const taken = new Uint8Array(this.#bytes.subarray(0, this.#at))
    this.#at = 0
    if (this.#bytes.length > bufferBytesMax) this.#bytes = Buffer.allocUnsafeSlow(bufferBytes)
    return taken
  }

  #value(value: unknown, depth: number): void {
    if (typeof value === 'string') return this.#text(value, 'a text')
    this.#reserve(headBytesMax)
    if (typeof value === 'number') return this.#number(value)
    if (typeof value === 'boolean') return this.#head(value ? 0xc3 : 0xc2, 0, 0)
    if (typeof value !== 'object') throw new AssertionError(`${typeof value} is not plain data`)
    if (value === null) return this.#head(0xc0, 0, 0)
    if (ArrayBuffer.isView(value) && value instanceof Uint8Array) return this.#binary(value)
    if (depth >= depthMax) throw unfit(`the data is nested deeper than ${depthMax} levels`, '')
    if (!Array.isArray(value)) return this.#map(value as Record<string, unknown>, depth + 1)
    this.#count(value.length, 0x90, 0xdc)
    for (let at = 0; at < value.length; at++) this.#value(value[at], depth + 1)
  }

  #map(record: Readonly<Record<string, unknown>>, depth: number): void {
    const prototype: unknown = Object.getPrototypeOf(record)
    assert(prototype === Object.prototype || prototype === null, 'only plain records are encoded')
    // How many keys there are is known afterwards; for up to 15 one byte is enough.
    const start = this.#at++
    let count = 0
    for (const key in record) {
      if (key === '__proto__') throw unfit('the key is not allowed', key)
      const item = record[key]
      if (item === undefined) continue
      this.#text(key, 'a key')
      this.#value(item, depth)
      count++
    }
    const moreBytes = count < 0x10 ? 0 : count < 0x10000 ? 2 : 4
    const end = this.#at
    if (moreBytes > 0) {
      this.#reserve(moreBytes)
      this.#bytes.copyWithin(start + 1 + moreBytes, start + 1, end)
    }
    this.#at = start
    this.#count(count, 0x80, 0xde)
    this.#at = end + moreBytes
  }

  /** Of an array or a map: in the first byte, or in 16 or 32 bits behind it. */
  #count(count: number, short: number, long: number): void {
    if (count < 0x10) this.#head(short | count, 0, 0)
    else if (count < 0x10000) this.#head(long, count, 2)
    else this.#head(long + 1, count, 4)
  }

  #number(value: number): void {
    if (value >>> 0 === value) {
      if (value < 0x80) this.#head(value, 0, 0)
      else this.#unsigned(0xcc, value)
    } else if (value >> 0 !== value) {
      this.#head(0xcb, 0, 0)
      this.#at = this.#bytes.writeDoubleBE(value, this.#at)
    } else if (value >= -0x20) this.#head(value, 0, 0)
    else if (value >= -0x80) this.#head(0xd0, value, 1)
    else if (value >= -0x8000) this.#head(0xd1, value, 2)
    else this.#head(0xd2, value, 4)
  }

  #text(text: string, what: 'a text' | 'a key'): void {
    const { length } = text
    if (length >= longTextLength) return this.#anyText(text, what)
    this.#reserve(headBytesMax + length)
    const start = this.#at
    this.#textHead(length)
    const bytes = this.#bytes
    const at = this.#at
    let seen = 0
    for (let index = 0; index < length; index++) {
      const code = charCodeAt.call(text, index)
      bytes[at + index] = code
      seen |= code
    }
    this.#at = seen < 0x80 ? at + length : start
    if (seen >= 0x80) this.#anyText(text, what)
  }

  /** Long, or not ASCII. */
  #anyText(text: string, what: string): void {
    if (!text.isWellFormed()) throw unfit(`${what} has half a surrogate pair`, text)
    const sizeBytes = Buffer.byteLength(text)
    this.#reserve(headBytesMax + sizeBytes)
    this.#textHead(sizeBytes)
    this.#at += this.#bytes.write(text, this.#at)
  }

  #textHead(sizeBytes: number): void {
    if (sizeBytes < 0x20) this.#head(0xa0 | sizeBytes, 0, 0)
    else this.#unsigned(0xd9, sizeBytes)
  }

  #binary(bytes: Uint8Array): void {
    this.#reserve(headBytesMax + bytes.length)
    this.#unsigned(0xc4, bytes.length)
    this.#bytes.set(bytes, this.#at)
    this.#at += bytes.length
  }

  /** In 8 bits behind that first byte, or in 16 or 32 behind one of the next two. */
  #unsigned(first: number, value: number): void {
    if (value < 0x100) this.#head(first, value, 1)
    else if (value < 0x10000) this.#head(first + 1, value, 2)
    else this.#head(first + 2, value, 4)
  }

  /** A first byte, and so many bytes of the number, the highest first. */
  #head(first: number, value: number, sizeBytes: number): void {
    const bytes = this.#bytes
    let at = this.#at
    bytes[at++] = first
    for (let shift = 8 * (sizeBytes - 1); shift >= 0; shift -= 8) bytes[at++] = value >> shift
    this.#at = at
  }

  #reserve(sizeBytes: number): void {
    if (this.#at + sizeBytes > this.#bytes.length) this.#grow(this.#at + sizeBytes)
  }

  #grow(neededBytes: number): void {
    const larger = Buffer.allocUnsafeSlow(Math.max(neededBytes, 2 * this.#bytes.length))
    this.#bytes.copy(larger, 0, 0, this.#at)
    this.#bytes = larger
  }
}

function unfit(why: string, text: string): CodedError {
  const shown = text === '' ? '' : `: ${JSON.stringify(text.slice(0, 64))}`
  return new CodedError('invalid-argument', `${why}${shown}`)
}
