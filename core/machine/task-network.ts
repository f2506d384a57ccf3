// Keeps a guest, a task with the label skep.network-of, in the network namespace of a running task of
// the owning service. The node decides this itself, so it works without a manager too.
//
//   no owner runs      the guest waits, and its container is not created
//   the owner exits    a guest that has started is stopped and replaced, and a guest that has not
//                      started gets a new container

import { joinKeyOf, networkOwnerOf } from '../object/host-access.ts'
import { type ContainerStatus, isEnded, isWanted, type Task } from '../object/task.ts'
import type { TaskWait } from '../object/task-wait.ts'
import { isRunning, mustEnd, type TaskDriver } from './task-driver.ts'

/**
 * Returns the container whose network the task can join now. As in Compose, this is the owner's first
 * replica. During an update, it is that replica's newest running task.
 */
export function findOwner(task: Task, drivers: Iterable<TaskDriver>): ContainerStatus | undefined {
  const name = networkOwnerOf(task.serviceLabels)
  if (name === undefined) return undefined
  const wanted = [...drivers].filter(
    (other) => other.task.serviceName === name && isWanted(other.task) && !other.isUnassigned,
  )
  const slot = Math.min(...wanted.map((other) => other.task.slot))
  return wanted
    .filter((other) => other.task.slot === slot && isAlive(other) && !mustEnd(other))
    .sort((a, b) => b.task.createdAtMs - a.task.createdAtMs)[0]?.started?.container
}

/** Returns the wait for the task's owner, if the task cannot join the owner's network yet. */
export function ownerWait(task: Task, drivers: Iterable<TaskDriver>): TaskWait | undefined {
  const service = networkOwnerOf(task.serviceLabels)
  if (service === undefined || findOwner(task, drivers) !== undefined) return undefined
  return { type: 'owner', service }
}

/** Marks a guest to be stopped or created again if the container that it has joined has exited. */
export function followOwner(guest: TaskDriver, drivers: Iterable<TaskDriver>): TaskDriver {
  const { operation, joined } = guest
  const hasContainer = guest.isPrepared && !isEnded(guest.status.state)
  if (!hasContainer || guest.isDetached === true || guest.isRenewed === true) return guest
  for (const other of drivers) {
    if (other.started && isAlive(other) && joinKeyOf(other.started.container) === joined)
      return guest
  }
  if (guest.started !== undefined || operation === 'start') return { ...guest, isDetached: true }
  return mustEnd(guest) ? guest : { ...guest, isRenewed: true }
}

function isAlive(driver: TaskDriver): boolean {
  return isRunning(driver) && driver.endedPid !== driver.started?.container.pid
}
