// Buffers the part of a stream's outgoing body that cannot be sent yet because of flow control or a
// full socket. It also holds the trailers.

import { ByteQueue } from '../byte-queue.ts'
import type { Fields } from '../message.ts'
import type { BodySource } from './nghttp2.ts'

export class OutgoingBody implements BodySource {
  isEnded = false
  trailers: Fields | undefined
  /** True if nghttp2 has found the body empty, and must be notified when more data arrives. */
  isDeferred = false
  readonly #queue = new ByteQueue()
  /** A caller's bytes that have not been copied. They follow the bytes in the queue. */
  #borrowed: Uint8Array | undefined

  get size(): number {
    return this.#queue.size + (this.#borrowed?.length ?? 0)
  }

  push(bytes: Uint8Array): void {
    this.#queue.push(bytes)
  }

  /**
   * Like `push`, but does not copy the bytes. The caller's buffer stays in use until `keepBorrowed`
   * has copied the bytes that are still unsent.
   */
  borrow(bytes: Uint8Array): void {
    this.#borrowed = bytes
  }

  keepBorrowed(): void {
    if (this.#borrowed !== undefined) this.#queue.push(this.#borrowed)
    this.#borrowed = undefined
  }

  read(target: Uint8Array, at: number, size: number): void {
    let done = 0
    while (done < size && this.#queue.size > 0) {
      const part = this.#queue.peek(size - done)
      target.set(part, at + done)
      this.#queue.drop(part.length)
      done += part.length
    }
    if (done === size || this.#borrowed === undefined) return
    target.set(this.#borrowed.subarray(0, size - done), at + done)
    this.#borrowed = this.#borrowed.subarray(size - done)
  }

  onDeferred(): void {
    this.isDeferred = true
  }

  clear(): void {
    this.#queue.drop(this.#queue.size)
    this.#borrowed = undefined
  }
}
