// Limits the memory for the heads and trailers of requests that are waiting for a response. Each
// HTTP/2 connection can have a hundred such requests. All connections share one budget. Each
// connection also has a small allowance of its own, so that one client cannot lock out the others.

import type { Fields } from './message.ts'

const sharedBytesMax = 64 * 1024 * 1024
const ownBytesMax = 16 * 1024
/** The estimated memory overhead of a string. */
const textBytes = 24

/**
 * A memory budget for request headers and trailers. It applies to one connection if `shared` is
 * given, and to the whole proxy otherwise.
 */
export class HeadBudget {
  readonly #shared: HeadBudget | undefined
  #bytes = 0

  constructor(shared?: HeadBudget) {
    this.#shared = shared
  }

  /**
   * Adds the bytes to the amount in use, and returns false if the budget is exceeded. The caller
   * must release the bytes later, even if the result is false.
   */
  take(bytes: number): boolean {
    this.#bytes += bytes
    if (this.#shared === undefined) return this.#bytes <= sharedBytesMax
    return this.#shared.take(bytes) || this.#bytes <= ownBytesMax
  }

  release(bytes: number): void {
    this.#bytes -= bytes
    this.#shared?.release(bytes)
  }
}

export function sizeOf(fields: Fields): number {
  let size = fields.length * textBytes
  for (const text of fields) size += text.length
  return size
}
