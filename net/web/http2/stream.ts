// One HTTP/2 stream with a client or a task. In this file, the "peer" is the other party of the
// stream's exchange.
//
//   nghttp2 --arrive--> arrivals --deliver--> peer      data is held while the peer is full; the window
//                          '--> held ---'               reopens only for data that the peer has accepted
//   nghttp2 <--------- outgoing body <--data-- peer
//
// The callbacks of nghttp2 only record events. The peer is called only from `deliver`, after
// nghttp2 has returned, so the peer may safely call back.

import { ByteQueue } from '../byte-queue.ts'
import {
  type Fields,
  headBytesMax,
  interimBytesMax,
  interimBytesMin,
  type MessageSink,
  type ResponseHead,
  type ResponseSink,
} from '../message.ts'
import { FieldBlock } from './field-block.ts'
import { errorCodes, type Nghttp2Session } from './nghttp2.ts'
import { OutgoingBody } from './outgoing-body.ts'

/** The initial window size of HTTP/2 (RFC 9113, 6.9.2). */
const firstWindowBytes = 65_535
/**
 * Writes below this size are combined with other frames at the end of the event loop iteration.
 * Larger writes are sent immediately, without an extra copy.
 */
const batchBytesMax = 16 * 1024
/** The limit for all header blocks of one stream: interim responses, the final head and trailers. */
const fieldBytesMax = interimBytesMax + 2 * headBytesMax

/**
 * Handles a received head. Returns the length of the body, or undefined if another head will
 * follow.
 */
export type HeadReader = (stream: Http2Stream, block: FieldBlock) => number | undefined

/**
 * The object that receives this stream's incoming message. If the remote server has not processed
 * the request, `refuse` is called instead of `abort`. If the object has no `refuse` method, `abort`
 * is always used.
 */
type Peer = Omit<MessageSink, 'abort'> & {
  readonly abort: (reason: string) => void
  readonly refuse?: () => void
}

/** The operations that a stream needs from its session. */
export interface StreamOwner {
  readonly isServer: boolean
  /** Undefined when the connection has ended. */
  readonly native: Nghttp2Session | undefined
  /**
   * True while no stream can send, because the socket is full or the connection's window is used
   * up.
   */
  readonly isCongested: boolean
  /** Marks the stream as having events to deliver. */
  readonly wake: (stream: Http2Stream) => void
  /**
   * Calls the stream's `onRoom` when the stream's buffered body has been sent and the connection is
   * no longer congested. This lets all streams share a slow network. nghttp2 would otherwise send
   * data only for the oldest stream.
   */
  readonly awaitRoom: (stream: Http2Stream) => void
  /**
   * Resets the stream without an error, one or two seconds after its response has been sent. Most
   * clients close the stream before then. The delay is needed because curl 7.88 drops a response
   * that arrives together with the reset.
   */
  readonly resetAfterEnd: (stream: Http2Stream) => void
  /** Enlarges a stream's window as far as the limits allow, and returns the new size. */
  readonly growWindow: (id: number, size: number) => number
  /** Removes a stream that is closed and has no data left to deliver. */
  readonly forget: (stream: Http2Stream) => void
  /**
   * Delivers events and sends frames at the end of this event loop iteration. If no iteration is in
   * progress, this work can happen immediately, so callbacks can run before this function returns.
   */
  readonly schedule: () => void
  /**
   * Sends the pending frames. Sending can cause events, which this function does not deliver. Call
   * `schedule` afterwards to deliver them.
   */
  readonly flush: () => void
}

export class Http2Stream implements ResponseSink {
  readonly id: number
  readonly body = new OutgoingBody()
  /** True while the stream is in the session's list of streams with events to deliver. */
  isAwake = false
  readonly #session: StreamOwner
  readonly #readHead: HeadReader
  /**
   * The receiver of this stream's incoming message. It is undefined before proxying starts and
   * after the request has been aborted.
   */
  #peer: Peer | undefined
  /**
   * The events to deliver. Their bytes point into the socket's read buffer, and are valid only
   * until `onData` returns.
   */
  #arrivals: (FieldBlock | Uint8Array)[] = []
  #held: ByteQueue | undefined
  #trailers: Fields | undefined
  #hadHead = false
  /** The length of the incoming body, once the final head has arrived. */
  #length: number | undefined
  #isReceived = false
  #isDelivered = false
  #isPeerFull = false
  #windowBytes = firstWindowBytes
  /**
   * The number of body bytes that the receiver (`#peer`) has accepted. The count is reset to 0
   * whenever the receiver is full or the flow-control window grows.
   */
  #flowedBytes = 0
  #fieldBytes = 0
  /** True after the `data` method has returned false. */
  #isFull = false
  #hasRoomAgain = false
  #isAborted = false
  /**
   * The head of an error response to an unfinished upload. It waits for the end of a small body,
   * for at most two calls of `expire`. When curl sees such a head, it ends the request short of its
   * Content-Length. nghttp2 then resets the stream, which would cut the response off.
   */
  #early: { readonly head: ResponseHead; isDue: boolean } | undefined
  /** The stream's error code, which is set when nghttp2 closes the stream. */
  #closeCode: number | undefined
  /** Why the stream was closed. It is logged if the stream was incomplete. */
  #closeReason = ''

