// Tests what the history of a fleet's stack records about pilots, retries and absent boxes.

import t from 'tap'
import { withCurrent, withProgress } from '../../../core/stack/history.ts'
import { create } from '../machine/support/one-service.ts'
import { release } from './support/fleet.ts'
import { only, Shops, shop } from './support/shops.ts'
import { specOf } from './support/site.ts'

t.test('a pilot that works clears its failure, but never becomes the good revision', async (t) => {
  for (const [verdict, want] of [
    ['failed', 'unproven'],
    ['good', 'good'],
  ]) {
    const revisions = [{ number: 2, verdict }]
    const past = { revisions, good: 1, pilot: { base: 1 }, rollout: { awaited: {} } }
    t.has(withProgress(withCurrent(past, 2)), { good: 1, revisions: [{ verdict: want }] })
  }
})

t.test('a change by hand before a pilot is not recorded as a pilot', async (t) => {
  const fleet = new Shops('ab').settle(shop(1))
  fleet.change('web', { image: 'good:0_7' })
  fleet.run(30).deploy(shop(2), { only })
  t.same(
    fleet.history.revisions.map(({ pilot }) => pilot),
    [undefined, undefined, 'started'],
  )
  t.equal(fleet.history.rollout.replaced, 2)
})

t.test('a wider pilot and a retry on a failed box are watched again', async (t) => {
  const piloted = new Shops().settle(shop(1)).settle(shop(2), { only })
  piloted.deploy(shop(2), { only: ['node.id!=c'] })
  const patch = shop(2, { schema: 1 })
  const retried = new Shops('ab').settle(shop(1)).fail('a web 2').settle(patch).run(30)
  retried.deploy(patch)
  for (const fleet of [piloted, retried])
    t.ok(fleet.service('web').id in fleet.history.rollout.awaited)
})

t.test('the rollback of a pilot runs a job that it restores on all boxes', async (t) => {
  const fleet = new Shops('ab').settle(shop(1)).settle(shop(2, { schema: 1 }), { only })
  fleet.cluster.submit({ type: 'service.remove', id: fleet.service('job').id })
  create(fleet.cluster, specOf('job', shop(7).job))
  fleet.run(10).takeStarts()
  fleet.rollBack()
  t.same(fleet.run(30).takeStarts(), ['a job 1', 'a web 1', 'b job 1'])
})

t.test(
  'one crash fails a replaced revision, unless it works on another box of a fleet',
  async (t) => {
    const verdicts = [
      [shop, 'ab'],
      [shop, 'a'],
      [release, 'ab'],
    ].map(([project, boxes]) => {
      const fleet = new Shops(boxes).fail('a web 1', 'crash:4000')
      fleet.deploy(project(1))
      fleet.run(12).deploy(project(2))
      return fleet.history.revisions[0].verdict
    })
    t.same(verdicts, ['unproven', 'failed', 'failed'])
  },
)

t.test('a rollout that waits for absent boxes does not change its history', async (t) => {
  const fleet = new Shops('a').settle(shop(1)).cut('a').run(30).settle(shop(2))
  const { history } = fleet
  t.ok(history.rollout.isAwaitingNodes)
  t.same(fleet.run(30).history, history)
  t.equal(fleet.repair('a').run(30).history.rollout.isAwaitingNodes, undefined)
})

t.test(
  "a key's failing second pilot returns to an administrator's privileged version",
  async (t) => {
    const fleet = new Shops('ab')
    const author = fleet.createKey()
    const web = { ...shop(1).web, container: { capabilityAdd: ['CAP_SYS_ADMIN'] } }
    fleet.settle({ ...shop(1), web }).settle(shop(2), { author, only })
    fleet.settle(shop(3, { job: 'crash:500' }), { author, only, isGuarded: true })
    t.equal(fleet.run(30).versions(), '1 1')
  },
)
