// Tests which services a revision waits for, and which verdict it gets from them.

import t from 'tap'
import { asId } from '../../../core/base/id.ts'
import { withStop } from '../../../core/spec/stopped.ts'
import { create, update } from '../machine/support/one-service.ts'
import { FollowedSite } from './support/followed-site.ts'
import { historyJson, many, outcomeOf } from './support/outcome.ts'
import { type Entry, Site, specOf } from './support/site.ts'

/** An image that is still being pulled when the test ends. */
const slow = 'slow:900000'
const replicas = (count: number): Entry => ({
  rest: { mode: { type: 'replicated', replicas: count } },
})

for (const [what, before, after, isAwaited] of [
  ['a new image', { web: 'good:1' }, { web: 'good:2' }, true],
  ['more replicas', { web: replicas(1) }, { web: replicas(2) }, true],
  ['a new label', { web: {} }, { web: { labels: { team: 'a' } } }, false],
  ['the same job', { job: 'done:100' }, { job: 'done:100' }, true],
] as const) {
  t.test(`a deployment of ${what} ${isAwaited ? 'needs a' : 'needs no'} proof`, async (t) => {
    const site = new Site().settle(before)
    site.deploy(after)
    t.equal(historyJson(site).Rollout.State, isAwaited ? 'watching' : 'finished')
  })
}

t.test('a revision waits for an unfinished update that a user has started', async (t) => {
  const site = new Site().settle({ web: 'good:1' })
  site.change('web', { image: slow })
  site.run(1).deploy({ web: slow })
  t.equal(outcomeOf(site.run(30)), 'deploy to 2 watching: good, deploying')
})

t.test('a revision waits for an unproven service that it leaves unchanged', async (t) => {
  const site = new Site().settle({ db: slow }).settle({ db: slow, web: 'good:1' })
  t.equal(outcomeOf(site), 'deploy to 2 watching: unproven, deploying')
})

t.test(
  'a rollback to a good revision does not wait for a service that it leaves unchanged',
  async (t) => {
    const rest = { update: { parallelism: 1, failureAction: 'rollback' } } as const
    const site = new Site().settle({ web: { rest } }).settle({ web: { image: 'broken', rest } })
    t.equal(outcomeOf(site), 'deploy to 2 failed: good, failed')
    site.rollBack()
    t.equal(outcomeOf(site), 'rollback to 1 finished: good, failed')
  },
)

t.test('a revision does not wait for an unchanged service of the last good one', async (t) => {
  const site = new Site().settle({ db: 'good:1' }).settle({ web: 'good:1' })
  site.rollBack(1)
  site.deploy({ db: 'good:1', idle: replicas(0) })
  t.equal(outcomeOf(site.run(1)), 'deploy to 3 finished: good, good, good')
})

/** Returns a site on which a leader without revisions has left a service of a commit unproven. */
function withLeftover(): FollowedSite {
  const site = new FollowedSite({ web: 'good:1' }).run(70)
  const id = create(site.cluster, specOf('db', { image: slow }))
  // No command writes this state without a rollout any more, so the test edits the stored object.
  Object.assign(site.source, { leftovers: { [id]: 'c0' } })
  return site
}

t.test('a commit waits for the services that an abandoned commit has changed', async (t) => {
  const site = withLeftover()
  site.push({ web: 'good:1', db: slow })
  t.equal(site.run(70).describe(), 'main at c1; deploying c2')
})

t.test("a user's deployment does not wait for the services of an abandoned commit", async (t) => {
  const site = withLeftover()
  site.deploy({ web: { labels: { team: 'a' } } }, { isPruning: false })
  t.equal(historyJson(site).Rollout.State, 'finished')
})

t.test('a deployment is not blamed for a service that its files do not list', async (t) => {
  const site = new Site().settle({ web: 'good:1', old: 'good:1' })
  site.change('old', { image: 'broken' })
  site.run(30).settle({ web: 'good:2' }, { isPruning: false })
  t.equal(outcomeOf(site), 'deploy to 3 finished: good, failed, good')
})

t.test(
  'a deployment is not blamed for an unlisted service that it moves to a new network',
  async (t) => {
    const site = new Site().settle({ web: 'good:1', old: 'good:1' }, { isInternal: false })
    site.change('old', { image: 'broken' })
    site.run(30).settle({ web: 'good:1' }, { isInternal: true, isPruning: false })
    t.equal(outcomeOf(site), 'deploy to 3 finished: good, failed, good')
  },
)

t.test('a rollback to a good revision does not wait for its unlisted services', async (t) => {
  const site = new Site().settle({ web: 'good:1', old: 'good:1' })
  site.settle({ web: 'good:2' }, { isPruning: false }).settle({ web: 'good:2' }).rollBack(2)
  t.equal(outcomeOf(site), 'rollback to 2 finished: good, good, good')
})

for (const [what, isPruning, state] of [
  ['waits for an unlisted service that it restores', true, 'deploying'],
  ['does not wait for an unlisted service that it leaves alone', false, 'good'],
] as const) {
  t.test(`a rollback to an unproven revision ${what}`, async (t) => {
    const site = new Site().settle({ web: 'good:1', old: 'good:1' })
    site.change('old', { image: slow })
    site.deploy({ web: 'good:2' }, { isPruning: false })
    site.deploy({ web: 'good:3' }, { isPruning })
    site.rollBack(3)
    t.equal(historyJson(site.run(30)).Revisions[2]?.State, state)
  })
}

