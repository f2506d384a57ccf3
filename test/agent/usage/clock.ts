// A virtual clock that advances only when the test tells it to, and that counts its pending timers.

import { setImmediate as nextTurn } from 'node:timers/promises'
import { type Clock, systemClock } from '../../../agent/base/clock.ts'

export interface TestClock extends Clock {
  /**
   * Advances the time. Each timer fires on schedule, and the work that it starts runs before the
   * next timer fires.
   */
  readonly pass: (ms: number) => Promise<void>
  /** Advances the time without firing timers, as if the process had been suspended. */
  readonly jump: (ms: number) => void
  readonly countTimers: () => number
}

export function testClock(): TestClock {
  let nowMs = 0
  const timers = new Set<{ readonly atMs: number; readonly fire: () => void }>()
  const after = (ms: number, fire: () => void): (() => void) => {
    const timer = { atMs: nowMs + ms, fire }
    timers.add(timer)
    return () => void timers.delete(timer)
  }
  return {
    ...systemClock,
    after,
    nowMs: () => nowMs,
    steadyMs: () => nowMs,
    bootMs: () => nowMs,
    sleep: (ms, signal) =>
      new Promise((resolve, reject) => {
        const cancel = after(ms, resolve)
        const aborted = (): void => {
          cancel()
          reject(signal?.reason)
        }
        if (signal?.aborted === true) aborted()
        else signal?.addEventListener('abort', aborted)
      }),
    pass: async (ms) => {
      const endMs = nowMs + ms
      for (;;) {
        await nextTurn()
        const [next] = [...timers].toSorted((one, other) => one.atMs - other.atMs)
        if (next === undefined || next.atMs > endMs) break
        timers.delete(next)
        nowMs = Math.max(nowMs, next.atMs)
        next.fire()
      }
      nowMs = endMs
    },
    jump: (ms) => {
      nowMs += ms
    },
    countTimers: () => timers.size,
  }
}
