// Creates sockets that Node cannot create, because they belong to another network namespace or need
// options that Node lacks. The functions return descriptors. Node can take ownership of them with
// dgram's bind({ fd }) or net's listen({ fd }).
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
const SOL_SOCKET = 1
const SO_BINDTODEVICE = 25
const SIOCOUTQ = 0x5411n
const TCP_INFO = 11
const TCP_CA_RECOVERY = 3
const TCP_THIN_LINEAR_TIMEOUTS = 16
const TCP_RTO_MAX_MS = 44

/**
 * The `level` and `optname` arguments of setsockopt(2) for each socket option that has an integer
 * value.
 */
const options = {
  reuseAddress: { level: 1, name: 2 },
  broadcast: { level: 1, name: 6 },
  reusePort: { level: 1, name: 15 },
  mark: { level: 1, name: 36 },
  transparent4: { level: 0, name: 19 },
  freeBind4: { level: 0, name: 15 },
  transparent6: { level: 41, name: 75 },
  freeBind6: { level: 41, name: 78 },
  packetInfo4: { level: 0, name: 8 },
  packetInfo6: { level: 41, name: 49 },
  onlyIp6: { level: 41, name: 26 },
} as const

export interface SocketOptions {
  /** Allows the socket to use addresses that do not belong to this host. Requires CAP_NET_ADMIN. */
  readonly isTransparent?: boolean
  /** Allows binding to an address that has not been configured yet. */
  readonly isFreeBind?: boolean
  /**
   * Allows several sockets to bind the same port. The kernel distributes incoming connections and
   * datagrams among these sockets.
   */
  readonly hasReusePort?: boolean
  /** Allows a UDP socket to share its port with other sockets that set this option (SO_REUSEADDR). */
  readonly hasReuseAddress?: boolean
  /** Allows a UDP socket to send to a broadcast address. */
  readonly canBroadcast?: boolean
  /** Makes a UDP socket report the local address of each datagram (packet-info.ts). */
  readonly hasPacketInfo?: boolean
  /** Makes an IPv6 socket accept IPv4 as well. */
  readonly hasBothVersions?: boolean
  /** Makes the socket receive only the packets that arrive on this interface. */
  readonly device?: string
  /** The firewall mark (SO_MARK) for all packets that the socket sends. Requires CAP_NET_ADMIN. */
  readonly mark?: number
}

/**
 * The number of bytes that are read from struct tcp_info, and the offsets of its fields. Times are
 * in microseconds.
 */
const infoBytes = 220
const infoAt = {
  lossState: 1,
  timeouts: 2,
  segmentBytes: 16,
  sacked: 28,
  rtt: 68,
  retransmitted: 100,
  acknowledgedBytes: 120,
  sent: 136,
  rttMin: 148,
  duplicates: 216,
} as const

/** The kernel's statistics for the lifetime of a connection (struct tcp_info). */
export interface TcpInfo {
  /** The lowest round-trip time that has been measured. */
  readonly roundTripMsMin: number
  /** The number of segments sent, including retransmissions. */
  readonly sent: number
  readonly retransmitted: number
  /**
   * The number of retransmissions that proved unnecessary (D-SACK). It is always 0 before Linux
   * 4.19.
   */
  readonly duplicates: number
}

/** The state of a connection's sending direction. Selectively acknowledged data counts as delivered. */
export interface TcpProgress extends Pick<TcpInfo, 'roundTripMsMin'> {
  readonly deliveredBytes: number
  /** The data that has been written, but not delivered. */
  readonly pendingBytes: number
}

export interface TcpOptions {
  /** The kernel aborts the connection if sent data stays unacknowledged for this long. */
  readonly userTimeoutMs: number
  /** The maximum amount of unsent data that the kernel buffers. */
  readonly unsentBytesMax: number
}

/**
 * Applies the options to a socket, and enables fast retransmission of heartbeats. On failure,
 * throws an `internal` error that contains the errno.
 */
export function setTcpOptions(fd: number, options: TcpOptions): void {
  // This option stops the retransmission timeout from doubling after each loss. It applies only
  // while few packets are in flight.
  setOption(fd, { level: IPPROTO_TCP, name: TCP_THIN_LINEAR_TIMEOUTS, value: 1 })
  setUserTimeout(fd, options.userTimeoutMs)
  setOption(fd, { level: IPPROTO_TCP, name: TCP_NOTSENT_LOWAT, value: options.unsentBytesMax })
}

/** Limits the retransmission timeout to between 1 s and 120 s. Returns false before Linux 6.15. */
export function limitRetransmissionPause(fd: number, pauseMs: number): boolean {
  const value = Buffer.alloc(4)
  value.writeUInt32LE(pauseMs)
  return libc().setsockopt(fd, IPPROTO_TCP, TCP_RTO_MAX_MS, value, value.length) === 0
}

/** Changes only `TcpOptions.userTimeoutMs`. */
export function setUserTimeout(fd: number, timeoutMs: number): void {
  setOption(fd, { level: IPPROTO_TCP, name: TCP_USER_TIMEOUT, value: timeoutMs })
}

/**
 * Returns the kernel's smoothed round-trip time in milliseconds. On failure, throws an `internal`
 * error that contains the errno.
 */
export function roundTripMsOf(fd: number): number {
  return readInfo(fd).readUInt32LE(infoAt.rtt) / 1_000
}

/**
 * Returns the kernel's statistics for a TCP connection. On failure, throws an `internal` error that
 * contains the errno.
 */
