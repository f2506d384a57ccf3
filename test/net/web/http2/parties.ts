// Test doubles for an HTTP/2 connection: the byte streams beneath it, and the exchange parties
// above it.

import type { AddressInfo, Server, Socket } from 'node:net'
import type {
  ByteStream,
  ByteStreamUser,
  ClientConnection,
  TaskResponseSink,
} from '../../../../net/web/connection.ts'
import { serveHttp2 } from '../../../../net/web/http2/client-connection.ts'
import type {
  Fields,
  RequestHead,
  ResponseHead,
  ResponseSink,
  Send,
} from '../../../../net/web/message.ts'
import { waitFor } from '../../../support/wait.ts'
import { type Frame, parseFrames, preface, types } from './frames.ts'

/** An in-memory byte stream whose remote side is controlled by the test. */
export class MemoryBytes implements ByteStream {
  state: 'open' | 'closed' | 'reset' = 'open'
  timeMs = 0
  /** The number of bytes that the stream accepts before it is full. */
  room = Number.POSITIVE_INFINITY
  written: Buffer[] = []
  user: ByteStreamUser | undefined
  #soon: (() => void)[] | undefined

  use(user: ByteStreamUser): void {
    this.user = user
  }

  write(bytes: Uint8Array): boolean {
    if (this.state !== 'open') throw new Error('a write after the end')
    this.written.push(Buffer.from(bytes))
    this.room -= bytes.length
    return this.room > 0
  }

  writeText(text: string): boolean {
    return this.write(Buffer.from(text, 'latin1'))
  }

  readonly pause = notExpected
  readonly resume = notExpected
  readonly end = notExpected

  close(): void {
    this.state = 'closed'
  }

  reset(): void {
    this.state = 'reset'
  }

  resetAfterDelivery(): void {
    this.reset()
  }

  soon(act: () => void): void {
    if (this.#soon === undefined) act()
    else this.#soon.push(act)
  }

  nowMs(): number {
    return this.timeMs
  }

  turn(act: () => void): void {
    const acts: (() => void)[] = []
    this.#soon = acts
    act()
    this.#soon = undefined
    for (const later of acts) later()
  }

  /**
   * Simulates one read. The bytes are overwritten afterwards, as the next read of a real socket
   * would do.
   */
  receive(...parts: Buffer[]): void {
    const bytes = Buffer.concat(parts)
    this.turn(() => {
      if (this.state === 'open') this.user?.onData(bytes)
      bytes.fill(0xee)
    })
  }

  drain(room = Number.POSITIVE_INFINITY): void {
    this.room = room
    this.turn(() => this.user?.onDrain())
  }

  frames(type: number, id?: number): Frame[] {
    const all = parseFrames(Buffer.concat(this.written))
    return all.filter((frame) => frame.type === type && (id === undefined || frame.id === id))
  }

  body(id: number): Buffer {
    return Buffer.concat(this.frames(types.data, id).map(({ payload }) => payload))
  }

  resetCode(id: number): number | undefined {
    return this.frames(types.reset, id)[0]?.payload.readUInt32BE(0)
  }

  goaway(): { lastId: number; code: number } | undefined {
    const payload = this.frames(types.goaway).at(-1)?.payload
    return payload && { lastId: payload.readUInt32BE(0), code: payload.readUInt32BE(4) }
  }
}

function notExpected(): never {
  throw new Error('HTTP/2 has windows, and never ends half of a connection')
}

/**
 * Wraps a Node socket as a byte stream for real clients and servers. Its `soon` runs actions
 * immediately.
 */
export function socketBytes(socket: Socket): ByteStream {
  let user: ByteStreamUser | undefined
  const last = (): ByteStreamUser | undefined => {
    const told = user
    user = undefined
    return told
  }
  socket.setNoDelay(true)
  socket.on('data', (bytes: Buffer) => user?.onData(bytes))
  socket.on('end', () => user?.onEnd())
  socket.on('drain', () => user?.onDrain())
  socket.on('error', () => last()?.onBreak())
  return {
    use: (next) => {
      user = next
    },
    write: (bytes) => socket.write(Buffer.from(bytes)),
    writeText: (text) => socket.write(text, 'latin1'),
    pause: notExpected,
    resume: notExpected,
    end: notExpected,
    close: () => {
      last()
      socket.end()
    },
    reset: () => {
      last()
      socket.resetAndDestroy()
    },
    resetAfterDelivery: () => {
      last()
      socket.write('', () => socket.resetAndDestroy())
    },
    soon: (act) => act(),
    nowMs: () => 0,
  }
}

/** A message sink that records all calls. */
export class Recorder implements TaskResponseSink {
  readonly heads: ResponseHead[] = []
  readonly chunks: Buffer[] = []
  size = 0
  trailers: Fields | undefined
  /** The names of the calls to `end`, `abort` and `refuse`, in order. */
  readonly endings: string[] = []
  resumes = 0
  isFull = false

  get text(): string {
    return Buffer.concat(this.chunks).toString('latin1')
  }

  head(head: ResponseHead): void {
    this.heads.push(head)
  }

  data(bytes: Uint8Array): boolean {
    this.chunks.push(Buffer.from(bytes))
    this.size += bytes.length
    return !this.isFull
  }

  end(trailers?: Fields): void {
    this.trailers = trailers
    this.endings.push('end')
  }

  resume(): void {
    this.resumes++
  }

  abort(): void {
    this.endings.push('abort')
  }

  refuse(): void {
    this.endings.push('refuse')
  }
}

export interface Exchange {
  readonly head: RequestHead
  readonly request: Recorder
  readonly response: ResponseSink
}

/** Returns a `send` function that records exchanges, so that the test can respond to them. */
export function recordingSend(): { send: Send; exchanges: Exchange[] } {
  const exchanges: Exchange[] = []
  const send: Send = (head, response) => {
    const request = new Recorder()
    exchanges.push({ head, request, response })
    return request
  }
  return { send, exchanges }
}

export interface Served {
  readonly bytes: MemoryBytes
  readonly connection: ClientConnection
  readonly exchanges: Exchange[]
  readonly exchange: (index: number) => Exchange
}

/** Starts an in-memory server and feeds it the client's first bytes. */
export function served(first = preface()): Served {
  const bytes = new MemoryBytes()
  const { send, exchanges } = recordingSend()
  const connection = serveHttp2(bytes, send)
  if (first.length > 0) bytes.receive(first)
  const exchange = (index: number): Exchange => {
    const found = exchanges[index]
    if (found === undefined) throw new Error(`no exchange ${index}`)
    return found
  }
  return { bytes, connection, exchanges, exchange }
}

export function ok(length: number, ...fields: string[]): ResponseHead {
  return { status: 200, reason: 'OK', fields, length }
}

export function listen(server: Server): Promise<number> {
  return new Promise((resolve) => {
    server.listen(0, '127.0.0.1', () => resolve((server.address() as AddressInfo).port))
  })
}

export function until<T>(what: string, ask: () => T | undefined | false): Promise<T> {
  return waitFor({ what, timeoutMs: 60_000, everyMs: 2 }, ask)
}

export const get: RequestHead = {
  method: 'GET',
  target: '/',
  authority: 'shop.example',
  fields: [],
  length: 0,
  takesTrailers: false,
  upgrade: undefined,
}
