// Sends length-prefixed requests on a stream, and matches the responses by their IDs. The packets
// have the layout of SFTP, which the protocol between nodes also uses:
//
//   | length, u32 BE | type, u8 | request ID, u32 BE | body |

import type { Duplex } from 'node:stream'
import { CodedError, reasonOf } from '../../../core/base/error.ts'
import type { Clock } from '../../base/clock.ts'
import type { FileContents } from '../contracts.ts'
import { piecesOf } from './file-contents.ts'
import { silenceMsMax } from './store-files.ts'
import { StreamReader } from './stream-reader.ts'

export interface Packet {
  readonly type: number
  readonly id: number
  readonly body: Buffer
}

const headerBytes = 5
const nothing = new Uint8Array(0)

export class RequestChannel {
  readonly #stream: Duplex
  readonly #clock: Pick<Clock, 'after'>
  readonly #pending = new Map<number, PromiseWithResolvers<Packet>>()
  #sending = Promise.resolve()
  #nextId: number
  #failure: CodedError | undefined
  #cancelTimer: (() => void) | undefined

  constructor(
    stream: Duplex,
    options: { readonly bytesMax: number; readonly firstId: number; readonly clock: Clock },
  ) {
    this.#stream = stream
    this.#clock = options.clock
    this.#nextId = options.firstId
    this.#receive(options.bytesMax).catch((error: unknown) => this.close(error))
  }

  get isClosed(): boolean {
    return this.#failure !== undefined
  }

  /**
   * Sends a body that consists of `parts` and `contents`, which is not copied. Rejects with
   * `unavailable` or `timeout`, or with the stream's error, if the stream fails.
   */
  async request(
    type: number,
    parts: readonly Uint8Array[],
    contents: FileContents = nothing,
  ): Promise<Packet> {
    if (this.#failure !== undefined) throw this.#failure
    const id = this.#nextId++
    const response = Promise.withResolvers<Packet>()
    this.#pending.set(id, response)
    this.#restartTimer()
    this.#sending = this.#sending
      .then(() => this.#send(id, encodePacket(type, id, parts, contents)))
      .catch((error: unknown) => this.close(error))
    return await response.promise
  }

  close(cause: unknown = 'it was closed'): void {
    this.#failure ??=
      cause instanceof CodedError
        ? cause
        : new CodedError('unavailable', `the connection to the target failed: ${reasonOf(cause)}`)
    for (const { reject } of this.#pending.values()) reject(this.#failure)
    this.#pending.clear()
    this.#cancelTimer?.()
    this.#stream.destroy()
  }

  async #send(id: number, pieces: Iterable<Uint8Array>): Promise<void> {
    for (const piece of pieces) {
      // The caller of a request that has ended may have closed the file with the contents.
      if (!this.#pending.has(id)) throw new Error('it responded to an incomplete request')
      await new Promise((resolve) => this.#stream.write(piece, resolve))
      this.#restartTimer()
    }
  }

  async #receive(bytesMax: number): Promise<void> {
    const chunks = this.#stream[Symbol.asyncIterator]()
    const reader = new StreamReader(async () => {
      this.#restartTimer()
      return (await chunks.next()).value
    })
    while (await reader.hasMore()) {
      const { type, id, bodyBytes } = await readPacketHeader(reader, bytesMax)
      const body = await reader.read(bodyBytes)
      const response = this.#pending.get(id)
      if (response === undefined) throw new Error('it sent an unexpected response')
      this.#pending.delete(id)
      response.resolve({ type, id, body })
    }
    this.close()
  }

  #restartTimer(): void {
    this.#cancelTimer?.()
    if (this.#pending.size === 0) return
    this.#cancelTimer = this.#clock.after(silenceMsMax, () => {
      const text = `the target has not responded for ${silenceMsMax / 60_000} minutes`
      this.close(new CodedError('timeout', text))
    })
  }
}

/** Yields a packet in pieces. Its body consists of `parts` and `contents`. */
export function* encodePacket(
  type: number,
  id: number,
  parts: readonly Uint8Array[],
  contents: FileContents,
): Generator<Uint8Array, void> {
  const head = Buffer.concat([Buffer.alloc(4 + headerBytes), ...parts])
  const length = head.length - 4 + contents.length
  head.writeUInt32BE(id, head.writeUInt8(type, head.writeUInt32BE(length)))
  yield head
  yield* piecesOf(contents)
}

/** Reads a packet up to its body. Throws `too-large` or `bad-request`. */
export async function readPacketHeader(
  reader: StreamReader,
  bytesMax: number,
): Promise<Omit<Packet, 'body'> & { readonly bodyBytes: number }> {
  const header = await reader.read(4 + headerBytes)
  const length = header.readUInt32BE()
  if (length > bytesMax) {
    throw new CodedError('too-large', `a packet has ${length} bytes, but the limit is ${bytesMax}`)
  }
  if (length < headerBytes) throw new CodedError('bad-request', 'a packet is truncated')
  return { type: header.readUInt8(4), id: header.readUInt32BE(5), bodyBytes: length - headerBytes }
}

/** Encodes an SFTP string, which is a length and that many bytes. */
export function encodeString(value: string | Uint8Array): Buffer {
  const bytes = typeof value === 'string' ? Buffer.from(value) : value
  return Buffer.concat([encodeUint32(bytes.length), bytes])
}

export function encodeUint32(value: number): Buffer {
  const bytes = Buffer.alloc(4)
  bytes.writeUInt32BE(value)
  return bytes
}

/** Reads the fields of a packet's body in order. Throws `bad-request` if the body is too short. */
export class BodyReader {
  #rest: Buffer

  constructor(body: Buffer) {
    this.#rest = body
  }

  get rest(): Buffer {
    return this.#rest
  }

  bytes(count: number): Buffer {
    if (count > this.#rest.length) throw new CodedError('bad-request', 'a packet is truncated')
    const bytes = this.#rest.subarray(0, count)
    this.#rest = this.#rest.subarray(count)
    return bytes
  }

  uint32(): number {
    return this.bytes(4).readUInt32BE()
  }

  uint64(): number {
    return Number(this.bytes(8).readBigUInt64BE())
  }

  string(): Buffer {
    return this.bytes(this.uint32())
  }
}
