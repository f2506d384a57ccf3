// Provides the facts about a volume group that its conditions and its descriptions have in common.

import type { NodeId } from '../../base/id.ts'
import type { GroupPolicy } from '../../control/volume/group-policy.ts'
import { isDirectoryName } from '../../object/volume/volume.ts'
import type { VolumeGroup, VolumeMove } from '../../object/volume/volume-group.ts'
import type { View } from '../../store/view.ts'
import { nameOfNode } from '../../store/volume-groups.ts'
import type { FoundCondition } from '../condition.ts'
import { formatNames } from '../wording.ts'

export interface GroupFacts {
  readonly group: VolumeGroup
  readonly policy: GroupPolicy
}

export const phaseWords: Readonly<Record<VolumeMove['phase'], string>> = {
  copying: 'copying the files',
  stopping: 'stopping the tasks',
  flushing: 'copying the last changes',
  promoting: 'switching to the new node',
}

/** Returns the conditions that explain why these nodes do nothing, for `causeIds`. */
export function nodeCauses(...nodeIds: readonly NodeId[]): readonly string[] {
  return nodeIds.flatMap((id) => [`node:${id}`, `node-unknown:${id}`])
}

/** Returns the ID of the condition that reports the loss of a volume's data on a node. */
export function lossId(nodeId: NodeId, name: string): string {
  return `volume-data:${nodeId}:${name}`
}

/** Returns the fields that all conditions of a group have in common. */
export function aboutGroup({
  names,
}: VolumeGroup): Pick<FoundCondition, 'subject' | 'isUrgent' | 'follows'> {
  return { subject: leadName(names), isUrgent: false, follows: [] }
}

/** Returns a singular name for a group, such as "data" or "data (with /srv/log)". */
export function groupName({ names }: VolumeGroup): string {
  const lead = leadName(names)
  const others = names.filter((name) => name !== lead)
  return others.length === 0 ? lead : `${lead} (with ${formatNames(others)})`
}

function leadName(names: readonly string[]): string {
  return names.find((name) => !isDirectoryName(name)) ?? names[0] ?? ''
}

/** Replaces the node IDs in an error from a group's node, which does not know the names. */
export function withNodeNames(
  view: View,
  { primaryId, copies }: VolumeGroup,
  error: string,
): string {
  return [primaryId, ...copies.map(({ nodeId }) => nodeId)].reduce(
    (text, id) => text.replaceAll(id, () => nameOfNode(view, id)),
    error,
  )
}
