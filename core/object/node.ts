// A Node is a machine in the cluster. The administrator sets the `spec`, the node itself reports
// the `description`, and the managers maintain the `status`.

import { parseBug } from '../base/bugs.ts'
import type { CredentialId, NodeId, TaskId } from '../base/id.ts'
import { hourMs } from '../base/time.ts'
import type { FloatingReport } from './floating-address.ts'
import type { Labels, Meta } from './meta.ts'
import type { NodeReplacement } from './node-replacement.ts'
import type { UnansweredTask } from './port-check.ts'
import type { ExecutableReport } from './upgrade.ts'
import type { DataReport } from './volume/data-report.ts'
import type { SecondWriter } from './volume/second-writer.ts'

export type NodeRole = 'worker' | 'manager'
export type NodeAvailability = 'active' | 'pause' | 'drain'

/**
 * The state of a node. `disconnected` exists only for compatibility with Swarm's clients.
 *
 *   (created) -> unknown -> ready <-> down (unreachable, or left the cluster)
 */
export type NodeState = 'unknown' | 'down' | 'ready' | 'disconnected'

export interface NodeSpec {
  /** This is usually empty, because a node is identified by its hostname. */
  readonly name?: string
  readonly labels: Labels
  readonly role: NodeRole
  readonly availability: NodeAvailability
}

export interface Platform {
  /** The architecture as uname prints it, such as x86_64 or aarch64. */
  readonly architecture: string
  readonly os: string
}

/** A countable or named resource other than CPU and memory. */
export type GenericResource =
  | { readonly type: 'discrete'; readonly kind: string; readonly value: number }
  | { readonly type: 'named'; readonly kind: string; readonly value: string }

export interface NodeResources {
  readonly nanoCpus: number
  readonly memoryBytes: number
  readonly generic: readonly GenericResource[]
}

export interface EnginePlugin {
  readonly type: string
  readonly name: string
}

/** The plugin type under which an agent lists its features (agent-capability.ts). */
export const featurePluginType = 'Feature'

/**
 * What a node has found at a path. `file` includes sockets and pipes. `unchecked` means that the
 * node cannot tell, for example because the path is on a network file system.
 */
export const pathKinds = ['directory', 'file', 'device', 'missing', 'unchecked'] as const

export type PathKind = (typeof pathKinds)[number]

export interface FoundPath {
  readonly path: string
  readonly kind: PathKind
}

/** A node's report on the paths that services use (core/schedule/host-paths.ts). */
export interface PathReport {
  readonly found: readonly FoundPath[]
  /** True if the report omits paths. Those paths count as unchecked. */
  readonly isPartial?: boolean
}

/** The limits of a path report, which keep it well below the size limit of a description. */
export const reportedPaths = { countMax: 1_000, pathCharactersMax: 4_096, charactersMax: 40_000 }

/** A node's report of its addresses, routes and networking capabilities. */
export interface NetworkDescription {
  /** The addresses at which other nodes may reach this node, with the advertised address first. */
  readonly addresses: readonly string[]
  /**
   * The address for overlay traffic (--data-path-addr). If absent, any of the node's addresses may
   * be used.
   */
  readonly dataPathAddress?: string
  /** The node's local routes, which the subnet allocator avoids. */
  readonly routes: readonly NodeRoute[]
  // The next four fields are absent if they are empty, or if the agent or its manager is too old.
  /** The interface addresses that `addresses` has no room for. */
  readonly moreAddresses?: readonly string[]
  /** The next hops of all routes, including the default routes. */
  readonly gateways?: readonly string[]
  /** The host's DNS servers. */
  readonly resolvers?: readonly string[]
  /** The routes of other tables that apply to all packets, such as those of Tailscale. */
  readonly policyRoutes?: readonly NodeRoute[]
  /** The interfaces that can be the parent of a macvlan network. */
  readonly interfaces?: readonly string[]
  /** The port for overlay traffic, for both UDP and TCP. */
  readonly port: number
  /** True if the node's CPU has AES instructions. */
  readonly hasAes: boolean
  /** The reasons why the node cannot use overlay networks, such as "no /dev/net/tun: ...". */
  readonly missing: readonly string[]
}

/** The maximum length of each optional list in a `NetworkDescription`. */
export const surroundingsMax = 64

