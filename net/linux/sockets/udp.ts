// A UDP socket for bulk traffic, which sends and receives many datagrams with one system call.
//
// With generic segmentation offload (GSO), the caller passes one buffer and a segment size, and the
// kernel or network card splits the buffer into datagrams. With generic receive offload (GRO), the
// kernel merges consecutive datagrams of a flow into one buffer. A batch of 44 datagrams then costs
// little more than a single datagram. GSO needs Linux 4.18, and GRO needs Linux 5.0; see udp(7).
//
// If IPv6 is available, one socket serves both IP versions by using mapped IPv4 addresses
// (::ffff:1.2.3.4).

import { parseIp } from '../../../core/base/address.ts'
import { CodedError } from '../../../core/base/error.ts'
import { checked, closeFd, errno, hasErrno, libc } from '../../native/ffi.ts'
import type { Memory } from '../../native/memory.ts'
import { syscallBatch } from '../../native/syscall-batch.ts'
import {
  AF_INET,
  AF_INET6,
  MSG_DONTWAIT,
  SO_RCVBUFFORCE,
  SO_SNDBUFFORCE,
  SOCK_CLOEXEC,
  SOCK_DGRAM,
  SOCK_NONBLOCK,
  SOL_SOCKET,
} from '../constants.ts'
import { messageHeaderBytes, ReceiveBatch, SOL_UDP, UDP_GRO } from './receive-batch.ts'
import { encodeDualStackAddress, socketAddressBytes } from './socket-address.ts'

const SO_REUSEADDR = 2
const IPPROTO_IP = 0
const IP_MTU_DISCOVER = 10
const IPPROTO_IPV6 = 41
const IPV6_MTU_DISCOVER = 23
const IPV6_V6ONLY = 26
/**
 * Sets the "Don't Fragment" flag on every packet and ignores ICMP reports of the path MTU, because
 * the caller measures the path MTU with its own probes.
 */
const PMTUDISC_PROBE = 3
const UDP_SEGMENT = 103

/** The receive buffer absorbs bursts while the thread is busy with other work. */
const receiveBytesMax = 4 * 1024 * 1024

export interface UdpSocketOptions {
  /** The memory from which the socket allocates its buffers. */
  readonly memory: Memory
  /** The address to listen on. By default, the socket listens on all IPv4 and IPv6 addresses. */
  readonly host?: string | undefined
  readonly port: number
  /** The size of the kernel's send buffer. */
  readonly sendBytesMax: number
}

/** A non-blocking UDP socket. The owner must call `close`. */
export class UdpSocket {
  readonly fd: number
  readonly family: 4 | 6
  readonly port: number
  /**
   * True if the kernel can split one buffer into several datagrams (GSO). Otherwise the caller must
   * send the datagrams one by one.
   */
  readonly hasSegments: boolean
  /** The datagrams from the last call of `receive`. */
  readonly received: ReceiveBatch
  readonly #syscalls = syscallBatch()
  readonly #memory: Memory
  readonly #addressBytes: number
  readonly #sendAt: number
  readonly #sendHeader: number
  readonly #sendControlAt: number

