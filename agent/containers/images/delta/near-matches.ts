// Encodes data as near matches with a dictionary, as bsdiff does. A recompiled program differs from its
// predecessor in many addresses, which interrupt the exact matches that zstd finds, but differ by few
// distinct amounts. Each kind of number has its own stream, because that compresses best.

import { invalidDelta } from './delta-format.ts'

export interface NearMatches {
  /** The bytes outside the matches. */
  readonly rest: Uint8Array
  /** For each match: the bytes of `rest` before it, its length, and the change of its distance. */
  readonly matches: Uint8Array
  /** For each differing byte in a match: the number of equal bytes since the previous one. */
  readonly gaps: Uint8Array
  /**
   * For each differing byte: its signed difference from the dictionary. An overflow carries into the next
   * byte, so that addresses that have moved by the same amount have the same differences.
   */
  readonly differences: Uint8Array
}

/** A match starts from this many equal bytes. Only every fourth position of the dictionary is indexed. */
const seedBytes = 12
const stride = 4
const hashBits = 20
/** Another distance must explain this many more bytes than the current one. */
const gainMin = 8
/** zstd encodes a shorter match more cheaply. */
const matchBytesMin = 32
/** The search pauses after this much data, so that a slow manager keeps sending its heartbeats. */
const turnBytes = 128 * 1024

class Numbers {
  bytes = new Uint8Array(1024)
  length = 0

  addByte(byte: number): void {
    if (this.length === this.bytes.length) this.bytes = Buffer.concat([this.bytes, this.bytes])
    this.bytes[this.length++] = byte
  }

  /** Writes seven bits into each byte, lowest first. */
  add(value: number): void {
    for (; value > 127; value >>>= 7) this.addByte((value & 127) | 128)
    this.addByte(value)
  }

  get all(): Uint8Array {
    return this.bytes.subarray(0, this.length)
  }
}

export async function findNearMatches(data: Buffer, old: Buffer): Promise<NearMatches> {
  const [matches, gaps, differences] = [new Numbers(), new Numbers(), new Numbers()]
  const rest = Buffer.allocUnsafe(data.length)
  let [restBytes, done, lastDistance, equalBytes] = [0, 0, 0, 0]
  for await (const { start, end, distance } of alignments(data, old)) {
    if (end - start < matchBytesMin) continue
    restBytes += data.copy(rest, restBytes, done, start)
    const change = distance - lastDistance
    for (const each of [start - done, end - start, change < 0 ? -2 * change - 1 : 2 * change])
      matches.add(each)
    for (let at = start, carry = 0; at < end; at++) {
      const expected = (old[at + distance] ?? 0) + carry
      const difference = signed((data[at] ?? 0) - expected)
      carry = (expected + difference) >> 8
      if (difference === 0) equalBytes++
      else {
        gaps.add(equalBytes)
        differences.addByte(difference)
        equalBytes = 0
      }
    }
    done = end
    lastDistance = distance
  }
  restBytes += data.copy(rest, restBytes, done)
  return {
    rest: rest.subarray(0, restBytes),
    matches: matches.all,
    gaps: gaps.all,
    differences: differences.all,
  }
}

/** Returns the data, which may have at most `bytesMax`. Throws `damaged-data`. */
export function applyNearMatches(near: NearMatches, old: Buffer, bytesMax: number): Uint8Array {
  const { rest, differences } = near
  if (near.matches.length === 0) return rest
  const data = Buffer.allocUnsafe(bytesMax)
  const [matches, gaps] = [numbersIn(near.matches), numbersIn(near.gaps)]
  let [at, restAt, distance, differenceAt] = [0, 0, 0, 0]
  const add = (from: Uint8Array, start: number, length: number): void => {
    if (start < 0 || start + length > from.length || at + length > bytesMax)
      throw invalidDelta('a match is out of range')
    data.set(from.subarray(start, start + length), at)
    at += length
  }
  let gap = gaps() ?? -1
  for (let restBytes = matches(); restBytes !== undefined; restBytes = matches()) {
    const [length = 0, change = 0] = [matches(), matches()]
    add(rest, restAt, restBytes)
    restAt += restBytes
    distance += change % 2 === 0 ? change / 2 : -(change + 1) / 2
    add(old, at + distance, length)
    for (let next = at - length, carry = 0; next < at; next++) {
      let value = (data[next] ?? 0) + carry
      if (gap-- === 0) {
        value += signed(differences[differenceAt++] ?? 0)
        gap = gaps() ?? -1
      }
      data[next] = value
      carry = value >> 8
    }
  }
  add(rest, restAt, rest.length - restAt)
  return data.subarray(0, at)
}

function signed(byte: number): number {
  return (byte << 24) >> 24
}

/** Returns a function that reads the next number that `Numbers.add` has written. */
function numbersIn(bytes: Uint8Array): () => number | undefined {
  let at = 0
  return () => {
    for (let value = 0, shift = 0; at < bytes.length; shift += 7) {
      const byte = bytes[at++] ?? 0
      value |= (byte & 127) << shift
      if (byte < 128) return value >>> 0
    }
    return undefined
  }
}

/** Yields consecutive ranges of which more than half equals the dictionary at one distance. */
async function* alignments(
  data: Buffer,
  old: Buffer,
): AsyncGenerator<{ readonly start: number; readonly end: number; readonly distance: number }> {
  const viewOf = (of: Buffer): DataView => new DataView(of.buffer, of.byteOffset, of.length)
  const [dataView, oldView] = [viewOf(data), viewOf(old)]
  const hashOf = (view: DataView, at: number): number =>
    (Math.imul(view.getInt32(at), 0x9e3779b1) ^
      Math.imul(view.getInt32(at + 4), 0x85ebca77) ^
      Math.imul(view.getInt32(at + 8), 0xc2b2ae3d)) >>>
    (32 - hashBits)
  const table = new Int32Array(1 << hashBits)
  for (let at = 0; at + seedBytes <= old.length; at += stride) table[hashOf(oldView, at)] = at
  /** Returns how far a match extends from `from` towards `limit`, so that its equal bytes outweigh the others. */
  const extent = (from: number, limit: number, distance: number): number => {
    const step = limit < from ? -1 : 1
    let [score, best, bytes] = [0, 0, 0]
    for (let at = from; at !== limit && score > best - 256; at += step) {
      if (at + distance < 0 || at + distance >= old.length) break
      score += data[at] === old[at + distance] ? 1 : -1
      if (score > best) [best, bytes] = [score, Math.abs(at - from) + 1]
    }
    return bytes
  }
  // All bytes from `start` up to `anchor` belong to the current match.
  let [start, anchor, distance] = [0, 0, 0]
  for (let at = 0, pauseAt = 0; at + seedBytes <= data.length; ) {
    if (at >= pauseAt) {
      pauseAt = at + turnBytes
      await new Promise(setImmediate)
    }
    if (data[at] === old[at + distance]) {
      at++
      continue
    }
    const found = (table[hashOf(dataView, at)] ?? 0) - at
    let [length, gain] = [0, 0]
    for (; at + length < data.length && data[at + length] === old[at + length + found]; length++)
      if (data[at + length] !== old[at + length + distance]) gain++
    if (gain < gainMin) {
      at += Math.max(1, length >> 1)
      continue
    }
    const end = anchor + extent(anchor, at, distance)
    yield { start, end, distance }
    start = at - extent(at - 1, end - 1, found)
    distance = found
    at = anchor = at + length
  }
  yield { start, end: anchor + extent(anchor, data.length, distance), distance }
}
