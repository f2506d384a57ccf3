// Encodes and decodes Docker's multiplexed stream format, which logs, attach and exec use when
// there is no terminal.
//
//   byte 0                               1 2 3    4 5 6 7              8...
//   stream: 1 stdout, 2 stderr, 3 system 0 0 0    length, big-endian   bytes
//
// The daemon reports its own errors on the system stream.

import { concatBytes } from '../../core/base/bytes.ts'
import { CodedError } from '../../core/base/error.ts'

export type FrameStream = 'stdout' | 'stderr' | 'system'

export interface LogFrame {
  readonly stream: FrameStream
  readonly bytes: Uint8Array
}

const headerBytes = 8
/** The maximum size of a frame. A longer frame indicates that the stream is not in this format. */
const frameBytesMax = 16 * 1024 * 1024
const streamNumbers = { stdout: 1, stderr: 2, system: 3 } as const
/** The stream names by number. Number 0 is stdin, which clients display as stdout. */
const streams: readonly FrameStream[] = ['stdout', 'stdout', 'stderr', 'system']

/** Encodes the concatenated payloads as one frame. */
export function encodeFrame(stream: FrameStream, ...payload: readonly Uint8Array[]): Buffer {
  const sizeBytes = payload.reduce((sum, { length }) => sum + length, 0)
  const header = Buffer.alloc(headerBytes)
  header[0] = streamNumbers[stream]
  header.writeUInt32BE(sizeBytes, 4)
  return Buffer.concat([header, ...payload], headerBytes + sizeBytes)
}

/** Splits a byte stream into frames, regardless of chunk boundaries. */
export class FrameDecoder {
  #pending: Uint8Array = new Uint8Array()

  /** The number of buffered bytes that belong to an incomplete frame. */
  get pendingBytes(): number {
    return this.#pending.length
  }

  /**
   * Yields the frames that this chunk completes. The frames share the chunk's memory. Throws
   * `damaged-data` for an invalid header.
   */
  *push(chunk: Uint8Array): Generator<LogFrame> {
    const bytes = this.#pending.length === 0 ? chunk : concatBytes([this.#pending, chunk])
    const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.length)
    let at = 0
    while (bytes.length - at >= headerBytes) {
      const stream = streams[view.getUint8(at)]
      const end = at + headerBytes + view.getUint32(at + 4)
      if (stream === undefined || end - at > headerBytes + frameBytesMax) {
        throw new CodedError('damaged-data', `Unrecognized input header: ${view.getUint8(at)}`)
      }
      if (end > bytes.length) break
      yield { stream, bytes: bytes.subarray(at + headerBytes, end) }
      at = end
    }
    this.#pending = bytes.subarray(at)
  }
}
