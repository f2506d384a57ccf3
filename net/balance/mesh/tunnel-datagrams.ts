// The datagrams of one client whose task runs on another node, as a flow of the tunnel between the two.
//
//   client's node                            task's node
//     openFlow, datagram ...      ---->        a socket from the client's address, as for a client of its own
//                                 <----      datagram ...; refused where there is no such task
//     reset: the client is silent  <-->      reset: the task is gone, or nobody listens there
//
// Nothing is waited for and there is no credit: what the tunnel has no room for is lost, as datagrams may be.

import { CodedError } from '../../../core/base/error.ts'
import type { DatagramEvents, DatagramPipe } from './mesh.ts'
import type { MeshTarget } from './mesh-target.ts'
import type { IngressTunnel, TunnelStreamUser } from './tunnel.ts'
import { frame } from './tunnel-frame.ts'

/** One end. It tells its `events` in turns of the poller. */
export class TunnelDatagrams implements DatagramPipe, TunnelStreamUser {
  readonly #tunnel: IngressTunnel
  readonly #events: DatagramEvents
  /** 0 while it is not open. */
  #id = 0

  constructor(tunnel: IngressTunnel, events: DatagramEvents) {
    this.#tunnel = tunnel
    this.#events = events
  }

  /** At the client's node, on a tunnel that `takesFlows`. */
  open(to: MeshTarget): void {
    this.#id = this.#tunnel.openFlow(to, this)
  }

  /** At the task's node, in the call that tells of the flow. */
  accept(id: number): void {
    this.#id = id
    this.#tunnel.useFlow(id, this)
  }

  send(data: Uint8Array): void {
    if (this.#id !== 0) this.#tunnel.sendDatagram(this.#id, data)
  }

  close(): void {
    const id = this.#leave()
    if (id !== 0) this.#tunnel.send(frame.reset, id)
  }

  onFrame(type: number, at: number, length: number): void {
    if (type === frame.datagram) {
      this.#events.onMessage(this.#tunnel.input.bytes.subarray(at, at + length))
    } else if (type === frame.reset || type === frame.refused) this.onLost()
  }

  onLost(): void {
    if (this.#leave() !== 0) this.#events.onFailed()
  }

  /** Returns the id that it had. */
  #leave(): number {
    const id = this.#id
    this.#id = 0
    this.#tunnel.drop(id)
    return id
  }
}

/** At the task's node: joins the flow with what `openTask` returns, or refuses it if that throws. */
export function acceptFlow(
  tunnel: IngressTunnel,
  id: number,
  openTask: (events: DatagramEvents) => DatagramPipe,
): void {
  try {
    const toTask = openTask({
      onMessage: (data) => toClient.send(data),
      onFailed: () => toClient.close(),
    })
    const toClient = new TunnelDatagrams(tunnel, {
      onMessage: (data) => toTask.send(data),
      onFailed: () => toTask.close(),
    })
    toClient.accept(id)
  } catch (error) {
    // No such task, its network is gone, or there are no descriptors.
    if (!(error instanceof CodedError)) throw error
    tunnel.send(frame.refused, id)
  }
}
