// Decides whether a database's data passes from a task's anonymous volume to the new named volume that
// the task's successor mounts at the same path. The node moves the files
// (agent/containers/replica-volumes.ts), so the volume must be created on that node.

import { supports } from '../object/agent-capability.ts'
import type { Task } from '../object/task.ts'
import { matchesNode, parseConstraints } from '../spec/constraint.ts'
import { inheritingMounts } from '../spec/image-volumes.ts'
import type { View } from '../store/view.ts'
import { mayHaveVolumes, volumesOn } from './volumes.ts'

/** Returns the name of the new volume that receives the task's data at the path, if there is one. */
export function inheritingVolume(
  view: View,
  task: Task,
  { path, successor }: { readonly path: string; readonly successor: Task },
): string | undefined {
  const mount = inheritingMounts(successor).get(path)
  const node = view.get('node', task.nodeId ?? '')
  if (mount === undefined || node === undefined) return undefined
  const { spec } = successor
  const isUsable =
    supports(node, 'inherited-data') &&
    node.status.state === 'ready' &&
    node.spec.availability === 'active' &&
    matchesNode(parseConstraints(spec.placement?.constraints ?? []), node) &&
    mayHaveVolumes(view, node, successor)
  const container = { ...spec.container, mounts: [mount] }
  const [volume] = isUsable ? volumesOn(node, { ...successor, spec: { ...spec, container } }) : []
  return volume && view.get('volume', volume.name) === undefined ? volume.name : undefined
}
