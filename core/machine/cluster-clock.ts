// The cluster's clock: the times that objects bear. It never goes back, whoever leads, and whatever
// happens to the clock of a host.

export class ClusterClock {
  #nowMs = 0
  /** How far it is ahead of this host's clock. */
  #aheadMs = 0

  get nowMs(): number {
    return this.#nowMs
  }

  /** What the host's clock shows now. */
  get hostMs(): number {
    return this.toHostMs(this.#nowMs)
  }

  /** Moves on with the host's clock and returns the time; a clock that was put back is not followed. */
  advance(hostMs: number): number {
    const nowMs = hostMs + this.#aheadMs
    if (nowMs < this.#nowMs) this.#aheadMs += this.#nowMs - nowMs
    this.#nowMs = Math.max(nowMs, this.#nowMs)
    return this.#nowMs
  }

  /**
   * Goes on from the newest time that any object bears. That was by the clock of another leader: one
   * that is years behind it would wait for years.
   */
  goOnFrom(newestMs: number): void {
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