export interface NodeRoute {
  /** The destination in CIDR notation. */
  readonly destination: string
  readonly interface: string
}

/** An address that leads to a manager which does not advertise it (core/store/outside-addresses.ts). */
export interface OutsideAddress {
  readonly id: NodeId
  /** The address as host:port. */
  readonly address: string
}

export const outsideAddressesMax = 16

/** A node that reports this many unreachable nodes is isolated, and further IDs would add nothing. */
export const unreachableNodesMax = 16

/** A published port on which this node cannot listen. The other nodes still serve the port. */
export interface UnavailablePort {
  readonly port: number
  readonly protocol: 'tcp' | 'udp' | 'sctp'
  /** The name of the service that publishes the port. */
  readonly service: string
  /** A message that gives the likely cause and a suggested fix. */
  readonly reason: string
}

/** The maximum number of unavailable ports that a node reports. */
export const unavailablePortsMax = 32

/** The maximum number of missing addresses that a node reports. */
export const missingAddressesMax = 256

/**
 * The last reported usage of the node's fullest disk. Only the disks that hold the node's state or
 * its images are considered.
 */
export interface FullDisk {
  /** The percentage of the disk that is in use, computed in the same way as by df(1). */
  readonly percent: number
  readonly freeBytes: number
  /** Absent for the root file system, and if the agent is too old to report it. */
  readonly mountPoint?: string
}

/**
 * A problem with the machine that affects the agent, such as a missing feature or a conflicting
 * program.
 */
export interface Finding {
  /** A `fault` prevents the agent or containers from working. A `limit` only disables a feature. */
  readonly level: 'fault' | 'limit'
  readonly text: string
  readonly remedy: string
}

/**
 * Functions that return a key for each problem in a node's description. The key stays the same even
 * when numbers in the problem's message change.
 */
export const troubleKeyOf = {
  disk: (): string => 'disk',
  overlay: (): string => 'overlay',
  writer: ({ name }: SecondWriter): string => `writer:${name}`,
  port: ({ port, protocol }: UnavailablePort): string => `port:${port}/${protocol}`,
  finding: ({ text }: Finding): string => {
    const bug = parseBug(text)
    if (bug !== undefined) return `bug:${bug.subject}`
    return `machine:${(text.toLowerCase().match(/[a-z]+/g) ?? []).join('-').slice(0, 64)}`
  },
} as const

export type MachineState = Pick<
  NodeDescription,
  'fullDisk' | 'findings' | 'isDiskReadOnly' | 'isFileSystemRefused' | 'stallSeconds'
>

/**
 * The description that a node sends when its session opens and whenever the description changes.
 */
