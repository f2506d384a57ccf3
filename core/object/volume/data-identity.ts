// A name or a path does not prove that files are the same data, so the data of each volume and pinned
// directory has an identity. Copies, moves, backups and restores carry the identity with them.

import type { NodeId } from '../../base/id.ts'

export interface DataIdentity {
  /** A random ID. Files that take the place of the data get another ID. */
  readonly id: string
  /** Increases when another node begins to write the data, and at each restore. */
  readonly epoch: number
  /** The writer of this epoch. Two nodes that cannot reach each other may choose the same epoch. */
  readonly nodeId: NodeId
  /** The epoch in which a backup replaced lost or shrunken data. An earlier copy may be newer than that backup. */
  readonly restoredEpoch?: number
  /** The epoch of the latest restore. A copy of an earlier epoch would undo that restore. */
  readonly exchangedEpoch?: number
  /** How often the directory was found emptied. A database may refill it before any round sees that. */
  readonly wipeCount?: number
  /** The earlier data in whose place a user has accepted these files, as after rsync. Oldest first. */
  readonly predecessors?: readonly Predecessor[]
}

export type Predecessor = Pick<DataIdentity, 'id' | 'epoch' | 'nodeId'>

/** Identities are part of the cluster state. The backups of a forgotten predecessor stop expiring. */
export const predecessorsMax = 4

/** The data from which a backup was made. */
export interface BackupOrigin
  extends Pick<DataIdentity, 'id' | 'epoch' | 'nodeId' | 'wipeCount' | 'predecessors'> {
  readonly clusterId: string
}

export interface NamedIdentity {
  readonly name: string
  readonly identity: DataIdentity
}

/** Returns the identity of files that a user has accepted in the place of the `former` data. */
export function withPredecessor(identity: DataIdentity, former: DataIdentity): DataIdentity {
  const { id, epoch, nodeId, predecessors = [] } = former
  return {
    ...identity,
    predecessors: [...predecessors, { id, epoch, nodeId }].slice(-predecessorsMax),
  }
}

/** Returns the identity that a group or its order lists for the volume. */
export function groupIdentity(
  group: { readonly identities?: readonly NamedIdentity[] } | undefined,
  name: string,
): DataIdentity | undefined {
  return group?.identities?.find((each) => each.name === name)?.identity
}

/** Returns a primary's own identity, unless the managers know a later epoch of the same data. */
export function caughtUp(
  own: DataIdentity | undefined,
  known: DataIdentity | undefined,
): DataIdentity | undefined {
  return own === undefined || (known?.id === own.id && known.epoch > own.epoch) ? known : own
}

/** Reports whether one writer has exchanged the files between the two identities, as a restore does. */
export function isExchanged(
  before: DataIdentity | undefined,
  after: DataIdentity | undefined,
): boolean {
  if (before === undefined || before.nodeId !== after?.nodeId) return false
  return after.id !== before.id || after.epoch > before.epoch
}

/** Returns the identity with which the node writes to data that it has received or already owns. */
export function writtenBy(identity: DataIdentity, nodeId: NodeId): DataIdentity {
  return identity.nodeId === nodeId ? identity : { ...identity, nodeId, epoch: identity.epoch + 1 }
}
