// Provides real time, timers and randomness. Other code receives a Clock instead of using these
// directly, so that tests can substitute a fake.

export interface Clock {
  /** Returns the wall-clock time in milliseconds since 1970, for timestamps that users see. */
  readonly nowMs: () => number
  /** Returns a monotonic time in milliseconds, for measuring durations. */
  readonly steadyMs: () => number
  /**
   * Works like `steadyMs`, but also advances while the machine is suspended (CLOCK_BOOTTIME). It is
   * accurate to 10 ms.
   */
  readonly bootMs: () => number
  /** Resolves after `ms`, or rejects with the signal's reason if the signal aborts first. */
  readonly sleep: (ms: number, signal?: AbortSignal) => Promise<void>
  /**
   * Calls the callback after `ms`, and returns a function that cancels the timer. The timer does
   * not keep the process alive.
   */
  readonly after: (ms: number, callback: () => void) => () => void
  /**
   * Defers a callback until all events of this event loop iteration have been handled, so that work
   * from many sockets can be batched. Deferred callbacks run in order, before the event loop waits
   * for new events. There is one exception. If an `after` timer has deferred the first callback,
   * all deferred callbacks run as soon as the timer's own callback returns.
   */
  readonly soon: (callback: () => void) => void
  /**
   * Works like `soon`, but runs the callback one event loop iteration later. That extra iteration
   * handles the events that are already pending, and does not wait for new ones.
   */
  readonly nextTurn: (callback: () => void) => void
  /** Returns bytes from the system's random number generator. */
  readonly randomBytes: (count: number) => Uint8Array
}

/**
 * The maximum delay of a timer. setTimeout fires immediately for a longer delay, so delays are
 * capped at this value. A caller with a longer delay wakes early and sets a new timer.
 */
const timerMsMax = 2 ** 31 - 1

/** The callbacks deferred to the end of this event loop iteration. */
let deferred: (() => void)[] = []
/** The callbacks deferred to the next iteration. */
let deferredToNextTurn: (() => void)[] = []
let isInTimer = false

/**
 * Runs the deferred callbacks. Callbacks that are added with `soon` during this call are run too.
 */
function runDeferred(): void {
  for (let at = 0; at < deferred.length; at++) deferred[at]?.()
  deferred = deferredToNextTurn
  deferredToNextTurn = []
  if (deferred.length > 0) setImmediate(runDeferred)
}

function deferSoon(callback: () => void): void {
  if (deferred.push(callback) === 1 && !isInTimer) setImmediate(runDeferred)
}

/**
 * Runs a timer callback, and then immediately runs the callbacks that it deferred. Otherwise an
 * idle agent would need an extra event loop iteration for every heartbeat.
 */
function runTimer(callback: () => void): void {
  if (deferred.length > 0) return callback()
  isInTimer = true
  try {
    callback()
  } finally {
    isInTimer = false
    if (deferred.length > 0) runDeferred()
  }
}

/**
 * The offsets of the wall clock and of the boot clock (CLOCK_BOOTTIME) from the monotonic clock.
 * They were measured when the system uptime was last read.
 */
const aheadMs = { date: Number.NaN, boot: -Infinity }
/**
 * The maximum shift of the wall clock, relative to the monotonic clock, that does not count as a
 * jump. Small shifts are normal, because Date.now() is rounded and is read slightly after the
 * monotonic clock.
 */
const sameDateMs = 5

/**
 * Returns the time since boot, including time spent in suspend. Reading the system uptime requires
 * a file read, so the value is normally derived from the monotonic clock. The two diverge only
 * during a suspend, and a suspend also makes the wall clock jump. The uptime is therefore read
 * again only after such a jump.
 */
function bootMs(): number {
  const steadyMs = performance.now()
  const dateAheadMs = Date.now() - steadyMs
  if (!(Math.abs(dateAheadMs - aheadMs.date) < sameDateMs)) {
    const upMs = process.getBuiltinModule('node:os').uptime() * 1000
    aheadMs.date = dateAheadMs
    aheadMs.boot = Math.max(aheadMs.boot, upMs - performance.now())
  }
  return steadyMs + aheadMs.boot
}

export const systemClock: Clock = {
  nowMs: () => Date.now(),
  steadyMs: () => performance.now(),
  bootMs,
  sleep: (ms, signal) =>
    new Promise((resolve, reject) => {
      const aborted = (): void => {
        clearTimeout(timer)
        reject(signal?.reason)
      }
      const timer = setTimeout(
        () => {
          signal?.removeEventListener('abort', aborted)
          resolve()
        },
        Math.min(ms, timerMsMax),
      )
      if (signal?.aborted === true) aborted()
      else signal?.addEventListener('abort', aborted, { once: true })
    }),
  after: (ms, callback) => {
    const timer = setTimeout(runTimer, Math.min(Math.max(0, ms), timerMsMax), callback)
    timer.unref()
    // Call ref() before clearing the timer. Node keeps one list of timers for each duration, and
    // does not delete an empty list when an unreferenced timer is cleared. That leftover list would
    // wake the process needlessly.
    return () => clearTimeout(timer.ref())
  },
  soon: deferSoon,
  nextTurn: (callback) => {
    deferredToNextTurn.push(callback)
    if (deferred.length === 0) deferSoon(() => {})
  },
  randomBytes: (count) => {
    // Load node:crypto on first use, because loading it takes longer than the rest of a short
    // command.
    const { randomFillSync } = process.getBuiltinModule('node:crypto')
    return randomFillSync(new Uint8Array(count))
  },
}
