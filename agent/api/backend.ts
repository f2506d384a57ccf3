// Backend: what the HTTP API needs of the daemon, and nothing more. The daemon implements it; the
// routes know neither Raft nor executors.

import type { Duplex } from 'node:stream'
import type { ClusterId, NodeId, TaskId } from '../../core/base/id.ts'
import type { Command, CommandAnswer } from '../../core/command/command.ts'
import type { OverlayState } from '../../core/dispatch/overlay.ts'
import type { Cluster } from '../../core/object/cluster.ts'
import type { ManagerStatus, Node } from '../../core/object/node.ts'
import type { NodePorts } from '../../core/object/port-report.ts'
import type { Task } from '../../core/object/task.ts'
import type { Applied } from '../../core/store/change.ts'
import type { View } from '../../core/store/view.ts'
import type { Metric } from '../base/metrics.ts'
import type { RecentLog } from '../base/recent-log.ts'
import type { LogEntry, LogOptions } from '../containers/executor.ts'
import type {
  ConnectedEndpoint,
  ConnectRequest,
  DisconnectRequest,
  EndpointRequest,
} from '../containers/standalone-endpoint.ts'
import type { InitRequest, RecoveryPlan } from '../node/requests.ts'
import type { ClusterUsage } from '../usage/cluster-usage.ts'

export interface ControlApi {
  /** How this node stands to a cluster, for /info and for refusing calls. */
  readonly state: () => LocalState
  /**
   * A view that holds all that was committed when the call was made (ReadIndex). Throws
   * `not-in-swarm`, `not-a-manager`, `locked`, `no-leader`.
   */
  readonly read: () => Promise<View>
  /**
   * What this manager knows without asking anybody, and for how long it has known of no leader.
   * Throws `not-in-swarm`, `not-a-manager`, `locked`.
   */
  readonly stale: () => { readonly view: View; readonly ageMs: number }
  /** The leader's clocks as of the last read: the cluster's, which objects bear, and its host's. Throws the same. */
  readonly leaderTime: () => { readonly nowMs: number; readonly wallMs: number }
  /** What this machine knows of itself, in a cluster or not. `isExamined`: the doctor looks now, at all. */
  readonly own: (how: { readonly isExamined: boolean }) => OwnNode
  /** Resolves when committed. Throws the same, and whatever the command breaks. */
  readonly submit: (command: Command) => Promise<CommandAnswer>
  /** POST /swarm/init. Resolves to the node's id. */
  readonly init: (request: InitRequest) => Promise<NodeId>
  /** POST /swarm/join. Resolves when the node takes part, with remarks. */
  readonly join: (request: JoinCall) => Promise<readonly string[]>
  /** POST /skep/recover: this manager goes on alone. Throws failed-precondition while there is a leader. */
  readonly recover: (request: RecoverCall) => Promise<RecoveryPlan>
  /** POST /skep/backup: this manager, sealed under that key; '': the unlock key, or a new one. */
  readonly backup: (unlockKey: string) => Promise<BackupAnswer>
  /** POST /skep/restore: this node becomes the manager that was saved, alone, in a new epoch. */
  readonly restore: (request: RestoreCall) => Promise<NodeId>
  /** POST /swarm/leave. */
  readonly leave: (request: { readonly force: boolean }) => Promise<void>
  /** POST /swarm/unlock. Throws bad-request in Swarm's words, conflict if it is not locked. */
  readonly unlock: (key: string) => Promise<void>
  /** The text of the unlock key; '' while managers do not lock. */
  readonly unlockKey: () => Promise<string>
  /** The two join tokens, as of the last read. */
  readonly joinTokens: () => Promise<{ readonly worker: string; readonly manager: string }>
  /** What Raft says of a manager now; undefined for workers and while nobody knows. */
  readonly managerStatus: (id: NodeId) => ManagerStatus | undefined
  /** Calls the listener with each committed batch of changes; returns how to stop. */
  readonly watch: (listener: (applied: readonly Applied[]) => void) => () => void
  /**
   * Logs of tasks, wherever they run, each entry with its task, lines with their line end; what has
   * come at once together. Ends when all have ended (without `follow`) or the signal aborts. Nodes that cannot
   * be read are reported; an error that it throws is shown to the client at the end of what came before.
   */
  readonly logs: (
    tasks: readonly TaskId[],
    options: LogOptions,
    reader: LogFollower,
  ) => AsyncIterable<readonly TaskLogEntry[]>
  /** People have removed these volumes of this node's engine: tasks may have new ones. Throws disk-full. */
  readonly giveUpVolumes: (names: readonly string[]) => Promise<void>
  /** A connection to the API of another node, for its containers. Throws unavailable. */
  readonly openApi: (nodeId: NodeId, signal: AbortSignal) => Promise<Duplex>
  /** A new secret for one of the join tokens. */
  readonly makeJoinSecret: () => string
  /** A new key for managers to lock with, 32 bytes. */
  readonly makeUnlockKey: () => Uint8Array
  /** The cluster's key as a certificate. */
  readonly trustRoot: (cluster: Cluster) => TrustRootFacts
  /** DER of a public key of the cluster, as such a certificate has it. */
  readonly issuerKey: (publicKey: Uint8Array) => Uint8Array
  /** A new key of the cluster, signed by the present one if nodes are to follow by themselves. */
  readonly makeClusterKey: (
    cluster: Cluster,
    how: { readonly isSigned: boolean },
  ) => Required<Extract<Command, { type: 'cluster.update' }>>['nextKey']
  /**
   * An endpoint for a standalone container on a network of the cluster; undefined if it has none of that name,
   * or this node is in no cluster. Throws what the leader refuses, and what this node cannot make.
   */
  readonly attach: (request: EndpointRequest) => Promise<ConnectedEndpoint | undefined>
  /** What this agent has logged lately. */
  readonly recentLog: RecentLog
  /** Figures of this node, in a cluster or not. */
  readonly metrics: () => readonly Metric[]
  /** What nodes and tasks use: on a manager all, else this node. Throws not-in-swarm. */
  readonly usage: () => Promise<ClusterUsage>
  /** What these nodes report of the service's published ports; those that do not answer are named. */
  readonly portReports: (
    serviceName: string,
    nodes: readonly NodeId[],
  ) => Promise<readonly NodePorts[]>
  /** What this machine's kernel lacks for networks: sentences, for /info. */
  readonly kernelLacks: () => readonly string[]
  /** What could not be read on this node's disk, and what to do: sentences, for /info. */
  readonly damages: () => readonly string[]
  /** Host names that this node would answer for by HTTPS if it had their keys, for /info. */
  readonly namesWithoutKey: () => readonly string[]
  readonly nowMs: () => number
  /** What this node knows of the overlay networks that it is on; nothing without a cluster. */
  readonly overlay: () => OverlayState
  /**
   * Connects a standalone container of this node's engine with an attachable network of the cluster. Throws
   * not-found, permission-denied, resource-exhausted, conflict, engine.
   */
  readonly connectContainer: (request: ConnectRequest) => Promise<void>
  /** Takes it away from there. */
  readonly disconnectContainer: (request: DisconnectRequest) => Promise<void>
}

