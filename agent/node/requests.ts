// Defines the request to create a cluster, and the description of what a cluster recovery does.

import type { NodeId } from '../../core/base/id.ts'
import type { ClusterSpec } from '../../core/object/cluster.ts'

export interface InitRequest {
  readonly listenAddress?: string
  readonly advertiseAddress?: string
  readonly dataPathAddress?: string
  readonly dataPathPort?: number
  readonly defaultAddressPool: readonly string[]
  readonly subnetSize?: number
  readonly forceNewCluster: boolean
  readonly availability: 'active' | 'pause' | 'drain'
  readonly autoLockManagers: boolean
  /** The requested cluster settings. Absent fields take their defaults. */
  readonly spec: ClusterSpec
}

/** Describes what a recovery does, or would do in a dry run. */
export interface RecoveryPlan {
  /** The counter of the new epoch. */
  readonly epoch: number
  /**
   * The index of the last log entry. `uncommitted` counts the trailing entries that may not have
   * been committed.
   */
  readonly index: number
  readonly uncommitted: number
  /** The other managers, which the recovery removes from Raft. */
  readonly forgotten: readonly NodeId[]
  readonly services: number
  readonly nodes: number
}
