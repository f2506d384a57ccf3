// Tests the pauses between retries.

import t from 'tap'
import { Backoff } from '../../../net/base/backoff.ts'

t.test('pauses double up to the limit, vary by half, and start again after a reset', async (t) => {
  for (const [random, expected] of [
    [0, [50, 100, 200, 250]],
    [255, [100, 200, 400, 500]],
  ] as const) {
    const backoff = new Backoff(
      { firstMs: 100, maxMs: 500 },
      { randomBytes: () => Uint8Array.of(random) },
    )
    const pausesMs = Array.from({ length: 2_000 }, () => backoff.nextMs())
    t.same([...new Set(pausesMs)], expected)
    backoff.reset()
    t.equal(backoff.nextMs(), expected[0])
  }
})
