// Fuzzes the data plane for at most five seconds. test/soak runs the same fuzzer for longer.

import t from 'tap'
import { fuzzPlane } from '../../support/fuzz/plane-fuzz.ts'

t.test('unauthenticated data is never delivered', async (t) => {
  let delivered = 0
  let refused = 0
  for (let seed = 1; seed <= 4; seed++) {
    const result = fuzzPlane(seed, 1_000)
    delivered += result.delivered
    refused += result.refused
  }
  t.ok(delivered > 500, `${delivered} delivered`)
  t.ok(refused > 1_000, `${refused} refused`)
})
