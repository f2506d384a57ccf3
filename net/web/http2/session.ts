// One HTTP/2 connection with a client or a task. It connects a byte stream, nghttp2 and the HTTP/2
// streams, and enforces the limits that nghttp2 leaves to the application.
//
//   onData:                  nghttp2 parses and the streams record events -> the streams deliver them
//   end of loop iteration:   nghttp2 writes all output of the iteration at once
//
// Memory is bounded by the stream windows (64 kB each, plus their growth), one body chunk per
// stream, and overflowBytesMax. The connection's flow-control window is so large that it never runs
// out, so one stream cannot stall another.

import { present } from '../../../core/base/assert.ts'
import type { ByteStream, ByteStreamUser } from '../connection.ts'
import { quote } from '../failure-log.ts'
import { fieldsMax, headBytesMax, headMsMax } from '../message.ts'
import { describeReset } from './error-names.ts'
import { FieldBlock } from './field-block.ts'
import {
  type BodySource,
  errorCodes,
  frameTypes,
  goawayFrame,
  Nghttp2Session,
  type SessionUser,
  settingIds,
} from './nghttp2.ts'
import { type HeadReader, Http2Stream, type StreamOwner } from './stream.ts'

/** The maximum number of concurrent streams per connection. */
export const streamsMax = 100
const connectionWindowBytes = 2 ** 30
/**
 * The maximum sizes of a stream's flow-control window, for clients and for tasks. A client can be
 * far away, and a 4 MB window allows 320 Mbit/s at a round trip of 100 ms. A smaller window is
 * enough for tasks, because tasks are nearby and often send faster than their clients can receive.
 */
const clientWindowBytesMax = 4 * 2 ** 20
const taskWindowBytesMax = 2 ** 20
/**
 * The maximum number of bytes by which the flow-control windows of all streams on one connection
 * can grow in total.
 */
const grownBytesMax = 8 * 2 ** 20
/**
 * The maximum number of bytes of headers and acknowledgements that are buffered for a peer that
 * keeps sending but does not read. Each write counts as at least 1 kB.
 */
const overflowBytesMax = 2 * 2 ** 20
const writeBytesMin = 1024
/**
 * The size of a token bucket that limits failed streams (CVE-2023-44487, CVE-2025-8671). A stream
 * fails if the client resets it, or causes the proxy to reset or refuse it. Such streams cost work
 * but do not count toward the limit of 100 concurrent streams.
 *
 * Tokens are added every second and for each successful stream. When the bucket is empty, the
 * connection is closed. The close is graceful, because legitimate clients cancel requests too.
 * However, the connection is closed immediately if the remaining data from the same socket read
 * causes another `failuresMax` failures.
 */
const failuresMax = 500
const failuresPerSecond = 50
/** An oversized head counts as this many failures, because decoding it is expensive. */
const largeHeadFailures = 10

export class Http2Session implements ByteStreamUser, SessionUser, StreamOwner {
  readonly isServer: boolean
  native: Nghttp2Session | undefined
  /** The number of concurrent streams that the peer allows. */
  remoteStreamsMax = streamsMax
  readonly #bytes: ByteStream
  readonly #readRequest: HeadReader | undefined
  /** The open streams, and closed streams that still have data to deliver. */
  readonly #streams = new Map<number, Http2Stream>()
  readonly #awake: Http2Stream[] = []
  #awaitingRoom: Set<Http2Stream> | undefined
  /**
   * The streams whose response began before the client had finished sending the request. The value
   * is true once the whole response has been sent.
   */
  #answered: Map<Http2Stream, boolean> | undefined
  /** The ID of the last stream that was accepted from the peer. */
  #lastId = 0
  /** The HTTP/2 header block that is being read, and the stream to which it belongs. */
  #block: FieldBlock | undefined
  #blockId = 0
  /**
   * The time at which this session began to wait for the connection preface or for the rest of a
   * field block.
   */
  #headSinceMs: number | undefined
  /** The latest protocol violation by a task, until a stream has been closed because of it. */
  #violation: string | undefined
  /** The ID of the stream that the peer has reset most recently. */
  #resetId = 0
  #grownBytes = 0
  #failuresLeft = failuresMax
  #isSocketFull = false
  /** The bytes that have been written since the socket became full. */
  #overflowBytes = 0
  #isWindowShut = false
  #isRetired = false
  /** True if there may be events to deliver or frames to send. */
  #hasWork = false
  #isScheduled = false
  #isBusy = false

