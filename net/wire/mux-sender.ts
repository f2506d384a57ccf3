// The sending side of the multiplexer: priority scheduling. What waits is cut into frames, and those are put
// together into records of 16 KiB. A record is built only when the one before it has left, so that an urgent
// message waits for one record at most. Into each go, as far as there is room:
//
//   1 control   hello, pong, reset, cancel, credit
//   2 urgent    urgent one-way messages
//   3 small     small requests and replies, up to half of the record
//   4 messages  one-way (in order) | small | large requests and replies: a frame of each in turn
//   5 streams   a frame of each in turn, as far as their credit goes; they have a quarter at least

import type { Timers } from '../base/clock.ts'
import { DeltaMemory, deltaFeature } from './delta-encoding.ts'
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

/** Where records go. */
export interface RecordWriter {
  /**
   * `onSent` is called when the record has left, which may be at once, or never. The bytes are the
   * writer's only until this returns.
   */
  readonly send: (record: Uint8Array, onSent: () => void) => void
  /** From the next record on, they are encrypted by AES-256-GCM. */
  readonly useAes: (direction: 'send') => void
}

export interface MuxSenderOptions {
  readonly link: RecordWriter
  readonly recordBytes: number
  readonly timers: Timers
  /** All has left. */
  readonly onIdle: () => void
  /** Too many control frames wait: the peer asks and does not read. */
  readonly onOverflow: () => void
}

/** A message on its way out. */
interface OutgoingMessage {
  readonly type: FrameType
  readonly id: number
  readonly bytes: Uint8Array
  sentBytes: number
}

/** Less room than this is not worth a frame. */
const roomBytesMin = 64
/** Up to this size a request or reply is small, and an urgent message fits. */
const smallBytesMax = recordTargetBytes / 4
const controlFramesMax = 8_192
const nothing = new Uint8Array(0)

export class MuxSender {
  readonly #options: MuxSenderOptions
  readonly #control: MuxFrame[] = []
  readonly #creditDue = new Set<MuxStream>()
  #sendQueue: SendQueue = createSendQueue()
  /** The one-way message of which a part has left. */
  #oneWay: OutgoingMessage | undefined
  readonly #small: OutgoingMessage[] = []
  readonly #large: OutgoingMessage[] = []
  /** Whose turn it is of one-way messages, small ones and large ones. */
  #turn = 0
  readonly #readyStreams = new Set<MuxStream>()
  /** Urgent messages that have left, for delta encoding; undefined if the peer does not know it. */
  #sentUrgent: DeltaMemory | undefined
  /** The peer's hello has come. */
  #isOpen = false
  #isSending = false
  #isPumping = false
  #isPumpDue = false
  /** Something waits for a record to leave with. */
  #wait: { readonly ms: number; readonly cancel: () => void } | undefined
  #isAesDue = false
  #isLeaveDue = false
  #isClosed = false
  #messagesSent = 0
  /** Wait until no ordinary one-way message is left to be sent. */
  readonly #emptied: (() => void)[] = []

