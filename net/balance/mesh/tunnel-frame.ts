// Frames of a tunnel: what both ends send about the tunnel itself, and about each client's stream.
//
//   frame   +---------+----------+--------------------+--------------+
//           | id u32  | type u8  | length u24         | length bytes |
//           +---------+----------+--------------------+--------------+

import { asId, type TaskId } from '../../../core/base/id.ts'
import { type MeshTarget, readClient } from './mesh-target.ts'

/** Frames by their number on the wire. Only ever add at the end; an unknown one is passed over. */
export const frame = {
  /** Of the tunnel: a byte of flags, the first frame each way. */
  hello: 1,
  ping: 2,
  pong: 3,
  /** A client came: the task and its port, and who asks. */
  open: 4,
  /** The task has answered. */
  opened: 5,
  /** It has not, and nothing of the client was sent to it. */
  refused: 6,
  data: 7,
  /** No more bytes from this side. */
  end: 8,
  /** Neither side wants more: to both it is a break. */
  reset: 9,
  /** u32: so many more bytes may come. */
  credit: 10,
  /** The task is to stop: end it in good order if the client is silent. */
  drain: 11,
  /** Ended in good order, both ways. */
  close: 12,
  /** As `open`, for a client's datagrams; only to a peer whose hello has the flag. It gets no `opened`. */
  openFlow: 13,
  /** One, whole. */
  datagram: 14,
} as const

/** Of `hello`: the sender's processor has AES; it knows flows of datagrams. */
export const helloFlags = { aes: 1, flows: 2 } as const

export const frameHeaderBytes = 8

const textBytesMax = 64

/** The payload of an `open`. */
export function writeTarget({ taskId, port, client }: MeshTarget): Uint8Array {
  return Buffer.from(`${taskId} ${port} ${client.address} ${client.port}`, 'latin1')
}

/** Reads the payload of an `open`; undefined if it names no target. */
export function readTarget(payload: Uint8Array): MeshTarget | undefined {
  if (payload.length > 2 * textBytesMax) return undefined
  const [taskId, port, address, from, ...more] = Buffer.from(payload).toString('latin1').split(' ')
  const client = readClient(address ?? '', Number(from))
  if (taskId === undefined || client === undefined || more.length > 0) return undefined
  // One that no task has leads nowhere.
  return { taskId: asId<TaskId>(taskId), port: Number(port), client }
}
