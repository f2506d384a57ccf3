// A table of blobs that needs at most 8 MB of memory, whatever its size. The rows are stored in a
// scratch, in pages. A statement for each row would take ten times as long, so lookups try these
// places in turn, and rarely reach the last:
//
//   1. A Bloom filter, which rules out most new blobs.
//   2. The row after the previous match, because jobs tend to meet blobs in the order of their rows.
//   3. A hash table of the newest rows.
//   4. The keys in the scratch, to which that hash table is added whenever it is full.

import { noteBuffer } from '../../../net/native/gc-pressure.ts'
import { Scratch } from '../files/scratch.ts'
import type { BlobType } from './pack-header.ts'

/** The words of a row, which follow the eight words of the ID. */
export const columns = { isTree: 8, pack: 9, offset: 10, length: 11, plain: 12, flags: 13 } as const
type Column = (typeof columns)[keyof typeof columns]

const keyWords = 9
const rowWords = 14
/** This many rows fill a page of the scratch. */
const pageRows = 72
const pageWords = pageRows * rowWords
const cachedPages = 512
const recentRowsMax = 1 << 15
/** With a million blobs, the filter rules out 99% of the new ones. */
const filterBits = 1 << 24
const scratchBytes = 3 * 1024 * 1024

export class BlobTable {
  rowCount = 0
  /** A key holds the first word of an ID in its upper bits, and the row in its lower 31 bits. */
  readonly #scratch = new Scratch(
    'CREATE TABLE pages (number INTEGER PRIMARY KEY, bytes); CREATE TABLE keys (key INTEGER PRIMARY KEY)',
    scratchBytes,
  )
  readonly #readPage = this.#scratch.prepare<[Uint8Array]>(
    'SELECT bytes FROM pages WHERE number = ?',
  )
  readonly #writePage = this.#scratch.prepare('REPLACE INTO pages VALUES (?, ?)')
  readonly #addKeys = this.#scratch.prepare(
    'INSERT INTO keys SELECT (value << 31) | (key + ?) FROM json_each(?) ORDER BY 1',
  )
  readonly #nextRow = this.#scratch.prepare<[number]>(
    'SELECT key & 0x7fffffff FROM keys WHERE key BETWEEN (?1 << 31) | ?2 AND (?1 << 31) | 0x7fffffff',
  )
  /** Page `n` is cached in frame `n % cachedPages`. */
  readonly #words = new Uint32Array(cachedPages * pageWords)
  readonly #bytes = Buffer.from(this.#words.buffer)
  readonly #pageInFrame = Uint32Array.from({ length: cachedPages }, (_, frame) => frame)
  readonly #isFrameChanged = new Uint8Array(cachedPages)
  readonly #filter = new Uint8Array(filterBits / 8)
  /** The first words of the rows from `#firstRecent` on, which have no keys yet. */
  readonly #recent = new Uint32Array(recentRowsMax)
  /** Uses linear probing. A slot holds a position in `#recent` plus one, or zero if it is free. */
  readonly #slots = new Uint16Array(2 * recentRowsMax)
  #firstRecent = 0
  readonly #previous = { data: -1, tree: -1 }
  /** The ID and the type that are being looked up, in the layout of a row. */
  readonly #sought = new Uint32Array(keyWords)
  readonly #soughtId = Buffer.from(this.#sought.buffer, 0, 32)

  find(type: BlobType, id: string): number | undefined {
    this.#soughtId.write(id, 'hex')
    this.#sought[columns.isTree] = type === 'tree' ? 1 : 0
    if (!this.#hasFilterBit(1) || !this.#hasFilterBit(2)) return undefined
    const next = this.#previous[type] + 1
    const row = next < this.rowCount && this.#isSought(next) ? next : this.#search()
    if (row !== undefined) this.#previous[type] = row
    return row
  }

  /** Returns the blob's row. The other columns of a new row are zero. */
  findOrAdd(type: BlobType, id: string): number {
    const found = this.find(type, id)
    if (found !== undefined) return found
    if (this.rowCount - this.#firstRecent === recentRowsMax) {
      // `run` would fail to convert the last key to a number.
      this.#addKeys.get(this.#firstRecent, `[${this.#recent.join()}]`)
      this.#slots.fill(0)
      this.#firstRecent = this.rowCount
    }
    const hash = this.#sought[0] ?? 0
    let slot = hash % this.#slots.length
    while (this.#slots[slot] !== 0) slot = (slot + 1) % this.#slots.length
    this.#recent[this.rowCount - this.#firstRecent] = hash
    this.#slots[slot] = this.rowCount - this.#firstRecent + 1
    this.#setFilterBit(1)
    this.#setFilterBit(2)
    this.#words.set(this.#sought, this.#locate(this.rowCount, true))
    return this.rowCount++
  }

  idOf(row: number): string {
    const start = 4 * this.#locate(row, false)
    return this.#bytes.toString('hex', start, start + 32)
  }

  get(row: number, column: Column): number {
    return this.#words[this.#locate(row, false) + column] ?? 0
  }

  set(row: number, column: Column, value: number): void {
    this.#words[this.#locate(row, true) + column] = value
  }

  close(): void {
    this.#scratch.close()
  }

  #search(): number | undefined {
    const hash = this.#sought[0] ?? 0
    for (let slot = hash; ; slot++) {
      const at = (this.#slots[slot % this.#slots.length] ?? 0) - 1
      if (at < 0) break
      const row = this.#firstRecent + at
      if (this.#recent[at] === hash && this.#isSought(row)) return row
    }
    let row = this.#nextRow.get(hash, 0)?.[0]
    while (row !== undefined && !this.#isSought(row)) row = this.#nextRow.get(hash, row + 1)?.[0]
    return row
  }

  #isSought(row: number): boolean {
    const start = this.#locate(row, false)
    for (let at = 0; at < keyWords; at++) {
      if (this.#sought[at] !== this.#words[start + at]) return false
    }
    return true
  }

  #hasFilterBit(word: number): boolean {
    const bit = (this.#sought[word] ?? 0) & (filterBits - 1)
    return ((this.#filter[bit >> 3] ?? 0) & (1 << (bit & 7))) !== 0
  }

  #setFilterBit(word: number): void {
    const bit = (this.#sought[word] ?? 0) & (filterBits - 1)
    this.#filter[bit >> 3] = (this.#filter[bit >> 3] ?? 0) | (1 << (bit & 7))
  }

  /** Caches the row's page, and returns the row's position in `#words`. */
  #locate(row: number, isChanging: boolean): number {
    const page = Math.floor(row / pageRows)
    const frame = page % cachedPages
    if (this.#pageInFrame[frame] !== page) this.#replacePage(frame, page)
    if (isChanging) this.#isFrameChanged[frame] = 1
    return frame * pageWords + (row % pageRows) * rowWords
  }

  #replacePage(frame: number, page: number): void {
    const bytes = this.#bytes.subarray(4 * frame * pageWords, 4 * (frame + 1) * pageWords)
    if (this.#isFrameChanged[frame] === 1) this.#writePage.run(this.#pageInFrame[frame] ?? 0, bytes)
    const stored = this.#readPage.get(page)?.[0]
    if (stored === undefined) bytes.fill(0)
    else bytes.set(stored)
    noteBuffer(bytes.length)
    this.#pageInFrame[frame] = page
    this.#isFrameChanged[frame] = 0
  }
}
