// Implements the main thread's part of routing by host name. This code holds the upstreams with
// their tasks, and runs the web thread while at least one host name is configured. Ports 80 and 443
// are ordinary TcpPorts of the ingress, except that the web thread accepts their clients. If a
// client requests none of the configured host names, the web thread hands that client back to the
// main thread.

import { equal } from '../../../core/base/equal.ts'
import { reasonOf } from '../../../core/base/error.ts'
import type { TaskId } from '../../../core/base/id.ts'
import {
  emptyHostTable,
  type HostTable,
  type HostUpstream,
} from '../../../core/dispatch/host-table.ts'
import { isUnused } from '../backend.ts'
import type { TcpPort } from '../proxy.ts'
import type { PortOptions } from '../published-port.ts'
import { tryRelayTools } from '../relay-tools.ts'
import { finishFlows } from '../restart/finish-flows.ts'
import { TaskConnector } from '../task-connector.ts'
import type { AccessBatch } from './access-batch.ts'
import type { AskOutside } from './outside-calls.ts'
import type { Publisher, Scheme } from './web-messages.ts'
import { tableChange } from './web-table.ts'
import { WebThread } from './web-thread.ts'

export interface HostsOptions extends Omit<PortOptions, 'port' | 'hostAddress'> {
  /** Called if the web thread exits unexpectedly. By default, the error is thrown. */
  readonly onFatal?: (error: unknown) => void
  /** Receives the access log lines of routes that are logged. */
  readonly onAccess?: (batch: AccessBatch) => void
  /** Sends the requests of forward authentication to servers outside the cluster. */
  readonly askOutside?: AskOutside
  /** The default ports are 80 and 443. */
  readonly hostPorts?: Readonly<Record<Scheme, number>>
}

/**
 * A port on which requests are routed by host name. If a service also publishes this port,
 * `publisher` refers to that service.
 */
export interface HostPort {
  readonly port: TcpPort
  readonly publisher: Publisher | undefined
}

const schemes: readonly Scheme[] = ['http', 'https']
const usualPorts = { http: 80, https: 443 }
const noThread = 'host names cannot be served on this node'

export class Hosts {
  /**
   * Response counts since startup, by service name and by the first digit of the HTTP status.
   * Responses that belong to no service are counted under the empty string.
   */
  readonly answers = new Map<string, number[]>()
  /** The reason why host names cannot be served, if the web thread failed to start. */
  fault: string | undefined
  readonly #options: HostsOptions
  #table = emptyHostTable
  readonly #upstreams = new Map<string, TaskConnector>()
  /**
   * Task connectors that were removed from the table of host names but still have open connections.
   */
  readonly #leaving = new Set<TaskConnector>()
  #thread: WebThread | undefined
  /** The current web thread, and earlier threads that are finishing their last requests. */
  readonly #threads = new Set<WebThread>()
  /** The table that was last sent to the web thread. */
  #sentTable = emptyHostTable
  readonly #ports = new Map<Scheme, HostPort>()

  constructor(options: HostsOptions) {
    this.#options = options
  }

  get table(): HostTable {
    return this.#table
  }

