// Limits the number of connections according to the process's limit on open file descriptors. Each
// connection needs two descriptors, and some descriptors are reserved for the rest of the agent.
// When the limit is reached, a newcomer replaces a connection of the client with the largest load
// (client-admission.ts), on whichever port that client is. If there is no such client, the newcomer
// is rejected immediately, so that it can try another node instead of waiting.
//
// The main thread and the web thread share the budget, but each can close only its own connections.
// If the client with the largest load belongs to the other thread, the newcomer borrows from the
// reserve, and the other thread closes a connection when it next calls `settle`.

import { readFileSync } from '../linux/kernel-files.ts'

/**
 * The maximum number of descriptors that are reserved for logs, peers, the container engine and DNS
 * servers.
 */
const reserveMax = 1_000
const reserveShare = 0.25
const perConnection = 2
/** The share of the reserve that newcomers can borrow. */
const loanShare = 0.25

/** A port whose connections can be closed to free descriptors. */
export interface DescriptorHolder {
  /** Returns the weighted number of connections of the client that has the most. */
  readonly largestLoad: () => number
  /** Closes a connection of that client. Returns false if none can be closed. */
  readonly evict: () => boolean
}

export class Descriptors {
  readonly connectionsMax: number
  /**
   * The memory that holds the count of used descriptors. Another thread can use it to share the
   * same limit.
   */
  readonly shared: SharedArrayBuffer
  /** The ports of this thread that have connections. */
  readonly holders = new Set<DescriptorHolder>()
  /** The number of connections, and then the largest load in the first and in the second thread. */
  readonly #counters: Int32Array
  readonly #ownAt: 1 | 2
  readonly #loansMax: number
  #ownLoad = 0

  /** The second thread passes the `shared` memory of the first. */
  constructor(limit = openFilesMax(), shared?: SharedArrayBuffer) {
    const reserve = Math.min(reserveMax, limit * reserveShare)
    this.connectionsMax = Math.floor((limit - reserve) / perConnection)
    this.shared = shared ?? new SharedArrayBuffer(12)
    this.#counters = new Int32Array(this.shared)
    this.#ownAt = shared === undefined ? 1 : 2
    this.#loansMax = Math.floor((reserve * loanShare) / perConnection)
  }

  /** Reserves the descriptors for one connection. Returns false if the budget is used up. */
  take(mayBorrow = false): boolean {
    return this.#takeBelow(this.connectionsMax + (mayBorrow ? this.#loansMax : 0))
  }

  /**
   * Reports whether a client with this load may borrow descriptors for its connections to tasks,
   * because another client holds far more.
   */
  mayBorrow(load: number): boolean {
    return 2 * load <= Math.max(this.#ownLoad, this.#otherLoad)
  }

  /** Works like `take`, at the expense of a client whose load is larger than `load`. */
  takeFromHeavier(load: number): boolean {
    const holder = this.#heaviestHolder()
    const [own, other] = [holder?.largestLoad() ?? 0, this.#otherLoad]
    if (Math.max(own, other) <= load) return false
    if (own < other) return this.take(true)
    if (holder?.evict() !== true) return false
    Atomics.add(this.#counters, 0, 1)
    return true
  }

  release(): void {
    Atomics.sub(this.#counters, 0, 1)
  }

  /** Tells the other thread about a client's load, if it is the largest in this thread. */
  noteLoad(load: number): void {
    if (load > this.#ownLoad) this.#publish(load)
  }

  /** Closes connections to repay what has been borrowed. Call this periodically. */
  settle(): void {
    for (;;) {
      const holder = this.#heaviestHolder()
      this.#publish(holder?.largestLoad() ?? 0)
      const isOverdrawn = Atomics.load(this.#counters, 0) > this.connectionsMax
      if (!isOverdrawn || this.#ownLoad < this.#otherLoad || holder?.evict() !== true) return
    }
  }

  get #otherLoad(): number {
    return Atomics.load(this.#counters, 3 - this.#ownAt)
  }

  #publish(load: number): void {
    this.#ownLoad = load
    Atomics.store(this.#counters, this.#ownAt, load)
  }

  #heaviestHolder(): DescriptorHolder | undefined {
    let heaviest: DescriptorHolder | undefined
    for (const holder of this.holders) {
      if (holder.largestLoad() > (heaviest?.largestLoad() ?? 0)) heaviest = holder
    }
    return heaviest
  }

  #takeBelow(connectionsMax: number): boolean {
    if (Atomics.add(this.#counters, 0, 1) < connectionsMax) return true
    this.release()
    return false
  }
}

/** Returns the soft limit on open files. Node raises it to the hard limit at startup. */
export function openFilesMax(): number {
  const line = /^Max open files\s+(\d+)/m.exec(readFileSync('/proc/self/limits', 'utf8'))
  return Number(line?.[1] ?? 1_024)
}
