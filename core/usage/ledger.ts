// Accumulates the counters of short-lived containers into the counters of slots and services. The
// ledger receives every reading, and adds the increase since the previous reading in two places:
//
//   containers --increase--> slots      totals, for Prometheus
//                       '--> services   amounts since the last `collect` and peak memory, for the history

import { limits } from '../base/limits.ts'
import { type Amounts, addAmounts, amountsBy, isLevel } from './measure.ts'
import {
  type Capacity,
  type Counted,
  containerKey,
  growth,
  type Reading,
  type TaskReading,
} from './reading.ts'

/** Holds the increase of each counter and the peak of each gauge. */
export interface Collected {
  readonly node: Amounts
  readonly services: ReadonlyMap<string, Amounts>
}

export interface SlotTotals {
  readonly service: string
  readonly slot: number
  readonly totals: Amounts
}

/**
 * Holds the current values of the gauges, and the counters that have accumulated since this agent
 * began measuring.
 */
export interface TotalsReport {
  readonly capacity: Capacity
  readonly node: Amounts
  readonly slots: readonly SlotTotals[]
}

/**
 * How long the totals of a replica (slot) are kept after its container has exited. The delay lets
 * the replica's next task add to the same totals, and lets Prometheus scrape the last values.
 */
const slotKeptMs = 10 * 60_000

export class Ledger {
  /**
   * The last known value of each counter. The values are kept because the kernel file with a
   * counter may be temporarily unreadable.
   */
  readonly #containers = new Map<string, Amounts>()
  /** The slots, least recently updated first. */
  readonly #slots = new Map<string, SlotTotals & { readonly atMs: number }>()
  #services = new Map<string, Amounts>()
  #nodeLast: Amounts = {}
  #nodeTotals: Amounts = {}
  #node: Amounts = {}

  takeNode({ amounts }: Counted): void {
    const grown = grownSince(this.#nodeLast, { amounts, isFresh: false })
    this.#nodeLast = { ...this.#nodeLast, ...amounts }
    this.#nodeTotals = addAmounts(this.#nodeTotals, grown)
    this.#node = withHighest(addAmounts(this.#node, grown), amounts)
  }

  takeTask(task: TaskReading): void {
    const { service, slot, atMs } = task
    const last = this.#containers.get(containerKey(task)) ?? {}
    const grown = grownSince(last, task)
    this.#containers.set(containerKey(task), { ...last, ...task.amounts })
    const key = slotKey(task)
    const totals = addAmounts(this.#slots.get(key)?.totals, grown)
    this.#slots.delete(key)
    this.#slots.set(key, { service, slot, totals, atMs })
    // The task's memory usage is recorded now, because the task may exit before all containers are
    // measured again.
    const sum = addAmounts(this.#services.get(service), grown)
    this.#services.set(service, withHighest(sum, task.amounts))
  }

  /**
   * Finishes one round of measurements. Call this after each measured task has been passed to
   * `takeTask`. It sums the memory usage of each service and forgets containers that have exited.
   */
  closeReading({ node, tasks }: Reading): void {
    for (const [service, sum] of sumsBy(tasks, (task) => task.service)) {
      this.#services.set(service, withHighest(this.#services.get(service) ?? {}, sum))
    }
    const present = new Set(tasks.map(containerKey))
    for (const key of this.#containers.keys()) if (!present.has(key)) this.#containers.delete(key)
    for (const [key, { atMs }] of this.#slots) {
      if (node.atMs - atMs < slotKeptMs && this.#slots.size <= limits.measuredTasksMax) break
      this.#slots.delete(key)
    }
  }

  /** Returns the usage since the last call. */
  collect(): Collected {
    const collected = { node: this.#node, services: this.#services }
    this.#node = {}
    this.#services = new Map()
    return collected
  }

  /** Returns the totals as of the last completed reading. */
  totals({ capacity, node, tasks }: Reading): TotalsReport {
    const now = sumsBy(tasks, slotKey)
    return {
      capacity,
      node: withHighest(this.#nodeTotals, node.amounts),
      slots: [...this.#slots].map(([key, { service, slot, totals }]) => ({
        service,
        slot,
        totals: withHighest(totals, now.get(key) ?? {}),
      })),
    }
  }
}

/**
 * Returns the increase of each counter since the previous reading. If this agent did not start the
 * container, the first reading includes usage from an unknown period. That reading is therefore
 * used only as a baseline.
 */
function grownSince(last: Amounts, now: Pick<TaskReading, 'amounts' | 'isFresh'>): Amounts {
  return amountsBy((measure) => {
    const amount = now.amounts[measure]
    return isLevel(measure)
      ? undefined
      : growth(last[measure] ?? (now.isFresh ? 0 : amount), amount)
  })
}

/** Returns `amounts`, with each gauge raised to its value in `seen` if that value is higher. */
function withHighest(amounts: Amounts, seen: Amounts): Amounts {
  return amountsBy((measure) => {
    const level = isLevel(measure) ? seen[measure] : undefined
    return level === undefined ? amounts[measure] : Math.max(level, amounts[measure] ?? 0)
  })
}

function sumsBy(
  tasks: readonly TaskReading[],
  keyOf: (task: TaskReading) => string,
): ReadonlyMap<string, Amounts> {
  const sums = new Map<string, Amounts>()
  for (const task of tasks) sums.set(keyOf(task), addAmounts(sums.get(keyOf(task)), task.amounts))
  return sums
}

export function slotKey({ service, slot }: Pick<SlotTotals, 'service' | 'slot'>): string {
  return `${service} ${slot}`
}
