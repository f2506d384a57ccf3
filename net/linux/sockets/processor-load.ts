// Estimates whether the machine is short of CPU time, based on the idle time in /proc/stat
// (proc_stat(5)). The file is read only on demand.

import { readTextIfAny } from '../kernel-files.ts'
import { parseProcessorTimes } from '../processor-times.ts'

/**
 * The minimum period over which the CPU load is measured. The kernel counts CPU time in hundredths
 * of a second, so a shorter period would be too imprecise.
 */
const sampleMsMin = 80
/**
 * The maximum period of a CPU load measurement. The load is read regularly only while the poller is
 * busy. A longer period was therefore mostly idle, and its measurement is discarded.
 */
const sampleMsMax = 500
/**
 * A CPU shortage begins when the idle fraction of CPU time falls below `begins`, and ends when it
 * reaches `ends`. During a shortage, the poller saves CPU time by pausing between polls. With a
 * single threshold, that saving would immediately end the shortage.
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
