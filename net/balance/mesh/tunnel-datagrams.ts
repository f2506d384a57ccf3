// Carries the datagrams of one client through the tunnel to a task on another node.
//
//   client's node                            task's node
//     openFlow, datagram ...      ---->      opens a socket from the client's address, as for a local client
//                                 <----      datagram ..., or refused if the task does not exist
//     reset: the client is idle    <-->      reset: the task is gone, or its port is closed
//
// There are no acknowledgements and no flow control. Datagrams are dropped when the tunnel is full,
// as UDP allows.

import { CodedError } from '../../../core/base/error.ts'
import type { DatagramEvents, DatagramPipe } from './mesh.ts'
import type { MeshTarget } from './mesh-target.ts'
import type { IngressTunnel, TunnelStreamUser } from './tunnel.ts'
import { frame } from './tunnel-frame.ts'

/** One end of a datagram flow. Its `events` are called from callbacks of the poller. */
export class TunnelDatagrams implements DatagramPipe, TunnelStreamUser {
  readonly #tunnel: IngressTunnel
  readonly #events: DatagramEvents
  /** The flow's ID, or 0 while the flow is not open. */
  #id = 0

  constructor(tunnel: IngressTunnel, events: DatagramEvents) {
    this.#tunnel = tunnel
    this.#events = events
  }

  /**
   * Opens the UDP flow. Call this on the node that received the client's datagram, and only if the
   * tunnel's `takesFlows` is true.
   */
  open(to: MeshTarget): void {
    this.#id = this.#tunnel.openFlow(to, this)
  }

  /** Accepts the flow on the task's node. Call this during the tunnel's `onOpenFlow` callback. */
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
    } else if (type === frame.reset) this.onLost()
    else if (type === frame.refused && this.#leave() !== 0) this.#events.onFailed(true)
  }

  onLost(): void {
    if (this.#leave() !== 0) this.#events.onFailed()
  }

  /** Detaches the flow from the tunnel, and returns its former ID. */
  #leave(): number {
    const id = this.#id
    this.#id = 0
    this.#tunnel.drop(id)
    return id
  }
}

/**
 * Connects an incoming flow to the pipe that `openTask` returns. Rejects the flow if `openTask`
 * throws.
 */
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
    // The task does not exist, its network is gone, or no descriptor is free.
    if (!(error instanceof CodedError)) throw error
    tunnel.send(frame.refused, id)
  }
}
