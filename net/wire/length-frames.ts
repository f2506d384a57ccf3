// Encodes and parses length-prefixed frames, which delimit consecutive values in a file or a byte
// stream.
//
//   frame   +-----------------+----------------------+
//           | length, u32 BE  | length bytes         |
//           +-----------------+----------------------+

import { assert } from '../../core/base/assert.ts'
import { CodedError } from '../../core/base/error.ts'

const headerBytes = 4

/** Prepends the length prefix to a payload. */
export function encodeFrame(payload: Uint8Array): Uint8Array {
  const frame = new Uint8Array(headerBytes + payload.length)
  new DataView(frame.buffer).setUint32(0, payload.length)
  frame.set(payload, headerBytes)
  return frame
}

/** Collects many frames in one buffer. */
export class FrameWriter {
  #bytes = Buffer.alloc(0)
  #sizeBytes = 0

  get sizeBytes(): number {
    return this.#sizeBytes
  }

  add(payload: Uint8Array): void {
    const end = this.#sizeBytes + headerBytes + payload.length
    if (end > this.#bytes.length) this.#bytes = Buffer.concat([this.#bytes], 2 * end)
    this.#bytes.set(payload, this.#bytes.writeUInt32BE(payload.length, this.#sizeBytes))
    this.#sizeBytes = end
  }

  /** Returns a copy of the frames added since the last call. */
  take(): Uint8Array {
    const taken = new Uint8Array(this.#bytes.subarray(0, this.#sizeBytes))
    this.#sizeBytes = 0
    return taken
  }
}

/** Splits a byte stream into the payloads of its frames. */
export interface FrameParser {
  /**
   * Adds bytes, and returns the payloads of all frames that are now complete. The payloads can
   * share memory with `bytes`, so use or copy them before reusing that buffer. Throws `too-large`
   * if a length exceeds the limit. All later calls then throw too, and the caller must close the
   * stream.
   */
  readonly push: (bytes: Uint8Array) => Uint8Array[]
  /** Returns the number of buffered bytes of an incomplete frame. */
  readonly heldBytes: () => number
}

/**
 * Creates a parser for frames of at most `bytesMax` bytes. Its buffer is at most twice as large as
 * the data received.
 */
export function createFrameParser(bytesMax: number): FrameParser {
  assert(bytesMax > 0 && bytesMax < 2 ** 32, 'a frame bound is 1 to 2^32 - 1')
  let header = 0
  let headerCount = 0
  let body: Uint8Array | undefined
  let bodyCount = 0
  let failure: CodedError | undefined
  const push = (bytes: Uint8Array): Uint8Array[] => {
    if (failure !== undefined) throw failure
    const done: Uint8Array[] = []
    let at = 0
    for (;;) {
      while (headerCount < headerBytes && at < bytes.length) {
        header = header * 256 + (bytes[at++] ?? 0)
        headerCount++
      }
      if (headerCount < headerBytes) return done
      if (header > bytesMax) {
        failure = new CodedError(
          'too-large',
          `a frame announces ${header} bytes, at most ${bytesMax} are allowed`,
        )
        throw failure
      }
      if (body === undefined && bytes.length - at >= header) {
        done.push(bytes.subarray(at, at + header))
        at += header
      } else {
        const take = Math.min(header - bodyCount, bytes.length - at)
        body = grown(body, bodyCount, bodyCount + take, header)
        body.set(bytes.subarray(at, at + take), bodyCount)
        bodyCount += take
        at += take
        if (bodyCount < header) return done
        done.push(body.subarray(0, header))
      }
      header = 0
      headerCount = 0
      body = undefined
      bodyCount = 0
    }
  }
  return { push, heldBytes: () => headerCount + bodyCount }
}

/**
 * Returns a buffer that holds at least `needed` bytes of a frame of `total` bytes. The buffer grows
 * by doubling as data arrives, so a peer cannot cause a large allocation just by announcing a large
 * length.
 */
function grown(
  body: Uint8Array | undefined,
  used: number,
  needed: number,
  total: number,
): Uint8Array {
  if (body !== undefined && body.length >= needed) return body
  const next = new Uint8Array(Math.min(total, Math.max(needed, used * 2, 4096)))
  if (body !== undefined) next.set(body.subarray(0, used))
  return next
}
