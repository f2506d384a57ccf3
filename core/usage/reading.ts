// Reading: what the kernel has counted of a node and its tasks at one moment. Two of them make a report, with rates.

import type { TaskId } from '../base/id.ts'
import { type Amounts, amountsBy, isLevel } from './measure.ts'

/** Flows since whenever the kernel began to count, levels as they are. */
export interface Counted {
  /** By the steady clock. */
  readonly atMs: number
  readonly amounts: Amounts
}

export interface TaskReading extends Counted {
  readonly id: TaskId
  /** Of its container's first process: one that is started again counts from 0. */
  readonly pid: number
  readonly service: string
  readonly slot: number
  /** This agent has started it: all that it has counted belongs to the time since the last reading. */
  readonly isFresh: boolean
}

export interface Capacity {
  readonly cpus: number
  readonly memoryBytes: number
  /** Used and free, without what only root may use. */
  readonly diskBytes?: number
}

export interface Reading {
  readonly capacity: Capacity
  readonly node: Counted
  readonly tasks: readonly TaskReading[]
}

/** What a node and its tasks use now: flows by the second. */
export interface UsageReport {
  readonly capacity: Capacity
  readonly node: Amounts
  readonly tasks: readonly { readonly id: TaskId; readonly usage: Amounts }[]
}

/** Of a task that only the later reading has, levels alone are known. */
export function reportBetween(before: Reading, now: Reading): UsageReport {
  const earlier = new Map(before.tasks.map((task) => [containerKey(task), task]))
  return {
    capacity: now.capacity,
    node: usageBetween(before.node, now.node),
    tasks: now.tasks.map((task) => ({
      id: task.id,
      usage: usageBetween(earlier.get(containerKey(task)), task),
    })),
  }
}

/** One run of one container. */
export function containerKey({ id, pid }: Pick<TaskReading, 'id' | 'pid'>): string {
  return `${id} ${pid}`
}

/** A sum over interfaces or disks falls when one of them goes: that is no growth, and none below 0. */
export function growth(before: number | undefined, now: number | undefined): number | undefined {
  return before === undefined || now === undefined ? undefined : Math.max(0, now - before)
}

function usageBetween(before: Counted | undefined, now: Counted): Amounts {
  const seconds = (now.atMs - (before?.atMs ?? now.atMs)) / 1_000
  return amountsBy((measure) => {
    if (isLevel(measure)) return now.amounts[measure]
    const grown = growth(before?.amounts[measure], now.amounts[measure])
    return grown === undefined || seconds <= 0 ? undefined : grown / seconds
  })
}
