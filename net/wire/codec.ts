// The codec: values to bytes and back in plain MessagePack. The only file that imports msgpackr, which decodes whatever
// it is given: so the bytes are validated first (validation.ts). What they mean is left to messages.ts and to storage.

// The subpath is the pure JavaScript build: it never looks for the native msgpackr-extract.
import { Packr, RESET_BUFFER_MODE, Unpackr } from 'msgpackr/pack'
import { assert } from '../../core/base/assert.ts'
import { CodedError } from '../../core/base/error.ts'
import { type DecodeLimits, validate } from './validation.ts'

/** For messages between members and records on disk. Pass smaller ones for what anybody may send. */
export const decodeLimits: DecodeLimits = {
  bytesMax: 16 * 1024 * 1024,
  depthMax: 32,
  itemsMax: 1_000_000,
}

/** A larger scratch buffer than this is given back after use. */
const scratchBytesMax = 256 * 1024
const scratchBytes = 16 * 1024

const plainMaps = { useRecords: false, variableMapSize: true } as const
const packr = new Packr(plainMaps)
/** Absence is an absent key: a key with the value undefined is left out, as JSON does. Slower by half. */
const skipper = new Packr({ ...plainMaps, skipValues: [undefined] })
const plainValues = { useRecords: false, mapsAsObjects: true, int64AsType: 'number' } as const
const unpackr = new Unpackr({ ...plainValues, copyBuffers: true })
const viewer = new Unpackr({ ...plainValues, copyBuffers: false })

/**
 * Plain data (null, booleans, numbers, strings, Uint8Array, arrays, records) as standard
 * MessagePack; equal values with equal key order give equal bytes. Keys whose value is undefined
 * are left out. Throws invalid-argument for what a peer would refuse: a key `__proto__`, a text
 * with half a surrogate pair, more than 32 levels; anything that is not plain data is a bug.
 */
export function encode(value: unknown): Uint8Array {
  // A copy of its own: the scratch buffer is used again, and a short message must not pin it.
  return new Uint8Array(encodeView(value))
}

/** The same in memory that the next call uses again. */
export function encodeView(value: unknown): Uint8Array {
  const packed = (checkPlain(value, 0) ? skipper : packr).pack(value, RESET_BUFFER_MODE)
  // All packers share the buffer. A Buffer, not a Uint8Array: msgpackr writes long texts by a method of the former.
  if (packed.buffer.byteLength > scratchBytesMax)
    packr.useBuffer(Buffer.allocUnsafeSlow(scratchBytes))
  return packed
}

/**
 * The value of exactly these bytes. Byte strings are copies, so that a small part never keeps a
 * large buffer alive. Throws bad-request, with the offset, for anything but plain data in bounds.
 */
export function decode(bytes: Uint8Array, limits: DecodeLimits = decodeLimits): unknown {
  validate(bytes, limits)
  // msgpackr hands out byte strings of the type it is given; a Buffer would leak into the data.
  return unpackr.unpack(new Uint8Array(bytes.buffer, bytes.byteOffset, bytes.byteLength))
}

/**
 * The same, with bytes as views of the message: for many small ones that are done with at once. One
 * that is kept keeps all of the message.
 */
export function decodeViews(bytes: Uint8Array, limits: DecodeLimits): unknown {
  validate(bytes, limits)
  return viewer.unpack(new Uint8Array(bytes.buffer, bytes.byteOffset, bytes.byteLength))
}

/** True if any key in it has the value undefined. All that a manager writes passes here: nothing is allocated. */
function checkPlain(value: unknown, depth: number): boolean {
  if (typeof value === 'string') {
    if (!value.isWellFormed()) throw unfit('a text has half a surrogate pair', value)
    return false
  }
  if (typeof value === 'number' || typeof value === 'boolean' || value === null) return false
  if (typeof value !== 'object') assert(false, `${typeof value} is not plain data`)
  if (ArrayBuffer.isView(value) && value instanceof Uint8Array) return false
  if (depth >= decodeLimits.depthMax) {
    throw unfit(`the data is nested deeper than ${decodeLimits.depthMax} levels`, '')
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
    if (key === '__proto__') throw unfit('the key is not allowed', key)
    if (!key.isWellFormed()) throw unfit('a key has half a surrogate pair', key)
    const item = record[key]
    if (item === undefined || checkPlain(item, depth + 1)) hasAbsent = true
  }
  return hasAbsent
}

function unfit(why: string, text: string): CodedError {
  const shown = text === '' ? '' : `: ${JSON.stringify(text.slice(0, 64))}`
  return new CodedError('invalid-argument', `${why}${shown}`)
}
