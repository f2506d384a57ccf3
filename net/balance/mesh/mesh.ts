// Mesh: how a published port reaches tasks on other nodes. The port's node speaks to the client, the
// task's node to the container, and what lies between is a stream of bytes with credit, which the
// host provides:
//
//   client ==socket==> [port, node A] ==stream==> [node B] ==socket==> container
//
// The stream is a Duplex as sockets are: a half-close goes through as one, a reset as an error. Where
// two nodes have a tunnel for that (tunnel.ts), clients go by it, and the stream is for the rest.

import type { Duplex } from 'node:stream'
import type { NodeId } from '../../../core/base/id.ts'
import { isTcp } from '../../linux/sockets/tcp-socket.ts'
import type { RemoteBackend } from '../backend.ts'
import type { ClientAddress } from './mesh-target.ts'
import type { IngressTunnel } from './tunnel.ts'

/** Datagrams to one task, for one client. Here and in the events, who keeps bytes beyond the call copies them. */
export interface DatagramPipe {
  readonly send: (data: Uint8Array) => void
  readonly close: () => void
}

export interface DatagramEvents {
  readonly onMessage: (data: Uint8Array) => void
  /** It failed and is closed. Not called after `close`. */
  readonly onFailed: () => void
}

/** The ways to other nodes. */
export interface MeshDialer {
  /** The tunnel to the node, if one stands; if none does, it is asked for. */
  readonly tunnelTo?: (nodeId: NodeId) => IngressTunnel | undefined
  /** Resolves when the task itself has answered. Rejects if it, or its node, did not. */
  readonly connect: (
    to: RemoteBackend,
    options: { readonly client: ClientAddress; readonly timeoutMs: number },
  ) => Promise<Duplex>
  readonly datagrams: (
    to: RemoteBackend,
    options: { readonly client: ClientAddress } & DatagramEvents,
  ) => DatagramPipe
}

/** Ends both directions at once, so that the other side hears of a break, not of an end. */
export function reset(duplex: Duplex): void {
  // One of a pair has no address, and no reset.
  if (isTcp(duplex) && duplex.localPort !== undefined) duplex.resetAndDestroy()
  else duplex.destroy(new Error('reset'))
}
