// Applies the cluster's `TaskDefaults.LogDriver`. Only the copy of a task that is sent to its node gets
// the driver, so a new default changes no stored spec and affects only containers that are created later.

import type { Task } from '../object/task.ts'
import type { View } from '../store/view.ts'

/** The scheduler ignores the default, so a node that lacks the driver keeps its own default. */
export function withDefaultLogDriver(view: View, task: Task): Task {
  const logDriver = view.cluster()?.spec.taskDefaults.logDriver
  if (logDriver === undefined) return task
  const own = task.spec.logDriver
  if (own?.name || Object.keys(own?.options ?? {}).length > 0) return task
  const plugins = view.get('node', task.nodeId ?? '')?.description?.engine.plugins ?? []
  const isAvailable =
    ['', 'none', 'json-file'].includes(logDriver.name) ||
    plugins.some(
      ({ type, name }) =>
        type === 'Log' && [logDriver.name, `${logDriver.name}:latest`].includes(name),
    )
  return isAvailable ? { ...task, spec: { ...task.spec, logDriver } } : task
}
