// An HTTP/1.1 connection to a task. It carries one request at a time. The connection is reused only
// if the bodies of both the request and the response ended where their headers said they would. The
// connection is closed if the task sends data that was not requested.

import type { ByteStream, ByteStreamUser, TaskConnection, TaskResponseSink } from '../connection.ts'
import {
  type Fields,
  headBytesMax,
  interimBytesMax,
  interimBytesMin,
  type RequestHead,
  type RequestSink,
  unknownLength,
} from '../message.ts'
import { BodyReader, writeChunk, writeLastChunk } from './body.ts'
import { describeStatusLine, formatRequestHead, readResponseHead } from './head.ts'
import { HeadCollector } from './head-collector.ts'

export function openHttp1Task(stream: ByteStream): TaskConnection {
  return new Http1Task(stream)
}

/**
 * One request and its response. The `Exchange` can still hold this object after the request has
 * finished. Calls to this object's methods then do nothing.
 */
class TaskRequest implements RequestSink {
  isSent: boolean
  hasAnswer = false
  isUpgraded = false
  interimBytes = 0
  /**
   * Only these fields of the request are kept. This saves memory during a long response, which can
   * last for hours.
   */
  readonly request: Pick<RequestHead, 'method' | 'length' | 'upgrade'>
  readonly response: TaskResponseSink
  readonly #task: Http1Task

  constructor(
    task: Http1Task,
    { method, length, upgrade }: RequestHead,
    response: TaskResponseSink,
  ) {
    this.#task = task
    this.request = { method, length, upgrade }
    this.response = response
    this.isSent = length === 0
  }

  data(bytes: Uint8Array): boolean {
    if (this.#task.turn !== this) return true
    const { stream } = this.#task
    const isChunked = this.request.length === unknownLength && !this.isSent
    return isChunked ? writeChunk(stream, bytes) : stream.write(bytes)
  }

  /** After an upgrade, a call that follows the end of the request's body ends the new protocol. */
  end(trailers?: Fields): void {
    if (this.#task.turn !== this) return
    const { stream } = this.#task
    if (!this.isSent && this.request.length === unknownLength) writeLastChunk(stream, trailers)
    else if (this.isSent && this.isUpgraded) stream.end()
    this.isSent = true
  }

  resume(): void {
    if (this.#task.turn === this) this.#task.stream.resume()
  }

  abort(): void {
    if (this.#task.turn === this) this.#task.abort()
  }
}

class Http1Task implements TaskConnection, ByteStreamUser {
  turn: TaskRequest | undefined
  readonly stream: ByteStream
  readonly #collector = new HeadCollector()
  readonly #body = new BodyReader('response')
  #isLast = false

  constructor(stream: ByteStream) {
    this.stream = stream
    stream.use(this)
  }

  get hasRoom(): boolean {
    return this.turn === undefined && !this.#isLast
  }

  get isIdle(): boolean {
    return this.turn === undefined
  }

  send(head: RequestHead, response: TaskResponseSink): RequestSink {
    this.turn = new TaskRequest(this, head, response)
    this.stream.writeText(formatRequestHead(head))
    return this.turn
  }

  retire(): void {
    this.#isLast = true
    if (this.turn === undefined) this.stream.close()
  }

  abort(): void {
    // After a protocol upgrade, the client's last messages count even if the client then resets.
    const isUpgraded = this.turn?.isUpgraded === true
    this.turn = undefined
    this.#isLast = true
    if (isUpgraded) this.stream.resetAfterDelivery()
    else this.stream.reset()
  }

  onData(bytes: Buffer): void {
    const { turn } = this
    if (turn === undefined) return this.abort()
    let at = 0
    while (!turn.hasAnswer) {
      at = this.#readHead(turn, bytes, at)
      if (at < 0 || this.turn !== turn) return
    }
    at = this.#body.read(bytes, at, this.#passOn)
    if (this.turn !== turn || !this.#body.isOver) return
    if (this.#body.state === 'bad') return this.onBreak(this.#body.fault)
    this.#isLast ||= at < bytes.length
    this.#finish(turn)
  }

  onEnd(): void {
    const { turn } = this
    if (turn === undefined) this.retire()
    else if (turn.hasAnswer && this.#body.isOpenEnded) this.#finish(turn)
    else this.onBreak(this.#describeEnd(turn))
  }

  onBreak(reason: string): void {
    const { turn } = this
    this.abort()
    turn?.response.abort(this.#describeGarbage() ?? reason)
  }

  onDrain(): void {
    this.turn?.response.resume()
  }

  #describeEnd({ hasAnswer }: TaskRequest): string {
    if (hasAnswer) return 'the task closed the connection before the end of the response body'
    return this.#collector.isEmpty
      ? 'the task closed the connection without sending a response'
      : 'the task closed the connection before the end of the response headers'
  }

  /** Describes the start of an incomplete head, if that data belongs to another protocol. */
  #describeGarbage(): string | undefined {
    const text = this.#collector.peekText()
    return 'HTTP/'.startsWith(text.slice(0, 5)) ? undefined : describeStatusLine(text)
  }

  /** Returns the offset after the response head, or -1 if the head is incomplete or invalid. */
  #readHead(turn: TaskRequest, bytes: Buffer, from: number): number {
    const end = from < bytes.length ? this.#collector.take(bytes, from) : 'more'
    if (end === 'too-long')
      this.onBreak(`the response headers exceed the limit of ${headBytesMax} bytes`)
    if (typeof end !== 'number') return -1
    const text = this.#collector.takeText()
    const read =
      turn.interimBytes > interimBytesMax
        ? 'the task sent too many interim (1xx) responses'
        : readResponseHead(text, turn.request)
    if (typeof read === 'string') {
      this.onBreak(read)
      return -1
    }
    const { head, isChunked, isLast } = read
    turn.isUpgraded = head.status === 101
    if (head.status < 200) turn.interimBytes += Math.max(text.length, interimBytesMin)
    if (head.status >= 200 || head.status === 101) {
      turn.hasAnswer = true
      this.#isLast ||= isLast
      const plain = head.length === unknownLength ? 'until-end' : head.length
      this.#body.begin(isChunked ? 'chunked' : plain)
    }
    turn.response.head(head)
    return end
  }

  readonly #passOn = (piece: Buffer): void => {
    if (this.turn?.response.data(piece) === false) this.stream.pause()
  }

  #finish(turn: TaskRequest): void {
    this.turn = undefined
    // Reading resumes so that the proxy notices if the task closes the connection.
    this.stream.resume()
    if (this.#isLast || !turn.isSent) this.retire()
    turn.response.end(this.#body.takeTrailers())
  }
}
