// Keeps the addresses for dialing other nodes up to date. A manager's address comes from the member
// table, and a worker's addresses are those that the worker has reported. Two more kinds of address
// are dialed in addition, and are saved for managers:
//
//   found    where this node has met the node: at a join, in a search (manager-search.ts) or by dialing
//   shared   where other nodes have met a manager (core/store/outside-addresses.ts)

import { parseIp, parseNodeAddress } from '../../core/base/address.ts'
import { equal } from '../../core/base/equal.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { MeshNode } from '../../core/dispatch/mesh.ts'
import type { OverlayNode } from '../../core/dispatch/overlay.ts'
import { type OutsideAddress, outsideAddressesMax } from '../../core/object/node.ts'
import type { IsStale } from '../../net/cluster/open-connections.ts'
import type { Peers } from '../../net/cluster/peers.ts'
import { type Address, formatAddress } from '../../net/cluster/tcp.ts'
import type { ManagerAddresses } from '../keys/address-notes.ts'
import type { Trust } from '../keys/trust.ts'
import type { HttpsPath } from './https-path.ts'

export interface PeerAddressesOptions {
  readonly ownId: NodeId
  readonly trust: Pick<Trust, 'table'>
  readonly peers: Pick<Peers, 'setAddresses' | 'setFoundAddresses'>
  readonly dropConnections: (isStale: IsStale) => void
  readonly saved: ManagerAddresses | undefined
  readonly https: Pick<HttpsPath, 'tunnels' | 'noteFound' | 'noteDialed' | 'locate' | 'isUsed'>
  /** Called when `managers` has changed, or when `locate` may give another result. */
  readonly onChange: () => void
}

export class PeerAddresses {
  readonly #options: PeerAddressesOptions
  /** Each worker's addresses as host:port. */
  #workers: ReadonlyMap<NodeId, readonly string[]> = new Map()
  /** The hosts that each node had at the last update. */
  #hosts: ReadonlyMap<NodeId, readonly string[]> = new Map()
  /** The advertised address of each manager. */
  #advertised: ReadonlyMap<NodeId, string> = new Map()
  readonly #found: Map<NodeId, string>
  #shared: readonly OutsideAddress[]
  /** The IP address and port of the last connection to each manager, unless they are advertised. */
  readonly #used = new Map<NodeId, Address>()
  #last: unknown

  constructor(options: PeerAddressesOptions) {
    const { found = [], shared = [] } = options.saved ?? {}
    this.#options = options
    this.#found = new Map(found.map(({ id, address }) => [id, address]))
    this.#shared = shared
    this.#last = [{ found, shared }, []]
  }

