// Handover: how a slot passes from one task to the next, whatever has brought the next one: an update, a
// rollback, a drain, a rebalance, a lost node.
//
//   stop-first:  old running ---------------> shutdown ... ended
//                new          ready(prepared)              running
//   start-first: old running -------------------------------------> shutdown
//                new  running (and healthy) --monitoring time-->
//
// A task that waits (desired ready) has its image and its container made; it is let go when nothing else
// lives in the slot and its time has come. Only when it is ready is the one before it told to end: an image
// that does not exist never costs a task that works. With start-first the one before serves on until the new
// one has proved itself: it has run, healthy, for the monitoring time, or its version has in another slot.
//
// One whose service depends on others that are not there yet waits for them first (dependencies.ts).

import { defined } from '../base/defined.ts'
import type { Service } from '../object/service.ts'
import { isEnded, isWanted, isYetToCome, type Task } from '../object/task.ts'
import type { ControlPass } from './controller.ts'
import { findWait } from './dependencies.ts'
import { isWelcome } from './enforce.ts'
import { createSlotSummary, type SlotSummary } from './slot-summary.ts'
import {
  goalOf,
  isPlaced,
  isRoomBehind,
  isWithoutPlace,
  putShutdown,
  putTask,
  slotsOf,
  type TaskSlot,
  takenSlots,
} from './slots.ts'
import { nextStateOf, provedAtMs, servingOf, updateConfigOf } from './update-settings.ts'

/** How long a task waits for others: to leave it room, or to serve while its slot changes. */
const roomMsMax = 15_000

/** One slot, with the newest of those that should live there. */
interface Handover {
  readonly service: Service
  readonly slot: TaskSlot
  readonly newest: Task
  readonly summary: SlotSummary
}

/** Moves the tasks of each slot on: ends those that are replaced, lets go those that wait. */
export function handOver(pass: ControlPass, service: Service): void {
  const tasks = pass.draft.tasksOfService(service.id)
  const leaving = takenSlots(tasks.filter(({ desiredState }) => desiredState === 'remove'))
  const slots = slotsOf(tasks)
  const summary = createSlotSummary(pass, service, slots)
  for (const slot of slots) {
    const newest = slot.active.at(-1)
    if (newest === undefined || dropOutdated(pass, slot, newest)) continue
    if (!isYetToCome(newest) && dropPlaceless(pass, slot, newest)) continue
    if (dropNeedless(pass, slot, newest) || dropBetween(pass, { service, slot, newest })) continue
    if (makeRoom(pass, { service, slot, newest, summary })) continue
    const isFree = !leaving.has(slot.key)
    const latest = slot.active.findLast(({ status }) => status.state === 'running')
    if (latest !== undefined) endReplaced(pass, { service, slot, latest, summary })
    if (isFree && newest.desiredState === 'ready')
      letGo(pass, { service, slot, task: newest, summary })
    const before = slot.active.at(-2)
    if (isFree && before?.desiredState === 'ready' && !isComing(newest)) {
      letGo(pass, { service, slot, task: before, summary })
    }
  }
}

/** True for one that runs or is about to. Until then the one before it may. */
function isComing(task: Task): boolean {
  const { state } = task.status
  return (state === 'ready' || state === 'running') && !isYetToCome(task)
}

function letGo(
  pass: ControlPass,
  { service, slot, task, summary }: Omit<Handover, 'newest'> & { readonly task: Task },
): void {
  if (isHeld(pass, { service, slot, task })) return
  if (task.status.state === 'ready') {
    if (isAwaited(pass, { service, slot, task, summary })) return
    endOlder(pass, slot, task)
  }
  const isInTheWay = (other: Task | undefined): boolean =>
    other !== undefined && !isEnded(other.status.state) && !isAhead(service, slot, other, task)
  const others = slot.tasks.filter(({ id }) => id !== task.id)
  if (others.some(({ id }) => isInTheWay(pass.draft.get('task', id)))) return
  if (task.startAtMs !== undefined && task.startAtMs > pass.draft.nowMs) {
    pass.wake(task.startAtMs)
    return
  }
  const { startAtMs: _done, isHeldBack: _over, ...rest } = task
  pass.draft.put<Task>({ ...rest, desiredState: goalOf(service) })
}

/** True while the task waits for other services; it says for what. Then it goes on as it was to. */
function isHeld(
  pass: ControlPass,
  { service, slot, task }: Omit<Handover, 'newest' | 'summary'> & { readonly task: Task },
): boolean {
  if (task.hold === undefined) return false
  const wait = findWait(pass, service, task.hold.isAgain)
  const { hold, status, ...rest } = task
  if (wait !== undefined) {
    // Before that it shows what it is doing.
    if (status.state === 'ready' && status.error !== wait.text) {
      pass.draft.put<Task>({ ...task, status: { ...status, error: wait.text } })
    }
    // One that could not be prepared is tried again meanwhile.
    const { isHeldBack, startAtMs = 0, ...due } = task
    if (isHeldBack === true && startAtMs > pass.draft.nowMs) pass.wake(startAtMs)
    else if (isHeldBack === true) pass.draft.put<Task>(due)
    return true
  }
  pass.wake(pass.draft.nowMs)
  if (hold.next !== 'ready' && slot.active.length > 1) {
    // It was to run beside the other one, and has been given the place of that.
    pass.draft.put<Task>({ ...task, desiredState: 'remove' })
    putTask(pass, service, { slot: task, desiredState: 'running', from: task })
    return true
  }
  const { error: _wait, ...plain } = status
  const isTold = status.state === 'ready'
  pass.draft.put<Task>({ ...rest, status: isTold ? plain : status, desiredState: hold.next })
  return true
}

