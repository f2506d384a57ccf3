// Says what a change does to the data that a service's tasks have in anonymous volumes.

import { currentTasks } from '../control/replica-volumes.ts'
import { isTaskChange } from '../control/task-change.ts'
import { nodeName } from '../object/node.ts'
import { isJob, type Service, type ServiceSpec } from '../object/service.ts'
import { slotName, type Task } from '../object/task.ts'
import { isReplicaMount, keepsImageVolumes } from '../object/volume/replica-volumes.ts'
import { cleanPath, enclosingMount, isDataMount } from '../object/volume/task-storage.ts'
import { inheritingVolume } from '../schedule/inherited-data.ts'
import { findUnkeptVolumes, isMovedOnRestart } from '../spec/image-volumes.ts'
import type { View } from '../store/view.ts'

/** Describes the first volume whose data is left behind, or else the first whose data is moved. */
export function anonymousDataWarnings(
  view: View,
  before: Service,
  spec: ServiceSpec,
): readonly string[] {
  const tasks = currentTasks(view, before).filter(({ status }) => status.storage?.anonymous.length)
  if (tasks.length === 0 || isJob(spec.mode) || !isTaskChange(before.spec, spec)) return []
  // Without a history, the old container can be deleted before its successor starts.
  const hasHistory = ![0, 1].includes(view.cluster()?.spec.orchestration.taskHistoryLimit ?? 0)
  const moves = new Map<string, string>()
  for (const task of tasks) {
    const node = view.get('node', task.nodeId ?? '')
    const successor = { ...task, spec: spec.task, serviceLabels: spec.labels }
    for (const { name, target: path } of task.status.storage?.anonymous ?? []) {
      if (node === undefined || !isEndangered(view, task, { path, spec })) continue
      const lead = `The data of ${slotName(task)} in ${path} is in the anonymous volume ${name} on ${nodeName(node)}`
      const volume = inheritingVolume(view, task, { path, successor })
      // Replicas that share a volume cannot all move their data there.
      const key = `${volume} ${task.slot === 0 ? node.id : ''}`
      if (volume === undefined || !hasHistory || moves.has(key)) {
        const isNamed = enclosingMount(spec.task.container.mounts ?? [], path)?.type === 'volume'
        return [
          `${lead}, and the new task ${isNamed ? 'may start' : 'starts'} WITHOUT THAT DATA. Stop the service, and copy the data from the directory that "agent volume inspect" shows, before the old task leaves the task history and that volume is deleted.`,
        ]
      }
      moves.set(key, `${lead}, and moves into the new volume ${volume}.`)
    }
  }
  return [...moves.values()].slice(0, 1)
}

/** Reports whether the data matters, and neither a replica volume nor a volume above it receives it. */
function isEndangered(
  view: View,
  task: Task,
  { path, spec }: { readonly path: string; readonly spec: ServiceSpec },
): boolean {
  const mount = spec.task.container.mounts?.find(({ target }) => cleanPath(target) === path)
  if (mount === undefined ? keepsImageVolumes(spec) : isReplicaMount(spec.name, mount)) return false
  if (mount !== undefined && isDataMount(mount)) return true
  const node = view.get('node', task.nodeId ?? '')
  return findUnkeptVolumes(task.spec.container, [path]).some(
    (each) => !isMovedOnRestart(node, each),
  )
}
