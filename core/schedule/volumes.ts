// Keeps a task on the node that stores its named volumes. For each volume, the first rule that
// applies is used:
//
//   1. Use the node on which the slot last wrote to the volume, if the constraints allow that node. A constraint
//      expresses the user's intent and can move the task, but a node failure cannot.
//   2. Use another node with a volume of that name, preferably one in use, so that tasks sharing it run together.
//   3. Use the node on which the user created the volume. If several nodes have such an unused volume, only the
//      user knows which one holds the data, so the task waits for a constraint, unless each of these nodes gets a
//      replica (core/control/volume/spread-replicas.ts).
//   4. If the volume exists but no location is allowed, the task waits. A new volume is created on any node.
//
// These rules do not apply to anonymous volumes, per-task volumes ({{.Task.ID}}), volumes of other
// drivers, or network and memory volumes. A global service has a separate volume on each node.
// A bind directory that the service has pinned counts as a volume whose name is the directory's path.

import { defined } from '../base/defined.ts'
import { CodedError } from '../base/error.ts'
import { asId, type NodeId, type TaskId, type VolumeId } from '../base/id.ts'
import { limits } from '../base/limits.ts'
import { indexBy } from '../base/maps.ts'
import { minuteMs, nsPerMs } from '../base/time.ts'
import type { Node } from '../object/node.ts'
import { isOneOff } from '../object/one-off.ts'
import type { Mount, TaskSpec } from '../object/service.ts'
import { compareInSlot, isEnded, slotKey, type Task } from '../object/task.ts'
import { timingOf } from '../object/traffic-profile.ts'
import {
  replicaPaths,
  replicaVolumeName,
  unadoptedVolumes,
} from '../object/volume/replica-volumes.ts'
import { cleanPath } from '../object/volume/task-storage.ts'
import {
  claimsOf,
  isDirectoryName,
  isNodeVolume,
  isPinned,
  isSameDisk,
  staysWithData,
  type TaskVolume,
  type Volume,
  type VolumePlace,
} from '../object/volume/volume.ts'
import type { VolumeGroup } from '../object/volume/volume-group.ts'
import { matchesNode, parseConstraints } from '../spec/constraint.ts'
import type { Draft } from '../store/draft.ts'
import { isInUse } from '../store/level.ts'
import type { View } from '../store/view.ts'
import { groupOn, holdsCopy } from '../store/volume-groups.ts'
import { expandMounts } from '../template/expand.ts'

type Claimed = Omit<TaskVolume, 'isNew'>

/** Caches the volumes of tasks whose volume names do not depend on the node. */
const found = new WeakMap<Task, readonly Claimed[]>()

/** Returns the local volumes and pinned directories that the task would use on the given node. */
export function volumesOn(node: Node, task: Task): readonly Claimed[] {
  if (!staysWithData(task)) return []
  const known = found.get(task)
  if (known !== undefined) return known
  const volumes = claimsOn(node, task)
  if (!hasTemplate(task.spec, 'Node')) found.set(task, volumes)
  return volumes
}

function claimsOn(node: Node, task: Task): readonly Claimed[] {
  const { hostname = '', platform = { architecture: '', os: '' } } = node.description ?? {}
  const mountsOf = (id: TaskId): readonly Mount[] =>
    expandMounts({ ...task, id, nodeId: node.id }, { hostname, platform })
  try {
    const mounts = mountsOf(task.id)
    const others = hasTemplate(task.spec, 'Task') ? mountsOf(asId<TaskId>('another')) : mounts
    return mounts.flatMap((mount, at) => {
      const { source = '', readOnly = false } = mount
      if (source !== others[at]?.source) return []
      const access = readOnly ? { isReadOnly: true } : {}
      const written = task.spec.container.mounts?.[at] ?? mount
      if (isPinned(written, task.serviceLabels)) return [{ name: cleanPath(source), ...access }]
      // Skip an invalid volume name, because the node will reject it anyway.
      if (source.length > limits.volumeNameCharactersMax || isDirectoryName(source)) return []
      return isNodeVolume(mount) ? [{ name: source, ...access }] : []
    })
  } catch (error) {
    // The error can be ignored here, because the node will reject the task with the same error.
    if (error instanceof CodedError) return []
    throw error
  }
}

/** Reports whether a mount may contain a template that refers to the given field. */
function hasTemplate({ container }: TaskSpec, field: 'Node' | 'Task'): boolean {
  const texts = JSON.stringify(container.mounts ?? [])
  return texts.includes('{{') && texts.includes(field)
}

/**
 * Returns the locations at which the task may use the volume, or undefined if any node is allowed.
 */
