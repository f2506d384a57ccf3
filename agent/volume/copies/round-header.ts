// Defines the stream that a primary opens to a copy. This file is always loaded, because managers
// relay these streams for nodes that cannot reach each other.

import { CodedError } from '../../../core/base/error.ts'
import type { NodeId, VolumeGroupId } from '../../../core/base/id.ts'
import { limits } from '../../../core/base/limits.ts'
import type { SeenRepository } from '../../../core/object/volume/backup-survey.ts'
import type { DataIdentity } from '../../../core/object/volume/data-identity.ts'
import type { MemberPeer } from '../../../net/cluster/connection.ts'
import { count, id, list, oneOf, optional, struct, text } from '../../../net/wire/check.ts'
import {
  readDamagedTargets,
  readDataIdentity,
  readSeenRepositories,
} from '../../../net/wire/data-messages.ts'

export const roundKind = 'volume.round'
/** A node that must drop its copy asks the primary to check its data (primary-check.ts). */
export const checkKind = 'volume.check'

/** How many of a copy's volumes are complete. Agents before 0.4.0 take `some` for `none`. */
export const copyExtents = ['none', 'all', 'some'] as const

export type CopyExtent = (typeof copyExtents)[number]

export interface RoundHeader {
  readonly id: VolumeGroupId
  readonly epoch: number
  readonly names: readonly string[]
  readonly primaryId: NodeId
  /**
   * `round` carries a round. `state` asks for one byte, which is an index of `copyExtents`.
   * `images` does the same after the copy's node has pulled the tasks' images.
   */
  readonly purpose: 'round' | 'state' | 'images'
  /** The identity of each volume of a round. Released agents do not send it. */
  readonly identities?: readonly DataIdentity[]
  /** The backups of each volume (`handedOver`). Only a last round has them, and any other withdraws them. */
  readonly repositories?: readonly (readonly SeenRepository[])[]
  /** The targets at which the backup of each volume is damaged. Absent if there are none. */
  readonly damagedTargets?: readonly (readonly string[])[]
}

export const readRoundHeader = struct<RoundHeader>('header', {
  id,
  epoch: count(),
  names: list(text(4_096), limits.volumesPerNodeMax),
  primaryId: id,
  purpose: oneOf('round', 'state', 'images'),
  identities: optional(list(readDataIdentity, limits.volumesPerNodeMax)),
  repositories: optional(list(readSeenRepositories, limits.volumesPerNodeMax)),
  damagedTargets: optional(list(readDamagedTargets, limits.volumesPerNodeMax)),
})

/** Throws unless the peer is the primary that the header names. */
export async function checkRoundSender(peer: MemberPeer, header: unknown): Promise<void> {
  if (readRoundHeader(header).primaryId === peer.nodeId) return
  throw new CodedError('permission-denied', 'a node can send only its own volumes')
}
