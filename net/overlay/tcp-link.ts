// A TCP link: a connection between two planes. Units go through it one after the other, each behind
// its length; a unit is a datagram of wire.ts with everything in one piece, up to a frame of 64 KB.
//
//   | greeting 8 |   once, from who dials
//   | length 4 | header 16 | sealed ... |   | length 4 | ...
//
// Units are sealed where they will leave from. The queue is short: above its mark the plane reads no
// more frames for a while, so that what waits is the sender's own queue and not one more.

import { EAGAIN, MSG_DONTWAIT, MSG_NOSIGNAL } from '../linux/constants.ts'
import { tcpInfoOf } from '../linux/sockets/socket.ts'
import { setCongestion } from '../linux/sockets/stream-socket.ts'
import { closeFd, errno } from '../native/ffi.ts'
import { Memory } from '../native/memory.ts'
import { syscallBatch } from '../native/syscall-batch.ts'
import { needsBbr, noSamples, type PathSample, samplePath } from './congestion-control.ts'
import { headerBytes, tcpGreeting, unitBytesMax } from './wire.ts'

/** Above so many bytes waiting, no more is taken from the containers. */
export const queueBytesMax = 256 * 1024
const lengthBytes = 4
const outBytes = queueBytesMax + 4 * unitBytesMax
const inBytes = 4 * unitBytesMax

/** `Peer`: what the caller has for whoever is at the other end. */
export class TcpLink<Peer> {
  readonly fd: number
  readonly number: number
  /** Who is at the other end. */
  readonly host: string
  readonly memory: Memory
  /** Whom it leads to, once something authentic has come through it. */
  peer: Peer | undefined
  /** Still connecting. */
  isOpening: boolean
  isBroken = false
  /** It was accepted, and its first bytes are not here yet. */
  awaitsGreeting: boolean
  readonly createdMs: number
  /** When something authentic came through it last. */
  receivedMs: number
  /** Waits until it can be written. */
  isBlocked = false
  /** Since when the queue stands above its mark. */
  congestedSinceMs: number | undefined
  /** undefined: it has taken bbr. */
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

  /** Bytes that wait to leave. */
  get waiting(): number {
    return this.#outEnd - this.#outStart
  }

  /** True if a unit of any size still fits. */
  get hasRoom(): boolean {
    return this.waiting + lengthBytes + unitBytesMax <= outBytes && !this.isBroken
  }

  /** True if senders should wait. */
  get isOverMark(): boolean {
    return this.waiting > queueBytesMax
  }

  /** Where the header of the next unit has to stand. Only if hasRoom. */
  get unitAt(): number {
    if (this.#outEnd + lengthBytes + unitBytesMax > outBytes) this.#compact()
    return this.#outAt + this.#outEnd + lengthBytes
  }

  /** Takes the unit written at `unitAt`: its header and `length` bytes behind it. */
  add(length: number): void {
    this.memory.view.setUint32(this.#outAt + this.#outEnd, headerBytes + length, true)
    this.#outEnd += lengthBytes + headerBytes + length
  }

  /** Takes plain bytes: the greeting, or a unit (with its length) that was made elsewhere. */
  write(bytes: Uint8Array): void {
    if (this.#outEnd + bytes.length > outBytes) this.#compact()
    if (this.#outEnd + bytes.length > outBytes) return
    this.memory.bytes.set(bytes, this.#outAt + this.#outEnd)
    this.#outEnd += bytes.length
  }

  /** A handshake message as a unit. */
  writeHandshake(bytes: Uint8Array): void {
    const head = new Uint8Array(lengthBytes)
    new DataView(head.buffer).setUint32(0, bytes.length, true)
    this.write(head)
    this.write(bytes)
  }

  /** Sends what fits; false if some is left, or the connection is broken. */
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

  /** To be called now and then: takes the congestion control that its path needs. */
  chooseCongestionControl(nowMs: number): void {
    if (this.#samples === undefined || this.isOpening || this.isBroken) return
    const info = tcpInfoOf(this.fd)
    this.#samples = samplePath(info, this.#samples, nowMs)
    if (!needsBbr(info, this.#samples)) return
    setCongestion(this.fd, 'bbr')
    this.#samples = undefined
  }

  /** Puts in front what was read from the connection before it was ours. */
  prepend(bytes: Uint8Array): void {
    this.memory.bytes.set(bytes, this.#inAt + this.#inEnd)
    this.#inEnd += bytes.length
  }

  /**
   * Reads once and hands over each whole unit: its offset in the link's memory and its length.
   * Returns false when nothing more is there now. A length that cannot be breaks the connection.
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

  /** Hands over the whole units that are there. */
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

  /** Whoever has dialed sends the greeting first. Returns how many bytes that took. */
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
