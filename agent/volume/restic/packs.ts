// Writes blobs into packs, and reads them back. A pack holds either data or trees.

import { defined } from '../../../core/base/defined.ts'
import { CodedError } from '../../../core/base/error.ts'
import { noteBuffer } from '../../../net/native/gc-pressure.ts'
import { compressInto } from '../../../net/native/zstd.ts'
import { BlobIndex, ignoreDamage } from './blob-index.ts'
import type { IndexedPack } from './index-file.ts'
import { cipherBytes, encrypt, idOf } from './keys.ts'
import { buildPack, openBlobFile } from './large-blobs.ts'
import type { Lock } from './lock.ts'
import { packBytes, releaseBuffer, takeBuffer } from './pack-buffers.ts'
import { type BlobType, encodeHeader, type IndexedBlob, readHeader } from './pack-header.ts'
import { isLarge, type ReadBlob, readBlobs } from './pack-reader.ts'
import { renewWhile } from './renewal.ts'
import { fileName, writeJsonFile } from './repository.ts'

/** A pack is built in memory, and is written when it has `packBytes` or this many blobs. */
const packBlobs = 10_000
/**
 * An index file is written when it reaches either limit. The limits keep the file below restic's
 * 8 MiB, and leave few pack headers to read after an interruption.
 */
const indexBlobs = 10_000
const indexPacks = 16
/** A larger blob in parts gets a pack of its own. A directory with 10,000 entries has such a tree. */
const joinedBytesMax = 3 * 1024 * 1024

/** `addParts` joins the parts here, and has copied them before it first waits. */
let joined: Buffer | undefined

interface OpenPack {
  readonly number: number
  readonly blobs: IndexedBlob[]
  readonly buffer: Buffer
  sizeBytes: number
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
    return this.#addNow(type, plain)
  }

  /** Works like `add` for a blob of any size. A part need only be valid until the next. */
  async addParts(type: BlobType, parts: IterableIterator<Buffer>): Promise<number> {
    await this.lock.renew()
    joined ??= Buffer.allocUnsafeSlow(joinedBytesMax)
    let length = 0
    for (const part of parts) {
      if (length + part.length > joinedBytesMax) {
        const start = Buffer.concat([joined.subarray(0, length), part])
        return await this.#addLarge(type, prepend(start, parts), (id) => this.#findIntact(type, id))
      }
      length += part.copy(joined, length)
    }
    return this.#addNow(type, joined.subarray(0, length))
  }

  /** Stores the blobs again in new packs. */
  async copy(rows: Iterable<number>): Promise<void> {
    for await (const { row, parts } of this.read(rows)) {
      const blob = this.index.positionOf(row)
      if (isLarge(blob)) await this.#addLarge(blob.type, parts, () => undefined)
      else for (const whole of parts) await this.append(blob.type, this.index.idOf(row), whole)
    }
  }

  /** Adds a blob of at most `heldBlobBytesMax` even if another pack has it. */
  async append(type: BlobType, id: string, plain: Uint8Array): Promise<number> {
    const { key, version } = this.lock.repository
    const pack = this.#open.get(type) ?? this.#start(type)
    const room = pack.buffer.subarray(pack.sizeBytes, pack.sizeBytes + plain.length)
    const compressed = (version === 1 ? undefined : compressInto(room, plain)) ?? plain
    const isCompressed = compressed.length < plain.length
    const sealed = encrypt(key, isCompressed ? compressed : plain)
    noteBuffer(2 * sealed.length + cipherBytes)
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

  /** Frees the memory of the packs that are not full yet. */
  async writeOpenPacks(): Promise<void> {
    for (const [type, pack] of this.#open) await this.#write(type, pack)
  }

  async flush(): Promise<void> {
    await this.writeOpenPacks()
    if (this.#unlisted.length > 0) await this.#writeIndex()
  }

  /** See `readBlobs`. */
  read(rows: Iterable<number>): AsyncGenerator<ReadBlob, void> {
    return readBlobs(this.lock, this.index, rows, this.lock.repository.cache)
  }

  /** Reads the blobs from the target, marks every damaged pack, and reports whether all are intact. */
  async check(rows: readonly number[]): Promise<boolean> {
    let isIntact = true
    for (const group of Map.groupBy(rows, (row) => this.index.positionOf(row).packId).values()) {
      try {
        for await (const _ of readBlobs(this.lock, this.index, group));
      } catch (error) {
        ignoreDamage(error)
        isIntact = false
      }
    }
    return isIntact
  }

  #addNow(type: BlobType, plain: Uint8Array): Promise<number> | number {
    const id = idOf(plain)
    return this.#findIntact(type, id) ?? this.append(type, id, plain)
  }

  #findIntact(type: BlobType, id: string): number | undefined {
    const row = this.index.find(type, id)
    return row === undefined || this.index.isDamaged(row) ? undefined : row
  }

  /** Stores the blob in a pack of its own, unless `find` returns a row for its ID. */
  async #addLarge(
    type: BlobType,
    parts: Iterable<Buffer>,
    find: (id: string) => number | undefined,
  ): Promise<number> {
    const { lock, index } = this
    const file = openBlobFile()
    try {
      const { packId, blob } = await buildPack(lock, file, type, parts)
      const found = find(blob.id)
      if (found !== undefined) return found
      const upload = lock.repository.store.write(fileName('data', packId), file)
      // The file must stay open during the upload, even if the lock is lost.
      await renewWhile(lock, upload).finally(() => upload)
      const number = index.packs.start()
      const row = index.put(blob, number)
      await this.#noteStored(number, { id: packId, blobs: [blob] }, file.length)
      return row
    } finally {
      file.close()
    }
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
    releaseBuffer(buffer)
    await this.#noteStored(number, { id, blobs }, bytes.length)
  }

  async #noteStored(number: number, pack: IndexedPack, sizeBytes: number): Promise<void> {
    if (this.sentBytes === 0) await this.#readBack(pack.id, sizeBytes)
    this.sentBytes += sizeBytes
    this.index.packs.finish(number, pack.id)
    await this.list(pack)
  }

  /** A job fails at its first pack if the target cannot return a part of it, which every restore needs. */
  async #readBack(id: string, sizeBytes: number): Promise<void> {
    if (await readHeader(this.lock.repository, id, sizeBytes).catch(ignoreDamage)) return
    const text = `the target does not return the contents of ${fileName('data', id)}, which it has just accepted, so its backups could not be restored; check its disk, and any proxy in front of it`
    throw new CodedError('damaged-data', text)
  }

  async #writeIndex(): Promise<void> {
    // Without the lock, another process may have pruned the packs that no index lists yet.
    await this.lock.confirm()
    const id = await writeJsonFile(this.lock.repository, 'index', { packs: this.#unlisted })
    for (const pack of this.#unlisted) this.index.packs.addListing(fileName('index', id), pack.id)
    this.#unlisted = []
  }
}

function* prepend(first: Buffer, rest: Iterable<Buffer>): Generator<Buffer> {
  yield first
  yield* rest
}
