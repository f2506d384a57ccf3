// Holds the backends of one published port with their counters, and chooses a backend for each
// connection:
//
//   in the table -> not tried yet -> its node responds -> not backing off -> on this node, if preferred
//                -> fewest connections, with ties in rotation, or client affinity
//
// A backend that has just failed has no connections, so the rule "fewest connections" would always
// choose it first. It is therefore skipped for a back-off period that grows from 1 s to 10 s,
// unless it is the only backend. A backend that accepts connections but closes them without
// responding is avoided too. At most half of all backends are avoided for that reason, because one
// client could send data that makes every backend close its connection.
//
// Client affinity uses rendezvous hashing. Every node makes the same choice without coordination.
// When a task is added or removed, only that task's share of the clients moves.

import { type FailureSeries, withFailure } from '../../core/base/failure-series.ts'
import type { NodeId, TaskId } from '../../core/base/id.ts'
import type { TaskProtocol } from '../../core/object/domains/host-route.ts'
import { defaultIngressPolicy, type IngressPolicy } from '../../core/object/ingress-policy.ts'
import type { PortTotals } from '../../core/object/port-report.ts'
import type { HiddenReason } from './client-address.ts'

/** A task's target port, either at its container's address on this node or on another node. */
export type BackendAddress = LocalBackend | RemoteBackend

export interface LocalBackend {
  readonly taskId: TaskId
  readonly address: string
  /** The container's additional IPv6 address. */
  readonly address6?: string
  readonly port: number
}

/**
 * A task on another node. It has no container address, because only the node that runs the task
 * knows that address.
 */
export interface RemoteBackend {
  readonly taskId: TaskId
  readonly nodeId: NodeId
  readonly port: number
}

/**
 * The nodes to which a connection has failed. A node leaves this set by itself once it responds
 * again, so that no client has to find that out.
 */
export interface SilentNodes {
  readonly has: (nodeId: NodeId) => boolean
  readonly add: (nodeId: NodeId) => void
}

/** A TCP connection to a backend, or the datagrams of one client. */
export interface ClientFlow {
  /** Returns the time of the last transfer in either direction. */
  readonly activeAtMs: () => number
  /** Reports whether the client sent the most recent data, and so may still be waiting for a response. */
  readonly isAwaited: () => boolean
  /**
   * Asks the connection to close gracefully. The caller repeats the call until the connection has
   * closed.
   */
  readonly end: () => void
  /** Resets the connection immediately. */
  readonly destroy: () => void
}

/**
 * A backend with its counters. It stays in its pool while the ingress table lists it or while it
 * still has connections.
 */
export interface TaskBackend {
  readonly key: string
  /** The hash of the task's ID, which is the same on every node. */
  readonly hash: number
  readonly place: BackendAddress
  readonly flows: Set<ClientFlow>
  /**
   * Counts the connections in which the task saw the node's address instead of the client's
   * address. There is one count for each reason.
   */
  readonly hidden: Map<HiddenReason, number>
  /**
   * The number of connection attempts in progress. They count as connections when a backend is
   * chosen. Only `TaskConnector` changes this field.
   */
  connecting: number
  /** True while the load balancer is allowed to send new connections to this backend. */
  isChosen: boolean
  /** True if a new backend has appeared since this backend left the table. */
  isReplaced: boolean
  flowCount: number
  /** The number of connections in `flowCount` that other nodes forwarded to this node. */
  carriedCount: number
  bytesIn: number
  bytesOut: number
  /**
   * The number of connections that the task did not accept, or that the task closed or reset before
   * its first response.
   */
  failures: number
  failuresInRow: number
  backoffUntilMs: number
  breaksInRow: number
  avoidedUntilMs: number
  /** The web proxy's failed requests since the task's last valid response. */
  unanswered: { readonly protocol: TaskProtocol; readonly series: FailureSeries } | undefined
}

/**
 * Measures one connection. It counts the bytes for the backend, tracks activity, and detects
 * whether the task closed the connection without responding. The TCP relays extend this class,
 * which saves one object per connection.
 */
export class FlowMeter {
  readonly backend: TaskBackend
  protected readonly nowMs: () => number
  #activeAtMs: number
  #isAwaited = false
  /**
   * True once the task has responded or has closed the connection. After that, a close or reset no
   * longer counts as a failure of the task.
   */
  #isJudged = false
  #hasResponded = false

  constructor(backend: TaskBackend, nowMs: () => number) {
    this.backend = backend
    this.nowMs = nowMs
    this.#activeAtMs = nowMs()
  }

  /** True until either side has sent a byte or the task has closed the connection. */
  get isSilent(): boolean {
    return !this.#isAwaited && !this.#isJudged
  }

  /** True once the task has sent a byte. */
  get hasResponded(): boolean {
    return this.#hasResponded
  }

  activeAtMs(): number {
    return this.#activeAtMs
  }

  isAwaited(): boolean {
    return this.#isAwaited
  }

  noteActivity(): void {
    this.#activeAtMs = this.nowMs()
  }

