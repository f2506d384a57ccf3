// The poller serves many descriptors from this thread's event loop, without using Node's sockets.
//
//   libuv's loop --readable--> one epoll --which?--> onReady of each descriptor
//
// Each event loop iteration handles a limited number of events, so that timers and Node's own
// sockets are never starved. Under load, the poller pauses briefly after each iteration, and is
// woken by a timer instead of by the descriptors (moderation.ts). Node's sockets and timers are
// served during these pauses.

import { hasCode } from '../../../core/base/error.ts'
import { hasErrno, type Watch, watchPermanently } from '../../native/ffi.ts'
import { steadyMs } from '../clock.ts'
import { Epoll } from './epoll.ts'
import { Moderation } from './moderation.ts'
import { ProcessorLoad } from './processor-load.ts'
import { TimerFd } from './timerfd.ts'

/**
 * The handler of a descriptor. An event does not guarantee that the descriptor is still ready,
 * because other code may have read or written it in the meantime.
 */
export interface PolledDescriptor {
  readonly onReady: (fd: number, events: number) => void
}

type Moderator = Pick<Moderation, 'note' | 'pauseAfterTurn'>

/**
 * One event loop iteration polls epoll at most `looksPerTurn` times, and stops polling once
 * `turnMsMax` has passed.
 */
const looksPerTurn = 4
const turnMsMax = 3
/**
 * If a poll returns this many events, epoll is polled again, because more events have probably
 * arrived in the meantime.
 */
const busyCount = 8
/**
 * In the first poll after a pause, this threshold is used instead of `busyCount`. It is higher
 * because events are expected to accumulate during a pause.
 */
const busyCountPaused = 32

export class Poller {
  readonly #epoll = new Epoll()
  /** The handlers, indexed by descriptor. */
  readonly #waiting: (PolledDescriptor | undefined)[] = []
  #again: (() => void)[] = []
  readonly #soon: (() => void)[] = []
  /** True while the handlers are being called. */
  #isServing = false
  /** A descriptor was added during this iteration and may already be readable. */
  #hasNewcomer = false
  readonly #moderation: Moderator
  readonly #watch: Watch
  /** The timer that ends a pause between polls. It is created when the poller first pauses. */
  #timer: TimerFd | undefined
  #isPaused = false

  /**
   * Creates a poller, which lives as long as its thread. Throws `unavailable`. Only tests pass
   * their own `moderation`.
   */
  constructor(moderation: Moderator = machinesModeration()) {
    this.#moderation = moderation
    this.#watch = watchPermanently(this.#epoll.fd, this.#onWake)
  }

  /**
   * Starts watching a descriptor. Returns false and changes nothing if the kernel is out of memory
   * or has reached its limit on watched descriptors.
   */
  add(fd: number, events: number, waiting: PolledDescriptor): boolean {
    try {
      this.#epoll.add(fd, events)
    } catch (error) {
      if (hasErrno(error, 'ENOMEM', 'ENOSPC')) return false
      throw error
    }
    this.#waiting[fd] = waiting
    this.#hasNewcomer = true
    return true
  }

  /** Replaces the events for which a descriptor is watched. */
  change(fd: number, events: number): void {
    this.#epoll.change(fd, events)
  }

  /** Stops watching a descriptor. Call this before the descriptor is closed or handed over. */
  remove(fd: number): void {
    this.#waiting[fd] = undefined
    this.#epoll.remove(fd)
  }

  /**
   * Drops the handler of a descriptor that is about to be closed. The kernel removes a closed
   * descriptor from epoll automatically.
   */
  forget(fd: number): void {
    this.#waiting[fd] = undefined
  }

  /** Runs `act` in the next event loop iteration, so that other work can run first. */
  again(act: () => void): void {
    if (this.#again.length === 0) setImmediate(() => this.#runAgain())
    this.#again.push(act)
  }

  /**
   * Runs `act` after all ready descriptors have been served, so that their output can be sent
   * together. If no descriptors are being served, `act` runs immediately. If `act` calls `soon`
   * itself, the new action runs after `act`.
   */
  soon(act: () => void): void {
    if (this.#isServing) this.#soon.push(act)
    else act()
  }

  #runAgain(): void {
    const acts = this.#again
    this.#again = []
    this.#isServing = true
    for (const act of acts) act()
    this.#endServing()
  }

  #endServing(): void {
    for (let act = this.#soon.shift(); act !== undefined; act = this.#soon.shift()) act()
    this.#isServing = false
  }

  readonly #onWake = (): void => {
    try {
      this.#pause(this.#turn())
    } catch (error) {
      // The error is rethrown later, because an exception must not unwind through libuv's stack
      // frames.
      setImmediate(() => {
        throw error
      })
    }
  }

  /**
   * Serves the ready descriptors, and returns how long the poller should pause before it polls
   * again. Returns 0 if there were no events, or if more events are waiting.
   */
  #turn(): number {
    const beganMs = steadyMs()
    const countMax = this.#isPaused ? busyCountPaused : busyCount
    for (let look = 0; look < looksPerTurn; look++) {
      this.#hasNewcomer = false
      this.#isServing = true
      const count = this.#serve()
      this.#endServing()
      if (count === 0 && look === 0) break
      if (count < countMax && !this.#hasNewcomer) return this.#moderation.pauseAfterTurn(beganMs)
      if (steadyMs() - beganMs > turnMsMax) break
    }
    return 0
  }

  /** Calls the handlers of the ready descriptors, and returns their number. */
  #serve(): number {
    const epoll = this.#epoll
    const count = epoll.wait(0)
    for (let index = 0; index < count; index++) {
      const fd = epoll.fdAt(index)
      this.#moderation.note(fd)
      this.#waiting[fd]?.onReady(fd, epoll.eventsAt(index))
    }
    return count
  }

  /**
   * Stops polling for `us` microseconds, during which only the timer can wake the poller. If `us`
   * is 0, the poller returns to waking up whenever a descriptor is ready.
   */
  #pause(us: number): void {
    if (us === 0 && !this.#isPaused) return
    this.#timer ??= this.#openTimer()
    if (this.#timer === undefined) return
    this.#timer.set(us)
    if (us === 0) this.#watch.start()
    else if (!this.#isPaused) this.#watch.stop()
    this.#isPaused = us > 0
  }

  #openTimer(): TimerFd | undefined {
    try {
      const timer = new TimerFd()
      watchPermanently(timer.fd, this.#onWake)
      return timer
    } catch (error) {
      if (hasCode(error, 'unavailable')) return undefined
      throw error
    }
  }
}

function machinesModeration(): Moderation {
  const load = new ProcessorLoad()
  return new Moderation((nowMs) => load.isShort(nowMs))
}
