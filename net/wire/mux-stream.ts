// One bidirectional byte stream of a multiplexer, with credit-based flow control. Credit is the
// number of bytes that the receiver is willing to buffer. The credit starts at the window size and
// is replenished as the reader consumes data. A stalled reader therefore blocks the writer, and
// memory stays bounded. If no unread data remains when new credit is granted, the window may be
// limiting the throughput, so the window is enlarged.
//
//   write -> [unsent] --credit, frames--> peer --> [received] -> read
//                ^                                      |
//                +------------- credit <----------------+
//
// Each direction is ended separately. The stream closes when both directions have ended or either
// side resets it. Data that has arrived before the peer's reset can still be read.

import { CodedError } from '../../core/base/error.ts'
import { frameHeaderBytes, type MuxFrame } from './frames.ts'
import { encodeError } from './messages.ts'

/** The multiplexer's interface to its streams. */
export interface StreamHost {
  /** Reports that the stream has data to send. */
  readonly wake: (stream: MuxStream) => void
  /**
   * Reports that the stream can accept more data and wants to grant flow-control credit to the
   * peer.
   */
  readonly credit: (stream: MuxStream) => void
  /** Sends a control frame ahead of the stream data. */
  readonly control: (frame: MuxFrame) => void
  /**
   * Asks to grow the stream's window by `bytes`, and reports whether the whole amount was granted.
   */
  readonly widen: (bytes: number) => boolean
  /** Reports that the stream has closed. */
  readonly forget: (stream: MuxStream) => void
}

/** `write` waits while at least this many bytes are unsent. */
const unsentBytesMax = 64 * 1024
/**
 * Received chunks below this size are merged, so that a separate object is not needed for each tiny
 * frame.
 */
const pieceBytes = 4 * 1024
/**
 * Chunks below this size are copied, because a view would keep a whole socket buffer of up to 64
 * KiB in memory.
 */
export const viewBytesMin = 12 * 1024
const nothing = new Uint8Array(0)

export interface StreamOptions {
  readonly id: number
  readonly kind: string
  /** The header sent by the side that opened the stream. */
  readonly header: unknown
  /** The number of bytes that this side is willing to buffer. */
  readonly windowBytes: number
  /** The number of bytes that the peer is willing to buffer. */
  readonly creditBytes: number
  readonly host: StreamHost
}

export class MuxStream {
  readonly id: number
  readonly kind: string
  readonly header: unknown
  /**
   * Set this at both ends if the stream cannot be repeated and should wait for the end of a dropout
   * (see `Mux.retire`).
   */
  isLasting = false
  readonly #host: StreamHost
  #windowBytes: number
  readonly #gone = new AbortController()
  #credit: number
  readonly #unsent: Uint8Array[] = []
  #unsentBytes = 0
  #drained: (() => void)[] = []
  #hasEnded = false
  #hasSentEnd = false
  readonly #received: Uint8Array[] = []
  /** The buffer into which small chunks are being merged, and the number of bytes used in it. */
  #tail: { buffer: Uint8Array; used: number } | undefined
  #receivedBytes = 0
  #owed = 0
  #peerEnded = false
  #reader: (() => void) | undefined
  #failure: CodedError | undefined
  #isClosed = false

  constructor(options: StreamOptions) {
    this.id = options.id
    this.kind = options.kind
    this.header = options.header
    this.#host = options.host
    this.#windowBytes = options.windowBytes
    this.#credit = options.creditBytes
  }

  /** Aborts when the stream closes. If the stream failed, the reason is its error. */
  get signal(): AbortSignal {
    return this.#gone.signal
  }

  /** The error with which the stream has failed, if any. */
  get failure(): CodedError | undefined {
    return this.#failure
  }

