// A tunnel: one connection between two nodes that multiplexes all clients of published ports whose task runs
// on the other one. What is read of them in one turn of the event loop leaves as one encrypted record, and
// is not copied in between.
//
//   client --read--> [frame frame ...] --encrypted--> tunnel --decrypted--> frames --send--> task
//                          one record for all that was ready in a turn
//
// Either side may open streams; the dialer's ids are odd. A stream may send as many bytes as it has
// credit for, so that a client that does not read holds up nobody else. What a stream is joined with is
// left to tunnel-relay.ts, who dials and who may call to the host. A flow is a stream of datagrams
// (tunnel-datagrams.ts): it has no credit, and flows are counted apart, for a DNS server has thousands.

import { assert } from '../../../core/base/assert.ts'
import { CodedError } from '../../../core/base/error.ts'
import { steadyMs } from '../../linux/clock.ts'
import { EAGAIN } from '../../linux/constants.ts'
import {
  EPOLLERR,
  EPOLLET,
  EPOLLHUP,
  EPOLLIN,
  EPOLLOUT,
  EPOLLRDHUP,
} from '../../linux/sockets/epoll.ts'
import type { PolledDescriptor } from '../../linux/sockets/poller.ts'
import { Memory } from '../../native/memory.ts'
import {
  InPlaceOpener,
  InPlaceSealer,
  inPlaceHeaderBytes,
  inPlaceLength,
  inPlaceOverheadBytes,
} from '../../secure/in-place-records.ts'
import type { RelayTools } from '../relay-tools.ts'
import type { MeshTarget } from './mesh-target.ts'
import { frame, frameHeaderBytes, helloFlags, readTarget, writeTarget } from './tunnel-frame.ts'

/** What a record carries at most. */
export const recordBytesMax = 65_536
/** With so many bytes a record is closed before another piece of a stream is read. */
const recordBytesFull = 32_768
/**
 * A piece of a stream. Small ones while the tunnel takes less than clients bring: a request must not wait
 * behind much of a large answer. Large ones cost less.
 */
const pieceBytesMin = 16 * 1024
const pieceBytesMax = recordBytesMax
/** A tunnel that takes nothing for so long is a thin one: 64 KiB at 200 Mbit/s. */
const thinMsMin = 3
/** One that has taken all for so long is not. */
const smoothMsMin = 200
/** Who has sent no more than that goes ahead of those who wait with large pieces. */
const lightBytesMax = 4 * 1024
/** So many pieces are sent before the turn is over, and so many may wait; then streams do. */
const piecesToSend = 2
const piecesMax = 3
const unsentBytesMax = piecesMax * pieceBytesMax
/** The same for what cannot wait: answers to the peer. Who asks and does not read is sent away. */
const controlBytesMax = 128 * 1024
const outBytes = unsentBytesMax + controlBytesMax + 2 * (recordBytesMax + inPlaceOverheadBytes)
const inBytes = 4 * recordBytesMax + inPlaceOverheadBytes
/** Pieces of those who waited before others on this node have their turn. */
const turnsMax = 16
/** Reads of one turn before others have theirs. */
const readsPerTurn = 4
/** Streams of one side. */
const streamsMax = 4_096
/** Flows of one side: as many as a port has. */
export const flowsMax = 4_096
/** What datagrams may add to a crowded tunnel until the streams have had their turn: neither starves the other. */
const crowdingBytesMax = 32 * 1024
/** What a stream may have on its way at first, and what all may have beyond that together. */
export const windowBytesMin = 64 * 1024
const widerBytesMax = 8 * 1024 * 1024

const socketEvents = EPOLLIN | EPOLLOUT | EPOLLRDHUP | EPOLLET

/** Whoever has one end of a stream. */
export interface TunnelStreamUser {
  /** A frame of the peer's; its payload is at `at` of `tunnel.input` until this returns. */
  readonly onFrame: (type: number, at: number, length: number) => void
  /** The tunnel takes bytes again, after `waitForRoom`. */
  readonly onRoom?: () => void
  /** The tunnel is gone, and the stream with it. */
  readonly onLost: () => void
}

