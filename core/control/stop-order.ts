// Stops the tasks of removed services in reverse dependency order. A removed task "lingers" while
// services that depend on it are stopping: it keeps running, and keeps its names and virtual IPs.
//
//   web   running --removed--> stopping --> ended
//   db    running --removed--> lingering --------> stopping --> ended
//
// A finished job lingers too, so that the services before and after it in the order still wait for each other.
//
// Clients remove a stack one service at a time, and Docker's CLI does so in alphabetical order. A
// task therefore also lingers briefly for the dependents in its stack that have not been removed yet.

import { defined } from '../base/defined.ts'
import type { ServiceId } from '../base/id.ts'
import { estimateSize } from '../base/size.ts'
import { dependsOn, dependsOnLabel } from '../object/dependency.ts'
import { stopGraceMsOf } from '../object/lease.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import type { Service } from '../object/service.ts'
import { isEnded, isStarted, lingerMsMax, mayRun, type Task } from '../object/task.ts'
import type { Draft } from '../store/draft.ts'
import type { ControlPass } from './controller.ts'
import { hasCompleted } from './slots.ts'

/** How long a task waits for the removal of the other services of its stack. */
const removalsMs = 3_000
/** A dependent gets this time besides its grace period, mainly to drain its connections. */
const stopSlackMs = 30_000
const lookMs = 100
/** A command must fit into one log entry of 4 MiB. `endLingering` marks the remaining tasks. */
const markedBytesMax = 2 * 1024 * 1024

/** Marks the tasks of a service for removal. Call this after the service has been removed from the draft. */
export function removeTasks(draft: Draft, service: Service): void {
  const tasks = draft.tasksOfService(service.id).filter((task) => task.desiredState !== 'remove')
  const finished = service.job && tasks.findLast(hasCompleted)
  const mayLinger = (task: Task): boolean => (mayRun(task) && isStarted(task)) || task === finished
  const dependents = tasks.some(mayLinger) ? findDependents(draft, service) : []
  const { virtualIps } = service.endpoint
  // The dependencies can change without new tasks, and only the tasks outlive the service.
  const order = defined({ [dependsOnLabel]: service.spec.labels[dependsOnLabel] })
  let sizeBytes = 0
  for (const task of tasks) {
    sizeBytes += estimateSize(task)
    if (sizeBytes > markedBytesMax) return
    const isLingering = dependents.length > 0 && mayLinger(task)
    const linger = isLingering ? { sinceMs: draft.nowMs, dependents, virtualIps } : undefined
    const serviceLabels = { ...task.serviceLabels, ...order }
    draft.put<Task>({ ...task, serviceLabels, desiredState: 'remove', ...defined({ linger }) })
  }
}

/** Returns the dependents that are stopping, or that belong to the service's stack. */
function findDependents(draft: Draft, { spec: { name, labels } }: Service): readonly ServiceId[] {
  const stack = labels[namespaceLabel]
  const isDependent = (task: Task): boolean => {
    const current = draft.get('service', task.serviceId)?.spec.labels
    if (current === undefined) return dependsOn(task.serviceLabels, name)
    return stack !== undefined && current[namespaceLabel] === stack && dependsOn(current, name)
  }
  const tasks = draft
    .all('task')
    .filter((task) => (isStarted(task) || hasCompleted(task)) && isDependent(task))
  return [...new Set(tasks.map(({ serviceId }) => serviceId))].sort()
}

/** Lets the lingering tasks of a removed service stop when their dependents have stopped. */
export function endLingering(pass: ControlPass, serviceId: ServiceId): void {
  const { draft } = pass
  if (draft.get('service', serviceId) !== undefined) return
  for (const { linger, ...task } of draft.tasksOfService(serviceId)) {
    if (task.desiredState !== 'remove') draft.put<Task>({ ...task, desiredState: 'remove' })
    if (linger === undefined) continue
    const waitedMs = draft.nowMs - linger.sinceMs
    const isAwaited = (id: ServiceId): boolean =>
      draft.get('service', id) === undefined
        ? draft.tasksOfService(id).some((dependent) => isStopping(draft, dependent))
        : waitedMs < removalsMs
    const isOver = isEnded(task.status.state) && !hasCompleted(task)
    const isWaiting = !isOver && waitedMs < lingerMsMax && linger.dependents.some(isAwaited)
    if (isWaiting) pass.wake(draft.nowMs + lookMs)
    else draft.put<Task>(task)
  }
}

/** Reports whether a removed task is still running and can be expected to stop in time. */
function isStopping(draft: Draft, task: Task): boolean {
  if (hasCompleted(task)) return task.linger !== undefined
  const node = draft.get('node', task.nodeId ?? '')
  if (!isStarted(task) || node === undefined || node.status.state === 'down') return false
  const untilMs = task.updatedAtMs + stopGraceMsOf(task) + stopSlackMs
  return task.linger !== undefined || draft.nowMs < untilMs
}
