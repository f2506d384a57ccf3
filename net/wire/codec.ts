// The codec: values to bytes (encoder.ts) and back in plain MessagePack. The only file that imports msgpackr, which
// decodes whatever it is given: so the bytes are validated first (validation.ts). What they mean is left to messages.ts
// and to storage.

// The subpath is the pure JavaScript build: it never looks for the native msgpackr-extract.
import { Unpackr } from 'msgpackr/unpack'
import { depthMax, Encoder } from './encoder.ts'
import { type DecodeLimits, validate } from './validation.ts'

/** For messages between members and records on disk. Pass smaller ones for what anybody may send. */
export const decodeLimits: DecodeLimits = {
  bytesMax: 16 * 1024 * 1024,
  depthMax,
  itemsMax: 1_000_000,
}

const encoder = new Encoder()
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
  encoder.clear()
  encoder.add(value)
  return encoder.take()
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
