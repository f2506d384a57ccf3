// The multiplexer carries one-way messages, requests with replies, and byte streams over one secure
// stream. It splits them into frames (frames.ts) and packs the frames into records.
//
//   sending     mux-sender.ts     decides what is sent first
//   receiving   this file         has a handler for each frame type
//               message-parts.ts  reassembles messages that are larger than a record
//   both        mux-requests.ts, mux-streams.ts, mux-stream.ts
//
//   open --close(), retire()--> leaving --both have left, all requests and streams are done--> closed
//
// net/cluster handles authorization. The connection is an abstract RecordLink, so this module knows
// nothing about sockets or keys.

import { CodedError } from '../../core/base/error.ts'
import type { Timers } from '../base/clock.ts'
import { decodeLimits } from './codec.ts'
import { DeltaHistory, isShortCall } from './delta-encoding.ts'
import {
  decodeFrames,
  encodeFrame,
  type FrameType,
  type MuxFrame,
  makeFrame,
  recordTargetBytes,
} from './frames.ts'
import { MessageParts } from './message-parts.ts'
import {
  type Agreement,
  aesFeature,
  agree,
  decodeEnvelope,
  decodeError,
  decodeHello,
  encodeError,
  encodeHello,
  type Hello,
} from './messages.ts'
import { limitReached, protocolError } from './mux-errors.ts'
import { type MuxRequestOptions, MuxRequests, type RequestContext } from './mux-requests.ts'
import { MuxSender, type RecordWriter } from './mux-sender.ts'
import type { MuxStream } from './mux-stream.ts'
import { MuxStreams } from './mux-streams.ts'
import type { SendOptions, SendQueue } from './send-queue.ts'

/** A transport that delivers encrypted records completely and in order. */
export interface RecordLink extends RecordWriter {
  readonly listen: (listener: {
    readonly onRecord: (record: Uint8Array) => void
    readonly onClose: (error: CodedError | undefined) => void
  }) => void
  /** Switches one direction to AES-256-GCM, starting with the next record. */
  readonly useAes: (direction: 'send' | 'receive') => void
  /** Closes the link gracefully. Records that were already sent are delivered first. */
  readonly close: () => void
  readonly destroy: (error?: CodedError) => void
}

/** The callbacks for incoming traffic and for changes of the connection's state. */
export interface MuxHandlers {
  /**
   * Called when the peer's hello has arrived and a version is agreed, before any other traffic is
   * handled.
   */
  readonly onOpen: (agreement: Agreement) => void
  /** Handles a one-way message. The handler must catch and log its own CodedErrors. */
  readonly onMessage: (kind: string, body: unknown) => void
  /**
   * Called when the first part of a large message arrives. A message is large if it spans several
   * encrypted records. Such a message delays other traffic.
   */
  readonly onLargeMessage?: () => void
  /** Returns the reply or a promise of the reply. A thrown CodedError is sent to the requester. */
  readonly onRequest: (kind: string, body: unknown, served: RequestContext) => unknown
  readonly onStream: (stream: MuxStream) => void
  /**
   * Called when the peer starts a graceful close. Open requests and streams continue, but new ones
   * are not allowed.
   */
  readonly onLeave: () => void
  /** Called once, as the last event. `error` is undefined after a graceful close. */
  readonly onClose: (error: CodedError | undefined) => void
  /**
   * Called when a handler throws something other than a CodedError, which is a bug. The requester
   * gets the error `internal`.
   */
  readonly onFault: (error: unknown) => void
}

export interface MuxOptions {
  readonly link: RecordLink
  /** Whether this side dialed the connection. The dialer's requests and streams have odd IDs. */
  readonly isDialer: boolean
  readonly hello: Hello
  /** The maximum size of a record. The default is `recordTargetBytes`. */
  readonly recordBytes?: number
  readonly timers: Timers
  readonly handlers: MuxHandlers
}

/**
 * The size of an encrypted record on connections for bulk data. The size is slightly more than 32
 * KiB, so that the data of one 64 KiB socket read fits into two records, with space left for
 * flow-control frames.
 */
