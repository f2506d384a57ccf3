// Tests which revision each box of a fleet is said to run.

import t from 'tap'
import { everywhere } from './support/fleet.ts'
import { onEachNode, only, Shops, shop } from './support/shops.ts'

const revisions = ({ fleet }: Shops): string =>
  fleet.Nodes.map(({ Revision }) => Revision).join(' ')

t.test(
  'the revision of an offline box stays in the history until the box has left it',
  async (t) => {
    const fleet = new Shops().settle(shop(1)).cut('c').run(60)
    for (let version = 2; version <= 8; version++) fleet.settle(shop(version))
    t.equal(revisions(fleet.settle(shop(9), { only })), '9 8 1')
    t.equal(revisions(fleet.promote().run(40)), '9 9 1')
    t.equal(revisions(fleet.repair('c').run(30).settle(shop(10))), '10 10 10')
    t.equal(fleet.history.revisions[0].number, 6)
  },
)

for (const [start, schema, expected] of [
  ['b web 2', 1, '2 1 2'],
  ['b web 2', 2, '2 2 2'],
  ['b job 2', 2, '2 1 2'],
]) {
  t.test(`the revisions are ${expected} if ${start} fails with schema ${schema}`, async (t) => {
    t.equal(
      revisions(new Shops().settle(shop(1)).fail(start).settle(shop(2, { schema }))),
      expected,
    )
  })
}

t.test('an offline box does not have the revision that has added a service', async (t) => {
  const fleet = new Shops().settle(shop(1)).cut('c').run(60)
  t.equal(revisions(fleet.settle({ ...shop(1), db: onEachNode(everywhere('good:0_1')) })), '2 2 1')
})
