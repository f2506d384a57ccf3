// Tests that a full FairShare table evicts items from its largest owner.

import t from 'tap'
import { FairShare } from '../../../core/base/fair-share.ts'

t.test('a full table evicts the oldest item of the largest owner', async (t) => {
  const table = new FairShare<string>(4)
  for (const item of ['a1', 'b1', 'a2', 'a3']) t.equal(table.add(item.charAt(0), item), undefined)
  t.equal(table.add('c', 'c1'), 'a1')
  t.equal(
    table.add('a', 'a4'),
    'a2',
    "the largest owner's own new item also evicts its oldest item",
  )
  t.equal(table.add('c', 'c2'), 'a3')
  t.same([table.size, table.countOf('a'), table.countOf('c')], [4, 1, 2])
  t.equal(table.delete('a', 'a3'), false, 'an evicted item is no longer in the table')
  t.equal(table.delete('c', 'c1'), true)
  t.equal(table.add('d', 'd1'), undefined, 'nothing is evicted after a deletion')
})

t.test('owners in the same group count as one owner', async (t) => {
  const table = new FairShare<string>(5)
  table.add('honest', 'h1')
  table.add('honest', 'h2')
  for (const item of ['m1', 'm2', 'm3']) table.add(item, item, 'many')
  t.equal(table.add('other', 'o1'), 'm1')
  for (let index = 4; index < 20; index++) {
    const removed = table.add(`m${index}`, `m${index}`, 'many')
    t.match(removed, /^m/, 'each new item of the group evicts an item of the same group')
  }
  t.same([table.countOf('honest'), table.countOf('other')], [2, 1])
})
