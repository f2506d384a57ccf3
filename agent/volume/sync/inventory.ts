// Rebuilds the primary's index from the copy itself. This resumes a first copy, and repairs a copy
// that was modified or whose index was lost. The tags are 0.1 % of the size of the files.

import { tagBytes } from '../../../net/native/aead.ts'
import type { BlockTagger, TagKey } from '../files/block-tags.ts'
import { TreeReader } from '../files/tree-reader.ts'
import { blocksOf, isZero, openTagger, tagFile } from './blocks.ts'
import type { CopyIndex } from './copy-index.ts'
import { Differences, IndexCursor } from './differences.ts'
import type { IndexEntry } from './index-file.ts'
import { type RecordReader, type RoundRecord, unexpected } from './records.ts'

/** Describes the copy. This runs on the receiver. */
export function* listInventory(
  directories: readonly string[],
  key: TagKey,
): Generator<RoundRecord> {
  const tagger = openTagger(key)
  try {
    for (const [volume, root] of directories.entries()) yield* listVolume(volume, root, tagger)
  } finally {
    tagger.close()
  }
  yield { type: 'done' }
}

function* listVolume(volume: number, root: string, tagger: BlockTagger): Generator<RoundRecord> {
  const reader = new TreeReader(root)
  const differences = new Differences()
  try {
    differences.find(root, volume, new IndexCursor())
    for (const inode of differences.changed()) {
      const { path, type: entryType, size, linkCount } = inode.first
      // A file that also has a name outside the volume must be replaced, not changed in place.
      const isShared = entryType !== 'directory' && linkCount > inode.nameCount
      const links = isShared ? 'shared' : inode.links
      for (const other of inode.others()) {
        yield { type: 'present', volume, path: other.path, entryType, size: 0, links }
      }
      yield { type: 'present', volume, path, entryType, size, links }
      const file = size > 0 && !isShared ? reader.open({ path, stamp: undefined }) : undefined
      if (file === undefined) continue
      for (const { block, tags } of tagFile(file, size, tagger)) {
        if (!isZero(tags)) yield { type: 'tags', block, data: tags }
      }
      file.close()
    }
  } finally {
    differences.close()
    reader.close()
  }
}

/** Replaces the entries of the index with the receiver's description. */
export async function readInventory(records: RecordReader, index: CopyIndex): Promise<void> {
  index.entries.reset()
  let entry: IndexEntry | undefined
  for (let record = await records.next(); record.type !== 'done'; record = await records.next()) {
    if (record.type === 'present' && record.volume < index.volumeCount) {
      const { entryType: type, size, links } = record
      entry = { type, size, tagsAt: index.allocate(size), links, stamp: undefined }
      index.entries.set(record.volume, record.path, entry)
    } else if (
      record.type === 'tags' &&
      entry !== undefined &&
      record.block + record.data.length / tagBytes <= blocksOf(entry.size)
    ) {
      index.writeTags(entry.tagsAt, record.block, record.data)
    } else throw unexpected(record)
  }
}
