// Lets a TCP connection that carries clients survive a dropout of its link, and resume soon after it.
//
// The kernel doubles its pause after each retransmission, so after a dropout of a minute it would wait
// for most of another minute. Since Linux 6.15, a socket option limits that pause. Older kernels, from
// 4.19, only end a pause at the connection's user timeout. There the guard keeps that timeout a few
// seconds ahead, and postpones it at every check. An ICMP error late in a dropout defeats this method,
// because the kernel then restarts its timer with a pause of up to two minutes.

import { CodedError } from '../../core/base/error.ts'
import {
  isRecovering,
  isRetransmitting,
  limitRetransmissionPause,
  setUserTimeout,
} from '../linux/sockets/socket.ts'

/** The kernel's own limit on the pause between retransmissions. */
const usualPauseMsMax = 120_000
const cutOffPauseMsMax = 2_000
/** Covers a dropout of a minute, the silence before it, and the longest pause after it. */
export const dropoutMsMax = 70_000 + usualPauseMsMax
/** The distance of the user timeout. If the next check is later, the kernel may abort the connection. */
const aheadMs = 5_000

export class DropoutGuard {
  /** The kernel measures the user timeout from the first retransmission, which was after this time. */
  #losslessAtMs: number

  constructor(nowMs: number) {
    this.#losslessAtMs = nowMs
  }

  /** Call this every 2 s. */
  check(fd: number, nowMs: number): void {
    try {
      if (!isRecovering(fd)) this.#losslessAtMs = nowMs
      const isCutOff = isRetransmitting(fd)
      const isLimited = limitRetransmissionPause(fd, isCutOff ? cutOffPauseMsMax : usualPauseMsMax)
      const soonMs = Math.ceil(nowMs - this.#losslessAtMs) + aheadMs
      setUserTimeout(fd, isCutOff && !isLimited ? soonMs : dropoutMsMax)
    } catch (error) {
      // The socket may have just closed.
      if (!(error instanceof CodedError)) throw error
    }
  }
}
