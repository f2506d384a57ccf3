// A volume group is a set of volumes and pinned directories that the tasks of one node use together.
// The members of a group are copied in one pause and move together, because a database may keep its
// tables in one volume and its log in another. A group exists only while its volumes have copies,
// scheduled or recently ended backups, or a move.
//
// The primary is the node on which tasks write to the volumes. The primary changes in these phases:
//
//   move      copying ---> stopping ---> flushing ---> promoting ---> new primary
//   failover                                           promoting ---> new primary
//
//   copying     The primary updates the destination's copy while the tasks run.
//   stopping    The tasks are stopped, and no task that uses the volumes is scheduled.
//   flushing    The primary stops accepting tasks and sends the remaining changes.
//   promoting   The epoch has increased. The destination confirms that its copy is complete.

import type { NodeId, VolumeGroupId } from '../../base/id.ts'
import type { Meta } from '../meta.ts'
import type { BackupSurvey } from './backup-survey.ts'
import type { NamedIdentity } from './data-identity.ts'
import type { GroupReport } from './storage-order.ts'

export interface VolumeGroup extends Meta<VolumeGroupId> {
  readonly kind: 'volume-group'
  /** The sorted names of the volumes and pinned directories. */
  readonly names: readonly string[]
  readonly primaryId: NodeId
  /** Increases whenever the primary may change. Nodes refuse rounds and orders of an older epoch. */
  readonly epoch: number
  /** The groups to which the volumes belonged before a merge or a split. Nodes may still record them. */
  readonly relatedIds?: readonly VolumeGroupId[]
  readonly copies: readonly VolumeCopy[]
  /** The nodes that must still delete their copies. */
  readonly dropIds?: readonly NodeId[]
  /** The nodes whose copies are newer than the copy from which the primary has started. */
  readonly aheadIds?: readonly NodeId[]
  /** The volumes whose intact data a user has removed, so that their copies may be deleted too. */
  readonly removedNames?: readonly string[]
  /** The identities that a primary has last reported. They outlast a lost primary. */
  readonly identities?: readonly NamedIdentity[]
  /** The request for copies, which is kept after its service has been removed. */
  readonly wanted?: { readonly serviceName: string; readonly copies: number }
  /** Whether the primary knows that all writers need a lease. A failover requires `confirmed`. */
  readonly lease?: 'requested' | 'confirmed'
  /** Since when the primary has been lost while a copy could replace it. */
  readonly failoverSinceMs?: number
  /** True if the group remains only for `dropIds` and `setAside`, and has no primary any more. */
  readonly isRetired?: boolean
  readonly move?: VolumeMove
  /** The result of the latest move or failover. */
  readonly lastMove?: EndedMove
  readonly backups: readonly BackupStatus[]
  /** The volumes that have recently lost their schedule, at `sinceMs`. See `endedBackupsOf`. */
  readonly endedBackups?: readonly BackupStatus[]
  /** The data that former primaries wrote alone. An entry ends when the user removes its volume. */
  readonly setAside: readonly { readonly nodeId: NodeId; readonly name: string }[]
}

export interface VolumeCopy {
  readonly nodeId: NodeId
  /** The cluster time of the state that the copy holds. Absent unless it has all of the volumes. */
  readonly cutAtMs?: number
  /** The time of each complete volume, from a change of the members until the next round. See `cutOf`. */
  readonly cuts?: readonly { readonly name: string; readonly cutAtMs: number }[]
  /** When a stopping primary reported that the copy has everything that its tasks wrote. */
  readonly finalAtMs?: number
  /** Since when the copy's node has been drained. */
  readonly drainedAtMs?: number
  /** Why the latest round failed. */
  readonly error?: string
  /** True if the node cannot take the copy, so that another node is chosen if there is one. */
  readonly isRefused?: boolean
  /** True if the node has reported that it no longer has the copy. */
  readonly isGone?: boolean
}

export interface VolumeMove {
  readonly toNodeId: NodeId
  readonly cause: 'user' | 'drain' | 'forced' | 'failover'
  readonly phase: 'copying' | 'stopping' | 'flushing' | 'promoting'
  readonly startedAtMs: number
  /** The volumes that a forced move creates empty, because no copy or backup has them. */
  readonly emptyNames?: readonly string[]
}

export interface EndedMove extends Pick<VolumeMove, 'toNodeId' | 'cause'> {
  readonly fromNodeId: NodeId
  readonly atMs: number
  /** Why the move was abandoned. The primary has not changed in that case. */
  readonly error?: string
  /** True if a user ended the move, so that `error` describes no problem. */
  readonly isCancelled?: boolean
  /** After a failover or a forced move, the age of the copy when the old primary was lost. */
  readonly copyAgeMs?: number
  /** The old primary's epoch, if that node had sent its last changes to the copy when it shut down. */
  readonly losslessEpoch?: number
}

/** The scheduled backups of one volume. The times are cluster times. */
export interface BackupStatus {
  readonly name: string
  /** When the volume got its schedule. A first backup is overdue relative to this time. */
  readonly sinceMs: number
  readonly backup?: JobOutcome
  readonly verify?: JobOutcome
  readonly sizeBytes?: number
  readonly survey?: BackupSurvey
}

export interface JobOutcome {
  /** The problems that did not fail the latest attempt. */
  readonly warnings?: readonly string[]
  readonly succeededAtMs?: number
  /** Why the latest attempt failed. Absent if it succeeded. */
  readonly error?: string
}

export type StorageCommand =
  | {
      readonly type: 'volume.move'
      readonly name: string
      readonly toNodeId: NodeId
      /** Required only if several nodes have a separate volume of this name. */
      readonly fromNodeId?: NodeId
      /** Starts from the destination's copy, without the changes since its latest round. */
      readonly isForced: boolean
    }
  | { readonly type: 'volume.move-cancel'; readonly name: string }
  /** A backup of a volume whose node is lost, or has lost the volume, was restored on this node. */
  | {
      readonly type: 'volume.restored'
      readonly name: string
      readonly nodeId: NodeId
      /** Later tasks must use this data, even if no task has used the volume yet. */
      readonly isClaimed?: boolean
    }
  | {
      readonly type: 'storage.report'
      readonly nodeId: NodeId
      readonly reports: readonly GroupReport[]
    }
