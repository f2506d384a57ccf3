// Creates test nodes that can be connected in any topology. The connections use real multiplexers
// over in-memory links that deliver automatically.

import type { Test } from 'tap'
import { CodedError } from '../../../core/base/error.ts'
import type { NodeId } from '../../../core/base/id.ts'
import type { MemberPeer, RequestHandler, StreamHandler } from '../../../net/cluster/connection.ts'
import type { Peers } from '../../../net/cluster/peers.ts'
import { Mux, muxLimits } from '../../../net/wire/mux.ts'
import type { MuxStream } from '../../../net/wire/mux-stream.ts'
import { nodeIdOf } from '../../support/cluster-keys.ts'
import { manualClock, memoryLinks } from '../../support/memory-net.ts'

export interface MemoryNode {
  readonly id: NodeId
  readonly role: 'manager' | 'worker'
  readonly peers: Pick<Peers, 'request' | 'openStream' | 'peer' | 'isStreamable' | 'setAddresses'>
  /** The node's handlers, which the test fills in. */
  readonly requests: Record<string, RequestHandler>
  readonly streams: Record<string, StreamHandler>
  /** The connection to each peer. */
  readonly connections: Map<NodeId, Mux>
}

export function makeMemoryNode(number: number, role: 'manager' | 'worker'): MemoryNode {
  const connections = new Map<NodeId, Mux>()
  const connectionTo = (id: NodeId): Mux => {
    const mux = connections.get(id)
    if (mux === undefined) throw new CodedError('unavailable', `no connection with ${id}`)
    return mux
  }
  return {
    id: nodeIdOf(number),
    role,
    connections,
    requests: {},
    streams: {},
    peers: {
      peer: (nodeId) => (connections.has(nodeId) ? ({ nodeId } as MemberPeer) : undefined),
      isStreamable: (nodeId) => connections.has(nodeId),
      setAddresses: () => undefined,
      openStream: async (id, kind, header) => connectionTo(id).openStream(kind, header),
      request: async (id, kind, body, options) =>
        await connectionTo(id).request(kind, body, options),
    },
  }
}

/** Connects two nodes until the test ends. */
export async function connectNodes(t: Test, dialer: MemoryNode, other: MemoryNode): Promise<void> {
  const links = memoryLinks()
  const muxes = [dialer, other].map((node, at) => {
    const peer = at === 0 ? other : dialer
    const mux = new Mux({
      link: links[at === 0 ? 0 : 1],
      isDialer: at === 0,
      timers: manualClock(),
      hello: { versionMin: 1, versionMax: 1, agentVersion: 'test', features: [], ...muxLimits },
      handlers: {
        onRequest: async (kind, body, served) => {
          const row = allowed(node.requests, kind, peer)
          return await row.handle(memberOf(peer), body, served)
        },
        onStream: (stream) => void answer(node, peer, stream),
        onMessage: () => {},
        onOpen: () => {},
        onLeave: () => {},
        onClose: () => {},
        onFault: (error) => t.fail(String(error)),
      },
    })
    node.connections.set(peer.id, mux)
    mux.start()
    return mux
  })
  const moving = setInterval(() => {
    for (const link of links) while (link.deliver());
  }, 0)
  t.teardown(() => clearInterval(moving))
  await Promise.all(muxes.map((mux) => mux.opened()))
}

async function answer(node: MemoryNode, peer: MemoryNode, stream: MuxStream): Promise<void> {
  try {
    await allowed(node.streams, stream.kind, peer).handle(memberOf(peer), stream)
  } catch (error) {
    stream.reset(error instanceof CodedError ? error : undefined)
  }
}

function memberOf({ id, role }: MemoryNode): MemberPeer {
  return { nodeId: id, role } as MemberPeer
}

/** Returns the handler if the peer's role may use it, as net/cluster does. */
function allowed<Row extends Pick<StreamHandler, 'from'>>(
  rows: Readonly<Record<string, Row>>,
  kind: string,
  peer: MemoryNode,
): Row {
  const row = rows[kind]
  if (row?.from.includes(peer.role) === true) return row
  throw new CodedError('permission-denied', `${kind} is not for a ${peer.role}`)
}
