// Computes the free resources and the task counts of a node, for scheduling.

import type { ServiceId } from '../base/id.ts'
import type { GenericResource, Node } from '../object/node.ts'
import { isHostMode, type PortConfig } from '../object/service.ts'
import { isEnded, isWanted, slotKey, type Task } from '../object/task.ts'
import type { View } from '../store/view.ts'
import { subtractResources } from './generic-resources.ts'

export interface NodeUsage {
  readonly node: Node
  /** The tasks that are assigned to the node and have not exited. */
  readonly tasks: readonly Task[]
  /**
   * The number of tasks of each service on the node. If `withTask` has added tasks of a service,
   * that service's current number is in `placed` instead of `counts`.
   */
  readonly counts: ReadonlyMap<ServiceId, number>
  readonly placed: ReadonlyMap<ServiceId, number>
  /** The host-mode ports that these tasks use. */
  readonly takenPorts: readonly PortConfig[]
  readonly nanoCpusFree: number
  readonly memoryBytesFree: number
  readonly genericFree: readonly GenericResource[]
}

/**
 * Caches the usage of each node until its tasks change. With thousands of tasks, most of the
 * scheduling time would otherwise be spent recounting unchanged nodes.
 */
const known = new WeakMap<Node, { readonly turn: readonly unknown[]; readonly usage: NodeUsage }>()

const noCounts: ReadonlyMap<ServiceId, number> = new Map()

/** Returns the node's resource usage and task counts in the given cluster state. */
export function usageOf(view: View, node: Node): NodeUsage {
  const turn = view.turnOfNode(node.id)
  const last = known.get(node)
  if (last?.turn.length === turn.length && last.turn.every((each, at) => each === turn[at])) {
    return last.usage
  }
  const usage = withTasks(node, view.tasksOfNode(node.id).filter(isPresent))
  known.set(node, { turn, usage })
  return usage
}

/** Returns the node's resource usage after a task is added. */
export function withTask(usage: NodeUsage, task: Task): NodeUsage {
  const { nanoCpus = 0, memoryBytes = 0 } = task.spec.resources?.reservations ?? {}
  return {
    node: usage.node,
    tasks: [...usage.tasks, task],
    counts: usage.counts,
    placed: new Map(usage.placed).set(task.serviceId, tasksOf(usage, task.serviceId) + 1),
    takenPorts: [...usage.takenPorts, ...hostPorts(task)],
    nanoCpusFree: usage.nanoCpusFree - nanoCpus,
    memoryBytesFree: usage.memoryBytesFree - memoryBytes,
    genericFree: subtractResources(usage.genericFree, task.genericResources ?? []),
  }
}

/**
 * Returns the node's resource usage, adjusted for a task that replaces an older task in the same
 * slot. The older task's ports and resources count as free, because the older task stops first.
 */
export function forTask(usage: NodeUsage, task: Task): NodeUsage {
  const isBefore = (other: Task): boolean =>
    other.serviceId === task.serviceId && slotKey(other) === slotKey(task)
  return task.desiredState === 'ready' ? without(usage, isBefore) : usage
}

/**
 * Returns the resource usage that the node will have after some of its tasks have exited. `isGone`
 * selects those tasks.
 */
export function without(usage: NodeUsage, isGone: (task: Task) => boolean): NodeUsage {
  if (!usage.tasks.some(isGone)) return usage
  return withTasks(
    usage.node,
    usage.tasks.filter((task) => !isGone(task)),
  )
}

/** Returns the number of tasks of a service on the node. */
export function tasksOf(usage: NodeUsage, service: ServiceId): number {
  return usage.placed.get(service) ?? usage.counts.get(service) ?? 0
}

function hostPorts(task: Task): readonly PortConfig[] {
  return task.ports.filter(isHostMode)
}

function isPresent(task: Task): boolean {
  return task.status.state !== 'pending' && !isEnded(task.status.state) && isWanted(task)
}

function withTasks(node: Node, tasks: readonly Task[]): NodeUsage {
  const has = node.description?.resources
  let { nanoCpus: nanoCpusFree = 0, memoryBytes: memoryBytesFree = 0 } = has ?? {}
  const takenPorts: PortConfig[] = []
  for (const task of tasks) {
    const reserved = task.spec.resources?.reservations
    nanoCpusFree -= reserved?.nanoCpus ?? 0
    memoryBytesFree -= reserved?.memoryBytes ?? 0
    if (task.ports.length > 0) takenPorts.push(...hostPorts(task))
  }
  const generic = has?.generic ?? []
  const claimed = generic.length === 0 ? [] : tasks.flatMap((task) => task.genericResources ?? [])
  const counts = new Map<ServiceId, number>()
  for (const { serviceId } of tasks) counts.set(serviceId, (counts.get(serviceId) ?? 0) + 1)
  return {
    node,
    tasks,
    counts,
    placed: noCounts,
    takenPorts,
    nanoCpusFree,
    memoryBytesFree,
    genericFree: generic.length === 0 ? generic : subtractResources(generic, claimed),
  }
}
