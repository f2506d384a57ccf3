// Gives managers access to another node's API. The manager opens a stream to the node and sends
// HTTP over it. The node connects the stream to its own agent's socket, where the request is served
// by its container engine.
//
//   docker exec -> manager's agent ===stream===> node's agent -> its socket -> container
//
// Access to that socket is equivalent to root on the node, so only managers may open this stream,
// directly or through a relay.

import type { Duplex } from 'node:stream'
import type { NodeId } from '../../core/base/id.ts'
import type { StreamHandler } from '../../net/cluster/connection.ts'
import { dial } from '../base/sockets.ts'
import type { NodeStreams } from './node-streams.ts'
import { asDuplex } from './stream-duplex.ts'

export const remoteApiKind = 'api'
/** The stream of host-access.ts, which is loaded at its first use. */
export const hostAccessKind = 'host'

/** Opens a connection to the API of a node. Throws `unavailable` if the node is unreachable. */
export async function openRemoteApi(
  streams: Pick<NodeStreams, 'open'>,
  nodeId: NodeId,
  signal: AbortSignal,
): Promise<Duplex> {
  const stream = await streams.open(nodeId, { kind: remoteApiKind, header: {}, signal })
  return asDuplex(stream, new Uint8Array(0))
}

/** Returns the handler for the API streams that managers open to this node. */
export function remoteApiHandlers(socketPath: string): {
  readonly streams: Readonly<Record<string, StreamHandler>>
} {
  return {
    streams: {
      [remoteApiKind]: {
        from: ['manager'],
        handle: async (_peer, stream) => {
          const client = asDuplex(stream, new Uint8Array(0))
          join(client, dial({ path: socketPath, allowHalfOpen: true }))
        },
      },
    },
  }
}

/**
 * Forwards data and half-closes between the client and the agent. The agent may finish while the
 * client is still sending. The agent's response must still reach the client, so the stream is
 * closed gracefully and the rest of the request is discarded.
 */
function join(client: Duplex, agent: Duplex): void {
  agent.on('error', () => undefined)
  client.on('error', () => undefined)
  agent.pipe(client)
  client.pipe(agent)
  agent.on('close', () => {
    if (agent.readableEnded) client.resume()
    else client.destroy()
  })
  client.on('close', () => agent.destroy())
}
