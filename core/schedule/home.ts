// Keeps a task on the home of its Compose project (core/spec/project-home.ts).

import { namespaceLabel } from '../object/name-scope.ts'
import { hasLeft, type Node, nodeName } from '../object/node.ts'
import type { Task } from '../object/task.ts'
import { homeOf, isBoundToHome, stackHomeOf } from '../spec/project-home.ts'
import type { View } from '../store/view.ts'
import { placesFor, volumesOn } from './volumes.ts'

/** Reports whether the task has no home, or may run on this node because of its home. */
export function isAtHome(view: View, node: Node, task: Task): boolean {
  const { serviceId, serviceLabels: labels, spec } = task
  if (homeOf(labels) === undefined) return true
  if (isBoundToHome({ labels, task: spec })) return homeOf(labels) === node.id
  const service = view.get('service', serviceId)
  if (((service && stackHomeOf(service.spec)) ?? node.id) === node.id) return true
  // A task stays with its existing volumes, wherever they are.
  return volumesOn(node, task).some(({ name }) => placesFor(view, task, name) !== undefined)
}

export function explainHome(view: View, { serviceLabels, spec }: Task): string {
  const id = homeOf(serviceLabels) ?? ''
  const node = view.get('node', id)
  const name = node === undefined ? `the removed node ${id}` : nodeName(node)
  const stack = serviceLabels[namespaceLabel]
  if (!isBoundToHome({ labels: serviceLabels, task: spec }))
    return `stack ${stack} is kept together on ${name}; to let this service run elsewhere, give it a placement constraint`
  return node === undefined || hasLeft(node)
    ? `${name} had the files of the service; deploy stack ${stack} again to give the service another node`
    : `${name} has the files of the service; to use other nodes, mount the project's files with :ro, and deploy with several replicas`
}
