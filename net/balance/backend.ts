// Backends of one published port, and the choice among them:
//
//   all of the table -> not tried yet -> not resting -> on this node, if wished -> least connections,
//                                                                                ties by rotation;
//                                                                                or by the client
//
// One that just failed to answer has no connections and would be chosen first each time; so it
// rests for a while, growing from 1 s to 10 s, unless there is no other. One that takes connections
// and breaks them off rests as well, but never more than half of them: a client can bring that
// about with what it sends.
//
// Where a client is to stay with its task, both names are mixed to a number and the highest wins
// (rendezvous hashing). Every node comes to the same choice without asking, and a task that comes
// or goes moves only its own share of the clients.

import type { NodeId, TaskId } from '../../core/base/id.ts'
import { defaultIngressPolicy, type IngressPolicy } from '../../core/object/ingress-policy.ts'
import type { PortTotals } from '../../core/object/port-report.ts'
import type { HiddenReason } from './client-address.ts'

/** Where a task answers: its target port at an address of its container, or on another node. */
export type BackendAddress = LocalBackend | RemoteBackend

export interface LocalBackend {
  readonly taskId: TaskId
  readonly address: string
  /** Its IPv6 address, if it has one beside that. */
  readonly address6?: string
  readonly port: number
}

/** The node that the task runs on knows its address. */
export interface RemoteBackend {
  readonly taskId: TaskId
  readonly nodeId: NodeId
  readonly port: number
}

/** Something open to a backend: a TCP connection, or the datagrams of one client. */
export interface ClientFlow {
  /** When bytes last went either way. */
  readonly activeAtMs: () => number
  /** The client spoke last, so that it may still wait for its answer, however long that takes. */
  readonly isAwaited: () => boolean
  /** Ends it in good order; called again until it has ended. */
  readonly end: () => void
  /** Ends it at once. */
  readonly destroy: () => void
}

/** A backend and what was counted of it. Mutable; it lives in its pool until nothing is open. */
export interface TaskBackend {
  readonly key: string
  /** Of its task: the same on every node. */
  readonly hash: number
  readonly place: BackendAddress
  readonly flows: Set<ClientFlow>
  /** Connections for which it did not see the client's address. */
  readonly hidden: Map<HiddenReason, number>
  /** Attempts to connect that are under way; they count as connections in the choice. */
  connecting: number
  /** True while it may get new connections. */
  isChosen: boolean
  flowCount: number
  /** Of these, for clients of other nodes. */
  carriedCount: number
  bytesIn: number
  bytesOut: number
  /** Connections that it did not take, or broke off before it had answered. */
  failures: number
  failuresInRow: number
  backoffUntilMs: number
  breaksInRow: number
  avoidedUntilMs: number
}

const backoffMsMin = 1_000
const backoffMsMax = 10_000
/** So many broken connections in a row are no accident of one request. */
const breaksInRowMin = 3

export class BackendPool {
  readonly #backends = new Map<string, TaskBackend>()
  #policy: Pick<IngressPolicy, 'prefer' | 'affinity'> = defaultIngressPolicy
  #turn = 0
  #retries = 0
  /** Of those that are forgotten. */
  #past: PortTotals = noTotals

