// Tests which join tokens a manager accepts, and how often it contacts the leader to check them.

import t from 'tap'
import { createTokenCheck } from '../../../agent/manager/token-check.ts'
import { present } from '../../../core/base/assert.ts'
import { noLeader } from '../../../core/base/no-leader.ts'
import { SeveralManagers } from '../../core/machine/support/several-managers.ts'
import { manualClock } from '../../support/memory-net.ts'

/** Creates the token check of manager n3, which catches up with the leader only when it reads. */
function open() {
  const made = new SeveralManagers(['n1', 'n2', 'n3'])
  const behind = made.manager('n3')
  const clock = manualClock()
  const leader = { reads: 0, isThere: true }
  const client = {
    stale: () => ({ view: behind.machine.view, ageMs: 0 }),
    read: async () => {
      leader.reads++
      if (!leader.isThere) throw noLeader()
      behind.isCut = false
      made.advance(1_000)
      return behind.machine.view
    },
  }
  const rotate = (): void => {
    const { version, spec } = present(made.leader().machine.view.cluster(), 'a cluster')
    behind.isCut = true
    made.submit('n1', {
      type: 'cluster.update',
      version,
      spec,
      rotate: { worker: 'new' },
      freshUnlockKey: new Uint8Array(32),
      isUnlockKeyRotated: false,
    })
    t.equal(
      behind.machine.view.cluster()?.joinSecrets.worker,
      'w',
      'the manager still has the old token',
    )
  }
  return { tokens: createTokenCheck(() => client, clock), clock, leader, rotate }
}

t.test('a manager that lags behind checks tokens against the current cluster state', async (t) => {
  const { tokens, rotate } = open()
  rotate()
  await t.rejects(
    tokens.atHandshake('w'),
    { code: 'invalid-argument' },
    'the old token is rejected',
  )
  t.equal(await tokens.atHandshake('new'), 'worker')
  t.equal(await tokens.atHandshake('m'), 'manager')
})

t.test(
  'while many nodes join, a rotated token may pass the handshake but not the request',
  async (t) => {
    const { tokens, rotate } = open()
    await tokens.atHandshake('w')
    rotate()
    t.equal(await tokens.atHandshake('w'), 'worker')
    await t.rejects(tokens.atRequest('w'), { code: 'invalid-argument' })
  },
)

t.test('while many nodes join, a new token is accepted', async (t) => {
  const { tokens, rotate } = open()
  await tokens.atHandshake('w')
  rotate()
  t.equal(await tokens.atHandshake('new'), 'worker')
})

t.test(
  'the first check reads immediately, and later checks share a read that starts after them',
  async (t) => {
    const { tokens, clock, leader } = open()
    await tokens.atHandshake('w')
    await tokens.atRequest('w')
    t.equal(leader.reads, 2)
    for (let count = 0; count < 100; count++) await tokens.atHandshake('w')
    const roles = Array.from({ length: 100 }, () => tokens.atRequest('w'))
    t.equal(leader.reads, 2)
    clock.advance(20)
    t.same(new Set(await Promise.all(roles)), new Set(['worker']))
    t.equal(leader.reads, 3)
  },
)

t.test(
  'without a leader, no token is rejected as invalid, and soon none is accepted',
  async (t) => {
    const { tokens, clock, leader } = open()
    await tokens.atHandshake('w')
    leader.isThere = false
    await t.rejects(tokens.atHandshake('x'), { code: 'no-leader' })
    await t.rejects(tokens.atRequest('w'), { code: 'no-leader' })
    clock.advance(200)
    await t.rejects(tokens.atHandshake('w'), { code: 'no-leader' })
    const ofWorker = createTokenCheck(() => undefined, clock)
    await t.rejects(ofWorker.atHandshake('w'), { code: 'unavailable' })
  },
)
