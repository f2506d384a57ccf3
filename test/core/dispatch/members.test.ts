// Tests the order in which the leader changes the members of Raft.

import t from 'tap'
import { nextMemberStep } from '../../../core/dispatch/members.ts'
import { manager, viewOf, worker } from '../status/objects.ts'

t.test('a learner that answers but cannot catch up delays no other promotion', async (t) => {
  const ids = ['n1', 'n2', 'n3']
  const view = viewOf(ids.map((id) => manager(id, { memberId: id, managerAddress: id })))
  const members = ids.map((id) => ({ id, address: id, isVoter: id === 'n1' }))
  const membership = { members, removed: [] }
  for (const current of ['n2', 'n3']) {
    const step = nextMemberStep(view, {
      membership,
      committed: membership,
      leaderId: 'n1',
      isReachable: () => true,
      isInformed: (id) => id === 'n1' || id === current,
    })
    t.same(step, { type: 'change', change: { type: 'promote', id: current } })
  }
})

t.test('a demoted learner is removed although another promotion is stuck', async (t) => {
  const view = viewOf([
    manager('n1', { managerAddress: 'n1' }),
    manager('n2', { managerAddress: 'n2' }),
    worker('n3', { memberId: 'n3' }),
  ])
  const members = ['n1', 'n2', 'n3'].map((id) => ({ id, address: id, isVoter: id === 'n1' }))
  const membership = { members, removed: [] }
  const step = nextMemberStep(view, {
    membership,
    committed: membership,
    leaderId: 'n1',
    isReachable: () => true,
    isInformed: (id) => id === 'n1',
  })
  t.same(step, { type: 'change', change: { type: 'remove', id: 'n3' } })
})
