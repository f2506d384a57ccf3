// Defines the interface through which the HTTP API uses the daemon. Because the routes use only
// this interface, they do not depend on Raft or on the executors that run containers.

import type { Duplex } from 'node:stream'
import type { HostPort } from '../../core/base/address.ts'
import type { Bugs } from '../../core/base/bugs.ts'
import type { ClusterId, NodeId, TaskId, VolumeGroupId } from '../../core/base/id.ts'
import type { Command, CommandAnswer } from '../../core/command/command.ts'
import type { OverlayState } from '../../core/dispatch/overlay.ts'
import type { Cluster } from '../../core/object/cluster.ts'
import type { FoundPath, ManagerStatus, Node } from '../../core/object/node.ts'
import type { LeaderTime } from '../../core/object/node-clock.ts'
import type { NodePorts } from '../../core/object/port-report.ts'
import type { SourceHead, SourceSpec } from '../../core/object/stack-source.ts'
import type { Task } from '../../core/object/task.ts'
import type { DataAction } from '../../core/object/volume/data-report.ts'
import type { DeferredJoin, Reconnect } from '../../core/spec/cluster-json.ts'
import type { LeaderReport, Verdict } from '../../core/status/condition.ts'
import type { NodeHoldings } from '../../core/status/volume/node-holdings.ts'
import type { Applied } from '../../core/store/change.ts'
import type { View } from '../../core/store/view.ts'
import type { Voting } from '../../core/store/voters.ts'
import type { Metric } from '../base/metrics.ts'
import type { RecentLog } from '../base/recent-log.ts'
import type { LogEntry, LogOptions, NamedVolumes } from '../containers/executor.ts'
import type {
  ConnectedEndpoint,
  ConnectRequest,
  DisconnectRequest,
  EndpointRequest,
} from '../containers/standalone-endpoint.ts'
import type { TaskControl } from '../containers/task-control.ts'
import type { InitRequest, Reconnection, RecoveryPlan } from '../node/requests.ts'
import type { UntrustedNode } from '../node/trust-repair.ts'
import type { StackIdentity } from '../stack-source/age.ts'
import type { AgentFiles } from '../upgrade/files/agent-files.ts'
import type { ClusterUsage } from '../usage/cluster-usage.ts'
import type { BackupClient, BackupRequest } from '../volume/backups/messages.ts'
import type { StateBackups } from '../volume/cluster/state-backups.ts'
import type { Progress } from '../volume/contracts.ts'

