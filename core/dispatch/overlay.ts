// Defines what a node knows about the overlay networks that its containers are on: the other
// endpoints and their nodes, the services, and the nodes that carry the traffic. Like everything in
// a session, this state is sent as incremental changes, which the node applies to its copy.
//
//   manager: objects --differences--> OverlayChange --session--> worker: applyOverlay --> keeper
//
// A node is told about a network while the node has an attached container or an unfinished task on
// that network. A node is told about another node while the two share a network, or if one of them
// can relay the other's traffic. A local network is not shared: each node receives only its own
// endpoints and the names of the services.

import { endpointMac } from '../allocate/mac.ts'
import type { NetworkId, NodeId, ServiceId } from '../base/id.ts'
import type { LanSource } from '../object/lan.ts'
import type { Link } from '../object/name-scope.ts'

/** The configuration of a network. */
export interface OverlayNetwork {
  readonly id: NetworkId
  readonly name: string
  /** The virtual network identifier, from 4096 to 16777215. */
  readonly vni: number
  /** The subnets, IPv4 first, such as "10.0.1.0/24" with the gateway "10.0.1.1". */
  readonly subnets: readonly OverlaySubnet[]
  readonly isInternal: boolean
  readonly isAttachable: boolean
  /** Set if the network connects only the containers of one node, and so needs no data plane. */
  readonly isLocal?: true
  /** Present for a macvlan network, whose other fields describe its node side (core/object/lan.ts). */
  readonly lan?: LanSource
  /** The option com.docker.network.driver.mtu. If it is absent, the node uses its default. */
  readonly mtu?: number
}

export interface OverlaySubnet {
  readonly subnet: string
  readonly gateway: string
}

/**
 * One container's attachment to one network. The endpoint gets ARP and forwarding entries as soon
 * as it is assigned to a node and owns its addresses. No two endpoints have the same address.
 */
export interface OverlayEndpoint {
  /** The ID of the task or attachment. */
  readonly id: string
  readonly nodeId: NodeId
  /** The addresses without a prefix length, IPv4 first. */
  readonly addresses: readonly string[]
  /**
   * The MAC address, such as "02:42:0a:00:01:05". It is derived from the IPv4 address unless the
   * node has reported a different one.
   */
  readonly mac: string
  /** On a macvlan network, the endpoint's names resolve to these addresses once they are known. */
  readonly lanAddresses?: readonly string[]
  readonly serviceId?: ServiceId
  /**
   * Replaces `serviceId` for an orphaned task, which may still be running. Its endpoint has no names
   * and only keeps the open connections alive, including those through the service's virtual IPs.
   */
  readonly orphanOf?: ServiceId
  /**
   * The DNS names that resolve only to this endpoint, such as "web.1.<task id>", a container name
   * or container aliases.
   */
  readonly names: readonly string[]
  /** The task's slot as `service ps` shows it, which is a number or a node ID. */
  readonly slot?: string
  /** The task's hostname, which other tasks may have too. */
  readonly hostname?: string
  /** Set if the hostname contains text that the task's node has chosen. */
  readonly isNamedByNode?: true
  /**
   * Whether the container is running and healthy on a node that is not down. Only then do the
   * service's virtual IPs and DNS names direct traffic to the container.
   */
  readonly isServing: boolean
}

export interface OverlayService {
  /** The addresses of the only replica on a macvlan network, which the LAN's other nodes can reach too. */
  readonly lanAddresses?: readonly string[]
  /** On a macvlan network, no other service may take these addresses, even while no task has them. */
  readonly fixedAddresses?: readonly string[]
  readonly id: ServiceId
  readonly name: string
  readonly aliases: readonly string[]
  /** The name of the stack that the service belongs to. */
  readonly stack?: string
  /** The virtual IPs without a prefix length. The list is empty for DNS round robin. */
  readonly vips: readonly string[]
  /**
   * If set, the service's DNS names resolve to all of its tasks, including tasks that are still
   * starting. The names never resolve to the virtual IP.
   */
  readonly isNamingAll?: true
  /**
   * If set, the service's DNS names resolve to its serving tasks, or else to its other tasks. They
   * resolve to the virtual IP only while the service has no task.
   */
  readonly isNamingTasks?: true
  /** The additional names that this service's tasks use for other services and containers. */
  readonly links?: readonly Link[]
}

/** A node that sends or receives overlay traffic. */
export interface OverlayNode {
  readonly id: NodeId
  /**
   * The addresses to try: first the addresses that the node reports, then the address from which
   * its session connected.
   */
  readonly addresses: readonly string[]
  /** Set if the node has asked for traffic at one address only (--data-path-addr). */
  readonly hasDataPathAddress?: true
  /** The UDP port for overlay traffic. */
  readonly port: number
  /** The TCP port for overlay traffic. The default is the same number as `port`. */
  readonly tcpPort?: number
  /** The node's X25519 public worker key. */
  readonly key: Uint8Array
  readonly hasAes: boolean
  /** Whether the node is a manager and can therefore relay traffic. */
  readonly isManager: boolean
  readonly isDown: boolean
  /** Set if the cluster's links are metered, so that an idle path to the node is rarely probed. */
  readonly isMetered?: true
}

