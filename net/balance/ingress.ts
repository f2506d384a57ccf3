// Ingress: the published ports of this node, and the tasks behind them.
//
// The table says which port leads to which tasks; it is replaced whole, and a row that is the same object as before is
// not looked at. A port that is gone stops listening at once, but its connections go on. A task that
// is to stop is drained first: it gets no new connections, and the old ones are waited for, so
// that a rolling update loses no request.
//
// Host names have a table of their own (hosts.ts). They need ports 80 and 443, whether a service publishes these or not.

import type { Duplex } from 'node:stream'
import { unreachable } from '../../core/base/assert.ts'
import { defined } from '../../core/base/defined.ts'
import { CodedError } from '../../core/base/error.ts'
import type { TaskId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import type { HostTable } from '../../core/dispatch/host-table.ts'
import type { IngressPolicy } from '../../core/object/ingress-policy.ts'
import type { PortReport, PortTotals } from '../../core/object/port-report.ts'
import { type PortProtocol, portKey } from '../../core/object/service.ts'
import {
  type BackendAddress,
  BackendPool,
  isUnused,
  noTotals,
  placeOf,
  type TaskBackend,
} from './backend.ts'
import { createClientAddresses, hiddenReasons } from './client-address.ts'
import { UdpPort } from './datagrams.ts'
import { Descriptors } from './descriptors.ts'
import { orAnotherPort } from './listen.ts'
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
import { type HostPort, Hosts, type HostsOptions } from './web/hosts.ts'
import type { Scheme } from './web/web-messages.ts'

export interface IngressRow {
  readonly port: number
  readonly protocol: PortProtocol
  readonly serviceName: string
  /** Absent: the defaults. */
  readonly policy?: IngressPolicy
  readonly backends: readonly BackendAddress[]
}

export interface Ingress {
  /** Replaces the table. Ports that cannot be listened on are retried; `status` says why. */
  readonly setTable: (rows: readonly IngressRow[]) => void
  /** Replaces the table of host names. */
  readonly setHosts: (table: HostTable) => void
  /**
   * Takes a task out of the table at once and for good. Resolves when its connections have ended,
   * or have been silent for 2 s and were then closed; at `deadlineMs` (since 1970) at the latest:
   * TCP connections that are busy even then stay open, to end with the task.
   */
  readonly drain: (taskId: TaskId, deadlineMs: number) => Promise<void>
  /** Each published port; and ports 80 and 443 for each service with a name, without figures. */
  readonly status: () => readonly IngressStatus[]
  /** The figures of services with names. */
  readonly hostStats: () => readonly HostStats[]
  /**
   * Carries a connection of another node's client to a task of this node. `onConnected` when the
   * task has answered. Rejects with unavailable, untouched, if it takes no connections here.
   */
  readonly carry: (to: MeshTarget, client: Duplex, onConnected: () => void) => Promise<void>
  /** The same for a stream of a tunnel to that node, which gets the outcome. */
  readonly carryStream: (tunnel: IngressTunnel, id: number, to: MeshTarget) => void
  /** The same for datagrams; throws the same. Its `onFailed` comes when the task ends them. */
  readonly carryDatagrams: (to: MeshTarget, events: DatagramEvents) => DatagramPipe
  /** The same for a flow of a tunnel to that node, which gets the outcome. */
  readonly carryFlow: (tunnel: IngressTunnel, id: number, to: MeshTarget) => void
  /** Puts back what other programs have taken from the kernel's rules, and names it. */
  readonly repair: () => readonly string[]
  /** Stops listening and resets whatever is open. */
  readonly close: () => Promise<void>
}

export type IngressStatus = PortState & PortReport & { readonly isOfHosts?: true }

export interface HostStats {
  /** '' for requests that asked for no name of ours. */
  readonly serviceName: string
  /** By the first digit of their status. */
  readonly answers: readonly number[]
  /** One for each port of its containers. */
  readonly totals: readonly PortTotals[]
}

const sweepMs = 5_000
const drainLookMs = 100

interface Entry {
  readonly row: IngressRow
  readonly port: ProtocolPort
  /** False for one that is open for host names alone. */
  readonly isPublished: boolean
}

/** An ingress with an empty table. `limits` replaces single figures of `defaultLimits`. */
export function createIngress(
  options: {
    readonly log: Log
    readonly clock: BalanceClock
    readonly mesh: MeshDialer
    readonly limits?: Partial<IngressLimits>
    /** Of packets on their way back to clients: a single bit of their marks. */
    readonly markBit?: number
  } & Pick<HostsOptions, 'onFatal' | 'hostPorts'>,
): Ingress {
  const { log, clock, markBit } = options
  const nowMs = (): number => clock.nowMs()
  const clients = createClientAddresses({
    log,
    nowMs,
    ...defined({ markBit }),
  })
  const limits = { ...defaultLimits, ...options.limits }
  // Asked now: when the first client comes there may be no descriptor left to find out.
  const descriptors = new Descriptors()
  return new NodeIngress({ ...options, clients, limits, descriptors }).port()
}

class NodeIngress {
  readonly #options: HostsOptions
  readonly #clock: BalanceClock
  readonly #limits: IngressLimits
  readonly #hosts: Hosts
  #rows: readonly IngressRow[] = []
  /** By `portKey`. */
  readonly #entries = new Map<number, Entry>()
  /** Ports that left the table, as long as connections are open through them. */
  readonly #leaving = new Set<ProtocolPort>()
  /** Tasks that were drained and may still be named by tables on their way. */
  readonly #drained = new Set<TaskId>()
  readonly #closing = new AbortController()
  /** Made for the first client of another node after a change. */
  #carriers: Carriers | undefined
  #sweeping: Promise<void> | undefined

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
      status: () => this.#status(),
      hostStats: () => this.#hostUsage(),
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
      repair: () => (this.#options.clients.repair() ? ['rules for answers to clients'] : []),
      close: () => this.#close(),
    }
  }

  #carryDatagrams(to: MeshTarget, events: DatagramEvents, isPolled: boolean): DatagramPipe {
    const { owner, backend } = backendOf(to, this.#carriersOf(to).datagrams)
    backend.carriedCount += 1
    return owner.carry(backend, { from: to.client, ...events }, isPolled)
  }

  /** Makes ports and pools what both tables say. */
  #apply(): void {
    if (this.#closing.signal.aborted) return
    this.#carriers = undefined
    const all = [...this.#rows, ...this.#hosts.table.upstreams]
    for (const taskId of this.#drained) {
      if (!all.some(({ backends }) => backends.some((each) => each.taskId === taskId)))
        this.#forget(taskId)
    }
    const targets = new Set<string>()
    for (const { backends } of all)
      for (const place of backends) for (const one of addressesOf(place)) targets.add(one)
    this.#options.clients.setTargets([...targets])
    const forHosts = [...this.#hosts.wantedPorts().values()].map(unpublishedRow)
    const wanted = new Map<number, IngressRow>()
    for (const row of [...forHosts, ...this.#rows]) wanted.set(keyOf(row), row)
    this.#entries.forEach((entry, key) => {
      if (!wanted.has(key)) this.#removeEntry(key, entry)
    })
    wanted.forEach((row, key) => {
      const before = this.#entries.get(key)
      if (before?.row === row) return
      const entry = {
        row,
        port: before?.port ?? this.#openPort(row),
        isPublished: !forHosts.includes(row),
      }
      this.#entries.set(key, entry)
      this.#setBackends(entry)
    })
    this.#hosts.setPorts(this.#hostPorts())
    this.#sweeping ??= this.#sweep(this.#closing.signal)
  }

  #hostPorts(): ReadonlyMap<Scheme, HostPort> {
    const ports = new Map<Scheme, HostPort>()
    for (const [scheme, number] of this.#hosts.wantedPorts()) {
      const entry = this.#entries.get(keyOf(unpublishedRow(number)))
      if (!(entry?.port instanceof TcpPort)) continue
      const trustedProxies = entry.row.policy?.trustedProxies ?? []
      ports.set(scheme, {
        port: entry.port,
        publisher: entry.isPublished ? { trustedProxies } : undefined,
      })
    }
    return ports
  }

  #status(): readonly IngressStatus[] {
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
          ...(reason === undefined ? {} : { reason: reason.replace(orAnotherPort, '') }),
          protocol: 'tcp',
          isOfHosts: true,
        }),
      )
    })
    return [...entries.filter(({ isPublished }) => isPublished).map(describe), ...ofHosts]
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
    const options = { ...this.#options, port: row.port }
    switch (row.protocol) {
      case 'tcp':
        return new TcpPort(options)
      case 'udp':
        return new UdpPort(options)
      case 'sctp':
        return refusedPort(row)
      default:
        return unreachable(row.protocol)
    }
  }

  #removeEntry(key: number, { port }: Entry): void {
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

  /** Those that clients of other nodes may be carried there by. */
  #carriersOf(to: MeshTarget): {
    readonly streams: readonly TaskConnector[]
    readonly datagrams: readonly UdpPort[]
  } {
    if (this.#carriers === undefined) {
      const ports = this.#ports()
      const connectors = ports
        .filter((port) => port instanceof TcpPort)
        .map(({ connector }) => connector)
      this.#carriers = {
        streams: byTarget([...connectors, ...this.#hosts.connectors()]),
        datagrams: byTarget(ports.filter((port) => port instanceof UdpPort)),
      }
    }
    const { streams, datagrams } = this.#carriers
    const key = targetKey(to)
    return { streams: streams.get(key) ?? [], datagrams: datagrams.get(key) ?? [] }
  }

  /** A drained task that no table names any more needs no memory, once nothing is open to it. */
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
    for (;;) {
      const isOver = backendsOf(taskId, this.#owners()).every(isUnused)
      if (isOver || signal.aborted) return
      const nowMs = this.#clock.nowMs()
      const isLate = nowMs >= deadlineMs
      // Not those of host names: the web thread at their client's node ends them between two requests.
      for (const flow of backendsOf(taskId, this.#ports()).flatMap(({ flows }) => [...flows])) {
        const isIdle = nowMs - flow.activeAtMs() >= this.#limits.drainIdleMs
        if (isIdle && !flow.isAwaited()) flow.end()
      }
      if (isLate) return this.#endDatagrams(taskId)
      const leftMs = Math.min(drainLookMs, deadlineMs - nowMs)
      await this.#clock.sleep(leftMs, signal).catch(() => undefined)
    }
  }

  /** Datagrams know no end: without this a client would go on talking to a task that is gone. */
  #endDatagrams(taskId: TaskId): void {
    for (const { port, row } of this.#entries.values()) {
      if (row.protocol !== 'udp') continue
      const backends = port.pool.all().filter((backend) => backend.place.taskId === taskId)
      for (const flow of backends.flatMap((backend) => [...backend.flows])) flow.destroy()
    }
  }

  #ports(): readonly ProtocolPort[] {
    return [...[...this.#entries.values()].map((entry) => entry.port), ...this.#leaving]
  }

  #owners(): readonly PoolOwner[] {
    return [...this.#ports(), ...this.#hosts.connectors()]
  }

  /** Ends what has been silent for too long. One look every few seconds, for all of them. */
  async #sweep(signal: AbortSignal): Promise<void> {
    while (!signal.aborted) {
      await this.#clock.sleep(sweepMs, signal).catch(() => undefined)
      const nowMs = this.#clock.nowMs()
      for (const port of this.#ports()) {
        port.expire(nowMs)
      }
      this.#hosts.expire(nowMs)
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
    this.#options.clients.close()
    await Promise.all([this.#hosts.close(), this.#sweeping])
  }
}

interface PoolOwner {
  readonly pool: BackendPool
}

/** By `targetKey`. */
interface Carriers {
  readonly streams: ReadonlyMap<string, readonly TaskConnector[]>
  readonly datagrams: ReadonlyMap<string, readonly UdpPort[]>
}

/** Under each port of a task of this node, those that lead to it. */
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

/** Where a task of this node may get another connection. Throws unavailable. */
function backendOf<Owner extends PoolOwner>(
  to: MeshTarget,
  owners: readonly Owner[],
): FoundBackend<Owner> {
  const found = findBackend(to, owners)
  if (found !== undefined) return found
  const text = `task ${to.taskId} takes no connections on port ${to.port} here`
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

function keyOf({ protocol, port }: IngressRow): number {
  return portKey({ protocol, publishedPort: port })
}

function unpublishedRow(port: number): IngressRow {
  return { port, protocol: 'tcp', serviceName: '', backends: [] }
}

function failedBy(reason: string): PortState {
  return { state: 'failed', reason }
}

/** Where the containers of this node are asked. */
function addressesOf(place: BackendAddress): readonly string[] {
  if (!('address' in place)) return []
  return place.address6 === undefined ? [place.address] : [place.address, place.address6]
}

/** Stands in the table for a protocol that no userspace socket of ours speaks. */
function refusedPort({ port, protocol }: IngressRow): ProtocolPort {
  const reason = `port ${port}/${protocol}: ingress carries tcp and udp; publish it with mode=host`
  return {
    pool: new BackendPool(),
    state: () => failedBy(reason),
    wake: () => undefined,
    expire: () => undefined,
    close: () => undefined,
  }
}

function describe({ row, port }: Entry): IngressStatus {
  return {
    port: row.port,
    protocol: row.protocol,
    serviceName: row.serviceName,
    ...port.state(),
    totals: port.pool.totals(),
    backends: port.pool.all().map((backend) => ({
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
