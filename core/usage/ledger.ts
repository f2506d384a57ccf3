// Ledger: turns the counters of containers, which come and go, into those of slots and services, which go on. It is
// told of every reading, whoever has asked for it, and books what has grown since the last one twice:
//
//   containers --growth--> slots      totals, for a scrape
//                     '--> services   since the last `collect`, for the history; with their highest memory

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

/** Of flows what has been added, of levels the highest. */
export interface Collected {
  readonly node: Amounts
  readonly services: ReadonlyMap<string, Amounts>
}

export interface SlotTotals {
  readonly service: string
  readonly slot: number
  readonly totals: Amounts
}

/** Flows since this agent has begun to look, levels as they are. */
export interface TotalsReport {
  readonly capacity: Capacity
  readonly node: Amounts
  readonly slots: readonly SlotTotals[]
}

/** A slot without a container is kept for its next task, and for a scrape to see its last figures. */
const slotKeptMs = 10 * 60_000

export class Ledger {
  /** The last that was known of each counter: a file may be unreadable once. */
  readonly #containers = new Map<string, Amounts>()
  /** The longest silent first. */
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
    // Its memory counts though it should be gone before the next reading of all.
    const sum = addAmounts(this.#services.get(service), grown)
    this.#services.set(service, withHighest(sum, task.amounts))
  }

  /** These are all tasks, and each has been taken: services have had their sums of memory, and others are gone. */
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

  /** What has come since the last call. */
  collect(): Collected {
    const collected = { node: this.#node, services: this.#services }
    this.#node = {}
    this.#services = new Map()
    return collected
  }

  /** As of the reading that was closed last. */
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

/** Of flows. What one that is not fresh has counted before it was first seen is of an unknown time. */
function grownSince(last: Amounts, now: Pick<TaskReading, 'amounts' | 'isFresh'>): Amounts {
  return amountsBy((measure) => {
    const amount = now.amounts[measure]
    return isLevel(measure)
      ? undefined
      : growth(last[measure] ?? (now.isFresh ? 0 : amount), amount)
  })
}

/** The amounts, with those levels of `seen` that are higher. */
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
