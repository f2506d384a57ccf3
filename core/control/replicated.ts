// This controller adds and removes slots until a replicated service has the desired number of
// replicas.

import type { NodeId } from '../base/id.ts'
import type { Service } from '../object/service.ts'
import { slotKey, type Task } from '../object/task.ts'
import type { ControlPass } from './controller.ts'
import { putTask, slotsOf, type TaskSlot, takenSlots } from './slots.ts'

/** Adds or removes replicas of a replicated service. Services in other modes are ignored. */
export function scaleReplicas(pass: ControlPass, service: Service): void {
  if (service.spec.mode.type !== 'replicated') return
  const { replicas } = service.spec.mode
  const tasks = pass.draft.tasksOfService(service.id)
  const slots = slotsOf(tasks)
  const leaving = takenSlots(tasks.filter(({ desiredState }) => desiredState === 'remove'))
  for (const slot of excess(slots, slots.length - replicas)) dropSlot(pass, slot)
  const taken = new Set(slots.map((slot) => slot.number))
  let missing = replicas - slots.length
  for (let number = 1; missing > 0; number++) {
    if (taken.has(number)) continue
    const desiredState = leaving.has(slotKey({ slot: number })) ? 'ready' : 'running'
    putTask(pass, service, { slot: { slot: number }, desiredState })
    missing--
  }
}

function dropSlot(pass: ControlPass, slot: TaskSlot): void {
  for (const task of slot.tasks) pass.draft.put<Task>({ ...task, desiredState: 'remove' })
}

/**
 * Chooses the slots (replicas) to remove. Slots without a running task are chosen first. Next come
 * slots on the nodes with the most tasks of the service, so that the remaining tasks stay spread
 * out. Ties are broken by choosing the highest slot number.
 */
function excess(slots: readonly TaskSlot[], count: number): readonly TaskSlot[] {
  if (count <= 0) return []
  const left = new Set(slots)
  const onNode = new Map<NodeId | undefined, number>()
  for (const slot of slots) count1(onNode, nodeOf(slot), 1)
  const dropped: TaskSlot[] = []
  while (dropped.length < count) {
    const worst = [...left].reduce((a, b) => (isWorse(b, a, onNode) ? b : a))
    left.delete(worst)
    count1(onNode, nodeOf(worst), -1)
    dropped.push(worst)
  }
  return dropped
}

function isWorse(
  a: TaskSlot,
  b: TaskSlot,
  onNode: ReadonlyMap<NodeId | undefined, number>,
): boolean {
  const [runsA, runsB] = [isRunning(a), isRunning(b)]
  if (runsA !== runsB) return runsB
  const crowd = (onNode.get(nodeOf(a)) ?? 0) - (onNode.get(nodeOf(b)) ?? 0)
  return crowd !== 0 ? crowd > 0 : a.number > b.number
}

function isRunning(slot: TaskSlot): boolean {
  return slot.active.some((task) => task.status.state === 'running')
}

function nodeOf(slot: TaskSlot): NodeId | undefined {
  return slot.active.at(-1)?.nodeId
}

function count1(
  counts: Map<NodeId | undefined, number>,
  key: NodeId | undefined,
  by: number,
): void {
  counts.set(key, (counts.get(key) ?? 0) + by)
}
