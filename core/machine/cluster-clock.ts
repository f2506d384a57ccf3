// The cluster clock provides the timestamps in objects. It never goes backwards, even if the leader
// changes or a host's clock is set.

export class ClusterClock {
  #nowMs = 0
  /** The offset of the cluster clock from this host's clock. */
  #aheadMs = 0

  get nowMs(): number {
    return this.#nowMs
  }

  /** The current time on this host's clock. */
  get hostMs(): number {
    return this.toHostMs(this.#nowMs)
  }

  /**
   * Advances the cluster clock to follow this machine's clock, and returns the cluster time. If the
   * machine's clock was set back, the cluster time does not change.
   */
  advance(hostMs: number): number {
    const nowMs = hostMs + this.#aheadMs
    if (nowMs < this.#nowMs) this.#aheadMs += this.#nowMs - nowMs
    this.#nowMs = Math.max(nowMs, this.#nowMs)
    return this.#nowMs
  }

  /**
   * Moves the cluster clock forward to the newest timestamp in any object. An earlier leader may
   * have written that timestamp. Without this step, a leader whose clock is years behind would wait
   * years for the stored deadlines.
   */
  advanceTo(newestMs: number): void {
    if (newestMs <= this.#nowMs) return
    this.#aheadMs += newestMs - this.#nowMs
    this.#nowMs = newestMs
  }

  toHostMs(atMs: number): number {
    return atMs - this.#aheadMs
  }

  fromHostMs(hostMs: number): number {
    return hostMs + this.#aheadMs
  }
}