export interface NodeDescription {
  readonly hostname: string
  readonly platform: Platform
  readonly resources: NodeResources
  readonly engine: {
    readonly version: string
    readonly labels: Labels
    readonly plugins: readonly EnginePlugin[]
  }
  /** The container runtime that the node uses. */
  readonly runtime: 'docker' | 'embedded'
  readonly agentVersion: string
  /**
   * The Git commit from which the agent was built. Absent if it is unknown or the agent is too old
   * to report it.
   */
  readonly agentCommit?: string
  /**
   * The highest version of the state format that the agent supports (core/store/level.ts). The
   * default is 1.
   */
  readonly stateLevel?: number
  /**
   * True if the agent, as the leader, can pass an overlay address from one task to the next
   * (core/allocate/slot-addresses.ts).
   */
  readonly hasSlotAddresses?: boolean
  /**
   * The TCP port on which the node accepts connections from other nodes. Absent if it does not
   * listen.
   */
  readonly listenPort?: number
  /**
   * The node's addresses, routes and networking capabilities. Absent if the node has not inspected
   * its networks.
   */
  readonly network?: NetworkDescription
  /** The address from which the node's manager sees it connect, unless that is the node's own address. */
  readonly publicAddress?: string
  /** The machine's serial number, or else a MAC address. It differs between copies of a disk image. */
  readonly hardwareId?: string
  /** True if the node reaches the managers through HTTPS (domains/node-domain.ts). */
  readonly isTunneled?: boolean
  /** The addresses at which this node has reached managers, apart from the advertised ones. */
  readonly outsideAddresses?: readonly OutsideAddress[]
  /** The nodes on this node's overlay networks that are up, but do not respond on any path. */
  readonly unreachableNodes?: readonly NodeId[]
  /** The containers that run where only a task should. Absent if there are none. */
  readonly secondWriters?: readonly SecondWriter[]
  /** The tasks that still serve although the node's engine is away. Absent if there are none. */
  readonly survivingTaskIds?: readonly TaskId[]
  /** The published ports on which the node cannot listen. Absent if there are none. */
  readonly deafPorts?: readonly UnavailablePort[]
  /** The tasks, on any node, that do not answer this node's proxy. Absent if there are none. */
  readonly unansweredTasks?: readonly UnansweredTask[]
  /**
   * The addresses that published ports are bound to and that the node does not have. This is normal
   * if another node has the address.
   */
  readonly missingAddresses?: readonly string[]
  /** The node's floating addresses. Absent if the agent is too old to hold such addresses. */
  readonly floating?: readonly FloatingReport[]
  /** Absent if the disks have enough space, or if the agent is too old to report a full disk. */
  readonly fullDisk?: FullDisk
  /**
   * Set if the node cannot create containers, because its disk refuses all writes. The first of the
   * findings then describes that disk.
   */
  readonly isDiskReadOnly?: boolean
  /** Set if the built-in runtime cannot keep the files of containers on the state's file system. */
  readonly isFileSystemRefused?: boolean
  /** The longest stall of the agent's main thread or of a disk in the last hour, if it was noticeable. */
  readonly stallSeconds?: number
  /**
   * The machine's problems, most severe first. Absent if there are none, or if the agent is too old
   * to report them.
   */
  readonly findings?: readonly Finding[]
  /** Absent if the agent, or the manager that relays its session, is too old to report paths. */
  readonly paths?: PathReport
  /** Absent if the agent is too old to upgrade itself. */
  readonly executable?: ExecutableReport
}

/** Docker runs far fewer containers on one machine. Further tasks would count as lost. */
export const survivingTasksMax = 500

/** Reports whether a node is connected but has itself reported that it cannot run tasks. */
export function hasFault({ status }: Pick<Node, 'status'>): boolean {
  return status.state === 'down' && status.downAtMs === undefined
}

/** Returns the tasks that still serve on a node that is down only because its engine is away. */
export function survivorsOf(node: Node): readonly TaskId[] {
  return (hasFault(node) && node.description?.survivingTaskIds) || []
}

/** Reports whether a task that was last reported as running is out of reach, because its node is down. */
export function isCutOff(node: Node | undefined, id: TaskId): boolean {
  return node?.status.state === 'down' && !survivorsOf(node).includes(id)
}

/** `agent status` mentions a dropout for this long. A dropout within this time continues a series. */
export const dropoutNoteMs = hourMs

export interface Dropouts {
  readonly count: number
  readonly longestMs: number
  readonly endedAtMs: number
}

export interface NodeStatus {
  readonly state: NodeState
  readonly message?: string
  /** The IP address from which the node's session connected. */
  readonly address?: string
  /**
   * The time on the leader's clock at which the node was marked down. Present only while the node
   * is down.
   */
  readonly downAtMs?: number
}

/** The status message of a node whose heartbeats have stopped. */
export const silentMessage = 'heartbeat failure'
/** The status message of a node that has been silent since the whole site started. */
export const lateBootMessage = `${silentMessage} since the cluster started`
/** The status message of a node that has permanently left the cluster. */
export const leftMessage = 'node left'
/** The status message of a node whose machine is powering off or rebooting. */
export const shutDownMessage = 'machine was shut down'

export function hasLeft({ status }: Pick<Node, 'status'>): boolean {
  return status.state === 'down' && status.message === leftMessage
}

export interface ManagerStatus {
  readonly isLeader: boolean
  /** False until a promoted manager has caught up. */
  readonly isVoter: boolean
  readonly reachability: 'unknown' | 'unreachable' | 'reachable'
  /** The host:port at which other nodes reach this manager. */
  readonly address: string
}

/** The 32-byte X25519 public keys that identify a node, regardless of its address. */
export interface NodePublicKeys {
  readonly worker: Uint8Array
  /**
   * The node's manager key, present once the node becomes a manager. With autolock, the private key
   * is encrypted on disk.
   */
  readonly manager?: Uint8Array
}