  constructor(session: StreamOwner, id: number, readHead: HeadReader) {
    this.#session = session
    this.id = id
    this.#readHead = readHead
  }

  /** The number of bytes by which the stream's window has grown. */
  get grownBytes(): number {
    return this.#windowBytes - firstWindowBytes
  }

  get isClosed(): boolean {
    return this.#closeCode !== undefined
  }

  /** True if the stream completed normally or was aborted by this side. */
  get isBlameless(): boolean {
    return this.#isAborted || this.#isComplete()
  }

  /** Sets the receiver of the stream's incoming data. */
  join(peer: Peer): void {
    this.#peer = peer
  }

  head(head: ResponseHead): void {
    if (!this.#canSend()) return
    // A final response head (status 200 or above) also ends the stream if the response has no body.
    if (head.status >= 200 && head.length === 0) this.#endBody()
    if (head.status >= 300 && head.length !== 0 && !this.#isReceived)
      this.#early = { head, isDue: false }
    else this.#submit(head)
  }

  /** Limits the wait of an early response head. It is called once a second. */
  expire(): void {
    if (this.#early?.isDue === true) this.#submitEarly()
    else if (this.#early !== undefined) this.#early.isDue = true
  }

  #submitEarly(): void {
    const head = this.#early?.head
    this.#early = undefined
    if (head !== undefined && !this.isClosed) this.#submit(head)
  }

  #submit(head: ResponseHead): void {
    if (this.#session.native?.submitResponse(this.id, head) === false)
      this.fail(errorCodes.internal, 'the response headers are too large for HTTP/2')
    this.#session.schedule()
  }

  data(bytes: Uint8Array): boolean {
    if (this.body.size + bytes.length >= batchBytesMax || this.#session.isCongested)
      this.#submitEarly()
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
    this.#submitEarly()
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
    this.#submitEarly()
    // nghttp2 drops the unsent frames of a stream that is reset, so a partial response is sent first.
    if (this.#session.isServer && !this.isClosed && !this.body.isEnded) this.#session.flush()
    if (!this.isClosed) {
      const { isServer, native } = this.#session
      // If the response is already complete, it is still delivered to the client. Only the rest of
      // the request is discarded (RFC 9113, 8.1).
      if (isServer && this.body.isEnded) this.#session.resetAfterEnd(this)
      else native?.submitReset(this.id, isServer ? errorCodes.internal : errorCodes.cancel)
    }
    this.#session.wake(this)
    this.#session.schedule()
  }

  /** Resets the stream and aborts the exchange. */
  fail(code: number, reason: string): void {
    const peer = this.#peer
    this.#session.native?.submitReset(this.id, code)
    this.abort()
    peer?.abort(reason)
  }

  /** Records a received header block or body chunk. An nghttp2 callback calls this method. */
  onArrival(arrival: FieldBlock | Uint8Array): void {
    if (arrival instanceof FieldBlock)
      this.#fieldBytes += Math.max(arrival.sizeBytes, interimBytesMin)
    if (this.#fieldBytes <= fieldBytesMax || !(arrival instanceof FieldBlock)) {
      this.#arrivals.push(arrival)
    }
    this.#session.wake(this)
  }

  /** Records that END_STREAM has arrived. It is called from a callback of nghttp2. */
  onReceived(): void {
    this.#isReceived = true
    this.#session.wake(this)
  }

  /** Records that the buffered body has been sent. */
  onRoom(): void {
    this.#hasRoomAgain = true
    this.#session.wake(this)
  }

  /** Records that nghttp2 has closed the stream, or that the connection has closed. */
  onClose(code: number, reason: string): void {
    this.#closeReason = reason
    this.#closeCode = code
    this.body.clear()
    // If a request's headers and its RST_STREAM arrive in the same socket read, the request is
    // never forwarded.
    if (this.#session.isServer && !this.#hadHead) {
      this.#arrivals = this.#arrivals.filter((arrival) => !(arrival instanceof FieldBlock))
    }
    this.#session.wake(this)
  }

  /**
   * Passes all recorded events to the object that receives this stream's incoming message (`Peer`).
   */
  deliver(): void {
    if (this.#fieldBytes > fieldBytesMax && !this.#isAborted)
      this.fail(errorCodes.enhanceYourCalm, 'the task sent too many interim (1xx) responses')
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
      // The stream is removed from the session before `end` is called, because the code that
      // handles `end` can check whether the connection is idle.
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

  /**
   * Reports whether a closed stream has completed successfully. A stream to a task counts as
   * complete if the whole response has arrived, even if the request had not ended.
   */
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

  /**
   * Aborts the upload of a request that the task has already answered. The task might never read
   * the rest of the request, and the client would then wait forever for a flow-control window
   * update.
   */
  #giveUpRequest(): void {
    const peer = this.#peer
    this.abort()
    peer?.abort('the response ended before the request')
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
    } else if (block.isTooLarge)
      this.fail(
        errorCodes.enhanceYourCalm,
        `the trailers exceed the limit of ${headBytesMax} bytes`,
      )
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
    // The receiver accepts data as fast as it arrives. The flow-control window might therefore be
    // what limits the sender, so the window should grow.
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
    else peer.abort(this.#closeReason)
  }
}
