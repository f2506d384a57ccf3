// The memory of heads and trailers whose answer has not begun: each connection of HTTP/2 may have a hundred. All share
// one budget. Who has used that up must not keep others out, so each connection has a little of its own besides. Pure.

import type { Fields } from './message.ts'

const sharedBytesMax = 64 * 1024 * 1024
const ownBytesMax = 16 * 1024
/** What a text takes besides its characters. */
const textBytes = 24

/** Of a thread; with `shared`, of one of its connections. */
export class HeadBudget {
  readonly #shared: HeadBudget | undefined
  #bytes = 0

  constructor(shared?: HeadBudget) {
    this.#shared = shared
  }

  /** Counts them in any case, until they are given back; false if they are too many. */
  take(bytes: number): boolean {
    this.#bytes += bytes
    if (this.#shared === undefined) return this.#bytes <= sharedBytesMax
    return this.#shared.take(bytes) || this.#bytes <= ownBytesMax
  }

  giveBack(bytes: number): void {
    this.#bytes -= bytes
    this.#shared?.giveBack(bytes)
  }
}

export function sizeOf(fields: Fields): number {
  let size = fields.length * textBytes
  for (const text of fields) size += text.length
  return size
}
