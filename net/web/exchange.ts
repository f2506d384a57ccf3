// An exchange carries one request and its response between a client and a task. It holds the
// request until a link to a task is available, retries once if that is safe, and generates an error
// response if no task responds.
//
//   held --link--> sent --head--> answering --end--> over
//    ^  \           |  \--the link fails and a retry is not safe--> 502, or 504 after a timeout
//    |   no task: 503
//    '--------------'  one retry if the link fails before any response, and either the request is idempotent
//                      and has no body (RFC 9110, 9.2.2), or an HTTP/2 task refused it and its body is small

import { present } from '../../core/base/assert.ts'
import type { TaskId } from '../../core/base/id.ts'
import { ByteQueue } from './byte-queue.ts'
import type { TaskResponseSink } from './connection.ts'
import type { Failure } from './failure-log.ts'
import { isForwardingHeader } from './forwarded.ts'
import type { Verdict } from './guards/basic-auth.ts'
import { type HeadBudget, sizeOf } from './head-budget.ts'
import type { LinkPool, LinkUser } from './link-pool.ts'
import { buildResponse, busy, type LocalResponse } from './local-responses.ts'
import {
  type Fields,
  type RequestHead,
  type RequestSink,
  type ResponseHead,
  type ResponseSink,
  withoutFields,
} from './message.ts'
import type { StickySession } from './sticky-session.ts'
import type { TaskLink } from './task-links.ts'

/** The functions and state of the web proxy that an `Exchange` needs to proxy one request. */
export interface ExchangeHost {
  readonly soon: (act: () => void) => void
  /** Counts a final response by its HTTP status. */
  readonly countAnswer: (serviceName: string, status: number) => void
  /** Logs a response with status 502 or 504, or a response that was cut off. */
  readonly logFailure: (failure: Failure) => void
}

const idempotent: ReadonlySet<string> = new Set(['GET', 'HEAD', 'OPTIONS', 'PUT', 'DELETE'])
/** The estimated memory use of one `Exchange` object, not counting the request line and headers. */
const exchangeBytes = 1_024
/**
 * Request bodies up to this size are kept, so that the request can be retried. Most gRPC calls are
 * smaller than this. Without a retry, a call would fail if it was sent just as the task started to
 * close its HTTP/2 connection (GOAWAY).
 */
const copiedBytesMax = 16 * 1024

export class Exchange implements RequestSink, LinkUser {
  /** The name of the service, which is empty until the request has been routed. */
  serviceName = ''
  /**
   * Why the response has status 502 or 504, or why it was cut off. It is set before the client's
   * side is told.
   */
  failureReason: string | undefined
  avoided: TaskId | undefined
  wanted: TaskId | undefined
  session: StickySession | undefined
  /** The response that the proxy has generated itself, if any. */
  localAnswer: LocalResponse | undefined
  /** The request's forward authentication, while it is in progress or sends its denial. */
  check: Pick<RequestSink, 'resume' | 'abort'> | undefined
  /** Selects the trailers that the client must not send to the task. */
  isForged = isForwardingHeader
  readonly isFragile: boolean
  readonly #host: ExchangeHost
  readonly #budget: HeadBudget
  #response: ResponseSink
  readonly #method: string
  /** The request head, which is kept from `forward` until the response begins. */
  #head: RequestHead | undefined
  /**
   * The number of bytes that this request has reserved in the memory budget for request headers.
   * They are released when the response begins.
   */
  #takenBytes = 0
  #state: 'held' | 'sent' | 'answering' | 'over' = 'held'
  #pool: LinkPool | undefined
  #link: TaskLink | undefined
  #request: RequestSink | undefined
  /**
   * The part of the request body that has arrived while the request waits for a connection to a
   * task.
   */
  #body: ByteQueue | undefined
  /**
   * A copy of the request body that was sent to an HTTP/2 task, kept for a retry. The value is
   * 'lost' if the whole body is no longer available.
   */
  #copy: ByteQueue | 'lost' | undefined
  #onVerdict: ((verdict: Verdict) => void) | undefined
  #hasEnded = false
  #trailers: Fields | undefined
  #hasInterim = false
  /** The status of the task's final response. */
  #status = 0

