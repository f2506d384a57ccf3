// Finds the slot that an update must begin out of turn. Two updates choose their nodes independently, so the slots
// that have a place may wait for a service that needs the room of another slot.

import type { Service } from '../object/service.ts'
import { type ControlPass, tasksIn } from './controller.ts'
import { findWait } from './dependencies.ts'
import { type Need, roomNeededFrom, waitingForRoomOf } from './room-order.ts'
import { isActive, unendedOf } from './slots.ts'
import { isDirty } from './task-change.ts'
import { isRefused, isShrinking, roomCheckMs } from './version/obstacle.ts'

/** Returns the key of a slot that must have its turn next. */
export function slotInTheWay(pass: ControlPass, service: Service): string | undefined {
  const tasks = unendedOf(tasksIn(pass, service)).filter(isActive)
  // Two updates that take the nodes in different orders may each wait for the room of the other.
  const mayBeCrossed = tasks.some(isRefused) && tasks.some((task) => isShrinking(task, service))
  const crossed = (mayBeCrossed ? waitingForRoomOf(pass, service) : [])
    .flatMap(({ room }) => room.awaited)
    .filter(({ slot }) => slot.active.some((task) => tasks.includes(task)))
  const slots = [...needsOf(pass, service), ...crossed].map(({ slot }) => slot)
  return (slots.find(({ active }) => active.some((task) => !isDirty(service, task))) ?? slots[0])
    ?.key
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
