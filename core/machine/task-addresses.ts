// Keeps a node from running two containers with the same overlay address. The managers start a task
// only after its predecessor has ended, but a node that was disconnected may have kept the
// predecessor running or restarted it.

import { sharesAddress } from '../allocate/slot-addresses.ts'
import { isOnEachNode } from '../object/node-scope.ts'
import { isWanted, taskName } from '../object/task.ts'
import type { TaskWait } from '../object/task-wait.ts'
import { isRunning, type TaskDriver } from './task-driver.ts'

/** Returns the wait for a stopping task that still uses one of this task's addresses, if any. */
export function addressWait(
  { task }: TaskDriver,
  drivers: Iterable<TaskDriver>,
): TaskWait | undefined {
  if (task.networks.length === 0 && task.slot > 0) return undefined
  for (const other of drivers) {
    const isStopping = other.isUnassigned || !isWanted(other.task)
    if (!isStopping || !(isRunning(other) || other.operation === 'start')) continue
    if (sharesAddress(task, other.task)) {
      const subject = `${taskName(other.task)} to stop, because that task still uses the slot's address`
      return { type: 'local', subject }
    }
    // A restored leader does not know the predecessor, which may have the task's ports.
    if (task.slot === 0 && other.isUnassigned && other.task.serviceName === task.serviceName)
      return { type: 'local', subject: `${taskName(other.task)} to stop` }
  }
  return undefined
}

/** Returns the wait for a task whose network a restored leader has never known, and whose subnet it may have given away. */
export function subnetWait(
  { task }: TaskDriver,
  drivers: Iterable<TaskDriver>,
): TaskWait | undefined {
  const own = new Set(task.spec.networks.map(({ target }) => target))
  if (own.size === 0 || !isOnEachNode(task.serviceLabels)) return undefined
  const other = [...drivers].find(
    (each) =>
      each.isUnassigned &&
      (isRunning(each) || each.operation !== undefined) &&
      each.task.spec.networks.some(({ target }) => !own.has(target)),
  )
  return other && { type: 'local', subject: `${taskName(other.task)} to stop` }
}
