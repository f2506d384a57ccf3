// A block of memory at a fixed address, which system calls read and write. Its parts are identified
// by numeric offsets, so that handling a packet allocates no objects.
//
// The block never crosses a 4 GiB boundary. An address in it can therefore be written as the two
// 32-bit numbers `low + offset` and `high`, without a bigint. Pages use no physical memory until
// they are touched.

import { addressOf } from './ffi.ts'

/** A block of memory. All offsets are from its start. */
export class Memory {
  readonly bytes: Uint8Array
  readonly view: DataView
  readonly #base: bigint
  readonly #start: number
  readonly #low: number
  readonly #high: number
  #used = 0

  constructor(size: number) {
    const tries: ArrayBuffer[] = []
    for (;;) {
      const block = new ArrayBuffer(size)
      const base = addressOf(block)
      const low = Number(base & 0xffff_ffffn)
      // A block that crosses a 4 GiB boundary is rejected. Keep a reference to the block until the
      // loop ends, because the allocator would otherwise return the same address again.
      tries.push(block)
      if (low + size > 2 ** 32) continue
      this.bytes = new Uint8Array(block)
      this.view = new DataView(block)
      this.#base = base
      this.#start = Number(base)
      this.#low = low
      this.#high = Number(base >> 32n)
      return
    }
  }

  /** Permanently allocates `size` bytes and returns their offset, which is a multiple of 64. */
  take(size: number): number {
    const at = this.#used
    this.#used = (at + size + 63) & ~63
    if (this.#used > this.bytes.length) throw new RangeError(`memory: ${size} bytes do not fit`)
    return at
  }

  /** Returns the address of an offset as a bigint, for an FFI call. */
  address(offset: number): bigint {
    return this.#base + BigInt(offset)
  }

  /** Returns the address of an offset as a plain number, for a syscall batch. */
  locate(offset: number): number {
    return this.#start + offset
  }

  /**
   * Stores a C pointer at the offset `at`. The pointer refers to the offset `target` in this memory
   * block.
   */
  setPointer(at: number, target: number): void {
    this.view.setUint32(at, this.#low + target, true)
    this.view.setUint32(at + 4, this.#high, true)
  }

  /** Writes a size_t. */
  setSize(at: number, size: number): void {
    this.view.setUint32(at, size, true)
    this.view.setUint32(at + 4, 0, true)
  }
}
