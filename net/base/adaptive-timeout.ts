// A timeout for an operation that some machines need much longer for than others. It is twice the
// duration of the previous attempt, whether that attempt succeeded or timed out. A slow machine at
// either end therefore succeeds after a few attempts, without having announced its speed.

import type { SteadyClock } from './clock.ts'

/** The timeout grows to at most this multiple of its usual value. */
export const slowFactorMax = 4

export class AdaptiveTimeout {
  readonly #usualMs: number
  readonly #clock: Pick<SteadyClock, 'steadyMs'>
  #lastMs = 0

  constructor(usualMs: number, clock: Pick<SteadyClock, 'steadyMs'>) {
    this.#usualMs = usualMs
    this.#clock = clock
  }

  /** Runs an attempt, which must enforce the timeout that it is given. */
  async run<T>(attempt: (timeoutMs: number) => Promise<T>): Promise<T> {
    const factor = Math.min(slowFactorMax, Math.max(1, (2 * this.#lastMs) / this.#usualMs))
    const startMs = this.#clock.steadyMs()
    try {
      return await attempt(Math.round(factor * this.#usualMs))
    } finally {
      this.#lastMs = this.#clock.steadyMs() - startMs
    }
  }
}
