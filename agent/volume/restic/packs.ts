// Writes blobs into packs, and reads them back. A pack holds either data or trees.
//
//   +------+-----+------+------------------+------------------+
//   | blob | ... | blob | encrypted header | header length, 4 |
//   +------+-----+------+------------------+------------------+
//
// The header has one entry for each blob: type, length, uncompressed length (if compressed) and ID.

import { defined } from '../../../core/base/defined.ts'
import { noteBuffer } from '../../../net/native/gc-pressure.ts'
import { BlobIndex, type BlobType, type IndexedBlob, type IndexedPack } from './blob-index.ts'
import { decrypt, encrypt, idOf } from './keys.ts'
import type { Lock } from './lock.ts'
import { compress, damaged, decompress, fileName, parsing, writeJsonFile } from './repository.ts'

/** A pack is built in memory, and is written when it reaches either limit. */
const packBytes = 8 * 1024 * 1024
const packBlobs = 10_000
/**
 * An index file is written when it reaches either limit. The limits keep the file below restic's
 * 8 MiB, and let a backup that was interrupted reuse most of its packs.
 */
const indexBlobs = 20_000
const indexPacks = 16
/** Blobs are read in batches of this size, so that neighbouring blobs need only one request. */
const batchBytes = 16 * 1024 * 1024
/** Reading a gap of this size is cheaper than sending another request. */
const gapBytesMax = 256 * 1024
const parallelReads = 4

interface OpenPack {
  readonly number: number
  readonly blobs: IndexedBlob[]
  readonly parts: Buffer[]
  sizeBytes: number
}

/** Adjacent blobs of one pack. */
interface Range {
  readonly packId: string
  readonly offset: number
  readonly rows: number[]
  end: number
}

/** The blobs of a locked repository. */
export class Packs {
  readonly lock: Lock
  readonly index: BlobIndex
  sentBytes = 0
  readonly #open = new Map<BlobType, OpenPack>()
  #unlisted: IndexedPack[] = []

  constructor(lock: Lock, index: BlobIndex) {
    this.lock = lock
    this.index = index
  }

  static async open(lock: Lock): Promise<Packs> {
    return new Packs(lock, await BlobIndex.load(lock.repository))
  }

  /** Adds a blob unless the repository has it, and returns its row. `flush` makes it durable. */
  async add(type: BlobType, plain: Uint8Array): Promise<number> {
    await this.lock.renew()
    const id = idOf(plain)
    return this.index.find(type, id) ?? this.append(type, id, plain)
  }

  /** Adds a blob even if another pack has it. */
  async append(type: BlobType, id: string, plain: Uint8Array): Promise<number> {
    const { key, version } = this.lock.repository
    const compressed = version === 1 ? plain : compress(plain)
    const isCompressed = compressed.length < plain.length
    const sealed = encrypt(key, isCompressed ? compressed : plain)
    noteBuffer(3 * sealed.length + 16_384)
    const pack = this.#open.get(type) ?? this.#start(type)
    const blob = {
      id,
      type,
      offset: pack.sizeBytes,
      length: sealed.length,
      ...defined({ uncompressed_length: isCompressed ? plain.length : undefined }),
    }
    pack.blobs.push(blob)
    pack.parts.push(sealed)
    pack.sizeBytes += sealed.length
    const row = this.index.put(blob, pack.number)
    if (pack.sizeBytes >= packBytes || pack.blobs.length >= packBlobs) await this.#write(type, pack)
    return row
  }

