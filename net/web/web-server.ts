// The top level of the web proxy. It executes the commands of the ingress, turns the loop, and passes
// reports back.
//
//   listener --> client --> exchange --> link pool --> task links --> ingress
//
// Commands and reports are queued, so that neither side is called while it changes its own state.

import { unreachable } from '../../core/base/assert.ts'
import { reasonOf } from '../../core/base/error.ts'
import type { Log } from '../../core/base/log-record.ts'
import type { Descriptors } from '../balance/descriptors.ts'
import type {
  Scheme,
  WebCommand,
  WebProxy,
  WebReport,
  WebSettings,
} from '../balance/web/web-messages.ts'
import { type Watch, watchPermanently } from '../native/ffi.ts'
import { AccessLog } from './access-log.ts'
import type { ClientHost } from './client.ts'
import { FailureLog } from './failure-log.ts'
import { OutsideRequests } from './guards/auth-calls.ts'
import type { PasswordChecker, Verdict } from './guards/basic-auth.ts'
import { ForwardAuthenticator } from './guards/forward-auth.ts'
import { HeadBudget } from './head-budget.ts'
import { Listener } from './listener.ts'
import { Sites } from './sites.ts'
import { StreamTools } from './stream-tools.ts'
import { TaskLinks } from './task-links.ts'
import { TlsContexts } from './tls-context.ts'
import { WebLoop } from './web-loop.ts'

const sweepMs = 1_000
/**
 * Limits the logged errors per second, so that a bug that clients can trigger cannot flood the log.
 */
const faultsPerSweepMax = 3

/** Starts a web proxy without host names. Throws `unavailable`. */
export function openWebProxy(settings: WebSettings): WebProxy {
  return new WebServer(settings)
}

