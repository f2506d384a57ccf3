// Finds the managers that were promoted after this node last received the member table.

import type { NodeId } from '../../core/base/id.ts'
import type { Peers } from '../../net/cluster/peers.ts'

/** Returns the connected peers whose manager certificate is newer than this node's member table. */
export function newManagers(peers: Pick<Peers, 'list'>): readonly NodeId[] {
  return peers
    .list()
    .filter(({ role, certificate }) => role === 'newcomer' && certificate.role === 'manager')
    .map(({ nodeId }) => nodeId)
}
