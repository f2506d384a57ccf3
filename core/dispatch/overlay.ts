// Overlay: what a node must know of the overlay networks that its containers are on: who else is on
// them and where, which services answer there, and by which nodes the frames go. It is sent in
// differences, as everything in a session is, and the node lays them over what it has.
//
//   manager: objects --differences--> OverlayChange --session--> worker: applyOverlay --> keeper
//
// A node hears of a network while a task of it, or an attached container, is on that network and
// has not ended; of other nodes while they share a network with it, or may relay for it.

import { endpointMac } from '../allocate/mac.ts'
import type { NetworkId, NodeId, ServiceId } from '../base/id.ts'

/** Facts of a network. */
export interface OverlayNetwork {
  readonly id: NetworkId
  readonly name: string
  /** 4096 to 16777215. */
  readonly vni: number
  /** CIDR "10.0.1.0/24", gateway "10.0.1.1"; IPv4 first, then IPv6. */
  readonly subnets: readonly OverlaySubnet[]
  readonly isInternal: boolean
  readonly isAttachable: boolean
  /** Option com.docker.network.driver.mtu; absent: the node decides. */
  readonly mtu?: number
}

export interface OverlaySubnet {
  readonly subnet: string
  readonly gateway: string
}

/** One container's place on one network. It is in the table (ARP, FDB) from its assignment on. */
export interface OverlayEndpoint {
  /** Id of the task, or of the attachment. */
  readonly id: string
  readonly nodeId: NodeId
  /** Plain addresses, IPv4 first. */
  readonly addresses: readonly string[]
  /** "02:42:0a:00:01:05"; made of the IPv4 address until the node has reported another. */
  readonly mac: string
  readonly serviceId?: ServiceId
  /** DNS names of this endpoint alone: "web.1.<task id>", a container's name, its own aliases. */
  readonly names: readonly string[]
  /** It runs and is healthy, on a node that is not down: it is in VIPs and in service names. */
  readonly isServing: boolean
}

export interface OverlayService {
  readonly id: ServiceId
  readonly name: string
  readonly aliases: readonly string[]
  /** Plain addresses; none: DNS round robin. */
  readonly vips: readonly string[]
  /** Its names mean all of its tasks, those that are starting too, and never the VIP. */
  readonly isNamingAll?: true
}

/** A node that frames come from or go to. */
export interface OverlayNode {
  readonly id: NodeId
  /** Hosts to try: what it says of itself first, then as its session is seen. */
  readonly addresses: readonly string[]
  /** Data path port: UDP. */
  readonly port: number
  /** TCP port of the same; absent: the same number. */
  readonly tcpPort?: number
  /** X25519 public key that it has as a worker. */
  readonly key: Uint8Array
  readonly hasAes: boolean
  /** It may relay. */
  readonly isManager: boolean
  readonly isDown: boolean
}

/** A difference of one network, or with `isComplete` all of it. */
export interface NetworkChange {
  readonly id: NetworkId
  readonly isComplete: boolean
  /** Absent: as it was. A network that is new comes with it. */
  readonly network?: OverlayNetwork
  readonly endpoints: readonly OverlayEndpoint[]
  readonly removedEndpoints: readonly string[]
  readonly services: readonly OverlayService[]
  readonly removedServices: readonly ServiceId[]
}

/** The part of assignments that tells of overlay networks. */
export interface OverlayChange {
  readonly networks: readonly NetworkChange[]
  readonly removedNetworks: readonly NetworkId[]
  readonly nodes: readonly OverlayNode[]
  readonly removedNodes: readonly NodeId[]
}

/** What a node knows in the end. */
export interface OverlayState {
  readonly networks: ReadonlyMap<NetworkId, NetworkState>
  readonly nodes: ReadonlyMap<NodeId, OverlayNode>
}

export interface NetworkState {
  readonly network: OverlayNetwork
  readonly endpoints: ReadonlyMap<string, OverlayEndpoint>
  readonly services: ReadonlyMap<ServiceId, OverlayService>
}

/** Nothing new. */
export const noOverlayChange: OverlayChange = {
  networks: [],
  removedNetworks: [],
  nodes: [],
  removedNodes: [],
}

/** A node on no network. */
export const emptyOverlay: OverlayState = { networks: new Map(), nodes: new Map() }

/** True if the change says nothing. */
function isNoOverlayChange(change: OverlayChange): boolean {
  const { networks, removedNetworks, nodes, removedNodes } = change
  return networks.length + removedNetworks.length + nodes.length + removedNodes.length === 0
}

/**
 * The state with the change laid over it; with `isComplete` only what the change says. Networks
 * that it does not touch are the same objects as before.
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
  const nodes = laid(isComplete ? undefined : state.nodes, change.nodes, change.removedNodes)
  return { networks, nodes }
}

/** Undefined: a difference to a network that this node does not know; a complete one will come. */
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
    endpoints: laid(base?.endpoints, endpoints, change.removedEndpoints),
    services: laid(base?.services, change.services, change.removedServices),
  }
}

/** An older manager, or a disk, may still tell of a MAC as another node has named it. */
function withOwnMac(endpoint: OverlayEndpoint, { subnets }: OverlayNetwork): OverlayEndpoint {
  const place = { addresses: endpoint.addresses, subnets: subnets.map(({ subnet }) => subnet) }
  const mac = endpointMac(place, endpoint.mac)
  return mac === endpoint.mac ? endpoint : { ...endpoint, mac }
}

/** The map without those removed and with those set; the same map if there are neither. */
function laid<Id extends string, Item extends { readonly id: Id }>(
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

/** Whether an endpoint serves, where that is known better than the state says. */
export interface ServingChange {
  readonly id: string
  readonly isServing: boolean
}

/** The network with these endpoints serving, or not. */
export function withServing(state: NetworkState, changes: readonly ServingChange[]): NetworkState {
  const endpoints = changes.flatMap(({ id, isServing }) => {
    const endpoint = state.endpoints.get(id)
    return endpoint === undefined ? [] : [{ ...endpoint, isServing }]
  })
  return endpoints.length === 0
    ? state
    : { ...state, endpoints: laid(state.endpoints, endpoints, []) }
}

/** All of the state as one change: what is stored on disk, and what a new session begins with. */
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
