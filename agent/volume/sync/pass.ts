// A pass yields the changes that turn a copy into the current state of the volumes, and updates the
// index to match.
//
// After a crash, the receiver applies a journal again from its start, to a copy that may already
// contain later changes. Two rules make that safe. A pass creates the parent directories of every
// path that it changes. And a file whose set of names has changed is sent as a new file, so that a
// hard link never refers to a name that a later pass may have given to another file.

import { present } from '../../../core/base/assert.ts'
import { tagBytes } from '../../../net/native/aead.ts'
import type { BlockTagger } from '../files/block-tags.ts'
import type { TreeEntry } from '../files/tree-entry.ts'
import { type OpenFile, TreeReader } from '../files/tree-reader.ts'
import { blockBytes, isZero, tagFile } from './blocks.ts'
import type { CopyIndex, IndexEntry } from './copy-index.ts'
import { type Differences, findDifferences, type Inode } from './differences.ts'
import type { Change } from './records.ts'

export interface PassOptions {
  readonly directories: readonly string[]
  readonly index: CopyIndex
  readonly tagger: BlockTagger
  readonly isPaused: boolean
  /** Called with the size of all files that the pass will read. */
  readonly onListed: (sizeBytes: number) => void
  readonly onRead: (sizeBytes: number) => void
}

export function* readPass(options: PassOptions): Generator<Change> {
  const volumes = options.directories.map((root, volume) => new VolumePass(options, root, volume))
  for (const volume of volumes) yield* volume.changes()
}

class VolumePass {
  readonly #options: PassOptions
  readonly #root: string
  readonly #volume: number
  readonly #known: Map<string, IndexEntry>
  readonly #differences: Differences
  /** The directories that this pass has created or changed. */
  readonly #touched = new Map<string, TreeEntry>()

  constructor(options: PassOptions, root: string, volume: number) {
    this.#options = options
    this.#root = root
    this.#volume = volume
    this.#known = present(options.index.volumes[volume], 'the index of the volume')
    this.#differences = findDifferences(root, this.#known)
    options.onListed(this.#differences.changed.reduce((sum, { first }) => sum + first.size, 0))
  }

  *changes(): Generator<Change> {
    for (const path of this.#differences.removed) yield* this.#remove(path)
    const reader = new TreeReader(this.#root)
    try {
      for (const inode of this.#differences.changed) yield* this.#update(inode, reader)
    } finally {
      reader.close()
    }
    for (const directory of this.#touched.values()) yield this.#metadata(directory)
  }

  *#remove(path: string): Generator<Change> {
    this.#known.delete(path)
    // If the parent is gone too, the change to the parent removes this entry.
    if (!this.#differences.directories.has(parentOf(path))) return
    yield* this.#touch(parentOf(path))
    yield { type: 'remove', volume: this.#volume, path }
  }

  *#touch(path: string): Generator<Change> {
    if (this.#touched.has(path)) return
    const directory = present(this.#differences.directories.get(path), 'a scanned directory')
    this.#touched.set(path, directory)
    if (path === '') return
    yield* this.#touch(parentOf(path))
    yield this.#create(directory)
  }

  *#update({ first, others, links }: Inode, reader: TreeReader): Generator<Change> {
    const { path, type, size } = first
    const volume = this.#volume
    const { index, isPaused } = this.#options
    const entry = { type, size, tagsAt: index.allocate(size), links, stamp: first.stamp }
    if (type === 'directory') {
      this.#known.set(path, entry)
      return yield* this.#touch(path)
    }
    const file =
      type === 'file' ? reader.open({ path, stamp: isPaused ? undefined : first.stamp }) : undefined
    if (type === 'file' && file === undefined) {
      for (const name of [first, ...others]) yield* this.#remove(name.path)
      return
    }
    const old = this.#known.get(path)
    const isKept = type === 'file' && old?.type === 'file' && old.links === links
    try {
      yield* this.#touch(parentOf(path))
      yield isKept ? { type: 'truncate', volume, path, size } : this.#create(first)
      if (file) yield* this.#compare(file, path, isKept ? old : undefined, entry)
    } finally {
      file?.close()
    }
    yield this.#metadata(first)
    this.#known.set(path, file ? { ...entry, stamp: file.stamp } : entry)
    for (const other of others) {
      this.#known.set(other.path, { ...entry, size: 0, stamp: other.stamp })
      if (isKept) continue
      yield* this.#touch(parentOf(other.path))
      yield { type: 'link', volume, path: other.path, existing: path }
    }
  }

  /** Yields the runs of blocks whose tags differ from the old ones. */
  *#compare(
    file: OpenFile,
    path: string,
    old: IndexEntry | undefined,
    entry: IndexEntry,
  ): Generator<Change> {
    const { index, tagger, onRead } = this.#options
    const volume = this.#volume
    for (const { block, tags } of tagFile(file, entry.size, tagger)) {
      const count = tags.length / tagBytes
      const oldTags = index.readTags(old, block, count)
      const bytesUpTo = (end: number): number =>
        Math.min(end * blockBytes, entry.size - block * blockBytes)
      const kindOf = (at: number): 'same' | 'zero' | 'write' => {
        const tag = tags.subarray(at * tagBytes, (at + 1) * tagBytes)
        if (oldTags.compare(tag, 0, tagBytes, at * tagBytes, (at + 1) * tagBytes) === 0)
          return 'same'
        return isZero(tag) ? 'zero' : 'write'
      }
      index.writeTags(entry.tagsAt, block, tags)
      onRead(bytesUpTo(count))
      if (oldTags.equals(tags)) continue
      for (let start = 0, end = 1; start < count; start = end++) {
        const type = kindOf(start)
        while (end < count && kindOf(end) === type) end++
        const offset = (block + start) * blockBytes
        if (type === 'zero') yield { type, volume, path, offset, size: (end - start) * blockBytes }
        if (type !== 'write') continue
        yield {
          type,
          volume,
          path,
          offset,
          data: tagger.data.subarray(start * blockBytes, bytesUpTo(end)),
        }
      }
    }
  }

  #create({ path, type, size, target, device }: TreeEntry): Change {
    return {
      type: 'create',
      volume: this.#volume,
      path,
      entryType: type,
      size,
      target,
      device: `${device}`,
    }
  }

  #metadata({ path, type, mode, uid, gid, mtimeNs, xattrs }: TreeEntry): Change {
    return {
      type: 'metadata',
      volume: this.#volume,
      path,
      entryType: type,
      mode,
      uid,
      gid,
      mtimeNs: `${mtimeNs}`,
      xattrs: xattrs.map(([name, value]) => ({ name, value })),
    }
  }
}

function parentOf(path: string): string {
  return path.slice(0, Math.max(0, path.lastIndexOf('/')))
}