export const bulkRecordBytes = 33 * 1024
const closeGraceMs = 5_000

/**
 * The limits of a connection between cluster members. Nodes that are still joining get the lower
 * `newcomerLimits`.
 */
export const muxLimits = {
  /** The maximum number of concurrent requests from the peer. */
  requestsMax: 1_024,
  /** The maximum number of concurrent streams from the peer. */
  streamsMax: 1_024,
  /** The initial window of a stream, which allows a little over 2 MB/s at a 100 ms round trip. */
  streamWindowBytes: 256 * 1024,
  /**
   * The maximum size of a reassembled message. The limit is twice the size of the largest Raft
   * entry.
   */
  messageBytesMax: 8 * 1024 * 1024,
} as const

/** The limits for a node that has only a join token. They allow a few small requests. */
export const newcomerLimits = {
  requestsMax: 4,
  streamsMax: 0,
  streamWindowBytes: 1,
  messageBytesMax: 64 * 1024,
} as const

/** The limits for the holder of an access key, who opens one stream for each HTTP connection. */
export const keyHolderLimits = {
  requestsMax: 1,
  streamsMax: 256,
  streamWindowBytes: 32 * 1024,
  messageBytesMax: 1024,
} as const

export class Mux {
  readonly #link: RecordLink
  readonly #options: MuxOptions
  readonly #sender: MuxSender
  readonly #requests: MuxRequests
  readonly #streams: MuxStreams
  readonly #parts: MessageParts
  readonly #pings: { resolve: () => void; reject: (error: CodedError) => void }[] = []
  /** The recently received urgent messages, for delta decoding. */
  readonly #receivedUrgent = new DeltaHistory()
  readonly #receivedCalls = new DeltaHistory()
  #nextId: number
  #agreement: Agreement | undefined
  #isLeaving = false
  #hasDeadline = false
  #retired: CodedError | undefined
  #isPeerLeaving = false
  #isReceivingAes = false
  #closed: { readonly error: CodedError | undefined } | undefined
  #recordsReceived = 0
  #messagesReceived = 0
  readonly #opened = Promise.withResolvers<Agreement>()
  readonly #ended = Promise.withResolvers<void>()

