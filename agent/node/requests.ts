// Defines the request to create a cluster, and the results of `agent recover` and `agent reconnect`.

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
  /** The term of the last entry. A log with a higher term is newer, even if it is shorter. */
  readonly term: number
  /** The other managers, which the recovery removes from Raft. */
  readonly forgotten: readonly NodeId[]
  readonly services: number
  readonly nodes: number
}

/** What `agent reconnect` has found at one address. */
export interface AddressResult {
  readonly type: 'manager' | 'worker' | 'self' | 'other-cluster' | 'refused' | 'no-response'
  readonly address: string
  /** The ID of the node at the address, or the reason for the failure. */
  readonly detail: string
}

/** The outcome of `agent reconnect`. */
export interface Reconnection {
  readonly results: readonly AddressResult[]
  /** Whether the node has a session and, if it runs a manager, a leader. */
  readonly isConnected: boolean
  readonly isLocked: boolean
}
