// The loop of the web thread: it waits in one epoll, not in Node's loop, which costs a second system call for each turn
// and cannot let a thread end while a descriptor of ours is in it.
//
//   wait --> onReady of each descriptor --> what was put off by `soon` --> wait

import { steadyMs } from '../linux/clock.ts'
import { Epoll } from '../linux/sockets/epoll.ts'
import type { PolledDescriptor } from '../linux/sockets/poller.ts'
import { SocketCalls } from '../linux/sockets/socket-calls.ts'
import { hasErrno } from '../native/ffi.ts'

export interface Served extends PolledDescriptor {
  /** `onReady` has thrown: that is a bug, and ends this one alone. */
  readonly onFault?: () => void
}

type Act = () => void

export class WebLoop {
  readonly calls = new SocketCalls()
  /** Of the steady clock, as of this turn. */
  nowMs = steadyMs()
  readonly #epoll = new Epoll()
  readonly #onFault: (error: unknown) => void
  /** By descriptor. */
  readonly #served: (Served | undefined)[] = []
  /** By descriptor: the turn in which it was added. */
  readonly #addedIn: number[] = []
  #turns = 0
  #soon: Act[] = []
  #again = new Map<number, Served>()

  /** Throws unavailable. */
  constructor(onFault: (error: unknown) => void) {
    this.#onFault = onFault
  }

  /** False, and nothing has changed, where the kernel can watch no more. */
  add(fd: number, events: number, served: Served): boolean {
    try {
      this.#epoll.add(fd, events)
    } catch (error) {
      if (hasErrno(error, 'ENOMEM', 'ENOSPC')) return false
      throw error
    }
    this.#served[fd] = served
    this.#addedIn[fd] = this.#turns
    return true
  }

  /** Another is told of a descriptor that is watched; undefined: nobody, for it is about to be closed. */
  pass(fd: number, served: Served | undefined): void {
    this.#served[fd] = served
  }

  /** To be called before a descriptor is given away, or closed while another one keeps its socket open. */
  remove(fd: number): void {
    this.#served[fd] = undefined
    this.#epoll.remove(fd)
  }

  /** At the end of this turn; outside of one, in the next. */
  soon(act: Act): void {
    this.#soon.push(act)
  }

  /** Calls its `onReady` in the next turn, once and without any event; others have theirs first. */
  again(fd: number, served: Served): void {
    this.#again.set(fd, served)
  }

  /** One turn; it waits for so long at most, and not at all while something was put off. */
  turn(timeoutMs: number): void {
    const again = this.#again.size > 0 ? this.#again : undefined
    if (again !== undefined) this.#again = new Map()
    const epoll = this.#epoll
    const count = epoll.wait(again !== undefined || this.#soon.length > 0 ? 0 : timeoutMs)
    const turn = ++this.#turns
    this.nowMs = steadyMs()
    for (let index = 0; index < count; index++) {
      const fd = epoll.fdAt(index)
      // Else the events are those of a socket that had this number when the turn began.
      if (this.#addedIn[fd] !== turn) this.#serve(fd, epoll.eventsAt(index))
    }
    if (again !== undefined) {
      for (const [fd, served] of again) if (this.#served[fd] === served) this.#serve(fd, 0)
    }
    while (this.#soon.length > 0) {
      const acts = this.#soon
      this.#soon = []
      for (const act of acts) this.attempt(act)
    }
  }

  /** Does it now; if it throws, that is told and the thread goes on. */
  attempt(act: Act): void {
    try {
      act()
    } catch (error) {
      this.#onFault(error)
    }
  }

  close(): void {
    this.#epoll.close()
  }

  #serve(fd: number, events: number): void {
    const served = this.#served[fd]
    try {
      served?.onReady(fd, events)
    } catch (error) {
      this.#onFault(error)
      this.attempt(() => served?.onFault?.())
    }
  }
}