export interface ControlApi {
  /**
   * Returns this node's cluster membership state. GET /info reports this state, and the routes use
   * it to decide whether a request is allowed.
   */
  readonly state: () => LocalState
  /**
   * Returns a view of the store that contains everything committed before the call (Raft's
   * ReadIndex). Throws `not-in-swarm`, `not-a-manager`, `locked` or `no-leader`.
   */
  readonly read: () => Promise<View>
  /**
   * Returns this manager's local copy of the cluster state, which may be out of date. Also returns
   * how long the manager has been without a leader. Throws `not-in-swarm`, `not-a-manager` or
   * `locked`.
   */
  readonly stale: () => { readonly view: View; readonly ageMs: number }
  /**
   * Returns the time in the cluster. The views of `read` and `stale` contain times of day, whereas
   * the objects of `watch` contain cluster times. Throws the same errors as `stale`.
   */
  readonly leaderTime: () => LeaderTime
  /** Returns this node's own status, even if the node is not in a cluster. */
  readonly own: () => OwnNode
  /** Works like `own`, but first runs the diagnostic checks of `agent doctor`. */
  readonly examineOwn: () => Promise<OwnNode>
  /** Asks the leader which nodes it has not heard from. Throws `not-in-swarm`. */
  readonly leaderReport: () => Promise<LeaderReport>
  /**
   * On a worker, asks its manager whether the cluster is healthy. Resolves to undefined if that
   * manager is too old to answer. Throws `not-in-swarm`, `unavailable` or `timeout`.
   */
  readonly verdict: () => Promise<Verdict | undefined>
  /**
   * On a worker, asks its manager whether the `container_name` of one of its tasks means something else
   * in the cluster. Throws `not-in-swarm`.
   */
  readonly isNameTaken: (name: string) => Promise<boolean>
  /**
   * Submits a command and resolves when it is committed. Throws the same errors as `read`, or the
   * command's own error.
   */
  readonly submit: (command: Command) => Promise<CommandAnswer>
  /** Implements POST /swarm/init and returns the ID of the new node. */
  readonly init: (request: InitRequest) => Promise<NodeId>
  /** Implements POST /swarm/join. Resolves with any warnings once the node is connected. */
  readonly join: (request: JoinCall) => Promise<readonly string[]>
  /** Stores a join request, which the agent repeats in the background until it succeeds. */
  readonly deferJoin: (request: DeferredJoin) => Promise<void>
  /**
   * Implements POST /skep/recover, which makes this node the only manager. Throws
   * `failed-precondition` if the cluster still has a leader.
   */
  readonly recover: (request: RecoverCall) => Promise<RecoveryPlan>
  /** Implements POST /skep/restart. Resolves when the restart has begun. */
  readonly restart: () => Promise<void>
  /** Returns false while this node is in a cluster and is still trying to reach its leader. */
  readonly isConnected: () => Promise<boolean>
  /** Implements POST /skep/reconnect. */
  readonly reconnect: (request: Reconnect) => Promise<Reconnection>
  /**
   * Implements POST /skep/backup. The backup is encrypted with `unlockKey`. If `unlockKey` is
   * empty, the cluster's unlock key or a new key is used.
   */
  readonly backup: (unlockKey: string) => Promise<BackupAnswer>
  /** Returns the source's newest revision, what deploying it would change, and the grants it needs. */
  readonly previewSource: (
    stack: string,
    spec: SourceSpec,
  ) => Promise<{
    readonly head: SourceHead
    readonly diff: string
    readonly grants: readonly string[]
  }>
  /** Checks the source of a followed stack for a new revision. Throws if the check fails. */
  readonly pollSource: (stack: string) => Promise<void>
  /** Implements /skep/backup/run, /skep/backup/stored and /skep/backup/forget. */
  readonly stateBackups: () => Promise<Pick<StateBackups, 'run' | 'list' | 'forget'>>
  /**
   * Implements POST /skep/restore. This node takes the identity of the manager that is saved in the
   * backup, and becomes the only manager. The cluster starts a new epoch, as it does after every
   * recovery.
   */
  readonly restore: (request: RestoreCall) => Promise<NodeId>
  /** Implements POST /swarm/leave. */
  readonly leave: (request: { readonly force: boolean }) => Promise<void>
  /**
   * Implements POST /swarm/unlock. Throws `bad-request` with Swarm's message, or `conflict` if the
   * manager is not locked.
   */
  readonly unlock: (key: string) => Promise<void>
  /** Returns the unlock key as text, or an empty string if autolock is disabled. */
  readonly unlockKey: () => Promise<string>
  /** Returns the worker and manager join tokens, as of the last read of the cluster state. */
  readonly joinTokens: () => Promise<{ readonly worker: string; readonly manager: string }>
  /**
   * Returns the current Raft status of a manager. Returns undefined for a worker, or if the status
   * is unknown.
   */
  readonly managerStatus: (id: NodeId) => ManagerStatus | undefined
  /** Returns what `votersOf` needs to know about this manager's Raft log. */
  readonly voting: () => Voting
  /** Returns the remote address of the connection to a node, if there is a connection. */
  readonly peerHost: (id: NodeId) => string | undefined
  /**
   * Calls the listener with each committed batch of changes. Returns a function that unsubscribes.
   */
  readonly watch: (listener: (applied: readonly Applied[]) => void) => () => void
  /**
   * Streams the logs of tasks from the nodes where they run. Each log entry names its task and
   * includes its line ending. Entries that arrive together are yielded as one batch.
   *
   * The stream finishes when the signal aborts. Without `follow`, it also finishes when all logs
   * have been read. Unreachable nodes are reported to `reader`. If the stream throws, the client
   * receives the earlier entries first and then the error.
   */
  readonly logs: (
    tasks: readonly TaskId[],
    options: LogOptions,
    reader: LogFollower,
  ) => AsyncIterable<readonly TaskLogEntry[]>
  /**
   * Records that the user has removed these local volumes on purpose. Tasks that used them are then
   * allowed to create new, empty volumes. Throws `disk-full`.
   */
  readonly giveUpVolumes: (names: readonly string[]) => Promise<void>
  /** Removes the finished tasks' containers that mount a volume. Throws `conflict` if it has other users. */
  readonly freeVolume: (name: string, signal: AbortSignal) => Promise<void>
  /** Asks the managers about this node's data. Returns undefined if no manager answers. */
  readonly holdings: () => Promise<NodeHoldings | undefined>
  /** Returns the worker's control of its containers, or undefined outside a cluster. */
  readonly localTasks: () => TaskControl | undefined
  /** Returns this node's reserved volumes, or undefined outside a cluster. */
  readonly localVolumes: () =>
    | Pick<NamedVolumes, 'reservations' | 'unreserve' | 'forget' | 'usedNames' | 'data' | 'freezer'>
    | undefined
  /** Accepts the files in the place of this node's lost data, or deletes data that was set aside. */
  readonly settleData: (action: DataAction, name: string, signal: AbortSignal) => Promise<void>
  /** Lets a node carry out a request about a volume's backups, and passes its messages on. */
  readonly runBackupRequest: (
    nodeId: NodeId,
    request: BackupRequest,
    client: BackupClient,
  ) => Promise<void>
  /** Returns the progress of the round that this node is sending to another node, if any. */
  readonly volumeProgress: (id: VolumeGroupId, toNodeId: NodeId) => Progress | undefined
  /**
   * Opens a connection to another node's API in order to reach that node's containers. Throws
   * `unavailable`.
   */
  readonly openApi: (nodeId: NodeId, signal: AbortSignal) => Promise<Duplex>
  /** Connects to an address through a node, or without one to a command on its host. Throws `unavailable`. */
  readonly openHost: (
    nodeId: NodeId,
    request: { readonly address?: HostPort; readonly signal: AbortSignal },
  ) => Promise<Duplex>
  /** Generates a new secret for a join token. */
  readonly makeJoinSecret: () => string
  /** Generates the secret of a named token or an access key. `format` returns the complete text. */
  readonly makeNamedToken: (prefix?: 'SKEPKEY') => {
    readonly secretHash: string
    readonly format: () => string
  }
  /** Generates a new 32-byte unlock key for autolock. */
  readonly makeUnlockKey: () => Uint8Array
  /**
   * Returns the identity that decrypts a stack's secrets, or undefined if the cluster has no age
   * seed. Throws the same errors as `read`.
   */
  readonly stackIdentity: (stack: string) => Promise<StackIdentity | undefined>
  /** Generates a root of the internal CA. Its certificate and key are in PEM format. */
  readonly makeHostRoot: (name: string) => Promise<{ certificate: string; key: string }>
  /**
   * Returns the PEM certificates in the text. Throws `invalid-argument` with a message that starts
   * with `what`.
   */
  readonly readRoots: (text: string, what: string) => Promise<string>
  /** Returns the cluster's public key in the form of a certificate. */
  readonly trustRoot: (cluster: Cluster) => TrustRootFacts
  /** Encodes a public key of the cluster in DER, as it appears in the `trustRoot` certificate. */
  readonly issuerKey: (publicKey: Uint8Array) => Uint8Array
  /**
   * Generates a new cluster key. With `isSigned`, the current key signs the new key, so that nodes
   * accept it automatically.
   */
  readonly makeClusterKey: (
    cluster: Cluster,
    how: { readonly isSigned: boolean },
  ) => Required<Extract<Command, { type: 'cluster.update' }>>['nextKey']
  /**
   * Allocates an endpoint on a cluster network for a standalone container. Returns undefined if the
   * network does not exist, or if this node is not in a cluster. Throws if the leader rejects the
   * request, or if this node cannot set up the network.
   */
  readonly attach: (request: EndpointRequest) => Promise<ConnectedEndpoint | undefined>
  /** This agent's most recent log lines. */
  readonly recentLog: RecentLog
  /** Returns this node's metrics, even outside a cluster. */
  readonly metrics: () => Promise<readonly Metric[]>
  /** Reports whether this run of the agent serves its published ports, domains and DNS. */
  readonly isServing: () => boolean
  /**
   * Returns the resource usage of nodes and tasks. On a manager, the result covers all nodes. On a
   * worker, it covers only that worker. Throws `not-in-swarm`.
   */
  readonly usage: () => Promise<ClusterUsage>
  /** Returns the store for the executables of an upgrade. */
  readonly agentFiles: () => AgentFiles
  /** Reports what exists at the given paths of this machine. */
  readonly checkPaths: (paths: readonly string[]) => Promise<readonly FoundPath[]>
  /**
   * Collects statistics of a service's published ports from the given nodes. The result also lists
   * nodes that did not respond.
   */
  readonly portReports: (
    serviceName: string,
    nodes: readonly NodeId[],
  ) => Promise<readonly NodePorts[]>
  /**
   * Returns one warning for each networking feature that this machine's kernel lacks. /info shows
   * these warnings.
   */
  readonly kernelLacks: () => readonly string[]
  /**
   * Returns one warning, with a remedy, for each unreadable file on this node. /info shows these
   * warnings.
   */
  readonly damages: () => readonly string[]
  /**
   * Returns the host names that this node cannot serve over HTTPS because the node lacks their
   * private keys. /info lists these host names.
   */
  readonly namesWithoutKey: () => readonly string[]
  /** Returns the nodes that have recently failed to authenticate with this manager. */
  readonly untrustedNodes: () => readonly UntrustedNode[]
  /** Reports whether a node is connected with its worker key, as a locked manager is. */
  readonly usesWorkerKey: (id: NodeId) => boolean
  readonly nowMs: () => number
  /** Receives the exceptions of status checks. */
  readonly bugs: Bugs
  /**
   * Returns the state of the overlay networks that this node is attached to. The state is empty
   * outside a cluster.
   */
  readonly overlay: () => OverlayState
  /**
   * Connects a local standalone container to an attachable cluster network. Throws `not-found`,
   * `permission-denied`, `resource-exhausted`, `conflict` or `engine`.
   */
  readonly connectContainer: (request: ConnectRequest) => Promise<void>
  /** Disconnects a standalone container from a cluster network. */
  readonly disconnectContainer: (request: DisconnectRequest) => Promise<void>
}

