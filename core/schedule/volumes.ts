// Volumes: a task goes where its named volumes are, and stays there. For each of them
//
//   1. the place at which its slot wrote last, if the constraints allow that node: they are a person's word,
//      that a node is away is not
//   2. else any other place of that name, one in use before others: who shares a volume meets on one node
//   3. else where somebody has made one that no task has had yet. If several nodes have such a one, only a person
//      knows which holds the data, and the task waits for a constraint
//   4. known, and no place allowed: the task waits. Unknown to the cluster: it goes anywhere, and makes it there
//
// Free are volumes without a name, those that a task has for itself ({{.Task.ID}}), those of other drivers, of
// the network and of memory. A global service has its own on each node.

import { defined } from '../base/defined.ts'
import { CodedError } from '../base/error.ts'
import { asId, type NodeId, type TaskId, type VolumeId } from '../base/id.ts'
import { limits } from '../base/limits.ts'
import type { Node } from '../object/node.ts'
import { levelOfKind } from '../object/object.ts'
import type { Mount, TaskSpec } from '../object/service.ts'
import { isEnded, slotKey, type Task } from '../object/task.ts'
import {
  hasVolumes,
  isNodeVolume,
  isSameDisk,
  type TaskVolume,
  type Volume,
  type VolumePlace,
} from '../object/volume.ts'
import { matchesNode, parseConstraints } from '../spec/constraint.ts'
import type { Draft } from '../store/draft.ts'
import { levelInUse } from '../store/level.ts'
import type { View } from '../store/view.ts'
import { expandMounts } from '../template/expand.ts'

type Claimed = Omit<TaskVolume, 'isNew'>

/** What was found out of a task whose volumes have the same names on each node. */
const found = new WeakMap<Task, readonly Claimed[]>()

/** The volumes that the task would have on that node and that stay there. */
export function volumesOn(node: Node, task: Task): readonly Claimed[] {
  if (!hasVolumes(task.spec)) return []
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
      const { source: name = '', readOnly = false } = mount
      // The node refuses a name that is too long.
      if (name.length > limits.volumeNameCharactersMax) return []
      if (!isNodeVolume(mount) || name !== others[at]?.source) return []
      return [{ name, ...(readOnly ? { isReadOnly: true } : {}) }]
    })
  } catch (error) {
    // The node will refuse it in the same words.
    if (error instanceof CodedError) return []
    throw error
  }
}

/** True if one of its mounts may name that field. */
function hasTemplate({ container }: TaskSpec, field: 'Node' | 'Task'): boolean {
  const texts = JSON.stringify(container.mounts ?? [])
  return texts.includes('{{') && texts.includes(field)
}

/** Places at which the task may have the volume; undefined: anywhere. */
export function placesFor(
  view: Pick<View, 'get'>,
  task: Task,
  name: string,
): readonly VolumePlace[] | undefined {
  const volume = view.get('volume', name)
  return volume === undefined || volume.isRemote === true
    ? undefined
    : choosePlaces(view, task, volume.places)
}

/** The same, if these were all. */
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
  // What no task has had holds nobody who is told to go elsewhere.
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
 * A volume of the task that several nodes have, each of which could take it, and that no task has had: one of them may
 * hold the newest data, and nothing here says which. Undefined: there is none.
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

/** A machine that falls silent is called down so long after, at most. */
const silenceMsMax = 60_000

/**
 * Where the disk of a node that does not answer is now: its machine has joined anew. Not any node that has the same
 * disk by name and time: machines that are copies of each other have disks of their own.
 */
export function successorOf(
  view: Pick<View, 'get'>,
  { places }: Pick<Volume, 'places'>,
  place: VolumePlace,
): VolumePlace | undefined {
  const node = view.get('node', place.nodeId)
  if (node === undefined || node.status.state === 'ready') return undefined
  const { downAtMs = node.updatedAtMs } = node.status
  const joinedAtMs = ({ nodeId }: VolumePlace): number =>
    view.get('node', nodeId)?.createdAtMs ?? -Infinity
  const isReady = ({ nodeId }: VolumePlace): boolean =>
    view.get('node', nodeId)?.status.state === 'ready'
  const others = places.filter((each) => each !== place && isSameDisk(each, place))
  const isCopied =
    others.some((each) => joinedAtMs(each) < downAtMs - silenceMsMax) ||
    others.filter(isReady).length > 1
  // It may have done so more than once.
  return isCopied ? undefined : others.sort((a, b) => joinedAtMs(b) - joinedAtMs(a))[0]
}

/** By name: a service that is removed and made again finds what it had. */
export function slotOf(task: Task): string {
  return `${task.serviceName}.${task.slot || slotKey(task)}`
}

/** True if all the volumes of the task are on the node, or may be made there. */
export function mayHaveVolumes(view: Pick<View, 'get'>, node: Node, task: Task): boolean {
  if (task.slot === 0) return true
  const isHere = volumesOn(node, task).every(
    ({ name }) => placesFor(view, task, name)?.some(({ nodeId }) => nodeId === node.id) ?? true,
  )
  return isHere && findAmbiguous(view, node, task) === undefined
}

/**
 * Writes down that the task's volumes are on the node from now on, and returns them with the leave to make those
 * that nobody has seen there. Undefined if it has none, or while not all managers know of volumes.
 */
