// Builds the first records of where volumes are stored, in a cluster whose earlier managers did not
// track volumes. Those managers may have moved a task to another node, so that the task's volume
// now exists twice. Only the user knows which copy matters. The task therefore keeps running where
// it is, and core/status/volume/volume-conditions.ts reports the other copy.

import { present } from '../../base/assert.ts'
import { asId, type NodeId, type VolumeId } from '../../base/id.ts'
import { limits } from '../../base/limits.ts'
import type { Node } from '../../object/node.ts'
import { isOneOff } from '../../object/one-off.ts'
import { isGlobal } from '../../object/service.ts'
import { isEnded, isUp, isWanted, slotKey, type Task } from '../../object/task.ts'
import {
  hasVolumes,
  type NodeVolumes,
  type Volume,
  type VolumePlace,
} from '../../object/volume/volume.ts'
import { putPlace as recordPlace, slotOf, volumesOn } from '../../schedule/volumes.ts'
import type { Draft } from '../../store/draft.ts'
import type { View } from '../../store/view.ts'

/** Records the volumes of every task that has run. No running task is restarted. */
export function adoptVolumes(draft: Draft): void {
  const tasks = draft.all('task').filter((task) => hasVolumes(task.spec))
  const slots = Map.groupBy(tasks, (task) => `${task.serviceId}/${slotKey(task)}`)
  for (const slot of slots.values()) {
    const [current, ...earlier] = slot.filter(hasRun).sort(currentFirst)
    if (current === undefined) continue
    adoptCurrent(draft, current)
    for (const task of earlier) adoptEarlier(draft, task)
    // A replacement that was placed without regard to the volumes would start with empty ones.
    for (const task of slot) {
      const isElsewhere = task.nodeId !== undefined && task.nodeId !== current.nodeId
      if (isElsewhere && !hasRun(task) && isWanted(task)) {
        draft.put<Task>({ ...task, desiredState: 'shutdown' })
      }
    }
  }
}

/**
 * Records the volumes of the node's global tasks again. A released leader has dropped the records of all nodes
 * when one of them reported a remote volume, which ended their backups.
 */
export function reclaimGlobalVolumes(
  draft: Draft,
  node: Node,
  { present: local, remote }: Required<Pick<NodeVolumes, 'present' | 'remote'>>,
): void {
  for (const task of draft.tasksOfNode(node.id)) {
    if (task.slot > 0 || !isUp(task) || isOneOff(task.serviceLabels)) continue
    const listed = volumesOn(node, task).filter(
      ({ name }) => remote.includes(name) || local.some((each) => each.name === name),
    )
    for (const { name, isReadOnly } of listed) {
      const place = placeOf(draft, name, node.id)
      const slot = isReadOnly ? undefined : slotOf(task)
      if (
        place === undefined ||
        place.isUnclaimed ||
        (slot !== undefined && !place.slots.includes(slot))
      )
        recordPlace(draft, { name, nodeId: node.id, slot, isMade: !remote.includes(name) })
      const { isRemote, ...volume } = present(draft.get('volume', name), 'the volume')
      if (isRemote && !hasReplicas(draft, name)) draft.put<Volume>(volume)
    }
    const { volumes = [] } = task
    const lost = listed.filter(({ name }) => !volumes.some((each) => each.name === name))
    if (lost.length > 0)
      draft.put<Task>({
        ...task,
        volumes: [...volumes, ...lost.map((each) => ({ ...each, isNew: false }))],
      })
  }
}

function hasReplicas(view: View, name: string): boolean {
  return view
    .all('service')
    .some(
      ({ spec }) =>
        !isGlobal(spec.mode) && spec.task.container.mounts?.some(({ source }) => source === name),
    )
}

/** Reports whether the task's container was started. */
export function hasRun({ status }: Task): boolean {
  return status.runningSinceMs !== undefined || status.container !== undefined
}

/**
 * Sorts the task that holds a slot's current data first. That task is not always the newest one,
 * because a replacement is stopped if the node of the original task returns in time.
 */
export function currentFirst(one: Task, other: Task): number {
  const rank = (task: Task): number => {
    const { state, runningSinceMs } = task.status
    if (state === 'running') return isWanted(task) ? 0 : 1
    return runningSinceMs === undefined ? 3 : 2
  }
  return rank(one) - rank(other) || other.createdAtMs - one.createdAtMs
}

function adoptCurrent(draft: Draft, task: Task): void {
  const node = draft.get('node', task.nodeId ?? '')
  if (node === undefined) return
  const volumes = volumesOn(node, task).map((volume) => ({ ...volume, isNew: false }))
  for (const { name, isReadOnly } of volumes) {
    const known = placeOf(draft, name, node.id)?.slots ?? []
    const slots = isReadOnly === true ? known : [...new Set([...known, slotOf(task)])]
    const kept = slots.slice(-limits.volumeSlotsMax)
    putPlace(draft, name, { nodeId: node.id, slots: kept, isMade: true, isAdopted: true })
  }
  if (!isEnded(task.status.state)) draft.put<Task>({ ...task, volumes })
}

/**
 * Records a copy that an earlier task has left behind, because an older agent does not report its
 * volumes. The record is deleted if the node later reports that the copy no longer exists.
 */
function adoptEarlier(draft: Draft, task: Task): void {
  const node = draft.get('node', task.nodeId ?? '')
  if (node === undefined) return
  for (const { name } of volumesOn(node, task)) {
    if (draft.get('volume', name) === undefined || placeOf(draft, name, node.id)) continue
    putPlace(draft, name, { nodeId: node.id, slots: [], isMade: true, isUnclaimed: true })
  }
}

function placeOf(draft: Draft, name: string, nodeId: NodeId): VolumePlace | undefined {
  return draft.get('volume', name)?.places.find((place) => place.nodeId === nodeId)
}

function putPlace(draft: Draft, name: string, place: VolumePlace): void {
  const others = draft.get('volume', name)?.places.filter((each) => each.nodeId !== place.nodeId)
  const places = [...(others ?? []), place]
  draft.put<Volume>({ kind: 'volume', id: asId<VolumeId>(name), name, places })
}
