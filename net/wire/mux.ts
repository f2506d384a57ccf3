// The multiplexer: one-way messages, requests with replies, and streams of bytes over one secure stream. All are
// cut into frames (frames.ts), and these are put together into records.
//
//   out   mux-sender.ts     what leaves first
//   in    this file         a table with a handler for each type of frame
//         message-parts.ts  messages larger than a record
//   both  mux-requests.ts, mux-streams.ts, mux-stream.ts
//
//   open --close()--> leaving: what is open may end --both leave, all has ended--> closed
//
// Who may send what is left to net/cluster. The connection is a RecordLink, so that nothing here knows sockets
// or keys.

import { CodedError } from '../../core/base/error.ts'
import type { Timers } from '../base/clock.ts'
import { decodeLimits } from './codec.ts'
import { DeltaMemory } from './delta-encoding.ts'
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
import { type MuxRequestOptions, MuxRequests, type Served } from './mux-requests.ts'
import { MuxSender, type RecordWriter } from './mux-sender.ts'
import type { MuxStream } from './mux-stream.ts'
import { MuxStreams } from './mux-streams.ts'
import type { SendOptions, SendQueue } from './send-queue.ts'

/** What carries records: encrypted, whole and in order. */
export interface RecordLink extends RecordWriter {
  readonly listen: (listener: {
    readonly onRecord: (record: Uint8Array) => void
    readonly onClose: (error: CodedError | undefined) => void
  }) => void
  /** From the next record on, this direction is encrypted by AES-256-GCM. */
  readonly useAes: (direction: 'send' | 'receive') => void
  /** Says good-bye after what was sent. */
  readonly close: () => void
  readonly destroy: (error?: CodedError) => void
}

/** What comes from the peer, and what happens to the connection. */
export interface MuxHandlers {
  /** The peer's hello has come and a version is agreed; before anything else that it says. */
  readonly onOpen: (agreement: Agreement) => void
  /** A one-way message. A CodedError is left to the handler's own log. */
  readonly onMessage: (kind: string, body: unknown) => void
  /** One larger than a record is coming in, and holds up others here. */
  readonly onLargeMessage?: () => void
  /** Returns the reply, or a promise of it; a CodedError travels to the requester. */
  readonly onRequest: (kind: string, body: unknown, served: Served) => unknown
  readonly onStream: (stream: MuxStream) => void
  /** The peer asks for no new requests here; the connection goes on until it closes. */
  readonly onLeave: () => void
  /** Once, last. undefined: closed in good order. */
  readonly onClose: (error: CodedError | undefined) => void
  /** A bug in a handler: an error that is no CodedError. The requester was told `internal`. */
  readonly onFault: (error: unknown) => void
}

export interface MuxOptions {
  readonly link: RecordLink
  /** The dialer's requests and streams have odd ids. */
  readonly isDialer: boolean
  readonly hello: Hello
  /** Size of a record, at most; absent: recordTargetBytes. */
  readonly recordBytes?: number
  readonly timers: Timers
  readonly handlers: MuxHandlers
}

/**
 * The record size of a connection that carries streams alone: half of what a socket gives at once, so that
 * its 64 KiB leave as two records and no rest, with room for credit.
 */
export const bulkRecordBytes = 33 * 1024
const closeGraceMs = 5_000

/** Limits of a connection between members. Newcomers get less: see newcomerLimits. */
export const muxLimits = {
  /** Open requests of the peer. */
  requestsMax: 1_024,
  /** Open streams of the peer. */
  streamsMax: 1_024,
  /** What one stream may have on its way: a little over 2 MB/s at 100 ms. */
  streamWindowBytes: 256 * 1024,
  /** A message in all its parts; as large as the largest entry of the log, twice. */
  messageBytesMax: 8 * 1024 * 1024,
} as const

/** For a node that has only a join token: a few small requests. */
export const newcomerLimits = {
  requestsMax: 4,
  streamsMax: 0,
  streamWindowBytes: 1,
  messageBytesMax: 64 * 1024,
} as const