export interface OwnNode {
  /** As far as it knows: what managers say of it is left at its default. */
  readonly node: Node
  readonly tasks: readonly Task[]
  /** For how long no manager has answered; undefined while one does, and without a cluster. */
  readonly cutOffMs: number | undefined
}

export interface TrustRootFacts {
  /** PEM. */
  readonly certificate: string
  /** DER of the issuer's name and of its key. */
  readonly subject: Uint8Array
  readonly publicKey: Uint8Array
}

export interface LocalState {
  readonly state: 'inactive' | 'pending' | 'active' | 'locked' | 'error'
  readonly nodeId?: NodeId
  readonly clusterId?: ClusterId
  /** Address without port that others use. */
  readonly nodeAddress: string
  readonly isManager: boolean
  readonly error?: string
  readonly remoteManagers: readonly { readonly nodeId: string; readonly address: string }[]
  /** Version of the agent and of the engine behind it (absent without Docker). */
  readonly agentVersion: string
  readonly runtime: 'docker' | 'embedded'
}

export interface JoinCall {
  readonly token: string
  /** host[:port] of managers; empty: those that the token names. */
  readonly remoteAddresses: readonly string[]
  readonly listenAddress?: string
  readonly advertiseAddress?: string
  readonly dataPathAddress?: string
  readonly availability: 'active' | 'pause' | 'drain'
}

export interface LogFollower {
  readonly signal: AbortSignal
  readonly onMissed: (missed: MissedLog) => void
}

/** A node whose logs could not be had, or not to the end. */
export interface MissedLog {
  readonly nodeId: NodeId
  /** One of its tasks, under whose name the gap is reported. */
  readonly taskId: TaskId
  readonly reason: string
}

export interface BackupAnswer {
  readonly bytes: Uint8Array
  /** The text of a key that was made for it, and is kept nowhere. */
  readonly unlockKey?: string
}

export interface RestoreCall {
  readonly bytes: Uint8Array
  readonly unlockKey: string
  readonly listenAddress?: string
  readonly advertiseAddress?: string
}

export interface RecoverCall {
  /** Only says what would be done. */
  readonly isDryRun: boolean
  /** Also while there is a leader; and nodes of any epoch may follow. */
  readonly isForced: boolean
  /** ip[:port]; absent: as before. */
  readonly advertiseAddress?: string
}

export interface TaskLogEntry extends LogEntry {
  readonly taskId: TaskId
  readonly nodeId: NodeId
}