export interface Node extends Meta<NodeId> {
  readonly kind: 'node'
  readonly spec: NodeSpec
  readonly keys: NodePublicKeys
  /**
   * A counter that is incremented on every demotion. Incrementing it invalidates the node's earlier
   * manager keys and Raft member IDs.
   */
  readonly generation: number
  /**
   * A counter that is incremented on every key rotation. Absent if the node still has the keys that
   * it joined with.
   */
  readonly rotation?: number
  /**
   * The epoch in which the node got its recorded worker key. It may be absent for the first epoch.
   * A certificate from an earlier epoch never replaces that key.
   */
  readonly keyEpoch?: number
  /** The latest series of silences that ended without a restart of the node's agent. */
  readonly dropouts?: Dropouts
  /** The named token with which the node joined. The record outlives the token. */
  readonly joinToken?: {
    readonly id: CredentialId
    readonly name: string
    /** The duration after which the node is removed if it is a worker and is down. */
    readonly removeAfterMs?: number
  }
  /** Takes the place of the host name in the names of the node's backup repositories. */
  readonly backupName?: string
  /** The fleets of a restored backup, from the restore until the node's first session (core/control/fleet/restore.ts). */
  readonly restoredStacks?: readonly string[]
  /** The fleets that the node has reported then, and that the backup lacks. */
  readonly keptStacks?: readonly string[]
  /** Present if the node has replaced another node, or has begun to. */
  readonly replacement?: NodeReplacement
  readonly description?: NodeDescription
  readonly status: NodeStatus
  /** The latest report on the data of the node's volumes. A released leader does not update it. */
  readonly data?: readonly DataReport[]
  /**
   * The time at which each of the node's current problems began, on the leader's clock. The keys
   * come from `troubleKeyOf`. Absent if there are no problems.
   */
  readonly troublesSinceMs?: Readonly<Record<string, number>>
  /** A copy of the cluster's constraint for trusted nodes, so that the node's record determines what it may run. */
  readonly trustedNodes?: string
  /**
   * The public key of the cluster key pair that signed the node's certificate. The node reports
   * this key in its session.
   */
  readonly trustedKey?: Uint8Array
  /** The host:port at which this manager is reached. Absent on workers. */
  readonly managerAddress?: string
  /** The node's Raft member ID. A node that is demoted and promoted again gets a new member ID. */
  readonly memberId?: string
}

/** Returns the name to show for a node, which is its hostname or else its ID. */
export function nodeName(node: Pick<Node, 'id' | 'description'>): string {
  return node.description?.hostname ?? node.id
}

/** Stands for every fleet in the stacks that a node must keep. No stack has this name. */
export const allFleets = '*'

/** Returns the name that follows the "@" in the repositories of the node's global services. */
export function backupNameOf(node: Node): string {
  return node.backupName ?? nodeName(node)
}

/**
 * Returns a node's Raft member ID. The node gets a new member ID each time that it becomes a
 * manager.
 */
export function memberIdOf(node: Pick<Node, 'id' | 'generation'>): string {
  return node.generation === 1 ? node.id : `${node.id}.${node.generation}`
}

/** Returns the ID of the node that a Raft member ID belongs to. */
export function nodeOfMember(memberId: string): NodeId {
  const at = memberId.indexOf('.')
  return (at < 0 ? memberId : memberId.slice(0, at)) as NodeId
}

/** Begins the warnings about an even number of managers, which the next change of a role outdates. */
export const evenManagersPrefix = 'A cluster with'

/** Reports whether the node accepts new tasks. */
export function isAvailable({ status, spec }: Node): boolean {
  return status.state === 'ready' && spec.availability === 'active'
}

/** A message names this many nodes, and counts the others. */
const listedNodesMax = 5

/** Returns a text such as "a, b, c, 2 more". */
export function listNodes(nodes: readonly Node[]): string {
  const names = [...new Set(nodes)].map(nodeName).sort()
  const moreCount = names.length - listedNodesMax
  return [...names.slice(0, listedNodesMax), ...(moreCount > 0 ? [`${moreCount} more`] : [])].join(
    ', ',
  )
}
