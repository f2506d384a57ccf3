// Records the volumes that nodes have found in a service's image (core/object/volume/replica-volumes.ts).
// They become mounts of the service and of its existing tasks, so no task is replaced, and agents of
// every version treat them like any other named volume.

import { defined } from '../base/defined.ts'
import { memoized } from '../base/maps.ts'
import type { Service, ServiceSpec } from '../object/service.ts'
import { mayRun, type Task } from '../object/task.ts'
import {
  impliedMounts,
  keepsImageVolumes,
  replicaPathOf,
  replicaPaths,
  replicaVolumeName,
  unadoptedVolumes,
  withImpliedMounts,
  withMounts,
} from '../object/volume/replica-volumes.ts'
import { hiddenMount } from '../object/volume/task-storage.ts'
import { claimsOf, hasVolumes } from '../object/volume/volume.ts'
import { inheritingVolume } from '../schedule/inherited-data.ts'
import { putPlace, slotOf } from '../schedule/volumes.ts'
import { keepsNested } from '../spec/image-volumes.ts'
import type { Draft } from '../store/draft.ts'
import type { View } from '../store/view.ts'
import { groupOn } from '../store/volume-groups.ts'
import type { ControlPass } from './controller.ts'
import { withKept } from './fleet/records.ts'
import { isActive, isPlaced, putShutdown, slotsOf, type TaskSlot } from './slots.ts'
import { currentFirst, hasRun } from './volume/volume-adoption.ts'
import { trackVolumes } from './volume/volumes.ts'

/** Adds a mount for each VOLUME path that a task has reported. */
export function followImageVolumes({ draft }: ControlPass, service: Service): void {
  if (!keepsImageVolumes(service.spec)) return
  const { id, spec, previousSpec, healthySpec, pilot } = service
  const tasks = currentTasks(draft, service)
  const reported = tasks.flatMap((task) => {
    const { anonymous = [], replicaPaths: named = [] } = task.status.storage ?? {}
    return impliedMounts(spec.name, task.spec, [...named, ...anonymous.map(({ target }) => target)])
  })
  const paths = [...new Set(reported.map(({ target }) => target))].filter(
    (path) => !tasks.some((task) => isKeptAbove(draft, task, path)),
  )
  if (paths.length === 0 || !trackVolumes(draft)) return
  draft.put<Service>({
    ...withKept(service, (kept) => ({
      ...kept,
      spec: withImpliedMounts({ ...spec, task: kept.spec }, paths).task,
    })),
    spec: withImpliedMounts(spec, paths),
    ...defined({
      previousSpec: previousSpec && withImpliedMounts(previousSpec, paths),
      healthySpec: healthySpec && withImpliedMounts(healthySpec, paths),
      pilot: pilot && {
        ...pilot,
        fleet: {
          ...pilot.fleet,
          spec: withImpliedMounts({ ...spec, task: pilot.fleet.spec }, paths).task,
        },
      },
    }),
  })
  for (const task of draft.tasksOfService(id)) {
    draft.put<Task>({
      ...task,
      spec: withMounts(task.spec, impliedMounts(spec.name, task.spec, paths)),
    })
  }
}

/** Reports whether the task stores the path in a named volume, whose files a new mount would hide. */
function isKeptAbove(view: View, { spec, nodeId }: Task, path: string): boolean {
  const node = view.get('node', nodeId ?? '')
  const above = hiddenMount(spec.container.mounts ?? [], path)
  return node !== undefined && above !== undefined && keepsNested(node, above.mount)
}

/**
 * Records the locations of the replica volumes that the scheduler did not know about. This
 * controller runs after the others, so that it sees a successor before the scheduler does.
 */
export function claimReplicaVolumes(pass: ControlPass, service: Service): void {
  const { draft } = pass
  const paths = replicaPaths(service.spec.name, service.spec.task)
  if (paths.length === 0 || !trackVolumes(draft)) return
  for (const { tasks, active } of slotsOf(draft.tasksOfService(service.id))) {
    const task = currentOf(tasks)
    if (task === undefined) continue
    const successors = active.filter((each) => each !== task)
    const unadopted = paths.filter((path) =>
      unadoptedVolumes(task).some(({ target }) => target === path),
    )
    // An anonymous volume gets its name when its task is replaced. A volume group already holds the
    // successor on this node, and a volume without a copy must not prevent the group's failover.
    const isDue =
      unadopted.length > 0 && (!isActive(task) || successors.length > 0) && !isInGroup(draft, task)
    const named = task.status.storage?.replicaPaths ?? []
    const claimed = claim(draft, task, isDue ? [...named, ...unadopted] : named)
    // The data can be adopted only after the container has stopped, even with skep.volume.shared.
    if (unadopted.length > 0 && successors.some((each) => mayRun(each) && isPlaced(each))) {
      putShutdown(pass, claimed)
    }
  }
}

/** Places a new volume on the node whose anonymous volume has its data, before the scheduler chooses. */
export function placeInheritingVolumes({ draft }: ControlPass, { id, spec }: Service): void {
  if (spec.mode.type !== 'replicated' || !hasVolumes(spec.task)) return
  for (const { tasks, active } of slotsOf(draft.tasksOfService(id))) {
    const successor = active.find(({ nodeId }) => nodeId === undefined)
    const task = successor && currentOf(tasks)
    if (successor === undefined || task?.nodeId === undefined) continue
    for (const { target: path } of task.status.storage?.anonymous ?? []) {
      const name = inheritingVolume(draft, task, { path, successor })
      if (name !== undefined && trackVolumes(draft))
        putPlace(draft, { name, nodeId: task.nodeId, slot: slotOf(task), isMade: false })
    }
  }
}

function isInGroup(view: View, task: Task): boolean {
  const names = claimsOf(task).map(({ name }) => name)
  return task.nodeId !== undefined && groupOn(view, task.nodeId, names) !== undefined
}

/** A task claims each volume only once, so that a move or `volume rm` is not undone. */
function claim(draft: Draft, task: Task, paths: readonly string[]): Task {
  const { nodeId, volumes = [] } = task
  const names = paths
    .map((path) => replicaVolumeName(task, path))
    .filter((name) => !volumes.some((each) => each.name === name))
  if (nodeId === undefined || names.length === 0) return task
  for (const name of names) putPlace(draft, { name, nodeId, slot: slotOf(task), isMade: true })
  const added = names.map((name) => ({ name, isNew: false }))
  return draft.put<Task>({ ...task, volumes: [...volumes, ...added] })
}

/** Returns the task of each slot that has the slot's current data. */
export function currentTasks(view: View, { id }: Pick<Service, 'id'>): readonly Task[] {
  return slotsOf(view.tasksOfService(id)).flatMap(currentIn)
}

const currentIn = memoized(({ tasks }: TaskSlot) => currentOf(tasks) ?? [])

function currentOf(tasks: readonly Task[]): Task | undefined {
  return tasks.filter(hasRun).sort(currentFirst)[0]
}

/** Gives a new service the replica volumes that a removed service of the same name has left. */
export function withLeftVolumes(view: View, spec: ServiceSpec): ServiceSpec {
  if (!keepsImageVolumes(spec)) return spec
  const paths = view.all('volume').flatMap(({ name }) => replicaPathOf(spec.name, name) ?? [])
  return withImpliedMounts(spec, paths.sort())
}