  noteBytes(count: number, isFromClient: boolean): void {
    this.#activeAtMs = this.nowMs()
    this.#isAwaited = isFromClient
    if (isFromClient) {
      this.backend.bytesIn += count
      return
    }
    this.backend.bytesOut += count
    this.#hasResponded = true
    if (this.#isJudged) return
    this.#isJudged = true
    noteResponse(this.backend)
  }

  /**
   * Records that the task has closed or reset the connection. The connection counts as broken if
   * the client is still waiting for its first response. A client that has already half-closed might
   * not expect a response.
   */
  noteTaskGone(hasClientEnded: boolean): void {
    if (this.#isAwaited && !this.#isJudged && !hasClientEnded) noteBreak(this.backend, this.nowMs())
    this.#isJudged = true
  }
}

const backoffMsMin = 1_000
const backoffMsMax = 10_000
/**
 * A backend is avoided after it has closed this many consecutive connections without responding. A
 * single bad request is unlikely to cause that many failures.
 */
const breaksInRowMin = 3

export class BackendPool {
  readonly #backends = new Map<string, TaskBackend>()
  #policy: Pick<IngressPolicy, 'prefer' | 'affinity'> = defaultIngressPolicy
  #turn = 0
  #retries = 0
  /** The totals of the backends that have been removed. */
  #past: PortTotals = noTotals
  readonly #silentNodes: SilentNodes | undefined

  constructor(silentNodes?: SilentNodes) {
    this.#silentNodes = silentNodes
  }

  /**
   * Replaces the list of backends that can receive new connections. A backend that is no longer
   * listed stays in the pool as long as it has connections.
   */
  set(
    addresses: readonly BackendAddress[],
    policy: Pick<IngressPolicy, 'prefer' | 'affinity'> = defaultIngressPolicy,
  ): void {
    this.#policy = policy
    const knownCount = this.#backends.size
    for (const backend of this.#backends.values()) backend.isChosen = false
    for (const address of addresses) {
      const key = `${address.taskId} ${placeOf(address)} ${address.port}`
      const backend = this.#backends.get(key) ?? makeBackend(key, address)
      backend.isChosen = true
      this.#backends.set(key, backend)
    }
    const hasNew = this.#backends.size > knownCount
    for (const backend of this.#backends.values()) {
      backend.isReplaced = !backend.isChosen && (backend.isReplaced || hasNew)
    }
    this.sweep()
  }

  /** Removes the backends that are no longer in the ingress table and have no connections. */
  sweep(): void {
    for (const backend of this.#backends.values()) {
      if (backend.isChosen || !isUnused(backend)) continue
      this.#backends.delete(backend.key)
      this.#past = withBackend(this.#past, backend)
    }
  }

  /** Returns the totals of all current and former backends. */
  totals(): PortTotals {
    return { ...this.all().reduce(withBackend, this.#past), retries: this.#retries }
  }

  all(): readonly TaskBackend[] {
    return [...this.#backends.values()]
  }

  /**
   * Chooses a backend that is not in `tried` for a new connection. `client` is the client's
   * address. Returns undefined if no backend is left.
   */
  pick(nowMs: number, tried: ReadonlySet<TaskBackend>, client = ''): TaskBackend | undefined {
    const near = this.choices(nowMs, tried)
    const isSticky = this.#policy.affinity === 'client'
    const choice = isSticky ? highest(near, client) : leastLoaded(near, this.#turn)
    if (choice === undefined) return undefined
    this.#turn += 1
    if (tried.size > 0) this.#retries += 1
    return choice
  }

  /** Returns the backends among which `pick` chooses by load or by client affinity. */
  choices(nowMs: number, tried?: ReadonlySet<TaskBackend>): readonly TaskBackend[] {
    const untried = this.all().filter((backend) => backend.isChosen && !tried?.has(backend))
    const reachable = untried.filter((backend) => this.#isReachable(backend))
    const candidates = healthiest(reachable.length > 0 ? reachable : untried, nowMs)
    const here = candidates.filter(({ place }) => 'address' in place)
    return this.#policy.prefer === 'local' && here.length > 0 ? here : candidates
  }

  /**
   * Returns a task's backend if it can receive new connections and its node responds. The back-off
   * period is ignored, so that one refused connection does not end all sticky sessions of the task.
   */
  find(taskId: TaskId): TaskBackend | undefined {
    return this.all().find(
      (backend) =>
        backend.place.taskId === taskId && backend.isChosen && this.#isReachable(backend),
    )
  }

  #isReachable({ place }: TaskBackend): boolean {
    return 'address' in place || this.#silentNodes?.has(place.nodeId) !== true
  }
}

/** Records a failed attempt to connect. */
export function noteFailure(backend: TaskBackend, nowMs: number): void {
  const waitMs = Math.min(backoffMsMin * 2 ** backend.failuresInRow, backoffMsMax)
  backend.failures += 1
  backend.failuresInRow += 1
  backend.backoffUntilMs = nowMs + waitMs
}

/** Records an established connection. */
export function noteSuccess(backend: TaskBackend): void {
  backend.flowCount += 1
  backend.failuresInRow = 0
  backend.backoffUntilMs = 0
}

/** Records the task's first response on a connection. */
export function noteResponse(backend: TaskBackend): void {
  backend.breaksInRow = 0
  backend.avoidedUntilMs = 0
}

/** Records a connection that the task closed or reset while the client was waiting for its first response. */
export function noteBreak(backend: TaskBackend, nowMs: number): void {
  backend.failures += 1
  backend.breaksInRow += 1
  const beyond = backend.breaksInRow - breaksInRowMin
  if (beyond < 0) return
  backend.avoidedUntilMs = nowMs + Math.min(backoffMsMin * 2 ** beyond, backoffMsMax)
}

/** Records a connection of the web proxy on which the task has sent no valid response. */
export function noteUnanswered(backend: TaskBackend, protocol: TaskProtocol, nowMs: number): void {
  const before = backend.unanswered?.protocol === protocol ? backend.unanswered.series : undefined
  backend.unanswered = { protocol, series: withFailure(before, nowMs) }
}

/** Reports whether the backend has no open connections and no connection attempts in progress. */
export function isUnused(backend: TaskBackend): boolean {
  return backend.flows.size === 0 && backend.connecting === 0
}

/**
 * Filters out the backends that have recently refused connections. If all backends have done so,
 * returns all of them. Also filters out the backends that have recently closed connections without
 * responding, unless they are more than half of the remaining backends.
 */
function healthiest(candidates: readonly TaskBackend[], nowMs: number): readonly TaskBackend[] {
  const taking = candidates.filter((backend) => backend.backoffUntilMs <= nowMs)
  if (taking.length === 0) return candidates
  const fit = taking.filter((backend) => backend.avoidedUntilMs <= nowMs)
  return fit.length * 2 >= taking.length ? fit : taking
}

/**
 * Returns the backend that rendezvous hashing selects for the client, which is the one with the
 * highest hash value.
 */
export function highest<Backend extends Pick<TaskBackend, 'hash'>>(
  candidates: readonly Backend[],
  client: string,
): Backend | undefined {
  // A dual-stack socket reports an IPv4 client as ::ffff:1.2.3.4.
  const seed = hash(client.replace(/^::ffff:(?=\d+\.)/, ''))
  let best: Backend | undefined
  let bestWeight = -1
  for (const backend of candidates) {
    const weight = mix(seed ^ backend.hash)
    if (weight <= bestWeight) continue
    best = backend
    bestWeight = weight
  }
  return best
}

/** Computes the FNV-1a hash of the text. */
function hash(text: string): number {
  let value = 0x811c9dc5
  for (let at = 0; at < text.length; at++) {
    value = Math.imul(value ^ text.charCodeAt(at), 0x01000193)
  }
  return value >>> 0
}

/** The finalizer of MurmurHash3, which spreads each input bit over all 32 output bits. */
function mix(value: number): number {
  const first = Math.imul(value ^ (value >>> 16), 0x85ebca6b)
  const second = Math.imul(first ^ (first >>> 13), 0xc2b2ae35)
  return (second ^ (second >>> 16)) >>> 0
}

function leastLoaded(candidates: readonly TaskBackend[], turn: number): TaskBackend | undefined {
  const loadOf = (backend: TaskBackend): number => backend.flows.size + backend.connecting
  const least = Math.min(...candidates.map(loadOf))
  const ties = candidates.filter((backend) => loadOf(backend) === least)
  return ties[turn % ties.length]
}

/** Returns the container's address, or the node's ID for a remote backend. */
export function placeOf(backend: BackendAddress): string {
  return 'address' in backend ? backend.address : backend.nodeId
}

export const noTotals: PortTotals = {
  connections: 0,
  carried: 0,
  bytesIn: 0,
  bytesOut: 0,
  servedBytesIn: 0,
  servedBytesOut: 0,
  failures: 0,
  retries: 0,
}

function withBackend(totals: PortTotals, backend: TaskBackend): PortTotals {
  const isHere = 'address' in backend.place
  return {
    ...totals,
    connections: totals.connections + backend.flowCount,
    carried: totals.carried + backend.carriedCount,
    bytesIn: totals.bytesIn + backend.bytesIn,
    bytesOut: totals.bytesOut + backend.bytesOut,
    servedBytesIn: totals.servedBytesIn + (isHere ? backend.bytesIn : 0),
    servedBytesOut: totals.servedBytesOut + (isHere ? backend.bytesOut : 0),
    failures: totals.failures + backend.failures,
  }
}

function makeBackend(key: string, place: BackendAddress): TaskBackend {
  return {
    key,
    hash: hash(place.taskId),
    place,
    flows: new Set(),
    hidden: new Map(),
    connecting: 0,
    isChosen: true,
    isReplaced: false,
    flowCount: 0,
    carriedCount: 0,
    bytesIn: 0,
    bytesOut: 0,
    failures: 0,
    failuresInRow: 0,
    backoffUntilMs: 0,
    breaksInRow: 0,
    avoidedUntilMs: 0,
    unanswered: undefined,
  }
}