  /** The session is the server if `readRequest` is given, and the client otherwise. */
  constructor(bytes: ByteStream, readRequest?: HeadReader) {
    this.isServer = readRequest !== undefined
    this.#bytes = bytes
    this.#readRequest = readRequest
    this.#headSinceMs = bytes.nowMs()
    this.native = new Nghttp2Session(this.isServer ? 'server' : 'client', this)
    this.native.submitSettings([
      this.isServer ? [settingIds.maxConcurrentStreams, streamsMax] : [settingIds.enablePush, 0],
      [settingIds.maxHeaderListSize, headBytesMax],
    ])
    this.native.setWindow(0, connectionWindowBytes)
    bytes.use(this)
    this.schedule()
  }

  get streamCount(): number {
    return this.#streams.size
  }

  get isIdle(): boolean {
    return this.#streams.size === 0 && this.#block === undefined
  }

  get isCongested(): boolean {
    return this.#isSocketFull || this.#isWindowShut
  }

  get isRetired(): boolean {
    return this.#isRetired
  }

  /** Creates the stream object for an ID that nghttp2 has assigned. */
  open(id: number, readHead: HeadReader): Http2Stream {
    const stream = new Http2Stream(this, id, readHead)
    this.#streams.set(id, stream)
    return stream
  }

