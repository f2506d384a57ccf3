// Places a guest, a task with the label skep.network-of, on the node of the task whose network it
// joins. guests.ts chooses that task's node, and core/machine/task-network.ts joins the network.

import { networkOwnerOf } from '../object/host-access.ts'
import { type Node, nodeName } from '../object/node.ts'
import { isEnded, isWanted, stateRank, type Task } from '../object/task.ts'
import { formatTaskWait } from '../object/task-wait.ts'
import { changeAdvice } from '../spec/service-advice.ts'
import { startCommand, stoppedLabel } from '../spec/stopped.ts'
import type { View } from '../store/view.ts'

/** The error of a guest that its node has stopped because the owner's container exited. */
export const detachedError = 'the task whose network it had joined has stopped'

/** Reports whether a guest that is not part of a job has ended only because its owner did. */
export function hasLostOwner({ status, jobIteration, serviceLabels }: Task): boolean {
  const isGuest = networkOwnerOf(serviceLabels) !== undefined
  return isGuest && jobIteration === undefined && status.error === detachedError
}

/** Returns the active tasks of the service's first replica, or all of them for a global service. */
export function firstReplicaOf(tasks: readonly Task[]): readonly Task[] {
  const active = tasks.filter(isActive)
  const slot = active.reduce((lowest, task) => Math.min(lowest, task.slot), Infinity)
  return active.filter((task) => task.slot === slot)
}

/** Reports whether the task is not a guest, or could join its owner on this node. */
export function isWithOwner(view: View, node: Node, task: Task): boolean {
  if (networkOwnerOf(task.serviceLabels) === undefined) return true
  return placedOwners(view, task).some(({ nodeId }) => nodeId === node.id)
}

/**
 * Reports whether a guest has yet to start on a node that its owner has left. The node itself stops a
 * guest that has started.
 */
export function isStranded(view: View, { serviceLabels, status, nodeId }: Task): boolean {
  const name = networkOwnerOf(serviceLabels)
  if (name === undefined || nodeId === undefined) return false
  if (stateRank(status.state) >= stateRank('starting')) return false
  return !view
    .tasksOfNode(nodeId)
    .some((other) => other.serviceName === name && !isEnded(other.status.state))
}

/** Explains why a guest has no node, if the reason is that no task of its owner has a node. */
export function explainMissingOwner(view: View, task: Task): string | undefined {
  const name = networkOwnerOf(task.serviceLabels)
  if (name === undefined || placedOwners(view, task).length > 0) return undefined
  const wait = formatTaskWait({ type: 'owner', service: name })
  const owner = view.named('service', name)
  if (owner === undefined) {
    return `${wait}, but that service does not exist. Create ${name}, or remove ${task.serviceName}.`
  }
  const { mode, labels } = owner.spec
  const start = labels[stoppedLabel]
    ? `run "${startCommand(owner.spec)}"`
    : changeAdvice(owner.spec, { flags: '--replicas 1', edit: 'set deploy.replicas to 1' })
  return mode.type === 'replicated' && mode.replicas === 0
    ? `${wait}, which has 0 replicas. To start it, ${start}.`
    : `${wait}, which has no task on a node. To see why, run "agent service ps --no-trunc ${name}".`
}

/** Names the nodes on which a guest could join its owner. */
export function explainOwnerPlace(view: View, task: Task): string {
  const nodes = placedOwners(view, task).flatMap(
    ({ nodeId = '' }) => view.get('node', nodeId) ?? [],
  )
  const names = [...new Set(nodes.map(nodeName))].sort().slice(0, 3).join(', ')
  return `it uses the network of ${networkOwnerOf(task.serviceLabels)}, which runs on ${names}. Change the constraints, devices or volumes of the two services so that one node suits both`
}

/** A task of a global service cannot choose its node, so it joins whichever replica is there. */
function placedOwners(view: View, guest: Task): readonly Task[] {
  const owner = view.named('service', networkOwnerOf(guest.serviceLabels) ?? '')
  const tasks = owner === undefined ? [] : view.tasksOfService(owner.id)
  const joinable = guest.slot === 0 ? tasks.filter(isActive) : firstReplicaOf(tasks)
  return joinable.filter(({ status }) => status.state !== 'pending')
}

function isActive(task: Task): boolean {
  return isWanted(task) && !isEnded(task.status.state)
}
