// UDP in bulk: many datagrams in one system call, and batches of equal ones in one buffer.
//
// GSO: a buffer and the size of a piece go down, the kernel (or the card) cuts it into datagrams.
// GRO: datagrams of one flow that follow each other come up as one buffer and the size of a piece.
// A batch of 44 pieces so costs little more than one datagram. (Linux 4.18 and 5.0; udp(7).)
//
// One socket serves both families where IPv6 exists: IPv4 addresses are mapped (::ffff:1.2.3.4).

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

const IPPROTO_IP = 0
const IP_MTU_DISCOVER = 10
const IPPROTO_IPV6 = 41
const IPV6_MTU_DISCOVER = 23
const IPV6_V6ONLY = 26
/** DF on every packet, and never mind what ICMP says of the path: who sends probes it himself. */
const PMTUDISC_PROBE = 3
const UDP_SEGMENT = 103

/** Room for bursts while the thread is at other work. */
const receiveBytesMax = 4 * 1024 * 1024

export interface UdpSocketOptions {
  /** Where its buffers are taken from. */
  readonly memory: Memory
  /** One address to listen on; all of both families without. */
  readonly host?: string | undefined
  readonly port: number
  /** What may wait in the kernel to be sent. */
  readonly sendBytesMax: number
}

/** A socket without waiting. close() it. */
export class UdpSocket {
  readonly fd: number
  readonly family: 4 | 6
  readonly port: number
  /** Whether the kernel cuts batches; after a refusal the caller sends pieces one by one. */
  readonly hasSegments: boolean
  /** What `receive` has taken. */
  readonly received: ReceiveBatch
  readonly #syscalls = syscallBatch()
  readonly #memory: Memory
  readonly #addressBytes: number
  readonly #sendAt: number
  readonly #sendHeader: number
  readonly #sendControlAt: number

  /** Throws unavailable if the address is taken or is not ours. */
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
    // The control message of a batch: its length, SOL_UDP, UDP_SEGMENT, and the size of a piece.
    memory.setSize(this.#sendControlAt, 18)
    memory.view.setInt32(this.#sendControlAt + 8, SOL_UDP, true)
    memory.view.setInt32(this.#sendControlAt + 12, UDP_SEGMENT, true)
  }

  /** Takes what has come; returns how many buffers. They stand until the next call. */
  receive(): number {
    // An error here is one that an earlier datagram has met on its way (ICMP): nothing is lost.
    return Math.max(0, this.received.receive(this.fd))
  }

  /**
   * Sends what the iovecs name to the socket address at `addressAt`: one datagram, or a batch of
   * pieces of `pieceBytes`. Returns 0, or the errno: EAGAIN (the queue is full: wait until it can be
   * written), EMSGSIZE and EINVAL (a piece is too long for the device), anything else.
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

  /** The same for one datagram that lies in one place, with less to tell the kernel. */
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
    // A kernel without IPv6.
    if (asked !== undefined || !hasErrno(error, 'EAFNOSUPPORT', 'EADDRNOTAVAIL')) throw error
    return openFamily(4, options)
  }
}

function openFamily(family: 4 | 6, options: UdpSocketOptions): Bound {
  const host = options.host ?? (family === 4 ? '0.0.0.0' : '::')
  const where = `UDP port ${options.port} of ${host}`
  const address = encodeDualStackAddress(family, { host, port: options.port })
  if (address === undefined) throw new CodedError('invalid-argument', `${host} is no IP address`)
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
    // Beyond the system's limits where we may; if not, bursts are lost a little earlier.
    setOption({ fd, level: SOL_SOCKET, name: SO_RCVBUFFORCE, value: receiveBytesMax })
    setOption({ fd, level: SOL_SOCKET, name: SO_SNDBUFFORCE, value: options.sendBytesMax })
    setOption({ fd, level: SOL_UDP, name: UDP_GRO, value: 1 })
    const hasSegments = setOption({ fd, level: SOL_UDP, name: UDP_SEGMENT, value: 0 }) === 0
    checked(`bind to ${where}`, calls.bind(fd, address, family === 4 ? 16 : socketAddressBytes))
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
