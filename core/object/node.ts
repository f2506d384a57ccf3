// Node: a machine of the cluster, as its administrator wants it (spec), as it describes itself
// (description) and as the manager sees it (status).

import type { NodeId } from '../base/id.ts'
import type { Labels, Meta } from './meta.ts'

export type NodeRole = 'worker' | 'manager'
export type NodeAvailability = 'active' | 'pause' | 'drain'

/**
 *   (created) -> unknown -> ready <-> down (silent, or left in good order)
 *
 * `disconnected` is a word of Swarm's that clients know.
 */
export type NodeState = 'unknown' | 'down' | 'ready' | 'disconnected'

export interface NodeSpec {
  /** Mostly empty; a node is known by its hostname. */
  readonly name?: string
  readonly labels: Labels
  readonly role: NodeRole
  readonly availability: NodeAvailability
}

export interface Platform {
  /** As uname prints it: x86_64, aarch64. */
  readonly architecture: string
  readonly os: string
}

/** A countable or named resource beyond CPU and memory. */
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

/** What a node says of its place in the networks around it, and of what it can do there. */
export interface NetworkDescription {
  /** Hosts where other nodes may reach it, the advertised one first. */
  readonly addresses: readonly string[]
  /** Where overlay traffic is to reach it (--data-path-addr); absent: any of its addresses. */
  readonly dataPathAddress?: string
  /** What its own networks are: the allocator keeps off them. */
  readonly routes: readonly NodeRoute[]
  /** Data path port, UDP and TCP. */
  readonly port: number
  /** Its CPU has instructions for AES. */
  readonly hasAes: boolean
  /** Why it can have no overlay networks, a sentence each: "no /dev/net/tun: ...". */
  readonly missing: readonly string[]
}

export interface NodeRoute {
  /** CIDR. */
  readonly destination: string
  /** Name of the interface. */
  readonly interface: string
}

/** A published port that the node cannot listen on; the other nodes serve it. */
export interface UnavailablePort {
  readonly port: number
  readonly protocol: 'tcp' | 'udp' | 'sctp'
  /** Name of the service. */
  readonly service: string
  /** A sentence: who has it perhaps, and what to do. */
  readonly reason: string
}

/** So many are reported. */
export const unavailablePortsMax = 32

/** The fullest disk that a node's state and images lie on, as of when it last said so. */
export interface FullDisk {
  /** As df has it. */
  readonly percent: number
  readonly freeBytes: number
}

/** What a machine lacks, or has in the way of an agent. */
export interface Finding {
  /** A fault keeps the agent, or containers, from working; a limit takes something from them. */
  readonly level: 'fault' | 'limit'
  readonly text: string
  readonly remedy: string
}

/** What each trouble of a description is known by while it lasts, whatever its numbers are. */
export const troubleKeyOf = {
  disk: (): string => 'disk',
  port: ({ port, protocol }: UnavailablePort): string => `port:${port}/${protocol}`,
  finding: ({ text }: Finding): string =>
    `machine:${(text.toLowerCase().match(/[a-z]+/g) ?? []).join('-').slice(0, 64)}`,
} as const

export type MachineState = Pick<NodeDescription, 'fullDisk' | 'findings'>

/** What a node says of itself when its session opens, and again when it changes. */
export interface NodeDescription {
  readonly hostname: string
  readonly platform: Platform
  readonly resources: NodeResources
  readonly engine: {
    readonly version: string
    readonly labels: Labels
    readonly plugins: readonly EnginePlugin[]
  }
  /** Which executor runs its containers. */
  readonly runtime: 'docker' | 'embedded'
  /** Version of the agent. */
  readonly agentVersion: string
  /** Git commit that it was built from; absent: an agent of before, or none is known. */
  readonly agentCommit?: string
  /** The highest state level that the agent knows (core/store/level.ts); absent: 1. */
  readonly stateLevel?: number
  /** TCP port where it takes connections of other nodes; absent where it takes none. */
  readonly listenPort?: number
  /** Absent on a node that has not looked. */
  readonly network?: NetworkDescription
  /** Absent: none. */
  readonly deafPorts?: readonly UnavailablePort[]
  /** Absent: it has room, or is an agent of before. */
  readonly fullDisk?: FullDisk
  /** The worst first. Absent: none, or an agent of before. */
  readonly findings?: readonly Finding[]
}

export interface NodeStatus {
  readonly state: NodeState
  readonly message?: string
  /** Address without port, as the session saw it. */
  readonly address?: string
  /** While it is down: since when it has been called so, by the clock of the leader. */
  readonly downAtMs?: number
}

/** Message of a node that is not heard any more. */
export const silentMessage = 'heartbeat failure'
/** Of one that has said good-bye itself, for good. */
export const leftMessage = 'node left'
/** Of one whose machine is switched off, or started anew. */
export const shutDownMessage = 'machine was shut down'

export function hasLeft({ status }: Pick<Node, 'status'>): boolean {
  return status.state === 'down' && status.message === leftMessage
}

export interface ManagerStatus {
  readonly isLeader: boolean
  readonly reachability: 'unknown' | 'unreachable' | 'reachable'
  /** host:port for other nodes. */
  readonly address: string
}

/** X25519 public keys, 32 bytes each: what a node is known by, whatever its address. */
export interface NodePublicKeys {
  readonly worker: Uint8Array
  /** Its key as a manager, once it is to be one; sealed on its disk when managers lock. */
  readonly manager?: Uint8Array
}

export interface Node extends Meta<NodeId> {
  readonly kind: 'node'
  readonly spec: NodeSpec
  readonly keys: NodePublicKeys
  /** Grows with every demotion: older keys and members of this node count no more. */
  readonly generation: number
  /** Grows each time that the node changes its keys; absent: it has those that it joined with. */
  readonly rotation?: number
  readonly description?: NodeDescription
  readonly status: NodeStatus
  /** Since when its description has had each trouble (`troubleKeyOf`), by the clock of the leader. Absent: none. */
  readonly troublesSinceMs?: Readonly<Record<string, number>>
  /** The cluster's public key that its certificate is signed with, as its session has reported. */
  readonly trustedKey?: Uint8Array
  /** host:port where this manager is reached; absent on workers. */
  readonly managerAddress?: string
  /** Its id in Raft. A node that is demoted and promoted again comes back as another member. */
  readonly memberId?: string
}

/** What people call the node. */
export function nodeName(node: Pick<Node, 'id' | 'description'>): string {
  return node.description?.hostname ?? node.id
}

/** A node's id in Raft: another one each time that it becomes a manager again. */
export function memberIdOf(node: Pick<Node, 'id' | 'generation'>): string {
  return node.generation === 1 ? node.id : `${node.id}.${node.generation}`
}

/** The node that a member of Raft is. */
export function nodeOfMember(memberId: string): NodeId {
  const at = memberId.indexOf('.')
  return (at < 0 ? memberId : memberId.slice(0, at)) as NodeId
}
