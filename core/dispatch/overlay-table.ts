// The leader's table of all overlay networks. It follows the committed changes and computes the
// update for each node. The cost of a change depends on the number of nodes on the affected
// network, not on the size of the cluster. On a local network, an endpoint concerns only its own node.
//
//   network -> its endpoints and services, and therefore the nodes that are on it
//   node    -> the networks that it is on, and the other nodes that it has been sent
//
// The table is not stored in the log. A new leader rebuilds it from the objects, and all nodes open
// new sessions.

import { addressOwner } from '../allocate/slot-addresses.ts'
import { equal } from '../base/equal.ts'
import type { NetworkId, NodeId, ServiceId } from '../base/id.ts'
import { Groups } from '../base/maps.ts'
import { isRestarting } from '../object/agent-restart.ts'
import { type Node, survivorsOf } from '../object/node.ts'
import type { ClusterObject } from '../object/object.ts'
import { timingOf } from '../object/traffic-profile.ts'
import type { Applied } from '../store/change.ts'
import type { View } from '../store/view.ts'
import type {
  NetworkChange,
  OverlayChange,
  OverlayEndpoint,
  OverlayNetwork,
  OverlayNode,
  OverlayService,
} from './overlay.ts'
import { endpointOf, overlayNetworkOf, overlayNodeOf, serviceOn } from './overlay-objects.ts'

interface Entry {
  /**
   * The last known configuration. It is kept for a removed network while that network's tasks are
   * stopping.
   */
  network: OverlayNetwork | undefined
  /** The endpoints of all tasks and attachments, including tasks that do not own their address. */
  readonly claims: Map<string, OverlayEndpoint>
  /** The IDs of the claims, grouped by `addressKey`. */
  readonly claimants: Groups<string, string, string>
  /** The endpoints that are sent to the nodes, which are the owners of the addresses. */
  readonly endpoints: Map<string, OverlayEndpoint>
  readonly services: Map<ServiceId, OverlayService>
  /** The IDs of the claims that each node has on the network. */
  readonly members: Map<NodeId, Set<string>>
}

/** The parts of one network that a batch of changes has affected. */
interface Delta {
  isNetworkNew: boolean
  readonly endpoints: Set<string>
  /** The endpoints that did change, by their node. */
  readonly byNode: Map<NodeId, Set<string>>
  readonly services: Set<ServiceId>
}

export class OverlayTable {
  readonly #view: View
  readonly #networks = new Map<NetworkId, Entry>()
  readonly #nodes = new Map<NodeId, OverlayNode>()
  /**
   * The nodes that can relay overlay traffic. Every node that is on an overlay network is told
   * about these relays, and the relays are told about every node that shares a network with another.
   */
  readonly #relays = new Set<NodeId>()
  /** The nodes on which only some endpoints may serve, because their agent or engine is away. */
  readonly #impaired = new Set<NodeId>()
  readonly #memberships = new Map<NodeId, Set<NetworkId>>()
  /** For each node with a session, the other nodes that it has been told about. */
  readonly #sent = new Map<NodeId, Map<NodeId, OverlayNode>>()

  /**
   * Builds the table from the view. The table keeps a reference to the view and reads from it
   * later.
   */
  constructor(view: View) {
    this.#view = view
    for (const node of view.all('node')) this.#setNode(node.id, overlayNodeOf(view, node))
    for (const { id } of view.all('node').filter(isImpaired)) this.#impaired.add(id)
    for (const network of view.all('network'))
      this.#entry(network.id).network = overlayNetworkOf(network)
    const deltas = new Map<NetworkId, Delta>()
    for (const task of view.all('task')) this.#touch(task, deltas)
    for (const service of view.all('service')) this.#touch(service, deltas)
    for (const attachment of view.all('attachment')) this.#touch(attachment, deltas)
    this.#settle(deltas)
  }

