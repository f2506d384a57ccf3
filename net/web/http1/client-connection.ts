// Serves an HTTP/1.1 client connection, one request at a time.
//
//   head --> body --> waiting --the response has ended--> head
//              ^         |  pipelined data is held, and reading pauses
//              '---101---'  after an upgrade, all data that follows the request is treated as body
//
// The connection is closed after a malformed request, and after a response that began before the
// request body ended. In both cases the start of the next request is uncertain.

import type { ByteStream, ByteStreamUser, ClientConnection } from '../connection.ts'
import { buildResponse, type LocalResponse } from '../local-responses.ts'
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

/**
 * How long the proxy waits for output from the task after the client has half-closed the
 * connection. The wait is limited because a half-close usually means that the client has
 * disconnected completely.
 */
const abandonedMsMax = 10_000

export function serveHttp1(stream: ByteStream, send: Send): ClientConnection {
  return new Http1Client(stream, send)
}

/** Sends a final response and closes the connection. */
export function answerAndClose(stream: ByteStream, answer: LocalResponse): void {
  const { head, body } = buildResponse(answer, '')
  stream.writeText(formatResponseHead(head, 'Connection: close\r\n'))
  stream.write(body)
  stream.close()
}

/**
 * One request and its response. The `Exchange` can still hold this object after the request has
 * finished. Calls to this object's methods then do nothing.
 */
