// Updates the managers' records of a volume that the replacement of a node has restored.

import type { NodePair } from '../../object/node-replacement.ts'
import { slotKey } from '../../object/task.ts'
import { isGlobalSlot, serviceOfSlot } from '../../object/volume/volume.ts'
import type { VolumeGroup } from '../../object/volume/volume-group.ts'
import { putPlace } from '../../schedule/volumes.ts'
import type { Draft } from '../../store/draft.ts'
import { groupOn } from '../../store/volume-groups.ts'
import { putPlaces } from '../volume/volumes.ts'
import type { PlannedVolume } from './plan.ts'

/** Gives the slots to the restored volume, and discards the records of the data that it had before. */
export function takeOver(
  draft: Draft,
  { oldId, newId: nodeId }: NodePair,
  { newName: name, slots }: PlannedVolume,
): void {
  const volume = draft.get('volume', name)
  if (volume !== undefined)
    putPlaces(
      draft,
      volume,
      volume.places.filter((place) => place.nodeId !== oldId),
    )
  for (const before of slots) {
    const slot = isGlobalSlot(before)
      ? `${serviceOfSlot(before)}.${slotKey({ slot: 0, nodeId })}`
      : before
    putPlace(draft, { name, nodeId, slot, isMade: true })
  }
  const group = groupOn(draft, nodeId, [name])
  if (group === undefined) return
  const { identities = [], backups, endedBackups = [] } = group
  const isOther = (each: { readonly name: string }): boolean => each.name !== name
  draft.put<VolumeGroup>({
    ...group,
    identities: identities.filter(isOther),
    backups: backups.filter(isOther),
    endedBackups: endedBackups.filter(isOther),
  })
}
