// One connection of HTTP/2, the same towards a client and towards a task: it joins a byte stream, nghttp2 and the
// streams, and keeps the limits that nghttp2 leaves to its user.
//
//   onData:            nghttp2 reads, streams take notes -> the streams deliver
//   end of the turn:   nghttp2 writes all that the turn has brought, in one piece
//
// Memory is bounded by the windows of the streams (64 kB each, and what they have grown by), by one piece of a body
// for each stream, and by overflowBytesMax. The connection's own window never binds, so no stream can stall another.

import { present } from '../../../core/base/assert.ts'
import type { ByteStream, ByteStreamUser } from '../connection.ts'
import { headBytesMax, headMsMax } from '../message.ts'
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

/** Of one connection at a time. */
export const streamsMax = 100
const connectionWindowBytes = 2 ** 30
/** A client may be far away: 4 MB in 100 ms are 320 Mbit/s. A task is near, and often faster than its client. */
const clientWindowBytesMax = 4 * 2 ** 20
const taskWindowBytesMax = 2 ** 20
/** By which the windows of one connection may have grown together. */
const grownBytesMax = 8 * 2 ** 20
/** Heads and answers to frames that may be written for a side that sends and does not read; a write counts 1 kB or more. */
const overflowBytesMax = 2 * 2 ** 20
const writeBytesMin = 1024
/**
 * A token bucket for streams that a client resets, or makes us reset or refuse (CVE-2023-44487, CVE-2025-8671): they
 * cost work and do not count among its 100. Each second fills it, and each stream that ends well. When it is empty
 * the connection retires, for honest clients cancel too; as much again in the same read ends it at once.
 */
const failuresMax = 500
const failuresPerSecond = 50
/** Decoding a head that is too large costs as much as many others. */
const largeHeadFailures = 10

export class Http2Session implements ByteStreamUser, SessionUser, StreamOwner {
  readonly isServer: boolean
  native: Nghttp2Session | undefined
  /** How many streams the other side takes at a time. */
  remoteStreamsMax = streamsMax
  readonly #bytes: ByteStream
  readonly #readRequest: HeadReader | undefined
  /** Those that are open, and closed ones whose peer has not taken all. */
  readonly #streams = new Map<number, Http2Stream>()
  readonly #awake: Http2Stream[] = []
  #awaitingRoom: Set<Http2Stream> | undefined
  /** Those whose request is no longer wanted; true once the answer was seen to have left. */
  #answered: Map<Http2Stream, boolean> | undefined
  /** The last stream of the other side that was taken. */
  #lastId = 0
  /** The field block that is being read, and its stream. */
  #block: FieldBlock | undefined
  #blockId = 0
  /** Since when the preface or a field block is awaited. */
  #headSinceMs: number | undefined
  #grownBytes = 0
  #failuresLeft = failuresMax
  #isSocketFull = false
  /** Written since it is. */
  #overflowBytes = 0
  #isWindowShut = false
  #isRetired = false
  /** There may be something to deliver or to send. */
  #hasWork = false
  #isScheduled = false
  #isBusy = false

  /** With `readRequest` it is the server of the connection, else its client. */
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

  /** Makes the stream for an id that nghttp2 has given. */
  open(id: number, readHead: HeadReader): Http2Stream {
    const stream = new Http2Stream(this, id, readHead)
    this.#streams.set(id, stream)
    return stream
  }

  retire(): void {
    if (this.#isRetired) return
    this.#isRetired = true
    // Towards a task GOAWAY would overtake the requests that still wait to be sent: there it follows the last stream.
    if (this.isServer) this.native?.submitGoaway(this.#lastId)
    this.schedule()
  }

  /** Once a second. */
  expire(nowMs: number): void {
    this.#failuresLeft = Math.min(failuresMax, this.#failuresLeft + failuresPerSecond)
    this.#resetAnswered()
    if (this.#headSinceMs === undefined || nowMs - this.#headSinceMs < headMsMax) return
    this.#terminate(errorCodes.enhanceYourCalm)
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

  /** Without WINDOW_UPDATEs nothing can go on; and this is how most clients say that they have left. */
  onEnd(): void {
    this.flush()
    this.#terminate(errorCodes.none)
    this.schedule()
  }

  onBreak(): void {
    this.#release()
    this.schedule()
  }

  onDrain(): void {
    this.#isSocketFull = false
    this.#overflowBytes = 0
    this.schedule()
  }

  onFieldsBegin(id: number): boolean {
    this.#block = new FieldBlock()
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
    stream?.onClose(code)
    if (id === this.#blockId) {
      // nghttp2 has refused the block, and tells of it no more.
      this.#block = undefined
      this.#headSinceMs = undefined
    }
    if (!this.isServer) return
    if (stream?.isBlameless !== true) this.#failuresLeft--
    else if (this.#failuresLeft < failuresMax) this.#failuresLeft++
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

  #receive(bytes: Buffer): void {
    const code = this.native?.receive(bytes)
    if (code !== undefined) this.#terminate(code)
    if (this.#failuresLeft < 0) this.retire()
    if (this.native?.hasQueuedFrames() === true) {
      // What nghttp2 refuses, by RST_STREAM or GOAWAY, is closed only when that is sent: so at once, also into a full
      // socket, before it becomes a request.
      this.#send()
      this.#closeIfDone()
    }
    if (this.#overflowBytes > overflowBytesMax) this.#terminate(errorCodes.enhanceYourCalm)
  }

  #send(): void {
    const { native } = this
    if (native === undefined) return
    if (native.send(this.#isSocketFull)) this.#isWindowShut = native.remoteWindow() <= 0
    else this.#terminate(errorCodes.internal)
  }

  #onHeaders(id: number, block: FieldBlock, isEnd: boolean): void {
    block.isEnd = isEnd
    if (block.isTooLarge && this.isServer) this.#failuresLeft -= largeHeadFailures
    let stream = this.#streams.get(id)
    if (stream === undefined) {
      // Our GOAWAY may not have left yet.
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

  /** Resets the streams whose answers had left a second ago. */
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
      this.#terminate(errorCodes.none)
    } else if (!this.native.wantsRead()) {
      this.#release()
      this.#bytes.close()
    }
  }

  /** Says GOAWAY and closes. Who has not read what was sent before is not waited for. */
  #terminate(code: number): void {
    if (this.native === undefined) return
    const isHeard = !this.#isSocketFull || code === errorCodes.none
    this.#release()
    if (isHeard) {
      this.#bytes.write(goawayFrame(this.#lastId, code))
      this.#bytes.close()
    } else this.#bytes.reset()
  }

  /** After a bug the thread goes on: so nothing may stay behind, least of all bytes that are the socket's. */
  #endByFault(error: unknown): never {
    this.#terminate(errorCodes.internal)
    while (this.#awake.length > 0) {
      try {
        this.#deliver()
      } catch {
        // The first fault is the one that is told.
      }
    }
    throw error
  }

  /** Frees nghttp2's memory. Whole answers of a task are still delivered; all else is broken off. */
  #release(): void {
    this.native?.close()
    this.native = undefined
    this.#block = undefined
    this.#headSinceMs = undefined
    for (const stream of this.#streams.values()) {
      if (!stream.isClosed) stream.onClose(errorCodes.cancel)
    }
  }
}
