// A change warns exactly if it stops a job that is still running.

import t from 'tap'
import { Shops, shop, withLabels } from './support/shops.ts'

/** Returns a fleet in which the migration of release 2 has ended on a, and hangs on b and c. */
function migrating(labels = {}): Shops {
  const shops = new Shops().settle(shop(1)).fail('b job 2', 'good:0').fail('c job 2', 'good:0')
  const { job, web } = shop(2)
  shops.deploy({ job: withLabels(job, labels), web })
  return shops.run(20)
}

const ofJobs = (warnings: readonly string[]) => warnings.filter((each) => each.startsWith('Job '))

for (const [name, change, isStopping] of [
  ['a new release', (shops) => shops.deploy(shop(3)), true],
  ['a release with the same migration', (shops) => shops.deploy(shop(3, { schema: 2 })), true],
  ['a rollback of the stack', (shops) => shops.rollBack(), true],
  ['an update of the job', (shops) => shops.change('job', { image: 'done:1000_9' }), true],
  ['a rollback of the job', (shops) => shops.rollBackService('job'), true],
  ['a new label of the job', (shops) => shops.change('job', { labels: { team: 'a' } }), false],
  ['an update of another service', (shops) => shops.change('web', { image: 'good:0_9' }), false],
] as const satisfies readonly [string, (shops: Shops) => readonly string[], boolean][]) {
  t.test(name, async (t) => {
    const shops = migrating()
    const { view } = shops.cluster
    const hanging = view
      .tasksOfService(shops.service('job').id)
      .filter(({ status }) => status.state === 'running')
    const warnings = ofJobs(change(shops))
    // A box loses its run at its turn, and one box that hangs again delays the next.
    shops.cluster.advance(180_000)
    const kept = hanging.filter(({ id }) => view.get('task', id)?.status.state === 'running')
    t.same([hanging.length, kept.length], [2, isStopping ? 0 : 2])
    t.equal(warnings.length, Number(isStopping))
    if (isStopping) t.match(warnings[0], /^Job shop_job is still running\. A new run/)
  })
}

t.test('a finished job causes no warning', async (t) => {
  t.same(ofJobs(new Shops().settle(shop(1)).deploy(shop(2))), [])
})

t.test('a change names the boxes that were lost during their migration', async (t) => {
  const shops = migrating().cut('b').cut('c').run(120)
  t.match(ofJobs(shops.deploy(shop(3))), [/was still running when the cluster lost b, c\./])
  t.equal(shops.run(60).repair('b', 'c').run(180).versions(), '3 3 3')
  t.same(ofJobs(shops.deploy(shop(4))), [])
})

t.test('a pilot warns only about its own boxes', async (t) => {
  const warningsOf = (box: string) =>
    ofJobs(migrating().deploy(shop(3), { only: [`node.id==${box}`] }))
  t.same([warningsOf('a').length, warningsOf('b').length], [0, 1])
})

t.test('an update lets a scheduled job finish', async (t) => {
  const shops = migrating({ 'skep.schedule': '* * * * *' }).run(120)
  t.ok(shops.starts.includes('b job 2'))
  t.same(ofJobs(shops.change('job', { image: 'done:1000_9' })), [])
})
