// A tunnel is one connection between two nodes. It multiplexes the connections that arrive at a
// published port on one node and go to a task on the other node. All client data that is read in
// one event loop iteration is sent as one encrypted record, without being copied.
//
//   client --read--> [frame frame ...] --encrypted--> tunnel --decrypted--> frames --send--> task
//                          one record for all data that was ready in an iteration
//
// Either side may open streams, and the side that dialed uses odd IDs. A stream may send only as
// many bytes as it has credit for, so a client that does not read cannot block other clients.
// tunnel-relay.ts connects a stream to a socket. The code that owns the tunnel decides which nodes
// dial and which nodes are allowed to connect.
//
// A flow is a stream of datagrams (tunnel-datagrams.ts). Flows do not use credit. Their number has
// a separate limit, because a DNS server has thousands of flows.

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

/** The maximum payload size of one encrypted record. */
export const recordBytesMax = 65_536
/** A record that has reached this size is encrypted before more stream data is read. */
const recordBytesFull = 32_768
/**
 * A piece is the chunk of data that is read from a stream in one call. Pieces are small while the
 * tunnel is the bottleneck, so that a request does not wait long behind a large response. Otherwise
 * pieces are large, which costs less CPU time.
 */
const pieceBytesMin = 16 * 1024
const pieceBytesMax = recordBytesMax
/**
 * A tunnel whose socket stays full for this long is considered slow. Sending 64 KiB takes about
 * this long at 200 Mbit/s.
 */
const slowMsMin = 3
/** A tunnel is no longer considered slow when its socket has not been full for this long. */
const smoothMsMin = 200
/**
 * A stream with little traffic is allowed to send this many bytes immediately, ahead of the busy
 * streams that are waiting in the queue.
 */
const lightBytesMax = 4 * 1024
/**
 * The send buffer is flushed early when it holds `piecesToSend` chunks of stream data. Streams must
 * wait when it holds `piecesMax` chunks.
 */
const piecesToSend = 2
const piecesMax = 3
const unsentBytesMax = piecesMax * pieceBytesMax
/**
 * Extra buffer space for control frames, which cannot wait. If the peer stops reading and this
 * space fills up, the tunnel is closed.
 */
const controlBytesMax = 128 * 1024
const outBytes = unsentBytesMax + controlBytesMax + 2 * (recordBytesMax + inPlaceOverheadBytes)
const inBytes = 4 * recordBytesMax + inPlaceOverheadBytes
/**
 * The maximum number of waiting streams that are served in a row. The thread then handles other
 * work before it continues.
 */
const turnsMax = 16
/** The maximum number of reads from the tunnel before other descriptors are served. */
const readsPerTurn = 4
/** The maximum number of streams that each end of the tunnel is allowed to open. */
const streamsMax = 4_096
/**
 * The maximum number of UDP flows that each end of the tunnel is allowed to open. It equals the
 * limit on the flows of one published UDP port.
 */
export const flowsMax = 4_096
/**
 * The number of datagram bytes that a congested tunnel accepts each time that it serves a waiting
 * stream. Datagrams and streams therefore take turns, and neither can block the other.
 */
const crowdingBytesMax = 32 * 1024
/**
 * `windowBytesMin` is the initial size of a stream's flow control window. `widerBytesMax` limits
 * the total growth of the windows of all streams.
 */
export const windowBytesMin = 64 * 1024
const widerBytesMax = 8 * 1024 * 1024

const socketEvents = EPOLLIN | EPOLLOUT | EPOLLRDHUP | EPOLLET

/** The object that uses one end of a stream and receives the stream's frames. */
export interface TunnelStreamUser {
  /**
   * Receives a frame from the peer. The payload is at offset `at` of `tunnel.input`, and is valid
   * only during the call.
   */
  readonly onFrame: (type: number, at: number, length: number) => void
  /** Called after `waitForRoom`, when the tunnel can accept data again. */
  readonly onRoom?: () => void
  /** Called when the tunnel has closed, which also closes the stream. */
  readonly onLost: () => void
}

