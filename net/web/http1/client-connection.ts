// HTTP/1.1 with a client: one request at a time.
//
//   head --> body --> waiting --the answer has ended--> head
//              ^         |  what comes meanwhile is held, and nothing more is read
//              '---101---'  all is body from then on
//
// After a fault in a request, and after an answer that did not wait for its body, nobody knows where the next request
// would begin: the connection is closed.

import { type OwnAnswer, spellAnswer } from '../answers.ts'
import type { ByteStream, ByteStreamUser, ClientConnection } from '../connection.ts'
import {
  type Fields,
  fieldOf,
  headBytesMax,
  headMsMax,
  type RequestSink,
  type ResponseHead,
  type ResponseSink,
  type Send,
  unknownLength,
} from '../message.ts'
import { BodyReader, writeChunk, writeLastChunk } from './body.ts'
import { formatResponseHead, type ReadRequest, readRequestHead } from './head.ts'
import { HeadCollector } from './head-collector.ts'

/** A client that has ended its side is mostly gone: so long may the task be silent then. */
const abandonedMsMax = 10_000

export function serveHttp1(stream: ByteStream, send: Send): ClientConnection {
  return new Http1Client(stream, send)
}

/** The last word on a connection. */
export function answerAndClose(stream: ByteStream, answer: OwnAnswer): void {
  const { head, body } = spellAnswer(answer, '')
  stream.writeText(formatResponseHead(head, 'Connection: close\r\n'))
  stream.write(body)
  stream.close()
}

/** One request and its answer. It outlives its use in the hands of the exchange, and then does nothing. */
class Turn implements ResponseSink {
  request: RequestSink | undefined
  hasAnswer = false
  isChunked = false
  readonly isOld: boolean
  readonly method: string
  readonly #client: Http1Client

  constructor(client: Http1Client, asked: ReadRequest) {
    this.#client = client
    this.isOld = asked.isOld
    this.method = asked.head.method
  }

