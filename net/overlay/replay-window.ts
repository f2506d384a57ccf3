// A sliding window that detects replayed packets (RFC 6479). It stores the highest counter and a
// ring with one bit for each of the previous 2,048 counters. Older counters are treated as replays.

/** How far a counter may lag behind the highest counter and still be accepted. */
export const replayWindowSize = 2_048

// The bitmap is a ring buffer of 32-bit words. It has one extra word, so that clearing a word for
// reuse never erases counters that are still inside the replay window.
const words = replayWindowSize / 32 + 1

/** Tracks the packet counters that one session has received, in order to detect replays. */
export class ReplayWindow {
  #highest = -1
  readonly #seen = new Uint32Array(words)

  /** Reports whether the counter has not been seen and is not too old. */
  isFresh(counter: number): boolean {
    if (counter > this.#highest) return true
    if (counter + replayWindowSize <= this.#highest) return false
    const word = this.#seen[Math.floor(counter / 32) % words] ?? 0
    return (word & (1 << (counter % 32))) === 0
  }

  /**
   * Marks a counter as seen. The caller must have checked `isFresh` and authenticated the message.
   */
  accept(counter: number): void {
    if (counter > this.#highest) {
      const last = Math.floor(counter / 32)
      const first = Math.max(Math.floor(this.#highest / 32) + 1, last - words + 1)
      for (let word = first; word <= last; word++) this.#seen[word % words] = 0
      this.#highest = counter
    }
    const at = Math.floor(counter / 32) % words
    this.#seen[at] = (this.#seen[at] ?? 0) | (1 << (counter % 32))
  }

  /** The highest accepted counter, or -1 if there is none. */
  get highest(): number {
    return this.#highest
  }
}
