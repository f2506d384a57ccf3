// This controller stops the old task of a client early, if the repair of a failing dependency needs its room. The
// client cannot go first (room-order.ts), and could not be deployed on its own either, because it would wait for
// the dependency. This is an exception to rule 1 of docs/releases.md.
//
//   db     old, unhealthy ------------------------------> stopped    new runs
//   web    old runs ----- new is prepared --> old stops                       new runs
//
// The successors of all such clients must be prepared, so that none stops for a version that cannot follow. A client
// whose dependency works is never stopped, because its old version may not fit again if the release fails.

import type { NodeId } from '../base/id.ts'
import type { Service } from '../object/service.ts'
import { isPrevented, isStarted, isWaitingVersion, mayRun, type Task } from '../object/task.ts'
import { type ControlPass, tasksIn } from './controller.ts'
import { findWaits } from './dependencies.ts'
import { mayResume } from './global.ts'
import { putTask } from './new-tasks.ts'
import { type Need, waitsFor } from './room-order.ts'
import { needsOf } from './room-turn.ts'
import { hasEverStarted, putShutdown, slotsOf, type TaskSlot } from './slots.ts'
import { isDirty } from './task-change.ts'
import { retryAtMs } from './update-settings.ts'
import { deployedAtMs, failureOf, hasCrashed } from './version/failure.ts'
import { serviceOn } from './version/node-version.ts'
import { isRefused, roomCheckMs, slotOf } from './version/obstacle.ts'

export function yieldRoom(pass: ControlPass, service: Service): void {
  resumeYielded(pass, service)
  const needs = needsOf(pass, service).filter(({ task }) => isRepair(pass, task))
  const repaired = new Set(needs.map(({ task }) => task.serviceName))
  for (const { slot, holders, nodeId } of needs) {
    const canFollow = (holder: Need['holders'][number]): boolean =>
      canStop(holder.slot) && waitsOnlyFor(pass, holder.service, repaired, nodeId)
    if (!holders.every(canFollow)) continue
    for (const old of slot.active.slice(0, -1)) putShutdown(pass, { ...old, hasYielded: true })
  }
}

/** Restarts the old version if the repair has not used its room, and will not try again. */
function resumeYielded(pass: ControlPass, service: Service): void {
  const { draft } = pass
  if (!tasksIn(pass, service).some(({ hasYielded }) => hasYielded)) return
  for (const { tasks, active } of slotsOf(tasksIn(pass, service))) {
    const old = tasks.findLast(({ hasYielded }) => hasYielded)
    if (old === undefined || !isDirty(service, old) || !active.every(isWaitingVersion)) continue
    const later = tasks.slice(tasks.indexOf(old) + 1)
    if (later.some((each) => each.specVersion === old.specVersion || hasEverStarted(each))) continue
    pass.wake(draft.nowMs + roomCheckMs)
    const node = draft.get('node', old.nodeId ?? '')
    if (node && !isRoomWanted(pass, service, node.id) && mayResume(draft, service, old, node))
      putTask(pass, service, { slot: old, desiredState: 'ready', from: old })
  }
}

/** Reports whether a dependency of the service is about to take room on the node. */
function isRoomWanted(pass: ControlPass, service: Service, nodeId: NodeId): boolean {
  const { draft } = pass
  // The scheduler has yet to see a task of this pass, and a repair may wait for a second client.
  const pending = draft
    .pendingTasks()
    .filter((task) => (task.nodeId ?? nodeId) === nodeId)
    .filter((task) => task.version === draft.index || (isRefused(task) && isRepair(pass, task)))
  // A full disk ends an attempt, and the next one follows within seconds.
  const prevented = draft
    .tasksOfNode(nodeId)
    .filter((task) => isPrevented(task.status) && draft.nowMs < retryAtMs([task]) + roomCheckMs)
  return [...pending, ...prevented].some((task) => waitsFor(draft, service, task.serviceName))
}

function canStop({ active }: TaskSlot): boolean {
  const [successor, ...older] = active.toReversed()
  // The room of a stopped task is free immediately, although its node may be about to start it.
  const isLaunching = older.some((old) => mayRun(old) && !isStarted(old))
  return successor?.status.state === 'ready' && isWaitingVersion(successor) && !isLaunching
}

/** Reports whether the task is the first attempt to replace a server that is failing or has stopped. */
function isRepair({ draft }: ControlPass, task: Task): boolean {
  const tasks = slotOf(draft, task)?.tasks ?? []
  const [older] = slotsOf(tasks.filter((each) => each.specVersion < task.specVersion))
  if (task.jobIteration !== undefined || older === undefined) return false
  // Each further attempt would stop the client again.
  const hasFailed = (each: Task): boolean =>
    each.specVersion === task.specVersion &&
    each.createdAtMs >= deployedAtMs(draft, task) &&
    hasCrashed(each)
  const hasStopped = older.active.length === 0 && older.tasks.at(-1)?.status.state !== 'complete'
  return (hasStopped || failureOf(older, draft.nowMs) !== undefined) && !tasks.some(hasFailed)
}

/** Reports whether the service is waiting, and each of its waits leads to one of the named services. */
function waitsOnlyFor(
  pass: ControlPass,
  service: Service,
  names: ReadonlySet<string>,
  nodeId: NodeId,
): boolean {
  const { draft } = pass
  // The loop also visits the names that it adds.
  const waiting = new Set([service.spec.name])
  for (const name of waiting) {
    const stored = draft.named('service', name)
    const waits = stored ? findWaits(pass, serviceOn(draft, stored, nodeId), false, nodeId) : []
    if (waits.length === 0 || waits.some(({ isFailing }) => isFailing)) return false
    for (const wait of waits) if (!names.has(wait.service)) waiting.add(wait.service)
  }
  return true
}
