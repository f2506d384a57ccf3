// Validation of MessagePack before it is decoded: one walk over the bytes, which builds nothing, refuses what is nested
// too deep, too long, too many, cut off, or of a type that is never sent (extensions, which msgpackr would make records
// and classes of; keys `__proto__`).

import { isUtf8 } from 'node:buffer'
import { CodedError } from '../../core/base/error.ts'

/** Bounds on one message, checked before anything of it is allocated. */
export interface DecodeLimits {
  readonly bytesMax: number
  /** Arrays and maps within each other. */
  readonly depthMax: number
  /** Values of all kinds, keys included. An empty array costs one byte here and 16 in memory. */
  readonly itemsMax: number
}

type Kind = 'refused' | 'fixed' | 'bytes' | 'text' | 'array' | 'map'

interface Header {
  readonly kind: Kind
  /** Bytes behind the first one: of the length, or of the number. */
  readonly size: number
  /** The length, if the first byte holds it. */
  readonly length: number
}

/** What each first byte announces. */
const headers: readonly Header[] = Array.from({ length: 256 }, (_, first) => headerOf(first))

function headerOf(first: number): Header {
  const header = (kind: Kind, size = 0, length = 0): Header => ({ kind, size, length })
  if (first < 0x80 || first >= 0xe0) return header('fixed')
  if (first < 0x90) return header('map', 0, first & 0x0f)
  if (first < 0xa0) return header('array', 0, first & 0x0f)
  if (first < 0xc0) return header('text', 0, first & 0x1f)
  const longer: Readonly<Record<number, Header>> = {
    192: header('fixed'),
    194: header('fixed'),
    195: header('fixed'),
    196: header('bytes', 1),
    197: header('bytes', 2),
    198: header('bytes', 4),
    // Floating point, then whole numbers without and with sign.
    202: header('fixed', 4),
    203: header('fixed', 8),
    204: header('fixed', 1),
    205: header('fixed', 2),
    206: header('fixed', 4),
    207: header('fixed', 8),
    208: header('fixed', 1),
    209: header('fixed', 2),
    210: header('fixed', 4),
    211: header('fixed', 8),
    217: header('text', 1),
    218: header('text', 2),
    219: header('text', 4),
    220: header('array', 2),
    221: header('array', 4),
    222: header('map', 2),
    223: header('map', 4),
  }
  return longer[first] ?? header('refused')
}

/** Throws bad-request, with the offset, unless the bytes are exactly one value in bounds. */
export function validate(bytes: Uint8Array, limits: DecodeLimits): void {
  const end = bytes.length
  if (end > limits.bytesMax) {
    throw malformed(`the message has ${end} bytes, ${limits.bytesMax} are allowed`, 0)
  }
  open.reset(limits)
  let at = 0
  do {
    const start = at
    if (at >= end) throw cutOff(at)
    const first = bytes[at++] ?? 0
    const { kind, size, length: shortLength } = headers[first] as Header
    if (kind === 'refused') throw malformed(`type 0x${first.toString(16)} is not allowed`, start)
    if (end - at < size) throw cutOff(at)
    const isKey = open.beginValue()
    if (isKey && kind !== 'text') throw malformed('a key is not a text', start)
    if (kind === 'fixed') {
      if (first === 0xcf || first === 0xd3) checkSafe(bytes, at, first === 0xd3)
      at += size
      continue
    }
    const length = size === 0 ? shortLength : readLength(bytes, at, size)
    at += size
    if (kind === 'array' || kind === 'map') {
      const count = kind === 'map' ? length * 2 : length
      // Each value still to come has at least a byte: a count beyond the bytes left cannot be true.
      if (count > end - at) {
        throw malformed(`${count} values are announced, ${end - at} bytes left`, start)
      }
      open.push(count, kind === 'map', start)
      continue
    }
    if (end - at < length) throw cutOff(at)
    if (kind === 'text') checkText(bytes, at, length)
    if (isKey && isProto(bytes, at, length)) throw malformed('key __proto__ is not allowed', at)
    at += length
  } while (open.hasMore(at))
  if (at !== end) throw malformed(`${end - at} bytes follow the value`, at)
}

/** Arrays and maps that are not complete, the innermost last. */
class OpenContainers {
  #limits: DecodeLimits = { bytesMax: 0, depthMax: 0, itemsMax: 0 }
  #depth = 0
  /** At each depth, how many values are still to come; a key counts as one. */
  readonly #left: number[] = [0]
  readonly #isMap: boolean[] = [false]
  #count = 0

  reset(limits: DecodeLimits): void {
    this.#limits = limits
    this.#depth = 0
    this.#count = 0
  }

  /** Counts the next value. True if it is a key. */
  beginValue(): boolean {
    this.#count++
    const depth = this.#depth
    if (depth === 0) return false
    const left = this.#left[depth] ?? 0
    this.#left[depth] = left - 1
    return this.#isMap[depth] === true && left % 2 === 0
  }

  push(count: number, isMap: boolean, at: number): void {
    if (count === 0) return
    const { depthMax, itemsMax } = this.#limits
    if (this.#count + count > itemsMax) throw malformed(`more than ${itemsMax} values`, at)
    if (this.#depth >= depthMax) throw malformed(`nested deeper than ${depthMax} levels`, at)
    this.#depth++
    this.#left[this.#depth] = count
    this.#isMap[this.#depth] = isMap
  }

  /** Leaves those that are complete. True if a value is still to come. */
  hasMore(at: number): boolean {
    while (this.#depth > 0 && this.#left[this.#depth] === 0) this.#depth--
    if (this.#depth === 0) return false
    if (this.#count <= this.#limits.itemsMax) return true
    throw malformed(`more than ${this.#limits.itemsMax} values`, at)
  }
}

/** One for all calls: most messages are small, and a new one would cost a fifth of their decoding. */
const open = new OpenContainers()

function cutOff(at: number): CodedError {
  return malformed('the message is cut off', at)
}

function readLength(bytes: Uint8Array, at: number, size: number): number {
  let value = 0
  for (let index = 0; index < size; index++) value = value * 256 + (bytes[at + index] ?? 0)
  return value
}

/** A 64-bit whole number must be one that JavaScript holds exactly. */
function checkSafe(bytes: Uint8Array, at: number, isSigned: boolean): void {
  const view = new DataView(bytes.buffer, bytes.byteOffset + at, 8)
  const value = isSigned ? view.getBigInt64(0) : view.getBigUint64(0)
  if (!Number.isSafeInteger(Number(value))) throw malformed('a number is beyond 2^53', at)
}

function checkText(bytes: Uint8Array, at: number, length: number): void {
  if (length < 64) {
    let seen = 0
    for (let index = at; index < at + length; index++) seen |= bytes[index] ?? 0
    if (seen < 0x80) return
  }
  if (!isUtf8(bytes.subarray(at, at + length))) throw malformed('a text is not UTF-8', at)
}

const proto = [0x5f, 0x5f, 0x70, 0x72, 0x6f, 0x74, 0x6f, 0x5f, 0x5f] as const

function isProto(bytes: Uint8Array, at: number, length: number): boolean {
  return length === proto.length && proto.every((byte, index) => bytes[at + index] === byte)
}

function malformed(why: string, offset: number): CodedError {
  return new CodedError('bad-request', `malformed message: ${why} (at byte ${offset})`, {
    detail: { offset },
  })
}
