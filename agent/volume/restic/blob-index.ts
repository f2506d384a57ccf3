// Reads index files, and keeps the positions of all blobs in memory. A database of 100 GB has over a
// million blobs, so the table is a flat array with about 60 bytes for each blob. Other files refer
// to a blob by its row number.

import { count, field, list, oneOf, optional, struct } from '../../../net/wire/check.ts'
import {
  damaged,
  listFiles,
  plainBytesMax,
  type Repository,
  readId,
  readJsonFile,
} from './repository.ts'

export type BlobType = 'data' | 'tree'

/** A pack as an index file lists it. The field names are restic's. */
export interface IndexedPack {
  readonly id: string
  readonly blobs: readonly IndexedBlob[]
}

export interface IndexedBlob {
  readonly id: string
  readonly type: BlobType
  readonly offset: number
  readonly length: number
  /** Present if the blob is compressed. */
  readonly uncompressed_length?: number
}

/** The bytes that encryption adds to a blob. */
const overheadBytes = 32
const itemsMax = 1 << 24
/** A row holds the ID in 8 words, then the type, pack, offset, length and uncompressed length. */
const rowWords = 13

const readBlob = struct<IndexedBlob>('blob', {
  id: readId,
  type: oneOf('data', 'tree'),
  offset: count(0, 2 ** 32 - 1),
  length: count(overheadBytes, plainBytesMax + overheadBytes),
  uncompressed_length: optional(count(0, plainBytesMax)),
})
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
  rowCount = 0
  #rows = new Uint32Array(1024 * rowWords)
  /** A hash table with linear probing. A slot holds a row number plus one, or zero if it is free. */
  #slots = new Uint32Array(2048)
  /** The ID and the type that are being looked up, in the layout of a row. */
  readonly #sought = new Uint32Array(9)
  readonly #soughtId = Buffer.from(this.#sought.buffer, 0, 32)

  /** Blobs in missing or truncated packs are left out, so that the next backup stores them again. */
  static async load(repository: Repository): Promise<BlobIndex> {
    const index = new BlobIndex()
    const files = await listFiles(repository.store, 'index')
    for (const { id, sizeBytes } of await listFiles(repository.store, 'data')) {
      index.storedBytes.set(id, sizeBytes)
    }
    for (const { name } of files) {
      const packs = await readIndexFile(repository, name)
      index.files.set(
        name,
        packs.map(({ id }) => id),
      )
      for (const { id, blobs } of packs) {
        const sizeBytes = index.storedBytes.get(id) ?? 0
        if (blobs.some((blob) => blob.offset + blob.length > sizeBytes)) continue
        const pack = index.packIds.push(id) - 1
        for (const blob of blobs) index.put(blob, pack)
      }
    }
    return index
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

export interface BlobPosition {
  readonly type: BlobType
  readonly packId: string
  readonly offset: number
  readonly sizeBytes: number
  readonly plainBytes: number
  readonly isCompressed: boolean
}
