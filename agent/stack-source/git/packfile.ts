// Unpacks a packfile in memory (gitformat-pack in Git's manual).
//
//   "PACK" | version | number of entries | entries | hash of all preceding bytes
//   entry = type and size | the base, if the entry is a delta | zlib stream
//
// Each object is stored under the hash of its content, so an object that is found by its ID has
// thereby been verified.

import { inflateSync } from 'node:zlib'
import { CodedError } from '../../../core/base/error.ts'
import { legacyDigest, sha256 } from '../../../net/secure/crypto.ts'
import { damaged, type ObjectFormat } from './protocol.ts'

export interface GitObject {
  readonly type: 'commit' | 'tree' | 'blob' | 'tag'
  readonly bytes: Buffer
}

/** These limits bound the memory of a deployment on a small manager. */
export const packLimits = { unpackedBytesMax: 32 * 2 ** 20, objectsMax: 50_000 } as const
export const hashBytes = { sha1: 20, sha256: 32 } as const

const objectTypes = [undefined, 'commit', 'tree', 'blob', 'tag'] as const
const [offsetDelta, refDelta] = [6, 7]

/** Returns the objects by their IDs. Throws `damaged-data` or `too-large`. */
export function readPackfile(pack: Buffer, format: ObjectFormat): ReadonlyMap<string, GitObject> {
  const body = pack.subarray(0, -hashBytes[format])
  if (hashOf(format, body) !== pack.toString('hex', body.length)) {
    throw damaged('the checksum of the packfile is wrong')
  }
  const reader = new Reader(body)
  if (!reader.take(8).equals(Buffer.from('PACK\0\0\0\x02'))) throw damaged('it has no packfile')
  const count = reader.take(4).readUInt32BE()
  if (count > packLimits.objectsMax) throw tooLarge(`${packLimits.objectsMax} files`)
  let unpackedBytes = 0
  const reserve = (sizeBytes: number): number => {
    unpackedBytes += sizeBytes
    if (unpackedBytes <= packLimits.unpackedBytesMax) return sizeBytes
    throw tooLarge(`${packLimits.unpackedBytesMax / 2 ** 20} MiB when unpacked`)
  }
  const whole: (GitObject & { readonly offset: number })[] = []
  // A delta waits under the offset or the ID of its base, which may come later in the packfile.
  const waiting = new Map<number | string, { readonly offset: number; readonly delta: Buffer }[]>()
  for (let index = 0; index < count; index++) {
    const offset = reader.at
    const first = reader.byte()
    const code = (first >> 4) & 7
    const sizeBytes = reserve((first & 15) + (first < 128 ? 0 : reader.size() * 16))
    const type = objectTypes[code]
    if (type !== undefined) whole.push({ type, offset, bytes: reader.inflate(sizeBytes) })
    else if (code === offsetDelta || code === refDelta) {
      const base =
        code === refDelta
          ? reader.take(hashBytes[format]).toString('hex')
          : offset - reader.offset()
      const deltas = waiting.get(base) ?? []
      deltas.push({ offset, delta: reader.inflate(sizeBytes) })
      waiting.set(base, deltas)
    } else throw damaged(`an object has the unknown type ${code}`)
  }
  if (!reader.isAtEnd) throw damaged('the packfile continues after its last object')
  const objects = new Map<string, GitObject>()
  for (const { type, bytes, offset } of whole) {
    const id = hashOf(format, Buffer.from(`${type} ${bytes.length}\0`), bytes)
    objects.set(id, { type, bytes })
    for (const base of [offset, id]) {
      for (const each of waiting.get(base) ?? []) {
        whole.push({ type, offset: each.offset, bytes: applyDelta(bytes, each.delta, reserve) })
      }
      waiting.delete(base)
    }
  }
  if (waiting.size > 0) throw damaged('the base of a delta is missing')
  return objects
}

/** A delta has the sizes of the base and the result, then instructions that copy or insert bytes. */
function applyDelta(base: Buffer, delta: Buffer, reserve: (sizeBytes: number) => number): Buffer {
  const reader = new Reader(delta)
  if (reader.size() !== base.length) throw damaged('a delta does not fit its base')
  const result = Buffer.alloc(reserve(reader.size()))
  let at = 0
  while (!reader.isAtEnd) {
    const instruction = reader.byte()
    let part: Buffer
    if (instruction < 128) part = reader.take(instruction)
    else {
      const [from, length] = [
        reader.sparse(instruction & 15),
        reader.sparse((instruction >> 4) & 7),
      ]
      part = new Reader(base, from).take(length || 0x10000)
    }
    if (instruction === 0 || at + part.length > result.length) throw damaged('a delta is malformed')
    at += part.copy(result, at)
  }
  if (at !== result.length) throw damaged('a delta is incomplete')
  return result
}

function hashOf(format: ObjectFormat, ...parts: readonly Uint8Array[]): string {
  const hash = format === 'sha1' ? legacyDigest('sha1', parts) : sha256(...parts)
  return Buffer.from(hash).toString('hex')
}

function tooLarge(limit: string): CodedError {
  const remedy =
    "keep large files out of the stack's mounts, and enable partial clones on the server (uploadpack.allowFilter) or use a smaller repository"
  return new CodedError('too-large', `the download has more than ${limit}; ${remedy}`)
}

class Reader {
  readonly #bytes: Buffer
  at: number

  constructor(bytes: Buffer, at = 0) {
    this.#bytes = bytes
    this.at = at
  }

  get isAtEnd(): boolean {
    return this.at === this.#bytes.length
  }

  take(count: number): Buffer {
    this.at += count
    if (this.at > this.#bytes.length) throw damaged('an object ends too early')
    return this.#bytes.subarray(this.at - count, this.at)
  }

  byte(): number {
    return this.take(1).readUInt8()
  }

  /** Reads a number with seven bits in each byte, starting with the least significant bits. */
  size(): number {
    for (let value = 0, shift = 0; shift < 49; shift += 7) {
      const byte = this.byte()
      value += (byte & 127) * 2 ** shift
      if (byte < 128) return value
    }
    throw damaged('a size is too long')
  }

  /** Reads the distance to the base of a delta, which starts with the most significant bits. */
  offset(): number {
    for (let value = 0; ; value = (value + 1) * 128) {
      const byte = this.byte()
      value += byte & 127
      if (byte < 128) return value
    }
  }

  /** Reads a little-endian number that has only the bytes whose bits are set in `mask`. */
  sparse(mask: number): number {
    let value = 0
    for (let index = 0; index < 4; index++)
      if (mask & (1 << index)) value += this.byte() * 256 ** index
    return value
  }

  inflate(sizeBytes: number): Buffer {
    // The result keeps its whole chunk in memory, so the chunk has the size of the object.
    const chunkSize = Math.max(sizeBytes + 1, 64)
    const options = { info: true, chunkSize, maxOutputLength: chunkSize }
    try {
      // With `info`, the result includes the number of bytes consumed. Node's types omit this.
      const { buffer, engine } = inflateSync(this.#bytes.subarray(this.at), options) as unknown as {
        readonly buffer: Buffer
        readonly engine: { readonly bytesWritten: number }
      }
      this.at += engine.bytesWritten
      if (buffer.length === sizeBytes) return buffer
    } catch {
      throw damaged('an object cannot be decompressed')
    }
    throw damaged('an object has the wrong size')
  }
}