/** A change to one network, or the whole network if `isComplete` is set. */
export interface NetworkChange {
  readonly id: NetworkId
  readonly isComplete: boolean
  /**
   * The network's configuration. It is present only if the network is new or its configuration has
   * changed.
   */
  readonly network?: OverlayNetwork
  readonly endpoints: readonly OverlayEndpoint[]
  readonly removedEndpoints: readonly string[]
  readonly services: readonly OverlayService[]
  readonly removedServices: readonly ServiceId[]
}

/** The part of the assignments that describes overlay networks. */
export interface OverlayChange {
  readonly networks: readonly NetworkChange[]
  readonly removedNetworks: readonly NetworkId[]
  readonly nodes: readonly OverlayNode[]
  readonly removedNodes: readonly NodeId[]
}

/** A node's view of the overlay networks after applying all changes. */
export interface OverlayState {
  readonly networks: ReadonlyMap<NetworkId, NetworkState>
  readonly nodes: ReadonlyMap<NodeId, OverlayNode>
}

export interface NetworkState {
  readonly network: OverlayNetwork
  readonly endpoints: ReadonlyMap<string, OverlayEndpoint>
  readonly services: ReadonlyMap<ServiceId, OverlayService>
}

/** An empty change. */
export const noOverlayChange: OverlayChange = {
  networks: [],
  removedNetworks: [],
  nodes: [],
  removedNodes: [],
}

/** The state of a node that is not on any network. */
export const emptyOverlay: OverlayState = { networks: new Map(), nodes: new Map() }

/** Reports whether the change is empty. */
function isNoOverlayChange(change: OverlayChange): boolean {
  const { networks, removedNetworks, nodes, removedNodes } = change
  return networks.length + removedNetworks.length + nodes.length + removedNodes.length === 0
}

/**
 * Applies a change to the state. With `isComplete`, the change replaces the state. Unaffected
 * networks keep their object identity.
 */
export function applyOverlay(
  state: OverlayState,
  change: OverlayChange,
  isComplete: boolean,
): OverlayState {
  if (!isComplete && isNoOverlayChange(change)) return state
  const networks = new Map(isComplete ? [] : state.networks)
  for (const id of change.removedNetworks) networks.delete(id)
  for (const each of change.networks) {
    const next = applyNetwork(networks.get(each.id), each)
    if (next !== undefined) networks.set(each.id, next)
  }
  const nodes = withChanges(isComplete ? undefined : state.nodes, change.nodes, change.removedNodes)
  return { networks, nodes }
}

/**
 * Applies a change to one network. Returns undefined for a partial change to an unknown network. A
 * complete change for that network will arrive later.
 */
function applyNetwork(
  before: NetworkState | undefined,
  change: NetworkChange,
): NetworkState | undefined {
  const network = change.network ?? before?.network
  if (network === undefined) return undefined
  const base = change.isComplete ? undefined : before
  const endpoints = change.endpoints.map((endpoint) => withOwnMac(endpoint, network))
  return {
    network,
    endpoints: withChanges(base?.endpoints, endpoints, change.removedEndpoints),
    services: withChanges(base?.services, change.services, change.removedServices),
  }
}

/**
 * Validates the endpoint's MAC address, which another node has reported. The address may still be
 * unchecked if it came through a manager with an older release, or from a file on disk.
 */
function withOwnMac(endpoint: OverlayEndpoint, { subnets }: OverlayNetwork): OverlayEndpoint {
  const place = { addresses: endpoint.addresses, subnets: subnets.map(({ subnet }) => subnet) }
  const mac = endpointMac(place, endpoint.mac)
  return mac === endpoint.mac ? endpoint : { ...endpoint, mac }
}

/**
 * Returns a copy of the map in which the given items have been removed or set. Returns the original
 * map if there are no changes.
 */
function withChanges<Id extends string, Item extends { readonly id: Id }>(
  before: ReadonlyMap<Id, Item> | undefined,
  set: readonly Item[],
  removed: readonly Id[],
): ReadonlyMap<Id, Item> {
  if (before !== undefined && set.length === 0 && removed.length === 0) return before
  const map = new Map(before)
  for (const id of removed) map.delete(id)
  for (const item of set) map.set(item.id, item)
  return map
}

/**
 * A local override of whether an endpoint is serving, for when this node has newer information than
 * the managers.
 */
export interface ServingChange {
  /** The stopped task whose endpoint this task takes over. */
  readonly replacedId?: string
  readonly id: string
  readonly isServing: boolean
}

/** Returns the network state in which the given changes override `isServing` of the endpoints. */
export function withServing(state: NetworkState, changes: readonly ServingChange[]): NetworkState {
  const endpoints = changes.flatMap(({ id, isServing, replacedId = id }) => {
    const endpoint = state.endpoints.get(replacedId)
    return endpoint === undefined ? [] : [{ ...endpoint, id, isServing }]
  })
  const replaced = changes.flatMap(({ replacedId }) => replacedId ?? [])
  return endpoints.length === 0
    ? state
    : { ...state, endpoints: withChanges(state.endpoints, endpoints, replaced) }
}

/**
 * Converts the state to one change that contains the whole state. This format is stored on disk and
 * is sent at the start of a session.
 */
export function overlayOf(state: OverlayState): OverlayChange {
  return {
    networks: [...state.networks.values()].map(({ network, endpoints, services }) => ({
      id: network.id,
      isComplete: true,
      network,
      endpoints: [...endpoints.values()],
      removedEndpoints: [],
      services: [...services.values()],
      removedServices: [],
    })),
    removedNetworks: [],
    nodes: [...state.nodes.values()],
    removedNodes: [],
  }
}
