// Reads index files, and keeps the positions of all blobs in memory. A database of 100 GB has over a
// million blobs, so the table is a flat array with about 60 bytes for each blob. Other files refer
// to a blob by its row number.

import { hasCode } from '../../../core/base/error.ts'
import { field, list, struct } from '../../../net/wire/check.ts'
import type { Lock } from './lock.ts'
import {
  type BlobType,
  type IndexedBlob,
  overheadBytes,
  packBytesOf,
  readBlob,
  readHeader,
} from './pack-header.ts'
import { damaged, listFiles, type Repository, readId, readJsonFile } from './repository.ts'

/** A pack as an index file lists it. The field names are restic's. */
export interface IndexedPack {
  readonly id: string
  readonly blobs: readonly IndexedBlob[]
}

const itemsMax = 1 << 24
/** A row holds the ID in 8 words, then the type, pack, offset, length and uncompressed length. */
const rowWords = 13

const readPack = struct<IndexedPack>('pack', { id: readId, blobs: list(readBlob, itemsMax) })

export function readIndexFile(
  repository: Repository,
  name: string,
): Promise<readonly IndexedPack[]> {
  const read = field('index', 'packs', (value, key) => list(readPack, itemsMax)(value ?? [], key))
  return readJsonFile(repository, name, read)
}

export class BlobIndex {
  /** The IDs of the packs, by pack number. A pack that has not been written yet has an empty ID. */
  readonly packIds: string[] = []
  /** The IDs of the packs that each index file lists. */
  readonly files = new Map<string, readonly string[]>()
  /** The sizes of the packs that the store held when the index was loaded. */
  readonly storedBytes = new Map<string, number>()
  /** The IDs of the packs that are missing, truncated or marked as damaged. */
  readonly damagedPacks = new Set<string>()
  /** The names of the index files that cannot be read. */
  readonly damagedFiles: string[] = []
  /** The readable packs that no index file listed, because of damage or an interrupted job. */
  readonly unindexed: IndexedPack[] = []
  /** The rows of the blobs that more than one pack holds. */
  readonly duplicates = new Set<number>()
  rowCount = 0
  #rows = new Uint32Array(1024 * rowWords)
  /** A hash table with linear probing. A slot holds a row number plus one, or zero if it is free. */
  #slots = new Uint32Array(2048)
  /** The ID and the type that are being looked up, in the layout of a row. */
  readonly #sought = new Uint32Array(9)
  readonly #soughtId = Buffer.from(this.#sought.buffer, 0, 32)

  /** Skips damaged index files, and reads the header of each pack that no other file lists. */
  static async load(lock: Lock): Promise<BlobIndex> {
    const { repository } = lock
    const index = new BlobIndex()
    const files = await listFiles(repository.store, 'index')
    for (const { id, sizeBytes } of await listFiles(repository.store, 'data')) {
      index.storedBytes.set(id, sizeBytes)
    }
    for (const { id } of await listFiles(repository.store, 'damaged')) {
      if (index.storedBytes.has(id)) index.damagedPacks.add(id)
    }
    for (const { name } of files) {
      await lock.renew()
      const packs = await readIndexFile(repository, name).catch(ignoreDamage)
      if (packs === undefined) index.damagedFiles.push(name)
      else
        index.files.set(
          name,
          packs.map(({ id }) => id),
        )
      for (const pack of packs ?? []) index.#addPack(pack)
    }
    const listed = new Set(index.packIds)
    for (const [id, sizeBytes] of index.storedBytes) {
      if (listed.has(id)) continue
      await lock.renew()
      const blobs = await readHeader(repository, id, sizeBytes).catch(ignoreDamage)
      if (blobs === undefined) index.damagedPacks.add(id)
      else {
        index.unindexed.push({ id, blobs })
        index.#addPack({ id, blobs })
      }
    }
    return index
  }

