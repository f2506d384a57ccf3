// This controller stops the old task of a client early, if a dependency needs its room and the client cannot go
// first (room-order.ts). That is the case if the dependency is a job, has no working old version, or has
// `restart: true`. It is the only exception to rule 1 of docs/releases.md that Skep chooses itself.
//
//   db     old, unhealthy ------------------------------> stopped    new runs
//   web    old runs ----- new is prepared --> old stops                       new runs
//
// The successor must be prepared on that node, so that the client never stops for a version that cannot follow.

import type { NodeId } from '../base/id.ts'
import type { Service } from '../object/service.ts'
import { isWaitingVersion, type Task } from '../object/task.ts'
import { type ControlPass, tasksIn } from './controller.ts'
import { findWait } from './dependencies.ts'
import { roomNeededFrom } from './room-order.ts'
import { isActive, putShutdown, slotsOf, unendedOf } from './slots.ts'
import { serviceOn } from './version/node-version.ts'
import { isShrinking, roomCheckMs } from './version/obstacle.ts'

export function yieldRoom(pass: ControlPass, service: Service): void {
  const keys = slotsInTheWay(pass, service)
  if (keys.size === 0) return
  for (const { key, active } of slotsOf(tasksIn(pass, service))) {
    const successor = active.at(-1)
    if (!keys.has(key) || successor?.status.state !== 'ready' || !isWaitingVersion(successor))
      continue
    for (const old of active.slice(0, -1)) putShutdown(pass, { ...old, hasYielded: true })
  }
}

/** Returns the keys of the slots whose old task keeps a service from starting, for which their new version waits. */
export function slotsInTheWay(pass: ControlPass, service: Service): ReadonlySet<string> {
  const tasks = unendedOf(tasksIn(pass, service)).filter(isActive)
  if (!tasks.some(isWaitingVersion) || !tasks.some((task) => isShrinking(task, service)))
    return new Set()
  // The tasks of an indirect dependency start no pass for this service.
  pass.wake(pass.draft.nowMs + roomCheckMs)
  return new Set(
    roomNeededFrom(pass, service)
      .filter(({ task, nodeId }) => leadsTo(pass, service, task, nodeId))
      .map(({ key }) => key),
  )
}

/** Reports whether the service is waiting for the task's service at this moment, directly or through others. */
function leadsTo(pass: ControlPass, service: Service, task: Task, nodeId: NodeId): boolean {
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
