// Reassembles large (GSO) frames from slices. The slices stay in their receive buffers until the
// frame is complete or no more input is available. They are then written to the TAP device with one
// system call.

import type { Memory } from '../native/memory.ts'
import { syscallBatch } from '../native/syscall-batch.ts'
import { type GsoShape, patchHeaders, readGsoShape } from './gso-frame.ts'
import type { AttachedNetwork } from './network.ts'
import type { OverlayPeer } from './peer.ts'
import type { GroupSlot, PieceReassembly } from './piece-reassembly.ts'
import { count } from './tally.ts'
import { frameBytesMax, vnetBytes } from './wire.ts'

const headerBytesMax = 256
const partsMax = 64

/** A part of a large frame, after it has been decrypted and checked. */
export interface Slice {
  readonly network: AttachedNetwork
  readonly peer: OverlayPeer
  readonly id: number
  /** The offset of the slice's vnet header, which is followed by the frame's headers. */
  readonly vnetAt: number
  readonly headerLength: number
  readonly offset: number
  readonly total: number
  /** The offset and the length of the frame data in this slice. */
  readonly at: number
  readonly length: number
}

export class SliceReassembly {
  readonly #memory: Memory
  readonly #pieces: PieceReassembly
  readonly #syscalls = syscallBatch()
  readonly #iovecsAt: number
  readonly #headerAt: number
  readonly #slots: GroupSlot[] = []
  #first: Slice | undefined
  #shape: GsoShape | undefined
  #parts = 0
  #next = 0

  constructor(memory: Memory, pieces: PieceReassembly) {
    this.#memory = memory
    this.#pieces = pieces
    this.#iovecsAt = memory.take((partsMax + 2) * 16)
    this.#headerAt = memory.take(headerBytesMax + vnetBytes)
  }

  /** Reports whether the slice directly follows the slices collected so far. */
  continues(slice: Slice): boolean {
    const first = this.#first
    return (
      first !== undefined &&
      slice.offset === this.#next &&
      slice.id === first.id &&
      slice.total === first.total &&
      slice.peer === first.peer &&
      slice.network === first.network &&
      this.#parts < partsMax
    )
  }

  /**
   * Adds a slice of a large frame. If `slot` is given, this object takes ownership of that buffer.
   * If the new slice does not continue the collected slices, the collected slices are first written
   * to the TAP device. Returns false if the new slice is inconsistent and was dropped.
   */
  add(slice: Slice, slot: GroupSlot | undefined): boolean {
    if (!this.continues(slice)) {
      this.flush()
      const shape = readGsoShape(this.#memory.view, slice.vnetAt, slice.total)
      if (shape === undefined || shape.headerLength !== slice.headerLength) return false
      this.#first = slice
      this.#shape = shape
    }
    const iovecAt = this.#iovecsAt + (this.#parts + 1) * 16
    this.#memory.setPointer(iovecAt, slice.at)
    this.#memory.setSize(iovecAt + 8, slice.length)
    this.#parts++
    this.#next = slice.offset + slice.length
    if (slot !== undefined) this.#slots.push(slot)
    if (this.#next === slice.total) this.flush()
    return true
  }

  /** Writes the collected slices to the TAP device. */
  flush(): void {
    const first = this.#first
    const shape = this.#shape
    if (first === undefined || shape === undefined) return
    const isWhole = first.offset === 0 && this.#next === first.total
    this.#memory.bytes.copyWithin(
      this.#headerAt,
      first.vnetAt,
      first.vnetAt + vnetBytes + shape.headerLength,
    )
    if (first.offset === 0) {
      // The first slice's data includes the frame's header. Those bytes are skipped here, because a
      // separate copy of the header is written instead.
      const iovecAt = this.#iovecsAt + 16
      this.#memory.setPointer(iovecAt, first.at + shape.headerLength)
      this.#memory.setSize(iovecAt + 8, first.length - shape.headerLength)
    }
    if (!isWhole) {
      const from = Math.max(0, first.offset - shape.headerLength)
      const part = {
        from,
        to: this.#next - shape.headerLength,
        total: first.total - shape.headerLength,
      }
      patchHeaders(this.#memory.view, this.#headerAt, part, shape)
    }
    this.#memory.setPointer(this.#iovecsAt, this.#headerAt)
    this.#memory.setSize(this.#iovecsAt + 8, vnetBytes + shape.headerLength)
    const { network, peer } = first
    const iovecs = this.#memory.locate(this.#iovecsAt)
    const written = this.#syscalls.call(
      this.#syscalls.callees.writev,
      network.fd,
      iovecs,
      this.#parts + 1,
    )
    const bytes = this.#next - first.offset
    if (written < 0) count(network.tally.dropped, 'tap-refused')
    else {
      network.tally.addReceived(bytes)
      peer.tally.addReceived(bytes)
    }
    for (const slot of this.#slots) this.#pieces.release(slot)
    this.#slots.length = 0
    this.#first = undefined
    this.#parts = 0
  }
}

/** Reports whether the lengths and the offset in a slice's header are valid. */
export function isSliceValid(slice: {
  readonly headerLength: number
  readonly offset: number
  readonly total: number
  readonly length: number
}): boolean {
  const { headerLength, offset, total, length } = slice
  return (
    headerLength >= 34 &&
    headerLength <= headerBytesMax &&
    total <= frameBytesMax &&
    length > 0 &&
    offset + length <= total &&
    // The first slice must contain the frame's header, and later slices must start after that
    // header.
    (offset === 0 ? length > headerLength : offset >= headerLength)
  )
}
