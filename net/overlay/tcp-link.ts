// A TCP connection between the data planes of two nodes. It carries length-prefixed units. A unit
// is an unsplit datagram in the format of wire.ts, and holds a frame of up to 64 KB.
//
//   | greeting 8 |   sent once by the dialer
//   | length 4 | header 16 | encrypted ... |   | length 4 | ...
//
// Units are encrypted directly into the send queue. The queue is short, and the data plane stops
// reading frames while the queue is above its high-water mark. Data therefore waits in the sending
// container's socket instead of in another buffer.

import { EAGAIN, MSG_DONTWAIT, MSG_NOSIGNAL } from '../linux/constants.ts'
import { tcpInfoOf } from '../linux/sockets/socket.ts'
import { setCongestion } from '../linux/sockets/stream-socket.ts'
import { closeFd, errno } from '../native/ffi.ts'
import { Memory } from '../native/memory.ts'
import { syscallBatch } from '../native/syscall-batch.ts'
import { needsBbr, noSamples, type PathSample, samplePath } from './congestion-control.ts'
import { headerBytes, tcpGreeting, unitBytesMax } from './wire.ts'

/** While the send queue holds more than this many bytes, no frames are read from the containers. */
export const queueBytesMax = 256 * 1024
const lengthBytes = 4
const outBytes = queueBytesMax + 4 * unitBytesMax
const inBytes = 4 * unitBytesMax

/** `Peer` is the caller's type for the remote node. */
export class TcpLink<Peer> {
  readonly fd: number
  readonly number: number
  /** The remote IP address. */
  readonly host: string
  readonly memory: Memory
  /**
   * The remote node. For an accepted connection, it is set when authenticated data first arrives.
   */
  peer: Peer | undefined
  /** Whether the TCP handshake is still in progress. */
  isOpening: boolean
  isBroken = false
  /**
   * Whether this is an incoming connection whose first bytes (`tcpGreeting`) have not arrived yet.
   */
  awaitsGreeting: boolean
  readonly createdMs: number
  /** The time at which authenticated data last arrived. */
  receivedMs: number
  /** Whether the link is waiting for the socket to become writable. */
  isBlocked = false
  /** The time at which the queue rose above its high-water mark. */
  congestedSinceMs: number | undefined
  /**
   * The measurements of the network path, or undefined once the connection has switched to BBR
   * congestion control.
   */
  #samples: PathSample | undefined = noSamples
  readonly #syscalls = syscallBatch()
  readonly #outAt: number
  readonly #inAt: number
  #outStart = 0
  #outEnd = 0
  #inEnd = 0

  constructor(options: {
    readonly fd: number
    readonly number: number
    readonly host: string
    readonly isOpening: boolean
    readonly nowMs: number
  }) {
    this.fd = options.fd
    this.number = options.number
    this.host = options.host
    this.isOpening = options.isOpening
    this.awaitsGreeting = !options.isOpening
    this.createdMs = options.nowMs
    this.receivedMs = options.nowMs
    this.memory = new Memory(outBytes + inBytes + 256)
    this.#outAt = this.memory.take(outBytes)
    this.#inAt = this.memory.take(inBytes)
  }

  /** The number of bytes in the send queue. */
  get waiting(): number {
    return this.#outEnd - this.#outStart
  }

  /** Whether a message (unit) of the maximum size still fits into the send queue. */
  get hasRoom(): boolean {
    return this.waiting + lengthBytes + unitBytesMax <= outBytes && !this.isBroken
  }

  /** Whether the amount of data in the queue exceeds the high-water mark. */
  get isOverMark(): boolean {
    return this.waiting > queueBytesMax
  }

