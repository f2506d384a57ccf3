// Chooses the node of a task whose network other tasks join (shared-network.ts). These guests can run
// only on that node, so the node must also have their volumes and devices, and satisfy their
// constraints. If no node suits all guests, the owner runs on a node that suits most of them.

import { networkOwnerOf } from '../object/host-access.ts'
import type { Node } from '../object/node.ts'
import type { Service } from '../object/service.ts'
import type { Task } from '../object/task.ts'
import type { View } from '../store/view.ts'
import { filters, ownerFilter } from './filters.ts'
import { type NodeUsage, usageOf, without, withTask } from './node-usage.ts'
import { obstaclesOn } from './requirements.ts'
import { firstReplicaOf } from './shared-network.ts'

interface Group {
  readonly owner: Task
  readonly guests: readonly Task[]
}

export type GuestServices = ReadonlyMap<string | undefined, readonly Service[]>

/** Groups the services by the name of the service whose network they join. */
export function guestServicesOf(view: View): GuestServices {
  return Map.groupBy(view.all('service'), ({ spec }) => networkOwnerOf(spec.labels))
}

/** Returns the newest task of each service that would join the network of this task. */
export function guestsOf(view: View, owner: Task, known?: GuestServices): readonly Task[] {
  if (owner.slot === 0) return []
  const services = (known ?? guestServicesOf(view)).get(owner.serviceName) ?? []
  if (services.length === 0) return []
  if (firstReplicaOf(view.tasksOfService(owner.serviceId))[0]?.slot !== owner.slot) return []
  return services.flatMap(({ id }) => {
    const tasks = firstReplicaOf(view.tasksOfService(id))
    const [newest] = tasks.toSorted((a, b) => b.createdAtMs - a.createdAtMs)
    return newest === undefined || newest.slot === 0 ? [] : [newest]
  })
}

/** Returns the nodes that exclude the fewest guests. */
export function suitedToGuests(
  view: View,
  usages: readonly NodeUsage[],
  group: Group,
): readonly NodeUsage[] {
  if (group.guests.length === 0) return usages
  const counts = usages.map((usage) => countExcluded(view, usage, group))
  const fewest = Math.min(...counts)
  return usages.filter((_, at) => counts[at] === fewest)
}

/** Reports whether the owner could run on a node that is known to suit more guests than `node`. */
export function hasBetterNodeForGuests(view: View, node: Node, owner: Task): boolean {
  const group = { owner, guests: guestsOf(view, owner) }
  const excluded = countExcluded(view, usageOf(view, node), group)
  if (excluded === 0) return false
  return view.all('node').some((other) => {
    const usage = usageOf(view, other)
    return (
      !isUnansweredFor(other, [owner, ...group.guests]) &&
      filters.every((filter) => filter.passes(usage, owner, view)) &&
      countExcluded(view, usage, group) < excluded
    )
  })
}

/** Reports whether the node has yet to report on a path of one of the tasks. */
export function isUnansweredFor(node: Node, tasks: readonly Task[]): boolean {
  return tasks.some((task) => obstaclesOn(node, task).some(({ type }) => type === 'unanswered'))
}

/** Counts the guests that could not run on the node together with the owner. */
export function countExcluded(view: View, usage: NodeUsage, { owner, guests }: Group): number {
  // The group's present tasks are left out, so that the count does not depend on where they run.
  const isMember = ({ serviceId, slot }: Task): boolean =>
    [owner, ...guests].some((task) => task.serviceId === serviceId && task.slot === slot)
  let used = withTask(without(usage, isMember), owner)
  let count = 0
  for (const guest of guests) {
    const isFitting = filters.every(
      (each) => each === ownerFilter || each.passes(used, guest, view),
    )
    if (isFitting) used = withTask(used, guest)
    else count++
  }
  return count
}