export function placesFor(
  view: Pick<View, 'get'>,
  task: Task,
  name: string,
): readonly VolumePlace[] | undefined {
  const volume = view.get('volume', name)
  if (volume === undefined || volume.isRemote === true) return undefined
  const places = choosePlaces(view, task, volume.places)
  return places?.length && places.every(({ isRemote }) => isRemote) ? undefined : places
}

/** Works like `placesFor`, but considers only the given locations. */
export function choosePlaces(
  view: Pick<View, 'get'>,
  task: Task,
  places: readonly VolumePlace[],
): readonly VolumePlace[] | undefined {
  const constraints = parseConstraints(task.spec.placement?.constraints ?? [])
  const allowed = places.filter(({ nodeId }) => {
    const node = view.get('node', nodeId)
    return node === undefined || matchesNode(constraints, node)
  })
  // The volume's location is ignored if no task has ever used the volume and the task's constraints
  // require another node.
  if (allowed.length === 0 && places.every(({ isUnclaimed }) => isUnclaimed === true))
    return undefined
  const slot = slotOf(task)
  const ranks: readonly ((place: VolumePlace) => boolean)[] = [
    ({ slots }) => slots.includes(slot),
    ({ slots }) => slots.length > 0,
    ({ isUnclaimed }) => isUnclaimed !== true,
  ]
  return ranks.map((isFirst) => allowed.filter(isFirst)).find(({ length }) => length > 0) ?? allowed
}

/**
 * Looks for a volume that has never been used by a task and that exists on several eligible nodes.
 * For such a volume, the scheduler cannot know which copy holds the newest data. Returns undefined
 * if there is no such volume.
 */
export function findAmbiguous(
  view: Pick<View, 'get'>,
  node: Node,
  task: Task,
): { readonly name: string; readonly nodeIds: readonly NodeId[] } | undefined {
  const all = volumesOn(node, task).flatMap(({ name }) => {
    const places = placesFor(view, task, name)
    return places === undefined ? [] : [{ name, places }]
  })
  const unclaimed = all.find(({ places }) => places.length > 1 && places[0]?.isUnclaimed === true)
  if (unclaimed === undefined) return undefined
  const nodeIds = unclaimed.places
    .map(({ nodeId }) => nodeId)
    .filter((id) => all.every(({ places }) => places.some(({ nodeId }) => nodeId === id)))
  return nodeIds.length > 1 ? { name: unclaimed.name, nodeIds } : undefined
}

/** Returns the maximum time until an unreachable node is marked as down. */
function silenceMsMaxOf(view: Pick<View, 'all'>): number {
  const [cluster] = view.all('cluster')
  const heartbeatMs = (cluster?.spec.dispatcher.heartbeatPeriodNs ?? 0) / nsPerMs
  return Math.max(minuteMs, (timingOf(cluster).graceHeartbeats + 1) * heartbeatMs)
}

/**
 * Returns the new location of a volume whose machine has rejoined the cluster as a new node. A
 * matching creation time (`isSameDisk`) is not sufficient proof, because cloned machines have
 * separate copies of the volume with the same creation time.
 *
 * A node that has left without reaching a manager still counts as ready for a while. It can have a
 * successor only at its own address, because a running clone has another address.
 */
export function successorOf(
  view: Pick<View, 'get' | 'all'>,
  { places }: Pick<Volume, 'places'>,
  place: VolumePlace,
): VolumePlace | undefined {
  const node = view.get('node', place.nodeId)
  if (node === undefined) return undefined
  const { state, address, downAtMs = node.updatedAtMs } = node.status
  const joinedAtMs = ({ nodeId }: VolumePlace): number =>
    view.get('node', nodeId)?.createdAtMs ?? -Infinity
  const isReady = ({ nodeId }: VolumePlace): boolean =>
    view.get('node', nodeId)?.status.state === 'ready'
  const others = places.filter((each) => each !== place && isSameDisk(each, place))
  const isElsewhere = (each: VolumePlace): boolean =>
    view.get('node', each.nodeId)?.status.address !== address ||
    joinedAtMs(each) <= node.createdAtMs
  const isCopy = (each: VolumePlace): boolean =>
    state === 'ready' ? isElsewhere(each) : joinedAtMs(each) < downAtMs - silenceMsMaxOf(view)
  const isCopied = others.some(isCopy) || others.filter(isReady).length > 1
  // The machine may have rejoined more than once, so the newest node is used.
  return isCopied ? undefined : others.sort((a, b) => joinedAtMs(b) - joinedAtMs(a))[0]
}

