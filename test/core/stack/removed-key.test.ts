// Tests that nothing which a removed access key has left behind goes unmentioned.

import t from 'tap'
import { present } from '../../../core/base/assert.ts'
import { listedKeys } from '../../../core/command/access/key.ts'
import { remainsOf } from '../../../core/command/access/key-remains.ts'
import { oneOffLabel } from '../../../core/object/one-off.ts'
import { withStop } from '../../../core/spec/stopped.ts'
import { keyCommand, serviceSpec } from '../command/access/support.ts'
import { create } from '../machine/support/one-service.ts'
import { historyJson } from './support/outcome.ts'
import { SharedSite } from './support/shared-site.ts'
import { specOf } from './support/site.ts'

const labels = { [oneOffLabel]: 'shop_web' }

function remains({ cluster: { view } }: SharedSite, name: string): readonly string[] {
  const key = present(
    listedKeys(view).find((each) => each.name === name),
    name,
  )
  return remainsOf(view, key).map(({ Kind, Name }) => `${Kind} ${Name}`)
}

t.test('the remains of a deploy key are all services of its stack', async (t) => {
  const site = new SharedSite().settle({ job: {} })
  for (const spec of [
    specOf('job', { labels, rest: { name: 'shop_run' } }),
    specOf('job', {
      labels: { ...labels, 'skep.schedule': '@daily' },
      rest: { name: 'shop_cron' },
    }),
    specOf('disguised', { labels }),
    withStop(specOf('web', {})),
  ])
    create(site.cluster, spec)
  t.strictSame(remains(site, 'shop'), [
    'scheduled job shop_cron',
    'service shop_disguised',
    'job shop_job',
    'one-off job shop_run',
    'stopped service shop_web',
  ])
})

t.test('an expired admin key may have left any later change, and a read key none', async (t) => {
  const site = new SharedSite().run(30)
  site.cluster.submit({ ...keyCommand('boss', { role: 'admin' }), lifetimeMs: 1_000 })
  site.cluster.submit(keyCommand('viewer', { role: 'read' }))
  create(site.cluster, serviceSpec('miner'))
  t.strictSame([remains(site.run(30), 'boss'), remains(site, 'viewer')], [['service miner'], []])
})

t.test('a deployment with --prune names the one-off jobs, and lets them run', async (t) => {
  const site = new SharedSite().settle({ web: 'good:1' })
  for (const spec of [
    specOf('job', { labels }),
    specOf('disguised', { labels }),
    serviceSpec('bank_run', { labels }),
  ])
    create(site.cluster, spec)
  t.match(site.deploy({ web: 'good:2' }).join(), '"agent service rm shop_disguised shop_job"')
  t.ok(site.run(30).service('job'))
  t.notMatch(JSON.stringify(site.history), 'shop_job', 'the revision outlives the job')
})

t.test('a rollback says when it may restore the work of a removed key', async (t) => {
  const site = new SharedSite().settle({ web: 'good:1' })
  site.settle({ web: 'good:2' }, { author: site.author }).change('web', { image: 'good:3' })
  site.run(30).removeKey()
  site.run(1).createKey()
  site.settle({ web: 'crash:100' }, { isGuarded: true })
  const isWarned = (warnings: readonly string[]): boolean =>
    /key that has since been removed/.test(warnings.join())
  t.ok(isWarned(historyJson(site).Rollout.Warnings))
  t.strictSame(
    [1, 2, 3].map((number) => isWarned(site.rollBack(number))),
    [false, true, true],
  )
})

t.test('a slow container of a removed service stays listed while its node is away', async (t) => {
  const site = new SharedSite()
  const [container, placement] = [{ stopGraceNs: 3_600e9 }, { constraints: ['node.hostname==w1'] }]
  const id = create(
    site.cluster,
    specOf('web', { image: 'busy:900000', container, task: { placement } }),
  )
  const seen = () => [
    remains(site, 'shop'),
    site.notes().filter((each) => /removed service/.test(each)),
  ]
  site.run(10).cluster.cut('w1')
  site.run(600).cluster.submit({ type: 'service.remove', id })
  site.run(60)
  t.match(seen(), [
    ['stopping task shop_web'],
    [/on w1, .* after the node returns.* kill shop_web\.1\./],
  ])
  site.cluster.repair('w1')
  site.run(60)
  t.match(seen(), [['stopping task shop_web'], [/may take 1h0m0s to stop\. /]])
  site.run(1_000)
  t.strictSame(seen(), [[], []])
})
