// Decides the order in which a node restarts its tasks while no manager is reachable, for example
// after a power failure that also affected the managers. The node knows nothing about remote tasks,
// so it can only give their nodes time to boot. A shutdown stops the tasks in the reverse order.

import type { TaskId } from '../base/id.ts'
import { expectedUntilMs } from '../control/patience.ts'
import { shutdownGraceSecondsMax } from '../object/defaults.ts'
import {
  type Dependency,
  knownDependencies,
  restartDependencies,
  type ShutdownTurn,
} from '../object/dependency.ts'
import { stopGraceMsOf } from '../object/lease.ts'
import { isOnEachNode } from '../object/node-scope.ts'
import { isWanted, type Task } from '../object/task.ts'
import { parseTaskWait, type TaskWait } from '../object/task-wait.ts'
import { healthMessages, isAwaitingHealth } from '../spec/lifecycle-labels.ts'
import type { TaskDriver } from './task-driver.ts'

/** The dependency that a task is waiting for, and the deadline of the wait. */
export interface LocalWait {
  readonly wait: TaskWait
  readonly untilMs: number
}

/**
 * Returns the dependency that a task must wait for, or undefined if the task may start. Tasks that
 * a manager starts never wait here, because the manager has already taken their dependencies into
 * account. A box's job is the exception: if the box has rebooted since then, the job would run before its
 * database. `aloneSinceMs` is set while the node runs without a manager.
 */
export function findLocalWait(
  { task, restarts }: TaskDriver,
  drivers: Iterable<TaskDriver>,
  { nowMs, aloneSinceMs }: { readonly nowMs: number; readonly aloneSinceMs: number | undefined },
): LocalWait | undefined {
  const isBoxJob = task.jobIteration !== undefined && isOnEachNode(task.serviceLabels)
  if (restarts === undefined && aloneSinceMs === undefined && !isBoxJob) return undefined
  if (knownDependencies(task.serviceLabels).length === 0) return undefined
  const all = [...drivers]
  const dependencies = dependenciesAmong(all.map((driver) => driver.task))(task)
  const wanted = all.filter((other) => isWanted(other.task) && !other.isUnassigned)
  for (const { service, condition } of dependencies) {
    const others = wanted.filter((driver) => driver.task.serviceName === service)
    const isThere = ({ status: { state, message } }: TaskDriver): boolean =>
      condition === 'started'
        ? state === 'running' || state === 'starting'
        : state === 'running' && !isAwaitingHealth(message)
    if (others.some((other) => isThere(other) || isCompletedJob(other))) continue
    const untilMs = Math.max(
      0,
      ...others.map(({ status, ...other }) =>
        expectedUntilMs({
          sinceMs: Math.max(status.atMs, aloneSinceMs ?? -Infinity),
          isUnderWay:
            status.state === 'starting' ||
            status.message === healthMessages.starting ||
            parseTaskWait(status.error)?.type === 'dependency',
          restarts: other.restarts,
        }),
      ),
    )
    if (untilMs > nowMs) return { wait: { type: 'dependency', service, condition }, untilMs }
  }
  return undefined
}

export function isCompletedJob({ task, status }: TaskDriver): boolean {
  return task.jobIteration !== undefined && status.state === 'complete'
}

/** Returns the names of the services that depend, directly or not, on a service of another node. */
export function findRemoteDependents(drivers: Iterable<TaskDriver>): ReadonlySet<string> {
  const tasks = [...drivers].map(({ task }) => task).filter(isWanted)
  const dependents = dependentsByName(
    tasks.filter((task) => !isOnEachNode(task.serviceLabels)),
    [],
  )
  const local = new Set(tasks.map(({ serviceName }) => serviceName))
  const found = new Set([...dependents.keys()].filter((name) => !local.has(name)))
  for (const name of found) {
    for (const { serviceName } of dependents.get(name) ?? []) found.add(serviceName)
  }
  return found
}

/** The time that an engine may need to kill a container whose grace period is over. */
const killMs = 5_000

/**
 * Returns the turns of the tasks on which others depend. Every task keeps its whole grace period
 * within the time limit of a shutdown, even if it then stops before its dependents. `known` also
 * contains the node's finished jobs.
 */
export function planShutdown(
  running: readonly Task[],
  known = running,
): ReadonlyMap<TaskId, ShutdownTurn> {
  const dependents = dependentsByName(running, known)
  const turns = new Map<TaskId, ShutdownTurn>()
  const turnOf = (task: Task): ShutdownTurn => {
    const known = turns.get(task.id)
    if (known !== undefined) return known
    // The labels of old and new tasks can form a cycle, which this entry ends.
    turns.set(task.id, { after: [], waitMsMax: 0 })
    const first = dependents.get(task.serviceName) ?? []
    const endsMs = first.map((each) => turnOf(each).waitMsMax + stopGraceMsOf(each) + killMs)
    const latestMs = shutdownGraceSecondsMax * 1_000 - stopGraceMsOf(task)
    const waitMsMax = Math.max(0, Math.min(latestMs, Math.max(0, ...endsMs)))
    const turn = { after: first.map(({ id }) => id), waitMsMax }
    turns.set(task.id, turn)
    return turn
  }
  for (const task of running) turnOf(task)
  return new Map([...turns].filter(([, { waitMsMax }]) => waitMsMax > 0))
}

/** Maps a service's name to the tasks that need the service to be running. */
function dependentsByName(
  tasks: readonly Task[],
  known: readonly Task[],
): ReadonlyMap<string, readonly Task[]> {
  const dependenciesOf = dependenciesAmong(known)
  const pairs = tasks.flatMap((task) =>
    dependenciesOf(task).map(({ service }) => ({ service, task })),
  )
  const groups = Map.groupBy(pairs, ({ service }) => service)
  return new Map([...groups].map(([name, group]) => [name, group.map(({ task }) => task)]))
}

/** Returns a function that lists the services that a task needs, directly or through a known job. */
function dependenciesAmong(known: readonly Task[]): (task: Task) => readonly Dependency[] {
  const jobs = new Map(
    known
      .filter(({ jobIteration }) => jobIteration !== undefined)
      .sort((a, b) => a.specVersion - b.specVersion)
      .map(({ serviceName, serviceLabels }) => [serviceName, serviceLabels]),
  )
  return ({ serviceName, serviceLabels }) =>
    restartDependencies(serviceLabels, (name) => jobs.get(name)).filter(
      ({ service, condition }) => condition !== 'completed' && service !== serviceName,
    )
}
