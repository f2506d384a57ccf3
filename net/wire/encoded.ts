// Builds MessagePack lists and records from values that are already encoded, so that a value used
// in many messages is encoded only once. The result is identical to encoding the whole value with
// the codec.

import { assert } from '../../core/base/assert.ts'
import { concatBytes } from '../../core/base/bytes.ts'
import { encode, encodeView } from './codec.ts'

/**
 * The type bytes from the MessagePack specification ("array format family" and "map format
 * family").
 */
const firstBytes = {
  nil: 0xc0,
  fixmap: 0x80,
  fixarray: 0x90,
  array16: 0xdc,
  array32: 0xdd,
} as const
const fixCountMax = 15

/**
 * Builds a MessagePack array from values that are already encoded. If any element of `parts`
 * contains more than one value, pass the total number of values as `count`.
 */
export function listOfEncoded(parts: readonly Uint8Array[], count = parts.length): Uint8Array {
  return concatBytes([headOfList(count), ...parts])
}

function headOfList(count: number): Uint8Array {
  if (count <= fixCountMax) return Uint8Array.of(firstBytes.fixarray + count)
  if (count <= 0xffff) return Uint8Array.of(firstBytes.array16, count >>> 8, count)
  return Uint8Array.of(firstBytes.array32, count >>> 24, count >>> 16, count >>> 8, count)
}

/** Returns a view of an encoded list's items, without the list header. */
export function itemsOfEncoded(list: Uint8Array): Uint8Array {
  const [first = 0] = list
  if (first === firstBytes.array16) return list.subarray(3)
  if (first === firstBytes.array32) return list.subarray(5)
  assert((first & ~fixCountMax) === firstBytes.fixarray, 'the bytes are a list')
  return list.subarray(1)
}

/** Builds a MessagePack map from at most 15 values that are already encoded. */
export function recordOfEncoded(fields: Readonly<Record<string, Uint8Array>>): Uint8Array {
  const entries = Object.entries(fields)
  assert(entries.length <= fixCountMax, 'the length of the record has 4 bits')
  const parts = entries.flatMap(([key, value]) => [encode(key), value])
  return concatBytes([Uint8Array.of(firstBytes.fixmap + entries.length), ...parts])
}

/**
 * Encodes an object whose last field is null, and then replaces that null with `last`, which is
 * already encoded.
 */
export function recordEndingIn(record: object, last: Uint8Array): Uint8Array {
  const bytes = encodeView(record)
  assert(bytes.at(-1) === firstBytes.nil, 'the last value of the record is null')
  return concatBytes([bytes.subarray(0, -1), last])
}