  /** The addresses of the managers that are not in the member table. */
  get managers(): ManagerAddresses {
    const found = [...this.#found]
      .filter(([id]) => this.#advertised.has(id))
      .map(([id, address]) => ({ id, address }))
    return { found: found.slice(0, outsideAddressesMax), shared: this.#shared }
  }

  /** Sets the list of those worker nodes that accept peer connections. */
  setNodes(nodes: readonly MeshNode[]): void {
    this.#workers = new Map(nodes.map(({ id, addresses }) => [id, addresses]))
    this.followTable()
  }

  /** Records that a node has authenticated at an address. */
  setFound(nodeId: NodeId, address: Address): void {
    if (address.tunnel !== undefined) {
      this.#options.https.noteFound(address)
      // The member table may not list this manager yet.
      return this.#options.peers.setFoundAddresses(nodeId, [...this.#extraOf(nodeId), address])
    }
    const text = formatAddress(address)
    // A manager that also answers at its advertised address keeps its other address.
    if (text === this.#advertised.get(nodeId)) return
    this.#found.set(nodeId, text)
    this.#setExtra(nodeId)
    this.#notify()
  }

  setShared(shared: readonly OutsideAddress[]): void {
    this.#shared = shared.filter(({ id }) => id !== this.#options.ownId)
    this.followManagers()
    this.#notify()
  }

  /** Updates the managers' addresses after the HTTPS path has changed. */
  followManagers(): void {
    for (const id of this.#advertised.keys()) this.#setExtra(id)
  }

  /** Records a connection that this node has opened. `ip` differs from a host name in `address`. */
  noteDialed(nodeId: NodeId, address: Address, ip: string): void {
    const advertised = this.#advertised.get(nodeId)
    if (advertised === undefined) return
    this.#options.https.noteDialed(address)
    if (address.tunnel !== undefined) return
    if (formatAddress(address) === advertised) this.#used.delete(nodeId)
    else this.#used.set(nodeId, { host: ip, port: address.port })
    this.setFound(nodeId, address)
    this.#notify()
  }

  /** Adds the addresses at which a manager is reached to those that it has reported for overlays. */
  locate(node: OverlayNode): OverlayNode {
    if (!node.isManager) return node
    if (this.#options.https.isUsed) return this.#options.https.locate(node)
    const used = this.#used.get(node.id)
    const possible = node.hasDataPathAddress === true ? [] : this.#extraOf(node.id)
    const hosts = [...(used === undefined ? [] : [used]), ...possible].map(({ host }) => host)
    if (hosts.length === 0) return node
    const ips = hosts.filter((host) => parseIp(host) !== undefined)
    const addresses = [...new Set([...ips, ...node.addresses])]
    if (used === undefined) return { ...node, addresses }
    // A router may forward another port number. It presumably does so for UDP too.
    const ports = node.tcpPort === undefined ? { port: used.port } : { tcpPort: used.port }
    return { ...node, addresses, ...ports }
  }

  /** Updates the addresses after the member table has changed. */
  followTable(): void {
    const { ownId, trust, peers, dropConnections } = this.#options
    const rows = trust.table()?.rows
    if (rows === undefined) return
    const [current, abandoned] = [new Map<NodeId, string[]>(), new Map<NodeId, string[]>()]
    const advertised = new Map<NodeId, string>()
    for (const { id, managerAddress } of rows) {
      if (id === ownId) continue
      if (managerAddress !== undefined) advertised.set(id, managerAddress)
      const texts = managerAddress === undefined ? this.#workers.get(id) : [managerAddress]
      const addresses = parseAll(texts ?? [])
      peers.setAddresses(id, addresses)
      if (addresses.length === 0) continue
      const hosts = addresses.map(({ host }) => host)
      const before = this.#hosts.get(id) ?? []
      current.set(id, hosts)
      // A manager is listed with only one of its addresses, which may be that of its router. A new role
      // therefore changes the list, although the node still has all its addresses.
      const isSameRole = advertised.has(id) === this.#advertised.has(id)
      const hasMoved = isSameRole && hosts.some((host) => !before.includes(host))
      const lost = before.filter((host) => !hosts.includes(host))
      if (hasMoved && lost.length > 0) abandoned.set(id, lost)
    }
    this.#hosts = current
    this.#advertised = advertised
    const known = new Set([...this.#found.keys(), ...advertised.keys()])
    for (const [id, address] of this.#found) {
      // A manager keeps its public address when its private address changes.
      const isOutdated = advertised.has(id) ? advertised.get(id) === address : abandoned.has(id)
      if (isOutdated) this.#found.delete(id)
      if (isOutdated || abandoned.has(id)) this.#used.delete(id)
    }
    for (const id of known) this.#setExtra(id)
    this.#notify()
    // A node that has lost an address cannot close the connections that used the address. Requests
    // on those connections would hang until they time out.
    if (abandoned.size === 0) return
    dropConnections(
      ({ nodeId, remoteHost }) => abandoned.get(nodeId)?.includes(remoteHost) === true,
    )
  }

  #extraOf(nodeId: NodeId): readonly Address[] {
    const shared = this.#shared.flatMap(({ id, address }) => (id === nodeId ? [address] : []))
    return parseAll([this.#found.get(nodeId) ?? '', ...shared])
  }

  #setExtra(nodeId: NodeId): void {
    const tunnels = this.#advertised.has(nodeId) ? this.#options.https.tunnels : []
    this.#options.peers.setFoundAddresses(nodeId, [...this.#extraOf(nodeId), ...tunnels])
  }

  #notify(): void {
    const state = [this.managers, [...this.#used]]
    if (equal(state, this.#last)) return
    this.#last = state
    this.#options.onChange()
  }
}

/** Skips invalid addresses, because they come from other nodes and may have been stored years ago. */
function parseAll(texts: readonly string[]): readonly Address[] {
  return texts.flatMap((text) => parseNodeAddress(text) ?? [])
}
