// Reads a directory in passes. Each pass describes all files, but reads only those that changed since
// the previous pass. Within such a file, fast tags find the blobs that differ.

import type { BlockTagger } from '../files/block-tags.ts'
import type { ScannedEntry } from '../files/tree-entry.ts'
import { type OpenFile, scanTree, stampOf, TreeReader } from '../files/tree-reader.ts'
import type { BlobIndex } from './blob-index.ts'
import { blockBytesMin, blockBytesOf, type Cutter, chunkBytesMax, isPaged } from './chunks.ts'
import type { Item } from './contents.ts'
import { idOf } from './keys.ts'

export interface KnownItem extends Item {
  /** The file still has this content if it still has this stamp. */
  readonly stamp: string | undefined
  /** One tag for each row. Small blobs and those of the previous snapshot are compared by ID. */
  readonly tags: readonly string[]
}

/** The result of a pass, by path. */
export type KnownItems = ReadonlyMap<string, KnownItem>

export interface PassOptions {
  readonly directory: string
  readonly known: KnownItems
  /** The first pass compares with the previous snapshot, and the others with the previous pass. */
  readonly phase: 'first' | 'running' | 'paused'
  readonly index: BlobIndex
  readonly cutter: Cutter
  /** Its blocks have `blockBytesMin` bytes, and its buffer has `chunkBytesMax` bytes. */
  readonly tagger: BlockTagger
  /** Stores a blob and returns its row. */
  readonly add: (bytes: Uint8Array) => Promise<number> | number
  /** Reports that more bytes were read, or that more bytes must be read. */
  readonly count: (readBytes: number, totalBytes: number) => void
}

const holeTag = 'hole'
/** Restic restores the holes of a file only if the file has a blob of exactly this many zeros. */
const resticHoleBytes = 512 * 1024
const none: readonly never[] = []

export async function runPass(options: PassOptions): Promise<KnownItems> {
  const { directory, known, phase } = options
  const items = new Map<string, KnownItem>()
  const changed: ScannedEntry[] = []
  const isUnchanged: Parameters<typeof scanTree>[1] = (path, stats) => {
    const old = known.get(path)
    if (old?.stamp === undefined || old.stamp !== stampOf(stats)) return false
    if (phase === 'first' && old.rows.some((row) => options.index.isDamaged(row))) return false
    // The identity of a hard link includes a device number, which may have changed at a reboot.
    const linkId = old.entry.linkId && `${stats.dev} ${stats.ino}`
    items.set(path, linkId === old.entry.linkId ? old : { ...old, entry: { ...old.entry, linkId } })
    return true
  }
  for (const entry of scanTree(directory, isUnchanged)) {
    if (entry.size > 0) changed.push(entry)
    else items.set(entry.path, { entry, rows: none, stamp: entry.stamp, tags: none })
  }
  options.count(
    0,
    changed.reduce((sum, { size }) => sum + size, 0),
  )
  // The inode also finds the earlier content of a file that has been renamed.
  const inodes = new Set(phase === 'first' ? [] : changed.map(({ inode }) => inode))
  const earlier = new Map<bigint, KnownItem>()
  for (const item of known.values()) {
    if (inodes.has(item.entry.inode)) earlier.set(item.entry.inode, item)
  }
  const reader = new TreeReader(directory)
  const zeroRows = new Map<number, number>()
  try {
    for (const entry of changed) {
      const file = reader.open(phase === 'paused' ? { ...entry, stamp: undefined } : entry)
      if (file === undefined) continue
      try {
        const content = new FileContent(options, file, entry.size, zeroRows)
        await content.read(earlier.get(entry.inode))
        items.set(entry.path, { entry, rows: content.rows, stamp: file.stamp, tags: content.tags })
      } finally {
        file.close()
      }
    }
  } finally {
    reader.close()
  }
  return items
}

/** Collects the blobs of one file, from its start to its end. */
class FileContent {
  readonly rows: number[] = []
  readonly tags: string[] = []
  readonly #pass: PassOptions
  readonly #file: OpenFile
  readonly #size: number
  /** The rows of the blobs that consist of zeros, by length. */
  readonly #zeroRows: Map<number, number>
  #offset = 0
  #hasResticHole = false

  constructor(pass: PassOptions, file: OpenFile, size: number, zeroRows: Map<number, number>) {
    this.#pass = pass
    this.#file = file
    this.#size = size
    this.#zeroRows = zeroRows
  }

  /** Keeps the blobs of `old` that are unchanged, and cuts the changed ranges at fixed offsets. */
  async read(old: KnownItem | undefined): Promise<void> {
    const { index, cutter } = this.#pass
    if (old === undefined)
      return this.#addUntil(this.#size, isPaged(this.#size) ? undefined : cutter)
    for (const [at, row] of old.rows.entries()) {
      const length = index.positionOf(row).plainBytes
      if (length > chunkBytesMax || this.#offset + length > this.#size) break
      const { bytes, tag } = this.#load(length)
      const oldTag = old.tags[at]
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
    return { bytes: window.subarray(0, length), tag: String.fromCharCode(...tagger.tag(blocks)) }
  }

  #push(row: number, tag: string, length: number): void {
    this.rows.push(row)
    this.tags.push(tag)
    this.#offset += length
    this.#pass.count(length, 0)
  }
}