t.test(
  'a deployment waits for an unproven service although its files have been good',
  async (t) => {
    const site = new Site()
      .settle({ web: {}, db: {}, job: 'crash:100' })
      .settle({ web: {}, db: {} })
    site.cluster.submit({ type: 'service.remove', id: site.service('db').id })
    site.rollBack(1)
    site.deploy({ web: {}, db: {} })
    t.equal(outcomeOf(site), 'deploy to 2 watching: failed, good')
  },
)

t.test('a service that a commit adds must run for a minute', async (t) => {
  const site = new FollowedSite({ web: 'good:1' })
  t.equal(site.run(55).describe(), 'main; deploying c1')
  t.equal(site.run(15).describe(), 'main at c1')
})

for (const [what, change] of [
  [
    'removed',
    (site: Site) => site.cluster.submit({ type: 'service.remove', id: site.service('web').id }),
  ],
  [
    'stopped',
    (site: Site) =>
      update(site.cluster, site.service('web').id, withStop(site.service('web').spec)),
  ],
  ['given another image', (site: Site) => site.change('web', { image: 'good:3' })],
] as const) {
  t.test(`a revision is not good if an awaited service was ${what} by hand`, async (t) => {
    const site = new Site()
    site.deploy({ web: 'good:2', db: 'good:1' })
    change(site)
    t.equal(outcomeOf(site.run(30)), 'deploy to 1 finished: unproven')
  })
}

t.test('a revision is not good if a service was changed by hand between its batches', async (t) => {
  const site = new Site()
  site.deploy({ web: 'good:1', ...many('good:1') })
  site.change('web', { image: 'good:2' })
  t.equal(outcomeOf(site.run(30)), 'deploy to 1 finished: unproven')
})

t.test('a revision can become good after an awaited service was scaled by hand', async (t) => {
  const site = new Site()
  site.deploy({ web: 'good:1' })
  update(site.cluster, site.service('web').id, specOf('web', replicas(2)))
  t.equal(outcomeOf(site.run(30)), 'deploy to 1 finished: good')
})

t.test(
  "a deploy key's revision does not fail for a service that the key cannot reach",
  async (t) => {
    const site = new Site()
    site.deploy({ other: { image: 'crash:3000', rest: { name: 'other' } } })
    site.deploy({ web: 'good:1' }, { author: site.createKey() })
    t.equal(historyJson(site.run(60)).Rollout.State, 'finished')
  },
)

t.test('a failure is noticed while another service is still starting', async (t) => {
  const site = new Site().settle({ db: slow, web: 'crash:100' })
  t.match(historyJson(site).Rollout.Failure, /^shop_web: /)
})

t.test('a failed revision becomes good when its service recovers', async (t) => {
  const site = new Site()
  site.deploy({ web: 'good:1' })
  for (let kills = 0; kills < 3; kills++) {
    while (site.images()['web'] === '') site.run(1)
    site.cluster.kill('shop_web.1', 1)
  }
  t.equal(outcomeOf(site.run(1)), 'deploy to 1 failed: failed')
  t.equal(outcomeOf(site.run(90)), 'deploy to 1 finished: good')
})

t.test('a new leader watches for a full period before it calls a revision good', async (t) => {
  const site = new Site()
  site.deploy({ web: 'good:1' })
  site.run(3).cluster.changeLeader()
  t.equal(outcomeOf(site.run(4)), 'deploy to 1 watching: deploying')
  t.equal(outcomeOf(site.run(2)), 'deploy to 1 finished: good')
})

t.test('a new leader does not delay a failure', async (t) => {
  const site = new Site()
  site.deploy({ web: { task: { restart: { condition: 'none' } } } })
  site.run(1).cluster.changeLeader()
  site.cluster.kill('shop_web.1', 1)
  t.equal(outcomeOf(site.run(1)), 'deploy to 1 failed: failed')
})

/** Makes the node w1 report that a reboot has ended its tasks. */
function reportReboot({ cluster }: Site): void {
  const { nowMs } = cluster
  const status = { state: 'failed', cause: 'machine', atMs: nowMs, message: 'started' } as const
  const reports = cluster.view.all('task').map(({ id }) => ({ id, status }))
  cluster.hear({ type: 'reported', nowMs, nodeId: asId('w1'), reports, sentAtMs: nowMs })
}

for (const [what, disturb, state] of [
  ['one crash', (site: Site) => site.cluster.kill('shop_web.1', 1), 'failed'],
  ['a reboot', reportReboot, 'unproven'],
  ['no incident', () => undefined, 'unproven'],
] as const) {
  t.test(`a revision that is replaced after ${what} counts as ${state}`, async (t) => {
    const site = new Site()
    site.deploy({ web: { task: { placement: { constraints: ['node.id==w1'] } } } })
    disturb(site.run(2))
    site.run(1).deploy({ db: 'good:1' })
    t.equal(outcomeOf(site), `deploy to 2 watching: ${state}, deploying`)
  })
}

t.test('a revision that is replaced is not blamed for a crash of its predecessor', async (t) => {
  const site = new Site()
  site.deploy({ web: 'crash:100' })
  site.run(2).deploy({ web: slow })
  site.run(1).deploy({ db: 'good:1' })
  t.equal(outcomeOf(site), 'deploy to 3 watching: failed, unproven, deploying')
})

t.test('a revision that is replaced between its batches counts as failed', async (t) => {
  const site = new Site()
  site.deploy(many('good:1'))
  site.deploy({ web: 'good:1' }, { isPruning: false })
  t.match(historyJson(site).Revisions[0]?.Failure, /replaced before it had been applied completely/)
})
