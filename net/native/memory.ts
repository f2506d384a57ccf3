// Memory that system calls read and write: one block with an address that stays, carved up by
// offsets. Numbers instead of objects: a packet is handled without making anything that would have
// to be collected.
//
// The block never crosses a boundary of 4 GiB, so that an address inside it is `high` and
// `low + offset`, two 32-bit numbers that a DataView writes without a bigint. Pages that nobody has
// touched cost nothing.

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
      // What was refused is kept until the end, or the next try would get it again.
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

  /** Takes the next `size` bytes for good; returns their offset, a multiple of 64. */
  take(size: number): number {
    const at = this.#used
    this.#used = (at + size + 63) & ~63
    if (this.#used > this.bytes.length) throw new RangeError(`memory: ${size} bytes do not fit`)
    return at
  }

  /** The address of an offset, for an argument of a call. */
  address(offset: number): bigint {
    return this.#base + BigInt(offset)
  }

  /** The same as a plain number, for a syscall batch. */
  locate(offset: number): number {
    return this.#start + offset
  }

  /** Writes the address of `target` at `at`, as a pointer inside a structure. */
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
