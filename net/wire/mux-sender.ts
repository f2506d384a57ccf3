// The sending side of the multiplexer. It splits queued data into frames and packs them by priority
// into records of 16 KiB. A record is built only after the previous record has been sent, so an
// urgent message waits for at most one record. Each record is filled in this order:
//
//   1 control   hello, pong, reset, cancel, credit
//   2 urgent    urgent one-way messages
//   3 small     small requests and replies, up to half of the record
//   4 messages  one-way messages (in order), small and large requests and replies, round-robin
//   5 streams   round-robin within their credit; a quarter of the record is reserved for them

import type { Timers } from '../base/clock.ts'
import { DeltaHistory, deltaFeature, isShortCall, requestDeltaFeature } from './delta-encoding.ts'
import {
  encodeRecord,
  type FrameType,
  frameBytes,
  frameHeaderBytes,
  type MuxFrame,
  makeFrame,
  recordTargetBytes,
} from './frames.ts'
import { aesFeature } from './messages.ts'
import type { MuxStream } from './mux-stream.ts'
import { createSendQueue, type SendQueue } from './send-queue.ts'

/** The transport that sends records. */
export interface RecordWriter {
  /**
   * Sends a record. `onSent` is called when the record has been sent, which may be immediately or
   * never. The writer must not use the bytes after this call returns.
   */
  readonly send: (record: Uint8Array, onSent: () => void) => void
  /** Limits the data of messages and streams in the next record, if the link is slow. */
  readonly dataBytesMax?: () => number
  /** Encrypts all further records with AES-256-GCM. */
  readonly useAes: (direction: 'send') => void
}

export interface MuxSenderOptions {
  readonly link: RecordWriter
  readonly recordBytes: number
  readonly timers: Timers
  /** Called when nothing is left to send. */
  readonly onIdle: () => void
  /**
   * Called when too many control frames are queued, which means that the peer is sending but not
   * reading.
   */
  readonly onOverflow: () => void
}

/** A message that is queued or partly sent. */
interface OutgoingMessage {
  readonly type: FrameType
  readonly id: number
  readonly bytes: Uint8Array
  sentBytes: number
}

/** The minimum free space that a record must have before another frame is added to it. */
const roomBytesMin = 64
/**
 * A request or reply up to this size counts as small and is sent with higher priority. Urgent
 * messages never exceed this size either.
 */
const smallBytesMax = recordTargetBytes / 4
const controlFramesMax = 8_192
const nothing = new Uint8Array(0)

export class MuxSender {
  readonly #options: MuxSenderOptions
  readonly #control: MuxFrame[] = []
  readonly #creditDue = new Set<MuxStream>()
  #sendQueue: SendQueue = createSendQueue()
  /** The one-way message that has been partly sent. */
  #oneWay: OutgoingMessage | undefined
  readonly #small: OutgoingMessage[] = []
  readonly #large: OutgoingMessage[] = []
  /**
   * Selects which queue sends next. The queues of one-way, small and large messages are served in
   * round-robin order.
   */
  #turn = 0
  readonly #readyStreams = new Set<MuxStream>()
  /**
   * The recently sent urgent messages, for delta encoding. It is undefined if the peer lacks that
   * feature.
   */
  #sentUrgent: DeltaHistory | undefined
  /** The same for short requests and replies. */
  #sentCalls: DeltaHistory | undefined
  /** Whether the peer's hello has arrived. */
  #isOpen = false
  #isSending = false
  #isPumping = false
  #isPumpDue = false
  /**
   * The timer of a delayed message. The delay allows the message to share an encrypted record with
   * later data.
   */
  #wait: { readonly ms: number; readonly cancel: () => void } | undefined
  #isAesDue = false
  #isLeaveDue = false
  #isClosed = false
  #messagesSent = 0
  /** The callbacks to run when all non-urgent one-way messages have been sent. */
  readonly #emptied: (() => void)[] = []