  head(head: ResponseHead): void {
    if (this.#client.turn === this) this.#client.answer(this, head)
  }

  data(bytes: Uint8Array): boolean {
    return this.#client.turn !== this || this.#client.write(this, bytes)
  }

  end(trailers?: Fields): void {
    if (this.#client.turn === this) this.#client.endAnswer(this, trailers)
  }

  resume(): void {
    if (this.#client.turn === this) this.#client.resume()
  }

  abort(): void {
    if (this.#client.turn === this) this.#client.abort()
  }
}

class Http1Client implements ClientConnection, ByteStreamUser {
  turn: Turn | undefined
  readonly #stream: ByteStream
  readonly #send: Send
  readonly #collector = new HeadCollector({ isStrict: true })
  readonly #body = new BodyReader()
  #state: 'head' | 'body' | 'waiting' | 'closed' = 'head'
  /** Since when a head is awaited; undefined between requests. */
  #headAtMs: number | undefined
  /** When the client ended its side, or the task last spoke after that. */
  #endedAtMs: number | undefined
  #held: Buffer | undefined
  #isLast = false
  #isUpgraded = false
  /** The client has not taken the last answer yet. */
  #isFull = false

  constructor(stream: ByteStream, send: Send) {
    this.#stream = stream
    this.#send = send
    this.#headAtMs = stream.nowMs()
    stream.use(this)
  }

  get isIdle(): boolean {
    return this.#state === 'head' && this.#collector.isEmpty
  }

  expire(nowMs: number): void {
    if (
      nowMs - (this.#endedAtMs ?? nowMs) >= abandonedMsMax &&
      !this.#isUpgraded &&
      !this.#isFull
    ) {
      return this.#breakOff()
    }
    if (this.#state !== 'head' || nowMs - (this.#headAtMs ?? nowMs) < headMsMax) return
    if (this.#collector.isEmpty) this.#close()
    else this.#refuse({ status: 408, text: `no whole request within ${headMsMax / 1_000} s` })
  }

  retire(): void {
    this.#isLast = true
    if (this.isIdle) this.#close()
  }

  // What the stream tells

  onData(bytes: Buffer): void {
    const rest = this.#held === undefined ? this.#read(bytes) : Buffer.concat([this.#held, bytes])
    if (rest !== undefined) this.#hold(Buffer.from(rest))
  }

  onEnd(): void {
    if (this.#state === 'head') return this.#close()
    if (this.#state === 'body' && !this.#isUpgraded) return this.#breakOff()
    this.#isLast = true
    this.#endedAtMs = this.#stream.nowMs()
    if (this.#isUpgraded) this.turn?.request?.end()
  }

  onBreak(): void {
    this.#breakOff()
  }

  onDrain(): void {
    this.#isFull = false
    if (this.#endedAtMs !== undefined) this.#endedAtMs = this.#stream.nowMs()
    if (this.turn !== undefined) this.turn.request?.resume()
    else this.#goOn()
  }

  // What the exchange tells

  answer(turn: Turn, head: ResponseHead): void {
    const { isOld } = turn
    if (head.status === 101) return this.#upgrade(turn, head)
    if (head.status < 200) {
      if (!isOld) this.#isFull = !this.#stream.writeText(formatResponseHead(head, ''))
      return
    }
    turn.hasAnswer = true
    turn.isChunked = head.length === unknownLength && !isOld
    this.#isLast ||= this.#state === 'body' || (head.length === unknownLength && isOld)
    const length = turn.isChunked ? 'Transfer-Encoding: chunked\r\n' : missingLength(turn, head)
    const kept = isOld ? 'Connection: keep-alive\r\n' : ''
    const framing = length + (this.#isLast ? 'Connection: close\r\n' : kept)
    this.#isFull = !this.#stream.writeText(formatResponseHead(head, framing))
  }

  write(turn: Turn, bytes: Uint8Array): boolean {
    if (this.#endedAtMs !== undefined) this.#endedAtMs = this.#stream.nowMs()
    this.#isFull = !(turn.isChunked ? writeChunk(this.#stream, bytes) : this.#stream.write(bytes))
    return !this.#isFull
  }

  endAnswer(turn: Turn, trailers: Fields | undefined): void {
    if (turn.isChunked) writeLastChunk(this.#stream, trailers)
    const isUnread = this.#state === 'body' && this.#endedAtMs === undefined
    if (this.#isLast) {
      this.#close()
      if (isUnread) turn.request?.abort()
      return
    }
    this.turn = undefined
    this.#state = 'head'
    // Who sends requests and reads no answers gets no more of them.
    if (this.#isFull) this.#stream.pause()
    else this.#goOn()
  }

  resume(): void {
    if (this.#held === undefined) this.#stream.resume()
  }

  abort(): void {
    this.turn = undefined
    this.#state = 'closed'
    this.#stream.reset()
  }

  // Requests

  /** Returns what has to wait for an answer, if anything. */
  #read(bytes: Buffer): Buffer | undefined {
    for (let at = 0; at < bytes.length && this.#state !== 'closed'; ) {
      if (this.#state === 'waiting') return bytes.subarray(at)
      at = this.#state === 'head' ? this.#readHead(bytes, at) : this.#readBody(bytes, at)
    }
    return undefined
  }

  #readHead(bytes: Buffer, from: number): number {
    const end = this.#collector.take(bytes, from)
    this.#headAtMs ??= this.#stream.nowMs()
    if (typeof end !== 'number') {
      if (end !== 'more') this.#refuse(faults[end])
      return bytes.length
    }
    const text = this.#collector.takeText()
    // An empty line before a request is none (RFC 9112, 2.2).
    if (text === '\r\n') return end
    const asked = readRequestHead(text)
    if ('status' in asked) this.#refuse(asked)
    else this.#begin(asked)
    return end
  }

  #begin(asked: ReadRequest): void {
    const { head } = asked
    const turn = new Turn(this, asked)
    this.turn = turn
    this.#headAtMs = undefined
    this.#isLast ||= asked.isLast
    this.#state = head.length === 0 ? 'waiting' : 'body'
    turn.request = this.#send(head, turn)
    if (head.length !== 0) this.#body.begin(head.length === unknownLength ? 'chunked' : head.length)
    // One that asks to switch has not said all: it ends when the client does, after the switch.
    else if (head.upgrade === undefined) turn.request.end()
  }

  #readBody(bytes: Buffer, from: number): number {
    const { turn } = this
    const at = this.#body.read(bytes, from, this.#passOn)
    if (this.#state !== 'body' || !this.#body.isOver) return at
    if (this.#body.state === 'bad') {
      if (turn?.hasAnswer === true) this.#breakOff()
      else this.#refuse({ status: 400, text: 'bad request: its body is no sequence of chunks' })
      return at
    }
    this.#state = 'waiting'
    // To hear of its end.
    this.#stream.resume()
    turn?.request?.end(this.#body.takeTrailers())
    return at
  }

  readonly #passOn = (piece: Buffer): void => {
    if (this.turn?.request?.data(piece) === false) this.#stream.pause()
  }

  #upgrade(turn: Turn, head: ResponseHead): void {
    turn.hasAnswer = true
    this.#isUpgraded = true
    this.#isLast = true
    this.#state = 'body'
    this.#body.begin('until-end')
    this.#isFull = !this.#stream.writeText(formatResponseHead(head, 'Connection: Upgrade\r\n'))
    if (this.#endedAtMs === undefined) this.#goOn()
    else turn.request?.end()
  }

  /** The bytes are ours: thousands of small requests are not copied again for each of them. */
  #hold(bytes: Buffer): void {
    this.#held = bytes
    this.#stream.pause()
  }

  /** Reads on, first what was held; not inside the call of the exchange that has let it. */
  #goOn(): void {
    if (this.#held === undefined) return this.#stream.resume()
    this.#stream.soon(() => {
      const held = this.#held
      if (held === undefined || this.#state === 'waiting') return
      this.#held = undefined
      this.#stream.resume()
      const rest = this.#read(held)
      if (rest !== undefined) this.#hold(rest)
    })
  }

  // Ends

  #refuse(refusal: OwnAnswer): void {
    const request = this.turn?.request
    this.#close(refusal)
    request?.abort()
  }

  #close(refusal?: OwnAnswer): void {
    this.turn = undefined
    this.#state = 'closed'
    this.#endedAtMs = undefined
    if (refusal === undefined) this.#stream.close()
    else answerAndClose(this.#stream, refusal)
  }

  #breakOff(): void {
    const request = this.turn?.request
    this.abort()
    request?.abort()
  }
}

/** HTTP/2 ends an empty answer with its head; here the client would wait for the end of the connection. */
function missingLength({ method }: Turn, { status, length, fields }: ResponseHead): string {
  if (length !== 0 || method === 'HEAD' || status === 204 || status === 304) return ''
  return fieldOf(fields, 'content-length') === undefined ? 'Content-Length: 0\r\n' : ''
}

const faults: Readonly<Record<'too-long' | 'bare-lf', OwnAnswer>> = {
  'too-long': { status: 431, text: `a head has at most ${headBytesMax} bytes` },
  'bare-lf': { status: 400, text: 'bad request: a line ends without CR' },
}
