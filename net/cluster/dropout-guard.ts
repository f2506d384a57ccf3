// Lets a TCP connection that carries clients survive a dropout of its link, and resume soon after it.
//
// The kernel doubles its pause after each retransmission, so after a dropout of a minute it would wait
// for most of another minute. Since Linux 4.19, no pause extends beyond the connection's user timeout.
// The guard therefore keeps that timeout a few seconds ahead of the dropout, and postpones it at every
// check. TCP_RTO_MAX_MS would be simpler, but it needs Linux 6.15.

import { CodedError } from '../../core/base/error.ts'
import { isRecovering, isRetransmitting, setUserTimeout } from '../linux/sockets/socket.ts'

/** Covers a dropout of a minute, the silence before it, and the last pause between retransmissions. */
export const dropoutMsMax = 90_000
/**
 * The distance of the user timeout, which is about the longest pause between retransmissions. If the
 * next check is later than this, the kernel may abort the connection.
 */
const aheadMs = 5_000

export class DropoutGuard {
  /** The kernel measures the user timeout from the first retransmission, which was after this time. */
  #losslessAtMs: number

  constructor(nowMs: number) {
    this.#losslessAtMs = nowMs
  }

  /** Call this every 2 s. `isSilent` means that nothing has arrived since the previous call. */
  check(fd: number, { nowMs, isSilent }: { nowMs: number; isSilent: boolean }): void {
    try {
      if (!isRecovering(fd)) this.#losslessAtMs = nowMs
      const isCutOff = isSilent && isRetransmitting(fd)
      setUserTimeout(fd, isCutOff ? Math.ceil(nowMs - this.#losslessAtMs) + aheadMs : dropoutMsMax)
    } catch (error) {
      // The socket may have just closed.
      if (!(error instanceof CodedError)) throw error
    }
  }
}
