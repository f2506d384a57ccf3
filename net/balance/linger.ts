// Decides when the reset of one side of a connection may be passed on to the other side.
//
// A server that responds without reading the whole request, and then closes, resets the connection.
// The response precedes that reset, so a proxy must deliver the response first. Resetting a socket
// discards all data that its peer has not acknowledged.
//
//   failure --> the remaining data is forwarded --> the peer acknowledges it --> [quiet] --> reset
//                 '---------- no progress for 10 s ---------------------------------------^
//
// Data that arrives for the failed side is discarded meanwhile, because many clients read the
// response only after they have sent the whole request (RFC 9112, 9.6).

import { steadyMs } from '../linux/clock.ts'
import { unacknowledgedBytesOf } from '../linux/sockets/socket.ts'

/** The remaining data is abandoned if its receiver accepts nothing for this long. */
const stallMsMax = 10_000
/** A client that has sent nothing for this long is assumed to have stopped its upload. */
const quietMs = 100
/** The maximum time for which a client can continue its upload after the response has arrived. */
const uploadMsMax = 2_000
/** The kernel has no event for acknowledgements, so the socket is checked at this interval. */
const checkMs = 50

export interface LingerPlan {
  /** The socket that will be reset. It is undefined if acknowledgements need not be awaited. */
  readonly fd: number | undefined
  /** Reports whether all remaining data has been written. */
  readonly isFlushed: () => boolean
  /** Reports whether the peer is a client that has been sent a response and may still upload. */
  readonly mayUpload: () => boolean
}

export class Linger {
  readonly #plan: LingerPlan
  #unacknowledgedBytes = 0
  #progressAtMs = steadyMs()
  #discardedAtMs = 0
  #deliveredAtMs: number | undefined

  constructor(plan: LingerPlan) {
    this.#plan = plan
  }

  /** Records that some of the remaining data has been forwarded. */
  noteProgress(): void {
    this.#progressAtMs = steadyMs()
  }

  /** Records that the peer has sent more data for the failed side. */
  noteDiscarded(): void {
    this.#discardedAtMs = steadyMs()
  }

  /** Reports whether the reset is due. */
  isOver(): boolean {
    const { fd, isFlushed, mayUpload } = this.#plan
    const nowMs = steadyMs()
    const bytes = fd === undefined ? 0 : unacknowledgedBytesOf(fd)
    if (bytes !== this.#unacknowledgedBytes) this.#progressAtMs = nowMs
    this.#unacknowledgedBytes = bytes
    if (bytes > 0 || !isFlushed()) return nowMs - this.#progressAtMs >= stallMsMax
    this.#deliveredAtMs ??= nowMs
    if (!mayUpload() || nowMs - this.#deliveredAtMs >= uploadMsMax) return true
    return nowMs - Math.max(this.#deliveredAtMs, this.#discardedAtMs) >= quietMs
  }
}

/** A `Linger` that checks itself with a timer. It requires Node's event loop. */
export class TimedLinger extends Linger {
  readonly #onOver: () => void
  #timer: NodeJS.Timeout | undefined = setInterval(() => this.check(), checkMs).unref()

  constructor(plan: LingerPlan, onOver: () => void) {
    super(plan)
    this.#onOver = onOver
  }

  /** Calls `onOver` immediately if the reset is due. */
  check(): void {
    if (this.#timer === undefined || !this.isOver()) return
    this.close()
    this.#onOver()
  }

  /** Stops checking. Call this before the socket is closed. */
  close(): void {
    clearInterval(this.#timer)
    this.#timer = undefined
  }
}
