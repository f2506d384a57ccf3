// Decides whether a service must start ahead of its dependency, because the dependency's new task fits only once
// that service has lowered its reservation or given up a host port. Otherwise, both would wait for ever.
// yield-room.ts handles a dependency whose old version is failing.

import type { NodeId } from '../base/id.ts'
import { knownDependencies } from '../object/dependency.ts'
import type { Node } from '../object/node.ts'
import { isOnEachNode } from '../object/node-scope.ts'
import type { Service } from '../object/service.ts'
import type { Task } from '../object/task.ts'
import type { View } from '../store/view.ts'
import { type ControlPass, oncePerPass } from './controller.ts'
import { findCycle } from './dependency-cycle.ts'
import { slotsOf, type TaskSlot } from './slots.ts'
import { isUnderWay } from './update-settings.ts'
import {
  type AwaitedSlot,
  currentSlotOn,
  fitsDespite,
  isRefused,
  type Obstacle,
  roomCheckMs,
  slotOf,
} from './version/obstacle.ts'
import { obstaclesAt } from './version/slot-state.ts'

type Room = Extract<Obstacle, { readonly type: 'room' }>

const holderOnce = oncePerPass<string | undefined>()

/** A refused task needs the room that a slot of another service has on the node. */
export interface Need {
  readonly task: Task
  readonly slot: TaskSlot
  /** One slot of each service whose room the task needs, including `slot`. */
  readonly holders: readonly AwaitedSlot[]
  readonly nodeId: NodeId
}

/** Returns the name of the service whose room the dependency needs, if that is the client or waits for the client. */
export function roomHolderOf(
  pass: ControlPass,
  dependencyName: string,
  client: Service['spec'],
  node: Node | undefined,
): string | undefined {
  const { draft } = pass
  const service = draft.named('service', dependencyName)
  if (service === undefined) return undefined
  const obstacleOf = obstaclesAt(draft, draft.nowMs)
  const isBehindClient = ({ service: each }: AwaitedSlot): boolean =>
    each.spec.name === client.name || waitsFor(draft, each, client.name)
  const holderFor = (slot: TaskSlot | undefined): string | undefined => {
    const task = slot?.active.at(-1)
    if (slot === undefined || task === undefined || !isRefused(task)) return undefined
    const room = obstacleOf(task, slot)
    if (room?.type !== 'room' || !room.awaited.some(isBehindClient)) return undefined
    // The update of a third service may fail to free its room.
    pass.wake(draft.nowMs + roomCheckMs)
    // A client of another dependency is not released for this one, so any client must then go first.
    return indispensable(draft, task, room).find(
      (each) => isBehindClient(each) || !waitsFor(draft, each.service, dependencyName),
    )?.service.spec.name
  }
  if (isOnEachNode(client.labels))
    return node !== undefined && draft.tasksOfNode(node.id).some(isRefused)
      ? holderFor(currentSlotOn(draft, service, node.id))
      : undefined
  // The dependency may create its next task later in this pass, which would not start another one.
  if (isUnderWay(service.updateStatus)) pass.wake(draft.nowMs + roomCheckMs)
  // On a site, the two updates may take the nodes in different orders, so any slot counts.
  return holderOnce(pass, `${client.name} ${service.id}`, () =>
    slotsOf(draft.tasksOfService(service.id)).values().map(holderFor).find(Boolean),
  )
}

/** Returns the refused tasks of other services that wait for room which this service has. */
export function waitingForRoomOf(
  { draft }: ControlPass,
  { id }: Service,
): readonly { readonly task: Task; readonly room: Room }[] {
  const obstacleOf = obstaclesAt(draft, draft.nowMs)
  return draft.pendingTasks().flatMap((task) => {
    const own = isRefused(task) && task.serviceId !== id ? slotOf(draft, task) : undefined
    const room = own && obstacleOf(task, own)
    const isAwaited = room?.type === 'room' && room.awaited.some(({ service }) => service.id === id)
    return isAwaited ? { task, room } : []
  })
}

/** Returns one slot of the client for each task of its dependencies that needs the client's room. */
export function roomNeededFrom(pass: ControlPass, client: Service): readonly Need[] {
  const { draft } = pass
  const isOwn = ({ service }: AwaitedSlot): boolean => service.id === client.id
  return waitingForRoomOf(pass, client).flatMap(({ task, room }) => {
    if (!waitsFor(draft, client, task.serviceName)) return []
    // The room of one replica may be enough.
    const holders = indispensable(draft, task, room).filter(
      ({ service }, at, all) => all.findIndex((each) => each.service === service) === at,
    )
    const slot = holders.find(isOwn)?.slot
    return slot && room.node ? { task, slot, holders, nodeId: room.node.id } : []
  })
}

/**
 * Returns the awaited slots of as few services as possible that wait for a pending one, and whose room the
 * task needs. It prefers the clients of the task's own service. All clients get the same answer.
 */
function indispensable(view: View, task: Task, { awaited, node }: Room): readonly AwaitedSlot[] {
  const pending = view.waitingServices('pending').flatMap((id) => view.get('service', id) ?? [])
  const names = [task.serviceName, ...pending.map(({ spec }) => spec.name)]
  const rankOf = (each: Service): number => Number(waitsFor(view, each, task.serviceName))
  const waiting = [...new Set(awaited.map(({ service }) => service))]
    .filter((each) => names.some((name) => waitsFor(view, each, name)))
    .sort((a, b) => rankOf(a) - rankOf(b) || (a.spec.name < b.spec.name ? -1 : 1))
  const kept = new Set<Service['id']>()
  for (const each of waiting)
    if (node && fitsDespite(view, task, node, ({ id }) => id === each.id || kept.has(id)))
      kept.add(each.id)
  return awaited.filter(({ service }) => waiting.includes(service) && !kept.has(service.id))
}

/** Reports whether the service depends on the named one, directly or through others. */
export function waitsFor(view: View, { spec }: Service, name: string): boolean {
  return findCycle(view, name, knownDependencies(spec.labels)) !== undefined
}
