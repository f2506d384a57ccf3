// Reads exact numbers of bytes from a stream, so that a large packet need not be collected in memory.

import { CodedError } from '../../../core/base/error.ts'
import { noteBuffer } from '../../../net/native/gc-pressure.ts'

export class StreamReader {
  readonly #next: () => Promise<Uint8Array | undefined>
  #rest: Uint8Array = new Uint8Array(0)

  /** `next` returns the next chunk, or undefined at the end of the stream. */
  constructor(next: () => Promise<Uint8Array | undefined>) {
    this.#next = next
  }

  /** Waits for a byte or for the end of the stream. */
  async hasMore(): Promise<boolean> {
    while (this.#rest.length === 0) {
      const chunk = await this.#next()
      if (chunk === undefined) return false
      noteBuffer(chunk.length)
      this.#rest = chunk
    }
    return true
  }

  /** Passes the next `sizeBytes` bytes to `consume` as they arrive. Throws `unavailable`. */
  async forward(
    sizeBytes: number,
    consume: (piece: Uint8Array, offset: number) => Promise<void> | void,
  ): Promise<void> {
    for (let at = 0; at < sizeBytes; ) {
      if (!(await this.hasMore())) {
        throw new CodedError(
          'unavailable',
          'the connection to the target was closed during a packet',
        )
      }
      const piece = this.#take(Math.min(sizeBytes - at, this.#rest.length))
      await consume(piece, at)
      at += piece.length
    }
  }

  async read(sizeBytes: number): Promise<Buffer> {
    if (sizeBytes <= this.#rest.length) return this.#take(sizeBytes)
    noteBuffer(sizeBytes)
    // The pages of a large buffer take no memory until their data has arrived.
    const bytes = Buffer.allocUnsafe(sizeBytes)
    await this.forward(sizeBytes, (piece, at) => bytes.set(piece, at))
    return bytes
  }

  #take(sizeBytes: number): Buffer {
    const { buffer, byteOffset } = this.#rest
    this.#rest = this.#rest.subarray(sizeBytes)
    return Buffer.from(buffer, byteOffset, sizeBytes)
  }
}
