// Finds the slot that an update must begin out of turn. Two updates choose their nodes independently, so the slots
// that have a place may wait for a service that needs the room of another slot.

import type { Service } from '../object/service.ts'
import { type ControlPass, tasksIn } from './controller.ts'
import { findWait } from './dependencies.ts'
import { type Need, roomNeededFrom, waitingForRoomOf } from './room-order.ts'
import { isActive, type TaskSlot, unendedOf } from './slots.ts'
import { isDirty } from './task-change.ts'
import { type AwaitedSlot, isRefused, isShrinking, roomCheckMs } from './version/obstacle.ts'
import { type SlotState, slotStatesOf } from './version/slot-state.ts'

/** Returns the key of a slot that must have its turn next. */
export function slotInTheWay(pass: ControlPass, service: Service): string | undefined {
  const slots = [...needsOf(pass, service), ...crossedOf(pass, service)].map(({ slot }) => slot)
  return (slots.find(({ active }) => active.some((task) => !isDirty(service, task))) ?? slots[0])
    ?.key
}

/** Returns the slots whose room other updates await, while this update itself waits for room. */
function crossedOf(pass: ControlPass, service: Service): readonly AwaitedSlot[] {
  const { draft } = pass
  const tasks = unendedOf(tasksIn(pass, service)).filter(isActive)
  if (!tasks.some(isRefused) || !tasks.some((task) => isShrinking(task, service))) return []
  const states = slotStatesOf(draft, service, draft.nowMs)
  const awaitsRoom = (state: SlotState): boolean =>
    state.type === 'blocked' && state.obstacle.type === 'room' && state.obstacle.awaited.length > 0
  if (!states.some(awaitsRoom)) return []
  // Otherwise, one extra turn would follow the other, regardless of the update's delay.
  const isTrying = states.some(({ type }) => type === 'starting' || type === 'watching')
  const mayMove = ({ active }: TaskSlot): boolean =>
    !isTrying || active.some((task) => !isDirty(service, task))
  return waitingForRoomOf(pass, service)
    .flatMap(({ room }) => room.awaited)
    .filter(({ slot }) => slot.active.some((task) => tasks.includes(task)) && mayMove(slot))
}

/** Returns the room that the dependencies need from a service whose new version is waiting. */
export function needsOf(pass: ControlPass, service: Service): readonly Need[] {
  const tasks = unendedOf(tasksIn(pass, service)).filter(isActive)
  const waiting = tasks.filter((task) => task.hold !== undefined && !isDirty(service, task))
  if (waiting.length === 0 || !tasks.some((task) => isShrinking(task, service))) return []
  // The tasks of an indirect dependency start no pass for this service.
  pass.wake(pass.draft.nowMs + roomCheckMs)
  if (!waiting.some(({ hold, nodeId }) => hold && findWait(pass, service, hold.isAgain, nodeId)))
    return []
  return roomNeededFrom(pass, service).filter(({ slot }) =>
    slot.active.some((task) => tasks.includes(task)),
  )
}
