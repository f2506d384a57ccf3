// Defines a reading, which holds the kernel's counters for a node and its tasks at one moment.
// Rates are computed from two readings.

import type { TaskId } from '../base/id.ts'
import { type Amounts, amountsBy, isLevel } from './measure.ts'

/** Holds the kernel's cumulative counters and the current values of the gauges. */
export interface Counted {
  /** The time of the reading on the monotonic clock. */
  readonly atMs: number
  readonly amounts: Amounts
}

export interface TaskReading extends Counted {
  readonly id: TaskId
  /**
   * The PID of the container's first process. A restarted container has a new PID, and its counters
   * start at 0.
   */
  readonly pid: number
  readonly service: string
  readonly slot: number
  /**
   * True if this agent started the container. In that case, all usage in the container's first
   * measurement occurred after the previous measurement of the node.
   */
  readonly isFresh: boolean
}

export interface Capacity {
  readonly cpus: number
  readonly memoryBytes: number
  /** The used and free space, excluding the space reserved for root. */
  readonly diskBytes?: number
}

export interface Reading {
  readonly capacity: Capacity
  readonly node: Counted
  readonly tasks: readonly TaskReading[]
}

/** The current usage of a node and its tasks, with counters converted to rates per second. */
export interface UsageReport {
  readonly capacity: Capacity
  readonly node: Amounts
  readonly tasks: readonly { readonly id: TaskId; readonly usage: Amounts }[]
}

/**
 * Computes the usage between two readings. A task that appears only in the later reading has gauge
 * values but no rates.
 */
export function reportBetween(before: Reading, now: Reading): UsageReport {
  const earlier = new Map(before.tasks.map((task) => [containerKey(task), task]))
  return {
    capacity: now.capacity,
    node: withCpuAtMost(usageBetween(before.node, now.node), now.capacity.cpus),
    tasks: now.tasks.map((task) => ({
      id: task.id,
      usage: usageBetween(earlier.get(containerKey(task)), task),
    })),
  }
}

/** Returns a key that identifies one run of one container. */
export function containerKey({ id, pid }: Pick<TaskReading, 'id' | 'pid'>): string {
  return `${id} ${pid}`
}

/**
 * Returns the increase of a counter, or 0 if the counter has decreased. A counter can decrease if
 * it is a sum over network interfaces or disks, and one of them is removed.
 */
export function growth(before: number | undefined, now: number | undefined): number | undefined {
  return before === undefined || now === undefined ? undefined : Math.max(0, now - before)
}

/**
 * Caps a node's measured CPU usage at the capacity of its processors. A measured value can be too
 * high, because the kernel counts CPU time in whole ticks and because a busy agent reads the
 * counters late.
 */
export function withCpuAtMost(amounts: Amounts, cpuMax: number): Amounts {
  return (amounts.Cpu ?? 0) > cpuMax ? { ...amounts, Cpu: cpuMax } : amounts
}

function usageBetween(before: Counted | undefined, now: Counted): Amounts {
  const seconds = (now.atMs - (before?.atMs ?? now.atMs)) / 1_000
  return amountsBy((measure) => {
    if (isLevel(measure)) return now.amounts[measure]
    const grown = growth(before?.amounts[measure], now.amounts[measure])
    return grown === undefined || seconds <= 0 ? undefined : grown / seconds
  })
}
