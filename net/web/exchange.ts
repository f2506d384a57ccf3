// An exchange: one request between its client and a task. It holds the request until a link is there, sends it once more
// where that can do no harm, and answers by itself where no task does.
//
//   held --link--> sent --head--> answering --end--> over
//    ^  \           |  \--it breaks, and cannot be sent again--> 502, or 504 after silence
//    |   no task: 503
//    '--------------'  it breaks before any answer: once, if it is idempotent and has no body (RFC 9110, 9.2.2)

import type { TaskId } from '../../core/base/id.ts'
import { type OwnAnswer, spellAnswer } from './answers.ts'
import type { TaskResponseSink } from './connection.ts'
import { isClaim } from './forwarded.ts'
import type { LinkPool, LinkUser } from './link-pool.ts'
import {
  type Fields,
  type RequestHead,
  type RequestSink,
  type ResponseHead,
  type ResponseSink,
  withoutFields,
} from './message.ts'
import type { TaskLink } from './task-links.ts'

/** What an exchange needs of its thread. */
export interface ExchangeHost {
  readonly soon: (act: () => void) => void
  /** Its final head has been given, or never will: the request's head need not be kept any longer. */
  readonly settle: (exchange: Exchange, status: number | undefined) => void
}

const idempotent: ReadonlySet<string> = new Set(['GET', 'HEAD', 'OPTIONS', 'PUT', 'DELETE'])

export class Exchange implements RequestSink, LinkUser {
  /** '' until it has a route. */
  serviceName = ''
  /** What its head is counted as, among all that wait. */
  weight = 0
  avoided: TaskId | undefined
  readonly #host: ExchangeHost
  readonly #response: ResponseSink
  #head: RequestHead
  #state: 'held' | 'sent' | 'answering' | 'over' = 'held'
  #pool: LinkPool | undefined
  #link: TaskLink | undefined
  #request: RequestSink | undefined
  /** Of the body, while it is held. */
  #pieces: Uint8Array[] | undefined
  #hasBody = false
  #hasEnded = false
  #trailers: Fields | undefined
  #hasInterim = false

  constructor(host: ExchangeHost, head: RequestHead, response: ResponseSink) {
    this.#host = host
    this.#head = head
    this.#response = response
  }

  get isOver(): boolean {
    return this.#state === 'over'
  }

  get isFragile(): boolean {
    return this.#head.length !== 0 || !idempotent.has(this.#head.method)
  }

  /** Sends it on, with this head. */
  forward(head: RequestHead, pool: LinkPool): void {
    this.#head = head
    this.#pool = pool
    const link = pool.find(this)
    if (link !== undefined) this.onLink(link)
    else if (!pool.wait(this))
      this.answer({ status: 503, text: 'this node has too many connections' })
  }

  /** Answers it without a task. */
  answer(answer: OwnAnswer): void {
    const { head, body } = spellAnswer(answer, this.#head.method)
    const response = this.#response
    this.#finish(answer.status)
    this.#host.soon(() => {
      response.head(head)
      if (body.length > 0) response.data(body)
      response.end()
    })
  }

  onLink(link: TaskLink | undefined): void {
    if (link === undefined) {
      const text = `no task of service ${this.serviceName} takes requests now`
      return this.answer({ status: 503, text, fields: ['Retry-After', '5'] })
    }
    const request = link.connection.send(this.#head, new TaskSide(this))
    const pieces = this.#pieces
    this.#state = 'sent'
    this.#link = link
    this.#request = request
    this.#pieces = undefined
    let hasRoom = true
    for (const piece of pieces ?? []) hasRoom = request.data(piece)
    if (this.#hasEnded) request.end(this.#trailers)
    if (pieces !== undefined && hasRoom) this.#response.resume()
  }

  // From the client

  data(bytes: Uint8Array): boolean {
    this.#hasBody = true
    if (this.#state !== 'held') return this.#request?.data(bytes) ?? true
    this.#pieces ??= []
    this.#pieces.push(Buffer.from(bytes))
    return false
  }

  end(trailers?: Fields): void {
    this.#hasEnded = true
    this.#trailers = trailers && withoutFields(trailers, isClaim)
    this.#request?.end(this.#trailers)
  }

  resume(): void {
    this.#request?.resume()
  }

  abort(): void {
    const request = this.#request
    this.#finish(undefined)
    request?.abort()
  }

  // From the task

  onHead(head: ResponseHead): void {
    if (head.status < 200 && head.status !== 101) this.#hasInterim = true
    else {
      this.#state = 'answering'
      this.#host.settle(this, head.status)
    }
    this.#response.head(head)
  }

  onData(bytes: Uint8Array): boolean {
    return this.#response.data(bytes)
  }

  onEnd(trailers: Fields | undefined): void {
    // A task of HTTP/2 may still take the rest of the request, and is told if that breaks off.
    this.#response.end(trailers)
  }

  onRoom(): void {
    this.#response.resume()
  }

  /** `isUntouched`: the task says that it has not begun it. */
  onBreak(isUntouched: boolean): void {
    const link = this.#link
    const pool = this.#pool
    if (this.#state === 'answering') {
      this.#finish(undefined)
      return this.#response.abort()
    }
    if (this.#state !== 'sent' || link === undefined || pool === undefined) return
    const service = `a task of service ${this.serviceName}`
    link.hasFailed ||= link.stream.receivedBytes === 0 && !isUntouched
    if (link.isTimedOut)
      return this.answer({ status: 504, text: `${service} was silent for too long` })
    const isHarmless = isUntouched ? !this.#hasBody : !this.isFragile && !this.#hasInterim
    if (!isHarmless || this.avoided !== undefined) {
      return this.answer({ status: 502, text: `${service} gave no answer in HTTP` })
    }
    this.avoided = link.taskId
    this.#state = 'held'
    this.#request = undefined
    this.forward(this.#head, pool)
  }

  #finish(status: number | undefined): void {
    if (this.#state === 'held') this.#pool?.leave(this)
    if (this.#state === 'held' || this.#state === 'sent') this.#host.settle(this, status)
    this.#state = 'over'
    this.#request = undefined
    this.#pieces = undefined
  }
}

/** The exchange as a task connection sees it. */
class TaskSide implements TaskResponseSink {
  readonly #exchange: Exchange

  constructor(exchange: Exchange) {
    this.#exchange = exchange
  }

  head(head: ResponseHead): void {
    this.#exchange.onHead(head)
  }

  data(bytes: Uint8Array): boolean {
    return this.#exchange.onData(bytes)
  }

  end(trailers?: Fields): void {
    this.#exchange.onEnd(trailers)
  }

  resume(): void {
    this.#exchange.onRoom()
  }

  abort(): void {
    this.#exchange.onBreak(false)
  }

  refuse(): void {
    this.#exchange.onBreak(true)
  }
}
