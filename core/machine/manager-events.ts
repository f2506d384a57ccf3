// The inputs and outputs of the manager state machine. Events describe things that have happened.
// Effects are instructions to the code that runs the state machine (agent/manager/manager-host.ts).

import type { CodedError } from '../base/error.ts'
import type { NodeId } from '../base/id.ts'
import type { LogRecord } from '../base/log-record.ts'
import type { Command, CommandAnswer } from '../command/command.ts'
import type { Assignments } from '../dispatch/protocol.ts'
import type { AlertMessage, DeliveryFailure } from '../object/alert.ts'
import type { NodeDescription } from '../object/node.ts'
import type { ClockReading } from '../object/node-clock.ts'
import type { ClusterObject } from '../object/object.ts'
import type { SecretSpec } from '../object/secret.ts'
import type { TaskReport } from '../object/task.ts'
import type { NodeVolumes } from '../object/volume/volume.ts'
import type {
  Message,
  Outgoing,
  RoleState,
  Snapshot,
  SnapshotHead,
  StopReason,
  StorageOperation,
} from '../raft/types.ts'
import type { Applied, Change } from '../store/change.ts'
import type { LeaderClock } from './cluster-clock.ts'

/** `nowMs` is the host time, which does not follow steps of the date (cluster-clock.ts). */
export type ManagerEvent =
  /** This machine's date was stepped, or its synchronization has changed. */
  | { readonly type: 'clockRead'; readonly nowMs: number; readonly clock: ClockReading }
  | { readonly type: 'leaderClockRead'; readonly nowMs: number; readonly clock: LeaderClock }
  | { readonly type: 'started'; readonly nowMs: number }
  | { readonly type: 'ticked'; readonly nowMs: number; readonly ticks: number }
  | { readonly type: 'persisted'; readonly nowMs: number; readonly operation: number }
  | {
      readonly type: 'received'
      readonly nowMs: number
      readonly from: string
      readonly message: Message
    }
  /** The connection to the member has closed, and any messages in flight are lost. */
  | { readonly type: 'unreachable'; readonly nowMs: number; readonly member: string }
  | {
      readonly type: 'submitted'
      readonly nowMs: number
      readonly requestId: number
      readonly command: Command
    }
  | { readonly type: 'readRequested'; readonly nowMs: number; readonly requestId: number }
  | {
      readonly type: 'sessionOpened'
      readonly nowMs: number
      readonly nodeId: NodeId
      /** Identifies this run of the node's agent. */
      readonly incarnation: string
      /** True for the worker in this process, which needs no heartbeats. */
      readonly isLocal: boolean
      readonly description: NodeDescription
      readonly address: string
      /**
       * The current status of each task on the node. The list can include tasks that the managers
       * have marked as orphaned.
       */
      readonly reports: readonly TaskReport[]
      /**
       * The named volumes on the node. It is absent if the node does not report them or has not
       * listed them yet.
       */
      readonly volumes?: NodeVolumes
      /** The names of the fleets that the node runs. */
      readonly fleets?: readonly string[]
      /** The cluster key that signed the node's certificate. */
      readonly trustedKey?: Uint8Array
      /** The reason why the node currently cannot run tasks. */
      readonly fault?: string
      /**
       * The time at which the node sent the message, on the node's clock. It is absent if the node
       * uses the same clock as this manager.
       */
      readonly sentAtMs?: number
      /** A reading of the node's clock. It is absent if the node runs an older release. */
      readonly clock?: ClockReading
      readonly manager?: { readonly key: Uint8Array; readonly address: string }
      /** True if the node is a locked manager, which can authenticate only with its worker key. */
      readonly isLocked?: boolean
      /** The CPU time that the node's agent needed to start. */
      readonly startCpuMs?: number
    }
  /** The host has fallen behind by a further `lagMs`, so messages may be waiting unread. */
  | { readonly type: 'lagged'; readonly nowMs: number; readonly lagMs: number }
  /** A heartbeat or any other message arrived on the node's session. */
  | { readonly type: 'heard'; readonly nowMs: number; readonly nodeId: NodeId }
  /**
   * A session has closed. A broken connection does not mark the node as down, because the node may
   * reconnect within its grace period.
   */
  | {
      readonly type: 'sessionClosed'
      readonly nowMs: number
      readonly nodeId: NodeId
      readonly isLeaving: boolean
      /** True if the node is leaving temporarily because its machine is shutting down. */
      readonly isShutDown?: boolean
      /** True if only the node's agent is stopping, while its containers keep running. */
      readonly isRestart?: boolean
    }
  | {
      readonly type: 'reported'
      readonly nowMs: number
      readonly nodeId: NodeId
      readonly reports: readonly TaskReport[]
      /** The named volumes on the node. The field is absent if the volumes are unchanged. */
      readonly volumes?: NodeVolumes
      readonly sentAtMs?: number
      readonly clock?: ClockReading
    }
  | { readonly type: 'snapshotSaved'; readonly nowMs: number; readonly snapshot: Snapshot }
  /** This leader is about to stop and should transfer leadership first. */
  | { readonly type: 'transferRequested'; readonly nowMs: number }
  /** The snapshot could not be written, and no partial file remains. */
  | { readonly type: 'snapshotFailed'; readonly nowMs: number }
  /** The result of a `readSnapshot` effect. */
  | {
      readonly type: 'snapshotRead'
      readonly nowMs: number
      readonly snapshotId: string
      readonly objects: readonly ClusterObject[]
    }
  /**
   * The result of an attempt to deliver an alert notification (a `tell` effect). If `fault` is
   * undefined, the alert target accepted the notification.
   */
  | {
      readonly type: 'told'
      readonly nowMs: number
      readonly deliveryId: number
      readonly fault: DeliveryFailure | undefined
    }
  | { readonly type: 'diskFull'; readonly nowMs: number }
  | { readonly type: 'diskFreed'; readonly nowMs: number }

