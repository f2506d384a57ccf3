// Gateway: the manager that is connected with a node which only dials out. A manager that has no connection
// to the node asks all others, and goes by the first that has one.

import type { NodeId } from '../../core/base/id.ts'
import type { RequestHandler } from '../../net/cluster/connection.ts'
import type { Peers } from '../../net/cluster/peers.ts'
import { field, id } from '../../net/wire/check.ts'

export interface GatewaySearch {
  readonly peers: Pick<Peers, 'request'>
  /** Who is asked, and dialed for that: followers have no connection with each other as a rule. */
  readonly managers: readonly NodeId[]
  /** The request that `answerGatewaySearch` answers there. */
  readonly kind: string
  readonly timeoutMs: number
  readonly signal: AbortSignal
}

const readNodeId = field('where', 'nodeId', id<NodeId>)
const readIsHere = field('reply', 'isHere', (value) => value === true)

/** Undefined where no manager is connected with the node, or none answers in time. */
export async function findGateway(
  nodeId: NodeId,
  search: GatewaySearch,
): Promise<NodeId | undefined> {
  const { peers, managers, kind, timeoutMs, signal } = search
  const ask = async (id: NodeId): Promise<NodeId> => {
    const reply = await peers.request(id, kind, { nodeId }, { timeoutMs, signal })
    if (readIsHere(reply)) return id
    throw new Error('not this one')
  }
  return await Promise.any(managers.map(ask)).catch(() => undefined)
}

/** Says whether this manager is connected with a node. */
export function answerGatewaySearch(peers: Pick<Peers, 'peer'>): RequestHandler['handle'] {
  return async (_peer, body) => {
    const nodeId = readNodeId(body)
    return { isHere: peers.peer(nodeId) !== undefined }
  }
}
