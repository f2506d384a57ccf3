// Moderation of wake-ups, as network cards moderate their interrupts. To wake a thread for one request costs as much as
// to relay it, and its sender pays too. So while many clients are busy and the machine is short of processors, the
// poller pauses after each turn, and then serves what has gathered. With processors to spare a pause would only delay.
//
//   watching --many sources, many events--> pausing --after a while, to measure anew--> watching
//       ^                                      |
//       +--- after a rest, longer each time ---+ events have become rarer
//
// Few clients, or slow ones, never wait; nor do those of a thread that is always busy. Clients that each wait for the
// answer to another one look like many; they are found out by becoming slower. Pure: time is given.

/** What is judged together: so many events, or what has come in so long. */
const windowEvents = 256
const windowMsMax = 25
/** Of a window in which a pause is tried: the sources heard, and the mean time between two events. */
const sourcesMin = 12
const gapUsMax = 100
/** A pause is to gather so many events, of at most a third of the sources, and is never longer than that. */
const gatherMax = 12
export const pauseUsMax = 300
/** Pauses end where events have become rarer by this factor, and after so many windows. */
const slowerMax = 1.3
const pausingWindowsMax = 48
const restWindowsMax = 128
/** Sources are told apart by so many values. */
const slots = 1_024

export class Moderation {
  readonly #isShortOfProcessors: (nowMs: number) => boolean
  /** 1 for each source that this window has heard. */
  readonly #heard = new Uint8Array(slots)
  #sources = 0
  #events = 0
  #turns = 0
  #beganMs = 0
  /** 0 while watching. */
  #pauseUs = 0
  /** Between two events before the pauses; and what has come in how long since, in how many windows. */
  #freeGapUs = 0
  readonly #paused = { events: 0, us: 0, windows: 0 }
  /** Windows until the next try, and how many after its failure. */
  #restLeft = 0
  #restNext = 0

  constructor(isShortOfProcessors: (nowMs: number) => boolean) {
    this.#isShortOfProcessors = isShortOfProcessors
  }

  /** An event of a descriptor. */
  note(source: number): void {
    this.#events++
    if (this.#heard[source % slots] === 1) return
    this.#heard[source % slots] = 1
    this.#sources++
  }

  /** How long to pause after a turn, in microseconds. */
  pauseAfterTurn(nowMs: number): number {
    this.#turns++
    const ms = nowMs - this.#beganMs
    if (this.#events < windowEvents && ms < windowMsMax) return this.#pauseUs
    // After a silence nothing that was measured holds.
    if (ms > 2 * windowMsMax || !this.#isWorthIt(nowMs, ms)) this.#pauseUs = 0
    else if (this.#pauseUs > 0) this.#judgePauses(1_000 * ms)
    else if (this.#restLeft > 0) this.#restLeft--
    else this.#tryPauses((1_000 * ms) / this.#events)
    this.#heard.fill(0)
    this.#sources = 0
    this.#events = 0
    this.#turns = 0
    this.#beganMs = nowMs
    return this.#pauseUs
  }

  /** The kernel is asked only under such a load. */
  #isWorthIt(nowMs: number, ms: number): boolean {
    const isBusy = this.#sources >= sourcesMin && (1_000 * ms) / this.#events <= gapUsMax
    return (isBusy || this.#pauseUs > 0) && this.#isShortOfProcessors(nowMs)
  }

  #tryPauses(gapUs: number): void {
    const gather = Math.min(gatherMax, this.#sources / 3)
    // A thread that is never done has its batches by itself, and no time to pause.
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
    // The fewer windows there were, the more of a difference is chance.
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