  constructor(options: MuxSenderOptions) {
    this.#options = options
    this.attachQueue(this.#sendQueue)
  }

  /** Ordinary one-way messages that have left so far. */
  get messagesSent(): number {
    return this.#messagesSent
  }

  /** Requests and replies that have not left. */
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

  /** The peer's hello has come: from now on more than control frames may leave. */
  open(features: ReadonlySet<string>): void {
    this.#isOpen = true
    if (features.has(deltaFeature)) this.#sentUrgent = new DeltaMemory()
    this.#isAesDue = features.has(aesFeature)
  }

  /** A control frame. */
  push(type: FrameType, id: number, payload: Uint8Array = nothing): void {
    if (this.#isClosed) return
    this.#control.push(makeFrame(type, id, payload))
    if (this.#control.length > controlFramesMax) this.#options.onOverflow()
    else this.pump()
  }

  /** One answer to all pings that wait for theirs. */
  pushPong(): void {
    if (!this.#control.some(({ type }) => type === 'pong')) this.push('pong', 0)
  }

  /** A request or reply. */
  post(type: FrameType, id: number, bytes: Uint8Array): void {
    if (this.#isClosed) return
    const isSmall = bytes.length + frameHeaderBytes <= smallBytesMax
    ;(isSmall ? this.#small : this.#large).push({ type, id, bytes, sentBytes: 0 })
    this.pump()
  }

  /** Takes back a request or reply. True if nothing of it has left. */
  withdraw(id: number): boolean {
    for (const queue of [this.#small, this.#large]) {
      const at = queue.findIndex((message) => message.id === id)
      const [message] = at < 0 ? [] : queue.splice(at, 1)
      if (message !== undefined) return message.sentBytes === 0
    }
    return false
  }

  /** The stream has something to send. */
  addStream(stream: MuxStream): void {
    this.#readyStreams.add(stream)
    this.pump()
  }

  /** The stream has credit to give. */
  addCredit(stream: MuxStream): void {
    this.#creditDue.add(stream)
    this.pump()
  }

  removeStream(stream: MuxStream): void {
    this.#readyStreams.delete(stream)
    this.#creditDue.delete(stream)
  }

  /** Says behind all that waits that nothing new will come. */
  leave(): void {
    this.#isLeaveDue = true
    this.pump()
  }

  /** Whether ordinary one-way messages wait here. */
  hasOneWay(): boolean {
    return this.#oneWay !== undefined || this.#sendQueue.hasMessage(false)
  }

  /** Resolves when all ordinary one-way messages have left, or the connection has ended. */
  emptied(): Promise<void> {
    return new Promise((resolve) => this.#emptied.push(resolve))
  }

  /** Drops all. */
  close(): void {
    this.#isClosed = true
    this.#wait?.cancel()
    for (const resolve of this.#emptied.splice(0)) resolve()
    this.#control.length = 0
    this.#small.length = 0
    this.#large.length = 0
    this.#oneWay = undefined
  }

  /** Sends when this turn is over: there may be more to send by then. */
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

  /** Sends before that time is over, with the next record if one leaves sooner. */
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
      frames.push(next)
      room -= frameBytes(next)
      return true
    }
    while (this.#control.length > 0 && room >= this.#controlBytes()) add(this.#control.shift())
    // Until the peer's hello nothing else is sent: it might be of no use.
    if (this.#isOpen) {
      if (this.#isAesDue) add(makeFrame('aes', 0, nothing))
      for (const stream of this.#creditDue) {
        if (room < roomBytesMin) break
        this.#creditDue.delete(stream)
        add(makeFrame('credit', stream.id, encodeCount(stream.takeCredit())))
      }
      while (room >= roomBytesMin && add(this.#takeUrgent(room)));
      const share = this.#readyStreams.size > 0 ? recordBytes / 4 : 0
      // The heartbeats of sessions are small requests, too.
      while (room > recordBytes / 2 && add(takeFrom(this.#small, room - share)));
      while (room - share >= roomBytesMin && add(this.#takeMessage(room - share)));
      while (room >= roomBytesMin && add(this.#takeData(room)));
      if (!this.hasOneWay()) for (const resolve of this.#emptied.splice(0)) resolve()
    }
    // Behind all that was asked: a peer that reads it and has nothing to do closes the connection.
    if (this.#isLeaveDue && this.waitingCount === 0 && room >= frameHeaderBytes) {
      this.#isLeaveDue = false
      add(makeFrame('leave', 0, nothing))
    }
    // The change of the cipher is worth no record of its own.
    return frames.every(({ type }) => type === 'aes') ? undefined : encodeRecord(frames)
  }

  #controlBytes(): number {
    return frameHeaderBytes + (this.#control[0]?.payload.length ?? 0)
  }

  #takeUrgent(room: number): MuxFrame | undefined {
    // One that does not fit any more is the first of the next record.
    if (room < smallBytesMax + frameHeaderBytes) return undefined
    const bytes = this.#sendQueue.take(true)
    if (bytes === undefined) return undefined
    const delta = this.#sentUrgent?.shorten(bytes)
    if (delta !== undefined) return makeFrame('echo', 0, delta)
    this.#sentUrgent?.remember(bytes)
    return makeFrame('urgent', 0, bytes)
  }

  /** A frame of a one-way, a small or a large message, in turn. */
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
      // Back to the end: it has had its turn.
      if (stream.hasFrame) this.#readyStreams.add(stream)
      if (next !== undefined) return next
    }
    return undefined
  }
}

/** The next part of the first message in the queue. */
function takeFrom(queue: OutgoingMessage[], room: number): MuxFrame | undefined {
  const [message] = queue
  if (message === undefined) return undefined
  const part = takePart(message, room)
  if (message.sentBytes === message.bytes.length) queue.shift()
  return part
}

/** As much of the message as fits into the room. */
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