export interface TunnelOptions {
  readonly tools: RelayTools
  /** A connected socket. The tunnel takes ownership of it. */
  readonly fd: number
  /** The bytes that have already been read from the socket. */
  readonly rest: Uint8Array
  readonly sendKey: Uint8Array
  readonly receiveKey: Uint8Array
  readonly isDialer: boolean
  readonly hasAes: boolean
  /** Only tests override this value. */
  readonly recordsPerKey?: number
  /**
   * Called when the peer opens a stream. The callback must either `use` the stream or `send` a
   * `refused` frame. The client's address has already been validated.
   */
  readonly onOpen: (tunnel: IngressTunnel, id: number, to: MeshTarget) => void
  /** Like `onOpen`, for a datagram flow. The callback accepts the flow with `useFlow`. */
  readonly onOpenFlow: (tunnel: IngressTunnel, id: number, to: MeshTarget) => void
  /** Called once, after all other callbacks. The error is undefined after a normal `close`. */
  readonly onClosed: (tunnel: IngressTunnel, error: CodedError | undefined) => void
}

export class IngressTunnel implements PolledDescriptor {
  readonly input = new Memory(inBytes)
  /** True if either end has asked for another tunnel to be used. */
  isRetired = false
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
  /** The number of bytes in `input` that do not form a complete record yet. */
  #filled = 0
  /**
   * Offsets in `#out`: the next byte to send, the start of the unfinished record, and the position
   * of the next frame.
   */
  #sentAt = 0
  #recordAt = 0
  #at = inPlaceHeaderBytes
  #isFull = false
  /**
   * `#fullAtMs` is the time at which the socket last became full. `#isSlow` is true if the socket
   * stayed full for a long time.
   */
  #fullAtMs = 0
  #isSlow = false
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

  /** Starts the tunnel. Data that has already arrived is processed before this returns. */
  start(): void {
    const { fd, rest, tools, hasAes } = this.#options
    const isWatched = tools.poller.add(fd, socketEvents, this)
    if (!isWatched)
      return this.#end(new CodedError('unavailable', 'the kernel cannot watch any more sockets'))
    this.write(frame.hello, 0, Uint8Array.of(helloFlags.flows | (hasAes ? helloFlags.aes : 0)))
    assert(rest.length <= inBytes, 'what was read before is less than a record')
    this.input.bytes.set(rest)
    this.#filled = rest.length
    this.#takeRecords()
  }

  /** True while the tunnel accepts new streams. */
  get isUsable(): boolean {
    const unsentBytes = this.#at - this.#sentAt
    return this.#isOpen && this.#ownStreams < streamsMax && unsentBytes < unsentBytesMax
  }

  /**
   * True while new UDP flows can be opened on the tunnel. It is false until the peer's hello frame
   * arrives, and stays false if the peer is an older agent.
   */
  get takesFlows(): boolean {
    return this.#peerKnowsFlows && this.#ownFlows < flowsMax && this.#takesDatagrams
  }

  get #takesDatagrams(): boolean {
    if (!this.#isOpen || this.#at - this.#sentAt >= unsentBytesMax) return false
    return !this.isCongested || this.#crowdingBytes < crowdingBytesMax
  }

  /** True while so much data is unsent that streams must wait. */
  get isCongested(): boolean {
    const pieces = this.#isFull ? 1 : piecesMax
    return this.#at - this.#sentAt >= pieces * this.#pieceBytes
  }