  constructor(options: MuxSenderOptions) {
    this.#options = options
    this.attachQueue(this.#sendQueue)
  }

  /** The number of non-urgent one-way messages sent so far. */
  get messagesSent(): number {
    return this.#messagesSent
  }

  /** The number of requests and replies that have not been fully sent. */
  get waitingCount(): number {
    return this.#small.length + this.#large.length
  }

  get isIdle(): boolean {
    if (this.#isSending || this.#isLeaveDue || this.#control.length > 0) return false
    return this.waitingCount === 0 && this.#oneWay === undefined
  }

  get sendQueue(): SendQueue {
    return this.#sendQueue
  }

  attachQueue(queue: SendQueue): void {
    this.#sendQueue = queue
    queue.wake = (mayWaitMs) => {
      if (this.#sendQueue === queue) this.#pumpWithin(mayWaitMs)
    }
    this.pump()
  }

  detachQueue(): void {
    this.#sendQueue = createSendQueue()
  }

  /**
   * Allows all frame types to be sent after the peer's hello has arrived. Until then, only control
   * frames are sent.
   */
  open(features: ReadonlySet<string>): void {
    this.#isOpen = true
    if (features.has(deltaFeature)) this.#sentUrgent = new DeltaHistory()
    if (features.has(requestDeltaFeature)) this.#sentCalls = new DeltaHistory()
    this.#isAesDue = features.has(aesFeature)
  }

  /** Queues a control frame. */
  push(type: FrameType, id: number, payload: Uint8Array = nothing): void {
    if (this.#isClosed) return
    this.#control.push(makeFrame(type, id, payload))
    if (this.#control.length > controlFramesMax) this.#options.onOverflow()
    else this.pump()
  }

  /**
   * Queues a pong unless one is already queued. A single pong responds to all outstanding pings.
   */
  pushPong(): void {
    if (!this.#control.some(({ type }) => type === 'pong')) this.push('pong', 0)
  }

  /** Queues a request or a reply. */
  post(type: FrameType, id: number, bytes: Uint8Array): void {
    if (this.#isClosed) return
    const isSmall = bytes.length + frameHeaderBytes <= smallBytesMax
    ;(isSmall ? this.#small : this.#large).push({ type, id, bytes, sentBytes: 0 })
    this.pump()
  }

  /** Removes a request or reply from the queue. Returns true if no part of it has been sent. */
  withdraw(id: number): boolean {
    for (const queue of [this.#small, this.#large]) {
      const at = queue.findIndex((message) => message.id === id)
      const [message] = at < 0 ? [] : queue.splice(at, 1)
      if (message !== undefined) return message.sentBytes === 0
    }
    return false
  }

  /** Schedules a stream that has data to send. */
  addStream(stream: MuxStream): void {
    this.#readyStreams.add(stream)
    this.pump()
  }

  /** Schedules a frame that grants flow-control credit for a stream. */
  addCredit(stream: MuxStream): void {
    this.#creditDue.add(stream)
    this.pump()
  }

  removeStream(stream: MuxStream): void {
    this.#readyStreams.delete(stream)
    this.#creditDue.delete(stream)
  }

  /**
   * Queues a `leave` frame after the pending requests and replies. The frame announces that this
   * side will start no new requests or streams.
   */
  leave(): void {
    this.#isLeaveDue = true
    this.pump()
  }

  /** Reports whether any non-urgent one-way message is waiting. */
  hasOneWay(): boolean {
    return this.#oneWay !== undefined || this.#sendQueue.hasMessage(false)
  }

  /** Resolves when all non-urgent one-way messages have been sent or the connection has closed. */
  emptied(): Promise<void> {
    return new Promise((resolve) => this.#emptied.push(resolve))
  }

  /** Gives the queue back, and resolves the promises of `emptied` without waiting for the link. */
  abandonQueue(): void {
    this.detachQueue()
    for (const resolve of this.#emptied.splice(0)) resolve()
  }

  /** Stops sending and drops all queued frames. */
  close(): void {
    this.#isClosed = true
    this.#wait?.cancel()
    this.abandonQueue()
    this.#control.length = 0
    this.#small.length = 0
    this.#large.length = 0
    this.#oneWay = undefined
  }

  /**
   * Schedules sending for the end of this event loop iteration, so that all data queued until then
   * can be sent together.
   */
  pump(): void {
    if (this.#isSending || this.#isPumpDue || this.#isClosed) return
    const { soon } = this.#options.timers
    if (soon === undefined) return this.#pumpNow()
    this.#isPumpDue = true
    soon(() => {
      this.#isPumpDue = false
      this.#pumpNow()
    })
  }

  /**
   * Schedules the queued message to be sent within `ms`. If other data is sent before then, the
   * message is sent together with that data.
   */
  #pumpWithin(ms: number): void {
    if (ms === 0) return this.pump()
    if (this.#isClosed || (this.#wait !== undefined && this.#wait.ms <= ms)) return
    this.#wait?.cancel()
    const cancel = this.#options.timers.after(ms, () => {
      this.#wait = undefined
      this.pump()
    })
    this.#wait = { ms, cancel }
  }

  #pumpNow(): void {
    const { link } = this.#options
    while (!this.#isSending && !this.#isClosed) {
      const record = this.#nextRecord()
      if (record === undefined) return this.#options.onIdle()
      this.#wait?.cancel()
      this.#wait = undefined
      this.#isSending = true
      this.#isPumping = true
      link.send(record, this.#onSent)
      this.#isPumping = false
      if (this.#isAesDue) link.useAes('send')
      this.#isAesDue = false
    }
  }

  readonly #onSent = (): void => {
    this.#isSending = false
    if (!this.#isPumping) this.#pumpNow()
  }

  #nextRecord(): Uint8Array | undefined {
    const frames: MuxFrame[] = []
    const { recordBytes } = this.#options
    let room = recordBytes
    const add = (next: MuxFrame | undefined): boolean => {
      if (next === undefined) return false
      frames.push(this.#shortened(next))
      room -= frameBytes(next)
      return true
    }
    while (this.#control.length > 0 && room >= this.#controlBytes()) add(this.#control.shift())
    // Only control frames are sent before the peer's hello, because the peer may be incompatible.
    if (this.#isOpen) {
      if (this.#isAesDue) add(makeFrame('aes', 0, nothing))
      for (const stream of this.#creditDue) {
        if (room < roomBytesMin) break
        this.#creditDue.delete(stream)
        add(makeFrame('credit', stream.id, encodeCount(stream.takeCredit())))
      }
      while (room >= roomBytesMin && add(this.#takeUrgent(room)));
      const dataBytes = Math.min(recordBytes, this.#options.link.dataBytesMax?.() ?? recordBytes)
      room = Math.min(room, dataBytes)
      const share = this.#readyStreams.size > 0 ? dataBytes >> 2 : 0
      // Small requests have priority because workers send their heartbeats as small requests.
      while (room > dataBytes / 2 && add(takeFrom(this.#small, room - share)));
      while (room - share >= roomBytesMin && add(this.#takeMessage(room - share)));
      while (room >= roomBytesMin && add(this.#takeData(room)));
      if (!this.hasOneWay()) for (const resolve of this.#emptied.splice(0)) resolve()
    }
    // `leave` must follow all queued requests, because an idle peer closes the connection when it
    // reads this frame.
    if (this.#isLeaveDue && this.waitingCount === 0 && room >= frameHeaderBytes) {
      this.#isLeaveDue = false
      add(makeFrame('leave', 0, nothing))
    }
    // No record is sent if it would contain only the frame that switches to AES. That frame waits
    // until there are other frames to send.
    return frames.every(({ type }) => type === 'aes') ? undefined : encodeRecord(frames)
  }

  #shortened(frame: MuxFrame): MuxFrame {
    if (this.#sentCalls === undefined || !isShortCall(frame)) return frame
    const { type, id, payload } = frame
    const delta = this.#sentCalls.shorten(payload)
    if (delta !== undefined)
      return makeFrame(type === 'reply' ? 'reply-echo' : 'request-echo', id, delta)
    this.#sentCalls.remember(payload)
    return frame
  }

  #controlBytes(): number {
    return frameHeaderBytes + (this.#control[0]?.payload.length ?? 0)
  }

  #takeUrgent(room: number): MuxFrame | undefined {
    // If the largest possible urgent message would not fit into the rest of this record, urgent
    // messages wait for the next record.
    if (room < smallBytesMax + frameHeaderBytes) return undefined
    const bytes = this.#sendQueue.take(true)
    if (bytes === undefined) return undefined
    const delta = this.#sentUrgent?.shorten(bytes)
    if (delta !== undefined) return makeFrame('echo', 0, delta)
    this.#sentUrgent?.remember(bytes)
    return makeFrame('urgent', 0, bytes)
  }

  /**
   * Takes the next frame. One-way messages, small messages and large messages take turns
   * (round-robin).
   */
  #takeMessage(room: number): MuxFrame | undefined {
    for (let tries = 0; tries < 3; tries++) {
      const turn = this.#turn++ % 3
      const next =
        turn === 0 ? this.#takeOneWay(room) : takeFrom(turn === 1 ? this.#small : this.#large, room)
      if (next !== undefined) return next
    }
    return undefined
  }

  #takeOneWay(room: number): MuxFrame | undefined {
    this.#oneWay ??= this.#nextOneWay()
    const message = this.#oneWay
    if (message === undefined) return undefined
    const part = takePart(message, room)
    if (message.sentBytes === message.bytes.length) {
      this.#oneWay = undefined
      this.#messagesSent++
    }
    return part
  }

  #nextOneWay(): OutgoingMessage | undefined {
    const bytes = this.#sendQueue.take(false)
    return bytes === undefined ? undefined : { type: 'message', id: 0, bytes, sentBytes: 0 }
  }

  #takeData(room: number): MuxFrame | undefined {
    for (const stream of this.#readyStreams) {
      this.#readyStreams.delete(stream)
      const next = stream.take(room)
      // The stream moves to the end of the set, so that the other streams go first.
      if (stream.hasFrame) this.#readyStreams.add(stream)
      if (next !== undefined) return next
    }
    return undefined
  }
}

/** Takes the next frame of the first message in the queue. */
function takeFrom(queue: OutgoingMessage[], room: number): MuxFrame | undefined {
  const [message] = queue
  if (message === undefined) return undefined
  const part = takePart(message, room)
  if (message.sentBytes === message.bytes.length) queue.shift()
  return part
}

/** Takes a frame with as much of the message as fits into `room` bytes. */
function takePart(message: OutgoingMessage, room: number): MuxFrame {
  const { type, id, bytes } = message
  const end = Math.min(bytes.length, message.sentBytes + room - frameHeaderBytes)
  const payload = bytes.subarray(message.sentBytes, end)
  message.sentBytes = end
  return { type, id, isPart: end < bytes.length, payload }
}

function encodeCount(count: number): Uint8Array {
  const bytes = new Uint8Array(4)
  new DataView(bytes.buffer).setUint32(0, count)
  return bytes
}
