// Keeps the addresses for dialing other nodes up to date. A manager's address comes from the member
// table, and a worker's addresses are those that the worker has reported. The address at which a
// search has found a node (manager-search.ts) is dialed in addition, until the node reports a change.

import { parseNodeAddress } from '../../core/base/address.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { MeshNode } from '../../core/dispatch/mesh.ts'
import type { IsStale } from '../../net/cluster/open-connections.ts'
import type { Peers } from '../../net/cluster/peers.ts'
import type { Address } from '../../net/cluster/tcp.ts'
import type { Trust } from '../keys/trust.ts'

export interface PeerAddresses {
  /** Updates the addresses after the member table has changed. */
  readonly followTable: () => void
  /** Sets the list of those worker nodes that accept peer connections. */
  readonly setNodes: (nodes: readonly MeshNode[]) => void
  /** Records that a node has authenticated at an address. */
  readonly setFound: (nodeId: NodeId, address: Address) => void
}

export function createPeerAddresses(options: {
  readonly ownId: NodeId
  readonly trust: Pick<Trust, 'table'>
  readonly peers: Pick<Peers, 'setAddresses' | 'setFoundAddress'>
  readonly dropConnections: (isStale: IsStale) => void
}): PeerAddresses {
  const { ownId, trust, peers, dropConnections } = options
  /** Each worker's addresses as host:port. */
  let addressesOf: ReadonlyMap<NodeId, readonly string[]> = new Map()
  /** The hosts that each node had at the last update. */
  let hostsOf: ReadonlyMap<NodeId, readonly string[]> = new Map()
  const found = new Map<NodeId, Address>()
  const update = (): void => {
    const [current, abandoned] = [new Map<NodeId, string[]>(), new Map<NodeId, string[]>()]
    for (const { id, managerAddress } of trust.table()?.rows ?? []) {
      if (id === ownId) continue
      const texts = managerAddress === undefined ? addressesOf.get(id) : [managerAddress]
      // Skip invalid addresses, because they come from other nodes and may have been stored years
      // ago.
      const addresses = (texts ?? []).flatMap((text) => parseNodeAddress(text) ?? [])
      peers.setAddresses(id, addresses)
      if (addresses.length === 0) continue
      const hosts = addresses.map(({ host }) => host)
      const before = hostsOf.get(id) ?? []
      current.set(id, hosts)
      // A promoted worker is listed with only one of its addresses, but still has the others.
      const hasMoved = hosts.some((host) => !before.includes(host))
      const lost = before.filter((host) => !hosts.includes(host))
      if (hasMoved && lost.length > 0) abandoned.set(id, lost)
    }
    hostsOf = current
    for (const [id, address] of found) {
      if (abandoned.has(id)) found.delete(id)
      peers.setFoundAddress(id, abandoned.has(id) ? undefined : address)
    }
    // A node that has lost an address cannot close the connections that used the address. Requests
    // on those connections would hang until they time out.
    if (abandoned.size === 0) return
    dropConnections(
      ({ nodeId, remoteHost }) => abandoned.get(nodeId)?.includes(remoteHost) === true,
    )
  }
  return {
    followTable: update,
    setNodes: (nodes) => {
      addressesOf = new Map(nodes.map(({ id, addresses }) => [id, addresses]))
      update()
    },
    setFound: (nodeId, address) => {
      found.set(nodeId, address)
      peers.setFoundAddress(nodeId, address)
    },
  }
}
