// Exponential backoff with jitter, for every loop that repeats a request to another node. Growing pauses
// let an overloaded manager catch up, and the jitter separates nodes that have failed together.

export interface BackoffLimits {
  readonly firstMs: number
  readonly maxMs: number
}

export interface RandomSource {
  readonly randomBytes: (count: number) => Uint8Array
}

/** A connection or a session must last this long before it resets a backoff. */
export const stableMsMin = 5_000

export class Backoff {
  readonly #limits: BackoffLimits
  readonly #random: RandomSource
  #failures = 0

  constructor(limits: BackoffLimits, random: RandomSource) {
    this.#limits = limits
    this.#random = random
  }

  /** The number of failures since the last reset. */
  get failures(): number {
    return this.#failures
  }

  /** Counts a failure, and returns the next pause. The jitter shortens a pause by up to half. */
  nextMs(): number {
    const { firstMs, maxMs } = this.#limits
    const jitter = 0.5 + (this.#random.randomBytes(1)[0] ?? 0) / 510
    return Math.ceil(Math.min(maxMs, firstMs * 2 ** this.#failures++) * jitter)
  }

  reset(): void {
    this.#failures = 0
  }
}
