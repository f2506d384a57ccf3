// A clock whose time passes when the test says so, and that knows how many timers are set.

import { setImmediate as nextTurn } from 'node:timers/promises'
import { type Clock, systemClock } from '../../../agent/base/clock.ts'

export interface TestClock extends Clock {
  /** Each timer fires at its time, and what it has begun goes on before the next. */
  readonly pass: (ms: number) => Promise<void>
  /** As when the process is stopped: timers fire afterwards. */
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
