// The agent's handle for one traffic process. It remembers what the process has been sent and what it
// has reported, and notices when the process ends or hangs.

import { CodedError } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import { noTaskFailures } from '../../core/object/port-check.ts'
import type { IngressStatus } from '../../net/balance/ingress.ts'
import type { AccessBatch } from '../../net/balance/web/access-batch.ts'
import { type AskOutside, OutsideCalls } from '../../net/balance/web/outside-calls.ts'
import { emptyDnsTable } from '../../net/dns/dns-table.ts'
import { readTextIfAny, writeFileSync } from '../../net/linux/kernel-files.ts'
import { readStatFields } from '../../net/linux/process-facts.ts'
import type { NamedSocket } from '../../net/linux/sockets/kept-sockets.ts'
import { closeFd } from '../../net/native/ffi.ts'
import type { MuxStream } from '../../net/wire/mux-stream.ts'
import type { Clock } from '../base/clock.ts'
import { Channel } from './channel.ts'
import { type Attachment, endProcess } from './mailbox.ts'
import {
  type Hello,
  isErrorEvent,
  type Order,
  type Question,
  type Reply,
  type Report,
  readReport,
  type TunnelFacts,
} from './messages.ts'
import type { HeldSocket } from './socket-holder.ts'
import { changeBetween, type Tables } from './tables.ts'

/** What the node does for its traffic processes. */
export interface TrafficServices {
  readonly wantTunnel: (nodeId: NodeId) => void
  /** Relays a stream to another node. */
  readonly relay: (stream: MuxStream) => Promise<void>
  readonly onAccess: (batch: AccessBatch) => void
  readonly askOutside: AskOutside
}

export interface TrafficProcessOptions extends Attachment {
  readonly socketPath: string
  readonly clock: Clock
  readonly log: Log
  readonly services: TrafficServices
  /** Takes ownership of the sockets. */
  readonly onHello: (sockets: readonly NamedSocket[]) => void
  readonly onSockets: (sockets: readonly HeldSocket[]) => void
  /** Called if the process ends or breaks the protocol. `how` continues the words "the process". */
  readonly onFailed: (how: string | undefined) => void
}

export interface Role {
  readonly isListening: boolean
  readonly isProven: boolean
}

const ticksPerSecond = 100

export class TrafficProcess {
  readonly pid: number
  /** Resolves when the process has sent its hello, or has gone. */
  readonly greeted: Promise<void>
  hello: Hello | undefined
  /** The process's role, as far as the agent has ordered it. */
  role: Role = { isListening: false, isProven: false }
  /** True once the process has confirmed that it listens with this agent's tables. */
  isServing = false
  isIdle = false
  ports: readonly IngressStatus[] = []
  failures = noTaskFailures
  readonly tunnels = new Map<string, TunnelFacts>()
  /** The time for which the process has not responded, and the part of it that shows a hang. */
  silence = { totalMs: 0, hungMs: 0 }
  readonly #options: TrafficProcessOptions
  readonly #channel: Channel<Order>
  readonly #outside: OutsideCalls
  readonly #greeting = Promise.withResolvers<void>()
  readonly #questions = new Map<number, (reply: Reply | undefined) => void>()
  #lastId = 0
  #sent: Tables | undefined
  #retiredAtMs = 0
  #cpuMs: number | undefined
  #isPolled = false
  #isClosed = false
  #crash: string | undefined

