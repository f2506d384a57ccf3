// Validates MessagePack before it is decoded, in one pass that builds no values. Input is rejected
// if it is nested too deeply, is too long, is truncated or has too many items. `__proto__` keys are
// rejected too. So are extension types, because msgpackr would construct class instances from them.

import { isUtf8 } from 'node:buffer'
import { CodedError } from '../../core/base/error.ts'

/** The limits of one message. They are checked before any memory is allocated for the message. */
export interface DecodeLimits {
  readonly bytesMax: number
  /** The maximum nesting depth of arrays and maps. */
  readonly depthMax: number
  /**
   * The maximum number of values, including map keys. A size limit alone would not protect memory,
   * because an empty array takes one byte on the wire but 16 bytes in memory.
   */
  readonly itemsMax: number
}

type Kind = 'refused' | 'fixed' | 'bytes' | 'text' | 'array' | 'map'

interface Header {
  readonly kind: Kind
  /** The number of bytes after the type byte that hold the length or the number. */
  readonly size: number
  /** The length, if it is encoded in the type byte. */
  readonly length: number
}

/** The meaning of each possible type byte. */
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
    // These are the floating-point types, followed by the unsigned and the signed integers.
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

/** Throws `bad-request` with the offset unless the bytes are exactly one value within the limits. */
export function validate(bytes: Uint8Array, limits: DecodeLimits): void {
  const end = bytes.length
  if (end > limits.bytesMax) {
    throw malformed(`the message has ${end} bytes, ${limits.bytesMax} are allowed`, 0)
  }
  open.reset(limits)
  let at = 0
  do {
    const start = at
    if (at >= end) throw truncated(at)
    const first = bytes[at++] ?? 0
    const { kind, size, length: shortLength } = headers[first] as Header
    if (kind === 'refused') throw malformed(`type 0x${first.toString(16)} is not allowed`, start)
    if (end - at < size) throw truncated(at)
    const isKey = open.beginValue()
    if (isKey && kind !== 'text') throw malformed('a key is not a string', start)
    if (kind === 'fixed') {
      if (first === 0xcf || first === 0xd3) checkSafe(bytes, at, first === 0xd3)
      at += size
      continue
    }
    const length = size === 0 ? shortLength : readLength(bytes, at, size)
    at += size
    if (kind === 'array' || kind === 'map') {
      const count = kind === 'map' ? length * 2 : length
      // Every value takes at least one byte, so an array or map cannot have more values than there
      // are bytes left.
      if (count > end - at) {
        throw malformed(`${count} values are announced, ${end - at} bytes left`, start)
      }
      open.push(count, kind === 'map', start)
      continue
    }
    if (end - at < length) throw truncated(at)
    if (kind === 'text') checkText(bytes, at, length)
    if (isKey && isProto(bytes, at, length)) throw malformed('key __proto__ is not allowed', at)
    at += length
  } while (open.hasMore(at))
  if (at !== end) throw malformed(`${end - at} bytes follow the value`, at)
}

/** A stack of the arrays and maps that are still being read, with the innermost last. */
class OpenContainers {
  #limits: DecodeLimits = { bytesMax: 0, depthMax: 0, itemsMax: 0 }
  #depth = 0
  /** The number of values that remain at each depth. A key counts as a value. */
  readonly #left: number[] = [0]
  readonly #isMap: boolean[] = [false]
  #count = 0

  reset(limits: DecodeLimits): void {
    this.#limits = limits
    this.#depth = 0
    this.#count = 0
  }

  /** Counts the next value, and reports whether it is a map key. */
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

  /** Pops the completed containers, and reports whether another value is expected. */
  hasMore(at: number): boolean {
    while (this.#depth > 0 && this.#left[this.#depth] === 0) this.#depth--
    if (this.#depth === 0) return false
    if (this.#count <= this.#limits.itemsMax) return true
    throw malformed(`more than ${this.#limits.itemsMax} values`, at)
  }
}

/**
 * All calls share one stack, because allocating a new stack would make decoding a small message
 * take 20% longer.
 */
const open = new OpenContainers()

function truncated(at: number): CodedError {
  return malformed('the message is truncated', at)
}

function readLength(bytes: Uint8Array, at: number, size: number): number {
  let value = 0
  for (let index = 0; index < size; index++) value = value * 256 + (bytes[at + index] ?? 0)
  return value
}

/** Rejects a 64-bit integer that JavaScript cannot represent exactly. */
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
  if (!isUtf8(bytes.subarray(at, at + length))) throw malformed('a string is not UTF-8', at)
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
