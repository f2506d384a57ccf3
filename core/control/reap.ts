// This controller deletes finished tasks from the store. A task with the desired state `remove` is
// deleted as soon as its node reports that the task has stopped. Other tasks are kept as the slot's
// history, up to the history limit.

import { holdsAddresses, tasksToInheritFrom } from '../allocate/addresses.ts'
import type { ServiceId } from '../base/id.ts'
import { trustedNodesOf } from '../object/cluster.ts'
import { hasLongGrace } from '../object/lease.ts'
import type { Service } from '../object/service.ts'
import { isEnded, isWaitingVersion, isWanted, type Task } from '../object/task.ts'
import { isTrusted } from '../spec/constraint.ts'
import { withoutStop } from '../spec/stopped.ts'
import { mayRunOn, mustLeave } from '../spec/trusted-nodes.ts'
import type { View } from '../store/view.ts'
import type { ControlPass } from './controller.ts'
import { hasCompleted, slotsOf, type TaskSlot } from './slots.ts'
import { isUnderWay } from './update-settings.ts'
import { evidenceOf } from './version/fallback.ts'
import { offeredOn } from './version/node-version.ts'

/**
 * Deletes a service's finished tasks if those tasks are no longer needed. Also handles removed
 * services whose tasks are still stopping.
 */
export function reapTasks(pass: ControlPass, serviceId: ServiceId): void {
  const service = pass.draft.get('service', serviceId)
  for (const task of pass.draft.tasksOfService(serviceId)) {
    const isToVanish = task.desiredState === 'remove' || hasLostSlot(pass.draft, service, task)
    if (isToVanish && !task.linger && isGone(pass.draft, task)) pass.draft.remove('task', task.id)
  }
  const limit = pass.draft.cluster()?.spec.orchestration.taskHistoryLimit ?? 0
  const hasTrust = trustedNodesOf(pass.draft.cluster()?.spec) !== undefined
  const isExposed = (task: Task): boolean =>
    hasTrust && isOnUntrustedNode(pass.draft, service, task)
  for (const slot of slotsOf(pass.draft.tasksOfService(serviceId))) {
    const isLong = limit >= 0 && slot.tasks.length > limit
    if (!isLong && !(hasTrust && slot.tasks.some(isExposed))) continue
    const reserving = tasksToInheritFrom(slot.tasks).filter((task) => !isExposed(task))
    const inUse = [
      ...tasksInUse(slot),
      ...(service ? evidenceOf(pass.draft, service, slot, pass.draft.nowMs) : []),
    ]
    const isNeeded = (task: Task): boolean =>
      inUse.includes(task) || isCounted(pass.draft, service, task) || reserving.includes(task)
    for (const task of slot.tasks.filter(isExposed)) withdrawCompleted(pass, service, task)
    const old = slot.tasks.filter((task) => !isNeeded(task))
    const kept = Math.max(limit, slot.active.length, isInTrial(service, slot) ? triesKept : 1)
    const excess = isLong ? slot.tasks.length - kept : 0
    // An old task that must stay does not displace a newer one, which records how the slot is doing now.
    for (const [at, task] of old.entries()) {
      const isExcess = at < excess && task !== slot.tasks.at(-1)
      if ((isExcess || isExposed(task)) && isGone(pass.draft, task))
        pass.draft.remove('task', task.id)
    }
  }
}

/** A node keeps the spec, the container and the logs of a finished task, so it must still be meant to have them. */
function isOnUntrustedNode(view: View, service: Service | undefined, task: Task): boolean {
  const node = view.get('node', task.nodeId ?? '')
  if (node === undefined || service === undefined || isTrusted(node)) return false
  return !mayRunOn(withoutStop(service.spec), node)
}

/** A replicated job would repeat the work of a deleted task, so its task only leaves the node. */
function withdrawCompleted({ draft }: ControlPass, service: Service | undefined, task: Task): void {
  const { nodeId = '', ...rest } = task
  const node = draft.get('node', nodeId)
  if (node === undefined || !isCounted(draft, service, task) || !mustLeave(service, task, node))
    return
  if (task.slot === 0) draft.remove('task', task.id)
  else draft.put<Task>(rest)
}

/**
 * Returns the tasks whose specs a slot may still run. The node of a global service stays on its version
 * while it is absent, and afterwards until its migration has succeeded. That node would remove the
 * container of a deleted task, and only the task records which version to restart.
 */
export function tasksInUse({ number, tasks, active }: TaskSlot): readonly Task[] {
  if (number > 0) return active
  const last = tasks.findLast((task) => !isWaitingVersion(task))
  const mayResume = (task: Task): boolean => {
    const { state, container } = task.status
    if (task.jobIteration !== undefined || state === 'shutdown') return false
    return task === last || (state === 'orphaned' && isWanted(task) && container !== undefined)
  }
  return tasks.filter((task) => active.includes(task) || mayResume(task))
}

/**
 * Reports whether the task belongs to a global service and its node was removed. Old tasks are
 * normally deleted when newer tasks exceed the history limit. A removed node gets no newer tasks,
 * so this task would otherwise be kept forever.
 */
function hasLostSlot(view: View, service: Service | undefined, task: Task): boolean {
  if (task.slot !== 0 || task.nodeId === undefined || isCounted(view, service, task)) return false
  return view.get('node', task.nodeId) === undefined
}

/**
 * The number of tasks that are kept for a slot (replica) while controllers still need to count the
 * slot's failures. This number applies even if the history limit is lower.
 */
const triesKept = 5

/**
 * Reports whether an update is in progress, or a replacement is being tried alongside a working
 * task.
 */
function isInTrial(service: Service | undefined, { tasks, active }: TaskSlot): boolean {
  const [first] = active
  return isUnderWay(service?.updateStatus) || (first !== undefined && tasks.at(-1) !== first)
}

/**
 * Reports whether the task completed in the job's current run. If such a task were deleted, the job
 * would repeat the task's work.
 */
function isCounted(view: View, service: Service | undefined, task: Task): boolean {
  if (service === undefined || !hasCompleted(task)) return false
  return task.jobIteration === offeredOn(view, service, task.nodeId).job?.iteration
}

/**
 * Reports whether it is certain that no node is running the task. This is the case if the task has
 * finished, if it was never scheduled, or if its node was removed. A task that might still run on
 * an unreachable node is kept, so that its network addresses stay reserved, and so that `status` can
 * name its container if that is slow to stop.
 */
function isGone(view: View, task: Task): boolean {
  const isSlow = task.status.state === 'orphaned' && hasLongGrace(task)
  if ((task.networks.length > 0 || isSlow) && holdsAddresses(view, task)) return false
  const isPlaced =
    task.status.state !== 'pending' &&
    task.nodeId !== undefined &&
    view.get('node', task.nodeId) !== undefined
  return isEnded(task.status.state) || !isPlaced
}