export type ManagerEffect =
  | { readonly type: 'save'; readonly operation: StorageOperation }
  | { readonly type: 'send'; readonly outgoing: Outgoing }
  | { readonly type: 'answer'; readonly requestId: number; readonly answer: CommandAnswer }
  | { readonly type: 'refuse'; readonly requestId: number; readonly error: CodedError }
  /** The committed state on this manager is now recent enough to answer the read request. */
  | { readonly type: 'readReady'; readonly requestId: number }
  | { readonly type: 'assign'; readonly nodeId: NodeId; readonly assignments: Assignments }
  /** The node was marked down or unknown, and must open a new session to become ready again. */
  | { readonly type: 'endSession'; readonly nodeId: NodeId }
  | { readonly type: 'applied'; readonly applied: readonly Applied[] }
  /** Write a snapshot with this header and these objects, then send `snapshotSaved`. */
  | {
      readonly type: 'takeSnapshot'
      readonly head: SnapshotHead
      readonly objects: readonly ClusterObject[]
    }
  /**
   * Read this snapshot after the preceding `save` effect has been synced to disk. Then send the
   * `snapshotRead` event.
   */
  | { readonly type: 'readSnapshot'; readonly snapshot: Snapshot }
  | { readonly type: 'role'; readonly role: RoleState }
  /**
   * Raft has stopped or must be stopped, because this member can no longer take part in the
   * cluster.
   */
  | { readonly type: 'stop'; readonly reason: StopReason }
  | { readonly type: 'log'; readonly record: LogRecord }
  | NotifyEffect

/**
 * Tells the code that runs this state machine to deliver a notification to an alert target. That
 * code makes one attempt with a timeout, and reports the result with a `told` event.
 */
export interface NotifyEffect {
  readonly type: 'tell'
  readonly deliveryId: number
  readonly target: SecretSpec
  /**
   * The notification. It is undefined for a periodic ping, which only shows that the cluster is
   * alive.
   */
  readonly message: AlertMessage | undefined
}

/** The contents of a log entry: its creation time and its changes. */
export interface EntryData {
  readonly atMs: number
  readonly changes: readonly Change[]
}