export function tcpInfoOf(fd: number): TcpInfo {
  const info = readInfo(fd)
  return {
    roundTripMsMin: info.readUInt32LE(infoAt.rttMin) / 1_000,
    sent: info.readUInt32LE(infoAt.sent),
    retransmitted: info.readUInt32LE(infoAt.retransmitted),
    duplicates: info.readUInt32LE(infoAt.duplicates),
  }
}

/** Throws like `tcpInfoOf`. */
export function tcpProgressOf(fd: number): TcpProgress {
  const info = readInfo(fd)
  const sackedBytes = info.readUInt32LE(infoAt.sacked) * info.readUInt32LE(infoAt.segmentBytes)
  return {
    roundTripMsMin: info.readUInt32LE(infoAt.rttMin) / 1_000,
    deliveredBytes: Number(info.readBigUInt64LE(infoAt.acknowledgedBytes)) + sackedBytes,
    pendingBytes: unacknowledgedBytesOf(fd) - sackedBytes,
  }
}

/** Reports whether the kernel is repeating data because the peer has stopped acknowledging any. */
export function isRetransmitting(fd: number): boolean {
  return readInfo(fd).readUInt8(infoAt.timeouts) > 0
}

/** Reports whether the kernel is repairing a loss, with or without acknowledgements from the peer. */
export function isRecovering(fd: number): boolean {
  return readInfo(fd).readUInt8(infoAt.lossState) >= TCP_CA_RECOVERY
}

/**
 * Returns the number of written bytes that the peer has not acknowledged. For a socket pair, the
 * result is 0 once the peer has read everything.
 */
export function unacknowledgedBytesOf(fd: number): number {
  const count = Buffer.alloc(4)
  checked('ioctl SIOCOUTQ', libc().ioctl(fd, SIOCOUTQ, count))
  return count.readInt32LE()
}

function readInfo(fd: number): Buffer {
  const info = Buffer.alloc(infoBytes)
  const length = Buffer.alloc(4)
  length.writeUInt32LE(infoBytes)
  checked('getsockopt of TCP_INFO', libc().getsockopt(fd, IPPROTO_TCP, TCP_INFO, info, length))
  return info
}

/**
 * Opens and binds a UDP socket in the thread's current network namespace. The caller owns the
 * descriptor. On failure, closes the socket and throws an error that contains the errno
 * (EADDRINUSE, EADDRNOTAVAIL, EACCES).
 */
export function openUdpSocket(address: SocketAddress & SocketOptions): number {
  return openBound(SOCK_DGRAM, address)
}

/**
 * Opens and binds a TCP socket in the thread's current network namespace, but does not listen yet.
 * Throws like `openUdpSocket`.
 */
export function openTcpListener(address: SocketAddress & SocketOptions): number {
  return openBound(SOCK_STREAM, address)
}

/**
 * Starts listening on a socket from `openTcpListener`. Throws with EADDRINUSE if another socket
 * already listens on the port.
 */
export function listen(fd: number, backlog: number): void {
  checked(`listen with descriptor ${fd}`, libc().listen(fd, backlog))
}

/**
 * Opens and binds a socket. If the kernel rejects an option or the address, the socket is closed.
 */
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
  if (wanted.hasReuseAddress === true) set(options.reuseAddress, 1)
  if (wanted.canBroadcast === true) set(options.broadcast, 1)
  if (wanted.hasPacketInfo === true) set(options.packetInfo4, 1)
  if (wanted.hasPacketInfo === true && isIp6) set(options.packetInfo6, 1)
  if (mark !== undefined) set(options.mark, mark)
  if (wanted.device === undefined) return
  const name = Buffer.from(`${wanted.device}\0`)
  const what = `bind to interface ${wanted.device}`
  checked(what, libc().setsockopt(fd, SOL_SOCKET, SO_BINDTODEVICE, name, name.length))
}

function bind(fd: number, address: SocketAddress): void {
  const bytes = encodeSocketAddress(address)
  checked(`bind to ${address.host} port ${address.port}`, libc().bind(fd, bytes, bytes.length))
}

/**
 * Returns the address to which a socket is bound, including the port that the kernel chose for port
 * 0.
 */
export function localAddress(fd: number): SocketAddress {
  return addressBy(libc().getsockname, fd)
}

/**
 * Returns the address of a connection's peer. Throws with ENOTCONN if the connection has closed.
 */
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
 * Takes over a connection from Node. This function destroys the Node socket and returns a duplicate
 * descriptor, which the caller must close. The caller must also handle any data that Node has
 * already read. Throws `unavailable` if the socket is closed or no descriptor is free. After that
 * error, the connection is lost.
 */
export function takeDescriptor(socket: Socket): number {
  const fd = descriptorOf(socket)
  if (fd === undefined) {
    throw new CodedError('unavailable', 'the connection ended before it was taken over')
  }
  try {
    return copyDescriptor(fd)
  } finally {
    // Node closes only its own descriptor. The connection stays open until the duplicate is closed
    // too.
    socket.destroy()
  }
}

/**
 * Returns the socket's descriptor from a private field of Node, or undefined if the socket is
 * closed.
 */
export function descriptorOf(socket: Socket): number | undefined {
  const { _handle: handle } = socket as { _handle?: { readonly fd?: unknown } | null }
  const fd = handle?.fd
  return typeof fd === 'number' && fd >= 0 ? fd : undefined
}

/** Duplicates a descriptor. The caller must close the duplicate. Throws `unavailable`. */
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
