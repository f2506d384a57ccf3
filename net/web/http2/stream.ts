// One stream of HTTP/2, towards a client or towards a task, as a party of an exchange.
//
//   nghttp2 --arrive--> arrivals --deliver--> peer      what a full peer cannot take is held; the window opens
//                          '--> held ---'               only by what the peer has taken
//   nghttp2 <--------- outgoing body <--data-- peer
//
// nghttp2's callbacks only take notes here. The peer is called from `deliver` alone, when nghttp2 has returned: so it
// may do what it likes.

import { ByteQueue } from '../byte-queue.ts'
import type { Fields, MessageSink, ResponseHead, ResponseSink } from '../message.ts'
import { FieldBlock } from './field-block.ts'
import { errorCodes, type Nghttp2Session } from './nghttp2.ts'
import { OutgoingBody } from './outgoing-body.ts'

/** HTTP/2's own (RFC 9113, 6.9.2). */
const firstWindowBytes = 65_535
/** Less waits for the end of the turn, to leave with other frames; so much leaves at once, without a copy of ours. */
const batchBytesMax = 16 * 1024
/** Heads below 200, which no window bounds, the last head, and trailers. */
const fieldBlocksMax = 16 + 2

/** Is told of a head that has come. Returns the length of the body; undefined where another head follows. */
export type HeadReader = (stream: Http2Stream, block: FieldBlock) => number | undefined

/** Who knows `refuse` is told that where the other side has not begun the request. */
type Peer = MessageSink & { readonly refuse?: () => void }

/** What a stream asks of its connection. */
export interface StreamOwner {
  readonly isServer: boolean
  /** Undefined when the connection has ended. */
  readonly native: Nghttp2Session | undefined
  /** No stream can send now. */
  readonly isCongested: boolean
  /** The stream has something to deliver. */
  readonly wake: (stream: Http2Stream) => void
  /**
   * Calls the stream's `onRoom` when its body has left and no other could send more. So streams take turns on a slow line, where
   * nghttp2 would serve the oldest for as long as that has anything.
   */
  readonly awaitRoom: (stream: Http2Stream) => void
  /**
   * Resets the stream without an error, a second or two after all of its answer has left. Most clients have ended it by
   * then, and curl 7.88 drops an answer that comes together with the reset.
   */
  readonly resetAfterEnd: (stream: Http2Stream) => void
  /** Widens the window of a stream as far as the limits let it; its new size. */
  readonly growWindow: (id: number, size: number) => number
  /** The stream is closed, and holds nothing. */
  readonly forget: (stream: Http2Stream) => void
  /** Delivers and sends at the end of this turn; outside of one at once, and then peers may be called. */
  readonly schedule: () => void
  /** Sends what can be sent. It calls no peer: `schedule` must follow. */
  readonly flush: () => void
}

export class Http2Stream implements ResponseSink {
  readonly id: number
  readonly body = new OutgoingBody()
  /** It is on the session's list of those that have something to deliver. */
  isAwake = false
  readonly #session: StreamOwner
  readonly #readHead: HeadReader
  /** Undefined before the exchange, and when all is over. */
  #peer: Peer | undefined
  /** Bytes among them are the socket's, and good until its call returns. */
  #arrivals: (FieldBlock | Uint8Array)[] = []
  #held: ByteQueue | undefined
  #trailers: Fields | undefined
  #hadHead = false
  /** Of the body that comes, once its head is known. */
  #length: number | undefined
  #isReceived = false
  #isDelivered = false
  #isPeerFull = false
  #windowBytes = firstWindowBytes
  /** Taken by the peer since it was last full, or the window has last grown. */
  #flowedBytes = 0
  #fieldBlockCount = 0
  /** `data` has returned false. */
  #isFull = false
  #hasRoomAgain = false
  #isAborted = false
  /** Its error code, once nghttp2 has forgotten it. */
  #closeCode: number | undefined

