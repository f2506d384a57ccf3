// A stream of a tunnel that asks for a task of this node: the task is dialed, the other node gets the outcome,
// and a relay joins the two.

import type { Duplex } from 'node:stream'
import { assert } from '../../core/base/assert.ts'
import { CodedError } from '../../core/base/error.ts'
import { takeDescriptor } from '../linux/sockets/socket.ts'
import { isTcp } from '../linux/sockets/tcp-socket.ts'
import { type BackendPool, noteFailure, noteSuccess, type TaskBackend } from './backend.ts'
import type { RelayTools } from './fast-relay.ts'
import { type LocalDelivery, noteHidden } from './local-delivery.ts'
import type { ClientAddress } from './mesh/mesh-target.ts'
import type { IngressTunnel } from './mesh/tunnel.ts'
import { frame } from './mesh/tunnel-frame.ts'
import { TunnelRelay } from './mesh/tunnel-relay.ts'
import { dialTask } from './task-dial.ts'

/** The stream, and whose client it carries. */
export interface CarriedStream {
  readonly tools: RelayTools
  readonly tunnel: IngressTunnel
  readonly id: number
  readonly from: ClientAddress
  readonly onConnected: () => void
}

interface CarryingPort {
  readonly pool: BackendPool
  readonly delivery: LocalDelivery
  /** Connects by a socket of Node's, where system calls alone do not get there. */
  readonly dial: () => Promise<Duplex | undefined>
}

export function carryStream(stream: CarriedStream, backend: TaskBackend, port: CarryingPort): void {
  const { tunnel, id, from, tools } = stream
  const { place } = backend
  assert('address' in place, 'only a task of this node is carried to')
  let isWanted = true
  const unwanted = (): void => {
    isWanted = false
  }
  // All that can come before our answer is that the client is gone.
  tunnel.use(id, { onFrame: unwanted, onLost: unwanted })
  const refuse = (): void => {
    backend.connecting -= 1
    noteFailure(backend, port.delivery.clock.nowMs())
    port.pool.sweep()
    if (isWanted) tunnel.send(frame.refused, id)
    tunnel.drop(id)
  }
  const join = (fd: number): void => {
    backend.connecting -= 1
    if (isWanted) return joinStream({ ...stream, fd }, backend, port)
    tools.calls.reset(fd)
    tunnel.drop(id)
    port.pool.sweep()
  }
  backend.connecting += 1
  const { delivery } = port
  dialTask({ tools, delivery }, { place, client: from.address }, (dialed) => {
    if (dialed.type === 'refused') return refuse()
    if (dialed.type === 'connected') {
      noteHidden(backend, dialed.hidden)
      return join(dialed.fd)
    }
    // Node's sockets live by promises, which a turn of the fast path does not run.
    setImmediate(() => {
      const descriptor = port.dial().then((socket) => {
        if (socket !== undefined && isTcp(socket)) return takeDescriptor(socket)
        throw new CodedError('unavailable', `task ${place.taskId} does not answer`)
      })
      descriptor.then(join, refuse)
    })
  })
}

function joinStream(
  stream: CarriedStream & { readonly fd: number },
  backend: TaskBackend,
  { pool, delivery }: CarryingPort,
): void {
  const { tools, tunnel, id, fd, from } = stream
  noteSuccess(backend)
  stream.onConnected()
  const relay = new TunnelRelay({
    tools,
    tunnel,
    id,
    fd,
    isClient: false,
    backend,
    clientAddress: from.address,
    nowMs: delivery.clock.nowMs,
    onClosed: (closed) => {
      backend.flows.delete(closed)
      pool.sweep()
    },
  })
  backend.flows.add(relay)
  tunnel.send(frame.opened, id)
  relay.start()
}
