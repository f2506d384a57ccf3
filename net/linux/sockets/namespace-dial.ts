// Opens a TCP connection from inside another network namespace, and hands it to Node.

import type { Socket } from 'node:net'
import { CodedError } from '../../../core/base/error.ts'
import type { Timers } from '../../base/clock.ts'
import { closeFd, hasErrno, systemError } from '../../native/ffi.ts'
import { inNamespace } from '../namespace.ts'
import { remoteAddress, setUserTimeout } from './socket.ts'
import type { SocketAddress } from './socket-address.ts'
import { connectError, dialStream } from './stream-socket.ts'
import { openSocket } from './tcp-socket.ts'

const connectMsMax = 10_000
const checkMs = 20

/**
 * Connects to an address of the namespace, and returns a socket that allows half-closing. Throws
 * `timeout`, or an error with the errno.
 */
export async function dialInNamespace(
  namespace: number,
  to: SocketAddress,
  timers: Timers,
): Promise<Socket> {
  const fd = inNamespace(namespace, () => dialStream(to))
  try {
    // Node cannot wait for a descriptor to connect. A local handshake normally ends within the system
    // call, and takes longer only while the server's backlog is full.
    for (let waitedMs = 0; !isConnected(fd); waitedMs += checkMs) {
      if (waitedMs >= connectMsMax) {
        throw new CodedError(
          'timeout',
          `no connection was accepted within ${connectMsMax / 1_000} s`,
        )
      }
      await new Promise<void>((resolve) => timers.after(checkMs, resolve))
    }
    // With a timeout, the kernel would abort the connection when the server pauses its reading.
    setUserTimeout(fd, 0)
    return openSocket({ fd, allowHalfOpen: true })
  } catch (error) {
    closeFd(fd)
    throw error
  }
}

function isConnected(fd: number): boolean {
  const failure = connectError(fd)
  if (failure !== 0) throw systemError('connect', failure)
  try {
    remoteAddress(fd)
    return true
  } catch (error) {
    if (hasErrno(error, 'ENOTCONN')) return false
    throw error
  }
}
