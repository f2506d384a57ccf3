// Decides when a node sends a reading of its clock to the leader. A reading is sent when a session
// opens, after a step of the date, and every few minutes to account for drift.

import { defined } from '../../core/base/defined.ts'
import { minuteMs } from '../../core/base/time.ts'
import type { ClockReading } from '../../core/object/node-clock.ts'
import { isClockSynchronized } from '../../net/linux/clock-sync.ts'
import type { Clock } from '../base/clock.ts'
import { watchSteps } from '../base/date-watch.ts'

const readingMsMax = 5 * minuteMs
/**
 * The delay after which a reading of a stepped clock is repeated. An NTP client may tell the kernel
 * that the clock is synchronized only some time after it has set the date.
 */
const repeatMs = 15_000

export class ClockReporter {
  readonly #clock: Clock
  readonly #steppedMs: () => number
  #reportedStepMs = 0
  #dueAtMs = Infinity

  constructor(clock: Clock) {
    this.#clock = clock
    this.#steppedMs = watchSteps(clock)
  }

  isDue(): boolean {
    return this.#steppedMs() !== this.#reportedStepMs || this.#clock.bootMs() >= this.#dueAtMs
  }

  /** Returns a reading, which the caller must send. */
  read(): ClockReading {
    const steppedMs = this.#steppedMs()
    const waitMs = steppedMs === this.#reportedStepMs ? readingMsMax : repeatMs
    this.#dueAtMs = this.#clock.bootMs() + waitMs
    this.#reportedStepMs = steppedMs
    return { wallMs: this.#clock.nowMs(), ...defined({ isSynchronized: isClockSynchronized() }) }
  }
}
