// Writes blobs into packs, and reads them back. A pack holds either data or trees.

import { defined } from '../../../core/base/defined.ts'
import { reasonOf } from '../../../core/base/error.ts'
import { noteBuffer } from '../../../net/native/gc-pressure.ts'
import { compressInto, decompressInto } from '../../../net/native/zstd.ts'
import { BlobIndex, ignoreDamage } from './blob-index.ts'
import type { IndexedPack } from './index-file.ts'
import { decrypt, encrypt, idOf } from './keys.ts'
import type { Lock } from './lock.ts'
import { type BlobType, encodeHeader, type IndexedBlob } from './pack-header.ts'
import { damaged, fileName, parsing, writeJsonFile } from './repository.ts'

/** A pack is built in memory, and is written when it reaches either limit. */
const packBytes = 8 * 1024 * 1024
const packBlobs = 10_000
/**
 * An index file is written when it reaches either limit. The limits keep the file below restic's
 * 8 MiB, and leave few pack headers to read after an interruption.
 */
const indexBlobs = 10_000
const indexPacks = 16
/** Blobs are read in batches of this size, so that neighbouring blobs need only one request. */
const batchBytes = 4 * 1024 * 1024
const batchBlobs = 4096
/** A request ends with the blob that reaches this size. */
const rangeBytes = 2 * 1024 * 1024
/** Reading a gap of this size is cheaper than sending another request. */
const gapBytesMax = 256 * 1024
const parallelReads = 4
/** Restic's largest data blobs have this size. */
const heldBlobBytesMax = 8 * 1024 * 1024
/** Covers the header of a pack. */
const slackBytes = 1024 * 1024

/**
 * Packs and batches reuse their buffers, because only a major garbage collection frees a buffer that
 * has lived so long. The part of a buffer that was never filled takes no memory.
 */
const spareBuffers: Buffer[] = []

function takeBuffer(): Buffer {
  return spareBuffers.pop() ?? Buffer.allocUnsafeSlow(packBytes + heldBlobBytesMax + slackBytes)
}

interface OpenPack {
  readonly number: number
  readonly blobs: IndexedBlob[]
  buffer: Buffer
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
    const pack = this.#open.get(type) ?? this.#start(type)
    const neededBytes = pack.sizeBytes + plain.length + slackBytes
    if (neededBytes > pack.buffer.length) pack.buffer = Buffer.concat([pack.buffer], neededBytes)
    const room = pack.buffer.subarray(pack.sizeBytes, pack.sizeBytes + plain.length)
    const compressed = (version === 1 ? undefined : compressInto(room, plain)) ?? plain
    const isCompressed = compressed.length < plain.length
    const sealed = encrypt(key, isCompressed ? compressed : plain)
    noteBuffer(2 * sealed.length + 4096)
    const blob = {
      id,
      type,
      offset: pack.sizeBytes,
      length: sealed.length,
      ...defined({ uncompressed_length: isCompressed ? plain.length : undefined }),
    }
    pack.blobs.push(blob)
    pack.sizeBytes += sealed.copy(pack.buffer, pack.sizeBytes)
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
  async *read(rows: Iterable<number>): AsyncGenerator<Buffer, void> {
    const buffer = takeBuffer()
    try {
      for (const batch of this.#batchesOf(rows)) {
        const sealed = await this.#fetch(batch, buffer)
        for (const row of batch) {
          await this.lock.renew()
          yield await this.#decode(row, sealed.get(row)).catch(async (error: unknown) => {
            await this.#markDamaged(this.index.positionOf(row).packId)
            throw error
          })
        }
      }
    } finally {
      spareBuffers.push(buffer)
    }
  }

  *#batchesOf(rows: Iterable<number>): Generator<number[]> {
    const batch: number[] = []
    let sizeBytes = 0
    for (const row of rows) {
      sizeBytes += this.index.positionOf(row).sizeBytes
      if (batch.push(row) < batchBlobs && sizeBytes < batchBytes) continue
      yield batch.splice(0)
      sizeBytes = 0
    }
    yield batch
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
    if (this.index.packs.find(packId)?.isDamaged) return
    this.index.packs.mark(packId, 'isDamaged')
    const { store, warn } = this.lock.repository
    await store.write(fileName('damaged', packId), new Uint8Array(0)).catch((error: unknown) => {
      warn?.(
        `New backups may reuse a damaged pack, because it cannot be marked: ${reasonOf(error)}.`,
      )
    })
  }

  async #fetch(rows: readonly number[], buffer: Buffer): Promise<ReadonlyMap<number, Uint8Array>> {
    const { store } = this.lock.repository
    const sealed = new Map<number, Uint8Array>()
    const ranges = this.#rangesOf(rows).values()
    let filled = 0
    const readRanges = async (): Promise<void> => {
      for (const { packId, offset, end, rows } of ranges) {
        const range = { offset, sizeBytes: end - offset }
        const bytes = await store.read(fileName('data', packId), range).catch(ignoreDamage)
        if (bytes === undefined) continue
        for (const row of rows) {
          const blob = this.index.positionOf(row)
          const start = blob.offset - offset
          const part = bytes.subarray(start, start + blob.sizeBytes)
          if (part.length > heldBlobBytesMax) sealed.set(row, part)
          else {
            buffer.set(part, filled)
            sealed.set(row, buffer.subarray(filled, filled + part.length))
            filled += part.length
          }
        }
        noteBuffer(bytes.length)
      }
    }
    // No request may still fill the buffer after a failure has released it.
    const readers = Array.from({ length: parallelReads }, readRanges)
    await Promise.allSettled(readers)
    await Promise.all(readers)
    return sealed
  }

  #rangesOf(rows: readonly number[]): Range[] {
    const blobs = [...new Set(rows)].map((row) => ({ row, ...this.index.positionOf(row) }))
    const ranges: Range[] = []
    const latest = new Map<string, Range>()
    for (const { row, packId, offset, sizeBytes } of blobs.sort((a, b) => a.offset - b.offset)) {
      let range = latest.get(packId)
      if (!range || offset - range.end > gapBytesMax || offset - range.offset >= rangeBytes) {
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
      opened && isCompressed
        ? parsing(subject, () => decompressInto(Buffer.allocUnsafe(plainBytes), opened))
        : opened
    noteBuffer(2 * plainBytes + 4096)
    if (plain?.length === plainBytes && idOf(plain) === this.index.idOf(row)) return plain
    throw damaged(`${subject} does not match its checksum`)
  }

  #start(type: BlobType): OpenPack {
    const pack = {
      number: this.index.packs.start(),
      blobs: [],
      buffer: takeBuffer(),
      sizeBytes: 0,
    }
    this.#open.set(type, pack)
    return pack
  }

  async #write(type: BlobType, { number, blobs, buffer, sizeBytes }: OpenPack): Promise<void> {
    const { store, key } = this.lock.repository
    const bytes = buffer.subarray(0, sizeBytes + encodeHeader(key, blobs).copy(buffer, sizeBytes))
    const id = idOf(bytes)
    this.#open.delete(type)
    await store.write(fileName('data', id), bytes)
    spareBuffers.push(buffer)
    this.sentBytes += bytes.length
    this.index.packs.finish(number, id)
    await this.list({ id, blobs })
  }

  async #writeIndex(): Promise<void> {
    // Without the lock, another process may have pruned the packs that no index lists yet.
    await this.lock.confirm()
    const id = await writeJsonFile(this.lock.repository, 'index', { packs: this.#unlisted })
    for (const pack of this.#unlisted) this.index.packs.addListing(fileName('index', id), pack.id)
    this.#unlisted = []
  }
}