  /**
   * The offset at which the caller must write the header of the next message (unit). The offset is
   * valid only if `hasRoom` is true.
   */
  get unitAt(): number {
    if (this.#outEnd + lengthBytes + unitBytesMax > outBytes) this.#compact()
    return this.#outAt + this.#outEnd + lengthBytes
  }

  /** Queues the message that the caller has written at `unitAt`. `length` excludes the header. */
  add(length: number): void {
    this.memory.view.setUint32(this.#outAt + this.#outEnd, headerBytes + length, true)
    this.#outEnd += lengthBytes + headerBytes + length
  }

  /** Queues raw bytes, such as `tcpGreeting` or a message that already has its length prefix. */
  write(bytes: Uint8Array): void {
    if (this.#outEnd + bytes.length > outBytes) this.#compact()
    if (this.#outEnd + bytes.length > outBytes) return
    this.memory.bytes.set(bytes, this.#outAt + this.#outEnd)
    this.#outEnd += bytes.length
  }

  /** Queues a handshake message with a length prefix. */
  writeHandshake(bytes: Uint8Array): void {
    const head = new Uint8Array(lengthBytes)
    new DataView(head.buffer).setUint32(0, bytes.length, true)
    this.write(head)
    this.write(bytes)
  }

  /**
   * Sends as much as the socket accepts. Returns false if data remains or the connection has
   * failed.
   */
  flush(): boolean {
    while (this.#outEnd > this.#outStart && !this.isBroken && !this.isOpening) {
      const at = this.memory.locate(this.#outAt + this.#outStart)
      const length = this.#outEnd - this.#outStart
      const { send } = this.#syscalls.callees
      const sent = this.#syscalls.call(send, this.fd, at, length, MSG_NOSIGNAL | MSG_DONTWAIT)
      if (sent < 0) {
        if (errno() !== EAGAIN) this.isBroken = true
        return false
      }
      this.#outStart += sent
    }
    if (this.#outEnd > this.#outStart) return false
    this.#outStart = 0
    this.#outEnd = 0
    return true
  }

  /**
   * Measures the network path and switches to BBR congestion control if necessary. This method must
   * be called periodically.
   */
  chooseCongestionControl(nowMs: number): void {
    if (this.#samples === undefined || this.isOpening || this.isBroken) return
    const info = tcpInfoOf(this.fd)
    this.#samples = samplePath(info, this.#samples, nowMs)
    if (!needsBbr(info, this.#samples)) return
    setCongestion(this.fd, 'bbr')
    this.#samples = undefined
  }

  /** Adds the bytes that were read from the socket before the data plane took it over. */
  prepend(bytes: Uint8Array): void {
    this.memory.bytes.set(bytes, this.#inAt + this.#inEnd)
    this.#inEnd += bytes.length
  }

  /**
   * Reads from the socket once, and calls `onUnit` with the offset and length of each complete
   * message. Returns false if no more data is available now. An invalid length prefix marks the
   * connection as broken.
   */
  receive(onUnit: (at: number, length: number) => void): boolean {
    const room = inBytes - this.#inEnd
    const at = this.memory.locate(this.#inAt + this.#inEnd)
    const got = this.#syscalls.call(this.#syscalls.callees.recv, this.fd, at, room, MSG_DONTWAIT)
    if (got <= 0) {
      if (got === 0 || errno() !== EAGAIN) this.isBroken = true
      return false
    }
    this.#inEnd += got
    this.takeUnits(onUnit)
    return got === room && !this.isBroken
  }

  /** Calls `onUnit` for each complete length-prefixed message in the receive buffer. */
  takeUnits(onUnit: (at: number, length: number) => void): void {
    let start = this.#takeGreeting()
    if (this.awaitsGreeting) return
    while (this.#inEnd - start >= lengthBytes && !this.isBroken) {
      const length = this.memory.view.getUint32(this.#inAt + start, true)
      if (length < headerBytes || length > unitBytesMax) {
        this.isBroken = true
        return
      }
      if (this.#inEnd - start - lengthBytes < length) break
      onUnit(this.#inAt + start + lengthBytes, length)
      start += lengthBytes + length
    }
    this.memory.bytes.copyWithin(this.#inAt, this.#inAt + start, this.#inAt + this.#inEnd)
    this.#inEnd -= start
  }

  /** Checks the greeting that the dialer sends first, and returns the number of bytes consumed. */
  #takeGreeting(): number {
    if (!this.awaitsGreeting || this.#inEnd < tcpGreeting.length) return 0
    const bytes = this.memory.bytes.subarray(this.#inAt, this.#inAt + tcpGreeting.length)
    if (!tcpGreeting.every((byte, at) => byte === bytes[at])) this.isBroken = true
    else this.awaitsGreeting = false
    return tcpGreeting.length
  }

  close(): void {
    this.isBroken = true
    closeFd(this.fd)
  }

  #compact(): void {
    this.memory.bytes.copyWithin(
      this.#outAt,
      this.#outAt + this.#outStart,
      this.#outAt + this.#outEnd,
    )
    this.#outEnd -= this.#outStart
    this.#outStart = 0
  }
}
