// Starts tasks in order, with as many at a time as the machine can carry.
//
// End-to-end tests spend much of their time waiting. A fixed number of them would either leave a fast
// machine idle or overload a slow one, so further tasks start only while the CPUs have time left.

import { cpus } from 'node:os'

export interface Limits {
  /** A task starts as soon as fewer than this many tasks are running. */
  readonly concurrency: number
  /** Up to this many tasks run while the CPUs are partly idle. */
  readonly concurrencyMax?: number
}

/** A new lab needs about this long to show how much CPU time it takes. */
const sampleMs = 2000
/** Below this share, the bursts of the running tests would delay each other. */
const idleShareMin = 0.25

export class Pool {
  readonly #waiting: { readonly limits: Limits; readonly start: () => void }[] = []
  readonly #readIdleShare: () => number
  #runningCount = 0

  constructor(readIdleShare: () => number = watchIdleShare()) {
    this.#readIdleShare = readIdleShare
    setInterval(() => this.sample(), sampleMs).unref()
  }

  async run<T>(limits: Limits, task: () => Promise<T>): Promise<T> {
    await new Promise<void>((start) => {
      this.#waiting.push({ limits, start })
      this.#fill()
    })
    try {
      return await task()
    } finally {
      this.#runningCount -= 1
      this.#fill()
    }
  }

  /** Starts one more task if the CPUs were partly idle since the last call. */
  sample(): void {
    const isIdle = this.#readIdleShare() >= idleShareMin
    if (isIdle && this.#runningCount < (this.#waiting[0]?.limits.concurrencyMax ?? 0)) this.#start()
  }

  #fill(): void {
    while (this.#runningCount < (this.#waiting[0]?.limits.concurrency ?? 0)) this.#start()
  }

  #start(): void {
    this.#runningCount += 1
    this.#waiting.shift()?.start()
  }
}

/** Returns a function that reports which share of the CPU time was idle since its last call. */
function watchIdleShare(): () => number {
  let last = { idleMs: 0, allMs: 0 }
  return () => {
    const before = last
    last = { idleMs: 0, allMs: 0 }
    for (const { times } of cpus()) {
      last.idleMs += times.idle
      last.allMs += times.idle + times.user + times.nice + times.sys + times.irq
    }
    return before.allMs === 0 ? 0 : (last.idleMs - before.idleMs) / (last.allMs - before.allMs)
  }
}
