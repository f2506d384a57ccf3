// Maintains the managers' record of where volumes are stored. Until all managers support this
// record, the scheduler ignores the volumes of tasks.

import type { NodeId } from '../../base/id.ts'
import { limits } from '../../base/limits.ts'
import type { Node } from '../../object/node.ts'
import type { Service } from '../../object/service.ts'
import { isEnded, slotKey, type Task } from '../../object/task.ts'
import {
  hasVolumes,
  isGlobalSlot,
  isSoleWriter,
  type NodeVolumes,
  placesByNode,
  staysWithData,
  type Volume,
  type VolumePlace,
} from '../../object/volume/volume.ts'
import { reclaimVolumes, successorOf, volumesOn } from '../../schedule/volumes.ts'
import type { Draft } from '../../store/draft.ts'
import { allManagersSupport, isInUse, requireCapability } from '../../store/level.ts'
import type { View } from '../../store/view.ts'
import type { ControlPass } from '../controller.ts'
import { putShutdown, slotsOf } from '../slots.ts'
import { adoptVolumes } from './volume-adoption.ts'

/** Reports whether all managers support tracking volume locations. */
export function mayTrackVolumes(view: Pick<View, 'all' | 'cluster'>): boolean {
  return isInUse(view, 'volume-tracking') || allManagersSupport(view, 'volume-tracking')
}

/** Reports whether a replacement for one of the node's tasks would lose the task's volumes. */
export function hasUntrackedVolumes(view: View, nodeId: NodeId): boolean {
  const isAffected = ({ slot, spec, status }: Task): boolean =>
    slot !== 0 && hasVolumes(spec) && !isEnded(status.state)
  return view.tasksOfNode(nodeId).some(isAffected) && !mayTrackVolumes(view)
}

/**
 * Enables volume tracking if possible, and reports whether it is enabled. Tracking is enabled only
 * once in the life of a cluster. The initial records are built from the volumes that the existing
 * tasks use.
 */
export function trackVolumes(draft: Draft): boolean {
  if (!mayTrackVolumes(draft)) return false
  if (isInUse(draft, 'volume-tracking')) return true
  requireCapability(draft, 'volume-tracking')
  adoptVolumes(draft)
  return true
}

/**
 * Enables volume tracking before the service's tasks are scheduled, and records the volumes of its
 * running tasks.
 */
export function followVolumes({ draft }: ControlPass, { id, spec }: Service): void {
  if (!staysWithData({ spec: spec.task, serviceLabels: spec.labels }) || !trackVolumes(draft))
    return
  for (const { active } of slotsOf(draft.tasksOfService(id))) {
    const [task] = active
    if (active.length === 1 && task?.status.state === 'running') reclaimVolumes(draft, task)
  }
}

/**
 * Stops older tasks that prevent a slot's newest task from starting. A node never runs two tasks of
 * one slot that write to the same volumes, so the newest task must wait until the older tasks have
 * stopped.
 */
export function endOtherWriters(pass: ControlPass, service: Service): void {
  const tasks = pass.draft.tasksOfService(service.id)
  const ready = tasks.filter(
    ({ status, desiredState }) => status.state === 'ready' && desiredState !== 'ready',
  )
  const heldUp = new Set(ready.filter(isSoleWriter))
  if (heldUp.size === 0) return
  for (const { active } of slotsOf(tasks)) {
    const newest = active.at(-1)
    if (newest === undefined || !heldUp.has(newest)) continue
    for (const other of active) if (other !== newest) putShutdown(pass, other)
  }
}

/**
 * Updates volume locations when a node is removed. A volume that tasks have used stays recorded,
 * because its data may still be needed. If the same machine has rejoined the cluster as a new node,
 * the machine's volumes are recorded on the new node. Volumes that only global services have used
 * are forgotten, because the slot of a global service is removed together with the node.
 */
export function releaseNodeVolumes(draft: Draft, node: Node): void {
  const isOnlyGlobal = globalPlacesOn(draft, node)
  for (const volume of draft.all('volume')) {
    const place = volume.places.find(({ nodeId }) => nodeId === node.id)
    if (place === undefined) continue
    const others = volume.places.filter((each) => each !== place)
    const next = successorOf(draft, volume, place)
    if (next !== undefined) {
      const slots = [...new Set([...next.slots, ...place.slots])].slice(-limits.volumeSlotsMax)
      const { isUnclaimed: _unclaimed, ...rest } = next
      const isUnclaimed = next.isUnclaimed === true && place.isUnclaimed === true
      const merged = { ...rest, slots, ...(isUnclaimed ? { isUnclaimed } : {}) }
      putPlaces(
        draft,
        volume,
        others.map((each) => (each === next ? merged : each)),
      )
    } else if (place.isUnclaimed === true || isOnlyGlobal(volume.name, place)) {
      putPlaces(draft, volume, others)
    }
  }
}

/**
 * Returns a predicate that selects the node's volumes that belong only to global services. A volume
 * also belongs to a service that is still waiting to use it.
 */
function globalPlacesOn(view: View, node: Node): (name: string, place: VolumePlace) => boolean {
  const namesOf = (tasks: readonly Task[]): ReadonlySet<string> =>
    new Set(tasks.flatMap((task) => volumesOn(node, task).map(({ name }) => name)))
  const ofGlobal = namesOf(view.tasksOfNode(node.id).filter(({ slot }) => slot === 0))
  // A volume's `slots` field lists only the slots that write to the volume. Check the tasks
  // themselves, so that read-only users of the volume are also found.
  const ofReplicas = namesOf(view.all('task').filter(({ slot }) => slot !== 0))
  const ownSlot = `.${slotKey({ slot: 0, nodeId: node.id })}`
  return (name, { slots }) =>
    !ofReplicas.has(name) &&
    (slots.length === 0 ? ofGlobal.has(name) : slots.every((slot) => slot.endsWith(ownSlot)))
}

/**
 * Reports whether the task might still create its volumes. The result is also true for an orphaned
 * task, because its progress is unknown.
 */
export function mayMakeVolumes({ status: { state } }: Task): boolean {
  return !isEnded(state) || state === 'orphaned'
}

/** Reports whether a node's report is the first to list a volume that a global task was to create. */
export function confirmsGlobalVolume(view: View, nodeId: NodeId, { names }: NodeVolumes): boolean {
  return names.some((name) => {
    const volume = view.get('volume', name)
    const place = volume && placesByNode(volume).get(nodeId)
    return place !== undefined && place.isMade !== true && place.slots.some(isGlobalSlot)
  })
}

/** Stores a volume's locations, or deletes the volume object if no location is left. */
export function putPlaces(draft: Draft, volume: Volume, places: Volume['places']): void {
  if (places.length === 0) draft.remove('volume', volume.id)
  else draft.put<Volume>({ ...volume, places })
}
