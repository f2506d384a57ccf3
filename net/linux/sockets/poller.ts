// Poller: many descriptors served in this thread's own event loop, beside Node's sockets and without
// them.
//
//   libuv's loop --readable--> one epoll --which?--> onReady of each descriptor
//
// One turn of the loop serves a bounded number of events, so that timers and Node's own sockets get
// their turns however much is going on here. While many are busy a timer wakes us in their place, a moment
// after the last turn (moderation.ts); Node's own sockets and timers are served meanwhile.

import { hasCode } from '../../../core/base/error.ts'
import { hasErrno, type Watch, watchForGood } from '../../native/ffi.ts'
import { steadyMs } from '../clock.ts'
import { Epoll } from './epoll.ts'
import { Moderation } from './moderation.ts'
import { ProcessorLoad } from './processor-load.ts'
import { TimerFd } from './timerfd.ts'

/** Something that waits for its descriptor. Events are hints: it may have been served already. */
export interface PolledDescriptor {
  readonly onReady: (fd: number, events: number) => void
}

type Moderator = Pick<Moderation, 'note' | 'pauseAfterTurn'>

/** Looks at the epoll in one turn, and how long the turn may last to begin another one. */
const looksPerTurn = 4
const turnMsMax = 3
/** With so many events at once more will have come by the time that they are served. */
const busyCount = 8
/** The same after a pause, which is meant to gather some. */
const busyCountPaused = 32

export class Poller {
  readonly #epoll = new Epoll()
  /** By descriptor. */
  readonly #waiting: (PolledDescriptor | undefined)[] = []
  #again: (() => void)[] = []
  readonly #soon: (() => void)[] = []
  /** Descriptors are being served, one after the other. */
  #isServing = false
  /** Somebody came in this turn, and may have brought something. */
  #hasNewcomer = false
  readonly #moderation: Moderator
  readonly #watch: Watch
  /** Made for the first pause. */
  #timer: TimerFd | undefined
  #isPaused = false

  /** Lives as long as the thread. Throws unavailable. Another moderation only in tests. */
  constructor(moderation: Moderator = machinesModeration()) {
    this.#moderation = moderation
    this.#watch = watchForGood(this.#epoll.fd, this.#onWake)
  }

  /** False, and nothing has changed, where the kernel can watch no more (its memory, or a limit). */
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

  /** To be called before the descriptor is closed or given away. */
  remove(fd: number): void {
    this.#waiting[fd] = undefined
    this.#epoll.remove(fd)
  }

  /** The descriptor is about to be closed: the kernel forgets it by itself. */
  forget(fd: number): void {
    this.#waiting[fd] = undefined
  }

  /** Goes on with something in the next turn of the loop; others have theirs first. */
  again(act: () => void): void {
    if (this.#again.length === 0) setImmediate(() => this.#runAgain())
    this.#again.push(act)
  }

  /**
   * Does something when all that is ready now was served, so that what they have to say leaves
   * together; at once where nothing is being served. What it puts off in turn is done after it.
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
      // An error must not run through libuv's own frames.
      setImmediate(() => {
        throw error
      })
    }
  }

  /** Returns how long to pause after it: not at all where nothing has come, or more is waiting. */
  #turn(): number {
    const beganMs = steadyMs()
    const countMax = this.#isPaused ? busyCountPaused : busyCount
    for (let look = 0; look < looksPerTurn; look++) {
      this.#hasNewcomer = false
      const count = this.#epoll.wait(0)
      if (count === 0 && look === 0) break
      this.#isServing = true
      for (let index = 0; index < count; index++) {
        const fd = this.#epoll.fdAt(index)
        this.#moderation.note(fd)
        this.#waiting[fd]?.onReady(fd, this.#epoll.eventsAt(index))
      }
      this.#endServing()
      if (count < countMax && !this.#hasNewcomer) return this.#moderation.pauseAfterTurn(beganMs)
      if (steadyMs() - beganMs > turnMsMax) break
    }
    return 0
  }

  /** For so long the timer wakes us in place of the descriptors; 0: these do. */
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
      watchForGood(timer.fd, this.#onWake)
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
