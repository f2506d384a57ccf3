// Tracks the open streams of one multiplexer. It limits the number of streams, and the total amount
// by which their flow-control windows can grow.

import { CodedError } from '../../core/base/error.ts'
import { type MuxFrame, recordTargetBytes } from './frames.ts'
import { encodeEnvelope, type Hello } from './messages.ts'
import { limitReached } from './mux-errors.ts'
import type { MuxSender } from './mux-sender.ts'
import { MuxStream, type StreamHost } from './mux-stream.ts'

export interface MuxStreamsOptions {
  readonly sender: MuxSender
  /** Whether this side dialed the connection. The dialer's streams have odd IDs. */
  readonly isDialer: boolean
  /** The initial receive window of each stream. */
  readonly windowBytes: number
  /** Returns the limits that the peer has announced. */
  readonly peersLimits: () => Pick<Hello, 'streamsMax' | 'streamWindowBytes'>
  readonly takeId: () => number
  /** Called when a stream has closed. */
  readonly onClosed: () => void
}

/**
 * The maximum number of bytes by which the flow-control windows of all streams can grow in total.
 * With this limit, a single stream can reach 80 MB/s at a round-trip time of 100 ms.
 */
const growthBytesMax = 8 * 1024 * 1024

export class MuxStreams {
  readonly #options: MuxStreamsOptions
  readonly #byId = new Map<number, MuxStream>()
  readonly #host: StreamHost
  #ownCount = 0
  /** The number of bytes by which the flow-control windows of all streams have grown so far. */
  #growthBytes = 0

  constructor(options: MuxStreamsOptions) {
    this.#options = options
    const { sender } = options
    this.#host = {
      wake: (stream) => {
        if (stream.hasFrame) sender.addStream(stream)
      },
      credit: (stream) => sender.addCredit(stream),
      control: ({ type, id, payload }: MuxFrame) => sender.push(type, id, payload),
      widen: (bytes) => {
        if (this.#growthBytes + bytes > growthBytesMax) return false
        this.#growthBytes += bytes
        return true
      },
      forget: (stream) => this.#forget(stream),
    }
  }

  get size(): number {
    return this.#byId.size
  }

  /** The number of open streams that the peer has opened. */
  get peersCount(): number {
    return this.#byId.size - this.#ownCount
  }

  get(id: number): MuxStream | undefined {
    return this.#byId.get(id)
  }

  /**
   * Opens a stream. Throws `resource-exhausted` if too many are open, or `too-large` if the header is
   * too big.
   */
  open(kind: string, header: unknown): MuxStream {
    const { sender, peersLimits, takeId } = this.#options
    if (this.#ownCount >= peersLimits().streamsMax) throw limitReached('streams', this.#ownCount)
    const payload = encodeEnvelope(kind, header)
    if (payload.length > recordTargetBytes / 4) {
      throw new CodedError('too-large', `the header of stream ${kind} has ${payload.length} bytes`)
    }
    const id = takeId()
    const stream = this.add(id, kind, header)
    this.#ownCount++
    sender.push('open', id, payload)
    return stream
  }

  add(id: number, kind: string, header: unknown): MuxStream {
    const { windowBytes, peersLimits } = this.#options
    const creditBytes = peersLimits().streamWindowBytes
    const stream = new MuxStream({ id, kind, header, windowBytes, creditBytes, host: this.#host })
    this.#byId.set(id, stream)
    return stream
  }

  get hasLasting(): boolean {
    return [...this.#byId.values()].some(({ isLasting }) => isLasting)
  }

  /** Resets the streams that are not lasting. */
  resetTransient(error: CodedError): void {
    for (const stream of [...this.#byId.values()]) if (!stream.isLasting) stream.reset(error)
  }

  /** Fails all streams after the connection has closed. */
  close(error: CodedError): void {
    for (const stream of [...this.#byId.values()]) stream.fail(error)
  }

  #forget(stream: MuxStream): void {
    if (!this.#byId.delete(stream.id)) return
    const { sender, windowBytes, isDialer, onClosed } = this.#options
    sender.removeStream(stream)
    this.#growthBytes -= stream.windowBytes - windowBytes
    if ((stream.id % 2 === 1) === isDialer) this.#ownCount--
    onClosed()
  }
}
