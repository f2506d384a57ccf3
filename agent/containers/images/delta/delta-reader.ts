// Rebuilds a layer's archive from a delta and its base (delta-format.ts). The caller must verify the result.

import { type ZstdOptions, zstdDecompressSync } from 'node:zlib'
import { equal } from '../../../../core/base/equal.ts'
import { reasonOf } from '../../../../core/base/error.ts'
import {
  bodyBytesOf,
  type DeltaBase,
  decodeHead,
  decodePlan,
  fileOf,
  headBytes,
  invalidDelta,
  readDictionary,
  readRange,
  type SegmentHead,
  segmentLimits,
} from './delta-format.ts'
import { applyNearMatches } from './near-matches.ts'

/** The segment that is arriving. If the transfer is interrupted, the next one can omit its `filled` bytes. */
export interface Arrival {
  segment?: { readonly head: SegmentHead; readonly body: Buffer; filled: number } | undefined
}

/** Small files are passed on together, because each chunk costs the caller a write. */
const chunkBytesMin = 256 * 1024

/**
 * Yields the archive from `offset` on. The first segment must begin at or before that offset. Throws
 * `damaged-data` for any fault of the delta or the base, and passes on the errors of `delta`.
 */
export async function* readDelta(
  base: DeltaBase,
  delta: AsyncIterable<Uint8Array>,
  offset: number,
  arrival: Arrival = {},
): AsyncGenerator<Uint8Array> {
  let nextOffset = offset
  for await (const { head, body } of segmentsOf(delta, arrival)) {
    if (head.start > nextOffset) throw invalidDelta('a segment is missing')
    let [at, parts, partBytes] = [head.start, [] as Uint8Array[], 0]
    for await (const bytes of decodeSegment(base, head, body)) {
      const part = bytes.subarray(Math.max(0, nextOffset - at))
      at += bytes.length
      nextOffset += part.length
      partBytes += part.length
      if (part.length > 0) parts.push(part)
      if (partBytes < chunkBytesMin) continue
      yield Buffer.concat(parts.splice(0))
      partBytes = 0
    }
    if (partBytes > 0) yield Buffer.concat(parts)
  }
}

/** Ignores an incomplete last segment, which leaves the archive incomplete. */
async function* segmentsOf(
  delta: AsyncIterable<Uint8Array>,
  arrival: Arrival,
): AsyncGenerator<NonNullable<Arrival['segment']>> {
  const start = { body: Buffer.alloc(headBytes), filled: 0 }
  for await (const bytes of delta) {
    for (let at = 0; at < bytes.length; ) {
      const into = (start.filled === headBytes && arrival.segment) || start
      const part = bytes.subarray(at, at + into.body.length - into.filled)
      into.body.set(part, into.filled)
      at += part.length
      into.filled += part.length
      if (into.filled < into.body.length) continue
      const head = decodeHead(start.body)
      if (into === start) {
        arrival.segment ??= { head, body: Buffer.allocUnsafe(bodyBytesOf(head)), filled: 0 }
        if (!equal(arrival.segment.head, head))
          throw invalidDelta('it has changed since its interruption')
      } else {
        arrival.segment = undefined
        start.filled = 0
        yield { ...into, head }
      }
    }
  }
}

async function* decodeSegment(
  base: DeltaBase,
  { partBytes }: SegmentHead,
  body: Buffer,
): AsyncGenerator<Uint8Array> {
  try {
    const readPart = (index: number, options: ZstdOptions = {}): Buffer => {
      const start = bodyBytesOf({ partBytes: partBytes.slice(0, index) })
      const part = body.subarray(start, start + (partBytes[index] ?? 0))
      const maxOutputLength = segmentLimits.literalBytes
      return part.length === 0 ? part : zstdDecompressSync(part, { maxOutputLength, ...options })
    }
    const plan = readPart(0, { maxOutputLength: segmentLimits.planBytes })
    const steps = decodePlan(base, plan.toString())
    const dictionary = await readDictionary(base, steps)
    const near = {
      rest: readPart(1, { dictionary }),
      matches: readPart(2),
      gaps: readPart(3),
      differences: readPart(4),
    }
    const literals = applyNearMatches(near, dictionary, segmentLimits.literalBytes)
    let at = 0
    for (const { literalBytes, isCopy, file, offset, length } of steps) {
      yield literals.subarray(at, at + literalBytes)
      at += literalBytes
      const range = { ...fileOf(base, file), offset }
      if (isCopy) yield await readRange(base.directory, range, Buffer.allocUnsafe(length))
    }
    yield literals.subarray(at)
  } catch (error) {
    throw invalidDelta(`it does not fit the old layer (${reasonOf(error)})`)
  }
}
