// Knows the position of every blob of a repository, in about 10 MB of memory. Other files refer to a
// blob by its row number. Access is fastest in the order of the rows.

import { equal } from '../../../core/base/equal.ts'
import { hasCode } from '../../../core/base/error.ts'
import { BlobTable, columns } from './blob-table.ts'
import { parseIndexFile } from './index-file.ts'
import type { Lock } from './lock.ts'
import {
  type BlobType,
  type IndexedBlob,
  overheadBytes,
  packBytesOf,
  readHeader,
} from './pack-header.ts'
import { type Pack, PackTable } from './pack-table.ts'
import { readAhead } from './read-ahead.ts'
import {
  damaged,
  listCachedFiles,
  listFiles,
  listMarks,
  type Repository,
  readPlainFile,
} from './repository.ts'

export interface BlobPosition {
  readonly type: BlobType
  readonly packId: string
  readonly offset: number
  readonly sizeBytes: number
  readonly plainBytes: number
  readonly isCompressed: boolean
}

/** More than one pack holds a `duplicate`. Pruning marks the blobs that are `used`. */
const flagBits = { duplicate: 1, used: 2 } as const
/** A larger index may have too many packs for one listing, so each directory is listed separately. */
const smallIndexBytesMax = 4 * 1024 * 1024
const packDirectoryCount = 256

export class BlobIndex {
  readonly packs: PackTable = new PackTable()
  /** The names of the index files that cannot be read. */
  readonly damagedFiles: string[] = []
  readonly #blobs = new BlobTable()

  /**
   * Skips damaged index files, and reads the header of each pack that no other file lists. The index
   * is closed with the lock.
   */
  static async load(lock: Lock): Promise<BlobIndex> {
    const { repository } = lock
    const index = lock.own(new BlobIndex())
    const files = [...(await listCachedFiles(repository, 'index')).values()]
    await index.#listPacks(
      repository,
      files.reduce((sum, { sizeBytes }) => sum + sizeBytes, 0),
    )
    const contents = readAhead(files, (file) =>
      readPlainFile(repository, file.name, repository.cache?.read('index', file)).catch(
        ignoreDamage,
      ),
    )
    for await (const [{ name }, plain] of contents) {
      await lock.renew()
      if (plain !== undefined && (await index.#addFile(lock, name, plain))) continue
      index.damagedFiles.push(name)
    }
    for (const pack of index.packs.select('unlisted')) {
      await lock.renew()
      const blobs = await readHeader(repository, pack.id, pack.storedBytes).catch(ignoreDamage)
      if (blobs === undefined) index.packs.mark(pack.id, 'isDamaged')
      else {
        index.packs.addUnindexed({ id: pack.id, blobs })
        index.#addBlobs(pack, blobs)
      }
    }
    return index
  }

  get rowCount(): number {
    return this.#blobs.rowCount
  }

  /** Reports whether the blob's pack is damaged. A restore tries such a blob, but a backup must not reuse it. */
  isDamaged(row: number): boolean {
    return this.#packOf(row).isDamaged
  }

  find(type: BlobType, id: string): number | undefined {
    return this.#blobs.find(type, id)
  }

  /** Works like `find`, but throws `damaged-data` if the blob is missing. */
  rowOf(type: BlobType, id: string): number {
    const row = this.find(type, id)
    if (row === undefined) throw damaged(`${type} blob ${id} is missing`)
    return row
  }

  /** Records the position of a blob, and returns its row. A known blob keeps its row number. */
  put(blob: IndexedBlob, pack: number): number {
    const row = this.#blobs.findOrAdd(blob.type, blob.id)
    this.#setPosition(row, blob, pack)
    return row
  }

  idOf(row: number): string {
    return this.#blobs.idOf(row)
  }

  positionOf(row: number): BlobPosition {
    const sizeBytes = this.#blobs.get(row, columns.length)
    const plainBytes = this.#blobs.get(row, columns.plain)
    return {
      type: this.#blobs.get(row, columns.isTree) === 1 ? 'tree' : 'data',
      packId: this.#packOf(row).id,
      offset: this.#blobs.get(row, columns.offset),
      sizeBytes,
      plainBytes: plainBytes || sizeBytes - overheadBytes,
      isCompressed: plainBytes > 0,
    }
  }

  hasFlag(row: number, flag: keyof typeof flagBits): boolean {
    return (this.#blobs.get(row, columns.flags) & flagBits[flag]) !== 0
  }

  setFlag(row: number, flag: keyof typeof flagBits): void {
    this.#blobs.set(row, columns.flags, this.#blobs.get(row, columns.flags) | flagBits[flag])
  }

  *rows(): Generator<number, void> {
    for (let row = 0; row < this.rowCount; row++) yield row
  }

  close(): void {
    this.#blobs.close()
    this.packs.close()
  }

  #packOf(row: number): Pack {
    return this.packs.get(this.#blobs.get(row, columns.pack))
  }

  #setPosition(row: number, blob: IndexedBlob, pack: number): void {
    this.#blobs.set(row, columns.pack, pack)
    this.#blobs.set(row, columns.offset, blob.offset)
    this.#blobs.set(row, columns.length, blob.length)
    this.#blobs.set(row, columns.plain, blob.uncompressed_length ?? 0)
  }

  async #listPacks({ store, cache }: Repository, indexBytes: number): Promise<void> {
    const count = indexBytes > smallIndexBytesMax ? packDirectoryCount : 1
    const parts = Array.from({ length: count }, (_, at) => ({
      prefix: count === 1 ? undefined : at.toString(16).padStart(2, '0'),
      sizeBytes: indexBytes / count,
    }))
    for await (const [, files] of readAhead(parts, ({ prefix }) =>
      listFiles(store, 'data', prefix),
    )) {
      for (const { id, sizeBytes, modifiedMs } of files) this.packs.add(id, sizeBytes, modifiedMs)
    }
    for (const { id } of await listMarks(store, 'damaged')) this.packs.mark(id, 'isDamaged')
    cache?.retain('data', (id) => this.packs.findIntactFile(id))
  }

