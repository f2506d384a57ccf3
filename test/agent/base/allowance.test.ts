// Tests the per-node rate limit, which allows a large burst and a low sustained rate.

import t from 'tap'
import { createAllowance, createLimit } from '../../../agent/base/allowance.ts'
import { nodeIdOf } from '../../support/cluster-keys.ts'
import { manualClock } from '../../support/memory-net.ts'

const [bad, good] = [nodeIdOf(1), nodeIdOf(2)]

t.test('a node that exhausts its allowance does not affect other nodes', async (t) => {
  const clock = manualClock()
  const isAllowed = createAllowance(clock, { most: 5, perMinute: 60 })
  const count = (nodeId: typeof bad): number =>
    Array.from({ length: 20 }, () => isAllowed(nodeId)).filter(Boolean).length
  t.equal(count(bad), 5)
  t.equal(count(good), 5)
  clock.advance(2_500)
  t.equal(count(bad), 2)
  clock.advance(500)
  t.equal(count(bad), 1, 'half a token was left over')
  clock.advance(3_600_000)
  t.equal(count(bad), 5, 'the burst size is not exceeded after a long idle period')
})

t.test('the error for a rate-limited request states the limit', async (t) => {
  const check = createLimit(manualClock(), { what: 'opens sessions', most: 1, perMinute: 6 })
  check(bad)
  t.throws(() => check(bad), {
    code: 'resource-exhausted',
    message: `node ${bad} opens sessions too often: the limit is a burst of 1, then 6 per minute`,
  })
})
