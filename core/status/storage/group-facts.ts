// Provides the facts about a volume group that its conditions and its descriptions have in common.

import type { NodeId } from '../../base/id.ts'
import type { GroupPolicy } from '../../control/storage/group-policy.ts'
import type { VolumeGroup, VolumeMove } from '../../object/storage/volume-group.ts'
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

/** Returns the fields that all conditions of a group have in common. */
export function aboutGroup({
  names,
}: VolumeGroup): Pick<FoundCondition, 'subject' | 'isUrgent' | 'follows'> {
  return { subject: formatNames(names), isUrgent: false, follows: [] }
}