  /** Reports whether the file is valid. */
  async #addFile(lock: Lock, name: string, plain: Buffer): Promise<boolean> {
    const emptyBytes = packBytesOf([])
    let neededBytes = emptyBytes
    try {
      for await (const { id, blobs, isLast } of parseIndexFile(name, plain)) {
        const pack = this.packs.find(id) ?? this.packs.get(this.packs.add(id, 0))
        neededBytes += packBytesOf(blobs) - emptyBytes
        if (pack.storedBytes < neededBytes) this.packs.mark(id, 'isDamaged')
        await checkEntries(lock, this.packs.get(pack.number), blobs)
        this.#addBlobs(pack, blobs)
        if (!isLast) continue
        this.packs.addListing(name, id)
        neededBytes = emptyBytes
      }
      return true
    } catch (error) {
      ignoreDamage(error)
      this.packs.deleteListings(name)
      return false
    }
  }

  #addBlobs({ number, storedBytes }: Pack, blobs: readonly IndexedBlob[]): void {
    for (const blob of blobs) {
      if (blob.offset + blob.length > storedBytes) continue
      const { rowCount } = this
      const row = this.#blobs.findOrAdd(blob.type, blob.id)
      const isElsewhere = row < rowCount && this.#packOf(row).number !== number
      if (isElsewhere) this.setFlag(row, 'duplicate')
      if (!isElsewhere || this.isDamaged(row)) this.#setPosition(row, blob, number)
    }
  }
}

/** Throws `damaged-data` if a pack only seems damaged, because its header contradicts the entries of an index file. */
async function checkEntries(lock: Lock, pack: Pack, blobs: readonly IndexedBlob[]): Promise<void> {
  if (!pack.isDamaged) return
  await lock.renew()
  const header = await readHeader(lock.repository, pack.id, pack.storedBytes).catch(
    (error: unknown) => (hasCode(error, 'permission-denied') ? undefined : ignoreDamage(error)),
  )
  const byOffset = new Map(header?.map((blob) => [blob.offset, blob]))
  if (header && !blobs.every((blob) => equal(blob, byOffset.get(blob.offset))))
    throw damaged(`an index file has a false entry for pack ${pack.id}`)
}

/** Rethrows any error other than that of a damaged or missing file. */
export function ignoreDamage(error: unknown): undefined {
  if (!hasCode(error, 'damaged-data', 'not-found')) throw error
}