  get #pieceBytes(): number {
    return this.#isSlow ? pieceBytesMin : pieceBytesMax
  }

  /** A counter that increases with every read. An increase shows that the peer is alive. */
  get heard(): number {
    return this.#receivedCount
  }

  /** The number of open streams, including datagram flows. */
  get streamCount(): number {
    return this.#users.size + this.#flows.size
  }

  // Operations for streams

  /** Opens a stream and returns its ID. The peer responds with `opened`, `refused` or `reset`. */
  open(to: MeshTarget, user: TunnelStreamUser): number {
    const id = this.#takeId()
    this.#ownStreams++
    this.#users.set(id, user)
    this.write(frame.open, id, writeTarget(to))
    return id
  }

  /**
   * Delivers the stream's frames to `user` from now on. If the tunnel is closed, calls
   * `user.onLost` immediately.
   */
  use(id: number, user: TunnelStreamUser): void {
    if (this.#isOpen) this.#users.set(id, user)
    else user.onLost()
  }

  /** Forgets a stream or flow. Frames that still arrive for it are ignored. */
  drop(id: number): void {
    if (this.#users.delete(id) && this.#isOwn(id)) this.#ownStreams--
    if (this.#flows.delete(id) && this.#isOwn(id)) this.#ownFlows--
  }

  /**
   * Opens a UDP flow and returns its ID. The peer responds with datagrams, `refused` or `reset`.
   * The callbacks of `user` never run before this method returns.
   */
  openFlow(to: MeshTarget, user: TunnelStreamUser): number {
    const id = this.#takeId()
    const target = writeTarget(to)
    this.#ownFlows++
    this.#flows.set(id, user)
    // The frame is not flushed here, so that it is sent together with the first datagram.
    this.#out.bytes.set(target, this.#begin(frame.openFlow, id, target.length))
    return id
  }

  /** Accepts a flow during the `onOpenFlow` callback. */
  useFlow(id: number, user: TunnelStreamUser): void {
    this.#flows.set(id, user)
  }

  /** Sends a datagram, or drops it if the tunnel is full. */
  sendDatagram(id: number, bytes: Uint8Array): void {
    if (!this.#takesDatagrams) return
    if (this.isCongested) this.#crowdingBytes += frameHeaderBytes + bytes.length
    this.write(frame.datagram, id, bytes)
    if (this.#at - this.#sentAt >= piecesToSend * this.#pieceBytes) this.#flush()
  }

  send(type: number, id: number): void {
    this.#begin(type, id, 0)
    this.#flushSoon()
  }

  /**
   * Sends a frame with a payload. The frame must fit into one record. Even the largest datagram
   * fits.
   */
  write(type: number, id: number, bytes: Uint8Array): void {
    this.#out.bytes.set(bytes, this.#begin(type, id, bytes.length))
    this.#flushSoon()
  }

  credit(id: number, bytes: number): void {
    this.#out.view.setUint32(this.#begin(frame.credit, id, 4), bytes)
    this.#flushSoon()
  }

  /**
   * Returns how many bytes `readFrom` is allowed to read for a stream that has this much flow
   * control credit. If the result is 0, call `waitForRoom`.
   */
  roomFor(credit: number, isLight: boolean): number {
    const isHurried = isLight && this.#at - this.#sentAt < unsentBytesMax
    if (this.isCongested && !isHurried) return 0
    if (this.#at - this.#recordAt >= recordBytesFull) this.#seal()
    const room = recordBytesMax - frameHeaderBytes - (this.#at - this.#recordAt)
    return Math.min(credit, room, this.isCongested ? lightBytesMax : this.#pieceBytes)
  }

  /**
   * Reads from a descriptor into a data frame. Returns the byte count, 0 at the end of the input,
   * or a negative errno.
   */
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

  /** Calls `user.onRoom` when the tunnel is no longer congested. */
  waitForRoom(user: TunnelStreamUser): void {
    this.#waiting.push(user)
  }

  /**
   * Reserves bytes for enlarging a stream's flow control window, from a budget that all streams
   * share. Returns false if too few bytes are left. A negative count releases bytes.
   */
  widen(bytes: number): boolean {
    if (this.#widerBytes + bytes > widerBytesMax) return false
    this.#widerBytes += bytes
    return true
  }

  // Operations for the tunnel's owner

  ping(): void {
    this.send(frame.ping, 0)
  }

  retire(): void {
    this.isRetired = true
    this.send(frame.retire, 0)
  }

  /** Ends the UDP flows, so that their next datagrams can go to other tasks. */
  endFlows(): void {
    for (const [id, user] of [...this.#flows]) {
      this.drop(id)
      user.onLost()
      this.send(frame.reset, id)
    }
  }

  /** Closes the tunnel and all of its streams. */
  close(error?: CodedError): void {
    this.#end(error)
  }

  onReady(_fd: number, events: number): void {
    if ((events & (EPOLLRDHUP | EPOLLHUP | EPOLLERR)) !== 0) this.#isEnding = true
    if ((events & EPOLLOUT) !== 0 && this.#isFull) {
      this.#isFull = false
      this.#isSlow = steadyMs() - this.#fullAtMs >= slowMsMin
      this.#flush()
      this.#serveWaiting()
    }
    if ((events & ~EPOLLOUT) !== 0) this.#options.tools.poller.soon(this.#sendThenReceive)
  }

  /**
   * Sends the pending data before it reads more, so that the outgoing TCP segment also acknowledges
   * the received data. If two small records were read without sending in between, the kernel would
   * send a separate ACK packet. That packet costs as much as sending a record.
   */
  readonly #sendThenReceive = (): void => {
    this.#flush()
    this.#receive()
  }

  // Sending

  /**
   * Writes a frame header and returns the offset of the payload. The caller must write the payload
   * immediately.
   */
  #begin(type: number, id: number, length: number): number {
    const frameBytes = frameHeaderBytes + length
    if (this.#at - this.#recordAt + frameBytes > recordBytesMax) this.#seal()
    this.#compact()
    if (this.#isOpen && this.#at + frameBytes + inPlaceOverheadBytes > outBytes) {
      this.#end(
        new CodedError(
          'resource-exhausted',
          'the peer sends requests but does not read the responses',
        ),
      )
    }
    // The tunnel is closed, but the caller still needs a valid offset to write to.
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

  /** Finishes and encrypts the current record. */
  #seal(): void {
    const length = this.#at - this.#recordAt - inPlaceHeaderBytes
    if (length === 0) return
    this.#recordAt = this.#sealer.seal(this.#out, this.#recordAt, length)
    this.#at = this.#recordAt + inPlaceHeaderBytes
  }

  /** Moves the unsent data to the front of the buffer when the space at the end runs low. */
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
      if (sent < 0 && sent !== -EAGAIN) return this.#end(lostError(sent))
      if (sent > 0) this.#sentAt += sent
      if (sent < length) {
        this.#isFull = true
        this.#fullAtMs = steadyMs()
      } else {
        if (this.#isSlow) this.#isSlow = steadyMs() - this.#fullAtMs < smoothMsMin
        this.#sentAt = 0
        this.#recordAt = 0
        this.#at = inPlaceHeaderBytes
      }
    }
  }

  /**
   * Lets each waiting stream send one chunk of data. A stream with more data rejoins the end of the
   * queue. A stream must not call this method from one of the stream's own operations, because the
   * method could call back into that stream.
   */
  #serveWaiting(): void {
    for (let turns = 0; turns < turnsMax && !this.isCongested; turns++) {
      this.#crowdingBytes = 0
      this.#waiting.shift()?.onRoom?.()
    }
    this.#serveLater()
  }

  #serveLater(): void {
    if (this.#isServeDue || this.#waiting.length === 0 || this.isCongested) return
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
      if (read <= 0) return this.#end(lostError(read))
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
      if (length > recordBytesMax)
        return this.#end(broken(`announced an oversized record of ${length} bytes`))
      const end = at + inPlaceOverheadBytes + length
      if (end > this.#filled) break
      if (!this.#opener.open(this.input, at))
        return this.#end(broken('sent a record that cannot be decrypted'))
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
      if (payloadAt > end) return this.#end(broken('sent an incomplete frame'))
      const id = view.getUint32(at)
      const type = view.getUint8(at + 4)
      const length = view.getUint32(at + 4) & 0xff_ffff
      if (payloadAt + length > end) {
        return this.#end(broken(`announced a frame of ${length} bytes in a shorter record`))
      }
      if (type === frame.open || type === frame.openFlow)
        this.#takeOpen(type, id, payloadAt, length)
      else if (id === 0) this.#takeControl(type, payloadAt)
      // Frames may still arrive for a stream that this side has dropped. They are ignored.
      else (this.#users.get(id) ?? this.#flows.get(id))?.onFrame(type, payloadAt, length)
      at = payloadAt + length
    }
  }

  /** Handles a frame that concerns the tunnel itself. */
  #takeControl(type: number, at: number): void {
    if (type === frame.ping) this.send(frame.pong, 0)
    if (type === frame.retire) this.isRetired = true
    if (type !== frame.hello) return
    const flags = this.input.bytes[at] ?? 0
    this.#peerKnowsFlows = (flags & helloFlags.flows) !== 0
    // It is safe to switch the cipher at any time, because each record states which cipher it uses.
    this.#sealer.isAes = (flags & helloFlags.aes) !== 0 && this.#options.hasAes
  }

  #takeOpen(type: number, id: number, at: number, length: number): void {
    if (id === 0 || this.#isOwn(id))
      return this.#end(broken(`opened stream ${id}, an ID that it may not use`))
    if (this.#isUsed(id)) return this.#end(broken(`opened stream ${id} twice`))
    const to = readTarget(this.input.bytes.subarray(at, at + length))
    if (to === undefined) return this.#end(broken('requested a task in an unknown format'))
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

  /** Closes the tunnel because the peer has violated the protocol on a stream. */
  closeForViolation(what: string): void {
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

function lostError(result: number): CodedError {
  const why = result === 0 ? 'the peer closed it' : `errno ${-result}`
  return new CodedError('unavailable', `the tunnel was lost: ${why}`)
}

function broken(what: string): CodedError {
  return new CodedError('bad-request', `the peer ${what}`)
}