/**
 * Returns the name of the task's slot. The slot name contains the service's name instead of the
 * service's ID, so that a service that is removed and recreated finds its volumes again.
 */
export function slotOf(task: Task): string {
  return `${task.serviceName}.${task.slot || slotKey(task)}`
}

/**
 * Reports whether each of the task's volumes either is on the node or is allowed to be created
 * there.
 */
export function mayHaveVolumes(view: Pick<View, 'get'>, node: Node, task: Task): boolean {
  if (task.slot === 0) return true
  const isHere = volumesOn(node, task).every(
    ({ name }) => placesFor(view, task, name)?.some(({ nodeId }) => nodeId === node.id) ?? true,
  )
  return isHere && findAmbiguous(view, node, task) === undefined
}

/** Reports whether a new volume of the task would take over the copy of a removed volume of that name. */
export function hasRemovedCopy(view: View, node: Node, task: Task): boolean {
  const isRemoved = ({ name }: Claimed): boolean =>
    !isDirectoryName(name) &&
    placesFor(view, task, name) === undefined &&
    holdsCopy(view, node.id, name)
  return task.slot !== 0 && volumesOn(node, task).some(isRemoved)
}

/** Returns the group whose move keeps the task from using its volumes on the node. */
export function findStoppingMove(view: View, node: Node, task: Task): VolumeGroup | undefined {
  if (!staysWithData(task)) return undefined
  const group = groupOn(
    view,
    node.id,
    volumesOn(node, task).map(({ name }) => name),
  )
  return (group?.move?.phase ?? 'copying') === 'copying' ? undefined : group
}

/**
 * Records that the task's volumes and pinned directories are now on the node, and returns them.
 * `isNew` marks those that the node is allowed to create. A field is absent if the task has nothing
 * of that kind, or if some managers do not support volume tracking. See also `watchPlaces`.
 */
export function claimVolumes(
  draft: Draft,
  task: Task,
  node: Node,
): Pick<Task, 'volumes' | 'directories'> {
  const named = volumesOn(node, task).filter(({ name }) => !isDirectoryName(name))
  const volumes = claim(draft, { task, node }, named)
  return defined({ volumes, directories: claimDirectories(draft, task, node) })
}

/** Works like `claimVolumes`, but only for the task's pinned directories. */
export function claimDirectories(
  draft: Draft,
  task: Task,
  node: Node,
): readonly TaskVolume[] | undefined {
  const directories = volumesOn(node, task).filter(({ name }) => isDirectoryName(name))
  return claim(draft, { task, node }, directories)
}

function claim(
  draft: Draft,
  { task, node }: { readonly task: Task; readonly node: Node },
  volumes: readonly Claimed[],
): readonly TaskVolume[] | undefined {
  if (volumes.length === 0 || !isInUse(draft, 'volume-tracking')) return undefined
  return volumes.flatMap((volume) => {
    const known = draft.get('volume', volume.name)
    if (known?.isRemote === true && task.slot > 0) return []
    const place = known?.places.find(({ nodeId }) => nodeId === node.id)
    const isMade = place?.isMade === true
    // The slots of one-off jobs would displace those of the services from the bounded list.
    const isRecorded = volume.isReadOnly !== true && !isOneOff(task.serviceLabels)
    const slot = isRecorded ? slotOf(task) : undefined
    writePlace(draft, { name: volume.name, nodeId: node.id, slot, isMade })
    // If no task has used the volume yet, the node is allowed to create the volume, which a user
    // might have just removed. No task's data can be lost in this case.
    return [
      {
        ...volume,
        isNew: !isMade || place.isUnclaimed === true || awaitsAdoption(draft, task, volume.name),
      },
    ]
  })
}

/** Reports whether the data of a replica volume is still in an earlier task's anonymous volume. */
function awaitsAdoption(view: View, task: Task, name: string): boolean {
  if (replicaPaths(task.serviceName, task.spec).length === 0) return false
  const last = view
    .tasksOfService(task.serviceId)
    .filter((each) => slotKey(each) === slotKey(task))
    // A task that a reboot has ended reports its storage, but no container.
    .filter(({ status }) => (status.storage ?? status.container) !== undefined)
    .sort(compareInSlot)
    .at(-1)
  return (
    last !== undefined &&
    unadoptedVolumes(last).some(({ target }) => replicaVolumeName(last, target) === name)
  )
}

/**
 * Records the task's node as the location of the task's volumes again. Call this when the task is
 * the only one left in its slot. The volumes may have been recorded on another node, for a
 * replacement task that never ran.
 */