class ClientRequest implements ResponseSink {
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
  turn: ClientRequest | undefined
  readonly #stream: ByteStream
  readonly #send: Send
  readonly #collector = new HeadCollector()
  readonly #body = new BodyReader('request')
  #state: 'head' | 'body' | 'waiting' | 'closed' = 'head'
  /**
   * The time at which the wait for the current request head began. It is undefined between
   * requests.
   */
  #headAtMs: number | undefined
  /**
   * The time at which the client half-closed the connection, or the time of the task's latest
   * output after that.
   */
  #endedAtMs: number | undefined
  #held: Buffer | undefined
  #isLast = false
  #isUpgraded = false
  /** True while the client has not read the data that was last written. */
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
    else
      this.#refuse({
        status: 408,
        text: `the request headers did not arrive within ${headMsMax / 1_000} seconds`,
      })
  }

  retire(): void {
    this.#isLast = true
    if (this.isIdle) this.#close()
  }

  // Events from the byte stream

  onData(bytes: Buffer): void {
    const rest = this.#held === undefined ? this.#read(bytes) : Buffer.concat([this.#held, bytes])
    if (rest !== undefined) this.#hold(Buffer.from(rest))
  }

  onEnd(): void {
    if (this.#state === 'head') return this.#close()
    if (this.#state === 'body' && !this.#body.isOpenEnded) return this.#breakOff()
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
    else this.#resumeReading()
  }

  // Calls from the exchange

  answer(turn: ClientRequest, head: ResponseHead): void {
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

  write(turn: ClientRequest, bytes: Uint8Array): boolean {
    if (this.#endedAtMs !== undefined) this.#endedAtMs = this.#stream.nowMs()
    this.#isFull = !(turn.isChunked ? writeChunk(this.#stream, bytes) : this.#stream.write(bytes))
    return !this.#isFull
  }

  endAnswer(turn: ClientRequest, trailers: Fields | undefined): void {
    if (turn.isChunked) writeLastChunk(this.#stream, trailers)
    const isUnread = this.#state === 'body' && this.#endedAtMs === undefined
    if (this.#isLast) {
      this.#close()
      if (isUnread) turn.request?.abort()
      return
    }
    this.turn = undefined
    this.#state = 'head'
    // Reading pauses for a client that sends requests but does not read the responses.
    if (this.#isFull) this.#stream.pause()
    else this.#resumeReading()
  }

  resume(): void {
    if (this.#held === undefined) this.#stream.resume()
  }

  abort(): void {
    this.turn = undefined
    this.#state = 'closed'
    this.#endedAtMs = undefined
    this.#stream.resetAfterDelivery()
  }

  // Requests

  /** Processes the bytes, and returns those that must wait until the current response has ended. */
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
      if (end !== 'more') this.#refuse(tooLong)
      return bytes.length
    }
    const text = this.#collector.takeText()
    // An empty line before a request is ignored (RFC 9112, 2.2).
    if (text === '\r\n') return end
    const asked = readRequestHead(text)
    if ('status' in asked) this.#refuse(asked)
    else this.#begin(asked)
    return end
  }

  #begin(asked: ReadRequest): void {
    const { head } = asked
    const turn = new ClientRequest(this, asked)
    this.turn = turn
    this.#headAtMs = undefined
    this.#isLast ||= asked.isLast
    this.#state = head.length === 0 ? 'waiting' : 'body'
    turn.request = this.#send(head, turn)
    if (head.length !== 0) this.#body.begin(head.length === unknownLength ? 'chunked' : head.length)
    // An upgrade request stays open, because the client sends more data after the protocol switch.
    else if (head.upgrade === undefined) turn.request.end()
  }

  #readBody(bytes: Buffer, from: number): number {
    const { turn } = this
    const at = this.#body.read(bytes, from, this.#passOn)
    if (this.#state !== 'body' || !this.#body.isOver) return at
    if (this.#body.state === 'bad') {
      if (turn?.hasAnswer === true) this.#breakOff()
      else this.#refuse({ status: 400, text: 'bad request: the chunked body is malformed' })
      return at
    }
    this.#state = 'waiting'
    // Reading resumes so that a disconnect of the client is noticed.
    this.#stream.resume()
    turn?.request?.end(this.#body.takeTrailers())
    if (this.#isUpgraded && this.turn === turn) this.#beginTunnel()
    return at
  }

  readonly #passOn = (piece: Buffer): void => {
    if (this.turn?.request?.data(piece) === false) this.#stream.pause()
  }

  #upgrade(turn: ClientRequest, head: ResponseHead): void {
    turn.hasAnswer = true
    this.#isUpgraded = true
    this.#isLast = true
    this.#isFull = !this.#stream.writeText(formatResponseHead(head, 'Connection: Upgrade\r\n'))
    // The new protocol begins after the request's body (RFC 9110, 7.8).
    if (this.#state === 'body') return
    this.#beginTunnel()
    if (this.#endedAtMs === undefined) this.#resumeReading()
    else turn.request?.end()
  }

  #beginTunnel(): void {
    this.#state = 'body'
    this.#body.begin('until-end')
  }

  /**
   * Stores unprocessed input without copying it. The buffer can hold thousands of pipelined
   * requests, so copying the remainder after each request would be slow.
   */
  #hold(bytes: Buffer): void {
    this.#held = bytes
    this.#stream.pause()
  }

  /**
   * Resumes reading from the client. Buffered input is processed first, but only after the current
   * call from the `Exchange` has returned.
   */
  #resumeReading(): void {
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

  // Closing

  #refuse(refusal: LocalResponse): void {
    const request = this.turn?.request
    this.#close(refusal)
    request?.abort()
  }

  #close(refusal?: LocalResponse): void {
    this.turn = undefined
    this.#state = 'closed'
    this.#endedAtMs = undefined
    if (refusal === undefined) this.#stream.close()
    else answerAndClose(this.#stream, refusal)
  }

  #breakOff(): void {
    const request = this.turn?.request
    this.turn = undefined
    this.#state = 'closed'
    this.#stream.reset()
    request?.abort()
  }
}

/**
 * Adds Content-Length: 0 to an empty response that lacks this header, which can happen with an
 * HTTP/2 task. The client would otherwise wait for the connection to close.
 */
function missingLength(
  { method }: ClientRequest,
  { status, length, fields }: ResponseHead,
): string {
  if (length !== 0 || method === 'HEAD' || status === 204 || status === 304) return ''
  return fieldOf(fields, 'content-length') === undefined ? 'Content-Length: 0\r\n' : ''
}

const tooLong: LocalResponse = {
  status: 431,
  text: `the request headers exceed the limit of ${headBytesMax} bytes`,
}
