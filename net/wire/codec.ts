// Encodes and decodes plain MessagePack. This is the only file that imports msgpackr. That library
// does not limit its input, so the bytes are validated first (validation.ts). messages.ts and the
// storage code define what the values mean.

// This subpath is the pure JavaScript build, which never tries to load the native msgpackr-extract
// module.
import { Packr, RESET_BUFFER_MODE, Unpackr } from 'msgpackr/pack'
import { assert } from '../../core/base/assert.ts'
import { CodedError } from '../../core/base/error.ts'
import { type DecodeLimits, validate } from './validation.ts'

/**
 * The limits for messages between members and for records on disk. Use smaller limits for
 * unauthenticated input.
 */
export const decodeLimits: DecodeLimits = {
  bytesMax: 16 * 1024 * 1024,
  depthMax: 32,
  itemsMax: 1_000_000,
}

/** A scratch buffer that has grown beyond this size is released after use. */
const scratchBytesMax = 256 * 1024
const scratchBytes = 16 * 1024

const plainMaps = { useRecords: false, variableMapSize: true } as const
const packr = new Packr(plainMaps)
/**
 * This encoder omits keys whose value is undefined, as JSON does. It is about 50% slower than the
 * normal encoder, so it is used only when necessary.
 */
const skipper = new Packr({ ...plainMaps, skipValues: [undefined] })
const plainValues = { useRecords: false, mapsAsObjects: true, int64AsType: 'number' } as const
const unpackr = new Unpackr({ ...plainValues, copyBuffers: true })
const viewer = new Unpackr({ ...plainValues, copyBuffers: false })

/**
 * Encodes plain data (null, booleans, numbers, strings, Uint8Array, arrays and records) as standard
 * MessagePack. Equal values with the same key order give equal bytes, and keys whose value is
 * undefined are omitted. Throws `invalid-argument` for values that a peer would reject: a `__proto__`
 * key, a string with an unpaired surrogate, or more than 32 levels of nesting. Passing anything
 * other than plain data is a bug.
 */
export function encode(value: unknown): Uint8Array {
  // The result is copied, because the scratch buffer is reused. A view would also keep the whole
  // buffer in memory for the sake of a short message.
  return new Uint8Array(encodeView(value))
}

/** Like `encode`, but returns a view of the scratch buffer, which the next call overwrites. */
export function encodeView(value: unknown): Uint8Array {
  const packed = (checkPlain(value, 0) ? skipper : packr).pack(value, RESET_BUFFER_MODE)
  // All msgpackr encoders share one scratch buffer. It must be a Node `Buffer`, because msgpackr
  // writes long strings with a method of that class.
  if (packed.buffer.byteLength > scratchBytesMax)
    packr.useBuffer(Buffer.allocUnsafeSlow(scratchBytes))
  return packed
}

/**
 * Decodes exactly one value. Byte strings are copied, so that a small value never keeps a large
 * buffer alive. Throws `bad-request` if the input is not plain data or exceeds the limits. The
 * error includes the offset.
 */
export function decode(bytes: Uint8Array, limits: DecodeLimits = decodeLimits): unknown {
  validate(bytes, limits)
  // msgpackr decodes byte strings to the same type as its input. A Buffer is therefore converted to
  // a Uint8Array first.
  return unpackr.unpack(new Uint8Array(bytes.buffer, bytes.byteOffset, bytes.byteLength))
}

/**
 * Like `decode`, but returns byte strings as views of the message instead of copies. Use it when
 * there are many byte strings and all of them are short-lived. A view that is kept holds the whole
 * message in memory.
 */
export function decodeViews(bytes: Uint8Array, limits: DecodeLimits): unknown {
  validate(bytes, limits)
  return viewer.unpack(new Uint8Array(bytes.buffer, bytes.byteOffset, bytes.byteLength))
}

/**
 * Checks that the value is plain data, and reports whether any key has the value undefined. This
 * function runs on everything that a manager writes, so it avoids allocations to stay fast.
 */
function checkPlain(value: unknown, depth: number): boolean {
  if (typeof value === 'string') {
    if (!value.isWellFormed()) throw unencodable('a string contains an unpaired surrogate', value)
    return false
  }
  if (typeof value === 'number' || typeof value === 'boolean' || value === null) return false
  if (typeof value !== 'object') assert(false, `${typeof value} is not plain data`)
  if (ArrayBuffer.isView(value) && value instanceof Uint8Array) return false
  if (depth >= decodeLimits.depthMax) {
    throw unencodable(`the data is nested deeper than ${decodeLimits.depthMax} levels`, '')
  }
  let hasAbsent = false
  if (Array.isArray(value)) {
    for (let at = 0; at < value.length; at++) if (checkPlain(value[at], depth + 1)) hasAbsent = true
    return hasAbsent
  }
  const prototype: unknown = Object.getPrototypeOf(value)
  assert(prototype === Object.prototype || prototype === null, 'only plain records are encoded')
  const record = value as Readonly<Record<string, unknown>>
  for (const key in record) {
    if (key === '__proto__') throw unencodable('the key is not allowed', key)
    if (!key.isWellFormed()) throw unencodable('a key contains an unpaired surrogate', key)
    const item = record[key]
    if (item === undefined || checkPlain(item, depth + 1)) hasAbsent = true
  }
  return hasAbsent
}

function unencodable(why: string, text: string): CodedError {
  const shown = text === '' ? '' : `: ${JSON.stringify(text.slice(0, 64))}`
  return new CodedError('invalid-argument', `${why}${shown}`)
}