  retire(): void {
    if (this.#isRetired) return
    this.#isRetired = true
    // Send GOAWAY to a client immediately. A task gets the GOAWAY only after the last stream has
    // ended, because the GOAWAY would overtake requests that are still queued.
    if (this.isServer) this.native?.submitGoaway(this.#lastId)
    this.schedule()
  }

  /** Refills the token bucket and enforces the timeouts. It is called once a second. */
  expire(nowMs: number): void {
    this.#failuresLeft = Math.min(failuresMax, this.#failuresLeft + failuresPerSecond)
    this.#resetAnswered()
    for (const stream of this.#streams.values()) stream.expire()
    if (this.#headSinceMs === undefined || nowMs - this.#headSinceMs < headMsMax) return
    this.#terminate(errorCodes.enhanceYourCalm, 'the headers did not arrive in time')
    this.schedule()
  }

  onData(bytes: Buffer): void {
    this.#isBusy = true
    try {
      this.#receive(bytes)
      this.#deliver()
    } catch (error) {
      this.#endByFault(error)
    } finally {
      this.#isBusy = false
    }
    this.schedule()
  }

  /**
   * A half-close ends the session, because streams cannot continue without WINDOW_UPDATE frames.
   * Most clients disconnect this way.
   */
  onEnd(): void {
    this.flush()
    this.#terminate(errorCodes.none, 'the task closed the HTTP/2 connection')
    this.schedule()
  }

  onBreak(reason: string): void {
    this.#release(reason)
    this.schedule()
  }

  onDrain(): void {
    this.#isSocketFull = false
    this.#overflowBytes = 0
    this.schedule()
  }

  onFieldsBegin(id: number): boolean {
    this.#block = new FieldBlock(this.isServer ? fieldsMax : Infinity)
    this.#blockId = id
    this.#headSinceMs = this.#bytes.nowMs()
    return this.#failuresLeft >= -failuresMax
  }

  onField(name: string, value: string): boolean {
    return present(this.#block, 'the field block').add(name, value)
  }

  onFrame(type: number, id: number, isEnd: boolean): void {
    const block = this.#block
    this.#block = undefined
    this.#headSinceMs = undefined
    if (type === frameTypes.headers) this.#onHeaders(id, present(block, 'the field block'), isEnd)
    else if (type === frameTypes.data && isEnd) this.#streams.get(id)?.onReceived()
    else if (type === frameTypes.reset) this.#resetId = id
    else if (type === frameTypes.settings && this.native !== undefined) {
      const limit = this.native.remoteSetting(settingIds.maxConcurrentStreams)
      this.remoteStreamsMax = Math.min(streamsMax, limit)
    }
  }

  onChunk(id: number, bytes: Uint8Array): void {
    const stream = this.#streams.get(id)
    if (stream === undefined) this.native?.consume(id, bytes.length)
    else stream.onArrival(bytes)
  }

  onClose(id: number, code: number): void {
    const stream = this.#streams.get(id)
    stream?.onClose(code, this.isServer ? '' : this.#describeClose(id, code))
    if (id === this.#blockId) {
      // nghttp2 has rejected the field block, and will not report its end.
      this.#block = undefined
      this.#headSinceMs = undefined
    }
    if (!this.isServer) return
    if (stream?.isBlameless !== true) this.#failuresLeft--
    else if (this.#failuresLeft < failuresMax) this.#failuresLeft++
  }

  onViolation(message: string): void {
    if (this.isServer) return
    // The frame type and the stream ID would make each occurrence look like a different failure.
    const text = message.replace(/ was received: frame type: \d+, stream: \d+,/, ':')
    this.#violation = `the task violated HTTP/2: ${quote(text)}`
  }

  bodyOf(id: number): BodySource | undefined {
    return this.#streams.get(id)?.body
  }

  onOutput(bytes: Uint8Array): boolean {
    if (this.#isSocketFull) this.#overflowBytes += Math.max(bytes.length, writeBytesMin)
    if (!this.#bytes.write(bytes)) this.#isSocketFull = true
    return !this.#isSocketFull
  }

  wake(stream: Http2Stream): void {
    if (stream.isAwake) return
    stream.isAwake = true
    this.#awake.push(stream)
  }

  awaitRoom(stream: Http2Stream): void {
    this.#awaitingRoom ??= new Set()
    this.#awaitingRoom.add(stream)
  }

  resetAfterEnd(stream: Http2Stream): void {
    this.#answered ??= new Map()
    this.#answered.set(stream, false)
  }

  growWindow(id: number, size: number): number {
    const sizeMax = this.isServer ? clientWindowBytesMax : taskWindowBytesMax
    const grown = Math.min(4 * size, sizeMax, size + grownBytesMax - this.#grownBytes)
    this.#grownBytes += grown - size
    if (grown > size) this.native?.setWindow(id, grown)
    return grown
  }

  forget(stream: Http2Stream): void {
    if (!this.#streams.delete(stream.id)) return
    this.#grownBytes -= stream.grownBytes
    this.#awaitingRoom?.delete(stream)
    this.#answered?.delete(stream)
  }

  schedule(): void {
    this.#hasWork = true
    if (this.#isScheduled || this.#isBusy) return
    this.#isScheduled = true
    this.#bytes.soon(this.#work)
  }

  flush(): void {
    if (!this.#isSocketFull) this.#send()
  }

  readonly #work = (): void => {
    this.#isScheduled = false
    this.#isBusy = true
    try {
      while (this.#hasWork || this.#awake.length > 0) {
        this.#deliver()
        this.#hasWork = false
        this.flush()
        this.#wakeWaiting()
      }
      this.#closeIfDone()
      this.#deliver()
    } catch (error) {
      this.#endByFault(error)
    } finally {
      this.#isBusy = false
    }
  }

  #describeClose(id: number, code: number): string {
    if (id === this.#resetId) return describeReset(code)
    if (code === errorCodes.none) return 'the task ended the HTTP/2 stream early'
    const violation = this.#violation
    this.#violation = undefined
    return violation ?? 'the task sent a malformed HTTP/2 response, or a body of the wrong length'
  }

  #receive(bytes: Buffer): void {
    const code = this.native?.receive(bytes)
    if (code === errorCodes.enhanceYourCalm)
      this.#terminate(code, 'the task sent oversized headers or a flood of HTTP/2 frames')
    else if (code !== undefined) this.#terminate(code, 'the task sent invalid HTTP/2 frames')
    if (this.#failuresLeft < 0) this.retire()
    if (this.native?.hasQueuedFrames() === true) {
      // Send the queued frames now, even if the socket is full. nghttp2 keeps a rejected stream
      // open until the RST_STREAM or GOAWAY frame for that stream has been sent. While the stream
      // is open, the proxy could mistake it for a valid request and forward it.
      this.#send()
      this.#closeIfDone()
    }
    if (this.#overflowBytes > overflowBytesMax)
      this.#terminate(errorCodes.enhanceYourCalm, 'the task keeps sending but does not read')
  }

  #send(): void {
    const { native } = this
    if (native === undefined) return
    if (native.send(this.#isSocketFull)) this.#isWindowShut = native.remoteWindow() <= 0
    else this.#terminate(errorCodes.internal, 'the proxy could not send HTTP/2 frames')
  }

  #onHeaders(id: number, block: FieldBlock, isEnd: boolean): void {
    block.isEnd = isEnd
    if (block.isTooLarge && this.isServer) this.#failuresLeft -= largeHeadFailures
    let stream = this.#streams.get(id)
    if (stream === undefined) {
      // The peer can still open streams until the GOAWAY has been sent, so those streams are
      // refused here.
      if (this.#isRetired) {
        this.native?.submitReset(id, errorCodes.refusedStream)
        return
      }
      stream = this.open(id, present(this.#readRequest, 'the reader of requests'))
      this.#lastId = id
    }
    stream.onArrival(block)
    if (isEnd) stream.onReceived()
  }

  #deliver(): void {
    for (let stream = this.#awake.shift(); stream !== undefined; stream = this.#awake.shift()) {
      stream.isAwake = false
      stream.deliver()
    }
  }

  #wakeWaiting(): void {
    if (this.#awaitingRoom === undefined || this.isCongested) return
    for (const stream of this.#awaitingRoom) {
      if (stream.body.size > 0) continue
      this.#awaitingRoom.delete(stream)
      stream.onRoom()
    }
  }

  /**
   * Resets streams on which the client has not finished its request. A stream is reset only if its
   * whole response was sent at least a second ago.
   */
  #resetAnswered(): void {
    for (const [stream, hadLeft] of this.#answered ?? []) {
      if (hadLeft) {
        this.native?.submitReset(stream.id, errorCodes.none)
        this.schedule()
      } else this.#answered?.set(stream, this.native?.hasSentEnd(stream.id) === true)
    }
  }

  #closeIfDone(): void {
    if (this.native === undefined) return
    if (!this.isServer && this.#isRetired && this.#streams.size === 0) {
      this.#terminate(errorCodes.none, 'the proxy closed the connection')
    } else if (!this.native.wantsRead()) {
      this.#release('the HTTP/2 connection ended with a protocol error')
      this.#bytes.close()
    }
  }

  /**
   * Sends GOAWAY and closes the connection. If the connection has failed and the peer is not
   * reading, the TCP connection is reset instead.
   */
  #terminate(code: number, reason: string): void {
    if (this.native === undefined) return
    const isHeard = !this.#isSocketFull || code === errorCodes.none
    this.#release(reason)
    if (isHeard) {
      this.#bytes.write(goawayFrame(this.#lastId, code))
      this.#bytes.close()
    } else this.#bytes.reset()
  }

  /**
   * Cleans up after an error that indicates a bug, and rethrows the error. The thread keeps running
   * and will reuse the shared read buffer, so no stream may keep a reference to that buffer.
   */
  #endByFault(error: unknown): never {
    this.#terminate(errorCodes.internal, 'the proxy had an internal error')
    while (this.#awake.length > 0) {
      try {
        this.#deliver()
      } catch {
        // Only the first error is reported.
      }
    }
    throw error
  }

  /**
   * Frees nghttp2's memory. Complete responses from a task are still delivered, and all other
   * streams are aborted.
   */
  #release(reason: string): void {
    this.native?.close()
    this.native = undefined
    this.#block = undefined
    this.#headSinceMs = undefined
    for (const stream of this.#streams.values()) {
      if (!stream.isClosed) stream.onClose(errorCodes.cancel, this.#violation ?? reason)
    }
  }
}
