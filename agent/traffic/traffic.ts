// The node's view of its published ports, its web proxy and its DNS, which run in a traffic process.
//
// After a restart, the node's tables fill up step by step. They are withheld until they are complete,
// and an adopted process serves from its earlier tables meanwhile:
//
//   waiting --the containers are listed--> claiming --all inherited DNS sockets have a user--> complete

import { contains } from '../../core/allocate/addresses.ts'
import { defined } from '../../core/base/defined.ts'
import { CodedError } from '../../core/base/error.ts'
import type { TaskId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import { memoized } from '../../core/base/maps.ts'
import type { HostTable } from '../../core/dispatch/host-table.ts'
import { parseSubnets } from '../../core/object/node-routes.ts'
import { noTaskFailures, type TaskFailures } from '../../core/object/port-check.ts'
import type { ReturnPaths } from '../../net/balance/client-address.ts'
import { type IngressRow, type IngressStatus, keyOf } from '../../net/balance/ingress.ts'
import { ReturnRoutes } from '../../net/balance/return-routes.ts'
import { within } from '../../net/base/abort.ts'
import { type DnsTable, emptyDnsTable } from '../../net/dns/dns-table.ts'
import { GatewayRedirect } from '../../net/dns/gateway-redirect.ts'
import { unclaimedSockets } from '../../net/linux/sockets/kept-sockets.ts'
import type { Clock } from '../base/clock.ts'
import { hostTimeMs } from '../base/date-watch.ts'
import type { Fate, Statistics } from './messages.ts'
import { PortConflicts } from './port-conflicts.ts'
import { Supervisor, type SupervisorOptions } from './supervisor.ts'
import { emptyTables, hasWork, type Tables } from './tables.ts'
import type { TrafficProcess, TrafficServices } from './traffic-process.ts'

export interface TrafficOptions
  extends Pick<
    SupervisorOptions,
    'socketPath' | 'stateDirectory' | 'build' | 'isOnTrial' | 'isMemoryShort' | 'startCpuMs'
  > {
  /** The single bit of the packet mark that identifies replies to clients. */
  readonly markBit?: number
  readonly clock: Clock
  readonly log: Log
}

/** The parts of a node that the traffic depends on. */
export interface TrafficNode extends TrafficServices {
  readonly dnsTable: () => DnsTable
  /** Checks the tunnels that an adopted process has reported. */
  readonly checkTunnels: () => void
}

/** The tables count as complete after this time, even if the container engine has not responded. */
const waitingMsMax = { served: 120_000, queued: 15_000 }
/** Standalone containers ask for their sockets a little later than tasks. A container may also be gone. */
const claimingMsMax = 3_000
/** Containers start and statistics are incomplete if the process has not responded in this time. */
const startMsMax = 30_000
const statisticsMsMax = 2_000

export class Traffic {
  readonly #options: TrafficOptions
  readonly #supervisor: Supervisor
  readonly #routes: ReturnRoutes
  readonly #gateways: GatewayRedirect
  readonly #conflicts = new PortConflicts()
  #node: TrafficNode | undefined
  #ingress: Omit<Tables, 'dns' | 'returnPaths'> = emptyTables
  /** The tables for which the return routes were installed. */
  #routed: object | undefined
  #dns: DnsTable | undefined
  #phase: 'waiting' | 'claiming' | 'complete' = 'waiting'
  #fate: Fate | undefined
  #isUpdateDue = false
  #changed = Promise.withResolvers<void>()

  private constructor(options: TrafficOptions) {
    const notReady = new CodedError('unavailable', 'the agent is not part of a cluster')
    this.#options = options
    this.#routes = new ReturnRoutes(options)
    this.#gateways = new GatewayRedirect(options.log)
    this.#supervisor = new Supervisor({
      ...options,
      tables: () => ({ tables: this.#tables(), isComplete: this.#phase === 'complete' }),
      onChange: () => this.#noteChange(),
      services: {
        wantTunnel: (nodeId) => this.#node?.wantTunnel(nodeId),
        relay: (stream) => this.#node?.relay(stream) ?? Promise.reject(notReady),
        onAccess: (batch) => this.#node?.onAccess(batch),
        // Without a node, the request waits for its time limit.
        askOutside: (question, sink) =>
          this.#node?.askOutside(question, sink) ?? {
            resume: () => undefined,
            abort: () => undefined,
          },
      },
    })
  }

  /** Adopts what an earlier agent has left. Call this with the state directory's lock, before the API listens. */
  static async open(options: TrafficOptions): Promise<Traffic> {
    const traffic = new Traffic(options)
    await traffic.#supervisor.adopt()
    const isServed = traffic.#supervisor.front?.role.isListening === true
    if (traffic.#supervisor.processes.size + unclaimedSockets().length === 0)
      traffic.#phase = 'complete'
    else
      options.clock.after(waitingMsMax[isServed ? 'served' : 'queued'], () => traffic.#complete())
    return traffic
  }

  get processes(): Iterable<TrafficProcess> {
    return this.#supervisor.processes
  }

  /** The process that takes new clients. */
  get front(): TrafficProcess | undefined {
    return this.#fate === undefined ? this.#supervisor.front : undefined
  }

  get takesClients(): boolean {
    return (
      this.#fate === undefined &&
      (this.#phase === 'complete' || this.front?.role.isListening === true)
    )
  }

  /** True if this agent's tables are in effect. */
  get isServing(): boolean {
    return (
      this.#phase === 'complete' &&
      (this.#supervisor.current?.isServing ?? !hasWork(this.#tables()))
    )
  }

  /** True if a process keeps the DNS sockets after this agent has stopped. */
  get isServedOn(): boolean {
    return this.#fate === 'keep' || this.#fate === 'hold'
  }

  /** The reason why a traffic process of this executable has failed since the agent started. */
  get failure(): string | undefined {
    return this.#supervisor.failure
  }

  /** The reason why clients are not being served now. */
  get fault(): string | undefined {
    if (!this.isServing) return 'its traffic process has not started to serve'
    return (this.#supervisor.current?.silence.totalMs ?? 0) > 0
      ? 'its traffic process does not respond'
      : undefined
  }

  setNode(node: TrafficNode): void {
    this.#node = node
  }

  setPorts(rows: readonly IngressRow[]): void {
    this.#ingress = { ...this.#ingress, ports: new Map(rows.map((row) => [keyOf(row), row])) }
    this.#updateSoon()
  }

  setHosts({ sites, upstreams, accountThumbprint }: HostTable): void {
    this.#ingress = {
      ports: this.#ingress.ports,
      sites: new Map(sites.map((site) => [site.name, site])),
      upstreams: new Map(upstreams.map((upstream) => [upstream.key, upstream])),
      accountThumbprint,
    }
    this.#updateSoon()
  }

  readonly noteDnsChange = (): void => {
    this.#dns = undefined
    this.#updateSoon()
  }

  /** Declares that the node has set the tables for all of its containers. */
  noteListed(): void {
    if (this.#phase !== 'waiting') return
    this.#phase = 'claiming'
    this.#options.clock.after(this.#node === undefined ? 0 : claimingMsMax, () => this.#complete())
    this.#updateSoon()
  }

  /**
   * Waits until the tables are in effect, which is needed before a container starts. Its ports are then
   * open as soon as it runs, and no outdated row leads to the address that it gets.
   */
  async whenServing(): Promise<void> {
    this.#update()
    const { clock } = this.#options
    const untilMs = clock.steadyMs() + startMsMax
    while (
      !this.isServing &&
      this.failure === undefined &&
      this.#fate === undefined &&
      clock.steadyMs() < untilMs
    ) {
      await this.#within(untilMs - clock.steadyMs(), this.#changed.promise)
    }
  }

  /** Works like `Ingress.drain`, in all processes. It keeps its deadline even if a process hangs. */
  async drain(taskId: TaskId, deadlineMs: number): Promise<void> {
    const { clock } = this.#options
    // The table that lists the task's successor may be set later in this event loop iteration.
    await Promise.resolve()
    this.#update()
    const withinMs = Number.isFinite(deadlineMs)
      ? Math.max(0, deadlineMs - hostTimeMs(clock))
      : undefined
    const drained = Promise.all(
      [...this.processes].map((one) =>
        one.ask({ type: 'drain', taskId, ...defined({ withinMs }) }),
      ),
    )
    await (withinMs === undefined ? drained : this.#within(withinMs, drained))
  }

  /** Returns the ports with the tasks of this node, as the listening process has last reported them. */
  status(): readonly IngressStatus[] {
    return this.#conflicts.explain(this.#supervisor.front?.ports ?? [])
  }

  /** Returns the tasks to which connections fail, as the listening process has last reported them. */
  failures(): TaskFailures {
    return this.#supervisor.front?.failures ?? noTaskFailures
  }

  /** Brings `status` up to date. */
  async refresh(): Promise<void> {
    await this.#within(statisticsMsMax, this.front?.ask({ type: 'poll' }))
  }

  /** The counters are those of the listening process. Open connections include those of its predecessor. */
  async statistics(): Promise<Statistics | undefined> {
    const { front } = this
    const all = [front, ...[...this.processes].filter((one) => one !== front)]
    const [own, ...others] = await Promise.all(
      all.map((one) => this.#within(statisticsMsMax, one?.ask({ type: 'statistics' }))),
    )
    const earlier = others.flatMap((reply) => reply?.statistics?.ports ?? [])
    return (
      own?.statistics && {
        ...own.statistics,
        ports: withConnections(this.#conflicts.explain(own.statistics.ports), earlier),
      }
    )
  }

  /** Restores the kernel rules that other programs have removed, and returns their descriptions. */
  readonly repair = (): readonly string[] => [
    ...(this.#routes.repair() ? ['rules for responses to clients'] : []),
    ...(this.#gateways.repair() ? ['rules for DNS queries to gateways'] : []),
  ]

  /** Ends the processes because the node has closed its networks. It does nothing after `close`. */
  async release(): Promise<void> {
    if (this.#fate !== undefined) return
    this.#ingress = emptyTables
    this.#dns = emptyDnsTable
    this.#phase = 'complete'
    await this.#supervisor.endAll()
    this.#node = undefined
    this.#routed = undefined
    this.#routes.remove()
    this.#gateways.remove()
  }

  async close(fate: Fate): Promise<void> {
    if (this.#fate !== undefined) return
    this.#update()
    this.#fate = fate
    this.#noteChange()
    const staysOn = await this.#supervisor.close(fate)
    if (!staysOn && this.#routed !== undefined) this.#routes.remove()
    if (!this.isServedOn || !this.#gateways.isConditional) this.#gateways.remove()
  }

  #tables(): Tables {
    this.#dns ??= this.#node?.dnsTable() ?? emptyDnsTable
    return {
      ...this.#ingress,
      dns: this.#dns,
      returnPaths: withoutLanTasks(this.#routes.paths)(this.#dns.networks),
    }
  }

  #complete(): void {
    if (this.#phase === 'complete') return
    this.#phase = 'complete'
    this.#isUpdateDue = true
    this.#update()
    this.#noteChange()
  }

  #updateSoon(): void {
    if (!this.#isUpdateDue) this.#options.clock.soon(() => this.#update())
    this.#isUpdateDue = true
  }

  #update(): void {
    if (!this.#isUpdateDue || this.#fate !== undefined) return
    this.#isUpdateDue = false
    if (
      this.#phase === 'claiming' &&
      !unclaimedSockets().some(({ name }) => name.startsWith('dns '))
    )
      return this.#complete()
    if (this.#phase === 'complete' && this.#node !== undefined && this.#routed !== this.#ingress) {
      this.#routed = this.#ingress
      this.#routes.setTargets(localAddressesOf(this.#ingress))
    }
    if (this.#phase === 'complete') this.#gateways.update(this.#tables().dns)
    this.#supervisor.update()
  }

  #noteChange(): void {
    this.#node?.checkTunnels()
    this.#changed.resolve()
    this.#changed = Promise.withResolvers()
  }

  #within<T>(timeoutMs: number, promise: Promise<T> | undefined): Promise<T | undefined> {
    return within({ clock: this.#options.clock, timeoutMs }, promise)
  }
}

function localAddressesOf({
  ports,
  upstreams,
}: Pick<Tables, 'ports' | 'upstreams'>): ReadonlySet<string> {
  const addresses = new Set<string>()
  for (const { backends } of [...ports.values(), ...upstreams.values()]) {
    for (const place of backends) {
      if (!('address' in place)) continue
      addresses.add(place.address)
      if (place.address6 !== undefined) addresses.add(place.address6)
    }
  }
  return addresses
}

function withConnections(
  ports: readonly IngressStatus[],
  earlier: readonly IngressStatus[],
): readonly IngressStatus[] {
  const byKey = Map.groupBy(
    earlier.filter(({ connections }) => connections !== undefined),
    keyOf,
  )
  const sum = (rows: readonly { readonly connections?: number }[]): number =>
    rows.reduce((count, { connections = 0 }) => count + connections, 0)
  return ports.map((port) => {
    const same = byKey.get(keyOf(port))
    if (same === undefined || port.isOfHosts === true) return port
    const byTask = Map.groupBy(
      same.flatMap(({ backends }) => backends),
      ({ taskId }) => taskId,
    )
    const backends = port.backends.map((one) => ({
      ...one,
      connections: sum([one, ...(byTask.get(one.taskId) ?? [])]),
    }))
    return { ...port, connections: sum([port, ...same]), backends }
  })
}

/**
 * A task with its own address on the LAN would reply to a client directly, past the proxy. The result
 * is remembered, because each new object is sent to the traffic process.
 */
const withoutLanTasks = memoized((paths: ReturnPaths) =>
  memoized((networks: DnsTable['networks']): ReturnPaths => {
    const subnets = [...networks.values()].flatMap(({ network }) =>
      network.lan ? parseSubnets(network.subnets) : [],
    )
    const ready = paths.ready.filter((each) => !subnets.some((subnet) => contains(subnet, each)))
    return ready.length === paths.ready.length ? paths : { ...paths, ready }
  }),
)