  /** Returns all connectors that may have open connections. */
  connectors(): readonly TaskConnector[] {
    return [...this.#upstreams.values(), ...this.#leaving]
  }

  connectorOf(key: string): TaskConnector | undefined {
    return this.#upstreams.get(key)
  }

  /** Returns the ports that are needed to serve the host names in the table. */
  wantedPorts(): ReadonlyMap<Scheme, number> {
    const { sites } = this.#table
    const { hostPorts = usualPorts } = this.#options
    const isWanted = { http: sites.length > 0, https: sites.some((site) => 'certificate' in site) }
    return new Map(schemes.flatMap((one) => (isWanted[one] ? [[one, hostPorts[one]]] : [])))
  }

  /** Replaces the table of host names, leaving out drained tasks. Call `setPorts` afterwards. */
  setTable(table: HostTable, drained: ReadonlySet<TaskId>): void {
    const known = new Set(this.#table.upstreams)
    this.#table = table
    const keys = new Set(table.upstreams.map(({ key }) => key))
    for (const [key, connector] of this.#upstreams) {
      if (keys.has(key)) continue
      this.#upstreams.delete(key)
      connector.pool.set([])
      connector.close()
      this.#leaving.add(connector)
    }
    for (const key of keys) {
      if (!this.#upstreams.has(key)) this.#upstreams.set(key, new TaskConnector(this.#options))
    }
    this.#setBackends(
      table.upstreams.filter((upstream) => !known.has(upstream)),
      drained,
    )
    const names = new Set(['', ...table.upstreams.map(({ serviceName }) => serviceName)])
    for (const name of this.answers.keys()) if (!names.has(name)) this.answers.delete(name)
  }

  /** Updates the pools after a task has been added to `drained`. */
  drain(taskId: TaskId, drained: ReadonlySet<TaskId>): void {
    const hasIt = ({ backends }: HostUpstream): boolean =>
      backends.some((each) => each.taskId === taskId)
    this.#setBackends(this.#table.upstreams.filter(hasIt), drained)
  }

  #setBackends(upstreams: readonly HostUpstream[], drained: ReadonlySet<TaskId>): void {
    for (const { key, policy, backends } of upstreams) {
      const connector = this.#upstreams.get(key)
      if (connector === undefined) continue
      connector.policy = policy
      connector.pool.set(
        backends.filter(({ taskId }) => !drained.has(taskId)),
        policy,
      )
      connector.wake()
    }
    for (const thread of this.#threads) thread.retireLeaving()
  }

  /**
   * Sets the open ports, one for each entry of `wantedPorts`. Starts or stops the web thread as
   * needed, and sends the changes to that thread.
   */
  setPorts(ports: ReadonlyMap<Scheme, HostPort>): void {
    const thread = ports.size === 0 ? undefined : (this.#thread ?? this.#start())
    if (ports.size === 0) this.#clearFault()
    if (thread !== undefined) this.#sendTable(thread)
    for (const scheme of schemes) {
      const [was, is] = [
        this.#ports.get(scheme),
        thread === undefined ? undefined : ports.get(scheme),
      ]
      if (was !== undefined && was.port !== is?.port) {
        was.port.lend(undefined)
        this.#thread?.send({ type: 'unlisten', scheme })
        this.#ports.delete(scheme)
      }
      if (thread === undefined || is === undefined) continue
      this.#ports.set(scheme, is)
      const isNew = was?.port !== is.port
      if (isNew || !equal(was.publisher, is.publisher)) {
        thread.send({ type: 'publisher', scheme, publisher: is.publisher })
      }
      if (isNew) is.port.lend((fd) => thread.send({ type: 'listen', scheme, fd }))
    }
    if (thread !== undefined) return
    this.#thread?.send({ type: 'finish' })
    this.#thread = undefined
    this.#sentTable = emptyHostTable
  }

  /** Closes the connections that have been idle for too long. */
  expire(nowMs: number): void {
    for (const connector of this.connectors()) connector.expire(nowMs)
    for (const connector of this.#leaving) {
      if (connector.pool.all().every(isUnused)) this.#leaving.delete(connector)
    }
  }

  /** Closes the connections that may end before a restart, and reports whether all have ended. */
  finish(elapsedMs: number): boolean {
    const threads = [...this.#threads]
    for (const thread of threads) thread.windDown(elapsedMs)
    const backends = this.connectors().flatMap(({ pool }) => pool.all())
    // These flows include the connections that other nodes have forwarded to this node.
    const flows = backends.flatMap(({ flows }) => [...flows])
    const isDone = finishFlows(flows, { nowMs: this.#options.clock.nowMs(), elapsedMs })
    const isConnecting = backends.some(({ connecting }) => connecting > 0)
    return isDone && !isConnecting && threads.every(({ isWoundDown }) => isWoundDown)
  }

  /** Resets all connections of the web threads, and waits for the threads to exit. */
  async close(): Promise<void> {
    for (const connector of this.connectors()) connector.close()
    for (const thread of this.#threads) thread.close()
    await Promise.all([...this.#threads].map(({ ended }) => ended))
  }

  #sendTable(thread: WebThread): void {
    const change = tableChange(this.#sentTable, this.#table)
    if (change !== undefined) {
      thread.sendTaskLists(this.#table)
      thread.send({ type: 'table', change })
    }
    this.#sentTable = this.#table
  }

  #clearFault(): void {
    if (this.fault !== undefined) this.#options.log('info', 'hosts.recovered')
    this.fault = undefined
  }

  #start(): WebThread | undefined {
    const { onFatal = rethrow, log } = this.#options
    try {
      const tools = tryRelayTools()
      if (tools === undefined) throw new Error('the socket poller cannot be created')
      const thread = new WebThread({
        ...this.#options,
        onFatal,
        tools,
        upstreamOf: (key) => this.#upstreams.get(key),
        onForeign: (scheme, fd, client) => {
          if (this.#ports.get(scheme)?.port.takeBack(fd, client) !== true) tools.calls.reset(fd)
        },
        onFull: (scheme, overflow) => this.#ports.get(scheme)?.port.full.note(overflow),
        onAnswers: (serviceName, counts) => this.#count(serviceName, counts),
      })
      this.#threads.add(thread)
      void thread.ended.then(() => this.#threads.delete(thread))
      this.#thread = thread
      this.#clearFault()
    } catch (error) {
      const reason = `${noThread}: ${reasonOf(error)}; the agent retries every few seconds`
      if (reason !== this.fault) log('error', 'hosts.not-served', { reason })
      this.fault = reason
    }
    return this.#thread
  }

  #count(serviceName: string, counts: readonly number[]): void {
    const before = this.answers.get(serviceName) ?? []
    this.answers.set(
      serviceName,
      counts.map((count, digit) => count + (before[digit] ?? 0)),
    )
  }
}

function rethrow(error: unknown): never {
  throw error
}
