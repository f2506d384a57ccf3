// Node usage: what a node has left for a task that is to be placed, and how crowded it is.

import type { ServiceId } from '../base/id.ts'
import type { GenericResource, Node } from '../object/node.ts'
import type { PortConfig } from '../object/service.ts'
import { isEnded, isWanted, slotKey, type Task } from '../object/task.ts'
import type { View } from '../store/view.ts'
import { leftOf } from './generic-resources.ts'

export interface NodeUsage {
  readonly node: Node
  /** Tasks that live on the node or are on their way to it. */
  readonly tasks: readonly Task[]
  /** How many of them a service has: as they were counted, and for services that `withTask` has added to since. */
  readonly counts: ReadonlyMap<ServiceId, number>
  readonly placed: ReadonlyMap<ServiceId, number>
  /** Host-mode ports that they take. */
  readonly takenPorts: readonly PortConfig[]
  readonly nanoCpusFree: number
  readonly memoryBytesFree: number
  readonly genericFree: readonly GenericResource[]
}

/**
 * What was found out of a node last, for as long as its tasks are the same: with thousands of tasks
 * most of the work would be to count again those of nodes on which nothing has changed.
 */
const known = new WeakMap<Node, { readonly turn: readonly unknown[]; readonly usage: NodeUsage }>()

const noCounts: ReadonlyMap<ServiceId, number> = new Map()

/** Usage of a node as the view has it. */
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

/** The same node with one task more. */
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
    genericFree: leftOf(usage.genericFree, task.genericResources ?? []),
  }
}

/**
 * The same node as a task sees it that will follow another in its slot: that one's ports and
 * resources count as free, since it ends before this one starts.
 */
export function forTask(usage: NodeUsage, task: Task): NodeUsage {
  const isBefore = (other: Task): boolean =>
    other.serviceId === task.serviceId && slotKey(other) === slotKey(task)
  return task.desiredState === 'ready' ? without(usage, isBefore) : usage
}

/** The same node when these tasks have ended. */
export function without(usage: NodeUsage, isGone: (task: Task) => boolean): NodeUsage {
  if (!usage.tasks.some(isGone)) return usage
  return withTasks(
    usage.node,
    usage.tasks.filter((task) => !isGone(task)),
  )
}

/** How many of its tasks are of this service. */
export function tasksOf(usage: NodeUsage, service: ServiceId): number {
  return usage.placed.get(service) ?? usage.counts.get(service) ?? 0
}

function hostPorts(task: Task): readonly PortConfig[] {
  return task.ports.filter((port) => port.publishMode === 'host')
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
    genericFree: generic.length === 0 ? generic : leftOf(generic, claimed),
  }
}
