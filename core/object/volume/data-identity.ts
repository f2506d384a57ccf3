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
  /** The epoch in which a backup replaced lost data. An earlier copy may be newer than that backup. */
  readonly restoredEpoch?: number
}

/** The data from which a backup was made. */
export interface BackupOrigin extends Pick<DataIdentity, 'id' | 'epoch' | 'nodeId'> {
  readonly clusterId: string
}

export interface NamedIdentity {
  readonly name: string
  readonly identity: DataIdentity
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

/** Returns the identity with which the node writes to data that it has received or already owns. */
export function writtenBy(identity: DataIdentity, nodeId: NodeId): DataIdentity {
  return identity.nodeId === nodeId ? identity : { ...identity, nodeId, epoch: identity.epoch + 1 }
}

/** Returns the identity of data that a node restores from a backup. */
export function restoredIdentity(restore: {
  /** The backup's ID of the data, with the highest epoch that any backup or manager knows for it. */
  readonly backup: Pick<DataIdentity, 'id' | 'epoch'>
  /** The identity that the node has recorded for the volume. */
  readonly current: DataIdentity | undefined
  /** True if the node still has the current data, which the restore sets aside. */
  readonly isIntact: boolean
  readonly nodeId: NodeId
}): DataIdentity {
  const { backup, isIntact, nodeId } = restore
  const current = restore.current?.id === backup.id ? restore.current : undefined
  const epoch = Math.max(backup.epoch, current?.epoch ?? 0) + 1
  if (current !== undefined && isIntact) return { ...current, epoch, nodeId }
  return { id: backup.id, epoch, nodeId, restoredEpoch: epoch }
}
