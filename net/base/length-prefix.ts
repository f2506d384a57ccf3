// Messages in a byte stream, each preceded by its length as a big-endian 16-bit number. DNS over TCP uses this framing
// (RFC 1035, section 4.2.2), and so do the datagrams that cross the multiplexer.

const headBytes = 2

/** Returns a copy of the message with its length in front. The message must be shorter than 64 KiB. */
export function withLength(message: Uint8Array): Buffer {
  const framed = Buffer.allocUnsafe(headBytes + message.length)
  framed.writeUInt16BE(message.length)
  framed.set(message, headBytes)
  return framed
}

/** Splits a byte stream into messages, regardless of how the stream is divided into chunks. */
export class FrameReader {
  /** The unread bytes lie between `#from` and `#to`. Messages that `next` has returned are never overwritten. */
  #bytes = Buffer.alloc(0)
  #from = 0
  #to = 0

  push(data: Uint8Array): void {
    const held = this.#bytes.subarray(this.#from, this.#to)
    if (this.#to + data.length > this.#bytes.length) {
      // The new buffer has twice the needed size. Otherwise a message that arrives byte by byte
      // would be copied again for every byte.
      this.#bytes = Buffer.alloc(2 * (held.length + data.length))
      this.#bytes.set(held)
      this.#from = 0
      this.#to = held.length
    }
    this.#bytes.set(data, this.#to)
    this.#to += data.length
  }

  /** Returns the next message, or undefined if it has not arrived completely. */
  next(): Buffer | undefined {
    if (this.#to - this.#from < headBytes) return undefined
    const start = this.#from + headBytes
    const end = start + this.#bytes.readUInt16BE(this.#from)
    if (end > this.#to) return undefined
    this.#from = end
    return this.#bytes.subarray(start, end)
  }
}