  /** Reports whether the blob's pack is damaged. A restore tries such a blob, but a backup must not reuse it. */
  isDamaged(row: number): boolean {
    return this.damagedPacks.size > 0 && this.damagedPacks.has(this.positionOf(row).packId)
  }

  find(type: BlobType, id: string): number | undefined {
    const found = this.#slots[this.#slotOf(type, id)] ?? 0
    return found === 0 ? undefined : found - 1
  }

  /** Works like `find`, but throws `damaged-data` if the blob is missing. */
  rowOf(type: BlobType, id: string): number {
    const row = this.find(type, id)
    if (row === undefined) throw damaged(`${type} blob ${id} is missing`)
    return row
  }

  /** Records the position of a blob, and returns its row. A known blob keeps its row number. */
  put(blob: IndexedBlob, pack: number): number {
    if (this.rowCount * rowWords === this.#rows.length) this.#grow()
    const slot = this.#slotOf(blob.type, blob.id)
    if (this.#slots[slot] === 0) this.#slots[slot] = ++this.rowCount
    const row = (this.#slots[slot] ?? 0) - 1
    this.#rows.set(this.#sought, row * rowWords)
    const position = [pack, blob.offset, blob.length, blob.uncompressed_length ?? 0]
    this.#rows.set(position, row * rowWords + this.#sought.length)
    return row
  }

  idOf(row: number): string {
    return Buffer.from(this.#rows.buffer, row * rowWords * 4, 32).toString('hex')
  }

  positionOf(row: number): BlobPosition {
    const word = (at: number): number => this.#rows[row * rowWords + at] ?? 0
    return {
      type: word(8) === 1 ? 'tree' : 'data',
      packId: this.packIds[word(9)] ?? '',
      offset: word(10),
      sizeBytes: word(11),
      plainBytes: word(12) || word(11) - overheadBytes,
      isCompressed: word(12) > 0,
    }
  }

  #addPack({ id, blobs }: IndexedPack): void {
    const sizeBytes = this.storedBytes.get(id) ?? 0
    if (sizeBytes < packBytesOf(blobs)) this.damagedPacks.add(id)
    const pack = this.packIds.push(id) - 1
    for (const blob of blobs) {
      if (blob.offset + blob.length > sizeBytes) continue
      const row = this.find(blob.type, blob.id)
      if (row !== undefined && this.positionOf(row).packId !== id) this.duplicates.add(row)
      if (row === undefined || this.isDamaged(row)) this.put(blob, pack)
    }
  }

  /** Returns the slot that holds the blob, or the free slot where the blob belongs. */
  #slotOf(type: BlobType, id: string): number {
    this.#soughtId.write(id, 'hex')
    this.#sought[8] = type === 'tree' ? 1 : 0
    return this.#probe(this.#sought)
  }

  #probe(sought: Uint32Array): number {
    const mask = this.#slots.length - 1
    for (let slot = (sought[0] ?? 0) & mask; ; slot = (slot + 1) & mask) {
      const start = ((this.#slots[slot] ?? 0) - 1) * rowWords
      if (start < 0 || sought.every((word, at) => word === this.#rows[start + at])) return slot
    }
  }

  #grow(): void {
    const rows = new Uint32Array(this.#rows.length * 2)
    rows.set(this.#rows)
    this.#rows = rows
    this.#slots = new Uint32Array(this.#slots.length * 2)
    for (let row = 0; row < this.rowCount; row++) {
      const start = row * rowWords
      this.#slots[this.#probe(rows.subarray(start, start + this.#sought.length))] = row + 1
    }
  }
}

/** Rethrows any error other than that of a damaged or missing file. */
export function ignoreDamage(error: unknown): undefined {
  if (!hasCode(error, 'damaged-data', 'not-found')) throw error
}

export interface BlobPosition {
  readonly type: BlobType
  readonly packId: string
  readonly offset: number
  readonly sizeBytes: number
  readonly plainBytes: number
  readonly isCompressed: boolean
}