  /**
   * If the request head exceeds the memory budget, the exchange responds with 503 and ends
   * immediately.
   */
  constructor(
    { host, budget }: { readonly host: ExchangeHost; readonly budget: HeadBudget },
    head: RequestHead,
    response: ResponseSink,
  ) {
    this.#host = host
    this.#budget = budget
    this.#response = response
    this.#method = head.method
    this.isFragile = head.length !== 0 || !idempotent.has(head.method)
    this.#keep(exchangeBytes + head.target.length + head.authority.length + sizeOf(head.fields))
  }

  /** The task to which the request was last sent. */
  get taskId(): TaskId | undefined {
    return this.#link?.taskId
  }

  get isOver(): boolean {
    return this.#state === 'over'
  }

  /**
   * Returns a callback that passes the result of the password check to `act`. If the request
   * finishes first, the reference to `act` is dropped, so that a pending check does not keep `act`
   * in memory.
   */
  awaitVerdict(act: (verdict: Verdict) => void): (verdict: Verdict) => void {
    this.#onVerdict = act
    return this.#takeVerdict.bind(this)
  }

  /**
   * Inserts a filter through which the response passes, even if the proxy generates the response.
   * The filter that is inserted last sees the response first.
   */
  filterResponse(wrap: (response: ResponseSink) => ResponseSink): void {
    this.#response = wrap(this.#response)
  }

  /** Forwards the request to a task, using the given head and a connection from the pool. */
  forward(head: RequestHead, pool: LinkPool): void {
    this.#head = head
    this.#pool = pool
    const link = pool.find(this)
    if (link !== undefined) this.onLink(link)
    else if (!pool.wait(this))
      this.answer({ status: 503, text: 'this node has too many connections' })
  }

