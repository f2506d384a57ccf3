// Limits how many callers proceed in one event loop iteration. The remaining callers proceed in
// order in later iterations. The total time for a burst of callers does not increase, and urgent
// work such as Raft heartbeats can run between the iterations.

import type { Clock } from './clock.ts'

/** Returns a function whose promise resolves when the caller may proceed. */
export function createTurnLimiter(clock: Pick<Clock, 'after'>, most: number): () => Promise<void> {
  const waiting: (() => void)[] = []
  let passed = 0
  const next = (): void => {
    const now = waiting.splice(0, most)
    passed = now.length
    // Keep scheduling until there is an iteration in which no caller proceeds.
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
