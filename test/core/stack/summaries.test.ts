// Tests that the lists and summaries of a stack say what its services and boxes are doing.

import t from 'tap'
import { conditionsOf } from '../../../core/status/conditions.ts'
import { countTasks } from '../../../core/status/task-counts.ts'
import { setNode } from '../machine/support/one-service.ts'
import { withEnv } from './support/labelled-fleet.ts'
import { only, Shops, shop } from './support/shops.ts'
import { Site } from './support/site.ts'

t.test('a nightly service counts as completed only after a successful run', async (t) => {
  const task = { restart: { condition: 'any', delayNs: 86_400e9 } }
  for (const [image, counts] of [
    ['done:1000', { running: 0, desired: 1, completed: 1 }],
    ['crash:1000', { running: 0, desired: 1, completed: 0 }],
    ['good:1', { running: 1, desired: 1, completed: 0 }],
  ]) {
    const site = new Site().settle({ web: { image, task } })
    t.same(countTasks(site.cluster.view, site.service('web')), counts, image)
  }
})

t.test('a nightly service still counts as completed after a drain of its node', async (t) => {
  const task = { restart: { condition: 'any', delayNs: 86_400e9 } }
  const site = new Site().settle({ web: { image: 'done:1000', task } })
  const [run] = site.cluster.view.tasksOfService(site.service('web').id)
  setNode(site.cluster, run.nodeId, 'drain')
  t.equal(countTasks(site.run(30).cluster.view, site.service('web')).completed, 1)
})

t.test('a box outside a pilot is held, even during its earlier migration', async (t) => {
  const shops = new Shops().settle(shop(1)).fail('b job 2', 'good:0').settle(shop(2))
  t.equal(shops.settle(shop(3), { only }).fleet.Summary, 'pilot revision 3 on 1 node, 2 held')
})

t.test("the boxes under another box's problem are named", async (t) => {
  const { cluster } = new Shops('ab').settle({
    web: withEnv({ ...shop(1).web, labels: { 'io.skep.stack.each-node': 'true' } }),
  })
  const { conditions } = conditionsOf(cluster.view, { nowMs: cluster.nowMs })
  t.match(JSON.stringify(conditions), /shop_web on a .*1 more task of shop_web is pending on b\./)
})

t.test('a revision is good as soon as the trial of its new service has ended', async (t) => {
  const site = new Site()
  site.deploy({ web: 'good:1' })
  while (site.images().web === '') site.run(0.05)
  t.same([site.run(4.8).history.good, site.run(0.5).history.good], [undefined, 1])
})
