// The connection between the agent and a traffic process. It consists of three pairs of Unix sockets:
//
//   messages      length u32 | number of descriptors u32 | MessagePack       in order, of any size
//   descriptors   sent just before the message that they belong to
//   streams       a multiplexer, for the clients that reach another node without a tunnel

import type { Socket } from 'node:net'
import { CodedError } from '../../core/base/error.ts'
import {
  openDescriptorPair,
  receiveDescriptors,
  sendDescriptors,
} from '../../net/linux/sockets/descriptor-passing.ts'
import { openSocket } from '../../net/linux/sockets/tcp-socket.ts'
import { openSocketPair } from '../../net/linux/spawn.ts'
import { closeFd, hasErrno } from '../../net/native/ffi.ts'
import { decode, encodeView } from '../../net/wire/codec.ts'
import type { Mux } from '../../net/wire/mux.ts'
import type { MuxStream } from '../../net/wire/mux-stream.ts'
import type { Clock } from '../base/clock.ts'
import { openLocalMux } from '../peers/local-mux.ts'

export type ChannelEnd = readonly [messages: number, descriptors: number, streams: number]

export interface ChannelOptions {
  /** The channel takes ownership of these descriptors. */
  readonly end: ChannelEnd
  readonly isAgent: boolean
  readonly clock: Pick<Clock, 'after' | 'soon'>
  /** Takes ownership of the descriptors. A CodedError closes the channel. */
  readonly onMessage: (message: unknown, fds: readonly number[]) => void
  /** If the promise rejects with a CodedError, the stream is reset. */
  readonly onStream: (stream: MuxStream) => Promise<void>
  /** Called once, unless `close` comes first. `error` is undefined if the other side has disconnected. */
  readonly onClose: (error: CodedError | undefined) => void
}

const headBytes = 8
const limits = { bytesMax: 256 * 1024 * 1024, depthMax: 32, itemsMax: 50_000_000 }
const congestedBytes = 1024 * 1024

/** Throws `unavailable`, and leaves nothing open in that case. */
export function openChannelEnds(): { readonly own: ChannelEnd; readonly other: ChannelEnd } {
  const opened: number[] = []
  const noted = (pair: ReturnType<typeof openSocketPair>): typeof pair => {
    opened.push(pair.own, pair.other)
    return pair
  }
  try {
    const [a, b, c] = [
      noted(openSocketPair()),
      noted(openDescriptorPair()),
      noted(openSocketPair()),
    ]
    return { own: [a.own, b.own, c.own], other: [a.other, b.other, c.other] }
  } catch (error) {
    for (const fd of opened) closeFd(fd)
    throw error
  }
}

export class Channel<Sent> {
  readonly #options: ChannelOptions
  readonly #socket: Socket
  readonly #descriptorFd: number
  readonly #mux: Mux
  #chunks: Buffer[] = []
  #receivedBytes = 0
  #neededBytes = headBytes
  #isOpen = true

  constructor(options: ChannelOptions) {
    const [messageFd, descriptorFd, streamFd] = options.end
    this.#options = options
    this.#descriptorFd = descriptorFd
    this.#socket = openSocket({ fd: messageFd })
    this.#socket.on('data', (chunk: Buffer) => this.#attempt(() => this.#receive(chunk)))
    this.#socket.on('close', () => this.#lose(undefined))
    const [socket, { isAgent, clock, onStream }] = [openSocket({ fd: streamFd }), options]
    this.#mux = openLocalMux({ input: socket, output: socket, isAgent, clock, onStream })
  }

  /** True while the other side does not read its messages. */
  get isCongested(): boolean {
    return this.#socket.writableLength > congestedBytes
  }

  get streamCount(): number {
    return this.#mux.openCount()
  }

  /** The caller keeps its descriptors. If they cannot be sent, the channel closes. */
  send(message: Sent, fds: readonly number[] = []): void {
    this.#attempt(() => {
      const body = encodeView(message)
      const frame = Buffer.allocUnsafe(headBytes + body.length)
      frame.writeUInt32BE(body.length)
      frame.writeUInt32BE(fds.length, 4)
      frame.set(body, headBytes)
      sendDescriptors(this.#descriptorFd, fds)
      this.#socket.write(frame)
    })
  }

  /** Throws `unavailable` or `resource-exhausted`. */
  openStream(kind: string, header: unknown): MuxStream {
    return this.#mux.openStream(kind, header)
  }

  close(): void {
    if (!this.#isOpen) return
    this.#isOpen = false
    this.#socket.destroy()
    this.#mux.destroy()
    closeFd(this.#descriptorFd)
  }

  #attempt(act: () => void): void {
    try {
      if (this.#isOpen) act()
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
      this.#lose(hasErrno(error, 'ECONNREFUSED', 'ENOTCONN') ? undefined : error)
    }
  }

  #lose(error: CodedError | undefined): void {
    if (!this.#isOpen) return
    this.close()
    // The sender of a message must not be interrupted by the callback.
    this.#options.clock.soon(() => this.#options.onClose(error))
  }

  #receive(chunk: Buffer): void {
    this.#chunks.push(chunk)
    this.#receivedBytes += chunk.length
    if (this.#receivedBytes < this.#neededBytes) return
    let rest = Buffer.concat(this.#chunks)
    for (;;) {
      const length = rest.length < headBytes ? 0 : rest.readUInt32BE()
      if (length > limits.bytesMax)
        throw new CodedError('bad-request', `a message has ${length} bytes`)
      this.#neededBytes = headBytes + length
      if (rest.length < this.#neededBytes || !this.#isOpen) break
      const message = decode(rest.subarray(headBytes, this.#neededBytes), limits)
      const fds = receiveDescriptors(this.#descriptorFd, rest.readUInt32BE(4))
      rest = rest.subarray(this.#neededBytes)
      this.#options.onMessage(message, fds)
    }
    this.#chunks = rest.length === 0 ? [] : [rest]
    this.#receivedBytes = rest.length
  }
}
