// Rebuilds the primary's index from the copy itself. This resumes a first copy, and repairs a copy
// that was modified or whose index was lost. The tags are 0.1 % of the size of the files.

import { tagBytes } from '../../../net/native/aead.ts'
import type { TagKey } from '../files/block-tags.ts'
import { TreeReader } from '../files/tree-reader.ts'
import { blocksOf, isZero, openTagger, tagFile } from './blocks.ts'
import type { CopyIndex, IndexEntry } from './copy-index.ts'
import { findDifferences } from './differences.ts'
import { type RecordReader, type RoundRecord, unexpected } from './records.ts'

/** Describes the copy. This runs on the receiver. */
export function* listInventory(
  directories: readonly string[],
  key: TagKey,
): Generator<RoundRecord> {
  const tagger = openTagger(key)
  for (const [volume, root] of directories.entries()) {
    const reader = new TreeReader(root)
    for (const inode of findDifferences(root, new Map()).changed) {
      const { first, others } = inode
      const { path, type: entryType, size } = first
      // A file that also has a name outside the volume must be replaced, not changed in place.
      const isShared = first.linkId !== undefined && first.linkCount > 1 + others.length
      const links = isShared ? 'shared' : inode.links
      for (const other of others) {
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
    reader.close()
  }
  tagger.close()
  yield { type: 'done' }
}

/** Replaces the entries of the index with the receiver's description. */
export async function readInventory(records: RecordReader, index: CopyIndex): Promise<void> {
  for (const entries of index.volumes) entries.clear()
  let entry: IndexEntry | undefined
  for (let record = await records.next(); record.type !== 'done'; record = await records.next()) {
    if (record.type === 'present' && record.volume < index.volumes.length) {
      const { entryType: type, size, links } = record
      entry = { type, size, tagsAt: index.allocate(size), links, stamp: undefined }
      index.volumes[record.volume]?.set(record.path, entry)
    } else if (
      record.type === 'tags' &&
      entry !== undefined &&
      record.block + record.data.length / tagBytes <= blocksOf(entry.size)
    ) {
      index.writeTags(entry.tagsAt, record.block, record.data)
    } else throw unexpected(record)
  }
}
