// The interfaces through which a published port reaches tasks on other nodes. The port's node talks
// to the client, and the task's node talks to the container. The caller provides a flow-controlled
// byte stream between the two nodes:
//
//   client ==socket==> [port, node A] ==stream==> [node B] ==socket==> container
//
// The stream is a Duplex that behaves like a socket: it forwards a half-close, and reports a reset
// as an error. It is used only if the two nodes have no tunnel (tunnel.ts).

import type { Duplex } from 'node:stream'
import type { NodeId } from '../../../core/base/id.ts'
import { isTcp } from '../../linux/sockets/tcp-socket.ts'
import type { RemoteBackend, SilentNodes } from '../backend.ts'
import type { ClientAddress } from './mesh-target.ts'
import type { IngressTunnel } from './tunnel.ts'

/**
 * Carries the datagrams of one client to one task. The data passed to `send` and `onMessage` is
 * valid only during the call.
 */
export interface DatagramPipe {
  readonly send: (data: Uint8Array) => void
  readonly close: () => void
}

export interface DatagramEvents {
  readonly onMessage: (data: Uint8Array) => void
  /**
   * Reports that the pipe has failed and is now closed. It is never called after `close`.
   * `isRefused` is true if the task's node did not take the flow.
   */
  readonly onFailed: (isRefused?: boolean) => void
}

/** Opens connections to tasks on other nodes. */
export interface MeshDialer {
  readonly silentNodes?: SilentNodes
  /** Pings the node, and reports whether it has responded within a few seconds. */
  readonly responds?: (nodeId: NodeId) => Promise<boolean>
  /**
   * Returns the tunnel to the node. If there is no tunnel yet, starts to establish one and returns
   * undefined.
   */
  readonly tunnelTo?: (nodeId: NodeId) => IngressTunnel | undefined
  /**
   * Calls `onDone` when the tunnel to the node has been established or has failed, or after
   * `timeoutMs`. Returns false and never calls `onDone` if no tunnel is expected.
   */
  readonly awaitTunnel?: (nodeId: NodeId, timeoutMs: number, onDone: () => void) => boolean
  /**
   * Resolves when the task has accepted the connection. Rejects if the task or its node does not
   * respond.
   */
  readonly connect: (
    to: RemoteBackend,
    options: { readonly client: ClientAddress; readonly timeoutMs: number },
  ) => Promise<Duplex>
  readonly datagrams: (
    to: RemoteBackend,
    options: { readonly client: ClientAddress } & DatagramEvents,
  ) => DatagramPipe
}

/** Aborts both directions, so that the other side sees a failure instead of an orderly close. */
export function reset(duplex: Duplex): void {
  // Only TCP sockets can be reset. A socket without a local port belongs to a Unix socket pair,
  // which does not support resets.
  if (isTcp(duplex) && duplex.localPort !== undefined) duplex.resetAndDestroy()
  else duplex.destroy(new Error('reset'))
}