  /** Responds to the request without involving a task. */
  answer(answer: LocalResponse): void {
    const { head, body } = buildResponse(answer, this.#method)
    const response = this.#response
    if ('reason' in answer) this.#logFailure('hosts.request-failed', answer.status, answer.reason)
    this.localAnswer = answer
    this.#finish(answer.status)
    this.#host.soon(() => {
      response.head(head)
      if (body.length > 0) response.data(body)
      response.end()
    })
  }

  onLink(link: TaskLink | undefined): void {
    if (link === undefined) {
      const text = `no task of service ${this.serviceName} is accepting requests`
      return this.answer({ status: 503, text, fields: ['Retry-After', '5'] })
    }
    const request = link.connection.send(present(this.#head, 'its head'), new TaskSide(this))
    const body = this.#body
    this.#state = 'sent'
    this.#link = link
    this.#request = request
    this.#body = undefined
    let hasRoom = true
    while (body !== undefined && body.size > 0) {
      const piece = body.peek()
      hasRoom = this.#pass(piece)
      body.drop(piece.length)
    }
    if (this.#hasEnded) request.end(this.#trailers)
    if (body !== undefined && hasRoom) this.#response.resume()
  }

  // From the client

  data(bytes: Uint8Array): boolean {
    if (this.#state !== 'held') return this.#pass(bytes)
    this.#body ??= new ByteQueue()
    this.#body.push(bytes)
    return false
  }

  end(trailers?: Fields): void {
    this.#hasEnded = true
    const kept = trailers && withoutFields(trailers, this.isForged)
    if (kept !== undefined && (this.#state === 'held' || this.#state === 'sent')) {
      this.#trailers = kept
      this.#keep(sizeOf(trailers ?? kept))
    }
    this.#request?.end(kept)
  }

  resume(): void {
    this.#request?.resume()
    this.check?.resume()
  }

  abort(): void {
    const request = this.#request
    this.#finish(undefined)
    request?.abort()
  }

  // From the task

  onHead(head: ResponseHead): void {
    const link = this.#link
    const { session } = this
    if (link !== undefined) link.hasAnswered = true
    if (head.status < 200 && head.status !== 101) this.#hasInterim = true
    else {
      this.#state = 'answering'
      this.#status = head.status
      this.#settle(head.status)
      if (session !== undefined && link !== undefined)
        return this.#response.head(session.withCookie(head, link.taskId))
    }
    this.#response.head(head)
  }

  onData(bytes: Uint8Array): boolean {
    return this.#response.data(bytes)
  }

  onEnd(trailers: Fields | undefined): void {
    // The exchange stays active after the response has ended. An HTTP/2 task may still be reading
    // the request, and must be told if the client aborts the request.
    this.#response.end(trailers)
  }

  onRoom(): void {
    this.#response.resume()
  }

  /**
   * Handles a failed connection to the task. `isUntouched` is true if the task guarantees that it
   * has not processed the request.
   */
  onBreak(cause: string, isUntouched: boolean): void {
    const link = this.#link
    const pool = this.#pool
    const copy = this.#copy
    const reason =
      link?.isTimedOut === true
        ? 'the connection to the task was idle for longer than skep.ingress.idle-timeout'
        : cause
    if (this.#state === 'answering') {
      // An upgraded connection has no response that could be incomplete.
      if (this.#status !== 101) this.#logFailure('hosts.response-cut-off', this.#status, reason)
      this.#finish(undefined)
      return this.#response.abort()
    }
    if (this.#state !== 'sent' || link === undefined || pool === undefined) return
    const service = `a task of service ${this.serviceName}`
    link.hasFailed ||= !link.hasAnswered && !isUntouched
    if (link.isTimedOut)
      return this.answer({ status: 504, text: `${service} did not respond in time`, reason })
    const isHarmless = isUntouched ? copy !== 'lost' : !this.isFragile && !this.#hasInterim
    if (!isHarmless || this.avoided !== undefined) {
      return this.answer({
        status: 502,
        text: `${service} did not send a valid HTTP response`,
        reason,
      })
    }
    if (link.hasFailed) this.session?.noteFailure()
    this.avoided = link.taskId
    this.#state = 'held'
    this.#request = undefined
    this.#body = copy === 'lost' ? undefined : copy
    this.#copy = 'lost'
    this.forward(present(this.#head, 'its head'), pool)
  }

  #logFailure(event: Failure['event'], status: number, reason: string): void {
    const [task, node] = [this.#link?.taskId, this.#link?.nodeId]
    this.failureReason = reason
    this.#host.logFailure({ event, service: this.serviceName, task, node, status, reason })
  }

  #takeVerdict(verdict: Verdict): void {
    const act = this.#onVerdict
    this.#onVerdict = undefined
    act?.(verdict)
  }

  #pass(piece: Uint8Array): boolean {
    if (this.#copy !== 'lost') {
      const size = (this.#copy?.size ?? 0) + piece.length
      if (this.#pool?.options.protocol !== 'h2c' || size > copiedBytesMax) this.#dropCopy()
      else {
        this.#copy ??= new ByteQueue()
        this.#copy.push(piece)
      }
    }
    return this.#request?.data(piece) ?? true
  }

  #dropCopy(): void {
    // Dropping the bytes returns their memory block to the pool for reuse.
    if (typeof this.#copy === 'object') this.#copy.drop(this.#copy.size)
    this.#copy = 'lost'
  }

  #keep(bytes: number): void {
    this.#takenBytes += bytes
    if (this.#budget.take(bytes)) return
    const request = this.#request
    this.answer(busy)
    request?.abort()
  }

  /**
   * Releases the request's memory once the final response head has been sent or the request has
   * been aborted.
   */
  #settle(status: number | undefined): void {
    this.#budget.release(this.#takenBytes)
    this.session = undefined
    this.#head = undefined
    this.#trailers = undefined
    this.#onVerdict = undefined
    this.#dropCopy()
    if (status !== undefined) this.#host.countAnswer(this.serviceName, status)
  }

  #finish(status: number | undefined): void {
    if (this.#state === 'held') this.#pool?.leave(this)
    if (this.#state === 'held' || this.#state === 'sent') this.#settle(status)
    this.check?.abort()
    this.#state = 'over'
    this.#request = undefined
    this.#body = undefined
  }
}

/** Adapts an exchange to the interface that a task connection calls. */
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

  abort(reason: string): void {
    this.#exchange.onBreak(reason, false)
  }

  refuse(): void {
    this.#exchange.onBreak('the task refused the request (REFUSED_STREAM or GOAWAY)', true)
  }
}
