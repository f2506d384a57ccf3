// What goes into the manager machine, and what comes out of it: events are things that happened,
// effects are orders to its host (agent/manager/manager-host.ts).

import type { CodedError } from '../base/error.ts'
import type { NodeId } from '../base/id.ts'
import type { LogRecord } from '../base/log-record.ts'
import type { Command, CommandAnswer } from '../command/command.ts'
import type { Assignments } from '../dispatch/protocol.ts'
import type { AlertMessage, TargetFault } from '../object/alert.ts'
import type { NodeDescription } from '../object/node.ts'
import type { ClusterObject } from '../object/object.ts'
import type { SecretSpec } from '../object/secret.ts'
import type { TaskReport } from '../object/task.ts'
import type { NodeVolumes } from '../object/volume.ts'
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

export type ManagerEvent =
  | { readonly type: 'started'; readonly nowMs: number }
  | { readonly type: 'ticked'; readonly nowMs: number; readonly ticks: number }
  | { readonly type: 'persisted'; readonly nowMs: number; readonly operation: number }
  | {
      readonly type: 'received'
      readonly nowMs: number
      readonly from: string
      readonly message: Message
    }
  /** The connection to the member has ended, with what was on its way. */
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
      /** One start of the node's agent. */
      readonly incarnation: string
      /** The worker of this very process: it needs no heartbeats. */
      readonly isLocal: boolean
      readonly description: NodeDescription
      readonly address: string
      /** What its tasks are now: it may have a task that was given up for lost. */
      readonly reports: readonly TaskReport[]
      /** The named volumes that are there; absent: the node does not say, or not yet. */
      readonly volumes?: NodeVolumes
      /** The cluster's key that its certificate is signed with. */
      readonly trustedKey?: Uint8Array
      /** Why it can run nothing at present. */
      readonly fault?: string
      /** When that was, by the node's own clock; absent for one that shares ours. */
      readonly sentAtMs?: number
      readonly manager?: { readonly key: Uint8Array; readonly address: string }
      /** It is a manager, and comes with its worker's key only. */
      readonly isLocked?: boolean
      /** CPU time that its agent has needed to start. */
      readonly startCpuMs?: number
    }
  /** A heartbeat, or anything else, came over the node's session. */
  | { readonly type: 'heard'; readonly nowMs: number; readonly nodeId: NodeId }
  /** A connection that breaks is no verdict: the node may be back before its grace is over. */
  | {
      readonly type: 'sessionClosed'
      readonly nowMs: number
      readonly nodeId: NodeId
      readonly isLeaving: boolean
      /** It leaves for as long as its machine is off. */
      readonly isShutDown?: boolean
    }
  | {
      readonly type: 'reported'
      readonly nowMs: number
      readonly nodeId: NodeId
      readonly reports: readonly TaskReport[]
      /** The same as in `sessionOpened`; absent: as before. */
      readonly volumes?: NodeVolumes
      readonly sentAtMs?: number
    }
  | { readonly type: 'snapshotSaved'; readonly nowMs: number; readonly snapshot: Snapshot }
  /** This leader is about to stop: another one is to lead before it does. */
  | { readonly type: 'transferRequested'; readonly nowMs: number }
  /** It could not be written; nothing of it is left. */
  | { readonly type: 'snapshotFailed'; readonly nowMs: number }
  /** What `readSnapshot` asked for. */
  | {
      readonly type: 'snapshotRead'
      readonly nowMs: number
      readonly snapshotId: string
      readonly objects: readonly ClusterObject[]
    }
  /** What has come of `tell`; without a fault the target has taken it. */
  | {
      readonly type: 'told'
      readonly nowMs: number
      readonly deliveryId: number
      readonly fault: TargetFault | undefined
    }
  | { readonly type: 'diskFull'; readonly nowMs: number }
  | { readonly type: 'diskFreed'; readonly nowMs: number }

export type ManagerEffect =
  | { readonly type: 'save'; readonly operation: StorageOperation }
  | { readonly type: 'send'; readonly outgoing: Outgoing }
  | { readonly type: 'answer'; readonly requestId: number; readonly answer: CommandAnswer }
  | { readonly type: 'refuse'; readonly requestId: number; readonly error: CodedError }
  /** The committed view now holds all that the read must see. */
  | { readonly type: 'readReady'; readonly requestId: number }
  | { readonly type: 'assign'; readonly nodeId: NodeId; readonly assignments: Assignments }
  /** The node was called down, or unknown: it has to open a new session to be ready again. */
  | { readonly type: 'endSession'; readonly nodeId: NodeId }
  | { readonly type: 'applied'; readonly applied: readonly Applied[] }
  /** Write these objects aside under this head, then say `snapshotSaved`. */
  | {
      readonly type: 'takeSnapshot'
      readonly head: SnapshotHead
      readonly objects: readonly ClusterObject[]
    }
  /** Read this snapshot once the `save` before it is durable, then say `snapshotRead`. */
  | { readonly type: 'readSnapshot'; readonly snapshot: Snapshot }
  | { readonly type: 'role'; readonly role: RoleState }
  /** Raft has stopped, or should be: this member has no place in the cluster any more. */
  | { readonly type: 'stop'; readonly reason: StopReason }
  | { readonly type: 'log'; readonly record: LogRecord }
  | TellEffect

/** Try once to bring this to a target of alerts, in bounded time, then say `told`. */
export interface TellEffect {
  readonly type: 'tell'
  readonly deliveryId: number
  readonly target: SecretSpec
  /** Undefined: a sign of life. */
  readonly message: AlertMessage | undefined
}

/** What an entry of the log says: the time of its making and its changes. */
export interface EntryData {
  readonly atMs: number
  readonly changes: readonly Change[]
}
