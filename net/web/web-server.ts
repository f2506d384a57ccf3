// The top level of the web thread. It executes the main thread's commands, runs the loop, and sends
// reports.
//
//   listener --> client --> exchange --> link pool --> task links --> main thread
//
// Node's own event loop runs once a second. It runs more often during a password check, because the
// result of the check arrives through that loop.

import { unreachable } from '../../core/base/assert.ts'
import { reasonOf } from '../../core/base/error.ts'
import type { Log } from '../../core/base/log-record.ts'
import { Descriptors, openFilesMax } from '../balance/descriptors.ts'
import type { Scheme, WebCommand, WebReport, WebSettings } from '../balance/web/web-messages.ts'
import { EPOLLIN } from '../linux/sockets/epoll.ts'
import { drainEventFd } from '../linux/sockets/eventfd.ts'
import { PollerGate } from '../linux/sockets/poller-gate.ts'
import { collectGarbage } from '../native/garbage.ts'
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

export interface WebServerOptions {
  readonly settings: WebSettings
  /** Returns the next pending command, if there is one. */
  readonly receive: () => WebCommand | undefined
  readonly post: (reports: readonly WebReport[]) => void
}

const sweepMs = 1_000
/**
 * The loop sleeps this long if there are no clients, because no timeouts have to be checked then.
 */
const sleepMs = 30_000
const passwordTurnMs = 2
/**
 * Limits the logged errors per second, so that a bug that clients can trigger cannot flood the log.
 */
const faultsPerSweepMax = 3

export class WebServer {
  readonly #options: WebServerOptions
  readonly #loop = new WebLoop((error) => this.#noteFault(error))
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
  #state: 'serving' | 'finishing' | 'closed' = 'serving'
  #passwords: PasswordChecker | undefined
  #checkCount = 0
  #sweepAtMs = 0
  #faults = 0
  /**
   * True if a garbage collection is due. The thread leaves garbage when it starts and when it
   * serves clients. V8 does not collect that garbage on its own, because an idle thread allocates
   * nothing.
   */
  #hasGarbage = true
  #busyAtMs = -Infinity

