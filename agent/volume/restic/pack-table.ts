// Holds what a job knows about each pack, and which index files list it. A terabyte has more than
// 100,000 packs, so the table is in a scratch.

import { present } from '../../../core/base/assert.ts'
import type { StoredFile } from '../contracts.ts'
import { Scratch } from '../files/scratch.ts'
import type { IndexedPack } from './index-file.ts'
import { fileName } from './repository.ts'

export interface Pack {
  readonly number: number
  /** Empty until the pack has been written. */
  readonly id: string
  /** The size in the store's listing, or zero if the pack was not in that listing. */
  readonly storedBytes: number
  readonly modifiedMs: number
  /** The pack is missing, truncated or marked as damaged. */
  readonly isDamaged: boolean
  /** A backup has searched the other packs for damage since this pack was damaged. */
  readonly isChecked: boolean
  /** Pruning is about to delete the pack. */
  readonly isObsolete: boolean
}

type Row = [
  number: number,
  id: string | null,
  storedBytes: number,
  modifiedMs: number,
  flags: number,
]

const flagBits = { isDamaged: 1, isChecked: 2, isObsolete: 4 } as const
const filters = {
  listed: 'EXISTS (SELECT 1 FROM listings WHERE pack = number)',
  unlisted: 'NOT EXISTS (SELECT 1 FROM listings WHERE pack = number)',
  damaged: `flags & ${flagBits.isDamaged}`,
  obsolete: `flags & ${flagBits.isObsolete}`,
} as const
const schema = `
  CREATE TABLE packs (number INTEGER PRIMARY KEY AUTOINCREMENT, id UNIQUE, storedBytes, modifiedMs, flags);
  CREATE TABLE listings (file, pack INTEGER);
  CREATE INDEX listingsByFile ON listings (file);
  CREATE INDEX listingsByPack ON listings (pack);
  CREATE TABLE unindexed (json)`
const scratchBytes = 2 * 1024 * 1024
const recentPacksMax = 2048

export class PackTable {
  readonly #scratch = new Scratch(schema, scratchBytes)
  readonly #insert = this.#scratch.prepare('INSERT INTO packs VALUES (NULL, ?, ?, ?, 0)')
  readonly #setId = this.#scratch.prepare('UPDATE packs SET id = ? WHERE number = ?')
  readonly #setFlag = this.#scratch.prepare('UPDATE packs SET flags = flags | ? WHERE id = ?')
  readonly #clearFlags = this.#scratch.prepare('UPDATE packs SET flags = 0 WHERE id = ?')
  readonly #delete = this.#scratch.prepare('DELETE FROM packs WHERE id = ?')
  readonly #byNumber = this.#scratch.prepare<Row>('SELECT * FROM packs WHERE number = ?')
  readonly #byId = this.#scratch.prepare<Row>('SELECT * FROM packs WHERE id = ?')
  readonly #list = this.#scratch.prepare(
    'INSERT INTO listings SELECT ?, number FROM packs WHERE id = ?',
  )
  readonly #unlist = this.#scratch.prepare('DELETE FROM listings WHERE file = ?')
  readonly #addUnindexed = this.#scratch.prepare('INSERT INTO unindexed VALUES (?)')
  readonly #recent = new Map<number, Pack>()

  /** Returns the number of the pack, which is added unless it is known. */
  add(id: string, storedBytes: number, modifiedMs = 0): number {
    return (
      this.find(id)?.number ?? Number(this.#insert.run(id, storedBytes, modifiedMs).lastInsertRowid)
    )
  }

  /** Returns the number for a pack whose ID is not known yet. */
  start(): number {
    return Number(this.#insert.run(null, 0, 0).lastInsertRowid)
  }

  finish(number: number, id: string): void {
    this.#setId.run(id, number)
    this.#recent.delete(number)
  }

  get(number: number): Pack {
    const known = this.#recent.get(number)
    if (known !== undefined) return known
    const pack = packOf(present(this.#byNumber.get(number), 'the pack of a blob'))
    if (this.#recent.size === recentPacksMax) this.#recent.clear()
    this.#recent.set(number, pack)
    return pack
  }

  find(id: string): Pack | undefined {
    const row = this.#byId.get(id)
    return row && packOf(row)
  }

  /** Returns the pack as the store has listed it, unless the pack is new or damaged. */
  findIntactFile(id: string): StoredFile | undefined {
    const pack = this.find(id)
    if (pack === undefined || pack.isDamaged || pack.storedBytes === 0) return undefined
    return { name: fileName('data', id), sizeBytes: pack.storedBytes, modifiedMs: pack.modifiedMs }
  }

  /** Ignores an unknown pack. */
  mark(id: string, flag: keyof typeof flagBits): void {
    this.#setFlag.run(flagBits[flag], id)
    this.#recent.clear()
  }

  unmark(id: string): void {
    this.#clearFlags.run(id)
    this.#recent.clear()
  }

  delete(id: string): void {
    this.#delete.run(id)
  }

  /** The caller may change the table between two packs. */
  *select(filter: keyof typeof filters): Generator<Pack, void> {
    const next = this.#scratch.prepare<Row>(
      `SELECT * FROM packs WHERE number > ? AND ${filters[filter]} ORDER BY number`,
    )
    for (let row = next.get(0); row !== undefined; row = next.get(row[0])) yield packOf(row)
  }

  /** Records that an index file lists the pack. */
  addListing(file: string, id: string): void {
    this.#list.run(file, id)
  }

  deleteListings(file: string): void {
    this.#unlist.run(file)
  }

  /** Returns the index files that list an obsolete pack, or a pack that is listed more than once. */
  outdatedFiles(): string[] {
    const query = this.#scratch.prepare<
      [string]
    >(`SELECT DISTINCT file FROM listings WHERE pack IN (
      SELECT number FROM packs WHERE ${filters.obsolete}
      UNION ALL SELECT pack FROM listings GROUP BY pack HAVING count(*) > 1)`)
    return Array.from(query.iterate(), ([file]) => file)
  }

  addUnindexed(pack: IndexedPack): void {
    this.#addUnindexed.run(JSON.stringify(pack))
  }

  /** Yields the readable packs that no index file listed, because of damage or an interrupted job. */
  *unindexed(): Generator<IndexedPack, void> {
    const query = this.#scratch.prepare<[string]>('SELECT json FROM unindexed')
    for (const [json] of query.iterate()) yield JSON.parse(json)
  }

  close(): void {
    this.#scratch.close()
  }
}

function packOf([number, id, storedBytes, modifiedMs, flags]: Row): Pack {
  return {
    number,
    id: id ?? '',
    storedBytes,
    modifiedMs,
    isDamaged: (flags & flagBits.isDamaged) !== 0,
    isChecked: (flags & flagBits.isChecked) !== 0,
    isObsolete: (flags & flagBits.isObsolete) !== 0,
  }
}
