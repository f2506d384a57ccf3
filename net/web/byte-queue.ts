// A FIFO queue of bytes. The bytes are copied into fixed-size blocks, so a million one-byte chunks
// use only a megabyte. An empty queue holds no block.

import { present } from '../../core/base/assert.ts'

const blockBytes = 16 * 1024
/**
 * The number of free blocks that a thread keeps for reuse, which is enough for every stream of a
 * busy connection.
 */
const spareBlocksMax = 128
const spareBlocks: Uint8Array[] = []

export class ByteQueue {
  readonly #blocks: Uint8Array[] = []
  /** The offset of the first byte within the first block. */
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

  /**
   * Returns at least one byte from the front of the queue. The returned bytes stay valid until they
   * are dropped from the queue.
   */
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
