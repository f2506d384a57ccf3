// Sockets by system calls alone, for whoever moves much by many: no object is made for a call, and
// a failure is a number. All share one buffer: what was read stands there until the next read. Calls
// of which only the last one's result matters are made in one syscall batch.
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
import type { SocketAddress } from './socket-address.ts'

const flags = 0o2004000 // SOCK_CLOEXEC | SOCK_NONBLOCK, and the same for pipes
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
 * accept has failed for want of descriptors (ENFILE, EMFILE) or memory (ENOMEM, ENOBUFS): so will the
 * next. All other errors concern one client, who is gone.
 */
export const exhaustedResults: ReadonlySet<number> = new Set([-12, -23, -24, -105])

export const bufferBytes = 65_536
/** What a pipe takes where it may grow; pages are used as they are needed. */
export const pipeBytes = 1_048_576
const ip4Bytes = 16
const ip6Bytes = 28
/** As net.Socket's setKeepAlive(true, 60_000). */
const keepAliveSeconds = 60

/** A descriptor or a count; below zero: the negative errno. */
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

  constructor() {
    const { view } = this.#memory
    const take = (first: number, second = 0): number => {
      const at = this.#memory.take(8)
      view.setInt32(at, first, true)
      view.setInt32(at + 4, second, true)
      return this.#memory.locate(at)
    }
    this.#one = take(1)
    // On, with no time at all: closing resets.
    this.#linger = take(1, 0)
    this.#idle = take(keepAliveSeconds)
  }

  /** What was read last, up to so many bytes; valid until the next read. */
  bytes(length: number): Uint8Array {
    return this.#memory.bytes.subarray(this.#bufferAt, this.#bufferAt + length)
  }

  /** Those that it accepts have the same options: no delay, and a sign of life each minute. */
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

  /** Who was accepted last. Never a mapped IPv4 address. */
  peer(): SocketAddress {
    const { bytes, view } = this.#memory
    const at = this.#nameAt
    const port = view.getUint16(at + 2)
    if (view.getUint16(at, true) === AF_INET) return { host: dotted(bytes, at + 4), port }
    const isMapped = view.getUint32(at + 16) === 0xffff && view.getBigUint64(at + 8) === 0n
    if (isMapped) return { host: dotted(bytes, at + 20), port }
    return { host: decodeIp(Buffer.from(bytes.subarray(at + 8, at + 24))) ?? '', port }
  }

  /** Begins a connection, from somebody else's address if one is given. */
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
    // The port is chosen when it connects: then it need only differ for the same target.
    this.#syscalls.add(setsockopt, fd, 0, IP_BIND_ADDRESS_NO_PORT, this.#one, 4)
    const result = this.#call(setsockopt, fd, level, name, this.#one, 4)
    if (result < 0) return result
    return this.#call(bind, fd, this.#name, this.#writeName(from, 0))
  }

  #giveUp(fd: number, result: Result): Result {
    this.close(fd)
    return result
  }

  /** 0: connected; -EAGAIN: not yet; else why not. */
  dialState(fd: number): Result {
    return this.sendRead(fd, 0)
  }

  /** Into the buffer. 0: the other side has ended. */
  read(fd: number): Result {
    return this.readTo(fd, this.#buffer, bufferBytes)
  }

  /** The same, and the bytes stay to be read. */
  peek(fd: number): Result {
    return this.#call(this.#callees.recv, fd, this.#buffer, bufferBytes, MSG_PEEK)
  }

  /** Consumes bytes that `peek` has returned. */
  skip(fd: number, length: number): Result {
    return this.readTo(fd, this.#buffer, length)
  }

  /** Reads into other memory, at an address that `Memory.locate` has returned. */
  readTo(fd: number, at: number, length: number): Result {
    // Not read(2), which goes through the layer of files first.
    return this.#call(this.#callees.recv, fd, at, length)
  }

  /** Sends from other memory, without a copy. */
  sendFrom(fd: number, at: number, length: number): Result {
    return this.#call(this.#callees.send, fd, at, length, sendFlags)
  }

  /** The first bytes of the buffer. */
  sendRead(fd: number, length: number): Result {
    return this.#call(this.#callees.send, fd, this.#buffer, length, sendFlags)
  }

  /** At most as many as the buffer has room for: they replace what was read. */
  send(fd: number, bytes: Uint8Array): Result {
    this.#memory.bytes.set(bytes, this.#bufferAt)
    return this.sendRead(fd, bytes.length)
  }

  /** A datagram to a socket address (socket-address.ts). */
  sendTo(fd: number, bytes: Uint8Array, name: Uint8Array): Result {
    this.#memory.bytes.set(bytes, this.#bufferAt)
    this.#memory.bytes.set(name, this.#nameAt)
    const { sendto } = this.#callees
    const flags = sendFlags
    this.#syscalls.add(sendto, fd, this.#buffer, bytes.length, flags, this.#name, name.length)
    return resultOf(this.#syscalls.run())
  }

  /** Moves bytes between a socket and a pipe, inside the kernel. */
  splice(from: number, to: number, length: number): Result {
    this.#syscalls.add(this.#callees.splice, from, 0, to, 0, length, SPLICE_F_MOVE_NONBLOCK)
    return resultOf(this.#syscalls.run())
  }

  /** Both ends of a new pipe; undefined where there is none to be had. */
  pipe(): { readonly out: number; readonly into: number } | undefined {
    if (this.#call(this.#callees.pipe2, this.#pipe, flags) < 0) return undefined
    const { view } = this.#memory
    const [out, into] = [view.getInt32(this.#pipeAt, true), view.getInt32(this.#pipeAt + 4, true)]
    // A refusal leaves it at 64 kB, which works as well, in smaller steps.
    libc().fcntl(out, F_SETPIPE_SZ, BigInt(pipeBytes))
    return { out, into }
  }

  /** Says that nothing more will come. */
  end(fd: number): void {
    this.#call(this.#callees.shutdown, fd, SHUT_WR)
  }

  /** Of one of a pair: what has come can still be read, then the end; nothing can be sent. */
  endBoth(fd: number): void {
    this.#call(this.#callees.shutdown, fd, SHUT_RDWR)
  }

  close(fd: number): void {
    const result = this.#call(this.#callees.close, fd)
    if (result < 0) throw systemError(`close of descriptor ${fd}`, -result)
  }

  /** Closes so that the other side gets a reset, not an end. */
  reset(fd: number): void {
    this.#syscalls.add(this.#callees.setsockopt, fd, SOL_SOCKET, SO_LINGER, this.#linger, 8)
    this.close(fd)
  }

  /** Makes the call after those that were added. */
  #call(callee: number, a: number, b = 0, c = 0, d = 0, e = 0): Result {
    return resultOf(this.#syscalls.call(callee, a, b, c, d, e))
  }

  /** Writes a socket address; returns its length. */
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

/** An address that the kernel or the engine has written: it is not checked once more. */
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
