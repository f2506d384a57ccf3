// Finds out which slots use which volumes on which node. The answer comes from the services and the
// volumes' locations, so it includes services that have no tasks at the moment.

import { defined } from '../../base/defined.ts'
import type { NodeId } from '../../base/id.ts'
import { lookUp } from '../../base/look-up.ts'
import { memoized } from '../../base/maps.ts'
import { networkOwnerOf } from '../../object/host-access.ts'
import type { Node } from '../../object/node.ts'
import { isOneOff } from '../../object/one-off.ts'
import { isGlobal, type Service } from '../../object/service.ts'
import { compareInSlot, isEnded, isUp, isWanted, slotKey, type Task } from '../../object/task.ts'
import {
  claimsOf,
  isGlobalSlot,
  serviceOfSlot,
  staysWithData,
  type Volume,
  type VolumePlace,
} from '../../object/volume/volume.ts'
import type { VolumeGroup } from '../../object/volume/volume-group.ts'
import { trialTask } from '../../schedule/placement-check.ts'
import { slotOf, volumesOn } from '../../schedule/volumes.ts'
import type { View } from '../../store/view.ts'
import { placeOn } from '../../store/volume-groups.ts'

export interface VolumeUse {
  readonly nodeId: NodeId
  /** A task like the one that the service would create for the slot now. */
  readonly task: Task
  /** The slot's volumes and pinned directories that exist on the node. */
  readonly names: readonly string[]
  readonly isWriter: boolean
}

const replicaSlotsOf = memoized(({ places }: Volume): readonly string[] =>
  places.flatMap(({ slots }) => slots).filter((slot) => !isGlobalSlot(slot)),
)
const usesByNode = memoized((uses: readonly VolumeUse[]) =>
  Map.groupBy(uses, ({ nodeId }) => nodeId),
)

/** Returns the uses of all volumes, sorted by service name and slot. `nodeIds` limits those of global services. */
export function volumeUses(view: View, nodeIds?: readonly NodeId[]): readonly VolumeUse[] {
  const services = view
    .all('service')
    // A one-off job is bound to its node, but must not keep the data from moving.
    .filter(({ spec }) => !isOneOff(spec.labels))
    .filter(({ spec }) => staysWithData({ spec: spec.task, serviceLabels: spec.labels }))
    .sort((a, b) => (a.spec.name < b.spec.name ? -1 : 1))
  // The slots of a global service name their nodes, and a fleet may have thousands of volumes.
  const hasReplicas = services.some(({ spec }) => !isGlobal(spec.mode))
  const recorded = Map.groupBy(
    hasReplicas ? view.all('volume').flatMap(replicaSlotsOf) : [],
    serviceOfSlot,
  )
  let firstNode: Node | undefined
  const anyNode = (): Node | undefined => (firstNode ??= view.all('node')[0])
  return services.flatMap((service) => {
    const selected =
      nodeIds !== undefined && isGlobal(service.spec.mode)
        ? nodeIds
            .flatMap((id) => view.tasksOfNode(id))
            .filter(({ serviceId }) => serviceId === service.id)
        : view.tasksOfService(service.id)
    const tasks = selected.toSorted(compareInSlot)
    const slots = Map.groupBy(tasks, slotKey)
    return trialsOf(service, tasks, recorded.get(service.spec.name) ?? []).flatMap(
      (task) => useOf(view, task, { tasks: slots.get(slotKey(task)) ?? [], anyNode }) ?? [],
    )
  })
}

/**
 * Returns the groups that a change on the nodes can affect, and the uses on their primaries. The result omits
 * only the groups that merely back up the global services of other nodes. Without nodes, it omits nothing.
 */
export function groupsAround(
  view: View,
  changedIds: Iterable<NodeId> | undefined,
): { readonly uses: readonly VolumeUse[]; readonly groups: () => readonly VolumeGroup[] } {
  if (changedIds === undefined)
    return { uses: volumeUses(view), groups: () => view.all('volume-group') }
  const primaryIds = view.spreadGroups().map(({ primaryId }) => primaryId)
  const replicaIds = volumeUses(view, []).map(({ nodeId }) => nodeId)
  const ids = [...new Set([...changedIds, ...primaryIds, ...replicaIds])]
  return { uses: volumeUses(view, ids), groups: () => ids.flatMap((id) => view.groupsOfNode(id)) }
}

