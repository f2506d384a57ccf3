// Sends length-prefixed requests on a stream, and matches the responses by their IDs. The packets
// have the layout of SFTP, which the protocol between nodes also uses:
//
//   | length, u32 BE | type, u8 | request ID, u32 BE | body |

import type { Duplex } from 'node:stream'
import { CodedError, reasonOf } from '../../../core/base/error.ts'
import { createFrameParser } from '../../../net/wire/length-frames.ts'
import type { Clock } from '../../base/clock.ts'
import { silenceMsMax } from './store-files.ts'

export interface Packet {
  readonly type: number
  readonly id: number
  readonly body: Buffer
}

const headerBytes = 5
const chunkBytes = 256 * 1024

export class RequestChannel {
  readonly #stream: Duplex
  readonly #clock: Pick<Clock, 'after'>
  readonly #pending = new Map<number, PromiseWithResolvers<Packet>>()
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

  /** Rejects with `unavailable` or `timeout`, or with the stream's error, if the stream fails. */
  async request(type: number, parts: readonly Uint8Array[]): Promise<Packet> {
    if (this.#failure !== undefined) throw this.#failure
    const id = this.#nextId++
    const response = Promise.withResolvers<Packet>()
    this.#pending.set(id, response)
    this.#restartTimer()
    // A large request is sent in chunks, so that progress on a slow link restarts the timer.
    const packet = encodePacket(type, id, parts)
    for (let at = 0; at < packet.length; at += chunkBytes) {
      this.#stream.write(packet.subarray(at, at + chunkBytes), () => this.#restartTimer())
    }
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

  async #receive(bytesMax: number): Promise<void> {
    const parse = createPacketParser(bytesMax)
    for await (const bytes of this.#stream) {
      for (const packet of parse(bytes)) {
        const response = this.#pending.get(packet.id)
        if (response === undefined) throw new Error('it sent an unexpected response')
        this.#pending.delete(packet.id)
        response.resolve(packet)
      }
      this.#restartTimer()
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

export function encodePacket(type: number, id: number, parts: readonly Uint8Array[]): Buffer {
  const packet = Buffer.concat([Buffer.alloc(4 + headerBytes), ...parts])
  packet.writeUInt32BE(id, packet.writeUInt8(type, packet.writeUInt32BE(packet.length - 4)))
  return packet
}

/** Returns a function that takes bytes of the stream and returns the packets that they complete. */
export function createPacketParser(bytesMax: number): (bytes: Uint8Array) => readonly Packet[] {
  const parser = createFrameParser(bytesMax)
  return (bytes) =>
    parser.push(bytes).map(({ buffer, byteOffset, length }) => {
      if (length < headerBytes) throw new CodedError('bad-request', 'a packet is truncated')
      const frame = Buffer.from(buffer, byteOffset, length)
      return {
        type: frame.readUInt8(),
        id: frame.readUInt32BE(1),
        body: frame.subarray(headerBytes),
      }
    })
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
