// Reassembles encrypted messages (groups) from the datagrams (pieces) into which they were split.
//
// A slot is a buffer that holds one group while its pieces arrive in any order. Groups arrive one
// after another, so few slots are needed. When no slot is free, the oldest slot is reused, because
// its group has probably lost a piece and will never be complete.

import type { Memory } from '../native/memory.ts'
import type { OverlaySession } from './session.ts'
import { groupBytesMax, piecesMax } from './wire.ts'

const slotsCount = 32

/** The buffer for an encrypted message (group) that is being reassembled from its datagrams. */
export class GroupSlot {
  readonly at: number
  session: OverlaySession | undefined
  counter = 0
  count = 0
  stride = 0
  /** The length of the encrypted message, which is known once its last datagram has arrived. */
  length = 0
  /** A bitmap that records which datagrams of the message have arrived. */
  got = 0
  /**
   * A sequence number that is assigned when this buffer starts to collect a message. It is used to
   * find the oldest buffer.
   */
  age = 0

  constructor(at: number) {
    this.at = at
  }

  get isWhole(): boolean {
    return this.got === (1 << this.count) - 1
  }
}

/** The header fields and the memory location of one datagram of an encrypted message. */
export interface DatagramPiece {
  readonly session: OverlaySession
  readonly counter: number
  readonly index: number
  readonly count: number
  readonly stride: number
  /** The offset and the length of the piece's encrypted bytes. */
  readonly at: number
  readonly length: number
}

export class PieceReassembly {
  readonly #memory: Memory
  readonly #slots: readonly GroupSlot[]
  #free: GroupSlot[]
  #open: GroupSlot[] = []
  #age = 0

  constructor(memory: Memory) {
    this.#memory = memory
    this.#slots = Array.from(
      { length: slotsCount },
      () => new GroupSlot(memory.take(groupBytesMax)),
    )
    this.#free = [...this.#slots]
  }

  /**
   * Adds a datagram to its message. If the message is now complete, returns its buffer, which the
   * caller must pass to `release`. Returns undefined if the message is incomplete or the datagram
   * is invalid.
   */
  add(piece: DatagramPiece): GroupSlot | undefined {
    const isLast = piece.index === piece.count - 1
    const end = piece.index * piece.stride + piece.length
    const isGood =
      piece.index < piece.count &&
      piece.count <= piecesMax &&
      piece.length > 0 &&
      (isLast ? piece.length <= piece.stride : piece.length === piece.stride) &&
      end <= groupBytesMax
    if (!isGood) return undefined
    const slot = this.#find(piece) ?? this.#take(piece)
    if (slot === undefined || slot.count !== piece.count || slot.stride !== piece.stride)
      return undefined
    const bit = 1 << piece.index
    if ((slot.got & bit) !== 0) return undefined
    this.#memory.bytes.copyWithin(
      slot.at + piece.index * piece.stride,
      piece.at,
      piece.at + piece.length,
    )
    slot.got |= bit
    if (isLast) slot.length = end
    if (!slot.isWhole) return undefined
    this.#open.splice(this.#open.indexOf(slot), 1)
    return slot
  }

  /** Frees a slot that `add` has returned. */
  release(slot: GroupSlot): void {
    slot.session = undefined
    this.#free.push(slot)
  }

  /** Discards the partly received messages (groups) of a session that has ended. */
  forget(session: OverlaySession): void {
    for (const slot of this.#open.filter((one) => one.session === session)) this.#drop(slot)
  }

  #find(piece: DatagramPiece): GroupSlot | undefined {
    // The search starts with the newest buffer, because the datagram almost always belongs to the
    // newest message.
    for (let index = this.#open.length - 1; index >= 0; index--) {
      const slot = this.#open[index]
      if (slot?.counter === piece.counter && slot.session === piece.session) return slot
    }
    return undefined
  }

  #take(piece: DatagramPiece): GroupSlot | undefined {
    const oldest = this.#open[0]
    if (this.#free.length === 0 && oldest !== undefined) this.#drop(oldest)
    const slot = this.#free.pop()
    if (slot === undefined) return undefined
    slot.session = piece.session
    slot.counter = piece.counter
    slot.count = piece.count
    slot.stride = piece.stride
    slot.length = 0
    slot.got = 0
    slot.age = this.#age++
    this.#open.push(slot)
    return slot
  }

  #drop(slot: GroupSlot): void {
    this.#open.splice(this.#open.indexOf(slot), 1)
    this.release(slot)
  }
}
