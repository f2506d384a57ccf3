// Defines the statistics that a node reports for each published port: whether it listens, how many
// clients connected, and which tasks served them. Counting starts when the agent starts or the port
// is published.
//
// A connection that crosses nodes is counted on both nodes. The entry node counts it for a remote
// task, and the task's node counts it as `carried`.

import type { NodeId, TaskId } from '../base/id.ts'
import type { PortProtocol } from './service.ts'

export interface PortReport {
  readonly port: number
  readonly protocol: PortProtocol
  /** The address that the port is bound to. Absent if the port listens on all addresses. */
  readonly hostAddress?: string
  /** True if the port has failed because this node does not have `hostAddress`. */
  readonly isAddressMissing?: boolean
  readonly serviceName: string
  readonly state: 'starting' | 'listening' | 'failed'
  /** The reason why listening failed, with a suggested fix. */
  readonly reason?: string
  /** The number of current connections, including those that are waiting for a task. */
  readonly connections?: number
  /**
   * The number of connections that were rejected, because of a limit or because no task became
   * available in time.
   */
  readonly refused?: number
  readonly totals: PortTotals
  readonly backends: readonly BackendReport[]
}

/** The totals over all current and former tasks. */
export interface PortTotals {
  readonly connections: number
  /**
   * The number of connections that other nodes forwarded to this node. They are included in
   * `connections`.
   */
  readonly carried: number
  readonly bytesIn: number
  readonly bytesOut: number
  /**
   * The part of the traffic that tasks on this node handled. Traffic that was forwarded to other
   * nodes is excluded, so a sum over all nodes counts each byte only once.
   */
  readonly servedBytesIn: number
  readonly servedBytesOut: number
  /** The number of connections that a task either did not accept or closed without responding. */
  readonly failures: number
  /** The number of connections that were retried on another task after a failure. */
  readonly retries: number
}

/** The statistics of one task that serves the port. */
export interface BackendReport {
  readonly taskId: TaskId
  /** The container's address, or the ID of the node on which the container runs. */
  readonly place: string
  readonly isHere: boolean
  readonly connections: number
  readonly connectionsTotal: number
  readonly carried: number
  readonly bytesIn: number
  readonly bytesOut: number
  readonly failures: number
  /**
   * The number of connections in which the task saw a node's address as the source instead of the
   * client's address. The keys are the reasons why the client's address was hidden.
   */
  readonly hidden?: Readonly<Record<string, number>>
  /** True if the task receives no new connections. */
  readonly isLeaving: boolean
}

/** A node's port reports, or the reason why the node did not respond. */
export type NodePorts =
  | { readonly nodeId: NodeId; readonly reports: readonly PortReport[] }
  | { readonly nodeId: NodeId; readonly missed: string }
