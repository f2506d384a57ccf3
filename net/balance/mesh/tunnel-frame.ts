// The frames that both ends of a tunnel exchange. A frame concerns either the tunnel itself or one
// client's stream.
//
//   frame   +---------+----------+--------------------+--------------+
//           | id u32  | type u8  | length u24         | length bytes |
//           +---------+----------+--------------------+--------------+

import { asId, type TaskId } from '../../../core/base/id.ts'
import { type MeshTarget, readClient } from './mesh-target.ts'

/**
 * The frame types and their numbers on the wire. Add new types only at the end. Receivers ignore
 * unknown types.
 */
export const frame = {
  /** The first frame of the tunnel in each direction. Its payload is one byte of `helloFlags`. */
  hello: 1,
  ping: 2,
  pong: 3,
  /** Opens a stream for a new client. The payload names the task, its port and the client. */
  open: 4,
  /** The task has accepted the connection. */
  opened: 5,
  /** The task has not accepted the connection, and has received none of the client's data. */
  refused: 6,
  data: 7,
  /** The sender will send no more data (a half-close). */
  end: 8,
  /** Aborts the stream in both directions. */
  reset: 9,
  /** Allows the peer to send more data. The payload is the number of additional bytes, as a u32. */
  credit: 10,
  /**
   * Announces that the task is about to stop. The node that accepted the client should close the
   * stream gracefully if the client is idle.
   */
  drain: 11,
  /** Closes the stream gracefully in both directions. */
  close: 12,
  /**
   * Opens a flow for the datagrams of a UDP client. This frame is like `open`, but gets no `opened`
   * reply. It is allowed only if the peer has set `helloFlags.flows`.
   */
  openFlow: 13,
  /** Carries one complete datagram. */
  datagram: 14,
  /** Asks the peer to prefer another tunnel for new clients, because the sender has a successor. */
  retire: 15,
} as const

/**
 * The flags of a `hello` frame. `aes` means that the sender's CPU accelerates AES. `flows` means
 * that the sender can carry UDP datagrams through the tunnel.
 */
export const helloFlags = { aes: 1, flows: 2 } as const

export const frameHeaderBytes = 8

const textBytesMax = 64

/** Encodes the payload of an `open` frame. */
export function writeTarget({ taskId, port, client }: MeshTarget): Uint8Array {
  return Buffer.from(`${taskId} ${port} ${client.address} ${client.port}`, 'latin1')
}

/** Decodes the payload of an `open` frame. Returns undefined if the payload is malformed. */
export function readTarget(payload: Uint8Array): MeshTarget | undefined {
  if (payload.length > 2 * textBytesMax) return undefined
  const [taskId, port, address, from, ...more] = Buffer.from(payload).toString('latin1').split(' ')
  const client = readClient(address ?? '', Number(from))
  if (taskId === undefined || client === undefined || more.length > 0) return undefined
  // The task ID and port need no validation, because invalid values simply match no task.
  return { taskId: asId<TaskId>(taskId), port: Number(port), client }
}
