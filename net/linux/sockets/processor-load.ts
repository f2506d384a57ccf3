// Estimates whether the machine is short of CPU time, based on the idle time in /proc/stat
// (proc_stat(5)). The file is read only on demand.

import { parseProcessorTimes } from '../processor-times.ts'
import { readTextIfAny } from '../text-file.ts'

/** The kernel counts in hundredths of a second, so a shorter sample would be too imprecise. */
const sampleMsMin = 80
/** A longer sample is discarded, because it mostly covers a period without load. */
const sampleMsMax = 500
/**
 * The fractions of idle time at which a CPU shortage begins and ends. The poller's response to a
 * shortage frees CPU time, so a single threshold would end the shortage again immediately.
 */
const idleShares = { begins: 0.3, ends: 0.55 } as const

export class ProcessorLoad {
  readonly #read: () => string
  #last = { atMs: -Infinity, idleMs: 0 }
  #isShort = false

  constructor(read = (): string => readTextIfAny('/proc/stat')) {
    this.#read = read
  }

  /**
   * Reports whether CPU time was scarce in the last valid sample. Returns false if the kernel
   * provides no data.
   */
  isShort(nowMs: number): boolean {
    const ms = nowMs - this.#last.atMs
    if (ms < sampleMsMin) return this.#isShort
    const { count = 0, idleSeconds = 0 } = parseProcessorTimes(this.#read()) ?? {}
    const idleMs = 1_000 * idleSeconds
    if (ms <= sampleMsMax) {
      const share = this.#isShort ? idleShares.ends : idleShares.begins
      this.#isShort = idleMs - this.#last.idleMs < share * ms * count
    }
    this.#last = { atMs: nowMs, idleMs }
    return this.#isShort
  }
}
