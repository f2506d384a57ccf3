// Decides which identity restored data gets, and thus whether its copies may be overwritten.

import { defined } from '../../base/defined.ts'
import type { NodeId } from '../../base/id.ts'
import type { DataIdentity } from './data-identity.ts'
import { hasShrunk } from './destruction.ts'
import { type Backup, stampedOf } from './retention.ts'

export function restoredIdentity(restore: {
  /** The ID of the data in the backup that is restored. */
  readonly id: string
  /** False if a released agent made that backup, which therefore records no weight. */
  readonly isStamped: boolean
  /** All backups of the repository. */
  readonly backups: readonly Backup[]
  /** The identities that the managers and the node have recorded for the volume. */
  readonly known: DataIdentity | undefined
  readonly current: DataIdentity | undefined
  /** The weight of the current data, which the restore sets aside. Absent if the data is lost. */
  readonly currentBytes: number | undefined
  readonly nodeId: NodeId
}): DataIdentity {
  const { id, currentBytes, nodeId } = restore
  const stamps = stampedOf(restore.backups)
    .map(({ stamp }) => stamp)
    .filter(({ origin }) => origin.id === id)
  const latest = stamps.at(-1)?.origin
  const [known, current] = [restore.known, restore.current].map((each) =>
    each?.id === id ? each : undefined,
  )
  const epoch = Math.max(...[latest, known, current].map((each) => each?.epoch ?? 0)) + 1
  // If no round has followed a wipe, the copies still have newer data than the backup.
  const isIntact =
    currentBytes !== undefined &&
    restore.isStamped &&
    !stamps.some(({ weightBytes }) => hasShrunk(weightBytes, currentBytes))
  const next = { epoch, exchangedEpoch: epoch, nodeId }
  if (current !== undefined && isIntact) return { ...current, ...next }
  // The next wipe is noticed only if it raises the count above that of the latest backup.
  return { id, ...next, restoredEpoch: epoch, ...defined({ wipeCount: latest?.wipeCount }) }
}

/**
 * Returns the identity after an exchange that does not bring back a whole backup of the volume itself.
 * The epoch exceeds every earlier one, so that a later undo never goes back behind a copy or a backup.
 */
export function exchangedIdentity(exchange: {
  /** The data that the files continue. Only the ID is given for the files of another volume. */
  readonly data: Pick<DataIdentity, 'id'> & Partial<DataIdentity>
  readonly known: DataIdentity | undefined
  readonly current: DataIdentity | undefined
  readonly incomingBytes: number
  /** Absent if the data is lost. */
  readonly currentBytes: number | undefined
  readonly nodeId: NodeId
}): DataIdentity {
  const { data, known, current, incomingBytes, currentBytes, nodeId } = exchange
  const epoch = Math.max(...[data, known, current].map((each) => each?.epoch ?? 0)) + 1
  const identity = {
    ...(current?.id === data.id ? current : data),
    epoch,
    exchangedEpoch: epoch,
    nodeId,
  }
  const isIntact = currentBytes !== undefined && !hasShrunk(incomingBytes, currentBytes)
  return isIntact ? identity : { ...identity, restoredEpoch: epoch }
}
