// Joins two connections into one. A slow reader slows down the writer, because nothing is buffered
// outside the two streams.

import type { Duplex } from 'node:stream'

export interface JoinedSocket {
  readonly socket: Duplex
  /** The bytes that have already been read from the socket. */
  readonly head?: Uint8Array
}

/** Forwards data and half-closes in both directions. If one socket is aborted, so is the other. */
export function joinSockets(one: JoinedSocket, other: JoinedSocket): void {
  for (const [{ socket: from, head }, { socket: to }] of [
    [one, other],
    [other, one],
  ] as const) {
    if (head !== undefined && head.length > 0) to.write(head)
    from.pipe(to)
    from.on('error', () => to.destroy())
    const closed = (): void => {
      if (!from.readableEnded || !from.writableEnded) to.destroy()
    }
    if (from.destroyed) closed()
    else from.on('close', closed)
  }
}
