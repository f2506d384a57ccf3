// Tests the reports of a node that has been ordered to drop its copy.

import t from 'tap'
import { systemClock } from '../../../../agent/base/clock.ts'
import { OrderRun } from '../../../../agent/volume/copies/order-run.ts'
import { createSemaphore } from '../../../../net/base/semaphore.ts'
import { scratchDirectory } from '../../../support/scratch.ts'
import { waitFor } from '../../../support/wait.ts'

t.test('a drop is reported again for as long as its order lasts', async (t) => {
  const reports: unknown[] = []
  const context = {
    directory: scratchDirectory(t),
    queues: { regroups: createSemaphore(1) },
    clock: { sleep: (_ms, signal) => systemClock.sleep(1, signal) },
    reports: { deliver: async (report) => reports.push(report) },
  }
  const order = { type: 'drop', id: 'g', epoch: 1, names: [] }
  const run = new OrderRun(context, order, false, Promise.resolve())
  t.teardown(() => run.close())
  await waitFor({ what: 'second report', timeoutMs: 10_000 }, () => reports.length > 1)
  t.strictSame(reports[1], { type: 'dropped', id: 'g', epoch: 1 })
})