export interface TunnelOptions {
  readonly tools: RelayTools
  /** A connected socket; it is the tunnel's from now on. */
  readonly fd: number
  /** What was read of it already. */
  readonly rest: Uint8Array
  readonly sendKey: Uint8Array
  readonly receiveKey: Uint8Array
  readonly isDialer: boolean
  readonly hasAes: boolean
  /** Another only in tests. */
  readonly recordsPerKey?: number
  /**
   * The peer opens a stream; `use` it, or `send` that it is refused. What the peer says of its client was
   * checked to be an address.
   */
  readonly onOpen: (tunnel: IngressTunnel, id: number, to: MeshTarget) => void
  /** The same for a flow, with `useFlow`. */
  readonly onOpenFlow: (tunnel: IngressTunnel, id: number, to: MeshTarget) => void
  /** Once, last. undefined: closed by `close`. */
  readonly onClosed: (tunnel: IngressTunnel, error: CodedError | undefined) => void
}

export class IngressTunnel implements PolledDescriptor {
  readonly input = new Memory(inBytes)
  readonly #out = new Memory(outBytes)
  readonly #options: TunnelOptions
  readonly #sealer: InPlaceSealer
  readonly #opener: InPlaceOpener
  readonly #users = new Map<number, TunnelStreamUser>()
  readonly #flows = new Map<number, TunnelStreamUser>()
  #waiting: TunnelStreamUser[] = []
  #nextId: number
  #ownStreams = 0
  #ownFlows = 0
  #peerKnowsFlows = false
  #crowdingBytes = 0
  #widerBytes = 0
  /** Of `input`, what was read and is no whole record yet. */
  #filled = 0
  /** Of `#out`: what leaves next, where the record in the making begins, where the next frame goes. */
  #sentAt = 0
  #recordAt = 0
  #at = inPlaceHeaderBytes
  #isFull = false
  /** Since when it takes nothing, and whether that was long the last time. */
  #fullAtMs = 0
  #isThin = false
  #isFlushDue = false
  #isServeDue = false
  #isEnding = false
  #isOpen = true
  #receivedCount = 0

  constructor(options: TunnelOptions) {
    this.#options = options
    this.#sealer = new InPlaceSealer(options.sendKey, options.recordsPerKey)
    this.#opener = new InPlaceOpener(options.receiveKey, options.recordsPerKey)
    this.#nextId = options.isDialer ? 1 : 2
  }

  /** Begins; what has come already is handled before this returns. */
  start(): void {
    const { fd, rest, tools, hasAes } = this.#options
    const isWatched = tools.poller.add(fd, socketEvents, this)
    if (!isWatched) return this.#end(new CodedError('unavailable', 'the kernel can watch no more'))
    this.write(frame.hello, 0, Uint8Array.of(helloFlags.flows | (hasAes ? helloFlags.aes : 0)))
    assert(rest.length <= inBytes, 'what was read before is less than a record')
    this.input.bytes.set(rest)
    this.#filled = rest.length
    this.#takeRecords()
  }

  /** True while it takes new streams. */
  get isUsable(): boolean {
    const unsentBytes = this.#at - this.#sentAt
    return this.#isOpen && this.#ownStreams < streamsMax && unsentBytes < unsentBytesMax
  }

  /** True while it takes new flows: never with an older agent, nor before the peer's hello. */
  get takesFlows(): boolean {
    return this.#peerKnowsFlows && this.#ownFlows < flowsMax && this.#takesDatagrams
  }

  get #takesDatagrams(): boolean {
    if (!this.#isOpen || this.#at - this.#sentAt >= unsentBytesMax) return false
    return !this.isCrowded || this.#crowdingBytes < crowdingBytesMax
  }

  /** True while pieces of streams must wait. */
  get isCrowded(): boolean {
    const pieces = this.#isFull ? 1 : piecesMax
    return this.#at - this.#sentAt >= pieces * this.#pieceBytes
  }

