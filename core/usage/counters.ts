// Defines the cumulative resource usage of nodes and slots, for clients such as Prometheus that
// compute rates themselves.

import type { MissedNode } from './usage.ts'

/**
 * All values except `memoryBytes` are counters. A counter can decrease only when the node's agent
 * restarts. A value is absent if the kernel does not track it.
 */
export interface Totals {
  readonly cpuSeconds?: number
  readonly memoryBytes?: number
  readonly receivedBytes?: number
  readonly sentBytes?: number
  readonly readBytes?: number
  readonly writtenBytes?: number
}

export interface NodeCounters extends Totals {
  readonly nodeId: string
  /** The node's host name, which is not necessarily unique in the cluster. */
  readonly node: string
  readonly cpus: number
  readonly memoryTotalBytes: number
  readonly diskUsedBytes?: number
  readonly diskTotalBytes?: number
}

/**
 * The total usage of all tasks that have run for one replica (slot) on one node. Restarting a task
 * does not reset the totals. They are still reported for a few minutes after the last task exits,
 * but without `memoryBytes`.
 */
export interface SlotCounters extends Totals {
  readonly service: string
  /** The slot number, which is 0 for global services. */
  readonly slot: number
  readonly nodeId: string
  readonly node: string
}

export interface ClusterCounters {
  readonly nodes: readonly NodeCounters[]
  readonly slots: readonly SlotCounters[]
  readonly missed: readonly MissedNode[]
}
