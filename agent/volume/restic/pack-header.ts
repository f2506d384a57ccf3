// Encodes and reads the header of a pack, from which a lost index can be rebuilt.
//
//   +------+-----+------+------------------+------------------+
//   | blob | ... | blob | encrypted header | header length, 4 |
//   +------+-----+------+------------------+------------------+
//
// The header has one entry for each blob: type, length, uncompressed length (if compressed) and ID.

import { count, oneOf, optional, struct } from '../../../net/wire/check.ts'
import { decrypt, encrypt, type Key } from './keys.ts'
import { damaged, fileName, parsing, type Repository, readId } from './repository.ts'

export type BlobType = 'data' | 'tree'

/** A blob as a header or an index file lists it. The field names are restic's. */
export interface IndexedBlob {
  readonly id: string
  readonly type: BlobType
  readonly offset: number
  readonly length: number
  /** Present if the blob is compressed. */
  readonly uncompressed_length?: number
}

/** The bytes that encryption adds to a blob or a header. */
export const overheadBytes = 32
/** Lengths have 32 bits. Version 0.3.0 treats a blob of more than 256 MiB as damaged. */
export const blobBytesMax: number = 2 ** 32 - 1 - overheadBytes
/** Restic has the same limit. */
const headerBytesMax = 16 * 1024 * 1024
const typeBits = { tree: 1, compressed: 2 } as const

export const readBlob = struct<IndexedBlob>('blob', {
  id: readId,
  type: oneOf('data', 'tree'),
  offset: count(0, 2 ** 32 - 1),
  length: count(overheadBytes, blobBytesMax + overheadBytes),
  uncompressed_length: optional(count(0, blobBytesMax)),
})

/** Returns the bytes that follow the blobs. */
export function encodeHeader(key: Key, blobs: readonly IndexedBlob[]): Buffer {
  const entries = Buffer.allocUnsafe(blobs.length * entryBytesOf(true))
  let at = 0
  for (const { id, type, length, uncompressed_length: plain } of blobs) {
    const code =
      (type === 'tree' ? typeBits.tree : 0) | (plain === undefined ? 0 : typeBits.compressed)
    at = entries.writeUInt32LE(length, entries.writeUInt8(code, at))
    if (plain !== undefined) at = entries.writeUInt32LE(plain, at)
    at += entries.write(id, at, 'hex')
  }
  const header = encrypt(key, entries.subarray(0, at))
  return Buffer.concat([header, uint32(header.length)])
}

/** Throws `not-found` or `damaged-data`. */
export async function readHeader(
  { store, key }: Repository,
  packId: string,
  packBytes: number,
): Promise<IndexedBlob[]> {
  const name = fileName('data', packId)
  const invalid = (): Error => damaged(`the header of ${name} is invalid`)
  const readEnd = async (sizeBytes: number): Promise<Buffer> => {
    if (sizeBytes > Math.min(packBytes, headerBytesMax)) throw invalid()
    const bytes = await store.read(name, { offset: packBytes - sizeBytes, sizeBytes })
    if (bytes.length < sizeBytes) throw invalid()
    return Buffer.from(bytes)
  }
  const end = await readEnd((await readEnd(4)).readUInt32LE() + 4)
  const header = decrypt(key, end.subarray(0, -4))
  const blobs = header && parsing(name, () => parseEntries(header))
  if (blobs === undefined || packBytesOf(blobs) !== packBytes) throw invalid()
  return blobs
}

/** Returns the size of a pack that holds exactly these blobs. */
export function packBytesOf(blobs: readonly IndexedBlob[]): number {
  return blobs.reduce(
    (sum, blob) => sum + blob.length + entryBytesOf(Boolean(blob.uncompressed_length)),
    overheadBytes + 4,
  )
}

export function entryBytesOf(isCompressed: boolean): number {
  return isCompressed ? 41 : 37
}

function parseEntries(header: Buffer): IndexedBlob[] {
  const blobs: IndexedBlob[] = []
  for (let at = 0, offset = 0; at < header.length; ) {
    const code = header.readUInt8(at)
    const isCompressed = (code & typeBits.compressed) !== 0
    const end = at + entryBytesOf(isCompressed)
    const blob = readBlob({
      id: header.toString('hex', end - 32, end),
      type: code & typeBits.tree ? 'tree' : 'data',
      offset,
      length: header.readUInt32LE(at + 1),
      uncompressed_length: isCompressed ? header.readUInt32LE(at + 5) : undefined,
    })
    blobs.push(blob)
    offset += blob.length
    at = end
  }
  return blobs
}

function uint32(value: number): Buffer {
  const bytes = Buffer.allocUnsafe(4)
  bytes.writeUInt32LE(value)
  return bytes
}