export interface OwnNode {
  /**
   * This node's Node object, built only from local information. Fields that are normally set by
   * managers have their default values.
   */
  readonly node: Node
  readonly tasks: readonly Task[]
  /**
   * The time since a manager last responded to this node. The value is undefined if a manager is
   * reachable, or if this node is not in a cluster.
   */
  readonly cutOffMs: number | undefined
  /** The ways to the managers through HTTPS, in words. */
  readonly httpsRoutes?: readonly string[]
}

export interface TrustRootFacts {
  /** The certificate in PEM format. */
  readonly certificate: string
  /** The issuer's name in DER format. `publicKey` is in DER format too. */
  readonly subject: Uint8Array
  readonly publicKey: Uint8Array
}

export interface LocalState {
  readonly state: 'inactive' | 'pending' | 'active' | 'locked' | 'error'
  readonly nodeId?: NodeId
  readonly clusterId?: ClusterId
  /** The address, without a port, at which other nodes reach this node. */
  readonly nodeAddress: string
  readonly isManager: boolean
  readonly error?: string
  /** Present while a deferred join is pending, with the reason why its last attempt failed. */
  readonly deferredJoin?: { readonly reason: string }
  readonly remoteManagers: readonly { readonly nodeId: string; readonly address: string }[]
  readonly agentVersion: string
  readonly runtime: 'docker' | 'embedded'
  readonly stateDirectory?: string
}

