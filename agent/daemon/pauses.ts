// Measures pauses of the main thread, during which the agent sends no heartbeats and answers no
// requests. A pause shows as a late timer, whether the cause is a blocking call, garbage collection
// or a machine that does not run the process.

import type { Clock } from '../base/clock.ts'
import { mainThreadLag, RecentStalls } from '../base/stalls.ts'

/**
 * The interval of the timer. The part of a pause before the timer is due goes unnoticed, so a result
 * can be too low by this much. A shorter interval would wake an idle agent more often.
 */
export const pauseCheckMs = 250

/**
 * Starts to measure, for the remaining life of the process. Returns a function that reports the
 * longest pause of the last hour in milliseconds.
 */
export function watchPauses(clock: Pick<Clock, 'after' | 'steadyMs'>): () => number {
  const pauses = new RecentStalls()
  let dueMs = clock.steadyMs()
  check()
  // A request can be handled after a pause, but before the overdue timer.
  return () => Math.max(pauses.longestMs(clock.steadyMs()), Math.round(clock.steadyMs() - dueMs))

  function check(): void {
    const endMs = clock.steadyMs()
    pauses.add(endMs, Math.max(0, Math.round(endMs - dueMs)))
    dueMs = endMs + pauseCheckMs
    mainThreadLag.tick(endMs, dueMs)
    clock.after(pauseCheckMs, check)
  }
}
