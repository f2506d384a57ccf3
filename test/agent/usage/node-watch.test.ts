// Tests, in virtual time, the timeouts for a node's reports and the reasons that are given when
// they fail.

import t from 'tap'
import { NodeWatch } from '../../../agent/usage/node-watch.ts'
import { CodedError } from '../../../core/base/error.ts'
import { testClock } from './clock.ts'

/**
 * Simulates a node that, in each attempt, sends a report after each pause and then stays silent.
 */
function watchOf(pausesMs: readonly number[], error?: Error) {
  const clock = testClock()
  async function* reports(): AsyncGenerator<number> {
    for (const [at, ms] of pausesMs.entries()) yield clock.sleep(ms).then(() => at)
    if (error !== undefined) throw error
    await new Promise(() => undefined)
  }
  return { clock, watch: new NodeWatch({ reports, clock, everyMs: 2_000 }) }
}

t.test('the first report times out after five seconds, even if the request hangs', async (t) => {
  const { clock, watch } = watchOf([])
  await clock.pass(4_999)
  t.same(watch.answer, { reason: 'no response yet' })
  await clock.pass(1)
  await watch.settled
  t.same(watch.answer, { reason: 'no response for 5 seconds' })
})

t.test(
  'a report that is five seconds old is replaced by a timeout message until a new report arrives',
  async (t) => {
    const { clock, watch } = watchOf([1_000, 2_000])
    await clock.pass(7_999)
    t.same(watch.answer, { report: 1 })
    await clock.pass(1)
    watch.resume()
    await clock.pass(999)
    t.same(watch.answer, { reason: 'no response for 5 seconds' })
    await clock.pass(1)
    t.same(watch.answer, { report: 0 })
  },
)

const faults = [
  [Array(50).fill(1), undefined, 'the node sends usage reports faster than requested'],
  [
    [],
    new CodedError('unimplemented', 'no'),
    'its agent is too old to report resource usage: upgrade it',
  ],
  [[], new CodedError('bad-request', 'field x'), 'its response is invalid: field x'],
  [[], new CodedError('internal', `\x1b[2J${'x'.repeat(999)}`), ` [2J${'x'.repeat(296)}`],
] as const

for (const [pausesMs, error, reason] of faults) {
  t.test(`the watch gives up with the reason: ${reason.slice(0, 50)}`, async (t) => {
    const { clock, watch } = watchOf(pausesMs, error)
    await clock.pass(100)
    t.same(watch.answer, { reason })
    t.equal(clock.countTimers(), 0)
  })
}
