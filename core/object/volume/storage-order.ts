// The orders that specify what a node does with its volume groups, and the reports about them.
// An order describes a desired state, so a node can receive or carry out an order more than once.

import type { NodeId, SecretId, VolumeGroupId } from '../../base/id.ts'
import type { Task } from '../task.ts'
import type { BackupSurvey } from './backup-survey.ts'
import type { DataIdentity, NamedIdentity } from './data-identity.ts'
import type { BackupPolicy, PausePolicy } from './storage-labels.ts'

export interface StorageOrders {
  readonly groups: readonly GroupOrder[]
  readonly directories: readonly ServedTarget[]
  /** The addresses of the nodes that hold this node's copies, so that rounds need no manager. */
  readonly peers?: readonly { readonly id: NodeId; readonly addresses: readonly string[] }[]
}

/** A backup target that other nodes reach through this node (SKEP_NODE). */
export interface ServedTarget {
  /** The result of `servedPathOf`. */
  readonly path: string
  readonly nodeIds: readonly NodeId[]
  /** The repositories of each of these nodes. A released leader sends none, and limits no node. */
  readonly repositories?: Readonly<Record<NodeId, readonly string[]>>
  /** The contents of the target's secret, if the target is a server. */
  readonly target?: Uint8Array
  /** True if the node must not store `target` on disk. */
  readonly isMemoryOnly?: boolean
}

export const noOrders: StorageOrders = { groups: [], directories: [] }

export type GroupOrder = PrimaryOrder | CopyOrder | DropOrder

interface GroupKey {
  readonly id: VolumeGroupId
  readonly epoch: number
  readonly names: readonly string[]
  /** The node's earlier records of these groups describe the same volumes. */
  readonly relatedIds?: readonly VolumeGroupId[]
}

/** The node's tasks may write to the volumes, and the node sends the changes to other nodes. */
export interface PrimaryOrder extends GroupKey {
  readonly type: 'primary'
  readonly copyIds: readonly NodeId[]
  /** The nodes that have reported the loss of their copy, which needs a round even without changes. */
  readonly refillIds?: readonly NodeId[]
  readonly intervalMs: number
  readonly pause: PausePolicy
  /** The destination of a move. While `isFlushing` is true, no container may use the volumes. */
  readonly move?: { readonly toNodeId: NodeId; readonly isFlushing: boolean }
  /** True if a copy may replace this node once its lease has ended. */
  readonly hasFailover?: boolean
  /** The identities that the managers have last learned. */
  readonly identities?: readonly NamedIdentity[]
  readonly backups: readonly BackupOrder[]
}

/** The node accepts rounds from the primary, and starts no task with the volumes. */
export interface CopyOrder extends GroupKey {
  readonly type: 'copy'
  readonly primaryId: NodeId
  /** One task of each service that uses the volumes, for their images and volume options. */
  readonly tasks: readonly Task[]
  /** The node must refuse further rounds, finish a received round, and report `sealed`. */
  readonly isPromoting: boolean
  /** True if the managers count the copy as complete. A node that lacks it reports `dropped`. */
  readonly isCounted?: boolean
  /** The volumes that the managers count as complete, if they do not count the whole copy. */
  readonly countedNames?: readonly string[]
  /** In a promotion, the volumes that start empty unless the node has a complete copy of them. */
  readonly emptyNames?: readonly string[]
  /** True if the primary has started from an older copy than this one. */
  readonly isAhead?: boolean
}

/** The node gives up its copy. It deletes the copy only if the primary has the data. */
export interface DropOrder extends GroupKey {
  readonly type: 'drop'
  /** Absent from the orders of a released leader. */
  readonly primaryId?: NodeId
  /** The volumes that a user has removed while their data was intact. */
  readonly removedNames?: readonly string[]
  readonly isAhead?: boolean
}

export interface BackupOrder {
  readonly name: string
  /** The name of the volume's repository below the target. */
  readonly repository: string
  /** The volume's node, if other nodes use the same repository for their own data. */
  readonly ownerId?: NodeId
  readonly serviceName: string
  /** The identity that the managers have last learned for the data that the tasks use. */
  readonly identity?: DataIdentity
  readonly policy: BackupPolicy
  /** The contents of the target's secret. Absent if the secret is missing or must be withheld. */
  readonly target?: Uint8Array
  readonly secretId?: SecretId
  /** True if the target has changed since the latest backup, so the next backup is due now. */
  readonly isTargetNew?: boolean
  /** The node that has the target's directory (SKEP_NODE), if that node exists. */
  readonly targetNodeId?: NodeId
  /** Where the latest scheduled backup was stored (`locationOf`). */
  readonly storedAt?: string
  /** True if the node must not store `target` on disk. */
  readonly isMemoryOnly?: boolean
}

/**
 * One fact about a group. Reports contain ages instead of times, so that they do not depend on the
 * node's clock. The leader ignores a report whose epoch or sender does not match the group.
 */
export type GroupReport = { readonly id: VolumeGroupId; readonly epoch: number } & (
  | /** From the primary: a copy holds the state of `ageMs` ago, which is final if the node is stopping. */
  {
      readonly type: 'copied'
      readonly nodeId: NodeId
      readonly ageMs: number
      readonly isFinal?: boolean
    }
  /** From the primary. `isRefused` means that another attempt on the same node cannot succeed. */
  | {
      readonly type: 'copy-failed'
      readonly nodeId: NodeId
      readonly error: string
      readonly isRefused: boolean
    }
  /** From the primary: few changes are left for the move's destination, which has the images. */
  | { readonly type: 'caught-up' }
  /** From the primary: the move's destination has everything. */
  | { readonly type: 'flushed' }
  /** From the destination, in response to `isPromoting`. With `error`, the copy is unusable. */
  | { readonly type: 'sealed'; readonly ageMs?: number; readonly error?: string }
  | { readonly type: 'dropped' }
  /** From a former primary: the data that it wrote alone is now in these volumes or directories. */
  | { readonly type: 'set-aside'; readonly names: readonly string[] }
  /** From the primary: a backup or a test restore has ended, and has failed if `error` is present. */
  | {
      readonly type: 'backed-up' | 'verified'
      readonly name: string
      readonly ageMs: number
      readonly error?: string
      readonly sizeBytes?: number
      readonly warnings?: readonly string[]
      readonly survey?: BackupSurvey
    }
  /**
   * A restore or a deletion has changed the survey. The manager that asked for the job submits this
   * for the primary, because a released manager rejects a node's report of an unknown type.
   */
  | { readonly type: 'surveyed'; readonly name: string; readonly survey: BackupSurvey }
)
