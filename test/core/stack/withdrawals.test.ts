// Tests how revisions lose and regain the verdict "good" after their rollout has ended.

import t from 'tap'
import { withoutStop, withStop } from '../../../core/spec/stopped.ts'
import { create, spec as specOf } from '../machine/support/one-service.ts'
import { only, Shops, shop } from './support/shops.ts'
import { Site } from './support/site.ts'

const verdictsOf = ({ history }: Site): string =>
  history.revisions.map(({ verdict, failure }) => `${verdict}${failure ? '!' : ''}`).join(' ')

/** Makes the running version of `db` crash until the returned function is called. */
function breakDatabase(site: Site): () => void {
  const { cluster } = site
  const { imageOn } = cluster
  const { image } = site.service('db').spec.task.container
  cluster.imageOn = (node, task) =>
    task.serviceName === 'shop_db' && task.spec.container.image === image
      ? 'crash:1000'
      : imageOn(node, task)
  cluster.kill('shop_db.1', 1)
  site.run(60)
  return () => {
    cluster.imageOn = imageOn
    site.run(200)
  }
}

function deployed(...versions: readonly (readonly [number, number])[]): Site {
  const site = new Site()
  for (const [web, db] of versions) site.settle({ web: `good:${web}`, db: `good:${db}` })
  return site
}

t.test('all revisions with a crashing version fail together, and recover together', async (t) => {
  const site = deployed([1, 7], [1, 8], [2, 8])
  const repair = breakDatabase(site)
  t.equal(verdictsOf(site), 'good failed! failed!')
  t.equal(site.history.good, 1)
  t.equal(site.history.current, 3, 'nothing is rolled back')
  repair()
  t.equal(verdictsOf(site), 'good good good')
  t.equal(site.history.good, 3)
})

t.test('the loss of the only node with three crashes is no recovery', async (t) => {
  const site = new Site()
  const { cluster } = site
  for (const image of ['good:1', 'good:2'])
    site.settle({ web: { image, rest: { mode: { type: 'global' } } } })
  const crash = (node: string): void => {
    cluster.kill('shop_web.0', 1, node)
    site.run(12)
  }
  for (const node of ['w1', 'w1', 'w1']) crash(node)
  t.equal(verdictsOf(site), 'good failed!')
  cluster.switchOff('w1')
  for (const node of ['n1', 'n1']) crash(node)
  t.equal(verdictsOf(site), 'good failed!')
  t.equal(verdictsOf(site.run(60)), 'good good', 'the other node has run for 30 seconds')
})

t.test('a revision that had failed does not recover with another one', async (t) => {
  const site = deployed([1, 7])
  site.settle({ web: 'crash:1000', db: 'good:7' })
  site.settle({ web: 'good:2', db: 'good:7' })
  breakDatabase(site)()
  t.equal(verdictsOf(site), 'good failed! good')
})

t.test('a stop and a start do not make an old version new', async (t) => {
  const site = deployed([1, 7], [2, 7])
  site.cluster.advance(3 * 3_600_000)
  for (const change of [withStop, withoutStop]) {
    for (const { id, version, spec } of site.cluster.view.all('service'))
      site.cluster.submit({
        type: 'service.update',
        id,
        version,
        spec: change(spec),
        rollback: false,
      })
    site.run(60)
  }
  breakDatabase(site)
  t.equal(verdictsOf(site), 'good good')
})

t.test('an update delay does not postpone the verdict on a first deployment', async (t) => {
  const site = new Site()
  site.deploy({ web: { image: 'good:1', rest: { update: { delayNs: 600e9 } } } })
  t.equal(verdictsOf(site.run(30)), 'good')
})

t.test('only the same service withdraws a revision, and a job withdraws none', async (t) => {
  const site = deployed([8, 7], [1, 8])
  breakDatabase(site)
  t.equal(verdictsOf(site), 'good failed!')
  const other = new Site()
  other.settle({ web: 'good:1', job: 'done:1000' })
  other.cluster.imageOn = (_, { serviceName }) =>
    serviceName === 'shop_job' ? 'crash:500' : 'good'
  const { id, version, spec } = other.service('job')
  other.cluster.submit({ type: 'service.update', id, version, spec, rollback: false })
  t.equal(verdictsOf(other.run(120)), 'good')
})

t.test(
  'a rollout that is still open keeps its own verdict until it sees the failure',
  async (t) => {
    const site = deployed([1, 6], [1, 7])
    site.deploy({ web: 'well:900000', db: 'good:7' }, { isGuarded: true, timeoutMs: 3_600_000 })
    breakDatabase(site.run(5))
    t.equal(verdictsOf(site), 'good failed! failed!')
    t.equal(site.history.current, 1, 'the guard returns to a revision without that version')
  },
)

t.test('a version that was set by hand withdraws no current revision', async (t) => {
  const site = deployed([1, 7], [1, 8])
  const { id, version, spec } = site.service('db')
  const task = { ...spec.task, container: { ...spec.task.container, image: 'good:7' } }
  site.cluster.submit({
    type: 'service.update',
    id,
    version,
    spec: { ...spec, task },
    rollback: false,
  })
  const repair = breakDatabase(site.run(30))
  t.equal(verdictsOf(site), 'failed! good')
  t.same(site.history.rollout.awaited, {})
  repair()
  site.settle({ web: 'good:1', db: 'good:8' })
  t.equal(verdictsOf(site), 'failed! good')
})

t.test(
  'a pilot fails when its box keeps crashing after the trial, and does not become good',
  async (t) => {
    const site = new Shops('ab')
    site.settle(shop(1))
    site.settle(shop(2, { schema: 1 }), { only })
    site.fail('a web 2').cluster.kill('shop_web.0', 1, 'a')
    t.equal(verdictsOf(site.run(60)), 'good failed!')
    site.faults.clear()
    t.equal(verdictsOf(site.run(200)), 'good unproven')
  },
)

t.test('a revision fails when the boxes that return fall back from it', async (t) => {
  const site = new Shops('abc')
  site.settle(shop(1))
  const returns = ['b', 'c'].map((box) => site.fail(`${box} web 2`).cluster.switchOff(box))
  site.run(120).settle(shop(2, { schema: 1 }))
  t.equal(verdictsOf(site), 'good good')
  for (const switchOn of returns) switchOn()
  t.equal(verdictsOf(site.run(120)), 'good failed!')
})

t.test('a service outside a stack has no revision to lose', async (t) => {
  const site = deployed([1, 7])
  create(site.cluster, specOf('crash:1000'))
  t.equal(verdictsOf(site.run(60)), 'good')
})