export interface JoinCall {
  /** Whether a node that is already part of the cluster asks to be trusted again under its ID. */
  readonly isReadmission?: boolean
  /** The URL of the proxy through which the node reaches the managers' domain. */
  readonly proxy?: string
  readonly token: string
  /**
   * The managers' addresses as host[:port]. If the list is empty, the addresses in the join token
   * are used.
   */
  readonly remoteAddresses: readonly string[]
  readonly listenAddress?: string
  readonly advertiseAddress?: string
  readonly dataPathAddress?: string
  readonly availability: 'active' | 'pause' | 'drain'
}

export interface LogFollower {
  readonly signal: AbortSignal
  readonly onMissed: (missed: UnavailableLog) => void
}

/** Describes a node whose logs could not be read completely. */
export interface UnavailableLog {
  readonly nodeId: NodeId
  /**
   * The ID of one task on the node that failed to provide its logs. The warning about the missing
   * logs is sent as a log line of this task.
   */
  readonly taskId: TaskId
  readonly reason: string
}

export interface BackupAnswer {
  readonly bytes: Uint8Array
  /** The key that was generated for this backup, if any. The key is not stored anywhere. */
  readonly unlockKey?: string
}

export interface RestoreCall {
  readonly isForced: boolean
  readonly bytes: Uint8Array
  readonly unlockKey: string
  readonly listenAddress?: string
  readonly advertiseAddress?: string
}

export interface RecoverCall {
  /** Whether to return the recovery plan without carrying it out. */
  readonly isDryRun: boolean
  /**
   * Whether to force the recovery. A forced recovery runs even if the cluster has a leader. It also
   * lets nodes reconnect regardless of their epoch. A node's epoch identifies the last recovery
   * that the node knows about.
   */
  readonly isForced: boolean
  /**
   * The new address that this node advertises to other nodes, as ip[:port]. By default, the address
   * does not change.
   */
  readonly advertiseAddress?: string
}

export interface TaskLogEntry extends LogEntry {
  readonly taskId: TaskId
  readonly nodeId: NodeId
}
