// Provides socket operations as raw system calls, for code that handles many busy sockets. The
// calls allocate no objects, and failures are returned as numbers. All calls share one buffer,
// whose data is valid until the next read. When only the last result of a sequence of calls
// matters, the sequence runs as one syscall batch.
//
//   TCP   accept -> peer()      dial -> dialState      read, send, splice -> end, reset
//   UDP   (receive-batch.ts)    connect                read, send, sendTo -> close
//
// Source: socket(7), ip(7), tcp(7), udp(7), splice(2).

import { errno, libc, systemError } from '../../native/ffi.ts'
import { Memory } from '../../native/memory.ts'
import { type SyscallBatch, syscallBatch } from '../../native/syscall-batch.ts'
import {
  AF_INET,
  AF_INET6,
  EINPROGRESS,
  IPPROTO_TCP,
  MSG_DONTWAIT,
  MSG_NOSIGNAL,
  SO_ALIVE,
  SOCK_STREAM,
  SOL_SOCKET,
  TCP_NODELAY,
} from '../constants.ts'
import { decodeIp, encodeIp } from './ip-bytes.ts'
import { packetInfoBytes } from './packet-info.ts'
import type { SocketAddress } from './socket-address.ts'

// SOCK_CLOEXEC | SOCK_NONBLOCK. The corresponding flags for pipes have the same values.
const flags = 0o2004000
const SO_LINGER = 13
const TCP_IDLE = 4
const IP_TRANSPARENT = 19
const IP_BIND_ADDRESS_NO_PORT = 24
const IPV6_TRANSPARENT = 75
const sendFlags = MSG_DONTWAIT | MSG_NOSIGNAL
const MSG_PEEK = 2
const SHUT_WR = 1
const SHUT_RDWR = 2
const F_SETPIPE_SZ = 1031
const SPLICE_F_MOVE_NONBLOCK = 3

/**
 * The results of accept that indicate a lack of descriptors (ENFILE, EMFILE) or memory (ENOMEM,
 * ENOBUFS). After these results, the next call would fail too. Any other error concerns a single
 * client that has disconnected.
 */
export const exhaustedResults: ReadonlySet<number> = new Set([-12, -23, -24, -105])

export const bufferBytes = 65_536
/**
 * The requested capacity of a pipe. The kernel allocates the pipe's memory only when it is needed.
 */
export const pipeBytes = 1_048_576
const ip4Bytes = 16
const noControl = new Uint8Array(0)
const ip6Bytes = 28
/** Equivalent to setKeepAlive(true, 60_000) of net.Socket. */
const keepAliveSeconds = 60

/** A descriptor or a byte count, or a negative errno on failure. */
type Result = number

export class SocketCalls {
  readonly #syscalls: SyscallBatch = syscallBatch()
  readonly #callees = this.#syscalls.callees
  readonly #memory = new Memory(bufferBytes + 1_024)
  readonly #bufferAt = this.#memory.take(bufferBytes)
  readonly #buffer = this.#memory.locate(this.#bufferAt)
  readonly #nameAt = this.#memory.take(32)
  readonly #name = this.#memory.locate(this.#nameAt)
  readonly #lengthAt = this.#memory.take(4)
  readonly #length = this.#memory.locate(this.#lengthAt)
  readonly #one: number
  readonly #linger: number
  readonly #idle: number
  readonly #pipeAt = this.#memory.take(8)
  readonly #pipe = this.#memory.locate(this.#pipeAt)
  /** A struct msghdr (receive-batch.ts), and the iovec and control messages that it refers to. */
  readonly #messageAt = this.#memory.take(56)
  readonly #iovecAt = this.#memory.take(16)
  readonly #controlAt = this.#memory.take(packetInfoBytes)

  constructor() {
    const { view } = this.#memory
    const take = (first: number, second = 0): number => {
      const at = this.#memory.take(8)
      view.setInt32(at, first, true)
      view.setInt32(at + 4, second, true)
      return this.#memory.locate(at)
    }
    this.#one = take(1)
    // SO_LINGER with a timeout of zero makes close send a reset.
    this.#linger = take(1, 0)
    this.#idle = take(keepAliveSeconds)
    this.#memory.setPointer(this.#messageAt, this.#nameAt)
    this.#memory.setPointer(this.#messageAt + 16, this.#iovecAt)
    this.#memory.setSize(this.#messageAt + 24, 1)
    this.#memory.setPointer(this.#messageAt + 32, this.#controlAt)
    this.#memory.setPointer(this.#iovecAt, this.#bufferAt)
  }

  /**
   * Returns the first `length` bytes that the last read has put into the shared buffer. They are
   * valid until the next read.
   */
  bytes(length: number): Uint8Array {
    return this.#memory.bytes.subarray(this.#bufferAt, this.#bufferAt + length)
  }

