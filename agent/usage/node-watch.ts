// Keeps the latest usage report from one node, or the reason why there is no report. The watch
// fails if the node is silent for too long. `resume` tries again, and the reason for the failure is
// kept until the node responds.

import type { Clock } from '../base/clock.ts'
import { missedReason } from './usage-streams.ts'

export type NodeAnswer<Report> = { readonly report: Report } | { readonly reason: string }

export interface NodeWatchOptions<Report> {
  readonly reports: (signal: AbortSignal) => AsyncIterable<Report>
  /** The expected interval between reports. If this option is absent, only one report is read. */
  readonly everyMs?: number
  readonly clock: Pick<Clock, 'after' | 'steadyMs'>
}

export const noAnswerYet = { reason: 'no response yet' }

/** The timeout for a node's first report. */
const firstMsMax = 5_000
/** The maximum time by which a report may be late before it times out. */
const lateMsMax = 3_000
/**
 * The number of extra reports that a node is allowed to send beyond the expected rate. Some
 * tolerance is needed, because a bad connection can delay several reports and then deliver them
 * together.
 */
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

  /** Resolves when the first report arrives or the attempt fails. */
  get settled(): Promise<void> {
    return this.#settled.promise
  }

  /** Starts a new attempt, unless one is in progress. */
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
      clock.after(ms, () => giveUp(`no response for ${ms / 1_000} seconds`))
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
          return giveUp('the node sends usage reports faster than requested')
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