  get #pieceBytes(): number {
    return this.#isThin ? pieceBytesMin : pieceBytesMax
  }

  /** Grows with all that comes: the peer lives. */
  get heard(): number {
    return this.#receivedCount
  }

  /** With the flows. */
  get streamCount(): number {
    return this.#users.size + this.#flows.size
  }

  // What streams do

  /** Opens one; the peer answers `opened`, `refused` or `reset`. */
  open(to: MeshTarget, user: TunnelStreamUser): number {
    const id = this.#takeId()
    this.#ownStreams++
    this.#users.set(id, user)
    this.write(frame.open, id, writeTarget(to))
    return id
  }

  /** From now on the frames of the stream go there; if the tunnel is gone, its `onLost` is called at once. */
  use(id: number, user: TunnelStreamUser): void {
    if (this.#isOpen) this.#users.set(id, user)
    else user.onLost()
  }

  /** Its user is done with it; what still comes is passed over. */
  drop(id: number): void {
    if (this.#users.delete(id) && this.#isOwn(id)) this.#ownStreams--
    if (this.#flows.delete(id) && this.#isOwn(id)) this.#ownFlows--
  }

  /** Opens one; the peer answers with datagrams, `refused` or `reset`. `user` hears nothing before this returns. */
  openFlow(to: MeshTarget, user: TunnelStreamUser): number {
    const id = this.#takeId()
    const target = writeTarget(to)
    this.#ownFlows++
    this.#flows.set(id, user)
    // It leaves with the first datagram.
    this.#out.bytes.set(target, this.#begin(frame.openFlow, id, target.length))
    return id
  }

  /** Takes the flow that `onOpenFlow` is telling of. */
  useFlow(id: number, user: TunnelStreamUser): void {
    this.#flows.set(id, user)
  }

  /** It is lost where there is no room. */
  sendDatagram(id: number, bytes: Uint8Array): void {
    if (!this.#takesDatagrams) return
    if (this.isCrowded) this.#crowdingBytes += frameHeaderBytes + bytes.length
    this.write(frame.datagram, id, bytes)
    if (this.#at - this.#sentAt >= piecesToSend * this.#pieceBytes) this.#flush()
  }

  send(type: number, id: number): void {
    this.#begin(type, id, 0)
    this.#flushSoon()
  }

  /** Bytes of ours that fit into a record with their header, as the largest datagram does. */
  write(type: number, id: number, bytes: Uint8Array): void {
    this.#out.bytes.set(bytes, this.#begin(type, id, bytes.length))
    this.#flushSoon()
  }

  credit(id: number, bytes: number): void {
    this.#out.view.setUint32(this.#begin(frame.credit, id, 4), bytes)
    this.#flushSoon()
  }

  /** How much `readFrom` may ask for, of so much credit. 0: wait for room. */
  roomFor(credit: number, isLight: boolean): number {
    const isHurried = isLight && this.#at - this.#sentAt < unsentBytesMax
    if (this.isCrowded && !isHurried) return 0
    if (this.#at - this.#recordAt >= recordBytesFull) this.#seal()
    const room = recordBytesMax - frameHeaderBytes - (this.#at - this.#recordAt)
    return Math.min(credit, room, this.isCrowded ? lightBytesMax : this.#pieceBytes)
  }

  /** Reads a descriptor into a frame of the stream. 0: it has ended; below zero: the errno. */
  readFrom(fd: number, id: number, length: number): number {
    assert(length > 0 && length <= recordBytesMax, 'what is read fits into a record')
    this.#compact()
    const at = this.#at + frameHeaderBytes
    const read = this.#options.tools.calls.readTo(fd, this.#out.locate(at), length)
    if (read <= 0) return read
    const { view } = this.#out
    view.setUint32(this.#at, id)
    view.setUint32(this.#at + 4, frame.data * 2 ** 24 + read)
    this.#at = at + read
    if (this.#at - this.#sentAt >= piecesToSend * this.#pieceBytes) this.#flush()
    else this.#flushSoon()
    return read
  }

  /** Calls its `onRoom` when the tunnel is not crowded any more. */
  waitForRoom(user: TunnelStreamUser): void {
    this.#waiting.push(user)
  }

  /** So many bytes more than now may be on their way: those, or none. Less than none: given back. */
  widen(bytes: number): boolean {
    if (this.#widerBytes + bytes > widerBytesMax) return false
    this.#widerBytes += bytes
    return true
  }

  // What its keeper does

  ping(): void {
    this.send(frame.ping, 0)
  }

  /** Ends it, and all its streams. */
  close(error?: CodedError): void {
    this.#end(error)
  }

  onReady(_fd: number, events: number): void {
    if ((events & (EPOLLRDHUP | EPOLLHUP | EPOLLERR)) !== 0) this.#isEnding = true
    if ((events & EPOLLOUT) !== 0 && this.#isFull) {
      this.#isFull = false
      this.#isThin = steadyMs() - this.#fullAtMs >= thinMsMin
      this.#flush()
      this.#serveWaiting()
    }
    if ((events & ~EPOLLOUT) !== 0) this.#options.tools.poller.soon(this.#sendThenReceive)
  }

  /**
   * What the others of this turn have brought leaves first, and acknowledges what has come. Read before that, two small
   * records make the kernel send a segment for the acknowledgement alone, which costs as much as a record.
   */
  readonly #sendThenReceive = (): void => {
    this.#flush()
    this.#receive()
  }

  // Sending

  /** Writes a frame's header; returns where its payload is to be written before anything else. */
  #begin(type: number, id: number, length: number): number {
    const frameBytes = frameHeaderBytes + length
    if (this.#at - this.#recordAt + frameBytes > recordBytesMax) this.#seal()
    this.#compact()
    if (this.#isOpen && this.#at + frameBytes + inPlaceOverheadBytes > outBytes) {
      this.#end(new CodedError('resource-exhausted', 'the peer asks and does not read'))
    }
    // Nobody reads it any more, but the caller will write.
    if (!this.#isOpen) return 0
    const { view } = this.#out
    view.setUint32(this.#at, id)
    view.setUint32(this.#at + 4, type * 2 ** 24 + length)
    this.#at += frameBytes
    return this.#at - length
  }

  #flushSoon(): void {
    if (this.#isFlushDue) return
    this.#isFlushDue = true
    this.#options.tools.poller.soon(this.#flushDue)
  }

  readonly #flushDue = (): void => {
    this.#isFlushDue = false
    this.#flush()
    this.#serveLater()
  }

  /** Closes the record in the making. */
  #seal(): void {
    const length = this.#at - this.#recordAt - inPlaceHeaderBytes
    if (length === 0) return
    this.#recordAt = this.#sealer.seal(this.#out, this.#recordAt, length)
    this.#at = this.#recordAt + inPlaceHeaderBytes
  }

  /** Moves what has not left to the front, before the end is reached. */
  #compact(): void {
    if (this.#sentAt === 0 || outBytes - this.#at > recordBytesMax + inPlaceOverheadBytes) return
    this.#out.bytes.copyWithin(0, this.#sentAt, this.#at)
    this.#recordAt -= this.#sentAt
    this.#at -= this.#sentAt
    this.#sentAt = 0
  }

  #flush(): void {
    while (this.#isOpen && !this.#isFull) {
      this.#seal()
      const length = this.#recordAt - this.#sentAt
      if (length === 0) break
      const { fd, tools } = this.#options
      const sent = tools.calls.sendFrom(fd, this.#out.locate(this.#sentAt), length)
      if (sent < 0 && sent !== -EAGAIN) return this.#end(cut(sent))
      if (sent > 0) this.#sentAt += sent
      if (sent < length) {
        this.#isFull = true
        this.#fullAtMs = steadyMs()
      } else {
        if (this.#isThin) this.#isThin = steadyMs() - this.#fullAtMs < smoothMsMin
        this.#sentAt = 0
        this.#recordAt = 0
        this.#at = inPlaceHeaderBytes
      }
    }
  }

  /**
   * Each has one piece in its turn; who is not done goes back to the end of the row. Never from within
   * what a stream does: it might be its own turn.
   */
  #serveWaiting(): void {
    for (let turns = 0; turns < turnsMax && !this.isCrowded; turns++) {
      this.#crowdingBytes = 0
      this.#waiting.shift()?.onRoom?.()
    }
    this.#serveLater()
  }

  #serveLater(): void {
    if (this.#isServeDue || this.#waiting.length === 0 || this.isCrowded) return
    this.#isServeDue = true
    this.#options.tools.poller.again(() => {
      this.#isServeDue = false
      this.#serveWaiting()
    })
  }

  // Receiving

  #receive(): void {
    const { fd, tools } = this.#options
    for (let reads = 0; reads < readsPerTurn; reads++) {
      if (!this.#isOpen) return
      const room = inBytes - this.#filled
      const read = tools.calls.readTo(fd, this.input.locate(this.#filled), room)
      if (read === -EAGAIN) return
      if (read <= 0) return this.#end(cut(read))
      this.#filled += read
      this.#receivedCount++
      this.#takeRecords()
      if (read < room && !this.#isEnding) return
    }
    tools.poller.again(() => this.#receive())
  }

  #takeRecords(): void {
    let at = 0
    while (this.#isOpen && this.#filled - at >= inPlaceHeaderBytes) {
      const length = inPlaceLength(this.input, at)
      if (length > recordBytesMax) return this.#end(broken(`announces a record of ${length} bytes`))
      const end = at + inPlaceOverheadBytes + length
      if (end > this.#filled) break
      if (!this.#opener.open(this.input, at))
        return this.#end(broken('sends what does not decrypt'))
      this.#takeFrames(at + inPlaceHeaderBytes, length)
      at = end
    }
    if (at > 0) this.input.bytes.copyWithin(0, at, this.#filled)
    this.#filled -= at
  }

  #takeFrames(from: number, bytes: number): void {
    const { view } = this.input
    const end = from + bytes
    for (let at = from; at < end && this.#isOpen; ) {
      const payloadAt = at + frameHeaderBytes
      if (payloadAt > end) return this.#end(broken('sends half a frame'))
      const id = view.getUint32(at)
      const type = view.getUint8(at + 4)
      const length = view.getUint32(at + 4) & 0xff_ffff
      if (payloadAt + length > end) {
        return this.#end(broken(`announces a frame of ${length} bytes in a shorter record`))
      }
      if (type === frame.open || type === frame.openFlow)
        this.#takeOpen(type, id, payloadAt, length)
      else if (id === 0) this.#takeControl(type, payloadAt)
      // Of one that we have given up more may be on its way.
      else (this.#users.get(id) ?? this.#flows.get(id))?.onFrame(type, payloadAt, length)
      at = payloadAt + length
    }
  }

  /** A frame of the tunnel itself. */
  #takeControl(type: number, at: number): void {
    if (type === frame.ping) this.send(frame.pong, 0)
    if (type !== frame.hello) return
    const flags = this.input.bytes[at] ?? 0
    this.#peerKnowsFlows = (flags & helloFlags.flows) !== 0
    // The record in the making is sealed as the next one is: each says how.
    this.#sealer.isAes = (flags & helloFlags.aes) !== 0 && this.#options.hasAes
  }

  #takeOpen(type: number, id: number, at: number, length: number): void {
    if (id === 0 || this.#isOwn(id)) return this.#end(broken(`opens stream ${id}, not its own`))
    if (this.#isUsed(id)) return this.#end(broken(`opens stream ${id} twice`))
    const to = readTarget(this.input.bytes.subarray(at, at + length))
    if (to === undefined) return this.#end(broken('asks for a task in an unknown form'))
    const isFlow = type === frame.openFlow
    const hasRoom = isFlow
      ? this.#flows.size - this.#ownFlows < flowsMax
      : this.#users.size - this.#ownStreams < streamsMax
    if (!hasRoom) this.send(frame.refused, id)
    else if (isFlow) this.#options.onOpenFlow(this, id, to)
    else this.#options.onOpen(this, id, to)
  }

  #isUsed(id: number): boolean {
    return this.#users.has(id) || this.#flows.has(id)
  }

  #isOwn(id: number): boolean {
    return (id % 2 === 1) === this.#options.isDialer
  }

  #takeId(): number {
    for (;;) {
      const id = this.#nextId
      this.#nextId = id + 2 > 0xffff_ffff ? (this.#options.isDialer ? 1 : 2) : id + 2
      if (!this.#isUsed(id)) return id
    }
  }

  /** A user has found the peer to break the rules of its stream. */
  breakOff(what: string): void {
    this.#end(broken(what))
  }

  #end(error: CodedError | undefined): void {
    if (!this.#isOpen) return
    this.#isOpen = false
    const { fd, tools, onClosed } = this.#options
    tools.poller.forget(fd)
    tools.calls.close(fd)
    this.#sealer.free()
    this.#opener.free()
    this.#waiting = []
    const users = [...this.#users.values(), ...this.#flows.values()]
    this.#users.clear()
    this.#flows.clear()
    for (const user of users) user.onLost()
    onClosed(this, error)
  }
}

function cut(result: number): CodedError {
  const why = result === 0 ? 'the peer closed it' : `errno ${-result}`
  return new CodedError('unavailable', `the tunnel was lost: ${why}`)
}

function broken(what: string): CodedError {
  return new CodedError('bad-request', `the peer ${what}`)
}
