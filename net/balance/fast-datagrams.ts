// Fast datagrams: a UDP socket in a turn of the poller, by system calls alone, as the fast path is
// for connections. Where the system does not allow it, Node's sockets do the same (datagrams.ts).
//
// What it calls runs in no turn of Node's own: promises and Node's sockets are for setImmediate.

import { CodedError } from '../../core/base/error.ts'
import { EAGAIN } from '../linux/constants.ts'
import { EPOLLIN } from '../linux/sockets/epoll.ts'
import type { PolledDescriptor } from '../linux/sockets/poller.ts'
import type { RelayTools } from './fast-relay.ts'

/** Receive batches taken from one socket before the others have their turn. */
const batchesPerTurn = 8

export interface FastDatagramPlan {
  readonly tools: RelayTools
  /** It is the socket's from now on. */
  readonly fd: number
  /** It is that message of `tools.datagrams`, which says who sent it. Both stand until this returns. */
  readonly onMessage: (data: Uint8Array, index: number) => void
  /** Nobody listens there, or it cannot be reached; called once. close() it then. */
  readonly onFailed: () => void
}

/** Throws unavailable; the descriptor is closed then. */
export class FastDatagrams implements PolledDescriptor {
  readonly #plan: FastDatagramPlan
  #isOpen = true

  constructor(plan: FastDatagramPlan) {
    this.#plan = plan
    const { calls, poller } = plan.tools
    if (poller.add(plan.fd, EPOLLIN, this)) return
    calls.close(plan.fd)
    throw new CodedError('unavailable', 'the kernel can watch no more sockets')
  }

  /** To where it is connected. What the kernel has no room for is lost, as datagrams may be. */
  send(data: Uint8Array): void {
    if (this.#isOpen) this.#check(this.#plan.tools.calls.send(this.#plan.fd, data))
  }

  /** To a socket address. Who cannot be reached is no fault of the socket. */
  sendTo(data: Uint8Array, name: Uint8Array): void {
    if (this.#isOpen) this.#plan.tools.calls.sendTo(this.#plan.fd, data, name)
  }

  close(): void {
    if (!this.#isOpen) return
    this.#isOpen = false
    this.#plan.tools.poller.forget(this.#plan.fd)
    this.#plan.tools.calls.close(this.#plan.fd)
  }

  onReady(): void {
    const { fd, tools, onMessage } = this.#plan
    const { datagrams } = tools
    for (let batch = 0; batch < batchesPerTurn && this.#isOpen; batch++) {
      const count = datagrams.receive(fd)
      if (count < 0) return this.#check(count)
      for (let index = 0; index < count && this.#isOpen; index++) {
        onMessage(datagrams.bytesOf(index), index)
      }
      if (datagrams.isDrained) return
    }
  }

  #check(result: number): void {
    if (result < 0 && result !== -EAGAIN) this.#plan.onFailed()
  }
}
