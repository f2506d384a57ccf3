// Checks that open connections survive a dropout, and that a transfer leaves room for heartbeats.

import t from 'tap'
import { survivedDropout, transferOverNarrowLink } from '../support/bad-links.ts'

t.jobs = 3

t.test('open connections survive a dropout of a minute', async (t) => {
  for (const [name, ms] of await survivedDropout(60_000)) t.not(ms, Infinity, name)
})

for (const direction of ['to the worker', 'from the worker'] as const) {
  t.test(`an image ${direction} does not interrupt its session on a narrow link`, async (t) => {
    t.match(await transferOverNarrowLink(direction, 1_500_000), { downs: 0, lostSessions: 0 })
  })
}
