// Lists and records of values that are MessagePack already: what is part of many messages is encoded once. The bytes
// are those that the codec gives for the whole.

import { assert } from '../../core/base/assert.ts'
import { concatBytes } from '../../core/base/bytes.ts'
import { encode } from './codec.ts'

/** First bytes (MessagePack specification, "array format family", "map format family"). */
const firstBytes = { fixmap: 0x80, fixarray: 0x90, array16: 0xdc } as const
const fixCountMax = 15
const itemsMax = 0xffff

/** The list of at most 65,535 encoded values. */
export function listOfEncoded(items: readonly Uint8Array[]): Uint8Array {
  const count = items.length
  assert(count <= itemsMax, 'the length of the list has 16 bits')
  const head =
    count <= fixCountMax
      ? Uint8Array.of(firstBytes.fixarray + count)
      : Uint8Array.of(firstBytes.array16, count >>> 8, count & 0xff)
  return concatBytes([head, ...items])
}

/** The record of at most 15 encoded values. */
export function recordOfEncoded(fields: Readonly<Record<string, Uint8Array>>): Uint8Array {
  const entries = Object.entries(fields)
  assert(entries.length <= fixCountMax, 'the length of the record has 4 bits')
  const parts = entries.flatMap(([key, value]) => [encode(key), value])
  return concatBytes([Uint8Array.of(firstBytes.fixmap + entries.length), ...parts])
}
