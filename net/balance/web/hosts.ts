// Implements the ingress's part of routing by host name. This code holds the upstreams with their tasks,
// and starts the web proxy with the first host name. Ports 80 and 443 are ordinary TcpPorts that divert
// their clients to the proxy. If a client requests none of the configured host names, the proxy hands
// that client back.

import { present } from '../../../core/base/assert.ts'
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
import { WebHandle, type WebHandleOptions } from './web-handle.ts'
import type { Publisher, Scheme } from './web-messages.ts'
import { tableChange } from './web-table.ts'

export interface HostsOptions extends Omit<PortOptions, 'port' | 'hostAddress'> {
  /** Starts the web proxy. An ingress without this function cannot serve host names. */
  readonly openWeb?: WebHandleOptions['openWeb']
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
const noProxy = 'host names cannot be served on this node'

export class Hosts {
  /**
   * Response counts since startup, by service name and by the first digit of the HTTP status.
   * Responses that belong to no service are counted under the empty string.
   */
  readonly answers = new Map<string, number[]>()
  /** The reason why host names cannot be served, if the web proxy failed to start. */
  fault: string | undefined
  readonly #options: HostsOptions
  #table = emptyHostTable
  readonly #upstreams = new Map<string, TaskConnector>()
  /**
   * Task connectors that were removed from the table of host names but still have open connections.
   */
  readonly #leaving = new Set<TaskConnector>()
  #web: WebHandle | undefined
  /** The table that was last sent to the web proxy. */
  #sentTable = emptyHostTable
  readonly #ports = new Map<Scheme, HostPort>()

  constructor(options: HostsOptions) {
    this.#options = options
  }

  get table(): HostTable {
    return this.#table
  }

  get clientCount(): number {
    return this.#web?.clientCount ?? 0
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
    this.#web?.retireLeaving()
  }

  /** Sets the open ports, one for each entry of `wantedPorts`, and sends the changes to the proxy. */
  setPorts(ports: ReadonlyMap<Scheme, HostPort>): void {
    const web = this.#web ?? (ports.size === 0 ? undefined : this.#start())
    if (ports.size === 0) this.#clearFault()
    if (web === undefined) return
    if (ports.size === 0 && this.#ports.size > 0) web.send({ type: 'finish' })
    this.#sendTable(web)
    for (const scheme of schemes) {
      const [was, is] = [this.#ports.get(scheme), ports.get(scheme)]
      if (was !== undefined) was.port.divert = undefined
      this.#ports.delete(scheme)
      if (is === undefined) continue
      this.#ports.set(scheme, is)
      if (was?.port !== is.port || !equal(was.publisher, is.publisher)) {
        web.send({ type: 'publisher', scheme, publisher: is.publisher })
      }
      is.port.divert = (fd, client) => web.send({ type: 'client', scheme, fd, client })
    }
  }

  /** Closes the connections that have been idle for too long, and the proxy if nothing needs it. */
  expire(nowMs: number): void {
    if (this.#ports.size + this.clientCount === 0) this.#stop()
    for (const connector of this.connectors()) connector.expire(nowMs)
    for (const connector of this.#leaving) {
      if (connector.pool.all().every(isUnused)) this.#leaving.delete(connector)
    }
  }

  /** Closes the connections that may end before a restart, and reports whether all have ended. */
  finish(elapsedMs: number): boolean {
    this.#web?.windDown(elapsedMs)
    const backends = this.connectors().flatMap(({ pool }) => pool.all())
    // These flows include the connections that other nodes have forwarded to this node.
    const flows = backends.flatMap(({ flows }) => [...flows])
    const isDone = finishFlows(flows, { nowMs: this.#options.clock.nowMs(), elapsedMs })
    const isConnecting = backends.some(({ connecting }) => connecting > 0)
    return isDone && !isConnecting && this.clientCount === 0
  }

  /** Resets all connections of the web proxy. */
  close(): void {
    for (const connector of this.connectors()) connector.close()
    this.#stop()
  }

  #stop(): void {
    this.#web?.close()
    this.#web = undefined
    this.#sentTable = emptyHostTable
  }

  #sendTable(web: WebHandle): void {
    const change = tableChange(this.#sentTable, this.#table)
    if (change !== undefined) {
      web.sendTaskLists(this.#table)
      web.send({ type: 'table', change })
    }
    this.#sentTable = this.#table
  }

  #clearFault(): void {
    if (this.fault !== undefined) this.#options.log('info', 'hosts.recovered')
    this.fault = undefined
  }

  #start(): WebHandle | undefined {
    const { openWeb, log } = this.#options
    try {
      const tools = tryRelayTools()
      if (tools === undefined) throw new Error('the socket poller cannot be created')
      this.#web = new WebHandle({
        ...this.#options,
        openWeb: present(openWeb, 'the web proxy'),
        tools,
        upstreamOf: (key) => this.#upstreams.get(key),
        onForeign: (scheme, fd, client) => {
          if (this.#ports.get(scheme)?.port.takeBack(fd, client) !== true) tools.calls.reset(fd)
        },
        onFull: (scheme, overflow) => this.#ports.get(scheme)?.port.full.note(overflow),
        onAnswers: (serviceName, counts) => this.#count(serviceName, counts),
      })
      this.#clearFault()
    } catch (error) {
      const reason = `${noProxy}: ${reasonOf(error)}; the agent retries every few seconds`
      if (reason !== this.fault) log('error', 'hosts.not-served', { reason })
      this.fault = reason
    }
    return this.#web
  }

  #count(serviceName: string, counts: readonly number[]): void {
    const before = this.answers.get(serviceName) ?? []
    this.answers.set(
      serviceName,
      counts.map((count, digit) => count + (before[digit] ?? 0)),
    )
  }
}
