// This controller stops the old task of a client early, if the repair of a failing dependency needs its room. The
// client cannot go first (room-order.ts), and could not be deployed on its own either, because it would wait for
// the dependency. This is an exception to rule 1 of docs/releases.md.
//
//   db     old, unhealthy ------------------------------> stopped    new runs
//   web    old runs ----- new is prepared --> old stops                       new runs
//
// The successors of all such clients must be prepared, so that none stops for a version that cannot follow. A client
// whose dependency works is never stopped, because its old version may not fit again if the release fails.

import type { Service } from '../object/service.ts'
import { isStarted, isWaitingVersion, mayRun, type Task } from '../object/task.ts'
import { type ControlPass, tasksIn } from './controller.ts'
import { findWait } from './dependencies.ts'
import { type Need, roomNeededFrom } from './room-order.ts'
import { isActive, putShutdown, slotsOf, type TaskSlot, unendedOf } from './slots.ts'
import { isDirty } from './task-change.ts'
import { failureOf } from './version/failure.ts'
import { serviceOn } from './version/node-version.ts'
import { isShrinking, roomCheckMs, slotOf } from './version/obstacle.ts'

export function yieldRoom(pass: ControlPass, service: Service): void {
  for (const need of needsOf(pass, service)) {
    if (!need.holders.every(({ slot }) => canStop(slot))) continue
    if (!isRepair(pass, need.task) || !leadsTo(pass, service, need)) continue
    for (const old of need.slot.active.slice(0, -1)) putShutdown(pass, { ...old, hasYielded: true })
  }
}

function canStop({ active }: TaskSlot): boolean {
  const [successor, ...older] = active.toReversed()
  // The room of a stopped task is free immediately, although its node may be about to start it.
  const isLaunching = older.some((old) => mayRun(old) && !isStarted(old))
  return successor?.status.state === 'ready' && isWaitingVersion(successor) && !isLaunching
}

/** Returns the key of a slot that must have its turn next, because the slots that have a place wait for its room. */
export function slotInTheWay(pass: ControlPass, service: Service): string | undefined {
  const slots = needsOf(pass, service).map(({ slot }) => slot)
  return (slots.find(({ active }) => active.some((task) => !isDirty(service, task))) ?? slots[0])
    ?.key
}

/** Returns the room that the dependencies need from a service whose new version is waiting. */
function needsOf(pass: ControlPass, service: Service): readonly Need[] {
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

/** Reports whether the task is to replace a server that is failing or has stopped. */
function isRepair({ draft }: ControlPass, task: Task): boolean {
  const older = (slotOf(draft, task)?.tasks ?? []).filter(
    (each) => each.specVersion < task.specVersion,
  )
  return (
    task.jobIteration === undefined &&
    slotsOf(older).some((slot) => slot.active.length === 0 || failureOf(slot, draft.nowMs))
  )
}

/** Reports whether the service is waiting for the task's service at this moment, directly or through others. */
function leadsTo(pass: ControlPass, service: Service, { task, nodeId }: Need): boolean {
  const { draft } = pass
  // `findWait` ignores the dependencies that close a cycle, so the loop ends.
  let wait = findWait(pass, service, false, nodeId)
  while (wait !== undefined && !wait.isFailing) {
    if (wait.service === task.serviceName) return true
    const next = draft.named('service', wait.service)
    wait = next && findWait(pass, serviceOn(draft, next, nodeId), false, nodeId)
  }
  return false
}
