// Limits how many callers proceed in one event loop iteration. The remaining callers wait, and
// proceed in order in later iterations. Urgent work such as Raft heartbeats can then run between
// the iterations. Handling all callers takes no longer than it would without the limit.

import type { Clock } from './clock.ts'

/** Returns a function whose promise resolves when the caller may proceed. */
export function createTurnLimiter(clock: Pick<Clock, 'after'>, most: number): () => Promise<void> {
  const waiting: (() => void)[] = []
  let passed = 0
  const next = (): void => {
    const now = waiting.splice(0, most)
    passed = now.length
    // Run again in the next event loop iteration to reset the count of callers. Stop after an
    // iteration in which no caller was allowed to proceed.
    if (passed > 0) clock.after(0, next)
    for (const go of now) go()
  }
  return () =>
    new Promise((resolve) => {
      if (passed === 0) clock.after(0, next)
      if (passed < most && waiting.length === 0) {
        passed++
        resolve()
      } else waiting.push(resolve)
    })
}
