// A manager's side of the HTTPS path. It is loaded when the first client of the domain for nodes arrives.
//
// The domain may lead to any manager, but a worker's handshake expects a certain one. This manager
// therefore passes a connection that is meant for another manager on to that one.

import type { Duplex } from 'node:stream'
import { CodedError } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { Peers } from '../../net/cluster/peers.ts'
import { anything, struct, text } from '../../net/wire/check.ts'
import type { MuxStream } from '../../net/wire/mux-stream.ts'
import { joinSockets } from '../base/join-sockets.ts'
import type { Trust } from '../keys/trust.ts'
import { createWebSocketServer } from '../outbound/web-socket.ts'
import type { NodeStreams } from '../peers/node-streams.ts'
import { asDuplex } from '../peers/stream-duplex.ts'
import { aliasOf, httpsKinds } from './https-address.ts'

export interface HttpsGateOptions {
  readonly ownId: NodeId
  readonly trust: Pick<Trust, 'managers'>
  readonly peers: Pick<Peers, 'adopt'>
  readonly streams: Pick<NodeStreams, 'open'>
}

const readClient = struct('header', {
  nodeId: anything,
  header: struct('target', { client: struct('client', { address: text(64) }) }),
})

const serveHttp = createWebSocketServer()

/** Serves a stream of the traffic process (agent/traffic/process/mesh-streams.ts). */
export async function serveHttpsClient(
  options: HttpsGateOptions,
  stream: MuxStream,
): Promise<void> {
  const { ownId, trust, peers } = options
  const host = readClient(stream.header).header.client.address
  await stream.write(new Uint8Array(1))
  const { promise, resolve } = Promise.withResolvers<readonly [Duplex, string] | undefined>()
  const connection = asDuplex(stream, new Uint8Array(0)).once('close', () => resolve(undefined))
  serveHttp(connection, (...upgraded) => resolve(upgraded))
  const [link, url] = (await promise) ?? []
  if (link === undefined) return
  const id = trust.managers().find((each) => url?.endsWith(`?to=${aliasOf(each.id)}`))?.id ?? ownId
  if (id === ownId) return peers.adopt(link, host)
  try {
    const request = { kind: httpsKinds.forward, header: { host }, signal: stream.signal }
    const onward = await options.streams.open(id, request)
    joinSockets({ socket: link }, { socket: asDuplex(onward, new Uint8Array(0)) })
  } catch (error) {
    link.destroy()
    if (!(error instanceof CodedError)) throw error
  }
}
