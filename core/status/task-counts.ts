// Counts the tasks of a service for lists and metrics.

import { nodesOfAny } from '../control/absence.ts'
import { hasCompleted, hasEverStarted, slotsOf } from '../control/slots.ts'
import { isDueOn, offeredOn } from '../control/version/node-version.ts'
import { isAvailable, isCutOff } from '../object/node.ts'
import { isOnEachNode } from '../object/node-scope.ts'
import { scheduleLabel } from '../object/schedule.ts'
import { isGlobal, type Service } from '../object/service.ts'
import { slotKey, type Task } from '../object/task.ts'
import { isPeriodic } from '../schedule/restart-policy.ts'
import type { ServiceCounts } from '../store/query.ts'
import type { View } from '../store/view.ts'

/** Counts a service's tasks for the REPLICAS column of `service ls`. */
export function countTasks(view: View, service: Service): ServiceCounts {
  const { mode } = service.spec
  let running = 0
  let completed = 0
  let desiredGlobal = 0
  for (const task of view.tasksOfService(service.id)) {
    const { state } = task.status
    if (service.job !== undefined) {
      if (!isOfCurrentRun(view, service, task)) continue
      if (state === 'complete' && !isOwed(view, service, task.nodeId)) completed++
    }
    // The controllers normally end the tasks of a lost node, but a bug may have stopped them.
    if (state === 'running' && !isCutOff(view.get('node', task.nodeId ?? ''), task.id)) running++
    const isAwaited = task.desiredState === 'complete' && state !== 'complete'
    if (task.desiredState === 'running' || isAwaited) desiredGlobal++
  }
  if (service.job === undefined) completed = countFinishedSlots(view, service)
  if (mode.type === 'global') desiredGlobal += countWaitingNodes(view.tasksOfService(service.id))
  if (mode.type === 'global-job' && (isOnEachNode(service.spec.labels) || service.pilot))
    desiredGlobal = countUnfinishedNodes(view, service)
  if (isGlobal(mode)) return { running, desired: desiredGlobal, completed }
  const desired = mode.type === 'replicated' ? mode.replicas : mode.maxConcurrent
  return { running, desired, completed }
}

/** Reports whether the task belongs to the run of a job that its node is offered, or to no job. */
export function isOfCurrentRun(view: View, service: Service, task: Task): boolean {
  return (
    service.job === undefined ||
    task.jobIteration === offeredOn(view, service, task.nodeId).job?.iteration
  )
}

/** Counts the nodes that have not completed a job. Unlike in Swarm, these include the failed ones. */
function countUnfinishedNodes(view: View, service: Service): number {
  const nodeIds = new Set<Task['nodeId']>(
    nodesOfAny(view, [service.spec])
      .filter(isAvailable)
      .map(({ id }) => id),
  )
  return slotsOf(
    view.tasksOfService(service.id).filter((task) => isOfCurrentRun(view, service, task)),
  ).filter(
    ({ tasks, active }) =>
      (!tasks.some(hasCompleted) || isOwed(view, service, tasks[0]?.nodeId)) &&
      (active.length > 0 || nodeIds.has(tasks[0]?.nodeId)),
  ).length
}

/** Reports whether a held box has yet to run the job of a release. A scheduled job runs in any version. */
function isOwed(view: View, service: Service, nodeId: Task['nodeId']): boolean {
  return !service.spec.labels[scheduleLabel] && isDueOn(view, service, nodeId)
}

/** Counts the slots whose latest task has exited with code 0 and, by its policy, stays stopped or waits for long. */
function countFinishedSlots(view: View, { id, spec }: Service): number {
  const { condition = 'any', delayNs } = spec.task.restart ?? {}
  if (condition === 'any' && !isPeriodic(delayNs)) return 0
  // A drain or the loss of a node replaces the task that waits for the next run.
  const isUnstarted = (task: Task): boolean =>
    task.desiredState === 'ready' ||
    (task.desiredState === 'shutdown' && !hasEverStarted(task) && task.status.state !== 'rejected')
  const tasks = view
    .tasksOfService(id)
    .filter((task) => task.desiredState !== 'remove' && (condition !== 'any' || !isUnstarted(task)))
  const byAge = tasks.toSorted((a, b) => a.createdAtMs - b.createdAtMs)
  const latest = new Map(byAge.map((task) => [slotKey(task), task]))
  return [...latest.values()].filter(({ status }) => status.state === 'complete').length
}

/** Counts the nodes whose only task waits, for example for a migration or for its restart. */
function countWaitingNodes(tasks: readonly Task[]): number {
  const nodesWith = (state: Task['desiredState']): ReadonlySet<Task['nodeId']> =>
    new Set(tasks.filter(({ desiredState }) => desiredState === state).map(({ nodeId }) => nodeId))
  const served = nodesWith('running')
  return [...nodesWith('ready')].filter((id) => !served.has(id)).length
}