  /**
   * Enables TCP_NODELAY, and enables keepalive probes that start after one idle minute. Accepted
   * sockets inherit these options.
   */
  tuneListener(fd: number): void {
    const { setsockopt } = this.#callees
    this.#syscalls.add(setsockopt, fd, IPPROTO_TCP, TCP_NODELAY, this.#one, 4)
    this.#syscalls.add(setsockopt, fd, SOL_SOCKET, SO_ALIVE, this.#one, 4)
    this.#syscalls.add(setsockopt, fd, IPPROTO_TCP, TCP_IDLE, this.#idle, 4)
    this.#syscalls.run()
  }

  accept(listener: number): Result {
    this.#memory.view.setUint32(this.#lengthAt, ip6Bytes, true)
    return this.#call(this.#callees.accept4, listener, this.#name, this.#length, flags)
  }

  /**
   * Returns the address of the most recently accepted client. A mapped IPv4 address is returned as
   * plain IPv4.
   */
  peer(): SocketAddress {
    const { bytes, view } = this.#memory
    const at = this.#nameAt
    const port = view.getUint16(at + 2)
    if (view.getUint16(at, true) === AF_INET) return { host: dotted(bytes, at + 4), port }
    const isMapped = view.getUint32(at + 16) === 0xffff && view.getBigUint64(at + 8) === 0n
    if (isMapped) return { host: dotted(bytes, at + 20), port }
    return { host: decodeIp(Buffer.from(bytes.subarray(at + 8, at + 24))) ?? '', port }
  }

  /**
   * Starts connecting. If `from` is given, it is used as the source address, even if it does not
   * belong to this host.
   */
  dial(to: SocketAddress, from?: string): Result {
    const family = to.host.includes(':') ? AF_INET6 : AF_INET
    const { socket, setsockopt } = this.#callees
    const fd = this.#call(socket, family, SOCK_STREAM | flags, 0)
    if (fd < 0) return fd
    const bound = from === undefined ? 0 : this.#bindTo(fd, family, from)
    if (bound < 0) return this.#giveUp(fd, bound)
    this.#syscalls.add(setsockopt, fd, IPPROTO_TCP, TCP_NODELAY, this.#one, 4)
    const result = this.connect(fd, to)
    return result === 0 || result === -EINPROGRESS ? fd : this.#giveUp(fd, result)
  }

  connect(fd: number, to: SocketAddress): Result {
    const length = this.#writeName(to.host, to.port)
    return this.#call(this.#callees.connect, fd, this.#name, length)
  }

