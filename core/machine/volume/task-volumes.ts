// Checks whether a task on this node can use its named volumes. The node makes the final decision,
// because only the node can see that a volume's disk is not mounted. Without this check, the node
// would create an empty directory, and a database would start without its data.

import { defined } from '../../base/defined.ts'
import { limits } from '../../base/limits.ts'
import { isWanted, type Task, taskName } from '../../object/task.ts'
import { missingVolumeWait, type TaskWait, writerWait } from '../../object/task-wait.ts'
import { findReservation, type Reservation, sourcesOf } from '../../object/volume/reservation.ts'
import {
  claimsOf,
  isSoleWriter,
  type NodeVolumes,
  sharedVolumesLabel,
} from '../../object/volume/volume.ts'
import { isRunning, type TaskDriver } from '../task-driver.ts'
import type { ListedVolumes } from '../worker-events.ts'

/**
 * Returns the wait for a missing volume. Returns undefined if every volume of the task either exists
 * or is allowed to be created on this node.
 */
export function missingVolume(task: Task, listed: ListedVolumes): TaskWait | undefined {
  const { volumes = [] } = task
  const lost = claimsOf(task).find(({ name }) =>
    listed.data?.some((each) => each.name === name && each.loss !== undefined),
  )
  if (lost !== undefined) return missingVolumeWait(lost.name)
  const there = new Set([...listed.names, ...(listed.remote ?? [])])
  const missing = new Set(listed.missing)
  const isDiskGone = listed.names.length === 0 && missing.size > 0
  for (const { name, isNew } of volumes) {
    if (there.has(name)) continue
    if (missing.has(name) || !isNew) return missingVolumeWait(name)
    if (isDiskGone) {
      const reason = 'all volumes of its node are missing; check whether a disk is not mounted'
      return { type: 'missing-volume', name, reason }
    }
  }
  return undefined
}

/** Returns the wait for a reserved volume, if the task has such a volume. */
export function reservedVolume(task: Task, reserved: readonly Reservation[]): TaskWait | undefined {
  const found = findReservation(reserved, sourcesOf(task))
  return found && { type: 'reserved-volume', name: found.name, reason: found.reason }
}

/** Returns the changed drivers of the running tasks that must stop because of a reservation. */
export function suspendUsers(
  drivers: Iterable<TaskDriver>,
  reserved: readonly Reservation[],
): readonly TaskDriver[] {
  const stops = reserved.filter(({ isStopping }) => isStopping === true)
  if (stops.length === 0) return []
  return [...drivers]
    .filter((driver) => isRunning(driver) && driver.isSuspended !== true)
    .filter(({ task }) => findReservation(stops, sourcesOf(task)) !== undefined)
    .map((driver) => ({ ...driver, isSuspended: true }))
}

/**
 * Returns the wait for another task that still writes to one of the same volumes, if there is such a
 * task. A second writer from any service could corrupt a database.
 */
export function lastWriter(
  { task }: TaskDriver,
  drivers: Iterable<TaskDriver>,
): TaskWait | undefined {
  const volumes = claimsOf(task)
  if (volumes.length === 0 || task.serviceLabels[sharedVolumesLabel] === 'true') return undefined
  const names = new Set(volumes.map(({ name }) => name))
  for (const other of drivers) {
    if (other.task.id === task.id || !mayWrite(other)) continue
    // A task normally does not wait for another task that shares its volume and is meant to keep
    // running. However, a task that needs exclusive write access always waits for the other tasks
    // of its own slot.
    if (!isEnding(other) && !(isOfSlot(other.task, task) && isSoleWriter(task))) continue
    const written = claimsOf(other.task).find((each) => !each.isReadOnly && names.has(each.name))
    if (written !== undefined) return writerWait(taskName(other.task), written.name)
  }
  return undefined
}

/** Reports whether the task's container is running or being started. */
function mayWrite(driver: TaskDriver): boolean {
  return isRunning(driver) || driver.operation === 'start'
}

function isEnding(driver: TaskDriver): boolean {
  return driver.isUnassigned || driver.isFenced === true || !isWanted(driver.task)
}

function isOfSlot(other: Task, { serviceId, slot }: Task): boolean {
  return other.serviceId === serviceId && other.slot === slot
}

/** Returns the node's volume list with the task's newly created volumes added. */
export function withVolumesOf(listed: ListedVolumes, { volumes = [] }: Task): ListedVolumes {
  const there = new Set([...listed.names, ...(listed.remote ?? [])])
  const made = volumes.map(({ name }) => name).filter((name) => !there.has(name))
  const givenUp = listed.givenUp?.filter((name) => !volumes.some((each) => each.name === name))
  if (made.length === 0 && givenUp === undefined) return listed
  return { ...listed, names: [...listed.names, ...made], ...defined({ givenUp }) }
}

/**
 * Returns the volume list to report to the managers. Missing volumes are included, because they
 * still belong to this node. Removed volumes are not, or the managers would keep a location that a
 * late report has recorded again.
 */
export function reportedVolumes({
  names,
  present = [],
  missing,
  remote = [],
  deleted = [],
  givenUp = [],
  data = [],
}: ListedVolumes): NodeVolumes {
  const existing = names.filter((name) => !givenUp.includes(name))
  // Only the records of volumes with copies or scheduled backups are checked without a task.
  const reports = new Map(data.map((each) => [each.name, each]))
  for (const name of deleted.filter((each) => !names.includes(each)))
    reports.set(name, { name, loss: 'missing', ...reports.get(name) })
  const all = [...reports.values()].slice(0, limits.volumesPerNodeMax)
  return { names: [...existing, ...missing], present, remote, ...(all.length > 0 && { data: all }) }
}
