// Limits the number of connections according to the process's limit on open file descriptors. Each
// connection needs two descriptors, and some descriptors are reserved for the rest of the process.
// When the limit is reached, a newcomer replaces a connection of the client with the largest load
// (client-admission.ts), on whichever port that client is. If there is no such client, the newcomer
// is rejected immediately, so that it can try another node instead of waiting.
//
// A client with few connections may borrow from the reserve to reach its tasks. `settle` repays such
// loans at the expense of the client with the largest load.

import { readFileSync } from '../linux/kernel-files.ts'

/**
 * The maximum number of descriptors that are reserved for listening sockets, tunnels and DNS.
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
  /** The ports that have connections. */
  readonly holders = new Set<DescriptorHolder>()
  readonly #loansMax: number
  #count = 0
  #largestLoad = 0

  constructor(limit = openFilesMax()) {
    const reserve = Math.min(reserveMax, limit * reserveShare)
    this.connectionsMax = Math.floor((limit - reserve) / perConnection)
    this.#loansMax = Math.floor((reserve * loanShare) / perConnection)
  }

  /** Reserves the descriptors for one connection. Returns false if the budget is used up. */
  take(mayBorrow = false): boolean {
    if (this.#count >= this.connectionsMax + (mayBorrow ? this.#loansMax : 0)) return false
    this.#count += 1
    return true
  }

  /**
   * Reports whether a client with this load may borrow descriptors for its connections to tasks,
   * because another client holds far more.
   */
  mayBorrow(load: number): boolean {
    return 2 * load <= this.#largestLoad
  }

  /** Works like `take`, at the expense of a client whose load is larger than `load`. */
  takeFromHeavier(load: number): boolean {
    const holder = this.#heaviestHolder()
    if (holder === undefined || holder.largestLoad() <= load || !holder.evict()) return false
    this.#count += 1
    return true
  }

  release(): void {
    this.#count -= 1
  }

  noteLoad(load: number): void {
    this.#largestLoad = Math.max(this.#largestLoad, load)
  }

  /** Closes connections to repay what has been borrowed. Call this periodically. */
  settle(): void {
    for (;;) {
      const holder = this.#heaviestHolder()
      this.#largestLoad = holder?.largestLoad() ?? 0
      if (this.#count <= this.connectionsMax || holder?.evict() !== true) return
    }
  }

  #heaviestHolder(): DescriptorHolder | undefined {
    let heaviest: DescriptorHolder | undefined
    for (const holder of this.holders) {
      if (holder.largestLoad() > (heaviest?.largestLoad() ?? 0)) heaviest = holder
    }
    return heaviest
  }
}

/** Returns the soft limit on open files. Node raises it to the hard limit at startup. */
export function openFilesMax(): number {
  const line = /^Max open files\s+(\d+)/m.exec(readFileSync('/proc/self/limits', 'utf8'))
  return Number(line?.[1] ?? 1_024)
}
