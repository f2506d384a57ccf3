// Keeps the addresses for dialing other nodes up to date. A manager's address comes from the member
// table, and a worker's addresses are those that the worker has reported.

import { parseNodeAddress } from '../../core/base/address.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { MeshNode } from '../../core/dispatch/mesh.ts'
import type { Peers } from '../../net/cluster/peers.ts'
import type { Trust } from '../keys/trust.ts'

export interface PeerAddresses {
  /** Updates the addresses after the member table has changed. */
  readonly followTable: () => void
  /** Sets the list of those worker nodes that accept peer connections. */
  readonly setNodes: (nodes: readonly MeshNode[]) => void
}

export function createPeerAddresses(options: {
  readonly ownId: NodeId
  readonly trust: Pick<Trust, 'table'>
  readonly peers: Pick<Peers, 'setAddresses'>
}): PeerAddresses {
  const { ownId, trust, peers } = options
  /** Each worker's addresses as host:port. */
  let addressesOf: ReadonlyMap<NodeId, readonly string[]> = new Map()
  const update = (): void => {
    for (const { id, managerAddress } of trust.table()?.rows ?? []) {
      if (id === ownId) continue
      const texts = managerAddress === undefined ? addressesOf.get(id) : [managerAddress]
      // Skip invalid addresses, because they come from other nodes and may have been stored years
      // ago.
      const addresses = (texts ?? []).flatMap((text) => parseNodeAddress(text) ?? [])
      peers.setAddresses(id, addresses)
    }
  }
  return {
    followTable: update,
    setNodes: (nodes) => {
      addressesOf = new Map(nodes.map(({ id, addresses }) => [id, addresses]))
      update()
    },
  }
}
