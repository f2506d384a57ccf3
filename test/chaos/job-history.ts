// Checks that a job with the schedule "* * * * *" runs at most once for each minute.
//
// A run may be late, because a job catches up once after an outage. The check therefore assigns each
// run the earliest minute that can explain it: a minute that no other run has used, and that started
// after the previous run. A run is wrong if that minute has not started yet. Only the test's own
// clock is used, and missing observations make the check weaker but never wrong.

const minuteMs = 60_000
/** The cluster's clock may be this far from the real time without counting as wrong. */
const toleranceMs = 2_000

/** The result of a strict read that was sent at `fromMs` and returned at `toMs`. */
export interface Observation {
  readonly runs: number
  readonly fromMs: number
  readonly toMs: number
}

export class JobHistory {
  #runs = 0
  /** The start of the earliest minute that can explain the next run. */
  #nextMinuteMs: number
  /** The next run is known to have happened after this time. */
  #notBeforeMs: number
  #lastRunSeenMs: number

  /** `createdMs` is a time before the job was created. */
  constructor(createdMs: number) {
    this.#nextMinuteMs = minuteAfter(createdMs - toleranceMs)
    this.#notBeforeMs = createdMs
    this.#lastRunSeenMs = createdMs
  }

  get runs(): number {
    return this.#runs
  }

  get lastRunSeenMs(): number {
    return this.#lastRunSeenMs
  }

  /** Returns a description of the problem if the job has run too often. */
  observe({ runs, fromMs, toMs }: Observation): string | undefined {
    let problem: string | undefined
    while (this.#runs < runs) {
      this.#runs += 1
      this.#lastRunSeenMs = toMs
      if (this.#nextMinuteMs > toMs + toleranceMs) {
        const minute = new Date(toMs).toISOString().slice(11, 16)
        problem = `The job ran more than once for the minute ${minute} (run ${this.#runs}).`
      }
      const afterRunMs = minuteAfter(this.#notBeforeMs - toleranceMs)
      this.#nextMinuteMs = Math.max(this.#nextMinuteMs + minuteMs, afterRunMs)
    }
    this.#notBeforeMs = Math.max(this.#notBeforeMs, fromMs)
    return problem
  }
}

function minuteAfter(ms: number): number {
  return (Math.floor(ms / minuteMs) + 1) * minuteMs
}
