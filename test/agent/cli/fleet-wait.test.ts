// Tests which failures of single boxes make a deployment exit with an error.

import t from 'tap'
import { nodeError } from '../../../agent/cli/stacks/fleet-wait.ts'
import { Shops, shop } from '../../core/stack/support/shops.ts'

for (const [what, start, schema, options, isError] of [
  ['has fallen back', 'b web 2', 1, {}, false],
  ['has failed its migration', 'b job 2', 2, {}, false],
  ['serves nothing', 'b web 2', 2, {}, true],
  ['has fallen back in a pilot', 'b web 2', 1, { only: ['node.id!=c'] }, true],
]) {
  t.test(`a box that ${what} causes ${isError ? 'an error' : 'a warning'}`, async (t) => {
    const { fleet } = new Shops()
      .settle(shop(1))
      .fail(start)
      .settle(shop(2, { schema }), options)
      .run(30)
    t.equal(fleet.Counts.failed, 1)
    t.equal(nodeError(fleet) !== undefined, isError)
  })
}

t.test('a failed box that has gone offline causes only a warning', async (t) => {
  const shops = new Shops().settle(shop(1)).fail('b web 2').settle(shop(2)).run(30)
  const { fleet } = shops.cut('b').run(60)
  t.same([fleet.Counts.failed, nodeError(fleet)], [1, undefined])
})
