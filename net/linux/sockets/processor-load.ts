// Whether this machine is short of processors, by the time that they were idle (proc_stat(5)). It is read only while
// somebody asks.

import { parseProcessorTimes } from '../processor-times.ts'
import { readTextIfAny } from '../text-file.ts'

/** The kernel tells hundredths of a second: a shorter look says little. */
const sampleMsMin = 80
/** An older one is mostly of the time in which nobody asked. */
const sampleMsMax = 500
/** Shares of idle time at which a shortage begins and ends: what is done against it frees some. */
const idleShares = { begins: 0.3, ends: 0.55 } as const

export class ProcessorLoad {
  readonly #read: () => string
  #last = { atMs: -Infinity, idleMs: 0 }
  #isShort = false

  constructor(read = (): string => readTextIfAny('/proc/stat')) {
    this.#read = read
  }

  /** As it was when it was last known; false where the kernel does not tell. */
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
