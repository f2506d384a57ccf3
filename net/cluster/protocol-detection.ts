// Recognizes a second protocol on the cluster port by the first bytes of a connection. The data
// plane of the overlay networks has no TCP port of its own, so it shares the cluster port in this
// way.

import type { Socket } from 'node:net'
import { CodedError } from '../../core/base/error.ts'
import type { Timers } from '../base/clock.ts'

export interface OtherProtocol {
  /**
   * Reports whether a connection that starts with `head` uses this protocol. Returns undefined if
   * more bytes are needed.
   */
  readonly isTheirs: (head: Uint8Array) => boolean | undefined
  /** Takes ownership of the socket. `head` holds the bytes that were already read. */
  readonly take: (socket: Socket, head: Uint8Array) => void
}

/** A connection that sends nothing for this long is closed. */
const firstBytesMsMax = 10_000

/**
 * Reads the first bytes of a connection. If they belong to the other protocol on the cluster port,
 * hands the socket to that protocol and returns true. Otherwise the bytes are put back into the
 * socket. Throws `unavailable` if the connection closes or times out first.
 */
export async function isTakenByOther(
  socket: Socket,
  other: OtherProtocol,
  timers: Timers,
): Promise<boolean> {
  const head = await readHead(socket, other, timers)
  if (other.isTheirs(head) === true) {
    other.take(socket, head)
    return true
  }
  socket.unshift(head)
  return false
}

function readHead(socket: Socket, other: OtherProtocol, timers: Timers): Promise<Buffer> {
  return new Promise((resolve, reject) => {
    let head = Buffer.alloc(0)
    const stop = (): void => {
      cancel()
      socket.off('readable', read).off('close', ended).off('error', ended)
    }
    const ended = (): void => {
      stop()
      reject(new CodedError('unavailable', 'the connection was closed before it sent any data'))
    }
    const read = (): void => {
      const piece: Buffer | null = socket.read()
      if (piece === null) return
      head = Buffer.concat([head, piece])
      if (other.isTheirs(head) === undefined) return
      stop()
      resolve(head)
    }
    const cancel = timers.after(firstBytesMsMax, () => {
      socket.destroy()
      ended()
    })
    socket.on('readable', read).on('close', ended).on('error', ended)
  })
}