  /** Lists a stored pack in the next index file. */
  async list(pack: IndexedPack): Promise<void> {
    this.#unlisted.push(pack)
    const blobCount = this.#unlisted.reduce((sum, { blobs }) => sum + blobs.length, 0)
    if (blobCount >= indexBlobs || this.#unlisted.length >= indexPacks) await this.#writeIndex()
  }

  async flush(): Promise<void> {
    for (const [type, pack] of this.#open) await this.#write(type, pack)
    if (this.#unlisted.length > 0) await this.#writeIndex()
  }

  /** Yields the contents of the blobs in the given order. Throws `damaged-data`. */
  async *read(rows: readonly number[]): AsyncGenerator<Buffer, void> {
    for (let next = 0; next < rows.length; ) {
      const first = next
      for (let sizeBytes = 0; next < rows.length && sizeBytes < batchBytes; next++) {
        sizeBytes += this.index.positionOf(rows[next] ?? 0).sizeBytes
      }
      const batch = rows.slice(first, next)
      const sealed = await this.#fetch(batch)
      for (const row of batch) {
        await this.lock.renew()
        yield this.#decode(row, sealed.get(row) ?? Buffer.alloc(0))
      }
    }
  }

  async #fetch(rows: readonly number[]): Promise<ReadonlyMap<number, Uint8Array>> {
    const sealed = new Map<number, Uint8Array>()
    const ranges = this.#rangesOf(rows).values()
    const readRanges = async (): Promise<void> => {
      for (const { packId, offset, end, rows } of ranges) {
        const range = { offset, sizeBytes: end - offset }
        const bytes = await this.lock.repository.store.read(fileName('data', packId), range)
        for (const row of rows) {
          const blob = this.index.positionOf(row)
          const start = blob.offset - offset
          // The copy lets the gaps be freed.
          sealed.set(row, Buffer.from(bytes.subarray(start, start + blob.sizeBytes)))
        }
      }
    }
    await Promise.all(Array.from({ length: parallelReads }, readRanges))
    return sealed
  }

  #rangesOf(rows: readonly number[]): Range[] {
    const blobs = [...new Set(rows)].map((row) => ({ row, ...this.index.positionOf(row) }))
    const ranges: Range[] = []
    const latest = new Map<string, Range>()
    for (const { row, packId, offset, sizeBytes } of blobs.sort((a, b) => a.offset - b.offset)) {
      let range = latest.get(packId)
      if (!range || offset - range.end > gapBytesMax || offset - range.offset > packBytes) {
        range = { packId, offset, end: offset, rows: [] }
        latest.set(packId, range)
        ranges.push(range)
      }
      range.rows.push(row)
      range.end = Math.max(range.end, offset + sizeBytes)
    }
    return ranges
  }

  #decode(row: number, sealed: Uint8Array): Buffer {
    const { packId, plainBytes, isCompressed } = this.index.positionOf(row)
    const subject = `a blob in pack ${packId}`
    const opened = decrypt(this.lock.repository.key, sealed)
    const plain =
      opened && isCompressed ? parsing(subject, () => decompress(opened, plainBytes)) : opened
    noteBuffer(3 * plainBytes)
    if (plain?.length === plainBytes && idOf(plain) === this.index.idOf(row)) return plain
    throw damaged(`${subject} does not match its checksum`)
  }

  #start(type: BlobType): OpenPack {
    const pack = { number: this.index.packIds.push('') - 1, blobs: [], parts: [], sizeBytes: 0 }
    this.#open.set(type, pack)
    return pack
  }

  async #write(type: BlobType, { number, blobs, parts }: OpenPack): Promise<void> {
    const { store, key } = this.lock.repository
    const header = encrypt(key, Buffer.concat(blobs.flatMap(headerEntryOf)))
    const bytes = Buffer.concat([...parts, header, uint32(header.length)])
    const id = idOf(bytes)
    this.#open.delete(type)
    await store.write(fileName('data', id), bytes)
    this.sentBytes += bytes.length
    this.index.packIds[number] = id
    await this.list({ id, blobs })
  }

  async #writeIndex(): Promise<void> {
    // Without the lock, another process may have pruned the packs that no index lists yet.
    await this.lock.confirm()
    const id = await writeJsonFile(this.lock.repository, 'index', { packs: this.#unlisted })
    const packIds = this.#unlisted.map((pack) => pack.id)
    this.index.files.set(fileName('index', id), packIds)
    this.#unlisted = []
  }
}

function headerEntryOf({ id, type, length, uncompressed_length }: IndexedBlob): Buffer[] {
  const lengths = uncompressed_length === undefined ? [length] : [length, uncompressed_length]
  const code = (type === 'tree' ? 1 : 0) + (uncompressed_length === undefined ? 0 : 2)
  return [Buffer.of(code), ...lengths.map(uint32), Buffer.from(id, 'hex')]
}

function uint32(value: number): Buffer {
  const bytes = Buffer.allocUnsafe(4)
  bytes.writeUInt32LE(value)
  return bytes
}
