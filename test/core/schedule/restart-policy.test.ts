// Tests the delays between the attempts of a task that keeps failing.

import t from 'tap'
import type { Task } from '../../../core/object/task.ts'
import { decideRestart } from '../../../core/schedule/restart-policy.ts'

t.test('after 60 failures in a row, a slot is restarted four times an hour', async (t) => {
  for (const [failures, ranMs, delayMs] of [
    [59, 0, 60_000],
    [60, 0, 900_000],
    [1_000, 29_000, 900_000],
    [1_000, 30_000, 0],
  ] as const) {
    const status = { state: 'failed', message: 'started', atMs: ranMs, runningSinceMs: 0 }
    const restarts = { count: failures, failures }
    const task = { spec: {}, serviceLabels: {}, status, restarts } as Task
    t.equal(decideRestart(task, ranMs).delayMs, delayMs, `${failures} failures, ran ${ranMs} ms`)
  }
})
