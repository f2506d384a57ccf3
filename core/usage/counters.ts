// Defines the cumulative resource usage of nodes and slots, for clients such as Prometheus that
// compute rates themselves.

import type { MissedNode } from './usage.ts'

/**
 * All values except `memoryBytes` only increase while the node's agent runs. A value that the
 * kernel does not track is absent.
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
  /** The host name, which is not necessarily unique. */
  readonly node: string
  readonly cpus: number
  readonly memoryTotalBytes: number
  readonly diskUsedBytes?: number
  readonly diskTotalBytes?: number
}

/**
 * The totals of all tasks that a slot has run on one node. Restarting a task does not reset them.
 * The row remains for a few minutes after the last task exits, without `memoryBytes`.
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
