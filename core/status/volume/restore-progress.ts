// Decides when a restore is complete after its node has exchanged the files, and what its user must
// know. Until a copy has the restored data, starting from that copy would undo the restore.

import { equal } from '../../base/equal.ts'
import type { NodeId } from '../../base/id.ts'
import { minuteMs } from '../../base/time.ts'
import { volumeUses } from '../../control/volume/volume-uses.ts'
import { supports } from '../../object/agent-capability.ts'
import type { DataIdentity } from '../../object/volume/data-identity.ts'
import { backupPolicyOf } from '../../object/volume/storage-labels.ts'
import { describeVolume } from '../../object/volume/volume.ts'
import type { VolumeCopy, VolumeGroup } from '../../object/volume/volume-group.ts'
import type { View } from '../../store/view.ts'
import { dataOn } from '../../store/volume-data.ts'
import { groupOn, isNodeLost, nameOfNode } from '../../store/volume-groups.ts'
import { formatNames } from '../wording.ts'

export interface Restore {
  readonly name: string
  readonly nodeId: NodeId
  /** What the managers knew just before the exchange. */
  readonly before: {
    readonly group: Pick<VolumeGroup, 'copies'> | undefined
    readonly identity: DataIdentity | undefined
  }
  /** Absent if a released agent has restored the volume. An empty volume has no identity. */
  readonly restored: { readonly identity?: DataIdentity } | undefined
}

export interface Waited {
  /** The total time during which no round to an awaited copy was running. */
  readonly idleMs: number
  /** The time since a round last made progress. */
  readonly stalledMs: number
}

export type CopyVerdict = { readonly nodeId: NodeId } & (
  | { readonly type: 'current' | 'awaited' }
  | { readonly type: 'behind'; readonly reason: string }
)

/** An error may precede the restore, and a copy refuses one round in order to set its files aside. */
const failingMsMax = 15_000
/** A round may wait for the rounds of the node's other volumes, or for a slow disk. */
const stalledMsMax = 5 * minuteMs

/** Reports whether the managers know the restored data, and can thus tell which copies predate it. */
export function isRestoreKnown(view: View, { name, nodeId, before, restored }: Restore): boolean {
  const { identity } = dataOn(view, nodeId, name) ?? {}
  if (restored !== undefined)
    return restored.identity === undefined || hasReached(identity, restored.identity)
  if (!supports(view.get('node', nodeId), 'data-identity')) return true
  return identity !== undefined && !hasReached(before.identity, identity)
}

export function judgeCopies(view: View, restore: Restore, waited: Waited): readonly CopyVerdict[] {
  const group = groupOn(view, restore.nodeId, [restore.name])
  if (group === undefined) return []
  const other = group.names.find(
    (name) => name !== restore.name && dataOn(view, group.primaryId, name)?.loss,
  )
  const obstacleOf = ({ nodeId, error }: VolumeCopy): string | undefined => {
    const lostId = [nodeId, group.primaryId].find((id) => isNodeLost(view, id))
    if (lostId !== undefined) return `${nameOfNode(view, lostId)} is down`
    if (other !== undefined) return `${describeVolume(other)} must be restored too`
    if (error !== undefined && waited.idleMs >= failingMsMax) return `its update fails: ${error}`
    if (waited.stalledMs < stalledMsMax) return undefined
    return `its update has made no progress for ${stalledMsMax / minuteMs} minutes`
  }
  return group.copies.map((copy) => {
    const { nodeId } = copy
    if (holdsRestored(view, restore, copy)) return { type: 'current', nodeId }
    const reason = obstacleOf(copy)
    return reason === undefined ? { type: 'awaited', nodeId } : { type: 'behind', nodeId, reason }
  })
}

/** An empty copy takes the identity before its round, so the end of a round is required as well. */
function holdsRestored(view: View, restore: Restore, { nodeId, cutAtMs }: VolumeCopy): boolean {
  const { name, before, restored = dataOn(view, restore.nodeId, name) } = restore
  const earlier = before.group?.copies.find((each) => each.nodeId === nodeId)
  if (cutAtMs === undefined || cutAtMs === earlier?.cutAtMs) return false
  if (!supports(view.get('node', nodeId), 'data-identity')) return true
  const { identity } = dataOn(view, nodeId, name) ?? {}
  if (restored?.identity !== undefined) return hasReached(identity, restored.identity)
  return identity === undefined || !hasReached(before.identity, identity)
}

function hasReached(identity: DataIdentity | undefined, wanted: DataIdentity): boolean {
  return identity?.id === wanted.id && identity.epoch >= wanted.epoch
}

/** Warns if a service that writes to the volumes has a newer secret. The view must have times of day. */
export function passwordWarning(
  view: View,
  names: readonly string[],
  backupAtMs: number,
): string | undefined {
  const all = volumeUses(view)
    .filter((use) => use.isWriter && names.some((name) => use.names.includes(name)))
    .flatMap(({ task: { spec, serviceLabels } }) =>
      (spec.container.secrets ?? [])
        .flatMap(({ secretId }) => view.get('secret', secretId) ?? [])
        .filter((secret) => secret.spec.name !== backupPolicyOf(serviceLabels).targetName),
    )
  // Another stack has its own secrets, which may repeat those with which the backup was made.
  const known = all.filter(({ createdAtMs }) => createdAtMs <= backupAtMs)
  const newer = all
    .filter(({ spec }) => !known.some((each) => equal(each.spec.data, spec.data)))
    .map(({ spec }) => spec.name)
  const secrets = [...new Set(newer)]
  if (secrets.length === 0) return undefined
  return `The backup is older than ${secrets.length === 1 ? 'secret' : 'secrets'} ${formatNames(secrets)}. Passwords inside the data have gone back too, so set any password again that has changed since.`
}