  /** Throws `unavailable` if the address is in use or does not belong to this host. */
  constructor(options: UdpSocketOptions) {
    const { memory } = options
    const bound = openSocket(options)
    this.fd = bound.fd
    this.family = bound.family
    this.port = bound.port
    this.hasSegments = bound.hasSegments
    this.#memory = memory
    this.#addressBytes = bound.family === 4 ? 16 : socketAddressBytes
    this.received = new ReceiveBatch(memory)
    this.#sendAt = memory.take(messageHeaderBytes)
    this.#sendHeader = memory.locate(this.#sendAt)
    this.#sendControlAt = memory.take(24)
    // The control message (cmsghdr) asks the kernel to split the buffer into datagrams. It contains
    // its own length, SOL_UDP, UDP_SEGMENT and the size of each datagram.
    memory.setSize(this.#sendControlAt, 18)
    memory.view.setInt32(this.#sendControlAt + 8, SOL_UDP, true)
    memory.view.setInt32(this.#sendControlAt + 12, UDP_SEGMENT, true)
  }

  /**
   * Receives the pending datagrams and returns the number of buffers that were filled. The data in
   * these buffers is valid until the next call.
   */
  receive(): number {
    // An error here is an ICMP report about an earlier outgoing datagram, so it can be ignored.
    return Math.max(0, this.received.receive(this.fd))
  }

  /**
   * Sends the data in the iovecs to the socket address at `addressAt`. The data is sent as one
   * datagram, or the kernel splits it into datagrams of `pieceBytes` each (GSO). Returns 0 or the
   * errno. EAGAIN means that the caller must wait until the socket is writable. EMSGSIZE and EINVAL
   * mean that a datagram is too long for the network device.
   */
  send(options: {
    readonly addressAt: number
    readonly iovecsAt: number
    readonly iovecs: number
    readonly pieceBytes: number
  }): number {
    const memory = this.#memory
    const at = this.#sendAt
    memory.setPointer(at, options.addressAt)
    memory.view.setUint32(at + 8, this.#addressBytes, true)
    memory.setPointer(at + 16, options.iovecsAt)
    memory.setSize(at + 24, options.iovecs)
    if (options.pieceBytes === 0) memory.setSize(at + 40, 0)
    else {
      memory.setPointer(at + 32, this.#sendControlAt)
      memory.setSize(at + 40, 24)
      memory.view.setUint16(this.#sendControlAt + 16, options.pieceBytes, true)
    }
    const { sendmsg } = this.#syscalls.callees
    const sent = this.#syscalls.call(sendmsg, this.fd, this.#sendHeader, MSG_DONTWAIT)
    return sent >= 0 ? 0 : errno()
  }

  /** Like `send`, but cheaper for a single contiguous datagram. */
  sendOne(datagram: {
    readonly addressAt: number
    readonly at: number
    readonly length: number
  }): number {
    const memory = this.#memory
    const syscalls = this.#syscalls
    const from = memory.locate(datagram.at)
    const to = memory.locate(datagram.addressAt)
    const { sendto } = syscalls.callees
    syscalls.add(sendto, this.fd, from, datagram.length, MSG_DONTWAIT, to, this.#addressBytes)
    return syscalls.run() >= 0 ? 0 : errno()
  }

  close(): void {
    closeFd(this.fd)
  }
}

interface Bound {
  readonly fd: number
  readonly family: 4 | 6
  readonly port: number
  readonly hasSegments: boolean
}

function openSocket(options: UdpSocketOptions): Bound {
  const asked = options.host === undefined ? undefined : parseIp(options.host)
  if (asked?.version === 4) return openFamily(4, options)
  try {
    return openFamily(6, options)
  } catch (error) {
    // These errors mean that the kernel has no IPv6.
    if (asked !== undefined || !hasErrno(error, 'EAFNOSUPPORT', 'EADDRNOTAVAIL')) throw error
    return openFamily(4, options)
  }
}

function openFamily(family: 4 | 6, options: UdpSocketOptions): Bound {
  const host = options.host ?? (family === 4 ? '0.0.0.0' : '::')
  const where = `UDP port ${options.port} of ${host}`
  const address = encodeDualStackAddress(family, { host, port: options.port })
  if (address === undefined)
    throw new CodedError('invalid-argument', `${host} is not an IP address`)
  const calls = libc()
  const domain = family === 4 ? AF_INET : AF_INET6
  const fd = checked(
    `socket for ${where}`,
    calls.socket(domain, SOCK_DGRAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0),
  )
  try {
    if (family === 6) {
      const isAny = options.host === undefined ? 0 : 1
      checked(
        'IPV6_V6ONLY',
        setOption({ fd, level: IPPROTO_IPV6, name: IPV6_V6ONLY, value: isAny }),
      )
      setOption({ fd, level: IPPROTO_IPV6, name: IPV6_MTU_DISCOVER, value: PMTUDISC_PROBE })
    }
    setOption({ fd, level: IPPROTO_IP, name: IP_MTU_DISCOVER, value: PMTUDISC_PROBE })
    // These options raise the buffer sizes above the system's limits. They fail if the process
    // lacks the necessary privilege. The buffers then stay smaller, so a burst of packets overflows
    // them a little sooner.
    setOption({ fd, level: SOL_SOCKET, name: SO_RCVBUFFORCE, value: receiveBytesMax })
    setOption({ fd, level: SOL_SOCKET, name: SO_SNDBUFFORCE, value: options.sendBytesMax })
    setOption({ fd, level: SOL_UDP, name: UDP_GRO, value: 1 })
    const hasSegments = setOption({ fd, level: SOL_UDP, name: UDP_SEGMENT, value: 0 }) === 0
    // The sockets of link-broadcast.ts may already have the port. The option is cleared after the
    // bind, so that no later socket can share the port and take datagrams away.
    const reuse = { fd, level: SOL_SOCKET, name: SO_REUSEADDR }
    setOption({ ...reuse, value: options.port === 0 ? 0 : 1 })
    checked(`bind to ${where}`, calls.bind(fd, address, family === 4 ? 16 : socketAddressBytes))
    setOption({ ...reuse, value: 0 })
    return { fd, family, port: boundPort(fd), hasSegments }
  } catch (error) {
    closeFd(fd)
    throw error
  }
}

function setOption(option: {
  readonly fd: number
  readonly level: number
  readonly name: number
  readonly value: number
}): number {
  const bytes = Buffer.alloc(4)
  bytes.writeInt32LE(option.value)
  return libc().setsockopt(option.fd, option.level, option.name, bytes, 4)
}

function boundPort(fd: number): number {
  const address = Buffer.alloc(socketAddressBytes)
  const length = Buffer.alloc(4)
  length.writeUInt32LE(socketAddressBytes)
  checked('getsockname', libc().getsockname(fd, address, length))
  return address.readUInt16BE(2)
}
