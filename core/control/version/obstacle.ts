// Finds the circumstance that keeps a slot's new task from starting. A circumstance says nothing about the
// task's version. The scheduler's own filters decide whether a node could take the task.

import type { NodeId, ServiceId } from '../../base/id.ts'
import { memoized } from '../../base/maps.ts'
import { minuteMs } from '../../base/time.ts'
import { supports } from '../../object/agent-capability.ts'
import { blockingDependencies } from '../../object/dependency.ts'
import type { Labels } from '../../object/meta.ts'
import { isAvailable, type Node } from '../../object/node.ts'
import { nodeEnvLabel } from '../../object/node-env.ts'
import { isOnEachNode } from '../../object/node-scope.ts'
import { nodeSecretLabel } from '../../object/node-secrets.ts'
import { isGlobal, type Service } from '../../object/service.ts'
import { isWaitingVersion, mayRun, slotKey, type Task } from '../../object/task.ts'
import { parseTaskWait } from '../../object/task-wait.ts'
import { siteObstacles } from '../../schedule/node-labels.ts'
import { forTask, type NodeUsage, usageOf, withTasks } from '../../schedule/node-usage.ts'
import { isEligible } from '../../schedule/ranking.ts'
import { isSamePorts } from '../../spec/same-task.ts'
import type { View } from '../../store/view.ts'
import { isPlaced, slotsOf, type TaskSlot, tasksOn } from '../slots.ts'
import { hostPorts, isDirty } from '../task-change.ts'
import { isHalted } from '../update-settings.ts'
import { offeredOn, serviceOn } from './node-version.ts'

/** One slot of another service. */
export interface AwaitedSlot {
  readonly service: Service
  readonly slot: TaskSlot
}

export type Obstacle =
  /** No node can take the task, for example for lack of memory or because of its platform. */
  | { readonly type: 'unfit' }
  /** The node lacks something that an operator can add, such as a label or disk space. */
  | { readonly type: 'unprepared' }
  /** Only a node that is down or paused could take the replica. */
  | { readonly type: 'absence' }
  | { readonly type: 'download' }
  /** The task fits once its predecessor has stopped, or the `awaited` slots on `node` have been updated. */
  | {
      readonly type: 'room'
      readonly awaited: readonly AwaitedSlot[]
      readonly untilMs: number
      readonly node?: Node
    }
  /** `awaited` has the dependencies on the task's own node. */
  | { readonly type: 'dependency'; readonly awaited: readonly AwaitedSlot[] }

/** How often an update looks at a slot that waits for another service's room. */
export const roomCheckMs = 5_000
/** The longest wait for room that no other service's update is about to free. */
const ownRoomMsMax = 5 * minuteMs

/**
 * Returns a function that finds the obstacle of a slot's active task, or undefined if the task is about to
 * start or has started. Use it only while the view does not change. A replica prefers to wait for the room
 * of a node on which no slot is stuck.
 */
export function obstacleFinder(
  view: View,
  isStuck?: (awaited: AwaitedSlot) => boolean,
): (task: Task, slot: TaskSlot) => Obstacle | undefined {
  // Thousands of replicas may lack a node for the same reason, and each search examines all nodes.
  const known = new Map<string, Obstacle>()
  return (task, { number, active }) => {
    if (!isRefused(task)) return obstacleOnNode(view, task)
    if (number === 0 || active.length > 1) return placementObstacle(view, task, isStuck)
    const key = `${task.serviceId} ${task.specVersion} ${task.status.error}`
    const obstacle = known.get(key) ?? placementObstacle(view, task, isStuck)
    known.set(key, obstacle)
    return obstacle
  }
}

function obstacleOnNode(view: View, task: Task): Obstacle | undefined {
  const { state, error } = task.status
  if (state === 'preparing' && parseTaskWait(error) === undefined) return { type: 'download' }
  if (isWaitingVersion(task)) return { type: 'dependency', awaited: localDependencies(view, task) }
  const wait = state === 'running' || task.hold !== undefined ? undefined : parseTaskWait(error)
  // A node orders its own starts by their dependencies, and that wait has a limit.
  if (wait === undefined || wait.type === 'local' || wait.type === 'dependency') return undefined
  return wait.type === 'stop'
    ? { type: 'room', awaited: [], untilMs: Infinity }
    : { type: 'unprepared' }
}

/** Reports whether the scheduler has found no node for the task. */
export function isRefused({ status, startAtMs }: Task): boolean {
  return status.state === 'pending' && status.error !== undefined && startAtMs === undefined
}

/** Reports whether the node lacks a label or its secret for a service, or its agent is too old for fleets. */
export function isUnprepared(view: View, node: Node, serviceLabels: Labels): boolean {
  if (isOnEachNode(serviceLabels) && !supports(node, 'local-traffic')) return true
  if (serviceLabels[nodeEnvLabel] && !supports(node, 'node-env')) return true
  return siteObstacles(view, serviceLabels, node).length > 0
}

