// Tests the check that keeps a joining node from having the same overlay tag as a member.

import t from 'tap'
import { createNodeTags } from '../../../agent/manager/node-tags.ts'
import type { Node } from '../../../core/object/node.ts'
import { Store } from '../../../core/store/store.ts'
import { nodeIdOf } from '../../support/cluster-keys.ts'

/** Creates nodes 1 to 3. Each node's tag is the last digit of its ID. */
function open() {
  const store = new Store()
  const seen = { digests: 0 }
  const tags = createNodeTags(store.committed, (id) => {
    seen.digests++
    return Number(id.at(-1))
  })
  const add = (number: number): void => {
    const object = { kind: 'node', id: nodeIdOf(number) } as Node
    tags.follow(store.apply(store.appliedIndex + 1, [{ type: 'put', object }]))
  }
  const remove = (number: number): void => {
    const change = { type: 'remove', kind: 'node', id: nodeIdOf(number) } as const
    tags.follow(store.apply(store.appliedIndex + 1, [change]))
  }
  for (const number of [1, 2, 3]) add(number)
  return { seen, add, remove, check: (number: number) => tags.check(nodeIdOf(number)) }
}

t.test('a joining node is rejected while another member has the same tag', async (t) => {
  const { add, remove, check } = open()
  check(4)
  check(2)
  t.throws(() => check(12), {
    code: 'already-exists',
    message: /the ID of node 0+12 collides with node 0+2 on overlay networks; join again/,
  })
  add(4)
  t.throws(() => check(14), { code: 'already-exists' })
  remove(4)
  check(14)
})

t.test('a join hashes only its own ID, not the IDs of all members', async (t) => {
  const { seen, add, check } = open()
  check(4)
  seen.digests = 0
  add(4)
  check(5)
  t.equal(seen.digests, 2)
})
