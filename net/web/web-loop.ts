// The event loop of the web proxy. It has its own epoll instance, which Node's loop watches, so that an
// exception closes only one connection and deferred actions need no further system call.
//
//   wait --> onReady of each ready descriptor --> actions deferred by `soon` --> wait

import { steadyMs } from '../linux/clock.ts'
import { Epoll } from '../linux/sockets/epoll.ts'
import type { PolledDescriptor } from '../linux/sockets/poller.ts'
import { SocketCalls } from '../linux/sockets/socket-calls.ts'
import { hasErrno } from '../native/ffi.ts'

export interface LoopHandler extends PolledDescriptor {
  /** Called if `onReady` throws, which is a bug. The handler should close only this descriptor. */
  readonly onFault?: () => void
}

type Act = () => void

export class WebLoop {
  readonly calls = new SocketCalls()
  /** The monotonic time at the start of this loop iteration. */
  nowMs = steadyMs()
  readonly #epoll = new Epoll()
  readonly #onFault: (error: unknown) => void
  /** The handlers, indexed by descriptor. */
  readonly #served: (LoopHandler | undefined)[] = []
  /** The loop iteration in which each descriptor was added, indexed by descriptor. */
  readonly #addedIn: number[] = []
  readonly #onWork: (() => void) | undefined
  #turns = 0
  #soon: Act[] = []
  #again = new Map<number, LoopHandler>()

  /** `onWork` is called whenever work is deferred, which needs a turn. Throws `unavailable`. */
  constructor(onFault: (error: unknown) => void, onWork?: () => void) {
    this.#onFault = onFault
    this.#onWork = onWork
  }

  /** The descriptor that is readable while the loop has events. */
  get fd(): number {
    return this.#epoll.fd
  }

  /** True if deferred work is waiting for the next turn. */
  get hasWork(): boolean {
    return this.#again.size > 0 || this.#soon.length > 0
  }

  /**
   * Starts watching a descriptor. Returns false and changes nothing if the kernel cannot watch more
   * descriptors.
   */
  add(fd: number, events: number, served: LoopHandler): boolean {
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

  /** Replaces the events for which a descriptor is watched. */
  change(fd: number, events: number): void {
    this.#epoll.change(fd, events)
  }

  /**
   * Replaces the handler of a watched descriptor. If the descriptor is about to be closed, pass
   * undefined as the handler.
   */
  pass(fd: number, served: LoopHandler | undefined): void {
    this.#served[fd] = served
  }

  /**
   * Stops watching a descriptor. Call this before giving the descriptor to another owner. Also call
   * it before closing a descriptor that has a duplicate, because epoll keeps watching the socket
   * while the duplicate is open.
   */
  remove(fd: number): void {
    this.#served[fd] = undefined
    this.#epoll.remove(fd)
  }

  /**
   * Runs `act` at the end of the current loop iteration. If no iteration is in progress, `act` runs
   * at the end of the next iteration.
   */
  soon(act: Act): void {
    this.#soon.push(act)
    this.#onWork?.()
  }

  /**
   * Schedules one call of the handler's `onReady`, without event flags. The call happens in the
   * next loop iteration, after the ready descriptors have been served.
   */
  again(fd: number, served: LoopHandler): void {
    this.#again.set(fd, served)
    this.#onWork?.()
  }

  /**
   * Runs one loop iteration. It waits up to `timeoutMs` for events, but does not wait if deferred
   * work is pending.
   */
  turn(timeoutMs: number): void {
    const again = this.#again.size > 0 ? this.#again : undefined
    if (again !== undefined) this.#again = new Map()
    const epoll = this.#epoll
    const count = epoll.wait(again !== undefined || this.#soon.length > 0 ? 0 : timeoutMs)
    const turn = ++this.#turns
    this.nowMs = steadyMs()
    for (let index = 0; index < count; index++) {
      const fd = epoll.fdAt(index)
      // If the descriptor was added during this iteration, the events belong to an earlier socket
      // with the same number.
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

  /** Runs `act` now. An exception is reported, and the loop continues. */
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