export function reclaimVolumes(draft: Draft, task: Task): void {
  const { nodeId } = task
  if (nodeId === undefined || task.slot === 0) return
  // The task of a removed node still counts as running, but its volumes may have a successor.
  if (draft.get('node', nodeId) === undefined) return
  const slot = slotOf(task)
  for (const { name, isReadOnly } of claimsOf(task)) {
    const own = draft.get('volume', name)?.places.find(({ slots }) => slots.includes(slot))
    if (isReadOnly === true || own === undefined || own.nodeId === nodeId) continue
    putPlace(draft, { name, nodeId, slot, isMade: true })
  }
}

interface Claim {
  readonly name: string
  readonly nodeId: NodeId
  /**
   * The task slot that will write to the volume on this node. The slot is removed from the volume's
   * other locations.
   */
  readonly slot: string | undefined
  readonly isMade: boolean
}

/** Records a location of a volume. */
export function putPlace(draft: Draft, place: Claim): void {
  if (!hasPlace(draft.get('volume', place.name), place.nodeId))
    keepPlaces(draft, place.nodeId, (count) => Math.max(count, limits.volumesPerNodeMax) - 1)
  writePlace(draft, place)
}

function hasPlace(volume: Volume | undefined, nodeId: NodeId): boolean {
  return volume?.places.some((place) => place.nodeId === nodeId) === true
}

function writePlace(draft: Draft, { name, nodeId, slot, isMade }: Claim): void {
  const known = draft.get('volume', name)
  const places = known?.places ?? []
  const place = places.find((each) => each.nodeId === nodeId)
  const isAsBefore =
    place !== undefined &&
    place.isUnclaimed !== true &&
    (place.isMade === true) === isMade &&
    (slot === undefined || place.slots.includes(slot))
  if (isAsBefore) return
  const others = places
    .filter((each) => each !== place)
    .map((each) =>
      slot !== undefined && each.slots.includes(slot)
        ? { ...each, slots: each.slots.filter((one) => one !== slot) }
        : each,
    )
  const slots = (place?.slots ?? []).filter((one) => one !== slot)
  const { createdAtMs, ownLabel, isRemote } = place ?? {}
  const here: VolumePlace = {
    nodeId,
    slots: slot === undefined ? slots : [...slots, slot].slice(-limits.volumeSlotsMax),
    ...(isMade ? { isMade } : {}),
    ...defined({ createdAtMs, ownLabel, isRemote }),
  }
  const id = known?.id ?? asId<VolumeId>(name)
  draft.put<Volume>({
    kind: 'volume',
    id,
    name,
    places: [...others, here],
    ...defined({ isRemote: known?.isRemote }),
  })
}

/**
 * Returns a function to call after any number of claims. On a node that has reached the maximum number of
 * recorded volumes, it deletes one old record for each new one.
 */
export function watchPlaces(draft: Draft): () => void {
  const byNode = () =>
    indexBy(draft.all('volume'), ({ places }) => places.map(({ nodeId }) => nodeId))
  const before = byNode()
  return () => {
    for (const [nodeId, { length }] of byNode()) {
      const keptCount = Math.max(before.get(nodeId)?.length ?? 0, limits.volumesPerNodeMax)
      if (length > keptCount) keepPlaces(draft, nodeId, () => keptCount)
    }
  }
}

/**
 * Reduces the number of a node's volume records. Only a volume that no current task uses can be chosen.
 * Volumes that no task has ever used come first, and then older volumes come before newer ones.
 */
function keepPlaces(draft: Draft, nodeId: NodeId, keptOf: (count: number) => number): void {
  const isHere = (place: VolumePlace): boolean => place.nodeId === nodeId
  const rank = ({ places }: Volume): number => (places.find(isHere)?.isUnclaimed === true ? 0 : 1)
  const all = draft.all('volume').filter(({ places }) => places.some(isHere))
  const excess = all.length - keptOf(all.length)
  if (excess <= 0) return
  const tasks = draft.tasksOfNode(nodeId).filter(({ status }) => !isEnded(status.state))
  const used = new Set(tasks.flatMap((task) => claimsOf(task).map(({ name }) => name)))
  const unused = all
    .filter(({ name }) => !used.has(name))
    .sort(
      (a, b) => rank(a) - rank(b) || a.updatedAtMs - b.updatedAtMs || (a.name < b.name ? -1 : 1),
    )
  for (const volume of unused.slice(0, excess)) {
    const places = volume.places.filter((place) => !isHere(place))
    if (places.length === 0) draft.remove('volume', volume.id)
    else draft.put<Volume>({ ...volume, places })
  }
}
