// Tests the member table. A node's key determines its role, and a certificate alone is not enough.

import t from 'tap'
import type { ClusterId } from '../../../core/base/id.ts'
import {
  isDemoted,
  isSuperseded,
  kindOfTableChange,
  type MemberTable,
  roleInTable,
} from '../../../core/dispatch/table.ts'
import { memberIdOf, type Node, nodeOfMember } from '../../../core/object/node.ts'
import { nodeIdOf } from '../../support/cluster-keys.ts'

const clusterId = 'c'.repeat(25) as ClusterId
const key = (first: number): Uint8Array => new Uint8Array(32).fill(first)
const table: MemberTable = {
  clusterId,
  index: 100,
  rows: [
    { id: nodeIdOf(1), role: 'manager', keys: { worker: key(1), manager: key(11) }, generation: 1 },
    { id: nodeIdOf(2), role: 'worker', keys: { worker: key(2) }, generation: 1 },
    // This node was demoted but its row still has a manager key, so the role must decide.
    { id: nodeIdOf(3), role: 'worker', keys: { worker: key(3), manager: key(13) }, generation: 2 },
  ],
}

const rows = [
  { what: 'a manager with its manager key is a manager', number: 1, first: 11, is: 'manager' },
  { what: 'a locked manager with its worker key is a worker', number: 1, first: 1, is: 'worker' },
  { what: 'a worker with its key is a worker', number: 2, first: 2, is: 'worker' },
  {
    what: 'a demoted manager with its old key is not a member',
    number: 3,
    first: 13,
    is: undefined,
  },
  { what: 'a known ID with an unknown key is not a member', number: 2, first: 9, is: undefined },
  { what: 'a removed node is not a member', number: 7, first: 7, is: undefined },
  {
    what: 'a node whose certificate is newer than the table is a newcomer',
    number: 8,
    first: 8,
    index: 101,
    is: 'newcomer',
  },
  {
    what: 'a new key whose certificate is newer than the table is a newcomer',
    number: 2,
    first: 9,
    index: 101,
    is: 'newcomer',
  },
  {
    what: 'a node of another cluster is not a member',
    number: 1,
    first: 11,
    cluster: 'd',
    is: undefined,
  },
] as const

for (const row of rows) {
  t.test(row.what, async (t) => {
    const claim = {
      clusterId: 'cluster' in row ? ('d'.repeat(25) as ClusterId) : clusterId,
      nodeId: nodeIdOf(row.number),
      key: key(row.first),
      tableIndex: 'index' in row ? row.index : 50,
    }
    t.equal(roleInTable(table, claim), row.is)
  })
}

t.test('a member that has rotated its key is distinguished from a removed member', async (t) => {
  for (const [what, number, role, want] of [
    ['a worker with an old key', 2, 'worker', true],
    ['a manager with an old key', 1, 'manager', true],
    ['a manager with an old worker key', 1, 'worker', true],
    ['a demoted manager', 3, 'manager', false],
    ['a worker that claims to be a manager', 2, 'manager', false],
    ['a removed node', 7, 'worker', false],
  ] as const) {
    const claim = { clusterId, nodeId: nodeIdOf(number), key: key(99), tableIndex: 50, role }
    t.equal(isSuperseded(table, claim), want, what)
    t.notOk(isSuperseded(table, { ...claim, clusterId: 'd'.repeat(25) as ClusterId }))
  }
})

t.test('a former manager key counts as demoted until the node is rekeyed or removed', async (t) => {
  const row = {
    id: nodeIdOf(3),
    role: 'worker',
    keys: { worker: key(3) },
    generation: 2,
    rotation: 4,
  } as const
  const claim = { role: 'manager', generation: 5, rotation: 4 } as const
  t.ok(isDemoted(row, claim))
  t.ok(isDemoted({ ...row, role: 'manager' }, claim), 'promoted again')
  t.notOk(isDemoted({ ...row, generation: 1 }, claim), 'never demoted')
  t.notOk(isDemoted({ ...row, rotation: 5 }, claim), 'rekeyed')
  t.notOk(isDemoted(undefined, claim), 'removed')
  t.notOk(isDemoted(row, { ...claim, role: 'worker' }), 'a worker key')
})

t.test('a Raft member ID maps back to its node ID', async (t) => {
  for (const generation of [1, 2, 17]) {
    t.equal(nodeOfMember(memberIdOf({ id: nodeIdOf(4), generation })), nodeIdOf(4))
  }
  t.not(memberIdOf({ id: nodeIdOf(4), generation: 2 }), nodeIdOf(4))
})

t.test('node changes are classified by their effect on the table', async (t) => {
  const node = (more: Partial<Node> = {}): Node => ({
    kind: 'node',
    id: nodeIdOf(5),
    version: 1,
    createdAtMs: 0,
    updatedAtMs: 0,
    generation: 1,
    keys: { worker: key(5) },
    status: { state: 'ready' },
    spec: { labels: {}, role: 'worker', availability: 'active' },
    ...more,
  })
  const manager = { labels: {}, role: 'manager', availability: 'active' } as const
  const news = (before: Node | undefined, after: Node | undefined) =>
    kindOfTableChange([{ index: 2, before, after }])
  t.equal(news(node(), node({ status: { state: 'down' } })), 'none')
  t.equal(news(undefined, node()), 'workers')
  t.equal(news(undefined, node({ spec: manager })), 'other')
  t.equal(news(node(), node({ spec: manager })), 'other')
  t.equal(news(node(), node({ keys: { worker: key(6) } })), 'other')
  t.equal(news(node(), undefined), 'other')
})