  constructor(session: StreamOwner, id: number, readHead: HeadReader) {
    this.#session = session
    this.id = id
    this.#readHead = readHead
  }

  /** By which its window has grown. */
  get grownBytes(): number {
    return this.#windowBytes - firstWindowBytes
  }

  get isClosed(): boolean {
    return this.#closeCode !== undefined
  }

  /** Nothing was wrong with it, or we have ended it ourselves. */
  get isBlameless(): boolean {
    return this.#isAborted || this.#isComplete()
  }

  /** Who gets what comes. */
  join(peer: Peer): void {
    this.#peer = peer
  }

  head(head: ResponseHead): void {
    if (!this.#canSend()) return
    // Such a head ends the stream by itself.
    if (head.status >= 200 && head.length === 0) this.#endBody()
    if (this.#session.native?.submitResponse(this.id, head) === false)
      this.fail(errorCodes.internal)
    this.#session.schedule()
  }

  data(bytes: Uint8Array): boolean {
    if (!this.#canSend()) return true
    this.#resumeBody()
    if (this.body.size + bytes.length < batchBytesMax) this.body.push(bytes)
    else {
      this.body.borrow(bytes)
      this.#session.flush()
      this.body.keepBorrowed()
    }
    this.#session.schedule()
    if (!this.#canSend()) return true
    if (this.body.size < batchBytesMax && !this.#session.isCongested) return true
    this.#isFull = true
    this.#hasRoomAgain = false
    this.#session.awaitRoom(this)
    return false
  }

  end(trailers?: Fields): void {
    if (this.body.isEnded) return
    const canSend = this.#canSend()
    this.#endBody()
    if (!canSend) return
    if (trailers !== undefined && trailers.length > 0) this.body.trailers = trailers
    this.#resumeBody()
    this.#session.schedule()
  }

  resume(): void {
    if (!this.#isPeerFull) return
    this.#isPeerFull = false
    this.#session.wake(this)
    this.#session.schedule()
  }

  abort(): void {
    this.#peer = undefined
    if (this.#isAborted) return
    this.#isAborted = true
    if (!this.isClosed) {
      const { isServer, native } = this.#session
      // A whole answer is still delivered: only the rest of the request is not wanted (RFC 9113, 8.1).
      if (isServer && this.body.isEnded) this.#session.resetAfterEnd(this)
      else native?.submitReset(this.id, isServer ? errorCodes.internal : errorCodes.cancel)
    }
    this.#session.wake(this)
    this.#session.schedule()
  }

  /** Ends it for both: the other side of the connection, and the peer. */
  fail(code: number): void {
    const peer = this.#peer
    this.#session.native?.submitReset(this.id, code)
    this.abort()
    peer?.abort()
  }

  /** From a callback of nghttp2. */
  onArrival(arrival: FieldBlock | Uint8Array): void {
    if (arrival instanceof FieldBlock) this.#fieldBlockCount++
    if (this.#fieldBlockCount <= fieldBlocksMax || !(arrival instanceof FieldBlock)) {
      this.#arrivals.push(arrival)
    }
    this.#session.wake(this)
  }

  /** From a callback of nghttp2: END_STREAM has come. */
  onReceived(): void {
    this.#isReceived = true
    this.#session.wake(this)
  }

  /** Its body has left. */
  onRoom(): void {
    this.#hasRoomAgain = true
    this.#session.wake(this)
  }

  /** From a callback of nghttp2, or at the end of the connection. */
  onClose(code: number): void {
    this.#closeCode = code
    this.body.clear()
    // A request that was taken back in the same breath is never begun.
    if (this.#session.isServer && !this.#hadHead) {
      this.#arrivals = this.#arrivals.filter((arrival) => !(arrival instanceof FieldBlock))
    }
    this.#session.wake(this)
  }

  /** Tells the peer all that has happened. */
  deliver(): void {
    if (this.#fieldBlockCount > fieldBlocksMax && !this.#isAborted)
      this.fail(errorCodes.enhanceYourCalm)
    if (this.#arrivals.length > 0) {
      const arrivals = this.#arrivals
      this.#arrivals = []
      for (const arrival of arrivals) {
        if (arrival instanceof FieldBlock) this.#takeFields(arrival)
        else this.#takeBytes(arrival)
      }
    }
    if (this.isClosed && !this.#isComplete()) this.#breakOff()
    if (this.#held !== undefined) this.#passHeld(this.#held)
    if (this.#held === undefined) {
      // Before `end`, in which the peer may ask whether the connection is idle.
      if (this.isClosed) this.#session.forget(this)
      if (this.#isReceived && !this.#isDelivered) {
        this.#isDelivered = true
        this.#peer?.end(this.#trailers)
      }
    }
    if (this.#isAnsweredEarly() && !this.#isAborted) this.#giveUpRequest()
    if (this.#isFull && (this.#hasRoomAgain || this.isClosed)) {
      this.#isFull = false
      this.#peer?.resume()
    }
  }

  #canSend(): boolean {
    return !this.isClosed && !this.#isAborted && !this.body.isEnded
  }

  /** Of one that is closed. A task's whole answer counts also if it has not waited for the end of the request. */
  #isComplete(): boolean {
    if (!this.#session.isServer) return this.#isReceived
    return this.#isReceived && this.body.isEnded && this.#closeCode === errorCodes.none
  }

  #endBody(): void {
    this.body.isEnded = true
    if (this.#isAnsweredEarly()) this.#session.wake(this)
  }

  #isAnsweredEarly(): boolean {
    return this.#session.isServer && this.body.isEnded && !this.#isDelivered
  }

  /** Who has answered may never read on, and the client would wait for a window for ever. */
  #giveUpRequest(): void {
    const peer = this.#peer
    this.abort()
    peer?.abort()
  }

  #resumeBody(): void {
    if (!this.body.isDeferred) return
    this.body.isDeferred = false
    this.#session.native?.resumeBody(this.id)
  }

  #takeFields(block: FieldBlock): void {
    if (this.#isAborted) return
    if (this.#length === undefined) {
      this.#hadHead = true
      this.#length = this.#readHead(this, block)
    } else if (block.isTooLarge) this.fail(errorCodes.enhanceYourCalm)
    else if (this.#length !== 0 && block.fields.length > 0) this.#trailers = block.fields
  }

  #takeBytes(bytes: Uint8Array): void {
    if (this.#peer !== undefined && (this.#isPeerFull || this.#held !== undefined)) {
      this.#held ??= new ByteQueue()
      this.#held.push(bytes)
    } else this.#pass(bytes)
  }

  #passHeld(held: ByteQueue): void {
    while (held.size > 0 && (!this.#isPeerFull || this.#peer === undefined)) {
      const bytes = held.peek()
      this.#pass(bytes)
      held.drop(bytes.length)
    }
    if (held.size === 0) this.#held = undefined
  }

  #pass(bytes: Uint8Array): void {
    this.#isPeerFull = this.#peer?.data(bytes) === false
    this.#session.native?.consume(this.id, bytes.length)
    this.#flowedBytes = this.#isPeerFull ? 0 : this.#flowedBytes + bytes.length
    if (this.#flowedBytes < this.#windowBytes / 2) return
    // The peer keeps up, so it may be the window that holds the sender back.
    this.#flowedBytes = 0
    if (this.#peer === undefined || this.#isReceived || this.isClosed) return
    this.#windowBytes = this.#session.growWindow(this.id, this.#windowBytes)
  }

  #breakOff(): void {
    const peer = this.#peer
    this.#peer = undefined
    if (this.#held !== undefined) this.#passHeld(this.#held)
    this.#session.forget(this)
    if (peer === undefined || (this.#isDelivered && this.body.isEnded)) return
    const isRefused = this.#closeCode === errorCodes.refusedStream && !this.#hadHead
    if (isRefused && peer.refuse !== undefined) peer.refuse()
    else peer.abort()
  }
}
