// The ingress manages the published ports of this node and the tasks behind them.
//
// A table maps each port to its tasks. The table is always replaced as a whole, and rows that are
// the same object as before are skipped. A removed port stops listening immediately, but its
// connections continue. A task is drained before it stops, so that a rolling update loses no
// request. A draining task gets no new connections, and the ingress waits for its existing
// connections to close. It does not wait if no other task can serve the clients, because waiting
// would only prolong the outage.
//
// Host names have their own table (web/hosts.ts). They need ports 80 and 443, even if no service
// publishes those ports. If a service publishes one of them on a specific address, the service's port
// is a guest of the port that serves the host names (proxy.ts).

import type { Duplex } from 'node:stream'
import { unreachable } from '../../core/base/assert.ts'
import { defined } from '../../core/base/defined.ts'
import { CodedError } from '../../core/base/error.ts'
import type { TaskId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import type { HostTable } from '../../core/dispatch/host-table.ts'
import { defaultIngressPolicy, type IngressPolicy } from '../../core/object/ingress-policy.ts'
import type { TaskFailures } from '../../core/object/port-check.ts'
import type { PortReport, PortTotals } from '../../core/object/port-report.ts'
import { listenerKey, type PortProtocol } from '../../core/object/service.ts'
import {
  type BackendAddress,
  BackendPool,
  isUnused,
  noTotals,
  placeOf,
  type TaskBackend,
} from './backend.ts'
import { ClientAddresses, hiddenReasons, type ReturnPaths } from './client-address.ts'
import { UdpPort } from './datagrams.ts'
import { Descriptors } from './descriptors.ts'
import { explainMissing, lacksAddress, otherPortAdvice } from './listen.ts'
import type { DatagramEvents, DatagramPipe, MeshDialer } from './mesh/mesh.ts'
import type { MeshTarget } from './mesh/mesh-target.ts'
import type { IngressTunnel } from './mesh/tunnel.ts'
import { acceptFlow } from './mesh/tunnel-datagrams.ts'
import { frame } from './mesh/tunnel-frame.ts'
import { TcpPort } from './proxy.ts'
import {
  type BalanceClock,
  defaultLimits,
  type IngressLimits,
  type PortState,
  type ProtocolPort,
} from './published-port.ts'
import type { TaskConnector } from './task-connector.ts'
import { taskFailuresOf } from './task-failures.ts'
import { type HostPort, Hosts, type HostsOptions } from './web/hosts.ts'
import type { Publisher, Scheme } from './web/web-messages.ts'

export interface IngressRow {
  readonly port: number
  readonly protocol: PortProtocol
  /** The address to listen on. By default, the port listens on all addresses. */
  readonly hostAddress?: string
  /** If true, other nodes cannot forward clients to this port's tasks. */
  readonly isHostMode?: boolean
  readonly serviceName: string
  /** If the policy is absent, the defaults apply. */
  readonly policy?: IngressPolicy
  readonly backends: readonly BackendAddress[]
}

export interface Ingress {
  /**
   * Replaces the table. If listening on a port fails, the ingress keeps retrying and `status`
   * reports the reason.
   */
  readonly setTable: (rows: readonly IngressRow[]) => void
  /** Replaces the table of host names. */
  readonly setHosts: (table: HostTable) => void
  /**
   * Removes a task from the ingress table immediately and permanently. Each connection to the task
   * is closed once it has been idle for 2 s. Resolves when all these connections have closed, when
   * no other task can take over, after the service's drain timeout, or at `deadlineMs`. TCP
   * connections that are still busy then stay open until the task stops.
   */
  readonly drain: (taskId: TaskId, deadlineMs: number) => Promise<void>
  /**
   * Returns the status of each published port. Services with host names also get entries for ports
   * 80 and 443, without statistics. The scope `local` omits the tasks of other nodes.
   */
  readonly status: (scope?: 'all' | 'local') => readonly IngressStatus[]
  /** Returns the tasks to which TCP connections or requests currently fail. */
  readonly failures: () => TaskFailures
  /** Returns the statistics of the services that have host names. */
  readonly hostStats: () => readonly HostStats[]
  /** Returns what each TCP port, including ports 80 and 443, has lost because it was full. */
  readonly overflows: () => readonly PortOverflow[]
  /**
   * Relays a client connection from another node to a task on this node, and calls `onConnected`
   * when the task has accepted the connection. If the task cannot be reached on this node, the
   * promise rejects with `unavailable`, and no data has been read from the client.
   */
  readonly carry: (to: MeshTarget, client: Duplex, onConnected: () => void) => Promise<void>
  /**
   * Like `carry`, for a client connection that arrives through a tunnel. The other node is told
   * whether the task has accepted the connection.
   */
  readonly carryStream: (tunnel: IngressTunnel, id: number, to: MeshTarget) => void
  /**
   * Like `carry`, for datagrams. Throws `unavailable`, and calls `onFailed` later if the flow to
   * the task fails.
   */
  readonly carryDatagrams: (to: MeshTarget, events: DatagramEvents) => DatagramPipe
  /**
   * Like `carryDatagrams`, for datagrams that arrive through a tunnel. The other node is told if
   * the task cannot be reached.
   */
  readonly carryFlow: (tunnel: IngressTunnel, id: number, to: MeshTarget) => void
  readonly setReturnPaths: (paths: ReturnPaths) => void
  /** Opens or closes the listening sockets. Open connections and forwarded clients are still served. */
  readonly setListening: (isListening: boolean, hasBacklog?: boolean) => void
  /** Makes drained tasks eligible again, because the agent that has drained them is gone. */
  readonly forgetDrains: () => void
  /** Reports whether no client is connected. */
  readonly isIdle: () => boolean
  /**
   * Refuses forwarded clients, closes the connections that are between two requests, and reports
   * whether all requests have finished. Call it repeatedly, with the time since the first call.
   */
  readonly finish: (elapsedMs: number) => boolean
  /** Stops listening and resets all open connections. */
  readonly close: () => Promise<void>
}

export type IngressStatus = PortState & PortReport & { readonly isOfHosts?: true }

export interface HostStats {
  /** The name is empty for requests that matched none of the configured host names. */
  readonly serviceName: string
  /** Response counts, indexed by the first digit of the HTTP status. */
  readonly answers: readonly number[]
  /** The totals for each target port of the service. */
  readonly totals: readonly PortTotals[]
}

export interface PortOverflow extends Pick<IngressRow, 'port' | 'hostAddress'> {
  readonly refused: number
  readonly evicted: number
}

const sweepMs = 5_000
const drainLookMs = 100

interface Entry {
  readonly row: IngressRow
  readonly port: ProtocolPort
  /** False for a port that is open only to serve host names. */
  readonly isPublished: boolean
  /** True if the port receives its clients from the port that serves host names. */
  readonly isGuest: boolean
}

/**
 * Creates an ingress with an empty table. `limits` overrides individual values of `defaultLimits`.
 */
export function createIngress(
  options: {
    readonly log: Log
    readonly clock: BalanceClock
    readonly mesh: MeshDialer
    readonly limits?: Partial<IngressLimits>
  } & Pick<HostsOptions, 'openWeb' | 'askOutside' | 'hostPorts' | 'onAccess'>,
): Ingress {
  const clients = new ClientAddresses({ log: options.log, nowMs: options.clock.nowMs })
  const limits = { ...defaultLimits, ...options.limits }
  // The limit on open files is read in advance. Reading it needs a free file descriptor, and there
  // might be none when the first client arrives.
  const descriptors = new Descriptors()
  return new NodeIngress({ ...options, clients, limits, descriptors }).port()
}

class NodeIngress {
  readonly #options: HostsOptions
  readonly #clock: BalanceClock
  readonly #limits: IngressLimits
  readonly #hosts: Hosts
  #rows: readonly IngressRow[] = []
  /** The open ports, indexed by `listenerKey`. */
  readonly #entries = new Map<string, Entry>()
  /** Ports that were removed from the table but still have open connections. */
  readonly #leaving = new Set<ProtocolPort>()
  /**
   * The tasks that were drained. They are remembered so that they get no new connections, even if
   * an outdated ingress table still lists them.
   */
  readonly #drained = new Set<TaskId>()
  readonly #closing = new AbortController()
  /**
   * An index of the ports that can reach each local task. The index is discarded when the ingress
   * table changes. It is rebuilt the next time that another node forwards a client.
   */
  #carriers: Carriers | undefined
  #sweeping: Promise<void> | undefined
  #isListening = true
  #isFinishing = false

  constructor(options: HostsOptions) {
    this.#options = options
    this.#clock = options.clock
    this.#limits = options.limits
    this.#hosts = new Hosts(options)
  }

  port(): Ingress {
    return {
      setTable: (rows) => {
        this.#rows = rows
        this.#apply()
      },
      setHosts: (table) => {
        this.#hosts.setTable(table, this.#drained)
        this.#apply()
      },
      drain: (taskId, deadlineMs) => this.#drain(taskId, deadlineMs),
      status: (scope = 'all') => this.#status(scope),
      failures: () => {
        const owners = this.#owners().filter((owner) => !(owner instanceof UdpPort))
        return taskFailuresOf(
          owners.flatMap(({ pool }) => pool.all()),
          this.#clock.nowMs(),
        )
      },
      hostStats: () => this.#hostUsage(),
      overflows: () => [...this.#entries.values()].flatMap(overflowOf),
      carry: async (to, client, onConnected) => {
        const { owner, backend } = backendOf(to, this.#carriersOf(to).streams)
        const connected = (): void => {
          backend.carriedCount += 1
          onConnected()
        }
        await owner.carry(backend, { from: to.client, client, onConnected: connected })
      },
      carryStream: (tunnel, id, to) => {
        const found = findBackend(to, this.#carriersOf(to).streams)
        if (found === undefined) tunnel.send(frame.refused, id)
        else found.owner.carryStream(found.backend, { tunnel, id, from: to.client })
      },
      carryDatagrams: (to, events) => this.#carryDatagrams(to, events, false),
      carryFlow: (tunnel, id, to) =>
        acceptFlow(tunnel, id, (events) => this.#carryDatagrams(to, events, true)),
      setReturnPaths: (paths) => this.#options.clients.setPaths(paths),
      setListening: (isListening, hasBacklog = false) =>
        this.#setListening(isListening, hasBacklog),
      forgetDrains: () => this.#drained.clear(),
      isIdle: () => this.#isIdle(),
      finish: (elapsedMs) => this.#finish(elapsedMs),
      close: () => this.#close(),
    }
  }

  #carryDatagrams(to: MeshTarget, events: DatagramEvents, isPolled: boolean): DatagramPipe {
    const { owner, backend } = backendOf(to, this.#carriersOf(to).datagrams)
    backend.carriedCount += 1
    return owner.carry(backend, { from: to.client, ...events }, isPolled)
  }

  /** Updates the ports and backend pools to match the port table and the host table. */
  #apply(): void {
    if (this.#closing.signal.aborted) return
    this.#carriers = undefined
    const all = [...this.#rows, ...this.#hosts.table.upstreams]
    for (const taskId of this.#drained) {
      if (!all.some(({ backends }) => backends.some((each) => each.taskId === taskId)))
        this.#forget(taskId)
    }
    const forHosts = [...this.#hosts.wantedPorts().values()].map(unpublishedRow)
    const wanted = new Map<string, IngressRow>()
    for (const row of [...forHosts, ...this.#rows]) wanted.set(keyOf(row), row)
    const isGuest = ({ port, protocol, hostAddress }: IngressRow): boolean =>
      hostAddress !== undefined && protocol === 'tcp' && forHosts.some((row) => row.port === port)
    this.#entries.forEach((entry, key) => {
      if (!wanted.has(key) || entry.isGuest !== isGuest(entry.row)) this.#removeEntry(key, entry)
    })
    wanted.forEach((row, key) => {
      const before = this.#entries.get(key)
      if (before?.row === row) return
      const entry = {
        row,
        port: before?.port ?? this.#openPort(row),
        isGuest: isGuest(row),
        isPublished: !forHosts.includes(row),
      }
      this.#entries.set(key, entry)
      if (before === undefined && this.#isListening && !entry.isGuest) entry.port.listen?.(false)
      this.#setBackends(entry)
    })
    this.#hosts.setPorts(this.#hostPorts())
    this.#sweeping ??= this.#sweep(this.#closing.signal)
  }

  #setListening(isListening: boolean, hasBacklog: boolean): void {
    if (isListening === this.#isListening) return
    this.#isListening = isListening
    for (const { port, isGuest } of this.#entries.values()) {
      if (!isListening) port.unlisten?.()
      else if (!isGuest) port.listen?.(hasBacklog)
    }
  }

  #isIdle(): boolean {
    return (
      this.#hosts.clientCount === 0 &&
      this.#ports().every((port) => (port.state().connections ?? 0) === 0) &&
      this.#owners().every(({ pool }) => pool.all().every(isUnused))
    )
  }

  #hostPorts(): ReadonlyMap<Scheme, HostPort> {
    const ports = new Map<Scheme, HostPort>()
    for (const [scheme, number] of this.#hosts.wantedPorts()) {
      const entry = this.#entries.get(keyOf(unpublishedRow(number)))
      if (!(entry?.port instanceof TcpPort)) continue
      const guests = [...this.#entries.values()].filter(
        ({ isGuest, row }) => isGuest && row.port === number,
      )
      entry.port.guests = guests.map(({ port }) => port).filter((port) => port instanceof TcpPort)
      ports.set(scheme, { port: entry.port, publisher: publisherOf(entry, guests) })
    }
    return ports
  }

  #status(scope: 'all' | 'local'): readonly IngressStatus[] {
    const entries = [...this.#entries.values()]
    const { table, fault } = this.#hosts
    const keys = new Set(table.sites.flatMap(({ routes }) => routes.map((one) => one.upstream)))
    const served = table.upstreams.filter(({ key }) => keys.has(key))
    const names = [...new Set(served.map(({ serviceName }) => serviceName))]
    const ofHosts = [...this.#hosts.wantedPorts().values()].flatMap((port) => {
      const entry = this.#entries.get(keyOf(unpublishedRow(port)))
      if (entry === undefined) return []
      const { state, reason } = fault === undefined ? entry.port.state() : failedBy(fault)
      return names.map(
        (serviceName): IngressStatus => ({
          port,
          serviceName,
          state,
          totals: noTotals,
          backends: [],
          ...(reason === undefined ? {} : { reason: reason.replace(otherPortAdvice, '') }),
          protocol: 'tcp',
          isOfHosts: true,
        }),
      )
    })
    const addresses = new Set(entries.flatMap(({ row }) => row.hostAddress ?? []))
    const missing = [...addresses].filter(lacksAddress)
    const published = entries
      .filter(({ isPublished }) => isPublished)
      .map((entry) => ({ ...describe(entry, scope), ...this.#socketState(entry, missing) }))
    return [...published, ...ofHosts]
  }

  /**
   * Returns the part of a port's state that the port cannot observe. A socket is not told when its
   * address is removed, and a guest has no socket.
   */
  #socketState({ row, isGuest }: Entry, missing: readonly string[]): Partial<IngressStatus> {
    const { hostAddress } = row
    if (hostAddress !== undefined && missing.includes(hostAddress)) {
      return { ...failedBy(explainMissing(hostAddress)), isAddressMissing: true }
    }
    const owner = isGuest ? this.#entries.get(keyOf(unpublishedRow(row.port))) : undefined
    const { state, reason } = owner?.port.state() ?? {}
    return defined({ state, reason })
  }

  #hostUsage(): readonly HostStats[] {
    const hosts = this.#hosts
    const upstreams = Map.groupBy(hosts.table.upstreams, ({ serviceName }) => serviceName)
    return [...new Set([...upstreams.keys(), ...hosts.answers.keys()])].map((serviceName) => ({
      serviceName,
      answers: hosts.answers.get(serviceName) ?? [],
      totals: (upstreams.get(serviceName) ?? []).flatMap(
        ({ key }) => hosts.connectorOf(key)?.pool.totals() ?? [],
      ),
    }))
  }

  #openPort(row: IngressRow): ProtocolPort {
    const { port, hostAddress } = row
    const options = { ...this.#options, port, ...defined({ hostAddress }) }
    switch (row.protocol) {
      case 'tcp':
        return new TcpPort(options)
      case 'udp':
        return new UdpPort(options)
      case 'sctp':
        return unsupportedPort(row)
      default:
        return unreachable(row.protocol)
    }
  }

  #removeEntry(key: string, { port }: Entry): void {
    if (port instanceof TcpPort) port.guests = []
    this.#entries.delete(key)
    port.pool.set([])
    port.close()
    this.#leaving.add(port)
  }

  #setBackends({ row, port }: Entry): void {
    if (row.policy !== undefined) port.setPolicy?.(row.policy)
    const backends = row.backends.filter((backend) => !this.#drained.has(backend.taskId))
    port.pool.set(backends, row.policy)
    port.wake((backend) => this.#drained.has(backend.place.taskId))
  }

  /**
   * Returns the TCP connectors and UDP ports that can reach the target task. They are used for a
   * client that another node has forwarded.
   */
  #carriersOf(to: MeshTarget): {
    readonly streams: readonly TaskConnector[]
    readonly datagrams: readonly UdpPort[]
  } {
    // The other node then chooses another task, or holds the client until this node is back.
    if (this.#isFinishing) return { streams: [], datagrams: [] }
    if (this.#carriers === undefined) {
      const entries = [...this.#entries.values()].filter(
        ({ row }) => row.isHostMode !== true && isShared(row),
      )
      const ports = [...entries.map(({ port }) => port), ...this.#leaving]
      const connectors = ports
        .filter((port) => port instanceof TcpPort)
        .map(({ connector }) => connector)
      this.#carriers = {
        streams: byTarget([...connectors, ...this.#hosts.connectors().filter(isShared)]),
        datagrams: byTarget(ports.filter((port) => port instanceof UdpPort)),
      }
    }
    const { streams, datagrams } = this.#carriers
    const key = targetKey(to)
    return { streams: streams.get(key) ?? [], datagrams: datagrams.get(key) ?? [] }
  }

  /**
   * Forgets a drained task once it has no connections and is no longer listed in the port table or
   * the host name table.
   */
  #forget(taskId: TaskId): void {
    if (backendsOf(taskId, this.#owners()).length === 0) this.#drained.delete(taskId)
  }

  async #drain(taskId: TaskId, deadlineMs: number): Promise<void> {
    this.#drained.add(taskId)
    for (const entry of this.#entries.values()) {
      if (backendsOf(taskId, [entry.port]).length > 0) this.#setBackends(entry)
    }
    this.#hosts.drain(taskId, this.#drained)
    const signal = this.#closing.signal
    const beganMs = this.#clock.nowMs()
    // The table that lists the task's successor may be set later in this event loop iteration.
    await Promise.resolve()
    for (;;) {
      const isOver = backendsOf(taskId, this.#owners()).every(isUnused)
      if (isOver || signal.aborted) return
      const nowMs = this.#clock.nowMs()
      const endMs = Math.min(deadlineMs, beganMs + this.#drainTimeoutMsOf(taskId))
      // Connections that were routed by host name are skipped. The web proxy on the node that
      // accepted the client closes them between requests.
      for (const flow of backendsOf(taskId, this.#ports()).flatMap(({ flows }) => [...flows])) {
        const isIdle = nowMs - flow.activeAtMs() >= this.#limits.drainIdleMs
        if (isIdle && !flow.isAwaited()) flow.end()
      }
      if (nowMs >= endMs) return this.#endDatagrams(taskId)
      const leftMs = Math.min(drainLookMs, endMs - nowMs)
      await this.#clock.sleep(leftMs, signal).catch(() => undefined)
    }
  }

  /** Returns how long the task's connections may delay its stop, or 0 if no task can take over. */
  #drainTimeoutMsOf(taskId: TaskId): number {
    const hosts = this.#hosts
    const rows = [...this.#entries.values()].map(({ row, port }) => ({ ...row, owner: port }))
    const upstreams = hosts.table.upstreams.map((one) => ({
      ...one,
      owner: hosts.connectorOf(one.key),
    }))
    const timeouts = [...rows, ...upstreams].map(({ owner, policy = defaultIngressPolicy }) => {
      const backends = owner?.pool.all() ?? []
      const isUsed = backends.some((one) => one.place.taskId === taskId && !isUnused(one))
      return isUsed && backends.some(({ isChosen }) => isChosen) ? policy.drainTimeoutMs : 0
    })
    return Math.max(0, ...timeouts)
  }

  /**
   * Closes the UDP flows of a task. UDP clients cannot detect that a task has stopped, so their
   * datagrams would otherwise keep going to that task.
   */
  #endDatagrams(taskId: TaskId): void {
    for (const { port, row } of this.#entries.values()) {
      if (row.protocol !== 'udp') continue
      const backends = port.pool.all().filter((backend) => backend.place.taskId === taskId)
      for (const flow of backends.flatMap((backend) => [...backend.flows])) flow.destroy()
    }
  }

  #finish(elapsedMs: number): boolean {
    this.#isFinishing = true
    const parts = [...this.#ports(), this.#hosts]
    return parts.map((part) => part.finish?.(elapsedMs) ?? true).every((isDone) => isDone)
  }

  #ports(): readonly ProtocolPort[] {
    return [...[...this.#entries.values()].map((entry) => entry.port), ...this.#leaving]
  }

  #owners(): readonly PoolOwner[] {
    return [...this.#ports(), ...this.#hosts.connectors()]
  }

  /** Closes idle connections. A single periodic check covers all ports. */
  async #sweep(signal: AbortSignal): Promise<void> {
    while (!signal.aborted) {
      await this.#clock.sleep(sweepMs, signal).catch(() => undefined)
      const nowMs = this.#clock.nowMs()
      for (const port of this.#ports()) {
        port.expire(nowMs)
      }
      this.#hosts.expire(nowMs)
      this.#options.descriptors.settle()
      if (this.#hosts.fault !== undefined) this.#apply()
      for (const port of this.#leaving) {
        if (port.pool.all().every(isUnused)) this.#leaving.delete(port)
      }
    }
  }

  async #close(): Promise<void> {
    this.#closing.abort()
    for (const port of this.#ports()) port.close()
    for (const { pool } of this.#owners()) {
      for (const backend of pool.all()) for (const flow of [...backend.flows]) flow.destroy()
    }
    this.#entries.clear()
    this.#hosts.close()
    await this.#sweeping
  }
}

/** A node with an outdated table may still forward clients to a service that now has node scope. */
function isShared({ policy }: { readonly policy?: IngressPolicy | undefined }): boolean {
  return policy?.scope !== 'node'
}

interface PoolOwner {
  readonly pool: BackendPool
}

/** Both maps are indexed by `targetKey`. */
interface Carriers {
  readonly streams: ReadonlyMap<string, readonly TaskConnector[]>
  readonly datagrams: ReadonlyMap<string, readonly UdpPort[]>
}

/**
 * Groups TCP connectors or UDP ports according to the local backends in their pools. A backend is
 * identified by its task and target port.
 */
function byTarget<Owner extends PoolOwner>(
  owners: readonly Owner[],
): ReadonlyMap<string, readonly Owner[]> {
  const found = new Map<string, Owner[]>()
  for (const owner of owners) {
    for (const { place } of owner.pool.all()) {
      if (!('address' in place)) continue
      const key = targetKey(place)
      const all = found.get(key) ?? []
      all.push(owner)
      found.set(key, all)
    }
  }
  return found
}

function targetKey({ taskId, port }: Pick<MeshTarget, 'taskId' | 'port'>): string {
  return `${taskId} ${port}`
}

interface FoundBackend<Owner> {
  readonly owner: Owner
  readonly backend: TaskBackend
}

/**
 * Finds the local backend that may receive a new connection for the target. Throws `unavailable` if
 * there is none.
 */
function backendOf<Owner extends PoolOwner>(
  to: MeshTarget,
  owners: readonly Owner[],
): FoundBackend<Owner> {
  const found = findBackend(to, owners)
  if (found !== undefined) return found
  const text = `task ${to.taskId} does not accept connections on port ${to.port} on this node`
  throw new CodedError('unavailable', text)
}

function findBackend<Owner extends PoolOwner>(
  to: MeshTarget,
  owners: readonly Owner[],
): FoundBackend<Owner> | undefined {
  for (const owner of owners) {
    const backend = owner.pool
      .all()
      .find(
        ({ place, isChosen }) =>
          isChosen && 'address' in place && place.taskId === to.taskId && place.port === to.port,
      )
    if (backend !== undefined) return { owner, backend }
  }
  return undefined
}

function backendsOf(taskId: TaskId, owners: readonly PoolOwner[]): readonly TaskBackend[] {
  return owners.flatMap(({ pool }) => pool.all().filter(({ place }) => place.taskId === taskId))
}

export function keyOf({
  protocol,
  port,
  hostAddress,
}: Pick<IngressRow, 'protocol' | 'port' | 'hostAddress'>): string {
  return listenerKey({ protocol, publishedPort: port, ...defined({ hostAddress }) })
}

/** Describes the services that publish a port on which host names are served. */
function publisherOf(entry: Entry, guests: readonly Entry[]): Publisher | undefined {
  const proxiesOf = ({ row }: Entry): readonly string[] => row.policy?.trustedProxies ?? []
  if (entry.isPublished) return { trustedProxies: proxiesOf(entry) }
  if (guests.length === 0) return undefined
  const hostAddresses = guests.flatMap(({ row }) => row.hostAddress ?? [])
  return { trustedProxies: guests.flatMap(proxiesOf), hostAddresses }
}

function unpublishedRow(port: number): IngressRow {
  return { port, protocol: 'tcp', serviceName: '', backends: [] }
}

function failedBy(reason: string): PortState {
  return { state: 'failed', reason }
}

/**
 * Returns a permanently failed port, as a placeholder for a protocol that the ingress does not
 * support.
 */
function unsupportedPort({ port, protocol }: IngressRow): ProtocolPort {
  const reason = `port ${port}/${protocol}: the ingress supports only tcp and udp; publish the port with mode=host`
  return {
    pool: new BackendPool(),
    state: () => failedBy(reason),
    wake: () => undefined,
    expire: () => undefined,
    close: () => undefined,
  }
}

function overflowOf({ row, port }: Entry): readonly PortOverflow[] {
  if (!(port instanceof TcpPort)) return []
  const { refused, evicted } = port.full
  return [{ port: row.port, ...defined({ hostAddress: row.hostAddress }), refused, evicted }]
}

function describe({ row, port }: Entry, scope: 'all' | 'local'): IngressStatus {
  const backends = port.pool.all().filter(({ place }) => scope === 'all' || 'address' in place)
  return {
    port: row.port,
    protocol: row.protocol,
    ...defined({ hostAddress: row.hostAddress }),
    serviceName: row.serviceName,
    ...port.state(),
    totals: port.pool.totals(),
    backends: backends.map((backend) => ({
      taskId: backend.place.taskId,
      place: placeOf(backend.place),
      isHere: 'address' in backend.place,
      connections: backend.flows.size,
      connectionsTotal: backend.flowCount,
      carried: backend.carriedCount,
      bytesIn: backend.bytesIn,
      bytesOut: backend.bytesOut,
      failures: backend.failures,
      hidden: Object.fromEntries(
        [...backend.hidden].map(([reason, count]) => [hiddenReasons[reason], count]),
      ),
      isLeaving: !backend.isChosen,
    })),
  }
}