  /** Resolves when the stream has closed, with or without a failure. */
  async closed(): Promise<void> {
    if (this.#isClosed) return
    await new Promise((resolve) => this.signal.addEventListener('abort', resolve, { once: true }))
  }

  /**
   * Resolves when all written data and any `end` have been sent, or when the stream fails. A reset
   * discards unsent data, so await this first if the peer must receive that data.
   */
  async sent(): Promise<void> {
    while (!this.#isClosed && (this.#unsentBytes > 0 || (this.#hasEnded && !this.#hasSentEnd))) {
      await new Promise<void>((resolve) => this.#drained.push(resolve))
    }
  }

  /**
   * Sends bytes, which the caller must not modify until the promise resolves. Resolves when more
   * may be written, and rejects if the stream is reset. Calling it after `end` is a bug.
   */
  async write(bytes: Uint8Array): Promise<void> {
    if (this.#failure !== undefined) throw this.#failure
    if (this.#hasEnded) throw new CodedError('internal', `stream ${this.kind}: write after end`)
    if (bytes.length === 0) return
    this.#unsent.push(bytes)
    this.#unsentBytes += bytes.length
    this.#host.wake(this)
    if (this.#unsentBytes < unsentBytesMax) return
    await new Promise<void>((resolve) => this.#drained.push(resolve))
    if (this.#failure !== undefined) throw this.#failure
  }

  /** Ends the sending direction. Data that was already written is still sent. */
  end(): void {
    if (this.#hasEnded || this.#failure !== undefined) return
    this.#hasEnded = true
    this.#host.wake(this)
  }

  /** Aborts both directions. The peer's reads and writes fail with this error. */
  reset(
    error: CodedError = new CodedError('unavailable', `stream ${this.kind} was cancelled`),
  ): void {
    if (this.#isClosed) return
    const payload = encodeError(error)
    this.#host.control({ type: 'reset', id: this.id, isPart: false, payload })
    this.fail(error)
  }

  /**
   * Returns the next chunk, or undefined after the peer has ended the stream. Rejects if the stream
   * is reset.
   */
  async read(): Promise<Uint8Array | undefined> {
    while (this.#received.length === 0) {
      if (this.#peerEnded) return undefined
      if (this.#failure !== undefined) throw this.#failure
      await new Promise<void>((resolve) => {
        this.#reader = resolve
      })
    }
    const bytes = this.#received.length === 1 ? this.#takeLast() : this.#received.shift()
    const count = bytes?.length ?? 0
    this.#receivedBytes -= count
    this.#owed += count
    const isOpen = !this.#peerEnded && !this.#isClosed
    if (this.#owed >= this.#windowBytes / 2 && isOpen) this.#host.credit(this)
    return bytes
  }

  /** Yields all chunks until the peer ends the stream. Leaving the loop early resets the stream. */
  async *[Symbol.asyncIterator](): AsyncGenerator<Uint8Array, void, void> {
    try {
      for (let bytes = await this.read(); bytes !== undefined; bytes = await this.read())
        yield bytes
    } finally {
      if (!this.#peerEnded) this.reset()
    }
  }

  // Only the multiplexer uses the members below.

  /** Whether the stream has a frame ready to send. */
  get hasFrame(): boolean {
    if (this.#failure !== undefined || this.#hasSentEnd) return false
    return this.#unsentBytes > 0 ? this.#credit > 0 : this.#hasEnded
  }

  /** Takes the next frame, whose encoded size is at most `roomBytes`. */
  take(roomBytes: number): MuxFrame | undefined {
    if (!this.hasFrame) return undefined
    if (this.#unsentBytes === 0) {
      this.#hasSentEnd = true
      this.#wakeWriters()
      this.#closeIfDone()
      return { type: 'end', id: this.id, isPart: false, payload: nothing }
    }
    const first = this.#unsent[0] ?? nothing
    const count = Math.min(first.length, this.#credit, roomBytes - frameHeaderBytes)
    const payload = first.subarray(0, count)
    if (count === first.length) this.#unsent.shift()
    else this.#unsent[0] = first.subarray(count)
    this.#credit -= count
    this.#unsentBytes -= count
    if (this.#unsentBytes < unsentBytesMax) this.#wakeWriters()
    return { type: 'data', id: this.id, isPart: false, payload }
  }

  /**
   * Returns the flow-control credit, which is the number of additional bytes that the peer is
   * allowed to send. Doubles the receive window if the reader consumes data as fast as it arrives.
   */
  takeCredit(): number {
    const owed = this.#owed
    this.#owed = 0
    const more = this.#windowBytes
    if (this.#receivedBytes > 0 || !this.#host.widen(more)) return owed
    this.#windowBytes += more
    return owed + more
  }

  /** The current size of the receive window. */
  get windowBytes(): number {
    return this.#windowBytes
  }

  /**
   * Buffers received data. Throws `bad-request` if the peer sends more than flow control allows or
   * has already ended the stream.
   */
  receive(payload: Uint8Array): void {
    if (this.#failure !== undefined) return
    if (this.#peerEnded) throw violated(this, 'sends data after its end')
    if (payload.length === 0) return
    this.#receivedBytes += payload.length
    if (this.#receivedBytes + this.#owed > this.#windowBytes) {
      throw violated(this, `sends more than the ${this.#windowBytes} bytes of its window`)
    }
    this.#keep(payload)
    this.#wakeReader()
  }

  receiveEnd(): void {
    if (this.#peerEnded) throw violated(this, 'ends the stream twice')
    this.#peerEnded = true
    this.#wakeReader()
    this.#closeIfDone()
  }

  receiveCredit(bytes: number): void {
    this.#credit += bytes
    if (this.#credit > 2 ** 40) throw violated(this, 'gives too much credit')
    if (this.hasFrame) this.#host.wake(this)
  }

  /** Fails the stream because this side has reset it or its connection has closed. */
  fail(error: CodedError): void {
    if (this.#isClosed) return
    // The unread data is discarded together with the peer's end, so that the next read fails.
    this.#received.length = 0
    this.#tail = undefined
    this.#peerEnded = false
    this.receiveReset(error)
  }

  /** Fails the stream. The reader still gets everything that has arrived before the reset. */
  receiveReset(error: CodedError): void {
    if (this.#isClosed) return
    this.#failure = error
    this.#unsent.length = 0
    this.#unsentBytes = 0
    this.#wakeWriters()
    this.#wakeReader()
    this.#close(error)
  }

  #closeIfDone(): void {
    if (this.#hasSentEnd && this.#peerEnded) this.#close(undefined)
  }

  #close(error: CodedError | undefined): void {
    if (this.#isClosed) return
    this.#isClosed = true
    this.#host.forget(this)
    this.#gone.abort(error)
  }

  #wakeWriters(): void {
    const waiting = this.#drained
    this.#drained = []
    for (const resolve of waiting) resolve()
  }

  #wakeReader(): void {
    this.#reader?.()
    this.#reader = undefined
  }

  /**
   * Buffers a chunk. A small chunk is copied, and a large chunk is kept as a view of the original
   * bytes.
   */
  #keep(payload: Uint8Array): void {
    if (payload.length >= pieceBytes) {
      this.#tail = undefined
      this.#received.push(payload.length < viewBytesMin ? payload.slice() : payload)
      return
    }
    const tail = this.#tail
    if (tail !== undefined && tail.buffer.length - tail.used >= payload.length) {
      tail.buffer.set(payload, tail.used)
      tail.used += payload.length
      this.#received[this.#received.length - 1] = tail.buffer.subarray(0, tail.used)
      return
    }
    // A single small chunk gets a buffer of exactly its size. A larger buffer is allocated only
    // when several chunks accumulate.
    const isSeveral = tail !== undefined || this.#received.length > 0
    const buffer = new Uint8Array(isSeveral ? pieceBytes : payload.length)
    buffer.set(payload)
    this.#tail = { buffer, used: payload.length }
    this.#received.push(buffer.subarray(0, payload.length))
  }

  #takeLast(): Uint8Array | undefined {
    this.#tail = undefined
    return this.#received.shift()
  }
}

function violated(stream: MuxStream, what: string): CodedError {
  return new CodedError('bad-request', `the peer ${what} (stream ${stream.id}, ${stream.kind})`)
}
