// Cuts one file into blobs. If the file has been read before, fast tags find the blobs that differ.

import type { BlockTagger } from '../files/block-tags.ts'
import type { OpenFile } from '../files/tree-reader.ts'
import type { BlobIndex } from './blob-index.ts'
import { blockBytesMin, blockBytesOf, type Cutter, chunkBytesMax, isPaged } from './chunks.ts'
import type { Blobs, Span } from './items.ts'
import { idOf } from './keys.ts'

export interface ContentOptions {
  readonly blobs: Blobs
  readonly index: BlobIndex
  readonly cutter: Cutter
  /** Its blocks have `blockBytesMin` bytes, and its buffer has `chunkBytesMax` bytes. */
  readonly tagger: BlockTagger
  /** Stores a blob and returns its row. */
  readonly add: (bytes: Uint8Array) => Promise<number> | number
  /** Renews the locks if that is due. It is absent during a pause. */
  readonly renew: (() => Promise<void>) | undefined
  /** Reports that more bytes were read, or that more bytes must be read. */
  readonly count: (readBytes: number, totalBytes: number) => void
}

const holeTag = 'hole'
/** Restic restores the holes of a file only if the file has a blob of exactly this many zeros. */
const resticHoleBytes = 512 * 1024
const zeroRowsMax = 1000

/** Appends the blobs of one file to `blobs`. */
export class FileContent {
  readonly #pass: ContentOptions
  readonly #file: OpenFile
  readonly #size: number
  /** The rows of the blobs that consist of zeros, by length. */
  readonly #zeroRows: Map<number, number>
  #offset = 0
  #hasResticHole = false

  constructor(pass: ContentOptions, file: OpenFile, size: number, zeroRows: Map<number, number>) {
    this.#pass = pass
    this.#file = file
    this.#size = size
    this.#zeroRows = zeroRows
  }

  /** Keeps the blobs of `old` that are unchanged, and cuts the changed ranges at fixed offsets. */
  async read(old: Span | undefined): Promise<void> {
    const { blobs, index, cutter, renew } = this.#pass
    if (old === undefined)
      return this.#addUntil(this.#size, isPaged(this.#size) ? undefined : cutter)
    for (const [row, plainBytes, oldTag] of blobs.values(old.start, old.end)) {
      if (renew) await renew()
      const length = plainBytes ?? index.positionOf(row).plainBytes
      if (length > chunkBytesMax || this.#offset + length > this.#size) break
      const { bytes, tag } = this.#load(length)
      const isSame = oldTag ? oldTag === tag : tag !== holeTag && idOf(bytes) === index.idOf(row)
      if (isSame) this.#push(row, tag, length)
      else await this.#addUntil(this.#offset + length)
    }
    await this.#addUntil(this.#size)
  }

  async #addUntil(end: number, cutter?: Cutter): Promise<void> {
    const blockBytes = blockBytesOf(this.#size)
    while (this.#offset < end) {
      const lengthMax = cutter ? chunkBytesMax : blockBytes - (this.#offset % blockBytes)
      const { bytes, tag } = this.#load(Math.min(lengthMax, end - this.#offset), cutter)
      if (tag === holeTag) await this.#addHole(bytes.length, end)
      else this.#push(await this.#pass.add(bytes), tag, bytes.length)
    }
  }

  async #addHole(usualBytes: number, end: number): Promise<void> {
    const isResticHole =
      !this.#hasResticHole &&
      Math.min(end, this.#file.findData(this.#offset)) >= this.#offset + resticHoleBytes
    this.#hasResticHole ||= isResticHole
    const length = isResticHole ? resticHoleBytes : usualBytes
    const row = this.#zeroRows.get(length) ?? (await this.#pass.add(new Uint8Array(length)))
    if (this.#zeroRows.size === zeroRowsMax) this.#zeroRows.clear()
    this.#zeroRows.set(length, row)
    this.#push(row, holeTag, length)
  }

  /** Reads the next blob into the tagger's buffer. A hole is not read, so its bytes are arbitrary. */
  #load(lengthMax: number, cutter?: Cutter): { bytes: Uint8Array; tag: string } {
    const { tagger } = this.#pass
    const window = tagger.data.subarray(0, lengthMax)
    if (
      lengthMax >= blockBytesMin &&
      this.#file.findData(this.#offset) >= this.#offset + lengthMax
    ) {
      return { bytes: window, tag: holeTag }
    }
    this.#file.read(window, this.#offset)
    const length = cutter?.(window) ?? lengthMax
    if (length < blockBytesMin) return { bytes: window.subarray(0, length), tag: '' }
    const blocks = Math.ceil(length / blockBytesMin)
    tagger.data.fill(0, length, blocks * blockBytesMin)
    return { bytes: window.subarray(0, length), tag: tagger.tag(blocks).toBase64() }
  }

  #push(row: number, tag: string, length: number): void {
    this.#pass.blobs.push([row, length, tag])
    this.#offset += length
    this.#pass.count(length, 0)
  }
}
