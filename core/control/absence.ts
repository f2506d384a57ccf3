// Decides which nodes are absent. An absent node counts neither for nor against a version of a
// service, and nothing waits for that node while another one can do the work.

import type { NodeId } from '../base/id.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import type { Node } from '../object/node.ts'
import { isOnEachNode } from '../object/node-scope.ts'
import type { ServiceSpec } from '../object/service.ts'
import { isGlobal, type Service } from '../object/service.ts'
import { isEnded, type Task } from '../object/task.ts'
import { matchesNode, parseConstraints } from '../spec/constraint.ts'
import { servicesOfStack } from '../store/stack-history.ts'
import type { View } from '../store/view.ts'
import { holdsNodes, isDueOn, isOutsidePilot } from './version/node-version.ts'

/** The nodes that satisfy the constraints of a global service or job. Other services have none. */
export interface Attendance {
  readonly presentCount: number
  /** The nodes that are down, and the delayed boxes. */
  readonly absentCount: number
  /** The connected boxes that wait for a window, for another box's retry, or for a deployment after a restore. */
  readonly delayedCount: number
  /** The nodes that are drained or paused. */
  readonly excusedCount: number
  /** The held boxes that wait only for their turn or for a short download. */
  readonly comingCount: number
  /** The held boxes that lack something. */
  readonly blockedCount: number
  /** Those of the blocked boxes that lack only an image whose download is slow. */
  readonly downloadingCount: number
}

type Attended = Pick<Service, 'spec' | 'pilot' | 'hold'>

/** Leaves out the nodes that are outside a pilot. A box whose window is closed is absent. */
export function attendanceOf(view: View, service: Attended): Attendance {
  const counts = {
    presentCount: 0,
    absentCount: 0,
    delayedCount: 0,
    excusedCount: 0,
    comingCount: 0,
    blockedCount: 0,
    downloadingCount: 0,
  }
  const kindOf = (node: Node): keyof Attendance => {
    if (node.spec.availability !== 'active') return 'excusedCount'
    if (!isPresent(node)) return 'absentCount'
    if (!isDueOn(view, service, node.id)) return 'presentCount'
    const { type = 'turn', opensAtMs } = service.hold?.waits?.[node.id] ?? {}
    if (opensAtMs !== undefined || type === 'restore' || type === 'retry') return 'delayedCount'
    if (type === 'download') return 'downloadingCount'
    return type === 'turn' ? 'comingCount' : 'blockedCount'
  }
  for (const node of nodesOfAny(view, [service.spec]))
    if (!isOutsidePilot(view, service, node.id)) counts[kindOf(node)]++
  counts.absentCount += counts.delayedCount
  counts.blockedCount += counts.downloadingCount
  return counts
}

/** Works like `attendanceOf`, and is cheap for a service that holds no box. */
export function comingCountOf(view: View, service: Attended): number {
  return holdsNodes(service) ? attendanceOf(view, service).comingCount : 0
}

/** Returns the nodes that satisfy the constraints of at least one of these global services or jobs. */
export function nodesOfAny(view: View, specs: readonly ServiceSpec[]): readonly Node[] {
  const all = specs
    .filter(({ mode }) => isGlobal(mode))
    .map(({ task }) => parseConstraints(task.placement?.constraints ?? []))
  return all.length === 0
    ? []
    : view.all('node').filter((node) => all.some((each) => matchesNode(each, node)))
}

/** Reports whether any node, in whatever state, satisfies the constraints of a global service or job. */
export function hasNodes(view: View, service: Attended): boolean {
  return nodesOfAny(view, [service.spec]).some(({ id }) => !isOutsidePilot(view, service, id))
}

/**
 * Reports whether all nodes of a global service or job are absent, or its stack has no node yet. If
 * the rest of the stack has nodes, a service that matches none is simply not meant to run.
 */
export function isAwaitingNodes(view: View, service: Service): boolean {
  const { presentCount, absentCount, comingCount, blockedCount } = attendanceOf(view, service)
  if (!isGlobal(service.spec.mode) || presentCount + comingCount > 0) return false
  if (absentCount + blockedCount > 0) return absentCount > 0
  const stack = service.spec.labels[namespaceLabel]
  const lacksNodes = (other: Service): boolean =>
    isGlobal(other.spec.mode) && attendanceOf(view, other).presentCount === 0
  return stack !== undefined && servicesOfStack(view, stack).every(lacksNodes)
}

/** Reports whether a slot belongs to an absent node, or has found no other node since it lost that one. */
export function isSlotAbsent(view: View, { tasks }: { readonly tasks: readonly Task[] }): boolean {
  const placed = tasks.filter(({ nodeId }) => nodeId !== undefined)
  const last = placed.findLast(({ status }) => !isEnded(status.state)) ?? placed.at(-1)
  if (last === undefined) return false
  const node = view.get('node', last.nodeId ?? '')
  return node === undefined ? last.slot === 0 : !isPresent(node)
}

/**
 * Reports whether it is better to wait for a silent node than to mark it as down. None of its tasks
 * could run elsewhere, and it either takes part in a rollout, or serves only its own site.
 */
export function canAwaitNode(view: View, id: NodeId): boolean {
  const node = view.get('node', id)
  const tasks = view.tasksOfNode(id).filter(({ status }) => !isEnded(status.state))
  if (node === undefined || tasks.some(({ slot }) => slot > 0)) return false
  const isChanging = ({ status: { state }, desiredState }: Task): boolean =>
    state !== desiredState && state !== 'pending' && !isEnded(state)
  if (tasks.some(({ serviceId }) => view.tasksOfService(serviceId).some(isChanging))) return true
  const specs = view
    .all('service')
    .map(({ spec }) => spec)
    .filter(
      ({ mode, task }) =>
        isGlobal(mode) && matchesNode(parseConstraints(task.placement?.constraints ?? []), node),
    )
  return specs.length > 0 && specs.every(({ labels }) => isOnEachNode(labels))
}

/** A node whose agent is restarting is present, because its containers keep running. */
export function isPresent({ status }: Node): boolean {
  return status.state !== 'down'
}