/**
 * True while the one before it serves alone, of a service that is not to stop first: another slot, which has made room,
 * comes back sooner. But not for ever: that one may fail.
 */
function isAwaited(
  pass: ControlPass,
  { service, slot, task, summary }: Omit<Handover, 'newest'> & { readonly task: Task },
): boolean {
  const isServing = slot.active.some(({ status }) => status.state === 'running')
  if (!isServing || updateConfigOf(service).order !== 'start-first') return false
  const untilMs = task.status.atMs + roomMsMax
  if (pass.draft.nowMs < untilMs && summary.isLastToServe(slot)) {
    pass.wake(untilMs)
    return true
  }
  summary.noteGone(slot)
  return false
}

/** True for a successor that does not run yet, or may run beside the task. */
function isAhead(service: Service, { tasks }: TaskSlot, other: Task, task: Task): boolean {
  const isLater = tasks.findIndex(({ id }) => id === other.id) > tasks.indexOf(task)
  const isWaiting = other.desiredState === 'ready' || other.status.state === 'pending'
  return isLater && (isWaiting || nextStateOf(service) === 'running')
}

/** Also those of lost nodes: from now on they are to end when they are seen again. */
function endOlder(pass: ControlPass, slot: TaskSlot, task: Task): void {
  for (const other of slot.tasks.slice(0, slot.tasks.indexOf(task)))
    if (isWanted(other)) putShutdown(pass, other)
}

/** One that serves is not given up for one that has only begun. */
function endReplaced(
  pass: ControlPass,
  { service, slot, latest, summary }: Omit<Handover, 'newest'> & { readonly latest: Task },
): void {
  const older = slot.tasks.slice(0, slot.tasks.indexOf(latest)).filter(isWanted)
  if (older.length === 0) return
  const atMs = provedAtMs(service, latest)
  const isProved = atMs <= pass.draft.nowMs || summary.isProvedElsewhere(latest)
  for (const other of older) {
    if (isProved || other.status.state !== 'running') putShutdown(pass, other)
    else pass.wake(atMs)
  }
}

/** A version that has waited for other services until a newer one came never runs. */
function dropOutdated(pass: ControlPass, { active }: TaskSlot, newest: Task): boolean {
  const outdated = active.filter((task) => task !== newest && isYetToCome(task))
  for (const task of outdated) putShutdown(pass, task)
  if (outdated.length > 0) pass.wake(pass.draft.nowMs)
  return outdated.length > 0
}

/** What found no node for a version that is no longer wanted need not wait any longer. */
function dropPlaceless(pass: ControlPass, { active }: TaskSlot, newest: Task): boolean {
  const needless = active.filter(
    (task) =>
      task.specVersion !== newest.specVersion &&
      task.isHeldBack !== true &&
      isWithoutPlace(pass, task),
  )
  for (const task of needless) putShutdown(pass, task)
  return needless.length > 0
}

/** A replacement without a place is not needed when the task it was to replace is back, or coming. */
function dropNeedless(pass: ControlPass, slot: TaskSlot, newest: Task): boolean {
  const { specVersion } = newest
  const isBack = (other: Task): boolean =>
    other !== newest && isPlaced(other) && other.specVersion === specVersion
  if (!slot.active.some(isBack) || !isWithoutPlace(pass, newest)) return false
  pass.draft.put<Task>({ ...newest, desiredState: 'remove' })
  return true
}

/**
 * Updates that follow each other soon leave several tasks that have not proved themselves: none of them is
 * needed beside the one that serves and the newest. True if their room may do for the newest.
 */
function dropBetween(
  pass: ControlPass,
  { service, slot, newest }: { service: Service; slot: TaskSlot; newest: Task },
): boolean {
  const others = slot.active.filter((other) => other !== newest)
  // Who is to leave its node does so for the one that has come for it.
  if (others.length < 2 || others.some((task) => !isWelcome(pass, service, task))) return false
  const serving = servingOf(service, others, pass.draft.nowMs)
  if (serving === undefined) return false
  for (const other of others) if (other !== serving) putShutdown(pass, other)
  pass.wake(pass.draft.nowMs)
  return true
}

/**
 * Start-first needs room for two. Where there is none, but what the one before holds (a port of the node, the
 * only copy that a node may have, memory) would do for the new one, that follows it.
 */
function makeRoom(pass: ControlPass, { service, slot, newest, summary }: Handover): boolean {
  const others = slot.active.filter((other) => other !== newest)
  if (newest.desiredState === 'ready' || others.length === 0) return false
  if (!isWithoutPlace(pass, newest)) return false
  if (!isRoomBehind(pass, others, newest) || summary.isLastToStay(slot)) return false
  const untilMs = newest.createdAtMs + roomMsMax
  if (pass.draft.nowMs < untilMs && summary.isRoomSoon(newest)) {
    pass.wake(untilMs)
    return false
  }
  summary.noteLeaving(slot)
  pass.draft.put<Task>({ ...newest, desiredState: 'remove' })
  const { restarts } = newest
  putTask(pass, service, {
    slot: newest,
    desiredState: 'ready',
    from: newest,
    ...defined({ restarts }),
  })
  return true
}
