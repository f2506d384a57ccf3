// Volumes: from when on the managers keep where they are. Tasks are placed freely before all managers know of them.

import { limits } from '../base/limits.ts'
import type { Node } from '../object/node.ts'
import { levelOfKind } from '../object/object.ts'
import type { Service } from '../object/service.ts'
import { slotKey, type Task } from '../object/task.ts'
import { hasVolumes, isSoleWriter, type Volume, type VolumePlace } from '../object/volume.ts'
import { adoptVolumes, reclaimVolumes, successorOf, volumesOn } from '../schedule/volumes.ts'
import type { Draft } from '../store/draft.ts'
import { isKnownToAll, levelInUse, requireLevel } from '../store/level.ts'
import type { View } from '../store/view.ts'
import type { ControlPass } from './controller.ts'
import { putShutdown, slotsOf } from './slots.ts'

/** True if nothing is in the way of keeping where volumes are. */
export function mayTrackVolumes(view: Pick<View, 'all' | 'cluster'>): boolean {
  return levelInUse(view) >= levelOfKind.volume || isKnownToAll(view, levelOfKind.volume)
}

/**
 * True if the cluster keeps where volumes are: it begins to when all managers know of them, once in its life, with what
 * tasks have by then.
 */
export function trackVolumes(draft: Draft): boolean {
  if (!mayTrackVolumes(draft)) return false
  if (levelInUse(draft) >= levelOfKind.volume) return true
  requireLevel(draft, levelOfKind.volume)
  adoptVolumes(draft)
  return true
}

/** Before its tasks are placed. */
export function followVolumes({ draft }: ControlPass, { id, spec }: Service): void {
  if (!hasVolumes(spec.task) || !trackVolumes(draft)) return
  for (const { active } of slotsOf(draft.tasksOfService(id))) {
    const [task] = active
    if (active.length === 1 && task?.status.state === 'running') reclaimVolumes(draft, task)
  }
}

/** A node starts no task beside another one of its slot that writes to the same volumes: the newest is to go on. */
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
 * The node is removed. What tasks have had there stays on the books, for that is no word about data. If it had fallen
 * silent and joined anew, its volumes are with its successor. What only global services had there is forgotten: their
 * slots go with the node, and nobody would ever ask for it.
 */
export function leaveVolumes(draft: Draft, node: Node): void {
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

/** Tells the places on that node at which no other task than one of a global service has been, or wants to be. */
function globalPlacesOn(view: View, node: Node): (name: string, place: VolumePlace) => boolean {
  const namesOf = (tasks: readonly Task[]): ReadonlySet<string> =>
    new Set(tasks.flatMap((task) => volumesOn(node, task).map(({ name }) => name)))
  const ofGlobal = namesOf(view.tasksOfNode(node.id).filter(({ slot }) => slot === 0))
  // Those that only read stand in no place's slots.
  const ofReplicas = namesOf(view.all('task').filter(({ slot }) => slot !== 0))
  const ownSlot = `.${slotKey({ slot: 0, nodeId: node.id })}`
  return (name, { slots }) =>
    !ofReplicas.has(name) &&
    (slots.length === 0 ? ofGlobal.has(name) : slots.every((slot) => slot.endsWith(ownSlot)))
}

/** Nobody keeps a volume that is nowhere. */
export function putPlaces(draft: Draft, volume: Volume, places: Volume['places']): void {
  if (places.length === 0) draft.remove('volume', volume.id)
  else draft.put<Volume>({ ...volume, places })
}