  /** Throws `unavailable`. */
  constructor(options: WebServerOptions) {
    const { limits, wakeFd, hasAes, descriptors, gate } = options.settings
    this.#tools = new StreamTools(this.#loop, new PollerGate(gate))
    const [tools, report, log] = [this.#tools, this.#report, this.#log]
    const contexts = new TlsContexts({ hasAes })
    this.#options = options
    this.#contexts = contexts
    this.#links = new TaskLinks({ tools, contexts, report })
    this.#descriptors = new Descriptors(openFilesMax(), descriptors)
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
    this.#loop.add(wakeFd, EPOLLIN, { onReady: () => this.#takeCommands() })
  }

  /**
   * Serves clients until a command stops the server. It then releases everything that keeps the
   * thread alive.
   */
  run(): void {
    const loop = this.#loop
    const { http, https } = this.#listeners
    for (let isNodesTurn = false; !isNodesTurn; ) {
      const isBusy = http.clientCount + https.clientCount + this.#links.count > 0
      if (this.#state === 'closed' || (this.#state === 'finishing' && !isBusy)) return this.#close()
      const isDue = isBusy || http.isExpiryDue || https.isExpiryDue || this.#answers.size > 0
      const waitMs = isDue ? Math.max(0, Math.ceil(this.#sweepAtMs - loop.nowMs)) : sleepMs
      this.#collectWhenQuiet(isBusy)
      loop.turn(this.#checkCount > 0 ? passwordTurnMs : Math.min(waitMs, this.#accessLog.waitMs))
      isNodesTurn = this.#checkCount > 0 || loop.nowMs >= this.#sweepAtMs
      if (loop.nowMs >= this.#sweepAtMs) this.#sweep(loop.nowMs)
      if (this.#accessLog.waitMs === 0) this.#accessLog.flush(this.#report)
      this.#post()
    }
    setImmediate(() => this.run())
  }

  /**
   * Collects garbage, but only after a long idle period. Collecting during a short pause would slow
   * down the next clients, because V8 would discard the code that it has optimized for the client
   * objects.
   */
  #collectWhenQuiet(isBusy: boolean): void {
    const { nowMs } = this.#loop
    if (isBusy) this.#busyAtMs = nowMs
    this.#hasGarbage ||= isBusy
    if (!this.#hasGarbage || nowMs - this.#busyAtMs < sleepMs) return
    this.#hasGarbage = false
    collectGarbage('shrinking')
  }

  #takeCommands(): void {
    const { settings, receive } = this.#options
    drainEventFd(settings.wakeFd)
    for (let next = receive(); next !== undefined; next = receive()) {
      const command = next
      this.#loop.attempt(() => this.#execute(command))
    }
  }

  #execute(command: WebCommand): void {
    switch (command.type) {
      case 'table':
        this.#sites = new Sites(command.change, this.#sites)
        return this.#contexts.keep(this.#sites.chains())
      case 'tasks':
        return this.#links.setTasks(command.upstream, command.list)
      case 'listen':
        return this.#listeners[command.scheme].listen(command.fd)
      case 'unlisten':
        return this.#listeners[command.scheme].unlisten()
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
        if (this.#state === 'serving') this.#state = 'finishing'
        for (const listener of Object.values(this.#listeners)) listener.retire()
        return
      case 'wind-down':
        return this.#windDown(command.idleMs)
      case 'close':
        this.#state = 'closed'
        return
      default:
        unreachable(command)
    }
  }

  #windDown(idleMs: number): void {
    const listeners = Object.values(this.#listeners)
    for (const listener of listeners) listener.windDown(idleMs)
    if (listeners.every(({ clientCount }) => clientCount === 0))
      this.#report({ type: 'wound-down' })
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
    const onKnown = (verdict: Verdict): void => {
      this.#checkCount -= 1
      this.#loop.soon(() => onVerdict(verdict))
    }
    this.#checkCount += 1
    if (this.#passwords !== undefined)
      return this.#passwords.check(auth, authorization, client, onKnown)
    // The module is loaded only when the first password must be checked. It imports node:crypto,
    // which takes 2.6 MB in each thread that loads it.
    import('./guards/basic-auth.ts').then(
      ({ PasswordChecker }) => {
        this.#passwords ??= new PasswordChecker((error) => this.#noteFault(error))
        if (this.#state === 'closed') onKnown('busy')
        else this.#passwords.check(auth, authorization, client, onKnown)
      },
      (error: unknown) => {
        this.#noteFault(error)
        onKnown('busy')
      },
    )
  }

  readonly #report = (report: WebReport): void => {
    if (report.type === 'dial') report.mayBorrow = this.#mayBorrow(report.client.address)
    this.#reports.push(report)
  }

  #mayBorrow(address: string): boolean {
    const { http, https } = this.#listeners
    return this.#descriptors.mayBorrow(Math.max(http.loadOf(address), https.loadOf(address)))
  }

  readonly #log: Log = (...record) => {
    this.#report({ type: 'log', record })
  }

  /** Sends all reports of this event loop iteration in one message. */
  #post(): void {
    if (this.#reports.length === 0) return
    this.#options.post(this.#reports)
    this.#reports = []
  }

  #noteFault(error: unknown): void {
    if (this.#faults++ >= faultsPerSweepMax) return
    const stack = error instanceof Error ? (error.stack ?? '') : ''
    this.#log('error', 'hosts.connection-failed', { reason: reasonOf(error), stack })
  }

  #close(): void {
    for (const listener of Object.values(this.#listeners)) listener.close()
    this.#links.close()
    this.#failures.flush()
    this.#passwords?.close()
    this.#loop.turn(0)
    this.#descriptors.settle()
    this.#accessLog.flush(this.#report)
    this.#post()
    this.#contexts.close()
    this.#tools.close()
    this.#loop.close()
  }
}
