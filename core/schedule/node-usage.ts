// Computes the free resources and the task counts of a node, for scheduling.

import type { ServiceId } from '../base/id.ts'
import type { GenericResource, Node } from '../object/node.ts'
import { isOnEachNode } from '../object/node-scope.ts'
import { isHostMode, type PortConfig } from '../object/service.ts'
import {
  compareInSlot,
  isEnded,
  isWanted,
  mayBeRunning,
  mayRun,
  slotKey,
  type Task,
} from '../object/task.ts'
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
  const usage = withTasks(node, tasksWithRoom(view.tasksOfNode(node.id)))
  known.set(node, { turn, usage })
  return usage
}

/** Returns the node's resource usage after a task is added. */
export function withTask(usage: NodeUsage, task: Task): NodeUsage {
  const isSuccessor =
    (task.desiredState === 'ready' || task.slot === 0) &&
    usage.tasks.some((other) => isSameSlot(other, task))
  if (isSuccessor) return withTasks(usage.node, [...usage.tasks, task])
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
  const isWaiting = task.desiredState === 'ready'
  // A successor that starts first keeps its room beside a restarted task of the old version.
  const isOut = (other: Task): boolean =>
    isSameSlot(other, task) &&
    (isWaiting
      ? !mayRun(other) || other.specVersion <= task.specVersion
      : isEnded(other.status.state))
  return isWaiting || task.slot === 0 ? without(usage, isOut) : usage
}

function isSameSlot(a: Task, b: Task): boolean {
  return a.serviceId === b.serviceId && slotKey(a) === slotKey(b)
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

/** A node of a fleet keeps the room of a larger old version, to which it may fall back, until the new one has passed its trial. */
function tasksWithRoom(tasks: readonly Task[]): readonly Task[] {
  const present = tasks.filter(isPresent)
  const isOnTrial = (task: Task): boolean =>
    task.hasPassedTrial === false &&
    !task.restarts?.hasProved &&
    // A task that has never started may be waiting for the very service that needs the room.
    (task.hold === undefined || task.restarts !== undefined) &&
    isWanted(task) &&
    isOnEachNode(task.serviceLabels)
  const kept = [...new Set(tasks.filter(isOnTrial).map(({ serviceId }) => serviceId))].flatMap(
    (id) => {
      const own = tasks.filter(({ serviceId }) => serviceId === id).sort(compareInSlot)
      const old = own.findLast((task) => task.hasPassedTrial)
      const isLarger = (kind: Reservation): boolean =>
        old !== undefined && reservedBy([old], kind) > reservedBy(own.filter(isPresent), kind)
      return old && (isLarger('nanoCpus') || isLarger('memoryBytes'))
        ? { ...old, desiredState: 'ready' as const }
        : []
    },
  )
  return [...present, ...kept]
}

type Reservation = 'nanoCpus' | 'memoryBytes'

/** A node that returns starts the orphaned tasks that it knows, unless the leader has stopped them. */
function isPresent(task: Task): boolean {
  return task.status.state !== 'pending' && mayBeRunning(task)
}

/** Returns the usage of a node that has these tasks. */
export function withTasks(node: Node, tasks: readonly Task[]): NodeUsage {
  const has = node.description?.resources
  const nanoCpusFree = (has?.nanoCpus ?? 0) - reservedBy(tasks, 'nanoCpus')
  const memoryBytesFree = (has?.memoryBytes ?? 0) - reservedBy(tasks, 'memoryBytes')
  const takenPorts = tasks.flatMap(hostPorts)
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

/** A task that waits starts only after the others of its slot have stopped, so the slot needs the larger amount. */
function reservedBy(tasks: readonly Task[], kind: Reservation): number {
  const amountOf = ({ spec }: Task): number => spec.resources?.reservations?.[kind] ?? 0
  const reserving = tasks.filter((task) => amountOf(task) > 0)
  const slots = Map.groupBy(reserving, (task) => `${task.serviceId} ${slotKey(task)}`)
  return [...slots.values()].reduce((total, slot) => {
    // A restarted old task may run beside a successor that starts first.
    const isBeside = (task: Task): boolean =>
      mayRun(task) ||
      (isPresent(task) &&
        slot.some((other) => mayRun(other) && other.specVersion > task.specVersion))
    const running = slot.filter(isBeside).reduce((sum, task) => sum + amountOf(task), 0)
    return total + Math.max(running, ...slot.map(amountOf))
  }, 0)
}