export function claimVolumes(
  draft: Draft,
  task: Task,
  node: Node,
): readonly TaskVolume[] | undefined {
  const volumes = volumesOn(node, task)
  if (volumes.length === 0 || levelInUse(draft) < levelOfKind.volume) return undefined
  return volumes.flatMap((volume) => {
    const known = draft.get('volume', volume.name)
    if (known?.isRemote === true) return []
    const place = known?.places.find(({ nodeId }) => nodeId === node.id)
    const isMade = place?.isMade === true
    const slot = volume.isReadOnly === true ? undefined : slotOf(task)
    putPlace(draft, { name: volume.name, nodeId: node.id, slot, isMade })
    // One that no task has had may have been removed just now, and nobody would miss it.
    return [{ ...volume, isNew: !isMade || place.isUnclaimed === true }]
  })
}

/**
 * The task goes on alone in its slot. If one that was to follow it on another node has taken the slot's place there, and
 * has never come to run, the place is here again.
 */
export function reclaimVolumes(draft: Draft, task: Task): void {
  const { nodeId, volumes = [] } = task
  if (nodeId === undefined || task.slot === 0) return
  const slot = slotOf(task)
  for (const { name, isReadOnly } of volumes) {
    const own = draft.get('volume', name)?.places.find(({ slots }) => slots.includes(slot))
    if (isReadOnly === true || own === undefined || own.nodeId === nodeId) continue
    putPlace(draft, { name, nodeId, slot, isMade: true })
  }
}

interface Claim {
  readonly name: string
  readonly nodeId: NodeId
  /** Who writes there from now on, and nowhere else. */
  readonly slot: string | undefined
  readonly isMade: boolean
}

function putPlace(draft: Draft, { name, nodeId, slot, isMade }: Claim): void {
  const known = draft.get('volume', name)
  const places = known?.places ?? []
  const place = places.find((each) => each.nodeId === nodeId)
  const isAsBefore =
    place !== undefined &&
    place.isUnclaimed !== true &&
    (place.isMade === true) === isMade &&
    (slot === undefined || place.slots.includes(slot))
  if (isAsBefore) return
  if (place === undefined) makeRoom(draft, nodeId)
  const others = places
    .filter((each) => each !== place)
    .map((each) => ({ ...each, slots: each.slots.filter((one) => one !== slot) }))
  const slots = (place?.slots ?? []).filter((one) => one !== slot)
  const { createdAtMs } = place ?? {}
  const here: VolumePlace = {
    nodeId,
    slots: slot === undefined ? slots : [...slots, slot].slice(-limits.volumeSlotsMax),
    ...(isMade ? { isMade } : {}),
    ...defined({ createdAtMs }),
  }
  const id = known?.id ?? asId<VolumeId>(name)
  draft.put<Volume>({ kind: 'volume', id, name, places: [...others, here] })
}

/**
 * Of a node with too many volumes the one is forgotten that was given out first and that no task there has; before
 * them one that no task has ever had.
 */
function makeRoom(draft: Draft, nodeId: NodeId): void {
  const isHere = (place: VolumePlace): boolean => place.nodeId === nodeId
  const rank = ({ places }: Volume): number => (places.find(isHere)?.isUnclaimed === true ? 0 : 1)
  const all = draft.all('volume').filter(({ places }) => places.some(isHere))
  if (all.length < limits.volumesPerNodeMax) return
  const tasks = draft.tasksOfNode(nodeId).filter(({ status }) => !isEnded(status.state))
  const used = new Set(tasks.flatMap(({ volumes = [] }) => volumes.map(({ name }) => name)))
  const [oldest] = all
    .filter(({ name }) => !used.has(name))
    .sort(
      (a, b) => rank(a) - rank(b) || a.updatedAtMs - b.updatedAtMs || (a.name < b.name ? -1 : 1),
    )
  if (oldest === undefined) return
  const places = oldest.places.filter((place) => !isHere(place))
  if (places.length === 0) draft.remove('volume', oldest.id)
  else draft.put<Volume>({ ...oldest, places })
}

/** The last task of each slot that has run says where its volumes are. Nothing is restarted for it. */
export function adoptVolumes(draft: Draft): void {
  const bySlot = Map.groupBy(
    draft.all('task').filter((task) => hasVolumes(task.spec) && hasRun(task)),
    (task) => `${task.serviceId}/${slotKey(task)}`,
  )
  for (const tasks of bySlot.values()) {
    const last = tasks.reduce((one, other) => (one.createdAtMs > other.createdAtMs ? one : other))
    const node = draft.get('node', last.nodeId ?? '')
    if (node === undefined) continue
    const volumes = volumesOn(node, last).map((volume) => ({ ...volume, isNew: false }))
    for (const { name, isReadOnly } of volumes) {
      const slot = isReadOnly === true ? undefined : slotOf(last)
      putPlace(draft, { name, nodeId: node.id, slot, isMade: true })
    }
    if (!isEnded(last.status.state)) draft.put<Task>({ ...last, volumes })
  }
}

function hasRun({ status }: Task): boolean {
  return status.runningSinceMs !== undefined || status.container !== undefined
}
