// Sockets that Node cannot make: born in another network namespace, or with options it does not
// know. What is made here is a descriptor; Node takes it over (dgram's bind({ fd }), net's
// listen({ fd })), and closes it then.
//
//   const fd = inNamespace(there, () => openUdpSocket({ host: '127.0.0.53', port: 53 }))
//   dgram.createSocket('udp4').bind({ fd })
//
// Source: socket(7), ip(7), ipv6(7), tcp(7); linux/in.h, linux/in6.h, linux/tcp.h.

import type { Socket } from 'node:net'
import { CodedError } from '../../../core/base/error.ts'
import { checked, closeFd, libc } from '../../native/ffi.ts'
import {
  AF_INET6,
  IPPROTO_TCP,
  SOCK_CLOEXEC,
  SOCK_DGRAM,
  SOCK_NONBLOCK,
  SOCK_STREAM,
  TCP_NOTSENT_LOWAT,
  TCP_USER_TIMEOUT,
} from '../constants.ts'
import { encodeIp } from './ip-bytes.ts'
import {
  decodeSocketAddress,
  encodeSocketAddress,
  type SocketAddress,
  socketAddressBytes,
} from './socket-address.ts'

const F_DUPFD_CLOEXEC = 1030
const TCP_INFO = 11
const TCP_THIN_LINEAR_TIMEOUTS = 16

/** Level and name of an option that is a number. */
const options = {
  reuseAddress: { level: 1, name: 2 },
  reusePort: { level: 1, name: 15 },
  mark: { level: 1, name: 36 },
  transparent4: { level: 0, name: 19 },
  freeBind4: { level: 0, name: 15 },
  transparent6: { level: 41, name: 75 },
  freeBind6: { level: 41, name: 78 },
  onlyIp6: { level: 41, name: 26 },
} as const

export interface SocketOptions {
  /** May be bound to and receive for addresses that are not this host's. Needs CAP_NET_ADMIN. */
  readonly isTransparent?: boolean
  /** May be bound to an address of this host that is not there yet. */
  readonly isFreeBind?: boolean
  /** Several sockets may have the port; each gets its share of the flows. */
  readonly hasReusePort?: boolean
  /** An IPv6 socket takes IPv4 too. */
  readonly hasBothVersions?: boolean
  /** Mark of all packets it sends. Needs CAP_NET_ADMIN. */
  readonly mark?: number
}

/** Of struct tcp_info: as much as we read, and where it stands. Times are in microseconds. */
const infoBytes = 220
const infoAt = { rtt: 68, retransmitted: 100, sent: 136, rttMin: 148, duplicates: 216 } as const

/** What the kernel has measured of a connection since it began (struct tcp_info). */
export interface TcpInfo {
  /** The shortest time that a segment and its acknowledgement were under way. */
  readonly roundTripMsMin: number
  /** Segments, those among them that were sent again. */
  readonly sent: number
  readonly retransmitted: number
  /** Those of them that had arrived after all (D-SACK); 0 before Linux 4.19, which does not tell. */
  readonly duplicates: number
}

export interface TcpOptions {
  /** The kernel gives the connection up when what was sent is not acknowledged for so long. */
  readonly userTimeoutMs: number
  /** The kernel takes no more than so many bytes that it cannot send yet. */
  readonly unsentBytesMax: number
}

/**
 * Sets them, and that heartbeats are sent again soon, on a socket by its file descriptor. Throws
 * internal with the errno.
 */
export function setTcpOptions(fd: number, options: TcpOptions): void {
  // With few packets on their way, a second loss costs no more time than the first.
  setOption(fd, { level: IPPROTO_TCP, name: TCP_THIN_LINEAR_TIMEOUTS, value: 1 })
  setOption(fd, { level: IPPROTO_TCP, name: TCP_USER_TIMEOUT, value: options.userTimeoutMs })
  setOption(fd, { level: IPPROTO_TCP, name: TCP_NOTSENT_LOWAT, value: options.unsentBytesMax })
}

/**
 * How long the kernel takes a segment and its acknowledgement to be under way, smoothed, in
 * milliseconds. Throws internal with the errno.
 */
export function roundTripMsOf(fd: number): number {
  return readInfo(fd).readUInt32LE(infoAt.rtt) / 1_000
}

/** Throws internal with the errno. */
export function tcpInfoOf(fd: number): TcpInfo {
  const info = readInfo(fd)
  return {
    roundTripMsMin: info.readUInt32LE(infoAt.rttMin) / 1_000,
    sent: info.readUInt32LE(infoAt.sent),
    retransmitted: info.readUInt32LE(infoAt.retransmitted),
    duplicates: info.readUInt32LE(infoAt.duplicates),
  }
}