  constructor(options: MuxOptions) {
    this.#options = options
    const { link, isDialer, hello, timers, handlers, recordBytes = recordTargetBytes } = options
    this.#link = link
    this.#nextId = isDialer ? 1 : 2
    this.#opened.promise.catch(() => {})
    const sender = new MuxSender({
      link,
      recordBytes,
      timers,
      onIdle: () => this.#closeIfIdle(),
      onOverflow: () =>
        this.destroy(
          new CodedError(
            'resource-exhausted',
            'the peer sends requests but does not read the responses',
          ),
        ),
    })
    const parts = new MessageParts(hello.messageBytesMax)
    // Until the peer's hello arrives, the peer's limits are assumed to equal the local limits,
    // because both nodes run the same program.
    const peersLimits = (): Hello => this.#agreement?.peer ?? hello
    const takeId = (): number => this.#takeId()
    this.#sender = sender
    this.#parts = parts
    this.#requests = new MuxRequests({
      sender,
      parts,
      timers,
      peersLimits,
      takeId,
      requestsMax: hello.requestsMax,
      onRequest: handlers.onRequest,
      onFault: handlers.onFault,
      onSettled: () => this.#closeIfIdle(),
    })
    this.#streams = new MuxStreams({
      sender,
      isDialer,
      peersLimits,
      takeId,
      windowBytes: hello.streamWindowBytes,
      onClosed: () => this.#closeIfIdle(),
    })
    sender.push('hello', 0, encodeHello(hello))
  }

  /**
   * Starts reading from the peer. If records have already arrived, handlers may be called before
   * this method returns.
   */
  start(): void {
    this.#link.listen({
      onRecord: (record) => this.#received(record),
      onClose: (error) => this.#finish(error),
    })
  }

  /**
   * Makes this connection take its one-way messages from the given queue. The queue outlives the
   * connection, so unsent messages wait for the next connection. Until a queue is attached, `send`
   * uses a private queue.
   */
  attachQueue(queue: SendQueue): void {
    this.#sender.attachQueue(queue)
  }

  /** Stops sending from the attached queue, so that another connection can use it. */
  detachQueue(): void {
    this.#sender.detachQueue()
  }

  /**
   * Resolves when the peer's hello has arrived and a version is agreed. Rejects if the negotiation
   * fails.
   */
  opened(): Promise<Agreement> {
    return this.#opened.promise
  }

  /** The negotiated version and features, or undefined until the peer's hello has arrived. */
  get agreement(): Agreement | undefined {
    return this.#agreement
  }

  /** Returns the number of records received. An increase shows that the peer is alive. */
  recordsReceived(): number {
    return this.#recordsReceived
  }

  /** Whether a large one-way message has been partly received. */
  get isReceiving(): boolean {
    return this.#parts.has(0)
  }

  /** The number of non-urgent one-way messages sent and received so far. */
  get messagesMoved(): number {
    return this.#messagesReceived + this.#sender.messagesSent
  }

  /** Whether the connection is open and neither side has started to close it. */
  get isUsable(): boolean {
    return !this.#isLeaving && !this.#isPeerLeaving && this.#closed === undefined
  }

  /** The reason why the connection closed, or undefined while it is open. */
  get loss(): CodedError | undefined {
    return this.#closed === undefined ? undefined : this.#lost()
  }

  /** Returns the number of open requests and streams in both directions. */
  openCount(): number {
    return this.#requests.size + this.#streams.size
  }

  /**
   * Queues a one-way message. The message is dropped if the queue overflows, and a newer message
   * with the same `replaces` key can replace it.
   */
  send(kind: string, body: unknown, options: SendOptions = {}): void {
    this.#sender.sendQueue.push(kind, body, options)
  }

  /**
   * Sends a request and waits for the reply. Rejects with the peer's CodedError, with `timeout`
   * after `timeoutMs`, or with `resource-exhausted` if too many requests are open. Rejects with
   * `unavailable` if the connection is closing, or if it closes before the reply arrives. In the
   * second case, the peer may have executed the request.
   */
  request(kind: string, body: unknown, options: MuxRequestOptions): Promise<unknown> {
    const refusal = this.#refusal()
    if (refusal !== undefined) return Promise.reject(refusal)
    return this.#requests.request(kind, body, options)
  }

  /**
   * Opens a stream without waiting for the peer. If the peer rejects it, later reads and writes
   * fail. Throws `unavailable` or `resource-exhausted` under the same conditions as `request`.
   */
  openStream(kind: string, header: unknown): MuxStream {
    const refusal = this.#refusal()
    if (refusal !== undefined) throw refusal
    return this.#streams.open(kind, header)
  }

  /** Sends a ping and resolves when the pong arrives. Rejects if the connection closes first. */
  ping(): Promise<void> {
    return new Promise((resolve, reject) => {
      if (this.#closed !== undefined) throw this.#lost()
      this.#pings.push({ resolve, reject })
      this.#sender.push('ping', 0)
    })
  }

  /**
   * Resolves when the peer has received all queued non-urgent one-way messages. Rejects if the
   * connection closes first.
   */
  async flushed(): Promise<void> {
    if (this.#sender.hasOneWay()) await this.#sender.emptied()
    if (this.#retired !== undefined) throw this.#retired
    await this.ping()
  }

  /**
   * Closes the connection gracefully. Neither side is allowed to start new requests or streams.
   * Those that are already open or in transit have `graceMs` to finish. Resolves when the
   * connection has closed.
   */
  close(graceMs: number = closeGraceMs): Promise<void> {
    if (this.#hasDeadline || this.#closed !== undefined) return this.#ended.promise
    this.#hasDeadline = true
    const cancel = this.#options.timers.after(graceMs, () => this.#link.close())
    this.#ended.promise.then(cancel)
    this.#leave()
    return this.#ended.promise
  }

  get hasLastingStreams(): boolean {
    return this.#streams.hasLasting
  }

  /**
   * Gives up a connection that has fallen silent. Everything fails as with `destroy`, except for the
   * lasting streams. The connection stays open until they have ended.
   */
  retire(error: CodedError): void {
    if (!this.hasLastingStreams) return this.destroy(error)
    const lost = new CodedError('unavailable', error.message, { cause: error })
    this.#retired = lost
    this.#sender.abandonQueue()
    this.#requests.close(lost)
    for (const { reject } of this.#pings.splice(0)) reject(lost)
    this.#streams.resetTransient(lost)
    this.#leave()
  }

  #leave(): void {
    if (!this.#isLeaving) {
      this.#isLeaving = true
      this.#sender.leave()
    }
    this.#closeIfIdle()
  }

  /** Closes the connection immediately. If an error is given, it is sent to the peer. */
  destroy(error?: CodedError): void {
    if (this.#closed !== undefined) return
    if (error !== undefined) {
      // The error is sent immediately as the last data on the connection. Frames that are still
      // queued are skipped.
      this.#link.send(encodeFrame(makeFrame('leave', 0, encodeError(error))), () => {})
      this.#finish(error)
      this.#link.close()
    } else {
      this.#finish(undefined)
      this.#link.destroy()
    }
  }

  #received(record: Uint8Array): void {
    this.#recordsReceived++
    try {
      for (const frame of decodeFrames(record)) {
        if (this.#closed !== undefined) return
        this.#handle(frame)
      }
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
      this.destroy(error)
    }
  }

  #handle(frame: MuxFrame): void {
    if (this.#agreement === undefined && frame.type !== 'hello' && frame.type !== 'leave') {
      throw protocolError(`sends ${frame.type} before its hello`)
    }
    if (isShortCall(frame)) this.#receivedCalls.remember(frame.payload)
    this.#frameHandlers[frame.type](frame)
  }

  readonly #frameHandlers: Readonly<Record<FrameType, (frame: MuxFrame) => void>> = {
    hello: ({ payload }) => {
      if (this.#agreement !== undefined) throw protocolError('sends hello twice')
      this.#agreement = agree(this.#options.hello, decodeHello(payload))
      this.#sender.open(this.#agreement.features)
      this.#opened.resolve(this.#agreement)
      this.#options.handlers.onOpen(this.#agreement)
      this.#sender.pump()
    },
    message: (frame) => {
      const isFirstPart = frame.isPart && !this.#parts.has(frame.id)
      const bytes = this.#parts.add(frame)
      if (isFirstPart) this.#options.handlers.onLargeMessage?.()
      if (bytes === undefined) return
      this.#messagesReceived++
      this.#receivedMessage(bytes)
    },
    urgent: ({ payload }) => {
      this.#receivedUrgent.remember(payload)
      this.#receivedMessage(payload)
    },
    echo: ({ payload }) => this.#receivedMessage(this.#receivedUrgent.restore(payload)),
    request: (frame) => {
      this.#checkPeersId(frame)
      const bytes = this.#parts.add(frame)
      if (bytes !== undefined) this.#requests.serve(frame.id, bytes)
    },
    reply: (frame) => {
      if (!this.#requests.isOwn(frame.id)) return
      const bytes = this.#parts.add(frame)
      if (bytes !== undefined) this.#requests.replied(frame.id, bytes)
    },
    'request-echo': ({ id, payload }) =>
      this.#frameHandlers.request(makeFrame('request', id, this.#receivedCalls.restore(payload))),
    'reply-echo': ({ id, payload }) =>
      this.#frameHandlers.reply(makeFrame('reply', id, this.#receivedCalls.restore(payload))),
    failure: ({ id, payload }) => this.#requests.failed(id, payload),
    cancel: ({ id }) => this.#requests.cancelled(id),
    open: (frame) => {
      this.#checkPeersId(frame)
      this.#acceptStream(frame)
    },
    data: ({ id, payload }) => this.#streams.get(id)?.receive(payload),
    end: ({ id }) => this.#streams.get(id)?.receiveEnd(),
    reset: ({ id, payload }) => this.#streams.get(id)?.receiveReset(decodeError(payload)),
    credit: ({ id, payload }) => {
      if (payload.length !== 4) throw protocolError('sends a malformed credit frame')
      const bytes = new DataView(payload.buffer, payload.byteOffset, 4).getUint32(0)
      this.#streams.get(id)?.receiveCredit(bytes)
    },
    aes: () => {
      const isAgreed = this.#agreement?.features.has(aesFeature) === true
      if (!isAgreed || this.#isReceivingAes) throw protocolError('switches to AES unexpectedly')
      this.#isReceivingAes = true
      this.#link.useAes('receive')
    },
    ping: () => this.#sender.pushPong(),
    pong: () => {
      for (const { resolve } of this.#pings.splice(0)) resolve()
    },
    leave: ({ payload }) => this.#peerLeaves(payload),
  }

  #receivedMessage(bytes: Uint8Array): void {
    const { kind, body } = decodeEnvelope(bytes, decodeLimits)
    this.#options.handlers.onMessage(kind, body)
  }

  #checkPeersId({ id, type }: MuxFrame): void {
    const isTheirs = id !== 0 && (id % 2 === 1) !== this.#options.isDialer
    if (!isTheirs)
      throw protocolError(`begins a ${type} with id ${id}, which is not one of its own`)
    if (this.#requests.isServed(id) || this.#streams.get(id) !== undefined) {
      throw protocolError(`uses id ${id} twice`)
    }
  }

  #acceptStream({ id, payload }: MuxFrame): void {
    const { kind, body } = decodeEnvelope(payload, decodeLimits)
    const { handlers, hello } = this.#options
    if (this.#streams.peersCount < hello.streamsMax) {
      handlers.onStream(this.#streams.add(id, kind, body))
      return
    }
    this.#sender.push('reset', id, encodeError(limitReached('streams', hello.streamsMax)))
  }

  /** Handles a `leave` frame. If the frame carries an error, the connection closes immediately. */
  #peerLeaves(payload: Uint8Array): void {
    if (payload.length > 0) {
      this.#finish(decodeError(payload))
      this.#link.close()
      return
    }
    if (this.#isPeerLeaving) return
    this.#isPeerLeaving = true
    // This side responds with its own `leave` frame. When the peer receives that frame, it knows
    // that no more requests or streams from this side are in transit.
    if (!this.#isLeaving) {
      this.#sender.leave()
      this.#options.handlers.onLeave()
    }
    this.#closeIfIdle()
  }

  #takeId(): number {
    for (;;) {
      const id = this.#nextId
      this.#nextId = id + 2 > 0xffff_ffff ? (this.#options.isDialer ? 1 : 2) : id + 2
      if (!this.#requests.isOwn(id) && this.#streams.get(id) === undefined) return id
    }
  }

  /**
   * Returns the reason why no request or stream can be started, or undefined if the connection is
   * usable.
   */
  #refusal(): CodedError | undefined {
    if (this.#closed !== undefined) return this.#lost()
    if (this.#isLeaving) return new CodedError('unavailable', 'this side is closing the connection')
    if (!this.#isPeerLeaving) return undefined
    return new CodedError('unavailable', 'the peer is closing the connection')
  }

  #closeIfIdle(): void {
    if (!this.#isLeaving || !this.#isPeerLeaving || this.#closed !== undefined) return
    if (this.openCount() === 0 && this.#sender.isIdle) this.#link.close()
  }

  #lost(): CodedError {
    const error = this.#closed?.error
    return new CodedError('unavailable', error?.message ?? 'the connection was closed', {
      cause: error,
    })
  }

  #finish(error: CodedError | undefined): void {
    if (this.#closed !== undefined) return
    this.#closed = { error }
    const lost = this.#lost()
    this.#opened.reject(error ?? lost)
    this.#sender.close()
    this.#requests.close(lost)
    for (const { reject } of this.#pings.splice(0)) reject(lost)
    this.#streams.close(lost)
    this.#parts.clear()
    this.#ended.resolve()
    this.#options.handlers.onClose(error)
  }
}
