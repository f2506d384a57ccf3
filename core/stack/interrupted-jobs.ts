// Warns if a change stops a job that is still at work, such as a migration.

import { startsRun } from '../control/jobs.ts'
import { scheduleLabel } from '../object/schedule.ts'
import type { Service, ServiceSpec } from '../object/service.ts'
import { isStarted, isWanted, type Task } from '../object/task.ts'
import type { View } from '../store/view.ts'

export function interruptionWarnings(
  view: View,
  before: Service,
  spec: ServiceSpec,
): readonly string[] {
  if (before.job === undefined) return []
  if (!startsRun(before, spec, Boolean(spec.labels[scheduleLabel]))) return []
  // A node that is down finishes its run without learning of the change.
  const isAtWork = (task: Task): boolean =>
    isStarted(task) &&
    isWanted(task) &&
    view.get('node', task.nodeId ?? '')?.status.state === 'ready'
  if (!view.tasksOfService(before.id).some(isAtWork)) return []
  return [
    `Job ${spec.name} is still running. A new run stops it, which can leave its work half done. Unless a job hangs, let it finish first.`,
  ]
}
