// Reduces wake-ups under load, like the interrupt moderation of a network card. Waking a thread for
// one request costs as much CPU time as relaying the request, and the wake-up also slows the
// sender. When many clients are busy and CPU time is scarce, the poller therefore pauses after each
// iteration and then serves the accumulated events. With spare CPU time, a pause would only add
// latency.
//
//   watching --many sources, many events--> pausing --after a while, to measure again--> watching
//       ^                                      |
//       +--- after a growing back-off ---------+ the event rate has dropped
//
// The poller does not pause if the clients are few or slow, or if the thread is always busy.
// Clients that wait for each other's responses look like many independent clients, so pauses begin.
// The pauses slow such clients down, and the lower event rate then ends the pauses.

/** A measurement window ends after this many events or this much time. */
const windowEvents = 256
const windowMsMax = 25
/**
 * Pausing begins only after a measurement window in which at least `sourcesMin` descriptors had
 * events, and the mean gap between events was at most `gapUsMax`.
 */
const sourcesMin = 12
const gapUsMax = 100
/**
 * A pause aims to collect `gatherMax` events, or a third of the number of active descriptors if
 * that is less. A pause is never longer than `pauseUsMax`.
 */
const gatherMax = 12
export const pauseUsMax = 300
/** Pausing stops when the event rate drops by this factor, or after `pausingWindowsMax` windows. */
const slowerMax = 1.3
const pausingWindowsMax = 48
const restWindowsMax = 128
/** The number of buckets that are used to count the distinct descriptors that had events. */
const slots = 1_024

export class Moderation {
  readonly #isShortOfProcessors: (nowMs: number) => boolean
  /** Contains 1 for each descriptor that had an event in this measurement window. */
  readonly #seenSources = new Uint8Array(slots)
  #sources = 0
  #events = 0
  #turns = 0
  #beganMs = 0
  /** The current length of a pause, or 0 while there are no pauses. */
  #pauseUs = 0
  /**
   * `#freeGapUs` is the mean gap between events before pausing began. `#paused` holds the totals
   * since then.
   */
  #freeGapUs = 0
  readonly #paused = { events: 0, us: 0, windows: 0 }
  /**
   * `#restLeft` counts the windows until pauses are tried again. `#restNext` is the back-off after
   * the next failed try.
   */
  #restLeft = 0
  #restNext = 0

  constructor(isShortOfProcessors: (nowMs: number) => boolean) {
    this.#isShortOfProcessors = isShortOfProcessors
  }

  /** Records an event of a descriptor. */
  note(source: number): void {
    this.#events++
    if (this.#seenSources[source % slots] === 1) return
    this.#seenSources[source % slots] = 1
    this.#sources++
  }

  /** Returns how long the poller should pause after an iteration, in microseconds. */
  pauseAfterTurn(nowMs: number): number {
    this.#turns++
    const ms = nowMs - this.#beganMs
    if (this.#events < windowEvents && ms < windowMsMax) return this.#pauseUs
    // After an idle period, the earlier measurements are no longer valid.
    if (ms > 2 * windowMsMax || !this.#isWorthIt(nowMs, ms)) this.#pauseUs = 0
    else if (this.#pauseUs > 0) this.#judgePauses(1_000 * ms)
    else if (this.#restLeft > 0) this.#restLeft--
    else this.#tryPauses((1_000 * ms) / this.#events)
    this.#seenSources.fill(0)
    this.#sources = 0
    this.#events = 0
    this.#turns = 0
    this.#beganMs = nowMs
    return this.#pauseUs
  }

  /**
   * Reports whether pausing may help. The CPU load is queried only if the poller is busy or already
   * pausing.
   */
  #isWorthIt(nowMs: number, ms: number): boolean {
    const isBusy = this.#sources >= sourcesMin && (1_000 * ms) / this.#events <= gapUsMax
    return (isBusy || this.#pauseUs > 0) && this.#isShortOfProcessors(nowMs)
  }

  #tryPauses(gapUs: number): void {
    const gather = Math.min(gatherMax, this.#sources / 3)
    // A thread that is always busy already handles events in batches, and has no time to pause.
    if (this.#events / this.#turns >= gather) return
    this.#pauseUs = Math.min(pauseUsMax, Math.ceil(gather * gapUs))
    this.#freeGapUs = gapUs
    Object.assign(this.#paused, { events: 0, us: 0, windows: 0 })
  }

  #judgePauses(us: number): void {
    const paused = this.#paused
    paused.events += this.#events
    paused.us += us
    paused.windows++
    // The tolerance is wider while only a few windows have been measured, because the measurement
    // is still noisy.
    if (paused.us / paused.events > (slowerMax + 1 / paused.windows) * this.#freeGapUs) {
      this.#pauseUs = 0
      this.#restLeft = this.#restNext
      this.#restNext = Math.min(restWindowsMax, 2 * this.#restNext + 1)
    } else if (paused.windows >= pausingWindowsMax || this.#sources < sourcesMin) {
      this.#pauseUs = 0
      this.#restNext = 0
    }
  }
}
