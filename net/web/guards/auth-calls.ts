// Carries the question of forward authentication to the server, and the response back. A service of
// the cluster is reached through a link pool, like any task. The agent makes the requests to
// servers outside the cluster, because it can resolve names and verify certificates.

import type { TaskId } from '../../../core/base/id.ts'
import type {
  AuthCall,
  AuthFailure,
  AuthQuestion,
  AuthSink,
  OutsideCommand,
  OutsideReport,
} from '../../balance/web/outside-calls.ts'
import type { LinkPool, LinkUser } from '../link-pool.ts'
import type { Fields, RequestHead, RequestSink } from '../message.ts'
import type { TaskLink } from '../task-links.ts'

/** A request to a service. It is retried once if the connection fails before any response. */
export class ServiceCall implements AuthCall, LinkUser {
  readonly isFragile = false
  avoided: TaskId | undefined
  readonly #head: RequestHead
  readonly #pool: LinkPool
  readonly #sink: AuthSink
  #request: RequestSink | undefined

  constructor(
    { url, fields }: { readonly url: URL; readonly fields: Fields },
    pool: LinkPool,
    sink: AuthSink,
  ) {
    this.#head = {
      method: 'GET',
      target: url.pathname + url.search,
      authority: url.host,
      fields,
      length: 0,
      takesTrailers: false,
      upgrade: undefined,
    }
    this.#pool = pool
    this.#sink = sink
  }

  /** Returns false if no file descriptor is free for a connection. */
  start(): boolean {
    const link = this.#pool.find(this)
    if (link === undefined) return this.#pool.wait(this)
    this.onLink(link)
    return true
  }

  onLink(link: TaskLink | undefined): void {
    const sink = this.#sink
    if (link === undefined)
      return sink.fail({
        status: 503,
        reason: 'no task accepts connections on the port in the URL',
      })
    let hasHead = false
    const onBreak = (cause: string): void => {
      link.hasFailed ||= !link.hasAnswered
      this.#request = undefined
      if (link.isTimedOut) return sink.fail({ status: 504, reason: 'it did not respond in time' })
      const mayRetry = !hasHead && this.avoided === undefined
      this.avoided = link.taskId
      if (mayRetry && this.start()) return
      sink.fail({ status: 502, reason: `it did not send a valid HTTP response: ${cause}` })
    }
    this.#request = link.connection.send(this.#head, {
      head: (head) => {
        hasHead = true
        link.hasAnswered = true
        sink.head(head)
      },
      data: (bytes) => sink.data(bytes),
      end: () => sink.end(),
      resume: () => undefined,
      abort: onBreak,
      refuse: () => onBreak('the task refused the request'),
    })
    this.#request.end()
  }

  resume(): void {
    this.#request?.resume()
  }

  abort(): void {
    this.#pool.leave(this)
    this.#request?.abort()
  }
}

/** The requests that the agent is making for the proxy. */
export class OutsideRequests {
  readonly #report: (report: OutsideReport) => void
  readonly #sinks = new Map<number, AuthSink>()
  #lastId = 0

  constructor(report: (report: OutsideReport) => void) {
    this.#report = report
  }

  send(question: AuthQuestion, sink: AuthSink): AuthCall {
    const id = ++this.#lastId
    this.#sinks.set(id, sink)
    this.#report({ type: 'outside', id, step: question })
    return {
      resume: () => this.#report({ type: 'outside', id, step: 'resume' }),
      abort: () => {
        if (this.#sinks.delete(id)) this.#report({ type: 'outside', id, step: 'abort' })
      },
    }
  }

  /** Fails the requests that are in progress. */
  failAll(failure: AuthFailure): void {
    for (const id of [...this.#sinks.keys()])
      this.receive({ type: 'outside', id, event: { type: 'failure', failure } })
  }

  receive({ id, event }: OutsideCommand): void {
    const sink = this.#sinks.get(id)
    if (sink === undefined) return
    if (event.type === 'head') return sink.head(event.head)
    if (event.type === 'data') {
      if (sink.data(event.bytes)) this.#report({ type: 'outside', id, step: 'resume' })
      return
    }
    this.#sinks.delete(id)
    if (event.type === 'end') sink.end()
    else sink.fail(event.failure)
  }
}