function placementObstacle(
  view: View,
  task: Task,
  isStuck: ((awaited: AwaitedSlot) => boolean) | undefined,
): Obstacle {
  const own = view.get('node', task.nodeId ?? '')
  if (own !== undefined && isUnprepared(view, own, task.serviceLabels))
    return { type: 'unprepared' }
  const successor = { ...task, desiredState: 'ready' } as const
  const {
    [nodeEnvLabel]: _variables,
    [nodeSecretLabel]: _files,
    ...serviceLabels
  } = task.serviceLabels
  const wanted = { ...task, serviceLabels }
  let obstacle: Obstacle = { type: 'unfit' }
  let stuck: Obstacle | undefined
  for (const node of own === undefined ? view.all('node') : [own]) {
    // Most nodes are unfit even when they are empty, and their many tasks need not be examined.
    if (!wouldTake(view, withTasks(node, []), wanted)) continue
    const { usage, leaving } = usageAfterUpdates(view, node, task.serviceId)
    if (!wouldTake(view, forTask(usage, successor), wanted)) continue
    if (isUnprepared(view, node, task.serviceLabels)) {
      if (obstacle.type === 'unfit') obstacle = { type: 'unprepared' }
      continue
    }
    if (!isAvailable(node)) {
      obstacle = { type: 'absence' }
      continue
    }
    const others = wouldTake(view, forTask(usageOf(view, node), successor), task) ? [] : leaving
    const awaited = others.flatMap((each) => awaitedSlotOf(view, each))
    const sinceMs = Math.max(task.createdAtMs, node.updatedAtMs)
    const untilMs = awaited.length === 0 ? sinceMs + ownRoomMsMax : Infinity
    const room = { type: 'room', awaited, untilMs, node } as const
    if (own !== undefined || !awaited.some((each) => isStuck?.(each))) return room
    stuck ??= room
  }
  return stuck ?? obstacle
}

/** Reports whether a refused task will find room on the node even if the waiting services keep theirs. */
export function fitsDespite(
  view: View,
  task: Task,
  node: Node,
  isWaiting: (service: Service) => boolean,
): boolean {
  const { usage } = usageAfterUpdates(view, node, task.serviceId, isWaiting)
  return wouldTake(view, forTask(usage, { ...task, desiredState: 'ready' }), task)
}

/** Reports whether a node with this usage would accept the task if it were up and not paused. */
export function wouldTake(view: View, usage: NodeUsage, task: Task): boolean {
  const { node } = usage
  // A drain is meant to last, as on the managers of many clusters.
  if (node.spec.availability === 'drain') return false
  const spec = { ...node.spec, availability: 'active' } as const
  return isEligible(view, { ...usage, node: { ...node, spec, status: { state: 'ready' } } }, task)
}

/**
 * Returns what a node will use once the updates under way have replaced its tasks, and those tasks. The
 * outdated tasks of the asking service stay, because their turn may come only after that of its new task. So do
 * those of the services for which `isWaiting` is true.
 */
export function usageAfterUpdates(
  view: View,
  node: Node,
  serviceId?: ServiceId,
  isWaiting?: (service: Service) => boolean,
): { readonly usage: NodeUsage; readonly leaving: readonly Task[] } {
  const usage = usageOf(view, node)
  const leaving: Task[] = []
  const kept = usage.tasks.flatMap((task) => {
    const stored = view.get('service', task.serviceId)
    const service = stored && serviceOn(view, stored, node.id)
    if (service === undefined || !isDirty(service, task)) return task
    const successor = slotOf(view, task)?.active.findLast(
      (each) => isPlaced(each) && !isDirty(service, each),
    )
    const isOwn = service.id === serviceId
    if (isOwn ? !successor : isHalted(service.updateStatus) || isWaiting?.(service)) return task
    // Two tasks of a slot that run side by side free room even if they have the same size.
    const isDoubled =
      successor && mayRun(successor) && task.spec.resources?.reservations !== undefined
    if (isOwn || isDoubled || isShrinking(task, service)) leaving.push(task)
    return successor ? [] : { ...task, spec: service.spec.task, ports: service.endpoint.ports }
  })
  return { usage: withTasks(node, kept), leaving }
}

/** Reports whether the task may have something that its successor does not need. */
export function isShrinking({ spec, ports }: Task, service: Service): boolean {
  const [had, needs] = [spec, service.spec.task].map(({ resources }) => resources?.reservations)
  return (
    (had?.nanoCpus ?? 0) > (needs?.nanoCpus ?? 0) ||
    (had?.memoryBytes ?? 0) > (needs?.memoryBytes ?? 0) ||
    !isSamePorts(hostPorts(ports), hostPorts(service.endpoint.ports))
  )
}

export function slotOf(view: View, task: Task): TaskSlot | undefined {
  return slotsByKey(view.tasksOfService(task.serviceId)).get(slotKey(task))
}

const slotsByKey = memoized(
  (tasks: readonly Task[]): ReadonlyMap<string, TaskSlot> =>
    new Map(slotsOf(tasks).map((slot) => [slot.key, slot])),
)

function awaitedSlotOf(view: View, task: Task): readonly AwaitedSlot[] {
  const [service, slot] = [view.get('service', task.serviceId), slotOf(view, task)]
  return service && slot ? [{ service, slot }] : []
}

function localDependencies(
  view: View,
  { slot, nodeId, serviceLabels }: Task,
): readonly AwaitedSlot[] {
  if (slot > 0 || nodeId === undefined) return []
  return blockingDependencies(serviceLabels).flatMap(({ service: name }) => {
    const service = view.named('service', name)
    const slot =
      service && isGlobal(service.spec.mode) ? currentSlotOn(view, service, nodeId) : undefined
    return service && slot ? { service, slot } : []
  })
}

/** Returns a node's slot of a global service, or of the run of a job that the node is offered. */
export function currentSlotOn(view: View, service: Service, nodeId: NodeId): TaskSlot | undefined {
  const { job } = offeredOn(view, service, nodeId)
  return slotsOf(tasksByRun(tasksOn(view, service, nodeId)).get(job?.iteration) ?? [])[0]
}

const tasksByRun = memoized((tasks: readonly Task[]) =>
  Map.groupBy(tasks, ({ jobIteration }) => jobIteration),
)
