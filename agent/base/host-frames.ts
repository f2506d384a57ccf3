// The protocol of `agent node exec` between the command and the node. Managers only pass it on. Each
// frame has a 16-bit length, one byte for its type, and a payload:
//
//   to the node     start (JSON, first), input (empty at its end), size (16-bit rows and columns)
//   from the node   output, errors, exit (one byte, last)
//
// If the client ends the connection, the node hangs up on the command.

import { FrameReader, withLength } from '../../net/base/length-prefix.ts'

const types = ['start', 'input', 'size', 'output', 'errors', 'exit'] as const

export type HostFrameType = (typeof types)[number]

export interface HostStart {
  /** Without words, the node starts a shell. */
  readonly command: readonly string[]
  readonly terminal?: { readonly name: string; readonly rows: number; readonly columns: number }
}

/** The start must fit into one frame. */
export const hostFrameBytesMax = 60_000

/** Longer payloads become several frames. */
export function encodeHostFrames(type: HostFrameType, payload: Uint8Array): Buffer {
  const frames: Buffer[] = []
  for (let at = 0; at === 0 || at < payload.length; at += hostFrameBytesMax) {
    const piece = payload.subarray(at, at + hostFrameBytesMax)
    frames.push(withLength(Buffer.concat([Buffer.of(types.indexOf(type)), piece])))
  }
  return Buffer.concat(frames)
}

/** The type of a frame that only a later version knows is undefined. */
export async function* readHostFrames(
  source: AsyncIterable<Uint8Array>,
): AsyncGenerator<{ readonly type: HostFrameType | undefined; readonly payload: Buffer }> {
  const frames = new FrameReader()
  for await (const chunk of source) {
    frames.push(chunk)
    for (let frame = frames.next(); frame !== undefined; frame = frames.next())
      yield { type: types[frame[0] ?? -1], payload: frame.subarray(1) }
  }
}
