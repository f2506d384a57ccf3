// Carries the overlay's TCP connections to the managers for a worker that is connected through HTTPS. The data
// plane needs real sockets, so each side bridges a loopback connection to a stream between the two agents:
//
//   data plane --127.0.0.1--> worker ==stream==> manager --127.0.0.1--> data plane
//
// The data planes authenticate each other as on the cluster port, so a local program gains nothing from a bridge.

import { once } from 'node:events'
import type { Server, Socket } from 'node:net'
import { CodedError, reasonOf } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import type { Peers } from '../../net/cluster/peers.ts'
import type { MuxStream } from '../../net/wire/mux-stream.ts'
import { joinSockets } from '../base/join-sockets.ts'
import { dialServer, listenOnLoopback, portOf } from '../base/sockets.ts'
import { asDuplex } from '../peers/stream-duplex.ts'
import { httpsKinds } from './https-address.ts'

/** The data plane has one connection to a manager, and briefly a second one. */
const connectionsMax = 4

/** Listens for the worker's data plane. Returns the port, which is closed when the signal aborts. */
export async function openBridge(
  managerId: NodeId,
  {
    peers,
    log,
    signal,
  }: { readonly peers: Pick<Peers, 'openStream'>; readonly log: Log; readonly signal: AbortSignal },
): Promise<number> {
  const carry = async (socket: Socket): Promise<void> => {
    const stream = await peers.openStream(managerId, httpsKinds.overlay, {}, { signal })
    joinSockets({ socket }, { socket: asDuplex(stream, new Uint8Array(0)) })
  }
  const server = await listenOnLoopback(0, (socket) => {
    carry(socket).catch((error: unknown) => {
      socket.destroy()
      log('debug', 'overlay.connection-lost', { error: reasonOf(error) })
    })
  })
  server.maxConnections = connectionsMax
  server.unref()
  if (signal.aborted) server.close()
  signal.addEventListener('abort', () => server.close())
  return portOf(server)
}

/** Passes a worker's stream to the manager's data plane. */
export async function serveBridge(
  stream: MuxStream,
  adopt: (socket: Socket) => void,
): Promise<void> {
  let server: Server | undefined
  try {
    server = await listenOnLoopback(0, adopt)
    const { signal } = stream
    const address = { host: '127.0.0.1', port: portOf(server) }
    const dialing = dialServer(address, { allowHalfOpen: false, signal })
    const [socket] = await Promise.all([dialing, once(server, 'connection', { signal })])
    joinSockets(
      { socket: socket.setNoDelay(true) },
      { socket: asDuplex(stream, new Uint8Array(0)) },
    )
  } catch (error) {
    throw new CodedError('unavailable', `the overlay cannot be reached: ${reasonOf(error)}`)
  } finally {
    server?.close()
  }
}
