// Describes a node for its replacement, and keeps that description when the node is removed.

import { present } from '../../base/assert.ts'
import { defined } from '../../base/defined.ts'
import type { NodeId } from '../../base/id.ts'
import { supports } from '../../object/agent-capability.ts'
import type { Cluster } from '../../object/cluster.ts'
import { backupNameOf, type Node, nodeName } from '../../object/node.ts'
import { type FormerNode, type FormerVolume, isReplacing } from '../../object/node-replacement.ts'
import { isOneOff } from '../../object/one-off.ts'
import type { Service } from '../../object/service.ts'
import { isWanted } from '../../object/task.ts'
import { isDataMount } from '../../object/volume/task-storage.ts'
import { isGlobalSlot } from '../../object/volume/volume.ts'
import { trialTask } from '../../schedule/placement-check.ts'
import { slotOf, volumesOn } from '../../schedule/volumes.ts'
import type { Draft } from '../../store/draft.ts'
import type { View } from '../../store/view.ts'
import { identityOn } from '../../store/volume-data.ts'
import { nodesOfAny } from '../absence.ts'
import { hasEverStarted } from '../slots.ts'
import { isFrozenOn } from '../version/node-version.ts'

/** The records are part of the cluster object. This is room for about 100 nodes with two volumes each. */
const removedCharactersMax = 64 * 1024

/** Returns the description of a member, or of a removed node that can still be replaced. */
export function formerNodeOf(view: View, id: NodeId): FormerNode | undefined {
  const node = view.get('node', id)
  if (node === undefined) return replaceableNodesOf(view).find((each) => each.id === id)
  return {
    id,
    hostname: nodeName(node),
    backupName: backupNameOf(node),
    labels: node.spec.labels,
    lostAtMs: node.status.downAtMs ?? node.updatedAtMs,
    hasUntaggedBackups: !supports(node, 'data-identity'),
    volumes: isReplacing(node) ? [] : globalVolumesOf(view, node),
  }
}

/** Returns the removed nodes that may have backups, starting with the latest. */
export function removedNodesOf(view: View): readonly FormerNode[] {
  return (view.cluster()?.removedNodes ?? []).filter(({ id }) => view.get('node', id) === undefined)
}

/** Leaves out the retired boxes, whose volumes were deleted on purpose. */
export function replaceableNodesOf(view: View): readonly FormerNode[] {
  return removedNodesOf(view).filter(({ volumes }) => volumes.length > 0)
}

/** Call this before the node's volumes are released. A retired box has no volumes left, but it still has backups. */
export function rememberRemoved(draft: Draft, id: NodeId): void {
  const former = formerNodeOf(draft, id)
  const isBoxWithData = ({ spec }: Service): boolean =>
    spec.task.container.mounts?.some(isDataMount) === true &&
    nodesOfAny(draft, [spec]).some((node) => node.id === id)
  if (!former || (former.volumes.length === 0 && !draft.all('service').some(isBoxWithData))) return
  let room = removedCharactersMax
  const removedNodes = [former, ...removedNodesOf(draft)].filter((each) => {
    const { length } = JSON.stringify(each)
    if (length > room) return false
    room -= length
    return true
  })
  draft.put<Cluster>({ ...present(draft.cluster(), 'the cluster'), removedNodes })
}

export function forgetRemoved(draft: Draft, id: NodeId): void {
  const cluster = draft.cluster()
  if (!cluster?.removedNodes?.some((each) => each.id === id)) return
  draft.put<Cluster>({
    ...cluster,
    removedNodes: cluster.removedNodes.filter((each) => each.id !== id),
  })
}

function globalVolumesOf(view: View, node: Node): readonly FormerVolume[] {
  const tasks = view
    .tasksOfNode(node.id)
    .filter(({ slot, serviceLabels }) => slot === 0 && !isOneOff(serviceLabels))
  const mounts = tasks.flatMap((task) => volumesOn(node, task))
  const recorded = view.all('volume').flatMap(({ name, places }) => {
    const { slots } = places.find(({ nodeId, isMade }) => nodeId === node.id && isMade) ?? {}
    if (slots === undefined) return []
    // A volume that tasks only read has no slots.
    const isGlobal =
      slots.length === 0 ? mounts.some((each) => each.name === name) : slots.some(isGlobalSlot)
    return isGlobal ? { name, slots } : []
  })
  // A task that was running has data even without a record, for example on a file server. After a restore, a
  // frozen box may run tasks that the leader has never known.
  const unknown = view
    .all('service')
    .filter((each) => isFrozenOn(each, node.id) && nodesOfAny(view, [each.spec]).includes(node))
    .map((each) => ({ ...trialTask(each.spec, each), nodeId: node.id }))
  const written = [
    ...tasks.filter((task) => isWanted(task) && hasEverStarted(task)),
    ...unknown,
  ].flatMap((task) =>
    volumesOn(node, task).flatMap(({ name, isReadOnly }) =>
      isReadOnly ? [] : { name, slots: [slotOf(task)] },
    ),
  )
  return [...new Map([...written, ...recorded].map((each) => [each.name, each])).values()]
    .map(({ name, slots }) => {
      const identity =
        identityOn(view, node.id, name) ??
        node.replacement?.restored.find((each) => each.name === name)?.identity
      return { name, slots, ...defined({ identity }) }
    })
    .sort((a, b) => (a.name < b.name ? -1 : 1))
}
