// The clock interfaces that connections need. The clock is injected so that tests can control time.
// The real clock is in agent/base/clock.ts.

export interface Timers {
  /** Calls the callback after the delay, and returns a function that cancels the timer. */
  readonly after: (ms: number, callback: () => void) => () => void
  /**
   * Calls the callback at the end of this event loop iteration, so that all messages for a peer are
   * sent in one record. If this function is absent, messages are sent immediately.
   */
  readonly soon?: (callback: () => void) => void
}

export interface SteadyClock extends Timers {
  /** Returns monotonic time, which is not affected by changes to the system date. */
  readonly steadyMs: () => number
}