  #bindTo(fd: number, family: number, from: string): Result {
    const { setsockopt, bind } = this.#callees
    const [level, name] = family === AF_INET ? [0, IP_TRANSPARENT] : [41, IPV6_TRANSPARENT]
    // This option makes the kernel choose the source port in connect instead of in bind. The kernel
    // then knows the destination, and can reuse the same source port for different destinations.
    this.#syscalls.add(setsockopt, fd, 0, IP_BIND_ADDRESS_NO_PORT, this.#one, 4)
    const result = this.#call(setsockopt, fd, level, name, this.#one, 4)
    if (result < 0) return result
    return this.#call(bind, fd, this.#name, this.#writeName(from, 0))
  }

  #giveUp(fd: number, result: Result): Result {
    this.close(fd)
    return result
  }

  /**
   * Returns 0 if the socket is connected, -EAGAIN if it is still connecting, or another negative
   * errno on failure.
   */
  dialState(fd: number): Result {
    return this.sendRead(fd, 0)
  }

  /** Reads into the shared buffer. Returns 0 at the end of the stream. */
  read(fd: number): Result {
    return this.readTo(fd, this.#buffer, bufferBytes)
  }

  /** Reads into the shared buffer without consuming the bytes. */
  peek(fd: number): Result {
    return this.#call(this.#callees.recv, fd, this.#buffer, bufferBytes, MSG_PEEK)
  }

  /** Consumes bytes that `peek` has returned. */
  skip(fd: number, length: number): Result {
    return this.readTo(fd, this.#buffer, length)
  }

  /**
   * Reads into the caller's memory instead of the shared buffer. `at` is an address from
   * `Memory.locate`.
   */
  readTo(fd: number, at: number, length: number): Result {
    // recv is faster than read(2), which goes through the file layer first.
    return this.#call(this.#callees.recv, fd, at, length)
  }

  /** Sends bytes from the caller's memory, without copying them to the shared buffer. */
  sendFrom(fd: number, at: number, length: number): Result {
    return this.#call(this.#callees.send, fd, at, length, sendFlags)
  }

  /** Sends the first `length` bytes of the shared buffer. */
  sendRead(fd: number, length: number): Result {
    return this.#call(this.#callees.send, fd, this.#buffer, length, sendFlags)
  }

  /**
   * Copies the bytes to the shared buffer and sends them. The bytes must fit into the buffer. They
   * overwrite the data of the last read.
   */
  send(fd: number, bytes: Uint8Array): Result {
    this.#memory.bytes.set(bytes, this.#bufferAt)
    return this.sendRead(fd, bytes.length)
  }

  /**
   * Sends a datagram to an encoded socket address (socket-address.ts). `control` can select the
   * source address (packet-info.ts).
   */
  sendTo(fd: number, bytes: Uint8Array, name: Uint8Array, control: Uint8Array = noControl): Result {
    const memory = this.#memory
    memory.bytes.set(bytes, this.#bufferAt)
    memory.bytes.set(name, this.#nameAt)
    memory.bytes.set(control, this.#controlAt)
    memory.setSize(this.#iovecAt + 8, bytes.length)
    memory.setSize(this.#messageAt + 8, name.length)
    memory.setSize(this.#messageAt + 40, control.length)
    return this.#call(this.#callees.sendmsg, fd, memory.locate(this.#messageAt), sendFlags)
  }

  /** Moves bytes between a socket and a pipe, inside the kernel. */
  splice(from: number, to: number, length: number): Result {
    this.#syscalls.add(this.#callees.splice, from, 0, to, 0, length, SPLICE_F_MOVE_NONBLOCK)
    return resultOf(this.#syscalls.run())
  }

  /** Creates a pipe and returns both ends, or undefined on failure. */
  pipe(): { readonly out: number; readonly into: number } | undefined {
    if (this.#call(this.#callees.pipe2, this.#pipe, flags) < 0) return undefined
    const { view } = this.#memory
    const [out, into] = [view.getInt32(this.#pipeAt, true), view.getInt32(this.#pipeAt + 4, true)]
    // If this fails, the pipe keeps its default capacity of 64 kB, which only makes the transfers
    // smaller.
    libc().fcntl(out, F_SETPIPE_SZ, BigInt(pipeBytes))
    return { out, into }
  }

  /** Shuts down the sending direction (a half-close). */
  end(fd: number): void {
    this.#call(this.#callees.shutdown, fd, SHUT_WR)
  }

  /**
   * Shuts down both directions of one end of a socket pair. Data that has already arrived can still
   * be read.
   */
  endBoth(fd: number): void {
    this.#call(this.#callees.shutdown, fd, SHUT_RDWR)
  }

  close(fd: number): void {
    const result = this.#call(this.#callees.close, fd)
    if (result < 0) throw systemError(`close of descriptor ${fd}`, -result)
  }

  /** Closes the socket so that the peer receives a reset instead of an orderly close. */
  reset(fd: number): void {
    this.#syscalls.add(this.#callees.setsockopt, fd, SOL_SOCKET, SO_LINGER, this.#linger, 8)
    this.close(fd)
  }

  /**
   * Runs the system calls that are already queued in the syscall batch, and then the given call.
   */
  #call(callee: number, a: number, b = 0, c = 0, d = 0, e = 0): Result {
    return resultOf(this.#syscalls.call(callee, a, b, c, d, e))
  }

  /** Writes a socket address and returns its length. */
  #writeName(host: string, port: number): number {
    const { bytes, view } = this.#memory
    const at = this.#nameAt
    view.setUint16(at + 2, port)
    if (!host.includes(':')) {
      view.setUint16(at, AF_INET, true)
      writeDotted(bytes, at + 4, host)
      return ip4Bytes
    }
    const ip = encodeIp(host)
    view.setUint16(at, ip.family, true)
    view.setUint32(at + 4, 0)
    bytes.set(ip.bytes, at + 8)
    view.setUint32(at + 24, 0)
    return ip6Bytes
  }
}

function resultOf(result: number): Result {
  return result >= 0 ? result : -errno()
}

/**
 * Writes an IPv4 address in binary form. The text needs no validation, because it comes from the
 * kernel or the container engine.
 */
function writeDotted(bytes: Uint8Array, start: number, host: string): void {
  let at = start
  let byte = 0
  for (let index = 0; index < host.length; index++) {
    const code = host.charCodeAt(index)
    if (code === 0x2e) {
      bytes[at++] = byte
      byte = 0
    } else byte = byte * 10 + code - 0x30
  }
  bytes[at] = byte
}

function dotted(bytes: Uint8Array, at: number): string {
  return `${bytes[at]}.${bytes[at + 1]}.${bytes[at + 2]}.${bytes[at + 3]}`
}
