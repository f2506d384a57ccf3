// Task volumes: whether a task of this node may go on with the named volumes that it has. The node has the last
// word, for an empty folder would be made here: where a disk is not mounted, and a database would begin anew.

import { isWanted, type Task, taskName } from '../object/task.ts'
import { isSoleWriter, type NodeVolumes, sharedVolumesLabel } from '../object/volume.ts'
import { isRunning, type TaskDriver } from './task-driver.ts'
import type { ListedVolumes } from './worker-events.ts'

/** For what the task waits, as its status says it; '': its volumes are here, or may be made. */
export function missingVolume({ volumes = [] }: Task, listed: ListedVolumes): string {
  const there = new Set([...listed.names, ...(listed.remote ?? [])])
  const missing = new Set(listed.missing)
  const isDiskGone = listed.names.length === 0 && missing.size > 0
  for (const { name, isNew } of volumes) {
    if (there.has(name)) continue
    if (missing.has(name) || !isNew) {
      return `waits for volume ${name}: its node had it and has it no more; is a disk not mounted?`
    }
    if (isDiskGone) {
      return `waits for volume ${name}: its node has none of the volumes that it had; is a disk not mounted?`
    }
  }
  return ''
}

/** For whose end the task waits: a second writer, of whatever service, would destroy a database. '': for nobody's. */
export function lastWriter({ task }: TaskDriver, drivers: Iterable<TaskDriver>): string {
  const { volumes = [], serviceLabels } = task
  if (volumes.length === 0 || serviceLabels[sharedVolumesLabel] === 'true') return ''
  const names = new Set(volumes.map(({ name }) => name))
  for (const other of drivers) {
    if (other.task.id === task.id || !mayWrite(other)) continue
    // Beside others that go on it may write; never beside one of its own slot.
    if (!isEnding(other) && !(isOfSlot(other.task, task) && isSoleWriter(task))) continue
    const written = other.task.volumes?.find((each) => !each.isReadOnly && names.has(each.name))
    if (written !== undefined) {
      return `waits for ${taskName(other.task)} to end, which still writes to volume ${written.name}`
    }
  }
  return ''
}

/** Its container runs, or may. */
function mayWrite(driver: TaskDriver): boolean {
  return isRunning(driver) || driver.operation === 'start'
}

function isEnding(driver: TaskDriver): boolean {
  return driver.isUnassigned || driver.isFenced === true || !isWanted(driver.task)
}

function isOfSlot(other: Task, { serviceId, slot }: Task): boolean {
  return other.serviceId === serviceId && other.slot === slot
}

/** The volumes of the node after it has made those of the task. */
export function withVolumesOf(listed: ListedVolumes, { volumes = [] }: Task): ListedVolumes {
  const there = new Set([...listed.names, ...(listed.remote ?? [])])
  const made = volumes.map(({ name }) => name).filter((name) => !there.has(name))
  return made.length === 0 ? listed : { ...listed, names: [...listed.names, ...made] }
}

/** What the managers are told: a volume that is missing has its place here all the same. */
export function toldVolumes({
  names,
  present = [],
  missing,
  remote = [],
}: ListedVolumes): NodeVolumes {
  return { names: [...names, ...missing], present, remote }
}
