// Decides whether a node can hold a copy of a volume group, and whether it can run the group's tasks.

import { equal } from '../../base/equal.ts'
import type { NodeId } from '../../base/id.ts'
import { supports } from '../../object/agent-capability.ts'
import { type Node, nodeName } from '../../object/node.ts'
import { lacksTap } from '../../object/node-scope.ts'
import type { Task } from '../../object/task.ts'
import { unadoptedVolumes } from '../../object/volume/replica-volumes.ts'
import { describeVolume, isPinned } from '../../object/volume/volume.ts'
import type { VolumeGroup } from '../../object/volume/volume-group.ts'
import { filters, ownerFilter, splitFilter, unavailableState } from '../../schedule/filters.ts'
import { usageOf, withTask } from '../../schedule/node-usage.ts'
import { volumesOn } from '../../schedule/volumes.ts'
import { homeOf, withoutHome } from '../../spec/project-home.ts'
import { restartCommand } from '../../spec/service-advice.ts'
import { isDistrustedFor } from '../../spec/trusted-nodes.ts'
import type { View } from '../../store/view.ts'
import { holdersOf, holdsCopy, isNodeLost, nameOfNode } from '../../store/volume-groups.ts'
import { homeObstacle } from '../project-home.ts'
import { currentTasks } from '../replica-volumes.ts'
import { isActive } from '../slots.ts'
import { groupsOfStack } from '../stack-home.ts'
import type { VolumeUse } from './volume-uses.ts'

/** A group with the slots that use it. */
export interface UsedGroup {
  readonly group: VolumeGroup
  readonly uses: readonly VolumeUse[]
}

/** The filters whose results do not depend on a node's load or state. */
const lastingFilters = ['constraints', 'platform', 'requirements', 'network', 'host-names']

/** Returns the lasting reason why the node is no place for a copy, or undefined if it is one. */
export function copyObstacle(
  view: View,
  { group, uses }: UsedGroup,
  node: Node,
): string | undefined {
  const name = nodeName(node)
  const primary = view.get('node', group.primaryId)
  const old = [node, primary].find((each) => each !== undefined && !supports(each, 'volume-copies'))
  if (old !== undefined)
    return `the agent of ${nodeName(old)} is too old to copy volumes; upgrade it first`
  if (node.spec.availability === 'drain') return `${name} is drained`
  const isHolder = holdersOf(group).includes(node.id)
  for (const each of group.names) {
    const place = view.get('volume', each)?.places.find(({ nodeId }) => nodeId === node.id)
    if (
      (place !== undefined && !place.isUnclaimed) ||
      (!isHolder && holdsCopy(view, node.id, each))
    ) {
      return `${name} already has a separate ${describeVolume(each)}, which would be overwritten`
    }
  }
  for (const task of uses.map((use) => withoutHome(use.task))) {
    if (task.slot === 0)
      return `the global service ${task.serviceName} has its own data on each node`
    if (primary !== undefined && !equal(volumesOn(primary, task), volumesOn(node, task))) {
      return `service ${task.serviceName} uses other volume names on ${name}`
    }
    // A primary without a TAP device holds its networks only until it is drained or lost.
    const failed = filters
      .filter((each) =>
        each === splitFilter ? lacksTap(node) : lastingFilters.includes(each.name),
      )
      .find(({ passes }) => !passes(usageOf(view, node), withoutPins(task), view))
    if (failed === undefined) continue
    const why =
      failed.name === 'constraints' && !isDistrustedFor(task, node)
        ? `its constraints (${task.spec.placement?.constraints?.join(', ')}) exclude that node; change them first`
        : failed.advise([usageOf(view, node)], withoutPins(task), view)
    return `service ${task.serviceName} cannot run on ${name}: ${why}`
  }
  return undefined
}

/**
 * Returns the reason why the group's tasks could not start on the node, or undefined if they could.
 * The caller checks whether the node is reachable.
 */
export function moveObstacle(view: View, used: UsedGroup, nodeId: NodeId): string | undefined {
  const node = view.get('node', nodeId)
  if (node === undefined) return `node ${nameOfNode(view, nodeId)} was removed`
  if (node.spec.availability !== 'active') return `${nodeName(node)} is ${unavailableState(node)}`
  const lasting =
    copyObstacle(view, used, node) ??
    homeObstacle(view, used.group, node) ??
    adoptionObstacle(view, used)
  if (lasting !== undefined) return lasting
  // A primary that is lost or drained holds its networks because of the very data that the move takes from it.
  const primary = view.get('node', used.group.primaryId)
  const isLeft = isNodeLost(view, used.group.primaryId) || primary?.spec.availability === 'drain'
  const ignored = isLeft ? [ownerFilter, splitFilter] : [ownerFilter]
  const others = filters.filter(
    (each) =>
      !ignored.includes(each) &&
      !['volume', 'home', 'ready', ...lastingFilters].includes(each.name),
  )
  let usage = usageOf(view, node)
  for (const { task } of used.uses) {
    const tasks = view.tasksOfService(task.serviceId)
    if (!tasks.some((each) => each.slot === task.slot && isActive(each))) continue
    const failed = others.find(({ passes }) => !passes(usage, task, view))
    if (failed !== undefined) {
      const isHeld = failed === splitFilter && primary !== undefined && lacksTap(primary)
      const remedy = isHeld ? `; drain ${nodeName(primary)} first` : ''
      return `service ${task.serviceName} cannot run on ${nodeName(node)}: ${failed.advise([usage], task, view)}${remedy}`
    }
    usage = withTask(usage, task)
  }
  return undefined
}

/** A move would leave an anonymous volume behind. Only the loss of the primary justifies that. */
function adoptionObstacle(view: View, { group, uses }: UsedGroup): string | undefined {
  if (isNodeLost(view, group.primaryId)) return undefined
  for (const { task: user } of uses) {
    const { serviceId: id, serviceName, slot } = user
    const [volume] = currentTasks(view, { id })
      .filter((task) => task.slot === slot && task.nodeId === group.primaryId)
      .flatMap(unadoptedVolumes)
    if (volume === undefined) continue
    return `service ${serviceName} still keeps ${volume.target} in an anonymous volume, which would stay behind; first run "${restartCommand(user)}" while its node is active`
  }
  return undefined
}

/**
 * A pinned directory need not exist on the destination, because the copy creates it. The other paths
 * of a Compose project are needed only for a move (see `homeObstacle`).
 */
function withoutPins(task: Task): Task {
  const { container } = task.spec
  const hasHome = homeOf(task.serviceLabels) !== undefined
  const mounts = (container.mounts ?? []).filter((mount) =>
    hasHome ? mount.type !== 'bind' : !isPinned(mount, task.serviceLabels),
  )
  return { ...task, spec: { ...task.spec, container: { ...container, mounts } } }
}

/** Returns the other groups of the stack whose home has this group. They should move to one node. */
export function siblingsOf(view: View, { group, uses }: UsedGroup): readonly VolumeGroup[] {
  return uses
    .flatMap(({ task }) => groupsOfStack(view, view.get('service', task.serviceId)))
    .filter(({ id }) => id !== group.id)
}