function readInfo(fd: number): Buffer {
  const info = Buffer.alloc(infoBytes)
  const length = Buffer.alloc(4)
  length.writeUInt32LE(infoBytes)
  checked('getsockopt of TCP_INFO', libc().getsockopt(fd, IPPROTO_TCP, TCP_INFO, info, length))
  return info
}

/**
 * A UDP socket bound in the thread's present network namespace; give the descriptor away or close
 * it. Throws with the errno (EADDRINUSE, EADDRNOTAVAIL, EACCES); nothing is left open then.
 */
export function openUdpSocket(address: SocketAddress & SocketOptions): number {
  return openBound(SOCK_DGRAM, address)
}

/**
 * A TCP socket bound in the thread's present network namespace, not listening yet: net.Server's
 * listen({ fd }) does that. Throws as openUdpSocket.
 */
export function openTcpListener(address: SocketAddress & SocketOptions): number {
  return openBound(SOCK_STREAM, address)
}

/** Listens with a socket of openTcpListener's. Throws EADDRINUSE if another does already. */
export function listen(fd: number, backlog: number): void {
  checked(`listen with descriptor ${fd}`, libc().listen(fd, backlog))
}

/** Closes the socket again if an option or the address is refused. */
function openBound(type: number, address: SocketAddress & SocketOptions): number {
  const { family } = encodeIp(address.host)
  const what = `open of a socket for ${address.host}`
  const fd = checked(what, libc().socket(family, type | SOCK_CLOEXEC | SOCK_NONBLOCK, 0))
  try {
    setOptions(fd, family === AF_INET6, address)
    if (type === SOCK_STREAM) setOption(fd, { ...options.reuseAddress, value: 1 })
    bind(fd, address)
    return fd
  } catch (error) {
    closeFd(fd)
    throw error
  }
}

function setOptions(fd: number, isIp6: boolean, wanted: SocketOptions): void {
  const { isTransparent, isFreeBind, hasReusePort, mark } = wanted
  const set = (option: { level: number; name: number }, value: number): void =>
    setOption(fd, { ...option, value })
  if (isIp6) set(options.onlyIp6, wanted.hasBothVersions === true ? 0 : 1)
  if (isTransparent === true) set(isIp6 ? options.transparent6 : options.transparent4, 1)
  if (isFreeBind === true) set(isIp6 ? options.freeBind6 : options.freeBind4, 1)
  if (hasReusePort === true) set(options.reusePort, 1)
  if (mark !== undefined) set(options.mark, mark)
}

function bind(fd: number, address: SocketAddress): void {
  const bytes = encodeSocketAddress(address)
  checked(`bind to ${address.host} port ${address.port}`, libc().bind(fd, bytes, bytes.length))
}

/** The address that a socket is bound to: the port that the kernel chose for port 0. */
export function localAddress(fd: number): SocketAddress {
  return addressBy(libc().getsockname, fd)
}

/** Who is at the other end of a connection. Throws with ENOTCONN when it has ended. */
export function remoteAddress(fd: number): SocketAddress {
  return addressBy(libc().getpeername, fd)
}

function addressBy(
  call: (fd: number, address: Buffer, length: Buffer) => number,
  fd: number,
): SocketAddress {
  const bytes = Buffer.alloc(socketAddressBytes)
  const length = Buffer.alloc(4)
  length.writeUInt32LE(bytes.length)
  checked(`address of descriptor ${fd}`, call(fd, bytes, length))
  return decodeSocketAddress(bytes)
}

/**
 * A descriptor of the socket's connection, the caller's to close; the socket itself is ended, the
 * connection goes on. Throws unavailable for a socket that is closed already, and where there is no
 * descriptor to be had: then the connection has ended too. What Node has read stays with the caller.
 */
export function takeDescriptor(socket: Socket): number {
  const fd = descriptorOf(socket)
  if (fd === undefined) {
    throw new CodedError('unavailable', 'the connection ended before it was taken over')
  }
  try {
    return copyDescriptor(fd)
  } finally {
    // Node closes its own descriptor; the connection ends with the last one.
    socket.destroy()
  }
}

/** Undefined for a socket that is closed. Node has no public field for it. */
export function descriptorOf(socket: Socket): number | undefined {
  const { _handle: handle } = socket as { _handle?: { readonly fd?: unknown } | null }
  const fd = handle?.fd
  return typeof fd === 'number' && fd >= 0 ? fd : undefined
}

/** Another descriptor of the same socket, the caller's to close. Throws unavailable. */
export function copyDescriptor(fd: number): number {
  return checked('dup of a socket', libc().fcntl(fd, F_DUPFD_CLOEXEC, 0n))
}

function setOption(fd: number, option: { level: number; name: number; value: number }): void {
  const { level, name, value } = option
  const bytes = Buffer.alloc(4)
  bytes.writeUInt32LE(value)
  const what = `setsockopt of option ${name} at level ${level} to ${value}`
  checked(what, libc().setsockopt(fd, level, name, bytes, bytes.length))
}
