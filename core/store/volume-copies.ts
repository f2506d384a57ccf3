// Decides whether a copy counts, and which copy is the best. Everything that keeps, shows, recommends
// or starts from a copy asks these functions, as core/schedule/usable-backup.ts is asked for backups.

import type { NodeId } from '../base/id.ts'
import { hasLeft } from '../object/node.ts'
import { partOf } from '../object/volume/volume-copy.ts'
import type { VolumeCopy, VolumeGroup } from '../object/volume/volume-group.ts'
import type { View } from './view.ts'
import { predatesRestore } from './volume-data.ts'
import { isCopyLost } from './volume-groups.ts'

/**
 * The classes of complete copies, from the best to the worst. Only a `current` copy protects the data,
 * even while its node is down. A start from a copy that is `before-restore` undoes that restore.
 */
const ranks = ['current', 'before-restore', 'left'] as const

export interface JudgedCopy extends VolumeCopy {
  readonly type: (typeof ranks)[number]
  readonly cutAtMs: number
  /** True if a task could start from the copy now. */
  readonly isReady: boolean
}

/**
 * Returns the copies that have a complete state of the named volumes, ordered by class and then by age.
 * The volumes of a copy are checked together, so a node that has lost one of them has no complete copy.
 */
export function rankCopies(
  view: View,
  group: VolumeGroup,
  names: readonly string[] = group.names,
): readonly JudgedCopy[] {
  const copies = group.copies.filter((copy) => !isCopyLost(view, group, copy))
  const part = partOf({ ...group, copies }, names)
  return part.copies
    .flatMap((copy) => judgeCopy(view, part, copy))
    .sort((a, b) => ranks.indexOf(a.type) - ranks.indexOf(b.type) || b.cutAtMs - a.cutAtMs)
}

function judgeCopy(view: View, group: VolumeGroup, copy: VolumeCopy): JudgedCopy | [] {
  const { nodeId, cutAtMs } = copy
  if (cutAtMs === undefined) return []
  const node = view.get('node', nodeId)
  if (node === undefined || hasLeft(node)) return { ...copy, cutAtMs, type: 'left', isReady: false }
  const type = predatesRestore(view, group, nodeId) ? 'before-restore' : 'current'
  return { ...copy, cutAtMs, type, isReady: node.status.state === 'ready' }
}

/** Returns the ranked copies from which a task could start now. */
export function readyCopies(
  view: View,
  group: VolumeGroup,
  names?: readonly string[],
): readonly JudgedCopy[] {
  return rankCopies(view, group, names).filter(({ isReady }) => isReady)
}

export function isCurrent({ type }: JudgedCopy): boolean {
  return type === 'current'
}

/** Every recommendation of a copy that is `before-restore` includes this phrase. */
export const beforeRestoreText = 'predates a restore or replacement of the data'

/** Reports whether the node has a volume, a complete copy, or data that was set aside. */
export function storesData(view: View, id: NodeId): boolean {
  const places = [
    ...view.all('volume').flatMap((volume) => volume.places),
    ...view
      .all('volume-group')
      .flatMap((group) => [
        ...group.names.flatMap((name) => rankCopies(view, group, [name])),
        ...group.setAside,
      ]),
  ]
  return places.some(({ nodeId }) => nodeId === id)
}
