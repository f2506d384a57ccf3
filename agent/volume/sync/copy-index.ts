// The primary's knowledge of one copy. The file "index" lists the copy's entries, and the file
// "tags" holds 16 bytes for each block. A changed file gets a new range of tags, so the saved index
// stays valid if a pass or a round is abandoned.

import {
  closeSync,
  constants,
  fdatasyncSync,
  fstatSync,
  ftruncateSync,
  mkdirSync,
  openSync,
  renameSync,
  rmSync,
} from 'node:fs'
import { weightOf } from '../../../core/object/volume/destruction.ts'
import { type CipherName, tagBytes } from '../../../net/native/aead.ts'
import { makeTagKey, type TagKey } from '../files/block-tags.ts'
import type { EntryType } from '../files/tree-entry.ts'
import { readPadded } from '../files/tree-reader.ts'
import { writeFully } from '../files/tree-writer.ts'
import { blocksOf, isZero, zeroTags } from './blocks.ts'
import { loadJson, saveJson } from './state-files.ts'

export interface IndexEntry {
  readonly type: EntryType
  /** The size of a file. Only the first name of a file with hard links has a size and tags. */
  readonly size: number
  readonly tagsAt: number
  /** Identifies the set of names that the file has. It is empty for a file with one name. */
  readonly links: string
  /** The stamp of the primary's file when it was read. */
  readonly stamp: string | undefined
}

interface SavedIndex {
  readonly roundId: string
  readonly cipher: CipherName
  readonly key: string
  readonly tagsBytes: number
  readonly volumes: readonly (readonly [string, IndexEntry])[][]
}

export class CopyIndex {
  readonly tagKey: TagKey
  /** The round after which the copy matched the saved index. It is empty if there is no index. */
  readonly roundId: string
  /** The entries of each volume, by path. */
  volumes: Map<string, IndexEntry>[]
  readonly #directory: string
  #fd: number
  #tagsBytes: number

  constructor(directory: string, volumeCount: number) {
    mkdirSync(directory, { recursive: true, mode: 0o700 })
    this.#directory = directory
    this.#fd = openSync(`${directory}/tags`, constants.O_RDWR | constants.O_CREAT, 0o600)
    const found = loadJson<SavedIndex>(`${directory}/index`)
    const isUsable =
      found?.volumes?.length === volumeCount && found.tagsBytes <= fstatSync(this.#fd).size
    const saved = isUsable ? found : undefined
    if (saved === undefined) rmSync(`${directory}/index`, { force: true })
    this.roundId = saved?.roundId ?? ''
    this.tagKey = saved
      ? { cipher: saved.cipher, key: Buffer.from(saved.key, 'hex') }
      : makeTagKey()
    this.volumes = Array.from({ length: volumeCount }, (_, at) => new Map(saved?.volumes[at]))
    this.#tagsBytes = saved?.tagsBytes ?? 0
    if (fstatSync(this.#fd).size > this.#tagsBytes) ftruncateSync(this.#fd, this.#tagsBytes)
  }

  /** Returns the position of a new range of zero tags for a file of this size. */
  allocate(size: number): number {
    const tagsAt = this.#tagsBytes
    this.#tagsBytes += blocksOf(size) * tagBytes
    return tagsAt
  }

  /** Reads the tags from a block on. The blocks after the end of the file have zero tags. */
  readTags(entry: IndexEntry | undefined, block: number, count: number): Buffer {
    const tags = Buffer.alloc(count * tagBytes)
    const storedBytes = (blocksOf(entry?.size ?? 0) - block) * tagBytes
    if (entry === undefined || storedBytes <= 0) return tags
    readPadded(this.#fd, tags.subarray(0, storedBytes), entry.tagsAt + block * tagBytes)
    return tags
  }

  writeTags(tagsAt: number, block: number, tags: Uint8Array): void {
    if (!isZero(tags)) writeFully(this.#fd, tags, tagsAt + block * tagBytes)
  }

  /** Returns the sum of `weightOf` for the files of each volume. */
  weigh(): readonly number[] {
    return this.volumes.map((entries) =>
      [...entries].reduce(
        (sum, [path, { type, size }]) => sum + (type === 'file' ? weightOf(path, size) : 0),
        0,
      ),
    )
  }

  async save(roundId: string): Promise<void> {
    let usedBytes = 0
    for (const entries of this.volumes) {
      for (const { size } of entries.values()) usedBytes += blocksOf(size) * tagBytes
    }
    if (this.#tagsBytes > 2 * usedBytes) this.#compact()
    ftruncateSync(this.#fd, this.#tagsBytes)
    fdatasyncSync(this.#fd)
    await saveJson(`${this.#directory}/index`, {
      roundId,
      cipher: this.tagKey.cipher,
      key: Buffer.from(this.tagKey.key).toString('hex'),
      tagsBytes: this.#tagsBytes,
      volumes: this.volumes.map((entries) => [...entries]),
    } satisfies SavedIndex)
  }

  close(): void {
    closeSync(this.#fd)
  }

  /** Drops the unused ranges, which invalidates the saved index. */
  #compact(): void {
    rmSync(`${this.#directory}/index`, { force: true })
    const fd = openSync(`${this.#directory}/tags.new`, 'w+', 0o600)
    const step = zeroTags.length / tagBytes
    this.#tagsBytes = 0
    for (const entries of this.volumes) {
      for (const [path, entry] of entries) {
        const tagsAt = this.allocate(entry.size)
        for (let block = 0, count = blocksOf(entry.size); block < count; block += step) {
          const tags = this.readTags(entry, block, Math.min(step, count - block))
          if (!isZero(tags)) writeFully(fd, tags, tagsAt + block * tagBytes)
        }
        entries.set(path, { ...entry, tagsAt })
      }
    }
    renameSync(`${this.#directory}/tags.new`, `${this.#directory}/tags`)
    closeSync(this.#fd)
    this.#fd = fd
  }
}
