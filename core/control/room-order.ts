// Decides whether a service must start ahead of its dependency, because the dependency's new task fits only once
// that service has lowered its reservation or given up a host port. Otherwise, both would wait for ever.
// yield-room.ts handles a service that cannot start with the old version of its dependency.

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
  currentSlotOn,
  fitsDespite,
  isRefused,
  obstacleFinder,
  roomCheckMs,
  slotOf,
} from './version/obstacle.ts'

const needsRoomOnce = oncePerPass<boolean>()

/** Reports whether the dependency needs the room of the client, or of a service that waits for the client. */
export function needsRoomOf(
  pass: ControlPass,
  dependencyName: string,
  client: Service['spec'],
  node: Node | undefined,
): boolean {
  const { draft } = pass
  const service = draft.named('service', dependencyName)
  if (service === undefined) return false
  const obstacleOf = obstacleFinder(draft)
  const isBehindClient = (each: Service): boolean =>
    each.spec.name === client.name || waitsFor(draft, each, client.name)
  const needsRoom = (slot: TaskSlot | undefined): boolean => {
    const task = slot?.active.at(-1)
    if (slot === undefined || task === undefined || !isRefused(task)) return false
    const obstacle = obstacleOf(task, slot)
    const awaited = obstacle?.type === 'room' ? obstacle.awaited.map((each) => each.service) : []
    if (!awaited.some(isBehindClient)) return false
    // The update of a third service may fail to free its room.
    pass.wake(draft.nowMs + roomCheckMs)
    // A client of another dependency is not released for this one, so any client must then go first.
    return indispensable(draft, task, awaited).some(
      (each) => isBehindClient(each) || !waitsFor(draft, each, dependencyName),
    )
  }
  if (isOnEachNode(client.labels))
    return (
      node !== undefined &&
      draft.tasksOfNode(node.id).some(isRefused) &&
      needsRoom(currentSlotOn(draft, service, node.id))
    )
  // The dependency may create its next task later in this pass, which would not start another one.
  if (isUnderWay(service.updateStatus)) pass.wake(draft.nowMs + roomCheckMs)
  // On a site, the two updates may take the nodes in different orders, so any slot counts.
  return needsRoomOnce(pass, `${client.name} ${service.id}`, () =>
    slotsOf(draft.tasksOfService(service.id)).some(needsRoom),
  )
}

/** A refused task needs the room that the slot `key` has on the node. */
interface Need {
  readonly task: Task
  readonly key: string
  readonly nodeId: NodeId
}

/** Returns one slot of the client for each task of its dependencies that needs the client's room. */
export function roomNeededFrom(view: View, client: Service): readonly Need[] {
  const obstacleOf = obstacleFinder(view)
  return view.pendingTasks().flatMap((task) => {
    const isCandidate = isRefused(task) && waitsFor(view, client, task.serviceName)
    const own = isCandidate ? slotOf(view, task) : undefined
    const obstacle = own && obstacleOf(task, own)
    const awaited = obstacle?.type === 'room' ? obstacle.awaited : []
    // The room of one replica may be enough.
    const slot = awaited.find(({ service }) => service.id === client.id)?.slot
    const nodeId = slot?.active[0]?.nodeId
    if (slot === undefined || nodeId === undefined) return []
    const services = awaited.map(({ service }) => service)
    const isNeeded = indispensable(view, task, services).some(({ id }) => id === client.id)
    return isNeeded ? { task, key: slot.key, nodeId } : []
  })
}

/**
 * Returns as few as possible of the awaited services that wait for a pending one, and whose room the task
 * needs. It prefers the clients of the task's own service. All clients get the same answer.
 */
function indispensable(view: View, task: Task, awaited: readonly Service[]): readonly Service[] {
  const pending = view.waitingServices('pending').flatMap((id) => view.get('service', id) ?? [])
  const names = [task.serviceName, ...pending.map(({ spec }) => spec.name)]
  const rankOf = (each: Service): number => Number(waitsFor(view, each, task.serviceName))
  const waiting = [...new Set(awaited)]
    .filter((each) => names.some((name) => waitsFor(view, each, name)))
    .sort((a, b) => rankOf(a) - rankOf(b) || (a.spec.name < b.spec.name ? -1 : 1))
  const kept = new Set<Service['id']>()
  for (const each of waiting)
    if (fitsDespite(view, task, ({ id }) => id === each.id || kept.has(id))) kept.add(each.id)
  return waiting.filter(({ id }) => !kept.has(id))
}

/** Reports whether the service depends on the named one, directly or through others. */
function waitsFor(view: View, { spec }: Service, name: string): boolean {
  return findCycle(view, name, knownDependencies(spec.labels)) !== undefined
}
