// Encodes and decodes the multiplexer's frames. A frame is a piece of a message or stream, and a
// record holds one or more frames.
//
//   frame   +---------+---------+----------------+--------------+
//           | type u8 | id u32  | length u16 BE  | length bytes |
//           +---------+---------+----------------+--------------+
//             bit 7 is set if the message continues in another frame with the same ID
//
// ID 0 is for frames that belong to no request or stream. The dialer uses odd IDs for its requests
// and streams, and the other side uses even IDs. mux.ts handles the frames.

import { assert } from '../../core/base/assert.ts'
import { CodedError } from '../../core/base/error.ts'

/** The frame types, indexed by their number on the wire. New types must be added at the end. */
const frameTypes = [
  'hello', // The first frame in each direction, with versions, features and limits.
  'message', // A one-way message: [kind, body].
  'urgent', // A one-way message in a single frame, which may overtake other messages.
  'request', // A request: [kind, body, timeoutMs].
  'reply', // The body of a successful reply.
  'failure', // An error reply: { code, message, detail }.
  'cancel', // The requester no longer waits for the reply.
  'open', // Opens a stream: [kind, header].
  'data', // Carries the bytes of a stream.
  'end', // The sender has finished writing to a stream.
  'reset', // Aborts a stream in both directions: { code, message }.
  'credit', // Allows the peer to send more bytes on a stream: u32.
  'ping',
  'pong',
  'leave', // Starts a graceful close or, with { code, message }, closes immediately.
  'echo', // An urgent message, encoded as a delta from an earlier message.
  'aes', // All later records are encrypted with AES.
  'request-echo', // A short request, encoded as a delta.
  'reply-echo', // A short reply, encoded as a delta.
] as const

export type FrameType = (typeof frameTypes)[number]

export interface MuxFrame {
  readonly type: FrameType
  readonly id: number
  /** Whether more frames of this message follow. */
  readonly isPart: boolean
  /** The payload. It shares memory with the received record that contained this frame. */
  readonly payload: Uint8Array
}

/**
 * The default maximum size of a record, which is a batch of frames that are encrypted together.
 * Sending a record of this size takes 64 ms at 2 Mbit/s.
 */
export const recordTargetBytes = 16 * 1024

export const frameHeaderBytes = 7
const framePayloadBytesMax = 65_535
const partBit = 0x80
const numbers: ReadonlyMap<string, number> = new Map(
  frameTypes.map((type, number) => [type, number]),
)

/** Creates a frame that holds a complete message. */
export function makeFrame(type: FrameType, id: number, payload: Uint8Array): MuxFrame {
  return { type, id, isPart: false, payload }
}

export function encodeFrame(frame: MuxFrame): Uint8Array {
  const bytes = new Uint8Array(frameBytes(frame))
  writeFrame(frame, bytes, 0)
  return bytes
}

/** Returns the encoded size of a frame. */
export function frameBytes({ payload }: MuxFrame): number {
  return frameHeaderBytes + payload.length
}

let record = new Uint8Array(0)

/** Encodes the frames as one record, in a buffer that the next call overwrites. */
export function encodeRecord(frames: readonly MuxFrame[]): Uint8Array {
  const length = frames.reduce((sum, frame) => sum + frameBytes(frame), 0)
  if (length > record.length) record = new Uint8Array(length)
  let at = 0
  for (const frame of frames) at = writeFrame(frame, record, at)
  return record.subarray(0, length)
}

/** Writes a frame at `at` and returns the offset of its end. */
function writeFrame(frame: MuxFrame, to: Uint8Array, at: number): number {
  const { type, id, isPart, payload } = frame
  assert(payload.length <= framePayloadBytesMax, 'a payload fits into a frame')
  to[at] = (numbers.get(type) ?? 0) | (isPart ? partBit : 0)
  to[at + 1] = id >>> 24
  to[at + 2] = id >>> 16
  to[at + 3] = id >>> 8
  to[at + 4] = id
  to[at + 5] = payload.length >>> 8
  to[at + 6] = payload.length
  to.set(payload, at + frameHeaderBytes)
  return at + frameHeaderBytes + payload.length
}

/**
 * Decodes the frames of one record, and skips frame types that only a newer agent knows. Throws
 * `bad-request` if a frame is truncated.
 */
export function decodeFrames(record: Uint8Array): readonly MuxFrame[] {
  const frames: MuxFrame[] = []
  const view = new DataView(record.buffer, record.byteOffset, record.length)
  let at = 0
  while (at < record.length) {
    const isWhole = record.length - at >= frameHeaderBytes
    const end = isWhole ? at + frameHeaderBytes + view.getUint16(at + 5) : Number.POSITIVE_INFINITY
    if (end > record.length) {
      throw new CodedError('bad-request', `malformed record: a frame is truncated (at byte ${at})`)
    }
    const first = view.getUint8(at)
    const type = frameTypes[first & ~partBit]
    if (type !== undefined) {
      const payload = record.subarray(at + frameHeaderBytes, end)
      frames.push({ type, id: view.getUint32(at + 1), isPart: (first & partBit) !== 0, payload })
    }
    at = end
  }
  return frames
}
