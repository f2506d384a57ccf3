// Tests that the slots which are reused between passes always have the tasks that were asked about.

import t from 'tap'
import { slotsOf } from '../../../core/control/slots.ts'
import { fc } from '../../support/fast-check.ts'
import { taskOf, web } from './version/slots.ts'

const tasks = [1, 1, 1, 2, 2, 10].map((slot, at) => ({
  ...taskOf(web, { state: at % 2 === 0 ? 'running' : 'failed' }),
  id: `t${at}`,
  slot,
}))

t.test('earlier questions do not change the slots of a list', async () => {
  fc.assert(
    fc.property(fc.array(fc.shuffledSubarray(tasks), { maxLength: 8 }), (lists) =>
      lists.every((list) => {
        const copies = list.map((task) => ({ ...task }))
        return JSON.stringify(slotsOf(list)) === JSON.stringify(slotsOf(copies))
      }),
    ),
  )
})

t.test('a change to one slot leaves the other slots the same objects', async (t) => {
  const [before, after] = [slotsOf([...tasks]), slotsOf(tasks.slice(1).toReversed())]
  t.same(
    after.map((slot, at) => [slot.number, slot === before[at]]),
    [
      [1, false],
      [2, true],
      [10, true],
    ],
  )
})
