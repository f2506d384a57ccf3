// Length-prefixed frames: values one after the other in a file or a stream of bytes.
//
//   frame   +-----------------+----------------------+
//           | length, u32 BE  | length bytes         |
//           +-----------------+----------------------+

import { assert } from '../../core/base/assert.ts'
import { CodedError } from '../../core/base/error.ts'

const headerBytes = 4

/** The payload with its length before it. */
export function encodeFrame(payload: Uint8Array): Uint8Array {
  const frame = new Uint8Array(headerBytes + payload.length)
  new DataView(frame.buffer).setUint32(0, payload.length)
  frame.set(payload, headerBytes)
  return frame
}

/** Many frames in one piece of memory. */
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

  /** A copy of what was added since the last time. */
  take(): Uint8Array {
    const taken = new Uint8Array(this.#bytes.subarray(0, this.#sizeBytes))
    this.#sizeBytes = 0
    return taken
  }
}

/** Cuts a stream of bytes into the payloads of its frames. */
export interface FrameParser {
  /**
   * The payloads that these bytes complete. They may be views of `bytes`: use them, or copy them,
   * before that buffer is written again. Throws too-large for a length over the bound, and then
   * for ever: nobody knows where the next frame begins, and the stream must be closed.
   */
  readonly push: (bytes: Uint8Array) => Uint8Array[]
  /** Bytes of a frame that is not complete. */
  readonly heldBytes: () => number
}

/** A parser for frames of at most `bytesMax`. It holds at most twice what has really arrived. */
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

/** A buffer for `needed` of `total` bytes: it doubles, so that an announced length costs nothing. */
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
