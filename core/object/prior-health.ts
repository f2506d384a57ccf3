// Decides whether a task's replica has been healthy before, on the data that the task will find. Only
// such a task is checked early (agent/containers/early-checks.ts). Any other start is a first start,
// in which a program may pass its check while it is still creating its data, as PostgreSQL's temporary
// server does. A wrong "first start" costs only time, so it is the answer whenever a fact is unknown.
//
//   1. A worker reports `status.hasBeenHealthy`.
//   2. The leader gives the slot's next task `healthyOn`, if that task has the same data mounts.
//   3. The node of that task checks that each data mount has files (agent/worker/first-start.ts).

import type { NodeId } from '../base/id.ts'
import { supports } from './agent-capability.ts'
import type { Node } from './node.ts'
import type { Mount, TaskSpec } from './service.ts'
import { compareInSlot, type Task } from './task.ts'
import { cleanPath, isDataMount, isWithin, type TaskStorage } from './volume/task-storage.ts'
import { claimsOf } from './volume/volume.ts'

/** Matches the paths in a container that programs expect to be empty at each start. */
const scratchPaths = /^\/((var\/)?tmp|dev\/shm)$|^\/(run|var\/(run|cache|log))(\/|$)/

/** Returns `healthyOn` for a new task with this spec, given the earlier tasks of its slot. */
export function findHealthyNode(spec: TaskSpec, earlier: readonly Task[]): NodeId | undefined {
  const wanted = dataPlacesOf(spec)
  const latest = earlier.toSorted(compareInSlot).findLast((task) => {
    if (task.status.hasBeenHealthy === undefined && task.healthyOn === undefined) return false
    const places = dataPlacesOf(task.spec)
    return places.size === wanted.size && [...wanted].every((place) => places.has(place))
  })
  return latest && withOwnHealth(latest).healthyOn
}

/** Returns the task with a `healthyOn` that also takes the task's own containers into account. */
export function withOwnHealth(task: Task, { hasBeenHealthy } = task.status): Task {
  if (hasBeenHealthy === undefined || task.nodeId === undefined) return task
  return hasBeenHealthy ? { ...task, healthyOn: task.nodeId } : asFirstStart(task)
}

/** Under autolock, a released agent would not restart a task that has an unknown field. */
export function withHealthOn(node: Node, task: Task): Task {
  return task.healthyOn === undefined || supports(node, 'early-checks') ? task : asFirstStart(task)
}

function asFirstStart({ healthyOn: _, ...task }: Task): Task {
  return task
}

/** Lists the data mounts, and the variables that select a path in one, such as PGDATA. */
function dataPlacesOf({ container: { mounts = [], env = [] } }: TaskSpec): ReadonlySet<string> {
  const data = mounts.filter(holdsData)
  const isInData = (path: string): boolean =>
    path.startsWith('/') && data.some(({ target }) => isWithin(cleanPath(path), cleanPath(target)))
  return new Set([
    ...data.map(({ source, target, volume }) => [source, target, volume?.subpath].join('\0')),
    ...env.filter((entry) => isInData(entry.slice(entry.indexOf('=') + 1))),
  ])
}

function holdsData(mount: Mount): boolean {
  if (mount.readOnly === true || scratchPaths.test(cleanPath(mount.target))) return false
  return mount.type !== 'bind' || isDataMount(mount)
}

/**
 * Returns the mounts that must have files, or undefined if the start is a first start in any case.
 * The task's templates must be expanded.
 */
export function mountsToExamine(task: Task): readonly Mount[] | undefined {
  if (task.healthyOn === undefined) return undefined
  const mounts = (task.spec.container.mounts ?? []).filter(holdsData)
  // On another node, the same name is the same data only if Skep has brought it there.
  const isSameData = ({ type, source = '' }: Mount): boolean =>
    task.healthyOn === task.nodeId ||
    claimsOf(task).some(
      ({ name, isNew }) => !isNew && name === (type === 'bind' ? cleanPath(source) : source),
    )
  return mounts.every((mount) => isDataMount(mount) && isSameData(mount)) ? mounts : undefined
}

/** Reports whether the image has given a started container new volumes, which the spec does not show. */
export function hasNewVolumes({ spec }: Task, storage: TaskStorage | undefined): boolean {
  const { anonymous = [], replicaPaths = [] } = storage ?? {}
  const mounted = new Set(spec.container.mounts?.map(({ target }) => cleanPath(target)))
  return [...anonymous.map(({ target }) => target), ...replicaPaths].some(
    (path) => !mounted.has(path) && !scratchPaths.test(path),
  )
}
