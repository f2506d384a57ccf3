// Finds the gateway of a node that accepts no incoming connections. A gateway is a manager that the
// node is connected to. A manager without its own connection to the node asks all other managers,
// and uses the first manager that has a connection.

import type { NodeId } from '../../core/base/id.ts'
import type { RequestHandler } from '../../net/cluster/connection.ts'
import type { Peers } from '../../net/cluster/peers.ts'
import { field, id } from '../../net/wire/check.ts'

export interface GatewaySearch {
  readonly peers: Pick<Peers, 'request'>
  /**
   * The managers to ask. They are dialed if necessary, because followers are usually not connected
   * to each other.
   */
  readonly managers: readonly NodeId[]
  /** The request kind for which the managers have registered `answerGatewaySearch`. */
  readonly kind: string
  readonly timeoutMs: number
  readonly signal: AbortSignal
}

const readNodeId = field('where', 'nodeId', id<NodeId>)
const readIsHere = field('reply', 'isHere', (value) => value === true)

/**
 * Returns a manager that is connected to the node, or undefined if there is none or none responds
 * in time.
 */
export async function findGateway(
  nodeId: NodeId,
  search: GatewaySearch,
): Promise<NodeId | undefined> {
  const { peers, managers, kind, timeoutMs, signal } = search
  const ask = async (id: NodeId): Promise<NodeId> => {
    const reply = await peers.request(id, kind, { nodeId }, { timeoutMs, signal })
    if (readIsHere(reply)) return id
    throw new Error('this manager is not connected to the node')
  }
  return await Promise.any(managers.map(ask)).catch(() => undefined)
}

/** Returns a handler that reports whether this manager is connected to a node. */
export function answerGatewaySearch(peers: Pick<Peers, 'peer'>): RequestHandler['handle'] {
  return async (_peer, body) => {
    const nodeId = readNodeId(body)
    return { isHere: peers.peer(nodeId) !== undefined }
  }
}
