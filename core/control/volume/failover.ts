// Replaces a lost primary with the newest complete copy, if the services ask for that. A failover is
// safe only if the primary stops the writing tasks itself when its lease ends (core/object/lease.ts).

import type { NodeId } from '../../base/id.ts'
import { restartGraceMs } from '../../object/agent-restart.ts'
import { replaceableAtMs } from '../../object/lease.ts'
import type { Service } from '../../object/service.ts'
import { isEnded, type Task } from '../../object/task.ts'
import { failoverLabel } from '../../object/volume/storage-labels.ts'
import { claimsOf } from '../../object/volume/volume.ts'
import { copiedNames } from '../../object/volume/volume-copy.ts'
import type { VolumeGroup } from '../../object/volume/volume-group.ts'
import type { View } from '../../store/view.ts'
import { readyCopies } from '../../store/volume-copies.ts'
import { isNodeLost, nameOfNode } from '../../store/volume-groups.ts'
import type { ControlPass } from '../controller.ts'
import { moveObstacle } from './destinations.ts'
import type { GroupPolicy } from './group-policy.ts'
import { splitGroup } from './members.ts'
import { hasWaited, haveTasksStopped, startMove } from './moves.ts'
import { tasksOfGroup } from './volume-uses.ts'

/** Copies a changed failover label to the service's tasks without restarting them. */
export function followFailoverLabel({ draft }: ControlPass, { id, spec }: Service): void {
  const value = spec.labels[failoverLabel] ?? ''
  for (const task of draft.tasksOfService(id)) {
    if ((task.serviceLabels[failoverLabel] ?? '') === value || !mayStillRun(task)) continue
    draft.put<Task>({ ...task, serviceLabels: { ...task.serviceLabels, [failoverLabel]: value } })
  }
}

/**
 * Tracks whether the primary knows that its tasks need a lease. A label that is added while the node
 * is disconnected never reaches it. A new epoch travels behind the labels, so the primary's first
 * report of that epoch confirms them.
 */
export function followLease(view: View, group: VolumeGroup, policy: GroupPolicy): VolumeGroup {
  const { lease, ...rest } = group
  if (policy.failoverMs === undefined || unleasedWriter(view, group, policy) !== undefined)
    return rest
  if (lease !== undefined || group.move !== undefined) return group
  return { ...group, lease: 'requested', epoch: group.epoch + 1 }
}

export function followFailover(
  pass: ControlPass,
  group: VolumeGroup,
  policy: GroupPolicy,
): VolumeGroup {
  const { draft } = pass
  if (group.move !== undefined && group.move.phase !== 'copying') return group
  const { failoverSinceMs = draft.nowMs, ...rest } = group
  if (policy.failoverMs === undefined || !isNodeLost(draft, group.primaryId)) return rest
  // The wait starts again while no copy can take over, so that the primary gets the whole duration
  // to return after a power cut that has also hit the copies.
  const { toNodeId } = planFailover(draft, group, policy)
  if (toNodeId === undefined) return rest
  // A node that was removed by force may have held a valid lease at that moment.
  const isRemoved = draft.get('node', group.primaryId) === undefined
  const leasesMs = isRemoved
    ? policy.uses.map(({ task }) => replaceableAtMs(task, restartGraceMs))
    : []
  const waiting = { ...group, failoverSinceMs }
  const isDue = hasWaited(pass, failoverSinceMs, Math.max(policy.failoverMs, ...leasesMs))
  if (!isDue || !haveTasksStopped(pass, group)) return waiting
  // The copy may lack volumes that no service mounts. They stay with the old primary.
  const copied = group.copies.flatMap((copy) =>
    copy.nodeId === toNodeId ? copiedNames(copy, group.names) : [],
  )
  const names = group.names.filter((name) => !copied.includes(name))
  const { random } = pass
  const moving = names.length === 0 ? waiting : splitGroup(draft, waiting, { names, random }).rest
  return startMove(draft, moving, { toNodeId, cause: 'failover' })
}

/** Returns the node that would replace the primary, or the reason why no node can. */
export function planFailover(
  view: View,
  group: VolumeGroup,
  policy: GroupPolicy,
): { readonly toNodeId?: NodeId; readonly obstacle?: string } {
  const writer = unleasedWriter(view, group, policy)
  if (writer !== undefined) {
    return {
      obstacle: `service ${writer.serviceName} writes to the data and does not have the label ${failoverLabel}`,
    }
  }
  const used = group.names.filter((name) => policy.uses.some(({ names }) => names.includes(name)))
  const copies = readyCopies(view, group, used)
  if (copies.length === 0) {
    const lacking = used.filter((name) => readyCopies(view, group, [name]).length === 0)
    const isPart = lacking.length > 0 && lacking.length < used.length
    const which = isPart ? ` of ${lacking.join(' and ')}` : ''
    return { obstacle: `no reachable node has a complete copy${which}` }
  }
  const primary = nameOfNode(view, group.primaryId)
  if (group.lease !== 'confirmed') {
    return {
      obstacle: `${primary} has not confirmed the label ${failoverLabel}, so its tasks may still be running`,
    }
  }
  const { status } = view.get('node', group.primaryId) ?? {}
  const isRunning = tasksOfGroup(view, group).some((task) => !isEnded(task.status.state))
  if (status?.state === 'down' && status.downAtMs === undefined && isRunning) {
    return { obstacle: `${primary} is connected but cannot stop its containers` }
  }
  const plans = copies.map(({ nodeId, type }) => {
    const obstacle =
      type === 'before-restore'
        ? `the copy on ${nameOfNode(view, nodeId)} predates a restore or replacement of the data, and would undo it`
        : moveObstacle(view, { group, uses: policy.uses }, nodeId)
    return obstacle === undefined ? { toNodeId: nodeId } : { obstacle }
  })
  return plans.find(({ toNodeId }) => toNodeId !== undefined) ?? plans[0] ?? {}
}

function unleasedWriter(view: View, group: VolumeGroup, { uses }: GroupPolicy): Task | undefined {
  const isWriter = (task: Task): boolean =>
    claimsOf(task).some(({ name, isReadOnly }) => !isReadOnly && group.names.includes(name))
  return [
    ...uses.filter((use) => use.isWriter).map(({ task }) => task),
    ...tasksOfGroup(view, group).filter((task) => mayStillRun(task) && isWriter(task)),
  ].find(({ serviceLabels }) => !serviceLabels[failoverLabel])
}

function mayStillRun({ status: { state } }: Task): boolean {
  return !isEnded(state) || state === 'orphaned'
}
