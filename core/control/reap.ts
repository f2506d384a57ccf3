// Reap: takes ended tasks out of the store. Those that were to vanish go as soon as their node has
// said that they ended; of the rest each slot keeps a history.

import { holdsAddresses } from '../allocate/addresses.ts'
import type { ServiceId } from '../base/id.ts'
import type { Service } from '../object/service.ts'
import { isEnded, type Task } from '../object/task.ts'
import type { View } from '../store/view.ts'
import type { ControlPass } from './controller.ts'
import { hasCompleted, isActive, slotsOf, type TaskSlot } from './slots.ts'
import { isUnderWay } from './update.ts'

/** One pass for a service, also for one that is gone and whose tasks are still ending. */
export function reapTasks(pass: ControlPass, serviceId: ServiceId): void {
  const service = pass.draft.get('service', serviceId)
  const tasks: Task[] = []
  for (const task of pass.draft.tasksOfService(serviceId)) {
    const isToVanish = task.desiredState === 'remove' || hasLostSlot(pass.draft, service, task)
    if (isToVanish && isGone(pass.draft, task)) pass.draft.remove('task', task.id)
    else tasks.push(task)
  }
  const limit = pass.draft.cluster()?.spec.orchestration.taskHistoryLimit ?? 0
  if (limit < 0) return
  for (const slot of slotsOf(tasks)) {
    const old = slot.tasks.filter(
      (task) => !isActive(task) && !isCounted(service, task) && isGone(pass.draft, task),
    )
    const kept = Math.max(limit, slot.active.length, isInTrial(service, slot) ? triesKept : 1)
    const excess = Math.min(old.length, slot.tasks.length - kept)
    for (const task of old.slice(0, Math.max(0, excess))) pass.draft.remove('task', task.id)
  }
}

/** The slot of a global service is a node, and goes with it: no later task would push this one out. */
function hasLostSlot(view: View, service: Service | undefined, task: Task): boolean {
  if (task.slot !== 0 || task.nodeId === undefined || isCounted(service, task)) return false
  return view.get('node', task.nodeId) === undefined
}

/** How many a slot keeps, whatever the limit, for as long as what failed there decides what comes next. */
const triesKept = 5

/** True while an update goes on, or somebody is tried out beside a task that works. */
function isInTrial(service: Service | undefined, { tasks, active }: TaskSlot): boolean {
  const [first] = active
  return isUnderWay(service?.updateStatus) || (first !== undefined && tasks.at(-1) !== first)
}

/** What a job has completed in its present run is no history yet: without it, it would run again. */
function isCounted(service: Service | undefined, task: Task): boolean {
  return hasCompleted(task) && task.jobIteration === service?.job?.iteration
}

/**
 * True if no node runs it: it ended, or never had a node, or that was removed and will not say what
 * became of it. While a node that is not heard of may run it, the addresses that it has on networks are
 * remembered by it.
 */
function isGone(view: View, task: Task): boolean {
  if (task.networks.length > 0 && holdsAddresses(view, task)) return false
  const isPlaced =
    task.status.state !== 'pending' &&
    task.nodeId !== undefined &&
    view.get('node', task.nodeId) !== undefined
  return isEnded(task.status.state) || !isPlaced
}
