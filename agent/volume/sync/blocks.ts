// Divides a file into blocks and computes their tags. The last block is padded with zeros.

import { tagBytes } from '../../../net/native/aead.ts'
import { BlockTagger, type TagKey } from '../files/block-tags.ts'
import type { OpenFile } from '../files/tree-reader.ts'

/** A block holds two pages of PostgreSQL, or one page of InnoDB. */
export const blockBytes = 16 * 1024
/** The number of blocks in one read. They stay in the processor's cache until they are tagged. */
const readBlocksMax = 32
/** The tags of 64 MiB of zeros, which is the longest step through a hole. */
export const zeroTags = Buffer.alloc(4096 * tagBytes)

export function blocksOf(size: number): number {
  return Math.ceil(size / blockBytes)
}

export function isZero(tags: Uint8Array): boolean {
  return zeroTags.compare(tags, 0, tags.length, 0, Math.min(tags.length, zeroTags.length)) === 0
}

export function openTagger(key: TagKey): BlockTagger {
  return new BlockTagger(key, blockBytes, readBlocksMax)
}

/**
 * Yields the tags of the first `size` bytes in runs of blocks. Unless a run is a hole, its data is
 * in `tagger.data` until the next run is read.
 */
export function* tagFile(
  file: OpenFile,
  size: number,
  tagger: BlockTagger,
): Generator<{ readonly block: number; readonly tags: Uint8Array }> {
  for (let block = 0, count = 0; block < blocksOf(size); block += count) {
    const offset = block * blockBytes
    const holeBlocks = Math.floor(file.findData(offset) / blockBytes) - block
    const countMax =
      holeBlocks > 0 ? Math.min(holeBlocks, zeroTags.length / tagBytes) : readBlocksMax
    count = Math.min(countMax, blocksOf(size) - block)
    if (holeBlocks > 0) {
      yield { block, tags: zeroTags.subarray(0, count * tagBytes) }
      continue
    }
    const sizeBytes = Math.min(count * blockBytes, size - offset)
    file.read(tagger.data.subarray(0, sizeBytes), offset)
    tagger.data.fill(0, sizeBytes, count * blockBytes)
    yield { block, tags: tagger.tag(count) }
  }
}