  /** Takes ownership of the channel's end. */
  constructor(options: TrafficProcessOptions) {
    const { pid, end, clock, services } = options
    this.pid = pid
    this.greeted = this.#greeting.promise
    this.#options = options
    this.#outside = new OutsideCalls(services.askOutside, (command) => this.send(command))
    this.#channel = new Channel({
      end,
      isAgent: true,
      clock,
      onMessage: (message, fds) => this.#receive(message, fds),
      onStream: services.relay,
      onClose: (error) => {
        if (!this.#isClosed)
          options.onFailed(
            this.#crash ?? (error && `has lost its connection to the agent: ${error.message}`),
          )
      },
    })
  }

  get retiredMs(): number {
    return this.role.isListening ? 0 : this.#options.clock.steadyMs() - this.#retiredAtMs
  }

  get isProven(): boolean {
    return this.role.isProven
  }

  send(order: Order, fds: readonly number[] = []): void {
    this.#channel.send(order, fds)
  }

  /** Resolves to undefined if the process has gone. */
  ask(question: Question, fds: readonly number[] = []): Promise<Reply | undefined> {
    if (this.#isClosed) return Promise.resolve(undefined)
    const id = ++this.#lastId
    this.send({ ...question, id }, fds)
    return new Promise((resolve) => this.#questions.set(id, resolve))
  }

  /** Throws `unavailable` or `resource-exhausted`. */
  openStream(kind: string, header: unknown): MuxStream {
    return this.#channel.openStream(kind, header)
  }

  /** Sends the changed rows. Resolves when the process has applied them, or has ended. */
  async setTables(
    all: Tables,
    role: Role,
    {
      sockets = [],
      hasBacklog = false,
    }: { readonly sockets?: readonly NamedSocket[]; readonly hasBacklog?: boolean } = {},
  ): Promise<void> {
    const { isListening, isProven } = role
    const tables = isListening ? all : { ...all, dns: emptyDnsTable }
    const { change, isEmpty } = changeBetween(this.#sent, tables)
    const isSameRole = isListening === this.role.isListening
    if (isEmpty && isSameRole && isProven === this.isProven) return
    if (!isListening && !isSameRole) this.#retiredAtMs = this.#options.clock.steadyMs()
    if (!isSameRole || this.#sent === undefined) this.#setOomScore(isListening)
    this.role = role
    this.#sent = tables
    const inherited = sockets.map(({ name }) => name)
    const fds = [
      ...sockets.map(({ fd }) => fd),
      ...change.dnsServers.set.flatMap(([, row]) => row.fds),
    ]
    const reply = await this.ask(
      { type: 'tables', change, isListening, isProven, inherited, hasBacklog },
      fds,
    )
    this.isServing = reply !== undefined && isListening
  }

  /**
   * Asks for a sign of life, and measures the silence since the previous call. A process that waits for
   * a CPU or for its code to be read from the disk is slow but not hung, and a new one would not be faster.
   */
  poll(elapsedMs: number): void {
    if (!this.#isPolled) {
      this.#isPolled = true
      return void this.ask({ type: 'poll' })
    }
    const [state, ...fields] = readStatFields(this.pid)
    const cpuMs = ((Number(fields[10]) + Number(fields[11])) * 1_000) / ticksPerSecond
    const hungMs = state === 'D' ? 0 : state === 'R' ? cpuMs - (this.#cpuMs ?? cpuMs) : elapsedMs
    this.#cpuMs = cpuMs
    this.silence = {
      totalMs: this.silence.totalMs + elapsedMs,
      hungMs: this.silence.hungMs + hungMs,
    }
  }

  /** Lets the process run on without this agent. */
  detach(): void {
    this.#isClosed = true
    this.#channel.close()
    this.#outside.close()
    this.#greeting.resolve()
    for (const resolve of this.#questions.values()) resolve(undefined)
    this.#questions.clear()
  }

  async kill(): Promise<void> {
    const ended = endProcess(this.#options.socketPath, this.pid, this.#options.clock)
    this.detach()
    await ended
  }

  /** The kernel kills a retired process first when the machine runs out of memory. */
  #setOomScore(isListening: boolean): void {
    const score = isListening ? readTextIfAny('/proc/self/oom_score_adj') : '1000'
    try {
      writeFileSync(`/proc/${this.pid}/oom_score_adj`, score)
    } catch {
      // The process has just ended, which its channel reports.
    }
  }

  #receive(message: unknown, fds: readonly number[]): void {
    const { services, log, onSockets } = this.#options
    const report = this.#read(message)
    if (report?.type === 'hello') return this.#greet(report, fds)
    for (const fd of fds) closeFd(fd)
    switch (report?.type) {
      case 'reply':
        this.#isPolled = false
        this.#cpuMs = undefined
        this.silence = { totalMs: 0, hungMs: 0 }
        this.isIdle = report.isIdle
        this.ports = report.ports ?? this.ports
        this.failures = report.failures ?? this.failures
        if (report.sockets !== undefined) onSockets(report.sockets)
        this.#questions.get(report.id)?.(report)
        return void this.#questions.delete(report.id)
      case 'want':
        return services.wantTunnel(report.nodeId)
      case 'tunnel-closed':
        return void this.tunnels.delete(report.tunnelId)
      case 'access':
        return services.onAccess(report.batch)
      case 'outside':
        return this.#outside.receive(report)
      case 'crash':
        this.#crash = `has crashed: ${report.error}`
        return
      case 'log': {
        const { level, event, fields } = report
        if (level === 'error' && isErrorEvent(event)) return log(level, event, fields)
        return log(level === 'error' ? 'warn' : level, event, fields)
      }
      default:
        return report satisfies undefined
    }
  }

  /** A report can contain a client's input. If it is invalid, the other clients must not lose the process. */
  #read(message: unknown): Report | undefined {
    try {
      return readReport(message)
    } catch (error) {
      if (!(error instanceof CodedError) || this.hello === undefined) throw error
      this.#options.log('warn', 'traffic.bad-report', { pid: this.pid, reason: error.message })
      return undefined
    }
  }

  #greet(hello: Hello, fds: readonly number[]): void {
    if (this.hello !== undefined || fds.length !== hello.sockets.length) {
      for (const fd of fds) closeFd(fd)
      throw new CodedError('bad-request', 'it has sent an unexpected hello')
    }
    this.hello = hello
    this.role = { isListening: hello.retiredMs === undefined, isProven: hello.isProven }
    this.#retiredAtMs = this.#options.clock.steadyMs() - (hello.retiredMs ?? 0)
    for (const tunnel of hello.tunnels) this.tunnels.set(tunnel.id, tunnel)
    this.#options.onHello(fds.map((fd, at) => ({ name: hello.sockets[at] ?? '', fd })))
    this.#greeting.resolve()
  }
}
