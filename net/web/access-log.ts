// Records one line for each request of a route that has an access log, and sends the lines to the
// ingress in batches. A request never waits for the log: excess lines are counted and dropped.
//
//   192.0.2.7 shop.example "GET /cart HTTP/2.0" 200 5120 12ms task=ID agent="curl/8.5.0"
//
// A request that failed or that the proxy answered itself ends with reason="...".

import type { AccessLine } from '../balance/web/access-batch.ts'
import type { WebReport } from '../balance/web/web-messages.ts'
import type { Exchange } from './exchange.ts'
import {
  type Fields,
  fieldOf,
  type RequestHead,
  type RequestSink,
  type ResponseHead,
  type ResponseSink,
} from './message.ts'

/** Lines are collected for this long, so that the ingress is not woken for each request. */
const batchMs = 50
/** This allows about 10,000 typical lines a second, and bounds the queue to the agent. */
const bytesPerSecondMax = 2 * 1024 * 1024
const targetCharactersMax = 1_024
const textCharactersMax = 256
/** The status for a client that left before the response began, as in nginx and Traefik. */
const clientClosedStatus = 499
/** Matches the query parameters that usually carry credentials, up to the end of their values. */
const credentials =
  /([?&;](?:[^=&;?]*(?:token|secret|passw(?:or)?d|signature|credential|api[_-]?key|sess(?:ion)?[_-]?id)|key|code|sig|auth|jwt|pwd|pass)=)[^&]*/gi

interface Pending {
  readonly lines: { readonly atMs: number; readonly text: string }[]
  dropped: number
}

export interface LoggedRequest {
  readonly upstream: string
  readonly clientAddress: string
  readonly isHttp2: boolean
  readonly head: RequestHead
}

export class AccessLog {
  readonly clock: { readonly nowMs: number }
  readonly #pending = new Map<string, Pending>()
  #flushAtMs = Infinity
  #refillAtMs = 0
  #bytesLeft = 0

  constructor(clock: { readonly nowMs: number }) {
    this.clock = clock
  }

  /** The time until `flush` is due. It is infinite if there is nothing to send. */
  get waitMs(): number {
    return Math.max(0, Math.ceil(this.#flushAtMs - this.clock.nowMs))
  }

  /** Starts recording a request. The result replaces `response`. */
  begin(request: LoggedRequest, response: ResponseSink): AccessEntry {
    return new AccessEntry(this, request, response)
  }

  add(upstream: string, text: string): void {
    const { nowMs } = this.clock
    if (nowMs >= this.#refillAtMs) {
      this.#refillAtMs = nowMs + 1_000
      this.#bytesLeft = bytesPerSecondMax
    }
    const pending = this.#pending.get(upstream) ?? { lines: [], dropped: 0 }
    this.#pending.set(upstream, pending)
    this.#flushAtMs = Math.min(this.#flushAtMs, nowMs + batchMs)
    this.#bytesLeft -= text.length
    if (this.#bytesLeft < 0) pending.dropped += 1
    else pending.lines.push({ atMs: nowMs, text })
  }

  flush(report: (report: WebReport) => void): void {
    const { nowMs } = this.clock
    for (const [upstream, pending] of this.#pending) {
      const lines = pending.lines.map(
        ({ atMs, text }): AccessLine => ({ ageMs: nowMs - atMs, text }),
      )
      report({ type: 'access', batch: { upstream, lines, dropped: pending.dropped } })
    }
    this.#pending.clear()
    this.#flushAtMs = Infinity
  }
}

type Outcome = Pick<Exchange, 'taskId' | 'localAnswer'> & {
  readonly failureReason?: string | undefined
}

/** Observes one response on its way to the client, and writes the line when the request is over. */
class AccessEntry implements ResponseSink {
  readonly #log: AccessLog
  readonly #response: ResponseSink
  readonly #upstream: string
  readonly #startMs: number
  /** The request is formatted immediately, so that a long response does not keep its head in memory. */
  readonly #request: string
  readonly #agent: string
  #outcome: Outcome | undefined
  #status: number | undefined
  #bytes = 0
  #isWritten = false

  constructor(log: AccessLog, request: LoggedRequest, response: ResponseSink) {
    const { upstream, clientAddress, isHttp2, head } = request
    const version = isHttp2 ? '2.0' : response.isOld === true ? '1.0' : '1.1'
    const line = `${escapeWord(head.method)} ${formatTarget(head.target)} HTTP/${version}`
    this.#log = log
    this.#response = response
    this.#upstream = upstream
    this.#startMs = log.clock.nowMs
    this.#request = `${escapeWord(clientAddress)} ${escapeWord(head.authority)} "${line}"`
    this.#agent = quote(fieldOf(head.fields, 'user-agent') ?? '')
  }

  /** Returns a replacement for `exchange` that also notices when the client aborts the request. */
  watch(exchange: RequestSink & Outcome): RequestSink {
    this.#outcome = exchange
    return {
      data: (bytes) => exchange.data(bytes),
      end: (trailers) => exchange.end(trailers),
      resume: () => exchange.resume(),
      abort: () => {
        this.#write('the request was aborted before the response was complete')
        exchange.abort()
      },
    }
  }

  head(head: ResponseHead): void {
    if (head.status >= 200 || head.status === 101) this.#status = head.status
    this.#response.head(head)
  }

  data(bytes: Uint8Array): boolean {
    this.#bytes += bytes.length
    return this.#response.data(bytes)
  }

  end(trailers?: Fields): void {
    this.#write(undefined)
    this.#response.end(trailers)
  }

  resume(): void {
    this.#response.resume()
  }

  abort(): void {
    this.#write('the task did not complete its response')
    this.#response.abort()
  }

  #write(failure: string | undefined): void {
    if (this.#isWritten) return
    this.#isWritten = true
    const { taskId = '-', localAnswer, failureReason } = this.#outcome ?? {}
    const status = this.#status ?? localAnswer?.status ?? clientClosedStatus
    const durationMs = Math.round(this.#log.clock.nowMs - this.#startMs)
    // The text of a redirect is the whole URL, which could contain credentials.
    const reason =
      failureReason ?? (localAnswer !== undefined && status >= 400 ? localAnswer.text : failure)
    const text = `${this.#request} ${status} ${this.#bytes} ${durationMs}ms task=${taskId} agent=${this.#agent}`
    this.#log.add(this.#upstream, reason === undefined ? text : `${text} reason=${quote(reason)}`)
  }
}

function formatTarget(target: string): string {
  const shown = shorten(target, targetCharactersMax)
  const hidden = shown.includes('=') ? shown.replace(credentials, '$1REDACTED') : shown
  return escapeWord(hidden, Infinity)
}

function escapeWord(text: string, charactersMax = textCharactersMax): string {
  return shorten(text, charactersMax).replace(/[^!#-[\]-~]/g, escapeCharacter)
}

function quote(text: string): string {
  return `"${shorten(text, textCharactersMax).replace(/[^ !#-[\]-~]/g, escapeCharacter)}"`
}

function escapeCharacter(character: string): string {
  return `\\x${character.charCodeAt(0).toString(16).padStart(2, '0')}`
}

function shorten(text: string, charactersMax: number): string {
  return text.length > charactersMax ? `${text.slice(0, charactersMax)}...` : text
}