  /** Replaces those that may be chosen. The rest stay as long as something is open to them. */
  set(
    addresses: readonly BackendAddress[],
    policy: Pick<IngressPolicy, 'prefer' | 'affinity'> = defaultIngressPolicy,
  ): void {
    this.#policy = policy
    for (const backend of this.#backends.values()) backend.isChosen = false
    for (const address of addresses) {
      const key = `${address.taskId} ${placeOf(address)} ${address.port}`
      const backend = this.#backends.get(key) ?? makeBackend(key, address)
      backend.isChosen = true
      this.#backends.set(key, backend)
    }
    this.sweep()
  }

  /** Forgets those that are neither chosen nor in use. */
  sweep(): void {
    for (const backend of this.#backends.values()) {
      if (backend.isChosen || !isUnused(backend)) continue
      this.#backends.delete(backend.key)
      this.#past = withBackend(this.#past, backend)
    }
  }

  /** Of all that there have been. */
  totals(): PortTotals {
    return { ...this.all().reduce(withBackend, this.#past), retries: this.#retries }
  }

  all(): readonly TaskBackend[] {
    return [...this.#backends.values()]
  }

  /**
   * The one for a new connection of the client with this address, none of `tried`; undefined if
   * there is no other.
   */
  pick(nowMs: number, tried: ReadonlySet<TaskBackend>, client = ''): TaskBackend | undefined {
    const candidates = fittest(
      this.all().filter((backend) => backend.isChosen && !tried.has(backend)),
      nowMs,
    )
    const here = candidates.filter(({ place }) => 'address' in place)
    const near = this.#policy.prefer === 'local' && here.length > 0 ? here : candidates
    const isSticky = this.#policy.affinity === 'client'
    const choice = isSticky ? highest(near, client) : leastLoaded(near, this.#turn)
    if (choice === undefined) return undefined
    this.#turn += 1
    if (tried.size > 0) this.#retries += 1
    return choice
  }
}

/** Books a connection that could not be made. */
export function noteFailure(backend: TaskBackend, nowMs: number): void {
  const waitMs = Math.min(backoffMsMin * 2 ** backend.failuresInRow, backoffMsMax)
  backend.failures += 1
  backend.failuresInRow += 1
  backend.backoffUntilMs = nowMs + waitMs
}

/** Books one that was made. */
export function noteSuccess(backend: TaskBackend): void {
  backend.flowCount += 1
  backend.failuresInRow = 0
  backend.backoffUntilMs = 0
}

/** Books that it has answered on a connection: to be called with the first bytes. */
export function noteAnswer(backend: TaskBackend): void {
  backend.breaksInRow = 0
  backend.avoidedUntilMs = 0
}

/** Books a connection that it ended or reset while the client waited for its first answer. */
export function noteBreak(backend: TaskBackend, nowMs: number): void {
  backend.failures += 1
  backend.breaksInRow += 1
  const beyond = backend.breaksInRow - breaksInRowMin
  if (beyond < 0) return
  backend.avoidedUntilMs = nowMs + Math.min(backoffMsMin * 2 ** beyond, backoffMsMax)
}

/** True if nothing is open to it and nothing is about to be. */
export function isUnused(backend: TaskBackend): boolean {
  return backend.flows.size === 0 && backend.connecting === 0
}

/** Those that take connections, without the ones that break them; if none does, all. */
function fittest(candidates: readonly TaskBackend[], nowMs: number): readonly TaskBackend[] {
  const taking = candidates.filter((backend) => backend.backoffUntilMs <= nowMs)
  if (taking.length === 0) return candidates
  const fit = taking.filter((backend) => backend.avoidedUntilMs <= nowMs)
  return fit.length * 2 >= taking.length ? fit : taking
}

/** The one that is this client's, as long as it is among them. */
function highest(candidates: readonly TaskBackend[], client: string): TaskBackend | undefined {
  // The same client comes as ::ffff:1.2.3.4 where a socket listens for both versions.
  const seed = hash(client.replace(/^::ffff:(?=\d+\.)/, ''))
  let best: TaskBackend | undefined
  let bestWeight = -1
  for (const backend of candidates) {
    const weight = mix(seed ^ backend.hash)
    if (weight <= bestWeight) continue
    best = backend
    bestWeight = weight
  }
  return best
}

/** FNV-1a. */
function hash(text: string): number {
  let value = 0x811c9dc5
  for (let at = 0; at < text.length; at++) {
    value = Math.imul(value ^ text.charCodeAt(at), 0x01000193)
  }
  return value >>> 0
}

/** Spreads each bit over all 32 (the end of MurmurHash3). */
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

/** The container's address, or the node's id. */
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
    flowCount: 0,
    carriedCount: 0,
    bytesIn: 0,
    bytesOut: 0,
    failures: 0,
    failuresInRow: 0,
    backoffUntilMs: 0,
    breaksInRow: 0,
    avoidedUntilMs: 0,
  }
}
