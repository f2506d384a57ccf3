// Decides the order in which a node restarts its tasks while no manager is reachable, for example
// after a power failure that also affected the managers. Only dependencies on local tasks count,
// because the node knows nothing about remote tasks and should not wait for them.

import { expectedUntilMs, waitText } from '../control/dependencies.ts'
import { knownDependencies } from '../object/dependency.ts'
import { isWanted } from '../object/task.ts'
import { healthMessages, isAwaitingHealth } from '../spec/lifecycle-labels.ts'
import type { TaskDriver } from './task-driver.ts'

/** The dependency that a task is waiting for, and the deadline of the wait. */
export interface LocalWait {
  readonly text: string
  readonly untilMs: number
}

/**
 * Returns the dependency that a task must wait for, or undefined if the task may start. Tasks that
 * a manager starts never wait here, because the manager has already taken their dependencies into
 * account.
 */
export function findLocalWait(
  { task, restarts }: TaskDriver,
  drivers: Iterable<TaskDriver>,
  nowMs: number,
): LocalWait | undefined {
  const dependencies = restarts === undefined ? [] : knownDependencies(task.serviceLabels)
  if (dependencies.length === 0) return undefined
  const wanted = [...drivers].filter((other) => isWanted(other.task) && !other.isUnassigned)
  for (const dependency of dependencies) {
    const { service, condition } = dependency
    const others = wanted.filter((driver) => driver.task.serviceName === service)
    const isThere = ({ status: { state, message } }: TaskDriver): boolean =>
      condition === 'started'
        ? state === 'running' || state === 'starting'
        : state === 'running' && !isAwaitingHealth(message)
    if (condition === 'completed' || others.some(isThere)) continue
    const untilMs = Math.max(
      0,
      ...others.map(({ status, ...other }) =>
        expectedUntilMs({
          sinceMs: status.atMs,
          isUnderWay: status.state === 'starting' || status.message === healthMessages.starting,
          restarts: other.restarts,
        }),
      ),
    )
    if (untilMs > nowMs) return { text: waitText(dependency), untilMs }
  }
  return undefined
}
