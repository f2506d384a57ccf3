// Reassembly of groups from the datagrams (pieces) that they were cut into.
//
// A slot holds the sealed bytes of one group while its pieces come in, in whatever order. There are
// few slots: groups come one after the other, so a slot that is long open has lost a piece; the
// oldest is given to whoever needs one.

import type { Memory } from '../native/memory.ts'
import type { OverlaySession } from './session.ts'
import { groupBytesMax, piecesMax } from './wire.ts'

const slotsCount = 32

/** A group whose pieces are coming in. */
export class GroupSlot {
  readonly at: number
  session: OverlaySession | undefined
  counter = 0
  count = 0
  stride = 0
  /** Sealed bytes; known when the last piece is here. */
  length = 0
  /** A bit for each piece that is here. */
  got = 0
  /** Which was opened first: the order of age. */
  age = 0

  constructor(at: number) {
    this.at = at
  }

  get isWhole(): boolean {
    return this.got === (1 << this.count) - 1
  }
}

/** What a piece says of itself. */
export interface DatagramPiece {
  readonly session: OverlaySession
  readonly counter: number
  readonly index: number
  readonly count: number
  readonly stride: number
  /** Where its sealed bytes are, and how many. */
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
      // Room in front, for the nonce and header of what opens it.
      () => new GroupSlot(memory.take(groupBytesMax)),
    )
    this.#free = [...this.#slots]
  }

  /**
   * Takes a piece; returns the slot when its group is whole, then the caller's until release().
   * undefined: not yet, or the piece contradicts itself and is dropped.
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

  /** Gives a slot back that add() has returned. */
  release(slot: GroupSlot): void {
    slot.session = undefined
    this.#free.push(slot)
  }

  /** Forgets the groups of a session that ends. */
  forget(session: OverlaySession): void {
    for (const slot of this.#open.filter((one) => one.session === session)) this.#drop(slot)
  }

  #find(piece: DatagramPiece): GroupSlot | undefined {
    // The newest is nearly always the one.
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
