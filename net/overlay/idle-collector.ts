// Shrinks the heap of the data plane's thread. V8 does this in tasks of the event loop, to which that
// thread never returns. A collection delays packets, so it runs only after growth and with little traffic.

import { getHeapStatistics } from 'node:v8'
import { collectGarbage } from '../native/garbage.ts'

export const checkMs = 10_000
/** The thread is idle if it wakes less than 100 times a second. */
const idleTurnsMax = checkMs / 10
/** This is more than the young generation, which fills up again after every collection. */
const growthBytesMin = 2e6
/** Collections are at least a minute apart. */
const checksBetweenMin = 6

export interface Heap {
  readonly sizeBytes: () => number
  readonly shrink: () => void
}

const ownHeap: Heap = {
  sizeBytes: () => {
    // The buffers of closed TCP connections are outside the heap.
    const statistics = getHeapStatistics()
    return statistics.total_physical_size + statistics.external_memory
  },
  shrink: () => collectGarbage('shrinking'),
}

export class IdleCollector {
  readonly #heap: Heap
  #checkAtMs: number
  #turns = 0
  #checksSinceShrink = checksBetweenMin
  /** The start of the thread counts as growth. */
  #shrunkBytes = 0

  constructor(nowMs: number, heap: Heap = ownHeap) {
    this.#heap = heap
    this.#checkAtMs = nowMs + checkMs
  }

  /** Call this at the end of each iteration of the thread's loop. */
  noteTurn(nowMs: number): void {
    this.#turns++
    if (nowMs < this.#checkAtMs) return
    const isIdle = this.#turns < idleTurnsMax
    this.#turns = 0
    this.#checkAtMs = nowMs + checkMs
    if (++this.#checksSinceShrink < checksBetweenMin || !isIdle) return
    if (this.#heap.sizeBytes() < this.#shrunkBytes + growthBytesMin) return
    this.#heap.shrink()
    this.#checksSinceShrink = 0
    this.#shrunkBytes = this.#heap.sizeBytes()
  }
}