export class Mux {
  readonly #link: RecordLink
  readonly #options: MuxOptions
  readonly #sender: MuxSender
  readonly #requests: MuxRequests
  readonly #streams: MuxStreams
  readonly #parts: MessageParts
  readonly #pings: { resolve: () => void; reject: (error: CodedError) => void }[] = []
  /** Urgent messages that have come, for delta encoding. */
  readonly #receivedUrgent = new DeltaMemory()
  #nextId: number
  #agreement: Agreement | undefined
  #isLeaving = false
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
        this.destroy(new CodedError('resource-exhausted', 'the peer asks and does not read')),
    })
    const parts = new MessageParts(hello.messageBytesMax)
    // Until the peer's hello has come our own limits hold: it has the same program.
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
   * Begins to read what the peer sends; handlers may be called before this returns, for records that
   * have come already.
   */
  start(): void {
    this.#link.listen({
      onRecord: (record) => this.#received(record),
      onClose: (error) => this.#finish(error),
    })
  }

  /**
   * Sends the one-way messages of this queue from now on. It outlives the connection: what has not
   * left then waits for the next one. Before the first call `send` has a queue of its own.
   */
  attachQueue(queue: SendQueue): void {
    this.#sender.attachQueue(queue)
  }

  /** Leaves the queue to another connection. */
  detachQueue(): void {
    this.#sender.detachQueue()
  }

  /** Resolves when the peer's hello has come and a version is agreed; rejects if that fails. */
  opened(): Promise<Agreement> {
    return this.#opened.promise
  }

  /** What was agreed on; undefined until the peer's hello has come. */
  get agreement(): Agreement | undefined {
    return this.#agreement
  }

  /** Grows with each record that comes: the peer lives. */
  recordsReceived(): number {
    return this.#recordsReceived
  }

  /** A large one-way message is coming in, part by part. */
  get isReceiving(): boolean {
    return this.#parts.has(0)
  }

  /** Ordinary one-way messages that have come and left so far. */
  get messagesMoved(): number {
    return this.#messagesReceived + this.#sender.messagesSent
  }

  /** Neither side is leaving, and it is not closed. */
  get isUsable(): boolean {
    return !this.#isLeaving && !this.#isPeerLeaving && this.#closed === undefined
  }

  /** Why it is closed; undefined while it is open. */
  get loss(): CodedError | undefined {
    return this.#closed === undefined ? undefined : this.#lost()
  }

  /** Open requests and streams of both sides. */
  openCount(): number {
    return this.#requests.size + this.#streams.size
  }

  /** Sends a one-way message, or drops it under the rules of the send queue. */
  send(kind: string, body: unknown, options: SendOptions = {}): void {
    this.#sender.sendQueue.push(kind, body, options)
  }

  /**
   * Asks, and waits for the reply. Rejects with the peer's CodedError, `timeout` after timeoutMs,
   * `unavailable` when the connection ends first (it may have been done or not), or at once when
   * it is leaving, `resource-exhausted` at once when too many are open.
   */
  request(kind: string, body: unknown, options: MuxRequestOptions): Promise<unknown> {
    const refusal = this.#refusal()
    if (refusal !== undefined) return Promise.reject(refusal)
    return this.#requests.request(kind, body, options)
  }

  /**
   * Opens a stream; what the peer thinks of it shows in reads and writes. Throws unavailable or
   * resource-exhausted as `request` does.
   */
  openStream(kind: string, header: unknown): MuxStream {
    const refusal = this.#refusal()
    if (refusal !== undefined) throw refusal
    return this.#streams.open(kind, header)
  }

  /** Resolves with the answer; rejects when the connection ends first. */
  ping(): Promise<void> {
    return new Promise((resolve, reject) => {
      if (this.#closed !== undefined) throw this.#lost()
      this.#pings.push({ resolve, reject })
      this.#sender.push('ping', 0)
    })
  }

  /**
   * Resolves when all ordinary one-way messages that waited here have come to the peer; rejects
   * when the connection ends first.
   */
  async flushed(): Promise<void> {
    if (this.#sender.hasOneWay()) await this.#sender.emptied()
    await this.ping()
  }

  /**
   * Leaves in good order: nothing new from either side; what was begun, also what is still on its
   * way here, may end within graceMs. Resolves when closed.
   */
  close(graceMs: number = closeGraceMs): Promise<void> {
    if (this.#isLeaving || this.#closed !== undefined) return this.#ended.promise
    this.#isLeaving = true
    this.#sender.leave()
    const cancel = this.#options.timers.after(graceMs, () => this.#link.close())
    this.#ended.promise.then(cancel)
    this.#closeIfIdle()
    return this.#ended.promise
  }

  /** Ends at once, telling the peer why if there is a reason. */
  destroy(error?: CodedError): void {
    if (this.#closed !== undefined) return
    if (error !== undefined) {
      // One last record, ahead of all that waits.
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
    failure: ({ id, payload }) => this.#requests.failed(id, payload),
    cancel: ({ id }) => this.#requests.cancelled(id),
    open: (frame) => {
      this.#checkPeersId(frame)
      this.#acceptStream(frame)
    },
    data: ({ id, payload }) => this.#streams.get(id)?.receive(payload),
    end: ({ id }) => this.#streams.get(id)?.receiveEnd(),
    reset: ({ id, payload }) => this.#streams.get(id)?.fail(decodeError(payload)),
    credit: ({ id, payload }) => {
      if (payload.length !== 4) throw protocolError('sends a credit that is no number')
      const bytes = new DataView(payload.buffer, payload.byteOffset, 4).getUint32(0)
      this.#streams.get(id)?.receiveCredit(bytes)
    },
    aes: () => {
      const isAgreed = this.#agreement?.features.has(aesFeature) === true
      if (!isAgreed || this.#isReceivingAes) throw protocolError('switches to AES unasked')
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

  /** With an error in it the connection ends at once. */
  #peerLeaves(payload: Uint8Array): void {
    if (payload.length > 0) {
      this.#finish(decodeError(payload))
      this.#link.close()
      return
    }
    if (this.#isPeerLeaving) return
    this.#isPeerLeaving = true
    // Our answer says that nothing new of ours is on the way any more.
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

  /** Why nothing new can begin. */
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
