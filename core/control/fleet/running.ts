// Reads from its tasks which version of a service a box runs.

import { defined } from '../../base/defined.ts'
import type { NodeId } from '../../base/id.ts'
import { namespaceLabel } from '../../object/name-scope.ts'
import type { Service, ServiceSpec } from '../../object/service.ts'
import { isStarted, isWaitingVersion, isWanted, type Task } from '../../object/task.ts'
import type { View } from '../../store/view.ts'
import { hasCompleted, hasEverStarted, isPlaced, slotsOf, tasksOn } from '../slots.ts'
import { isDirty } from '../task-change.ts'
import { servingOf } from '../version/trial.ts'
import type { Kept } from './records.ts'

/** Returns the task whose version a box runs, or is about to run because its predecessor has stopped. */
export function runningTaskOf(view: View, target: Service, nodeId: NodeId): Task | undefined {
  const tasks = slotsOf(tasksOn(view, target, nodeId))[0]?.tasks ?? []
  if (target.job !== undefined) return tasks.findLast(hasRun)
  const live = tasks.filter(
    (task) =>
      isWanted(task) &&
      !isWaitingVersion(task) &&
      (isPlaced(task) || task.status.state === 'orphaned'),
  )
  const onTrial = live.find((task) => isStarted(task) && !isDirty(target, task))
  return onTrial ?? servingOf(live) ?? live[0] ?? tasks.findLast(hasRun)
}

export function versionOf(task: Task): NonNullable<Kept> {
  const { spec, specVersion, serviceLabels, ports, imageId, registryAuth, jobIteration } = task
  const { hasClusterSocket } = task
  const optional = defined({ imageId, registryAuth, jobIteration, hasClusterSocket })
  return { spec, specVersion, serviceLabels, ports, ...optional }
}

/** Reports whether any task of the stack has started on the box. Other boxes have nothing to keep. */
export function hasBegun(view: View, { labels }: ServiceSpec, nodeId: NodeId): boolean {
  return view
    .tasksOfNode(nodeId)
    .filter((task) => view.get('service', task.serviceId) !== undefined)
    .some((task) => task.serviceLabels[namespaceLabel] === labels[namespaceLabel] && hasRun(task))
}

export function hasRunOn(view: View, service: Service, nodeId: NodeId): boolean {
  return tasksOn(view, service, nodeId).some(hasRun)
}

export function hasRun(task: Task): boolean {
  return task.downloadFor === undefined && (hasEverStarted(task) || hasCompleted(task))
}
