// Lists and records of values that are MessagePack already: what is part of many messages is encoded once. The bytes
// are those that the codec gives for the whole.

import { assert } from '../../core/base/assert.ts'
import { concatBytes } from '../../core/base/bytes.ts'
import { encode, encodeView } from './codec.ts'

/** First bytes (MessagePack specification, "array format family", "map format family"). */
const firstBytes = {
  nil: 0xc0,
  fixmap: 0x80,
  fixarray: 0x90,
  array16: 0xdc,
  array32: 0xdd,
} as const
const fixCountMax = 15

/** The list of encoded values; `count` of them, if a part holds several. */
export function listOfEncoded(parts: readonly Uint8Array[], count = parts.length): Uint8Array {
  return concatBytes([headOfList(count), ...parts])
}

function headOfList(count: number): Uint8Array {
  if (count <= fixCountMax) return Uint8Array.of(firstBytes.fixarray + count)
  if (count <= 0xffff) return Uint8Array.of(firstBytes.array16, count >>> 8, count)
  return Uint8Array.of(firstBytes.array32, count >>> 24, count >>> 16, count >>> 8, count)
}

/** The values of an encoded list, one after the other: a view of it. */
export function itemsOfEncoded(list: Uint8Array): Uint8Array {
  const [first = 0] = list
  if (first === firstBytes.array16) return list.subarray(3)
  if (first === firstBytes.array32) return list.subarray(5)
  assert((first & ~fixCountMax) === firstBytes.fixarray, 'the bytes are a list')
  return list.subarray(1)
}

/** The record of at most 15 encoded values. */
export function recordOfEncoded(fields: Readonly<Record<string, Uint8Array>>): Uint8Array {
  const entries = Object.entries(fields)
  assert(entries.length <= fixCountMax, 'the length of the record has 4 bits')
  const parts = entries.flatMap(([key, value]) => [encode(key), value])
  return concatBytes([Uint8Array.of(firstBytes.fixmap + entries.length), ...parts])
}

/** The record, with an encoded value in place of its last one, which is null. */
export function recordEndingIn(record: object, last: Uint8Array): Uint8Array {
  const bytes = encodeView(record)
  assert(bytes.at(-1) === firstBytes.nil, 'the last value of the record is null')
  return concatBytes([bytes.subarray(0, -1), last])
}
