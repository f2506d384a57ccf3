// Tests that a box without a label for skep.node-env keeps its old tasks, and delays no other box.

import t from 'tap'
import { judgeService } from '../../../core/stack/verdict.ts'
import { everywhere, release } from './support/fleet.ts'
import { LabelledFleet, withEnv } from './support/labelled-fleet.ts'
import type { Entry } from './support/site.ts'

const shops = () => new LabelledFleet({ a: {}, b: { site: 'rom', till: '1' } })
const job = release(2).job as Entry

for (const order of ['stop-first', 'start-first'] as const) {
  for (const key of ['web', 'job']) {
    t.test(`a ${order} update passes a box that lacks the label of ${key}`, async (t) => {
      const web = release(2).web as Entry
      const next = {
        job,
        web: { ...web, rest: { ...web.rest, update: { ...web.rest?.update, order } } },
      }
      const fleet = shops().settle(release(1))
      fleet
        .settle({ ...next, [key]: withEnv(next[key]) }, { isGuarded: true, timeoutMs: 60_000 })
        .run(120)
      const mixed = ['good:0_1', 'good:0_2']
      t.same(fleet.actual(), mixed)
      t.equal(
        judgeService(fleet.cluster.view, fleet.service('web'), fleet.cluster.nowMs).type,
        'good',
      )
      t.match(fleet.problems(600_000).join(), '--label-add site=VALUE a')
      fleet.cluster.kill(fleet.tasksOn('a')[0].id, 1)
      t.same(fleet.run(30).actual(), mixed, 'the old version restarts after a crash')
      fleet.cut('a').run(120).repair('a').cluster.restart('a', { isReboot: true })
      t.same(fleet.run(30).actual(), mixed, 'and after a reboot')
      fleet.label('a', { site: 'ulm' })
      t.same(fleet.run(30).actual(), ['good:0_2', 'good:0_2'])
      t.same([...fleet.unmigrated], [])
    })
  }
}

t.test('an update passes a box whose agent is too old for the variables', async (t) => {
  const fleet = shops().settle({ web: everywhere('good:1') })
  fleet.label('a', { site: 'ulm' })
  fleet.cluster.plugins = []
  t.same(
    fleet
      .repair('a')
      .settle({ web: withEnv(everywhere('good:2')) })
      .run(60)
      .actual(),
    ['good:1', 'good:2'],
  )
})

t.test('a box that was switched off during the update returns to its old version', async (t) => {
  const fleet = shops()
    .settle({ web: everywhere('good:1') })
    .cut('a')
    .run(120)
  fleet.settle({ web: withEnv(everywhere('good:2')) })
  fleet.cluster.worker('a').isCut = false
  fleet.cluster.restart('a', { isReboot: true })
  t.same(fleet.run(60).actual(), ['good:1', 'good:2'])
})

t.test(
  'a version that no box could start is monitored when the first box gets the label',
  async (t) => {
    const fleet = shops().settle({ web: everywhere('good:1') })
    fleet.settle({ web: withEnv(everywhere('crash:100'), 'A=new') }).run(120)
    t.same(fleet.actual(), ['good:1', 'good:1'])
    t.equal(fleet.service('web').updateStatus?.state, 'updating')
    fleet.label('a', { new: '1' })
    t.same(fleet.run(60).actual(), ['good:1', 'good:1'])
    t.equal(fleet.service('web').updateStatus?.state, 'rollback_completed')
  },
)

t.test(
  'a box without the label holds up neither a schedule nor a service in the cloud',
  async (t) => {
    const scheduled = shops().settle({
      job: withEnv({ ...job, labels: { 'skep.schedule': '* * * * *' } }),
    })
    t.ok(Number(scheduled.run(300).service('job').job?.iteration) >= 3)
    const cloud = { labels: { 'skep.depends-on': 'shop_job:completed' } }
    t.equal(
      shops()
        .settle({ job: withEnv(job), cloud })
        .images().cloud,
      'good:1',
    )
  },
)

t.test('a job runs when a mistake in its variables is corrected', async (t) => {
  const fleet = shops().settle({ job: withEnv(job, 'SHOP=stie') })
  fleet.change('job', { labels: { 'skep.node-env': 'SHOP=site' } })
  t.same(fleet.run(2).env(), ['', 'SHOP=rom'])
})
