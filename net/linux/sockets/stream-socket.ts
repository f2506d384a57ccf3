// Non-blocking TCP connections for threads that do not use Node's event loop. The sockets are tuned
// for bulk transfers with little queueing in the kernel.

import { checked, closeFd, errno, libc, systemError } from '../../native/ffi.ts'
import {
  AF_INET,
  AF_INET6,
  EINPROGRESS,
  IPPROTO_TCP,
  O_NONBLOCK,
  SO_ALIVE,
  SOCK_CLOEXEC,
  SOCK_NONBLOCK,
  SOCK_STREAM,
  SOL_SOCKET,
  TCP_NODELAY,
  TCP_NOTSENT_LOWAT,
  TCP_USER_TIMEOUT,
} from '../constants.ts'
import { encodeDualStackAddress, socketAddressBytes } from './socket-address.ts'

const SO_ERROR = 4
const TCP_CONGESTION = 13
const F_SETFL = 4

/** The kernel aborts the connection if sent data stays unacknowledged for this long. */
const userTimeoutMs = 12_000
/** The maximum amount of unsent data that the kernel buffers. */
const unsentBytesMax = 256 * 1024

/**
 * Starts connecting. The descriptor becomes writable when the attempt has finished, and
 * `connectError` then gives the result.
 */
export function dialStream(to: { readonly host: string; readonly port: number }): number {
  const family = to.host.includes(':') ? 6 : 4
  const name = encodeDualStackAddress(family, to)
  if (name === undefined) throw systemError(`connect to ${to.host}`, 22)
  const calls = libc()
  const domain = family === 4 ? AF_INET : AF_INET6
  const kind = SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC
  const fd = checked('socket', calls.socket(domain, kind, 0))
  tuneStream(fd)
  if (calls.connect(fd, name, family === 4 ? 16 : socketAddressBytes) === 0) return fd
  const number = errno()
  if (number === EINPROGRESS) return fd
  closeFd(fd)
  throw systemError(`connect to ${to.host} port ${to.port}`, number)
}

/** Returns 0 if the connection was established, and otherwise the errno of the failure. */
export function connectError(fd: number): number {
  const value = Buffer.alloc(4)
  const length = Buffer.alloc(4)
  length.writeUInt32LE(4)
  return libc().getsockopt(fd, SOL_SOCKET, SO_ERROR, value, length) === 0
    ? value.readInt32LE()
    : errno()
}

/**
 * Enables TCP_NODELAY, cubic congestion control and the detection of dead peers. Options that the
 * kernel lacks are skipped.
 */
export function tuneStream(fd: number): void {
  libc().fcntl(fd, F_SETFL, BigInt(O_NONBLOCK))
  setNumber(fd, { level: IPPROTO_TCP, name: TCP_NODELAY, value: 1 })
  setNumber(fd, { level: SOL_SOCKET, name: SO_ALIVE, value: 1 })
  setNumber(fd, { level: IPPROTO_TCP, name: TCP_USER_TIMEOUT, value: userTimeoutMs })
  setNumber(fd, { level: IPPROTO_TCP, name: TCP_NOTSENT_LOWAT, value: unsentBytesMax })
  setCongestion(fd, 'cubic')
}

/** Selects the congestion control algorithm. Does nothing if the kernel lacks that algorithm. */
export function setCongestion(fd: number, name: 'cubic' | 'bbr'): void {
  const bytes = Buffer.from(name)
  libc().setsockopt(fd, IPPROTO_TCP, TCP_CONGESTION, bytes, bytes.length)
}

function setNumber(
  fd: number,
  option: { readonly level: number; readonly name: number; readonly value: number },
): void {
  const bytes = Buffer.alloc(4)
  bytes.writeInt32LE(option.value)
  libc().setsockopt(fd, option.level, option.name, bytes, 4)
}
