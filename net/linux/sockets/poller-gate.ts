// Lets another thread write to several descriptors of a poller, and wake the poller only once.
//
//   the poller's epoll --gate--> inner epoll --> descriptors that were added with `isGated`
//
// The main thread has a higher priority than the web thread. Without the gate, it would interrupt
// the web thread after each write, and send each request to the other node in its own packet.
// While the gate is closed, events wait in the inner epoll, so none is lost.

import { EPOLLIN, Epoll } from './epoll.ts'

/** Both descriptors stay open for as long as the poller's thread runs. */
export interface GateDescriptors {
  readonly outerFd: number
  readonly innerFd: number
}

export class PollerGate {
  readonly #outer: Epoll
  readonly #innerFd: number

  constructor({ outerFd, innerFd }: GateDescriptors) {
    this.#outer = new Epoll(outerFd)
    this.#innerFd = innerFd
  }

  /** Runs `act` while the gate is closed. `act` must not wait for the poller's thread. */
  closeDuring(act: () => void): void {
    this.#outer.change(this.#innerFd, 0)
    try {
      act()
    } finally {
      this.#outer.change(this.#innerFd, EPOLLIN)
    }
  }
}
