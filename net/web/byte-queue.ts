// Bytes that wait, first in, first out. They are copied into blocks of one size, so that a million pieces of one byte
// cost a megabyte; an empty queue holds no block.

import { present } from '../../core/base/assert.ts'

const blockBytes = 16 * 1024
/** Blocks that a thread keeps for the next use: one for each stream of a busy connection. */
const spareBlocksMax = 128
const spareBlocks: Uint8Array[] = []

export class ByteQueue {
  readonly #blocks: Uint8Array[] = []
  /** In the first block. */
  #start = 0
  #size = 0

  get size(): number {
    return this.#size
  }

  push(bytes: Uint8Array): void {
    for (let done = 0; done < bytes.length; ) {
      const at = (this.#start + this.#size) % blockBytes
      if (at === 0) this.#blocks.push(spareBlocks.pop() ?? new Uint8Array(blockBytes))
      const size = Math.min(blockBytes - at, bytes.length - done)
      const part = size === bytes.length ? bytes : bytes.subarray(done, done + size)
      present(this.#blocks.at(-1), 'the last block').set(part, at)
      this.#size += size
      done += size
    }
  }

  /** Some of the first bytes, at least one; valid until they are dropped. */
  peek(sizeMax = blockBytes): Uint8Array {
    const size = Math.min(sizeMax, this.#size, blockBytes - this.#start)
    return present(this.#blocks[0], 'the first block').subarray(this.#start, this.#start + size)
  }

  /** Drops the first bytes. */
  drop(size: number): void {
    this.#size -= size
    this.#start += size
    while (this.#blocks.length > 0 && (this.#start >= blockBytes || this.#size === 0)) {
      const block = present(this.#blocks.shift(), 'the first block')
      if (spareBlocks.length < spareBlocksMax) spareBlocks.push(block)
      this.#start = this.#size === 0 ? 0 : this.#start - blockBytes
    }
  }
}
