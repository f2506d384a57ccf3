// Provides the path of a client that has no tunnel. Each arrow is a multiplexer:
//
//   traffic process --> agent --> (relaying manager) --> other agent --> its traffic process

import type { Test } from 'tap'
import { systemClock } from '../../agent/base/clock.ts'
import type { NodeStreams } from '../../agent/peers/node-streams.ts'
import { serveMeshStream } from '../../agent/traffic/process/mesh-streams.ts'
import { Tunnels, type TunnelsOptions } from '../../agent/traffic/tunnels.ts'
import type { MemberPeer } from '../../net/cluster/connection.ts'
import type { Mux } from '../../net/wire/mux.ts'
import type { MuxStream } from '../../net/wire/mux-stream.ts'
import { joinStreams } from '../../net/wire/stream-failure.ts'
import { twoNodes } from './mux-pair.ts'

export interface MeshPath {
  /** Opens streams as the first traffic process does. */
  readonly streams: Pick<NodeStreams, 'open'>
  /** The first agent's connection to the next node. */
  readonly connection: Mux
  /** The streams that the other agent has received. */
  readonly served: readonly MuxStream[]
}

export async function openMeshPath(
  t: Test,
  ingress: Parameters<typeof serveMeshStream>[0],
  { isRelayed = false } = {},
): Promise<MeshPath> {
  // A stream is reset if its handler throws, as on a real connection.
  const link = (handle: (stream: MuxStream) => Promise<void> | undefined) =>
    twoNodes(t, (stream) => void handle(stream)?.catch((error) => stream.reset(error)))
  const toProcess = await link((stream) => serveMeshStream(ingress, stream))
  const far = tunnelsTo(toProcess)
  const served: MuxStream[] = []
  const direct = await link((stream) => {
    served.push(stream)
    return far.handlers.streams[stream.kind]?.handle({} as MemberPeer, stream)
  })
  const connection = isRelayed
    ? await link((stream) => joinStreams(stream, direct.openStream(stream.kind, stream.header)))
    : direct
  const near = tunnelsTo(connection)
  const toAgent = await link((stream) => near.relay(stream))
  return {
    streams: {
      open: async (nodeId, { kind, header }) => toAgent.openStream(kind, { nodeId, header }),
    },
    connection,
    served,
  }
}

/** Returns an agent's part of the mesh, which passes all streams on to `next` and opens no tunnels. */
function tunnelsTo(next: Mux): Tunnels {
  const openStream = (kind: string, header: unknown): MuxStream => next.openStream(kind, header)
  const front = { send: () => undefined, openStream, tunnels: new Map() }
  return new Tunnels({
    peers: {} as TunnelsOptions['peers'],
    trust: {} as TunnelsOptions['trust'],
    streams: { open: async (_, { kind, header }) => openStream(kind, header) },
    traffic: { front, processes: [front], takesClients: true },
    clock: systemClock,
    log: () => undefined,
  })
}
