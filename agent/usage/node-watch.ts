// Node watch: the newest of what one node says again and again, or why there is nothing. A node that is silent for too
// long is given up; `resume` tries again, and the reason stays until it has answered.

import type { Clock } from '../base/clock.ts'
import { missedReason } from './usage-streams.ts'

export type NodeAnswer<Report> = { readonly report: Report } | { readonly reason: string }

export interface NodeWatchOptions<Report> {
  readonly reports: (signal: AbortSignal) => AsyncIterable<Report>
  /** How often they come; absent: one is all that is wanted. */
  readonly everyMs?: number
  readonly clock: Pick<Clock, 'after' | 'steadyMs'>
}

export const noAnswerYet = { reason: 'no answer yet' }

/** Nobody waits longer for a node's first word. */
const firstMsMax = 5_000
/** So much later than it is due, a report is missed. */
const lateMsMax = 3_000
/** Reports that a node may send faster than it should: those that a bad line has held up come together. */
const burstMax = 8

export class NodeWatch<Report> {
  answer: NodeAnswer<Report> = noAnswerYet
  readonly #options: NodeWatchOptions<Report>
  readonly #settled = Promise.withResolvers<void>()
  #attempt: AbortController | undefined

  constructor(options: NodeWatchOptions<Report>) {
    this.#options = options
    this.resume()
  }

  /** Resolves with the first report, or when it is known that none comes. */
  get settled(): Promise<void> {
    return this.#settled.promise
  }

  /** Asks again, if the last attempt is over. */
  resume(): void {
    if (this.#attempt !== undefined) return
    this.#attempt = new AbortController()
    void this.#listen(this.#attempt)
  }

  close(): void {
    this.#attempt?.abort()
    this.#attempt = undefined
    this.#settled.resolve()
  }

  async #listen({ signal }: AbortController): Promise<void> {
    const { reports, everyMs, clock } = this.#options
    const giveUp = (reason: string): void => {
      if (signal.aborted) return
      this.answer = { reason }
      this.close()
    }
    const expect = (ms: number): (() => void) =>
      clock.after(ms, () => giveUp(`no answer for ${ms / 1_000} s`))
    const beganMs = clock.steadyMs()
    let cancel = expect(firstMsMax)
    let count = 0
    try {
      for await (const report of reports(signal)) {
        if (signal.aborted) return
        cancel()
        this.answer = { report }
        this.#settled.resolve()
        if (everyMs === undefined) return
        if (++count > burstMax + (2 * (clock.steadyMs() - beganMs)) / everyMs) {
          return giveUp('it sends figures faster than it was asked to')
        }
        cancel = expect(everyMs + lateMsMax)
      }
    } catch (error) {
      giveUp(missedReason(error))
    } finally {
      cancel()
    }
  }
}
