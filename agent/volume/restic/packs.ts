// Writes blobs into packs, and reads them back. A pack holds either data or trees.

import { defined } from '../../../core/base/defined.ts'
import { reasonOf } from '../../../core/base/error.ts'
import { noteBuffer } from '../../../net/native/gc-pressure.ts'
import { BlobIndex, type IndexedPack, ignoreDamage } from './blob-index.ts'
import { decrypt, encrypt, idOf } from './keys.ts'
import type { Lock } from './lock.ts'
import { type BlobType, encodeHeader, type IndexedBlob } from './pack-header.ts'
import { compress, damaged, decompress, fileName, parsing, writeJsonFile } from './repository.ts'

/** A pack is built in memory, and is written when it reaches either limit. */
const packBytes = 8 * 1024 * 1024
const packBlobs = 10_000
/**
 * An index file is written when it reaches either limit. The limits keep the file below restic's
 * 8 MiB, and leave few pack headers to read after an interruption.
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
    return new Packs(lock, await BlobIndex.load(lock))
  }

  /** Adds a blob unless the repository has it intact, and returns its row. `flush` makes it durable. */
  async add(type: BlobType, plain: Uint8Array): Promise<number> {
    await this.lock.renew()
    const id = idOf(plain)
    const row = this.index.find(type, id)
    return row === undefined || this.index.isDamaged(row) ? this.append(type, id, plain) : row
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

  /** Yields the contents of the blobs in the given order. Marks a damaged pack, and throws `damaged-data`. */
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
        const plain = await this.#decode(row, sealed.get(row)).catch(async (error: unknown) => {
          await this.#markDamaged(this.index.positionOf(row).packId)
          throw error
        })
        yield plain
      }
    }
  }

  /** Reads the blobs, marks every damaged pack among them, and reports whether all are intact. */
  async check(rows: readonly number[]): Promise<boolean> {
    let isIntact = true
    for (const group of Map.groupBy(rows, (row) => this.index.positionOf(row).packId).values()) {
      try {
        for await (const _ of this.read(group));
      } catch (error) {
        ignoreDamage(error)
        isIntact = false
      }
    }
    return isIntact
  }

  async #markDamaged(packId: string): Promise<void> {
    if (this.index.damagedPacks.has(packId)) return
    this.index.damagedPacks.add(packId)
    const { store, warn } = this.lock.repository
    await store.write(fileName('damaged', packId), new Uint8Array(0)).catch((error: unknown) => {
      warn?.(
        `New backups may reuse a damaged pack, because it cannot be marked: ${reasonOf(error)}.`,
      )
    })
  }

  async #fetch(rows: readonly number[]): Promise<ReadonlyMap<number, Uint8Array>> {
    const { store } = this.lock.repository
    const sealed = new Map<number, Uint8Array>()
    const ranges = this.#rangesOf(rows).values()
    const readRanges = async (): Promise<void> => {
      for (const { packId, offset, end, rows } of ranges) {
        const range = { offset, sizeBytes: end - offset }
        const bytes = await store.read(fileName('data', packId), range).catch(ignoreDamage)
        if (bytes === undefined) continue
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

  async #decode(row: number, sealed: Uint8Array | undefined): Promise<Buffer> {
    const { packId, plainBytes, isCompressed } = this.index.positionOf(row)
    const subject = `a blob in pack ${packId}`
    if (sealed === undefined) throw damaged(`${subject} cannot be read`)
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
    const bytes = Buffer.concat([...parts, encodeHeader(key, blobs)])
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
