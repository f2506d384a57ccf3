// Answers questions about what the nodes have reported on their data (core/object/volume/data-report.ts).

import type { NodeId } from '../base/id.ts'
import { supports } from '../object/agent-capability.ts'
import type { Node } from '../object/node.ts'
import { isEnded } from '../object/task.ts'
import { formatTaskWait, missingVolumeWait } from '../object/task-wait.ts'
import { type DataIdentity, groupIdentity, isExchanged } from '../object/volume/data-identity.ts'
import type { DataReport, SetAsideData } from '../object/volume/data-report.ts'
import { claimsOf, isGlobalSlot } from '../object/volume/volume.ts'
import type { VolumeGroup } from '../object/volume/volume-group.ts'
import type { View } from './view.ts'
import { groupOn, isNodeLost, placeOn } from './volume-groups.ts'

export function dataOn(
  view: Pick<View, 'get'>,
  nodeId: NodeId | undefined,
  name: string,
): DataReport | undefined {
  return view.get('node', nodeId ?? '')?.data?.find((each) => each.name === name)
}

/** Returns the identity of the data that the tasks use, preferably of those on the given node. */
export function knownIdentity(
  view: View,
  nodeId: NodeId | undefined,
  name: string,
): DataIdentity | undefined {
  const own = nodeId === undefined ? undefined : placeOn(view, nodeId, name)
  if (own !== undefined && !own.isUnclaimed) return identityOn(view, nodeId, name)
  const used = view.get('volume', name)?.places.filter(({ isUnclaimed }) => !isUnclaimed) ?? []
  return used.length === 1 ? identityOn(view, used[0]?.nodeId, name) : undefined
}

/** Returns the identity that the node has last reported for its own data. */
export function identityOn(
  view: View,
  nodeId: NodeId | undefined,
  name: string,
): DataIdentity | undefined {
  return dataOn(view, nodeId, name)?.identity ?? groupIdentity(groupOn(view, nodeId, [name]), name)
}

/** Reports whether the node's copy still has files that a restore has replaced on the primary. */
export function predatesRestore(
  view: View,
  { primaryId, names }: Pick<VolumeGroup, 'primaryId' | 'names'>,
  nodeId: NodeId | undefined,
): boolean {
  const isReporting = supports(view.get('node', nodeId ?? ''), 'data-identity')
  return names.some((name) => {
    const copy = dataOn(view, nodeId, name)?.identity
    // Nodes report no identity for an empty volume.
    if (copy === undefined)
      return isReporting && dataOn(view, primaryId, name)?.identity?.exchangedEpoch !== undefined
    const known = knownIdentity(view, primaryId, name)
    // Without the epoch, which 0.3.0 does not record, a restore can be distinguished from a move only on one node.
    if (isExchanged(copy, known)) return true
    return (
      known?.exchangedEpoch !== undefined &&
      (copy.id !== known.id || copy.epoch < known.exchangedEpoch)
    )
  })
}

/**
 * Returns the node that has written the same data in a later epoch than the given node. The managers
 * have then forgotten a move or a restore, because their state was restored from a backup. If the
 * given node may hold only a copy, the writer of that copy's epoch counts too.
 */
export function newerHolder(
  view: View,
  { nodeId, name }: { readonly nodeId: NodeId; readonly name: string },
  mayBeCopy: boolean = dataOn(view, nodeId, name)?.loss === 'moved',
): Node | undefined {
  const own = knownIdentity(view, nodeId, name)
  // The data of a global service does not move.
  if (own === undefined || placeOn(view, nodeId, name)?.slots.some(isGlobalSlot)) return undefined
  const epochOn = (node: Node): number => {
    const { identity, loss } = dataOn(view, node.id, name) ?? {}
    return loss === undefined && identity?.id === own.id && identity.nodeId === node.id
      ? identity.epoch
      : 0
  }
  const isUsed = ({ id }: Node): boolean =>
    view.get('volume', name)?.places.some((each) => each.nodeId === id && !each.isUnclaimed) ===
    true
  const isNewer = (node: Node): boolean =>
    epochOn(node) > own.epoch ||
    (mayBeCopy && own.nodeId === node.id && epochOn(node) === own.epoch)
  return view
    .all('node')
    .filter((node) => isNewer(node) && !isUsed(node))
    .sort((a, b) => epochOn(b) - epochOn(a))[0]
}

/** Reports whether the node is lost, or has reported that it lacks the data. */
export function isVolumeLost(view: View, nodeId: NodeId, name: string): boolean {
  const { found = [] } = view.get('node', nodeId)?.description?.paths ?? {}
  // The report on a path may be older than the task that has created the directory.
  const isUsed = view
    .tasksOfNode(nodeId)
    .some(
      (task) =>
        task.status.state === 'running' && claimsOf(task).some((each) => each.name === name),
    )
  return (
    isNodeLost(view, nodeId) ||
    dataOn(view, nodeId, name)?.loss !== undefined ||
    (!isUsed && found.some(({ path, kind }) => path === name && kind === 'missing')) ||
    view
      .tasksOfNode(nodeId)
      .some(
        ({ status }) =>
          !isEnded(status.state) && status.error === formatTaskWait(missingVolumeWait(name)),
      )
  )
}

export function isPrimaryLost(view: View, { primaryId, names }: VolumeGroup): boolean {
  return names.some((name) => isVolumeLost(view, primaryId, name))
}

export interface SetAsideVolume extends Pick<SetAsideData, 'from' | 'cause' | 'isPartial'> {
  readonly nodeId: NodeId
  readonly name: string
  readonly sinceMs: number
  /** Absent if a released agent has set the data aside. */
  readonly weightBytes?: number
}

/** Returns the data that was set aside on the node. A released agent reports it only to its group. */
export function setAsideOn(view: View, nodeId: NodeId | undefined): readonly SetAsideVolume[] {
  const node = view.get('node', nodeId ?? '')
  if (node === undefined) return []
  const all = new Map<string, SetAsideVolume>()
  for (const { setAside, lastMove, updatedAtMs } of view.spreadGroups()) {
    for (const { name } of setAside.filter((each) => each.nodeId === node.id)) {
      const from = name.slice(0, name.lastIndexOf('_'))
      all.set(name, {
        nodeId: node.id,
        name,
        from,
        cause: 'diverged',
        sinceMs: lastMove?.atMs ?? updatedAtMs,
      })
    }
  }
  for (const { name, setAside } of node.data ?? []) {
    const sinceMs = all.get(name)?.sinceMs ?? node.updatedAtMs
    if (setAside !== undefined) all.set(name, { ...setAside, nodeId: node.id, name, sinceMs })
  }
  return [...all.values()]
}
