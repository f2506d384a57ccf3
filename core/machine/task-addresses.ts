// Keeps a node from running two containers with the same overlay address. The managers start a task
// only after its predecessor has ended, but a node that was disconnected may have kept the
// predecessor running or restarted it.

import { sharesAddress } from '../allocate/slot-addresses.ts'
import { isWanted, taskName } from '../object/task.ts'
import { isRunning, type TaskDriver } from './task-driver.ts'

/**
 * Returns a status message that names the stopping task that still uses one of this task's
 * addresses, or '' if there is no such task.
 */
export function addressWait({ task }: TaskDriver, drivers: Iterable<TaskDriver>): string {
  if (task.networks.length === 0) return ''
  for (const other of drivers) {
    const isStopping = other.isUnassigned || !isWanted(other.task)
    const isUsing = isRunning(other) || other.operation === 'start'
    if (isStopping && isUsing && sharesAddress(task, other.task)) {
      return `waiting for ${taskName(other.task)} to stop, because that task still uses the slot's address`
    }
  }
  return ''
}