class WebServer implements WebProxy {
  readonly #onReport: WebSettings['onReport']
  readonly #loop = new WebLoop(
    (error) => this.#noteFault(error),
    () => this.#turnSoon(),
  )
  readonly #watch: Watch
  readonly #tools: StreamTools
  readonly #contexts: TlsContexts
  readonly #links: TaskLinks
  readonly #descriptors: Descriptors
  readonly #accessLog = new AccessLog(this.#loop)
  readonly #outside = new OutsideRequests((report) => this.#report(report))
  readonly #authenticator = new ForwardAuthenticator({
    outside: this.#outside,
    nowMs: () => this.#loop.nowMs,
    log: (...record) => this.#log(...record),
  })
  readonly #listeners: Readonly<Record<Scheme, Listener>>
  /** Response counts by service name and by the first digit of the status. */
  readonly #answers = new Map<string, number[]>()
  readonly #failures = new FailureLog((...record) => this.#log(...record))
  #sites = new Sites({ sites: [], upstreams: [] })
  #reports: WebReport[] = []
  /** True during a turn, and while one is scheduled. */
  #isTurnDue = false
  #isClosed = false
  #timer: NodeJS.Timeout | undefined
  #timerAtMs = Infinity
  #passwords: PasswordChecker | undefined
  #sweepAtMs = 0
  #faults = 0

  constructor({ limits, hasAes, descriptors, onReport }: WebSettings) {
    this.#tools = new StreamTools(this.#loop)
    const [tools, report, log] = [this.#tools, this.#report, this.#log]
    const contexts = new TlsContexts({ hasAes })
    this.#onReport = onReport
    this.#contexts = contexts
    this.#links = new TaskLinks({ tools, contexts, report })
    this.#descriptors = descriptors
    const host: ClientHost = {
      tools,
      links: this.#links,
      connectionCounts: new Map(),
      budget: new HeadBudget(),
      descriptors: this.#descriptors,
      mayBorrow: (address) => this.#mayBorrow(address),
      accessLog: this.#accessLog,
      sites: () => this.#sites,
      isShared: (scheme, pair) => this.#listeners[scheme].isShared(pair),
      soon: (act) => this.#loop.soon(act),
      countAnswer: (serviceName, status) => this.#countAnswer(serviceName, status),
      logFailure: (failure) => this.#failures.add(failure, this.#loop.nowMs),
      checkPassword: this.#checkPassword,
      authenticator: this.#authenticator,
    }
    const common = { host, contexts, limits, report, log }
    this.#listeners = {
      http: new Listener({ ...common, scheme: 'http' }),
      https: new Listener({ ...common, scheme: 'https' }),
    }
    this.#watch = watchPermanently(this.#loop.fd, this.#turn)
  }

  get clientCount(): number {
    return this.#listeners.http.clientCount + this.#listeners.https.clientCount
  }

  send(command: WebCommand): void {
    this.#loop.soon(() => this.#execute(command))
  }

  close(): void {
    this.#turn()
    this.#isClosed = true
    this.#watch.close()
    clearTimeout(this.#timer)
    for (const listener of Object.values(this.#listeners)) listener.close()
    this.#links.close()
    this.#failures.flush()
    this.#passwords?.close()
    this.#loop.turn(0)
    this.#accessLog.flush(this.#report)
    this.#post()
    this.#contexts.close()
    this.#tools.close()
    this.#loop.close()
  }

  readonly #turn = (): void => {
    if (this.#isClosed) return
    const loop = this.#loop
    this.#isTurnDue = true
    loop.turn(0)
    if (loop.nowMs >= this.#sweepAtMs) loop.attempt(() => this.#sweep(loop.nowMs))
    if (this.#accessLog.waitMs === 0) this.#accessLog.flush(this.#report)
    this.#post()
    this.#isTurnDue = false
    if (loop.hasWork) this.#turnSoon()
    this.#setTimer()
  }

  #turnSoon(): void {
    if (this.#isTurnDue) return
    this.#isTurnDue = true
    setImmediate(this.#turn)
  }

  /** Wakes the loop for the next sweep or batch of the access log. An idle proxy needs no timer. */
  #setTimer(): void {
    const { http, https } = this.#listeners
    const { nowMs } = this.#loop
    const isBusy = this.clientCount + this.#links.count + this.#answers.size > 0
    const sweepAtMs = isBusy || http.isExpiryDue || https.isExpiryDue ? this.#sweepAtMs : Infinity
    const atMs = Math.min(sweepAtMs, nowMs + this.#accessLog.waitMs)
    if (atMs + 1 >= this.#timerAtMs) return
    this.#timerAtMs = atMs
    clearTimeout(this.#timer)
    this.#timer = setTimeout(this.#onTimer, Math.ceil(atMs - nowMs)).unref()
  }

  readonly #onTimer = (): void => {
    this.#timerAtMs = Infinity
    this.#turn()
  }

  #execute(command: WebCommand): void {
    switch (command.type) {
      case 'table':
        this.#sites = new Sites(command.change, this.#sites)
        return this.#contexts.keep(this.#sites.chains())
      case 'tasks':
        return this.#links.setTasks(command.upstream, command.list)
      case 'client':
        return this.#listeners[command.scheme].take(command.fd, command.client)
      case 'publisher':
        return this.#listeners[command.scheme].setPublisher(command.publisher)
      case 'dialed':
        return this.#links.settle(command.id, command)
      case 'unanswered':
        return this.#links.settle(command.id, undefined)
      case 'outside':
        return this.#outside.receive(command)
      case 'retire':
        return this.#links.retire(command.id)
      case 'broken':
        return this.#links.noteBroken(command.id)
      case 'finish':
        for (const listener of Object.values(this.#listeners)) listener.retire()
        return
      case 'wind-down':
        for (const listener of Object.values(this.#listeners)) listener.windDown(command.idleMs)
        return
      default:
        unreachable(command)
    }
  }

  #sweep(nowMs: number): void {
    this.#sweepAtMs = nowMs + sweepMs
    this.#faults = 0
    this.#failures.expire(nowMs)
    this.#loop.attempt(() => this.#links.expire(nowMs))
    this.#loop.attempt(() => this.#authenticator.expire(nowMs))
    for (const listener of Object.values(this.#listeners)) listener.expire(nowMs)
    this.#loop.attempt(() => this.#descriptors.settle())
    this.#contexts.rotateTicketKeys(nowMs)
    this.#links.reportUse()
    for (const [serviceName, counts] of this.#answers) {
      this.#report({ type: 'answers', serviceName, counts })
    }
    this.#answers.clear()
  }

  #countAnswer(serviceName: string, status: number): void {
    const counts = this.#answers.get(serviceName) ?? [0, 0, 0, 0, 0, 0]
    const digit = Math.min(5, Math.floor(status / 100))
    counts[digit] = (counts[digit] ?? 0) + 1
    this.#answers.set(serviceName, counts)
  }

  readonly #checkPassword: PasswordChecker['check'] = (auth, authorization, client, onVerdict) => {
    const onKnown = (verdict: Verdict): void => this.#loop.soon(() => onVerdict(verdict))
    if (this.#passwords !== undefined)
      return this.#passwords.check(auth, authorization, client, onKnown)
    // The module is loaded only when the first password must be checked. It imports node:crypto,
    // which takes 2.6 MB.
    setImmediate(() =>
      import('./guards/basic-auth.ts').then(
        ({ PasswordChecker }) => {
          this.#passwords ??= new PasswordChecker((error) => this.#noteFault(error))
          if (this.#isClosed) onKnown('busy')
          else this.#passwords.check(auth, authorization, client, onKnown)
        },
        (error: unknown) => {
          this.#noteFault(error)
          onKnown('busy')
        },
      ),
    )
  }

  readonly #report = (report: WebReport): void => {
    if (report.type === 'dial') report.mayBorrow = this.#mayBorrow(report.client.address)
    this.#reports.push(report)
    this.#turnSoon()
  }

  #mayBorrow(address: string): boolean {
    const { http, https } = this.#listeners
    return this.#descriptors.mayBorrow(Math.max(http.loadOf(address), https.loadOf(address)))
  }

  readonly #log: Log = (...record) => {
    this.#report({ type: 'log', record })
  }

  #post(): void {
    while (this.#reports.length > 0) {
      const reports = this.#reports
      this.#reports = []
      for (const report of reports) this.#loop.attempt(() => this.#onReport(report))
    }
  }

  #noteFault(error: unknown): void {
    if (this.#faults++ >= faultsPerSweepMax) return
    const stack = error instanceof Error ? (error.stack ?? '') : ''
    this.#log('error', 'hosts.connection-failed', { reason: reasonOf(error), stack })
  }
}
