// Reduces wake-ups under load, like the interrupt moderation of a network card. Waking a thread for
// one request costs as much CPU time as relaying the request, and the wake-up also slows the
// sender. When many clients are busy and CPU time is scarce, the poller therefore pauses after each
// iteration and then serves the accumulated events. If CPU time is not scarce, a pause would only
// add latency.
//
//   watching --many sources, many events--> pausing --after a while, to measure again--> watching
//       ^                                      |
//       +--- after a growing back-off ---------+ the event rate has dropped
//
// The poller does not pause if the clients are few or slow, or if the thread is always busy.
// Clients that wait for each other's responses cannot be told apart from independent clients, so
// the poller starts to pause for them too. The pauses slow such clients down. The poller detects
// the lower event rate and stops pausing.

/**
 * The poller's load is measured over short periods, called windows. A window ends after this many
 * events or after `windowMsMax`.
 */
const windowEvents = 256
const windowMsMax = 25
/**
 * The poller starts to pause between polls only if the last measurement period met two conditions.
 * At least `sourcesMin` descriptors had events, and the mean time between events was at most
 * `gapUsMax`.
 */
const sourcesMin = 12
const gapUsMax = 100
/**
 * The poller pauses just long enough for a target number of events to accumulate. The target is
 * `gatherMax` or a third of the number of active descriptors, whichever is smaller. A pause is
 * never longer than `pauseUsMax`.
 */
const gatherMax = 12
export const pauseUsMax = 300
/**
 * The poller stops pausing between polls when the event rate drops by this factor, or after
 * `pausingWindowsMax` measurement periods.
 */
const slowerMax = 1.3
const pausingWindowsMax = 48
const restWindowsMax = 128
/** The size of the hash table that is used to count how many different descriptors had events. */
const slots = 1_024

export class Moderation {
  readonly #isShortOfProcessors: (nowMs: number) => boolean
  /**
   * An entry is 1 if any descriptor that hashes to that entry had an event in the current
   * measurement period.
   */
  readonly #seenSources = new Uint8Array(slots)
  #sources = 0
  #events = 0
  #turns = 0
  #beganMs = 0
  /** The current length of the pause between polls, or 0 while the poller does not pause. */
  #pauseUs = 0
  /**
   * `#freeGapUs` is the mean time between events, as measured before the poller began to pause
   * between polls. `#paused` holds the totals that were measured after the pauses began.
   */
  #freeGapUs = 0
  readonly #paused = { events: 0, us: 0, windows: 0 }
  /**
   * `#restLeft` is the number of measurement periods until the poller tries pausing again.
   * `#restNext` is the number of periods to wait if that attempt fails too.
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
   * Reports whether pausing between polls might save CPU time. The machine's CPU load is read only
   * if the poller is busy or already pausing.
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
    // A larger drop in the event rate is tolerated during the first few measurement periods,
    // because the average is still noisy.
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
