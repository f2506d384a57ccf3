// Clock: real time and the system's randomness, which only this file uses. Everything else is given a
// Clock, so that a test can give another.

export interface Clock {
  /** Milliseconds since 1970: for what people read. */
  readonly nowMs: () => number
  /** Milliseconds that never jump: for measuring how long something takes. */
  readonly steadyMs: () => number
  /** The same, but it goes on while the machine is asleep (CLOCK_BOOTTIME), to 10 ms. */
  readonly bootMs: () => number
  /** Resolves after that time; rejects with the signal's reason when that comes first. */
  readonly sleep: (ms: number, signal?: AbortSignal) => Promise<void>
  /** Calls back after that time; returns how to cancel. Does not keep the process alive. */
  readonly after: (ms: number, callback: () => void) => () => void
  /**
   * Calls back when all that this turn of the event loop has brought was handled: what many sockets
   * have asked for is then done at once. In order, and before the loop waits for anything. What a
   * callback of `after` is the first to put off follows right upon it.
   */
  readonly soon: (callback: () => void) => void
  /** The same a turn later, which does not wait for anything either: it handles what is there. */
  readonly nextTurn: (callback: () => void) => void
  /** Bytes of the system's generator. */
  readonly randomBytes: (count: number) => Uint8Array
}

/** setTimeout fires at once for more than this; we then wake early and are asked again. */
const timerMsMax = 2 ** 31 - 1

/** What this turn has put off. */
let putOff: (() => void)[] = []
/** What this turn has put off for the next. */
let putOffAgain: (() => void)[] = []
let isInTimer = false

/** Also what is put off by what was put off: it belongs to the same turn. */
function runPutOff(): void {
  for (let at = 0; at < putOff.length; at++) putOff[at]?.()
  putOff = putOffAgain
  putOffAgain = []
  if (putOff.length > 0) setImmediate(runPutOff)
}

function putOffSoon(callback: () => void): void {
  if (putOff.push(callback) === 1 && !isInTimer) setImmediate(runPutOff)
}

/** An agent at rest is woken by a timer, to send a heartbeat: it need not go round the loop for that. */
function runTimer(callback: () => void): void {
  if (putOff.length > 0) return callback()
  isInTimer = true
  try {
    callback()
  } finally {
    isInTimer = false
    if (putOff.length > 0) runPutOff()
  }
}

/** How far the two other clocks were ahead of the steady one when the uptime was read last. */
const aheadMs = { date: Number.NaN, boot: -Infinity }
/** The date has whole milliseconds, and is read a moment later. */
const sameDateMs = 5

/** The uptime is a file. Sleep moves the date as well, so it is read only when that has jumped. */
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
    // Else Node keeps its list of the timers of that length, and wakes up for the empty list.
    return () => clearTimeout(timer.ref())
  },
  soon: putOffSoon,
  nextTurn: (callback) => {
    putOffAgain.push(callback)
    if (putOff.length === 0) putOffSoon(() => {})
  },
  randomBytes: (count) => {
    // Loaded on first use: it takes longer than all else that a short command does.
    const { randomFillSync } = process.getBuiltinModule('node:crypto')
    return randomFillSync(new Uint8Array(count))
  },
}
