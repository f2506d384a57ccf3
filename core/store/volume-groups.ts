// Answers questions about the stored volume groups (core/object/volume/volume-group.ts).

import type { NodeId } from '../base/id.ts'
import { nodeName } from '../object/node.ts'
import { placesByNode, type VolumePlace } from '../object/volume/volume.ts'
import { copiedNames } from '../object/volume/volume-copy.ts'
import type { VolumeCopy, VolumeGroup } from '../object/volume/volume-group.ts'
import { nodeSelector } from './node-commands.ts'
import type { View } from './view.ts'

/** Returns the groups that contain the volume. Each node that uses the volume has at most one. */
export function groupsOf(view: Pick<View, 'all'>, name: string): readonly VolumeGroup[] {
  return view.all('volume-group').filter((each) => !each.isRetired && each.names.includes(name))
}

/** Returns the group whose primary is the node and that contains any of the volumes. */
export function groupOn(
  view: Pick<View, 'groupsOfNode'>,
  nodeId: NodeId | undefined,
  names: readonly string[],
): VolumeGroup | undefined {
  const own =
    nodeId === undefined ? [] : view.groupsOfNode(nodeId).filter((each) => !each.isRetired)
  return names.flatMap((name) => own.filter((each) => each.names.includes(name)))[0]
}

export function placeOn(
  view: Pick<View, 'get'>,
  nodeId: NodeId,
  name: string,
): VolumePlace | undefined {
  const volume = view.get('volume', name)
  return volume && placesByNode(volume).get(nodeId)
}

/** Returns the value that selects the node's volume in a command, if several nodes have a volume of this name. */
export function selectorOf(view: View, nodeId: NodeId, name: string): string | undefined {
  if ((view.get('volume', name)?.places.length ?? 0) <= 1) return undefined
  // A node may have a `backupName` because its host name is ambiguous.
  const node = view.get('node', nodeId)
  return node === undefined || node.backupName !== undefined ? nodeId : nodeSelector(view, node)
}

/** Reports whether the node has a copy of the volume, which includes a copy that it must delete. */
export function holdsCopy(view: View, nodeId: NodeId, name: string): boolean {
  return view
    .spreadGroups()
    .some(
      (group) => holdersOf(group).includes(nodeId) && heldNames(view, group, nodeId).includes(name),
    )
}

/** The primary of a retired group gives up only the volumes that its tasks no longer use. */
export function heldNames(
  view: Pick<View, 'get'>,
  { primaryId, names }: VolumeGroup,
  nodeId: NodeId,
): readonly string[] {
  const isUsed = (name: string): boolean =>
    view.get('volume', name)?.places.some((each) => each.nodeId === nodeId && !each.isUnclaimed) ===
    true
  return nodeId === primaryId ? names.filter((name) => !isUsed(name)) : names
}

/** Returns the nodes that have a copy, which includes those that must delete their copies. */
export function holdersOf({ copies, dropIds = [] }: VolumeGroup): readonly NodeId[] {
  return [...copies.map(({ nodeId }) => nodeId), ...dropIds]
}

/** Reports whether the node reports the loss of a volume that it has received. */
export function isCopyLost(
  view: Pick<View, 'get'>,
  { names }: VolumeGroup,
  copy: VolumeCopy,
): boolean {
  const { data = [] } = view.get('node', copy.nodeId) ?? {}
  return data.some(({ name, loss }) => loss && copiedNames(copy, names).includes(name))
}

/** A node announces its shutdown immediately after it has reported its last rounds. */
const finalReportMsMax = 10_000

/** Reports whether the primary is down, and sent its last changes to the copy when it shut down. */
export function hasLastChanges(
  view: Pick<View, 'get'>,
  { primaryId }: VolumeGroup,
  { finalAtMs = -Infinity }: VolumeCopy,
): boolean {
  const { downAtMs = Infinity } = view.get('node', primaryId)?.status ?? {}
  return isNodeLost(view, primaryId) && downAtMs - finalAtMs <= finalReportMsMax
}

/** Reports whether the node is down or was removed. A node whose agent restarts is not lost. */
export function isNodeLost(view: Pick<View, 'get'>, nodeId: NodeId): boolean {
  return (view.get('node', nodeId)?.status.state ?? 'down') === 'down'
}

/** Returns the name of a node for messages, or its ID if the node was removed. */
export function nameOfNode(view: Pick<View, 'get'>, nodeId: NodeId): string {
  const node = view.get('node', nodeId)
  return node === undefined ? nodeId : nodeName(node)
}

/** A released leader does not remove an entry of `endedBackups` when the volume gets a new schedule. */
export function endedBackupsOf({
  backups,
  endedBackups = [],
}: VolumeGroup): VolumeGroup['backups'] {
  return endedBackups.filter(({ name }) => !backups.some((each) => each.name === name))
}
