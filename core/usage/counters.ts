// Counters: what nodes and slots have used in all, for those who make rates themselves, as Prometheus does.

import type { MissedNode } from './usage.ts'

/** All but `memoryBytes` only grow while the node's agent runs. What the kernel does not count is absent. */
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
  /** Its host name, which two nodes may share. */
  readonly node: string
  readonly cpus: number
  readonly memoryTotalBytes: number
  readonly diskUsedBytes?: number
  readonly diskTotalBytes?: number
}

/**
 * All tasks that a slot has had on one node: there is one row for each service, slot and node id, and a restart of
 * the task does not set it back. It stays for some minutes after the last task, without `memoryBytes`.
 */
export interface SlotCounters extends Totals {
  readonly service: string
  /** 0 for global services. */
  readonly slot: number
  readonly nodeId: string
  readonly node: string
}

export interface ClusterCounters {
  readonly nodes: readonly NodeCounters[]
  readonly slots: readonly SlotCounters[]
  readonly missed: readonly MissedNode[]
}
