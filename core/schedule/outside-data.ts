// Finds the data that a program writes to an anonymous volume instead of its service's volumes
// (core/spec/image-volumes.ts). No copy or backup contains that data.

import type { NodeId } from '../base/id.ts'
import type { Service } from '../object/service.ts'
import { isEnded, isUp, type Task } from '../object/task.ts'
import { wantsGroup } from '../object/volume/storage-labels.ts'
import { claimsOf } from '../object/volume/volume.ts'
import {
  adviseUnkept,
  describeUnkept,
  movedVolumesOf,
  unkeptVolumesOf,
} from '../spec/image-volumes.ts'
import type { View } from '../store/view.ts'
import { volumesOn } from './volumes.ts'

/** Returns a task's data that lacks the copies or backups that its service asks for. */
export function outsideDataOf(
  { spec }: Service,
  task: Task,
): ReturnType<typeof unkeptVolumesOf>[number] | undefined {
  return wantsGroup(spec.labels) ? bypassesOf(task)[0] : undefined
}

/** Returns why such data fails the deployment of a running task, as a clause with the remedy. */
export function outsideDataFailure(service: Service, task: Task): string | undefined {
  const unkept = isUp(task) ? outsideDataOf(service, task) : undefined
  if (unkept === undefined) return undefined
  const problem =
    unkept.type === 'moved' ? 'it does not use its data' : 'its data is not copied or backed up'
  return `${problem}: ${describeUnkept(unkept)}. ${adviseUnkept(unkept)}`.replace(/\.$/, '')
}

/** Reports whether a task on the node writes elsewhere what was meant for the volume. */
export function isBypassed(
  view: View,
  { name, nodeId }: { readonly name: string; readonly nodeId: NodeId | undefined },
): boolean {
  const node = view.get('node', nodeId ?? '')
  if (node === undefined) return false
  const isWriter = (task: Task): boolean =>
    !isEnded(task.status.state) &&
    claimsOf(task).some((each) => each.name === name && each.isReadOnly !== true)
  return view
    .tasksOfNode(node.id)
    .filter(isWriter)
    .some((task) =>
      bypassesOf(task).some((unkept) => {
        // Without a request for protection, the task may be a database's client that writes a dump.
        if (unkept.type === 'unmounted')
          return wantsGroup(view.get('service', task.serviceId)?.spec.labels ?? {})
        const container = { ...task.spec.container, mounts: [unkept.mount] }
        return volumesOn(node, { ...task, spec: { ...task.spec, container } })[0]?.name === name
      }),
    )
}

function bypassesOf(task: Task): ReturnType<typeof unkeptVolumesOf> {
  return [...unkeptVolumesOf(task), ...movedVolumesOf(task)]
}