/** Returns a task for each slot that has or had tasks. */
function trialsOf(
  service: Service,
  tasks: readonly Task[],
  recorded: readonly string[],
): readonly Task[] {
  const { registryAuth, imageIds, spec } = service
  const first = {
    ...trialTask(spec, service),
    ...defined({ registryAuth, imageId: lookUp(imageIds, spec.task.container.image) }),
  }
  if (first.slot === 0) {
    return [...new Set(tasks.flatMap(({ nodeId }) => nodeId ?? []))].map((nodeId) => ({
      ...first,
      nodeId,
    }))
  }
  const numbers = recorded.map((slot) => Number(slot.slice(spec.name.length + 1)))
  return [...new Set([1, ...numbers, ...tasks.map(({ slot }) => slot)])]
    .filter((slot) => slot > 0)
    .sort((a, b) => a - b)
    .map((slot) => ({ ...first, slot }))
}

function useOf(
  view: View,
  task: Task,
  { tasks, anyNode }: { readonly tasks: readonly Task[]; readonly anyNode: () => Node | undefined },
): VolumeUse | undefined {
  const lastId = tasks.findLast(({ nodeId }) => nodeId !== undefined)?.nodeId
  const node = view.get('node', lastId ?? '') ?? anyNode()
  if (node === undefined) return undefined
  const mounted = volumesOn(node, task)
  const places = task.slot === 0 ? [] : mounted.flatMap(({ name }) => usedPlaces(view, name))
  const nodeIds = new Set(places.map(({ nodeId }) => nodeId))
  // Only the slots that write to a volume are recorded with its location.
  const nodeId =
    task.nodeId ??
    places.find(({ slots }) => slots.includes(slotOf(task)))?.nodeId ??
    (nodeIds.size === 1 ? places[0]?.nodeId : lastId)
  if (nodeId === undefined) return undefined
  // During an update, the running task may have volumes that the new spec no longer mounts.
  const live = tasks.filter((each) => each.nodeId === nodeId && !isEnded(each.status.state))
  const volumes = [...mounted, ...live.flatMap(claimsOf)].filter(({ name }) =>
    isUsedOn(view, nodeId, name),
  )
  if (volumes.length === 0) return undefined
  const names = [...new Set(volumes.map(({ name }) => name))]
  return { nodeId, task, names, isWriter: volumes.some(({ isReadOnly }) => isReadOnly !== true) }
}

/** Returns the locations at which a task has used the volume. */
export function usedPlaces(view: Pick<View, 'get'>, name: string): readonly VolumePlace[] {
  const { places = [] } = view.get('volume', name) ?? {}
  return places.filter(({ isMade, isUnclaimed }) => isMade === true && isUnclaimed !== true)
}

/** Reports whether the services that wrote to the volume now run without it, as after a rename. */
export function isOutOfUse(view: View, nodeId: NodeId, name: string): boolean {
  const { slots = [] } = usedPlaces(view, name).find((each) => each.nodeId === nodeId) ?? {}
  const tasks = view.all('task').filter(isWanted)
  if (tasks.some((task) => claimsOf(task).some((each) => each.name === name))) return false
  const running = new Set(tasks.filter(isUp).map(slotOf))
  return slots.length > 0 && slots.every((slot) => running.has(slot))
}

export function isUsedOn(view: View, nodeId: NodeId, name: string): boolean {
  const place = placeOn(view, nodeId, name)
  return place?.isMade === true && place.isUnclaimed !== true
}

type Members = Pick<VolumeGroup, 'primaryId' | 'names'>

export function usesOfGroup(uses: readonly VolumeUse[], group: Members): readonly VolumeUse[] {
  return (usesByNode(uses).get(group.primaryId) ?? []).filter(({ names }) =>
    names.some((name) => group.names.includes(name)),
  )
}

/**
 * Returns the sorted names of the group's volumes and of all volumes that must stay with them. A
 * task's volumes stay together, and so do the volumes of tasks that share a network.
 */
export function linkedNames(uses: readonly VolumeUse[], group: Members): readonly string[] {
  const linked = usesOfGroup(uses, group)
  const isGuestOf = (guest: VolumeUse, owner: VolumeUse): boolean =>
    networkOwnerOf(guest.task.serviceLabels) === owner.task.serviceName
  const partners = (usesByNode(uses).get(group.primaryId) ?? []).filter((use) =>
    linked.some((each) => isGuestOf(use, each) || isGuestOf(each, use)),
  )
  const names = new Set([...group.names, ...[...linked, ...partners].flatMap((use) => use.names)])
  return names.size === group.names.length
    ? group.names.toSorted()
    : linkedNames(uses, { ...group, names: [...names] })
}

/** Returns the tasks that were given any of the group's volumes on the primary. */
export function tasksOfGroup(view: View, { primaryId, names }: Members): readonly Task[] {
  return view
    .tasksOfNode(primaryId)
    .filter((task) => claimsOf(task).some(({ name }) => names.includes(name)))
}