  /**
   * Returns a node's complete overlay state. After this call, `take` returns updates for the node.
   */
  open(nodeId: NodeId): OverlayChange {
    const networks = [...(this.#memberships.get(nodeId) ?? [])].flatMap((id) =>
      this.#whole(id, nodeId),
    )
    const sent = this.#wantedNodes(nodeId)
    this.#sent.set(nodeId, sent)
    return { networks, removedNetworks: [], nodes: [...sent.values()], removedNodes: [] }
  }

  /** Stops computing updates for a node whose session has closed. */
  close(nodeId: NodeId): void {
    this.#sent.delete(nodeId)
  }

  /**
   * Returns the updates for the nodes that have sessions. The view must already include the applied
   * changes.
   */
  take(applied: readonly Applied[]): ReadonlyMap<NodeId, OverlayChange> {
    const deltas = new Map<NetworkId, Delta>()
    const changedNodes = new Map<NodeId, OverlayNode | undefined>()
    for (const { before, after } of applied) {
      const object = after ?? before
      if (object?.kind === 'node') this.#takeNode(object.id, { deltas, changedNodes })
      if (before?.kind === 'cluster' && timingOf(before) !== timingOf(this.#view.cluster())) {
        for (const id of [...this.#nodes.keys()]) this.#takeNode(id, { deltas, changedNodes })
      }
      if (before !== undefined) this.#touch(before, deltas)
      if (after !== undefined) this.#touch(after, deltas)
    }
    if (deltas.size === 0 && changedNodes.size === 0) return new Map()
    const moved = this.#settle(deltas)
    return this.#changesByNode(deltas, moved, changedNodes)
  }

  #takeNode(
    id: NodeId,
    changes: {
      readonly deltas: Map<NetworkId, Delta>
      /** The changed nodes, each with its previous value. */
      readonly changedNodes: Map<NodeId, OverlayNode | undefined>
    },
  ): void {
    const node = this.#view.get('node', id)
    const had = this.#nodes.get(id)
    const wasImpaired = this.#impaired.delete(id)
    if (node !== undefined && isImpaired(node)) this.#impaired.add(id)
    if (wasImpaired || this.#impaired.has(id)) this.#touchEndpoints(id, changes.deltas)
    if (node === undefined) {
      this.#setNode(id, undefined)
      this.#sent.delete(id)
    } else {
      const facts = overlayNodeOf(this.#view, node)
      if (equal(had, facts)) return
      this.#setNode(id, facts)
    }
    if (!changes.changedNodes.has(id)) changes.changedNodes.set(id, had)
    // The node's endpoints also change if the node was removed, went down or came back.
    if (node !== undefined && had?.isDown === this.#nodes.get(id)?.isDown) return
    this.#touchEndpoints(id, changes.deltas)
  }

  /** Marks all endpoints on the node as possibly changed. */
  #touchEndpoints(id: NodeId, deltas: Map<NetworkId, Delta>): void {
    for (const networkId of this.#memberships.get(id) ?? []) {
      const delta = deltaOf(deltas, networkId)
      for (const claim of this.#entry(networkId).members.get(id) ?? []) delta.endpoints.add(claim)
    }
  }

  #setNode(id: NodeId, facts: OverlayNode | undefined): void {
    if (facts === undefined) this.#nodes.delete(id)
    else this.#nodes.set(id, facts)
    if (facts?.isManager === true) this.#relays.add(id)
    else this.#relays.delete(id)
  }

  /**
   * Marks the networks, endpoints and services that depend on this object, so that they are
   * recomputed.
   */
  #touch(object: ClusterObject, deltas: Map<NetworkId, Delta>): void {
    switch (object.kind) {
      case 'network':
        deltaOf(deltas, object.id).isNetworkNew = true
        return
      case 'task':
        for (const { networkId } of object.networks) {
          const delta = deltaOf(deltas, networkId)
          delta.endpoints.add(object.id)
          // The tasks of a removed service may keep its names alive.
          if (object.desiredState === 'remove') delta.services.add(object.serviceId)
          if (this.#networks.get(networkId)?.network?.lan) delta.services.add(object.serviceId)
        }
        return
      case 'attachment':
        deltaOf(deltas, object.networkId).endpoints.add(object.id)
        return
      case 'service':
        for (const { target } of object.spec.task.networks) {
          deltaOf(deltas, target).services.add(object.id)
        }
        for (const { networkId } of object.endpoint.virtualIps) {
          deltaOf(deltas, networkId).services.add(object.id)
        }
        return
      default:
        return
    }
  }

  /**
   * `deltas` lists the parts of each network that may have changed. This method recomputes those
   * parts from the view, and removes the unchanged parts from `deltas`. Returns the networks that
   * each node has joined or left.
   */
  #settle(deltas: Map<NetworkId, Delta>): ReadonlyMap<NodeId, ReadonlySet<NetworkId>> {
    const moved = new Map<NodeId, Set<NetworkId>>()
    for (const [id, delta] of deltas) {
      const entry = this.#entry(id)
      if (delta.isNetworkNew) delta.isNetworkNew = this.#settleNetwork(id, entry)
      const keys = new Set<string>()
      const place = { networkId: id, isLocal: entry.network?.isLocal === true }
      for (const endpointId of delta.endpoints) {
        const before = entry.claims.get(endpointId)
        const after = endpointOf(this.#view, place, endpointId)
        setClaim(entry, endpointId, after)
        for (const claim of [before, after]) if (claim !== undefined) keys.add(addressKey(claim))
        if (before?.nodeId === after?.nodeId) continue
        for (const nodeId of [before?.nodeId, after?.nodeId]) {
          if (nodeId !== undefined) addTo(moved, nodeId, id)
        }
      }
      this.#settleOwners(entry, keys, delta)
      for (const serviceId of delta.services) {
        const before = entry.services.get(serviceId)
        const after = serviceOn(this.#view, id, serviceId)
        if (equal(before, after)) delta.services.delete(serviceId)
        else if (after === undefined) entry.services.delete(serviceId)
        else entry.services.set(serviceId, after)
      }
      const isEmpty = entry.claims.size === 0 && entry.services.size === 0
      if (isEmpty && this.#view.get('network', id) === undefined) this.#networks.delete(id)
    }
    return this.#settleMembers(moved)
  }

  /**
   * Chooses the owners of the addresses with these keys. `changed` lists the claims that may have
   * changed, and afterwards lists the endpoints that did change.
   */
  #settleOwners(
    entry: Entry,
    keys: ReadonlySet<string>,
    { endpoints: changed, byNode }: Delta,
  ): void {
    const owners = new Set<string | undefined>()
    for (const key of keys) {
      const ids = entry.claimants.get(key)
      const tasks = ids.length < 2 ? [] : ids.flatMap((id) => this.#view.get('task', id) ?? [])
      owners.add(addressOwner(tasks)?.id ?? ids[0])
      for (const id of ids) changed.add(id)
    }
    for (const id of changed) {
      const after = owners.has(id) ? entry.claims.get(id) : undefined
      const before = entry.endpoints.get(id)
      if (equal(before, after)) {
        changed.delete(id)
        continue
      }
      const nodeId = (after ?? before)?.nodeId
      if (nodeId !== undefined) addTo(byNode, nodeId, id)
      if (after === undefined) entry.endpoints.delete(id)
      else entry.endpoints.set(id, after)
    }
  }

  #settleNetwork(id: NetworkId, entry: Entry): boolean {
    const network = this.#view.get('network', id)
    if (network === undefined) return false
    const facts = overlayNetworkOf(network)
    if (equal(entry.network, facts)) return false
    entry.network = facts
    return true
  }

  /**
   * Returns the networks that each node actually joined or left. The input is the networks on which
   * each node gained or lost endpoints.
   */
  #settleMembers(
    moved: ReadonlyMap<NodeId, ReadonlySet<NetworkId>>,
  ): ReadonlyMap<NodeId, ReadonlySet<NetworkId>> {
    const changed = new Map<NodeId, Set<NetworkId>>()
    for (const [nodeId, ids] of moved) {
      const memberships = this.#memberships.get(nodeId) ?? new Set()
      for (const id of ids) {
        const isOn = this.#networks.get(id)?.members.has(nodeId) === true
        if (isOn === memberships.has(id)) continue
        if (isOn) memberships.add(id)
        else memberships.delete(id)
        addTo(changed, nodeId, id)
      }
      if (memberships.size > 0) this.#memberships.set(nodeId, memberships)
      else this.#memberships.delete(nodeId)
    }
    return changed
  }

  #changesByNode(
    deltas: ReadonlyMap<NetworkId, Delta>,
    moved: ReadonlyMap<NodeId, ReadonlySet<NetworkId>>,
    changedNodes: ReadonlyMap<NodeId, OverlayNode | undefined>,
  ): ReadonlyMap<NodeId, OverlayChange> {
    const networks = this.#networkChanges(deltas, moved)
    const changes = new Map<NodeId, OverlayChange>()
    const concerned = new Set([...moved.keys(), ...changedNodes.keys()])
    const listeners = [...networks.keys(), ...moved.keys(), ...this.#peersOf(changedNodes)]
    for (const nodeId of new Set(listeners.filter((id) => this.#sent.has(id)))) {
      const left = [...(moved.get(nodeId) ?? [])].filter(
        (id) => this.#memberships.get(nodeId)?.has(id) !== true,
      )
      // A network's second node makes its first node relevant to the relays.
      const isRelayAffected = this.#relays.has(nodeId) && concerned.size > 0
      const isAll = moved.has(nodeId) || changedNodes.has(nodeId) || isRelayAffected
      const change = {
        networks: networks.get(nodeId) ?? [],
        removedNetworks: left,
        ...this.#nodeDifference(nodeId, isAll ? undefined : concerned),
      }
      const count = change.networks.length + left.length
      if (count + change.nodes.length + change.removedNodes.length > 0) changes.set(nodeId, change)
    }
    return changes
  }

  /** Returns the changes of networks for each node that has a session. */
  #networkChanges(
    deltas: ReadonlyMap<NetworkId, Delta>,
    moved: ReadonlyMap<NodeId, ReadonlySet<NetworkId>>,
  ): ReadonlyMap<NodeId, readonly NetworkChange[]> {
    const changes = new Map<NodeId, NetworkChange[]>()
    for (const [id, delta] of deltas) {
      const members = this.#networks.get(id)?.members
      if (members === undefined) continue
      const isShared = this.#isShared(id)
      const common = isShared ? this.#difference(id, delta) : undefined
      const isForAll = isShared || delta.isNetworkNew || delta.services.size > 0
      const nodeIds = isForAll ? members.keys() : new Set([...delta.byNode.keys(), ...moved.keys()])
      for (const nodeId of nodeIds) {
        if (!this.#sent.has(nodeId) || !members.has(nodeId)) continue
        const list = changes.get(nodeId) ?? []
        changes.set(nodeId, list)
        const change = isShared
          ? common
          : this.#difference(id, { ...delta, endpoints: delta.byNode.get(nodeId) ?? new Set() })
        if (moved.get(nodeId)?.has(id) === true) list.push(...this.#whole(id, nodeId))
        else if (change !== undefined) list.push(change)
      }
    }
    return changes
  }

  /** Returns the nodes that may know the changed nodes, and the relays. */
  #peersOf(changedNodes: ReadonlyMap<NodeId, OverlayNode | undefined>): Iterable<NodeId> {
    const networks = new Set<NetworkId>()
    for (const [id, was] of changedNodes) {
      if (was?.isManager === true || this.#relays.has(id)) return this.#sent.keys()
      for (const networkId of this.#sharedBy(id)) networks.add(networkId)
    }
    const members = [...networks].flatMap((id) => [...this.#entry(id).members.keys()])
    return [...this.#relays, ...members]
  }

  /**
   * Reports whether the network connects nodes. A new leader does not know this of a removed network,
   * and sends that network to no node.
   */
  #isShared(id: NetworkId): boolean {
    const network = this.#networks.get(id)?.network
    return network !== undefined && network.isLocal !== true
  }

  #sharedBy(nodeId: NodeId): readonly NetworkId[] {
    return [...(this.#memberships.get(nodeId) ?? [])].filter((id) => this.#isShared(id))
  }

  #difference(id: NetworkId, delta: Delta): NetworkChange | undefined {
    const entry = this.#networks.get(id)
    if (entry === undefined) return undefined
    const [endpoints, removedEndpoints] = split(delta.endpoints, entry.endpoints)
    const [services, removedServices] = split(delta.services, entry.services)
    if (!delta.isNetworkNew && delta.endpoints.size + delta.services.size === 0) return undefined
    return {
      id,
      isComplete: false,
      ...(delta.isNetworkNew && entry.network !== undefined ? { network: entry.network } : {}),
      endpoints,
      removedEndpoints,
      services,
      removedServices,
    }
  }

  /**
   * Returns a change that contains the network's complete state for a node. Returns an empty list if
   * the network's configuration is no longer known.
   */
  #whole(id: NetworkId, nodeId: NodeId): readonly NetworkChange[] {
    const entry = this.#networks.get(id)
    if (entry?.network === undefined) return []
    const ids = this.#isShared(id) ? entry.endpoints.keys() : (entry.members.get(nodeId) ?? [])
    return [
      {
        id,
        isComplete: true,
        network: entry.network,
        endpoints: [...ids].flatMap((each) => entry.endpoints.get(each) ?? []),
        removedEndpoints: [],
        services: [...entry.services.values()],
        removedServices: [],
      },
    ]
  }

  /**
   * Returns the updates about other nodes that the node `nodeId` has not received yet. Only the
   * nodes in `others` are checked. If `others` is undefined, all nodes are checked, which is needed
   * when `nodeId` is a relay, has changed its role, or has joined or left a network.
   */
  #nodeDifference(
    nodeId: NodeId,
    others: ReadonlySet<NodeId> | undefined,
  ): Pick<OverlayChange, 'nodes' | 'removedNodes'> {
    const [nodes, removedNodes]: [OverlayNode[], NodeId[]] = [[], []]
    const sent = this.#sent.get(nodeId)
    if (sent === undefined) return { nodes, removedNodes }
    const wanted = others === undefined ? this.#wantedNodes(nodeId) : undefined
    for (const id of others ?? new Set([...(wanted?.keys() ?? []), ...sent.keys()])) {
      const isWanted = wanted?.has(id) ?? this.#isWanted(nodeId, id)
      const node = isWanted ? this.#nodes.get(id) : undefined
      if (node === undefined) {
        if (sent.delete(id)) removedNodes.push(id)
      } else if (sent.get(id) !== node) {
        sent.set(id, node)
        nodes.push(node)
      }
    }
    return { nodes, removedNodes }
  }

  #isWanted(nodeId: NodeId, other: NodeId): boolean {
    const [own, others] = [this.#sharedBy(nodeId), this.#memberships.get(other)]
    return own.some((id) => this.#relays.has(other) || others?.has(id) === true)
  }

  /**
   * Returns the nodes that a node must know about: all nodes on its shared networks, including itself,
   * and all relays. A relay also knows the nodes of every shared network that spans several nodes.
   */
  #wantedNodes(nodeId: NodeId): Map<NodeId, OverlayNode> {
    const wanted = new Map<NodeId, OverlayNode>()
    const relayed = this.#relays.has(nodeId) ? [...this.#networks] : []
    const memberships = [
      ...this.#sharedBy(nodeId),
      ...relayed.flatMap(([id, { members }]) =>
        members.size > 1 && this.#isShared(id) ? [id] : [],
      ),
    ]
    if (memberships.length === 0) return wanted
    const add = (id: NodeId): void => {
      const node = this.#nodes.get(id)
      if (node !== undefined) wanted.set(id, node)
    }
    for (const id of memberships) {
      for (const member of this.#networks.get(id)?.members.keys() ?? []) add(member)
    }
    for (const id of this.#relays) add(id)
    return wanted
  }

  #entry(id: NetworkId): Entry {
    const found = this.#networks.get(id) ?? {
      network: undefined,
      claims: new Map(),
      claimants: new Groups(),
      endpoints: new Map(),
      services: new Map(),
      members: new Map(),
    }
    this.#networks.set(id, found)
    return found
  }
}

function setClaim(entry: Entry, id: string, claim: OverlayEndpoint | undefined): void {
  const before = entry.claims.get(id)
  if (before !== undefined) entry.claimants.set(addressKey(before), id, undefined)
  if (before !== undefined && before.nodeId !== claim?.nodeId) {
    const ids = entry.members.get(before.nodeId)
    ids?.delete(id)
    if (ids?.size === 0) entry.members.delete(before.nodeId)
  }
  if (claim === undefined) entry.claims.delete(id)
  else {
    entry.claims.set(id, claim)
    entry.claimants.set(addressKey(claim), id, id)
    addTo(entry.members, claim.nodeId, id)
  }
}

function addTo<Item>(sets: Map<NodeId, Set<Item>>, nodeId: NodeId, item: Item): void {
  sets.set(nodeId, (sets.get(nodeId) ?? new Set<Item>()).add(item))
}

/** Returns a key that is the same for the tasks of a slot that have the same addresses. */
function addressKey({ id, serviceId, orphanOf, slot, addresses }: OverlayEndpoint): string {
  return slot === undefined ? id : `${serviceId ?? orphanOf} ${slot} ${addresses[0]}`
}

function deltaOf(deltas: Map<NetworkId, Delta>, id: NetworkId): Delta {
  const found = deltas.get(id) ?? {
    isNetworkNew: false,
    endpoints: new Set(),
    byNode: new Map(),
    services: new Set(),
  }
  deltas.set(id, found)
  return found
}

function split<Id extends string, Item>(
  ids: ReadonlySet<Id>,
  items: ReadonlyMap<Id, Item>,
): readonly [readonly Item[], readonly Id[]] {
  const set: Item[] = []
  const removed: Id[] = []
  for (const id of ids) {
    const item = items.get(id)
    if (item === undefined) removed.push(id)
    else set.push(item)
  }
  return [set, removed]
}

function isImpaired(node: Node): boolean {
  return isRestarting(node) || survivorsOf(node).length > 0
}
