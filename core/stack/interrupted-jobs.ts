// Warns if a change stops a job that is still at work, such as a migration.

import { startsRun } from '../control/jobs.ts'
import { isOutsidePilot } from '../control/version/node-version.ts'
import { listNodes } from '../object/node.ts'
import { scheduleLabel } from '../object/schedule.ts'
import type { Service, ServiceSpec } from '../object/service.ts'
import { isStarted, isWanted, type Task } from '../object/task.ts'
import type { View } from '../store/view.ts'

/** A change does not reach the nodes that a pilot holds. */
export function interruptionWarnings(
  view: View,
  before: Service,
  spec: ServiceSpec,
): readonly string[] {
  if (before.job === undefined || !startsRun(before, spec, Boolean(spec.labels[scheduleLabel])))
    return []
  return stopWarnings(view, before, ({ nodeId }) => !isOutsidePilot(view, before, nodeId))
}

/** A promotion replaces the earlier runs of a job with the pilot's. */
export function promotedJobWarnings(view: View, services: readonly Service[]): readonly string[] {
  return services
    .filter(({ pilot }) => pilot)
    .flatMap((each) =>
      stopWarnings(view, each, (task) => task.jobIteration !== each.job?.iteration),
    )
}

function stopWarnings(
  view: View,
  { id, spec, job }: Service,
  isStopped: (task: Task) => boolean,
): readonly string[] {
  const tasks = (job ? view.tasksOfService(id) : []).filter(
    (task) => (task.slot === 0 ? mayBeWorking(task) : isAtWork(task)) && isStopped(task),
  )
  if (tasks.length === 0) return []
  const nodes = tasks.flatMap(({ nodeId }) => view.get('node', nodeId ?? '') ?? [])
  const isUnknown = nodes.every(({ status }) => status.state === 'down')
  const fact = isUnknown
    ? `was still running when the cluster lost ${listNodes(nodes)}. If it has not finished when its node returns, a`
    : 'is still running. A'
  return [
    `Job ${spec.name} ${fact} new run stops it, which can leave its work half done. Unless a job hangs, let it finish before the next change.`,
  ]
}

function isAtWork(task: Task): boolean {
  return isStarted(task) && isWanted(task)
}

/** The node of a global job goes on with its run while it is disconnected. */
function mayBeWorking(task: Task): boolean {
  const { state, container } = task.status
  return isAtWork(task) || (state === 'orphaned' && isWanted(task) && container !== undefined)
}
