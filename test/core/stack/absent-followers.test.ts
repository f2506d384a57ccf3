// Absent nodes neither delay nor judge the commits and images that a stack follows.

import t from 'tap'
import { everywhere, Fleet } from './support/fleet.ts'
import { FollowedSite } from './support/followed-site.ts'
import { pinned } from './support/site.ts'

t.test('a commit that no node can try is neither judged nor awaited by the next', async (t) => {
  const site = new FollowedSite({ web: everywhere('good:1') }).run(90)
  site.cluster.cut('w1')
  site.run(30).push({ web: everywhere('crash:500') })
  t.match(site.run(60).describe(), /^main at c1; deploying c2; waiting for a node to return$/)
  site.push({ web: everywhere('good:3') })
  t.same(site.run(10).applied, ['c1', 'c2', 'c3'])
  site.run(900).cluster.repair('w1')
  t.same([site.run(120).source.good, site.source.failures], ['c3', []])
  t.same(site.images(), { web: 'good:3' })
})

t.test('a commit that fails on the first node to return gives way to what ran', async (t) => {
  const site = new FollowedSite({ web: everywhere('good:1') }).run(90)
  site.cluster.cut('w1')
  for (let version = 2; version < 10; version++)
    site.run(30).push({ web: everywhere(`crash:${version}00`) })
  site.run(900).cluster.repair('w1')
  t.same([site.run(120).source.good, site.images()], ['c1', { web: 'good:1' }])
})

const labels = { 'skep.update': 'tag' }
const [first, second, third] = [1, 2, 3].map((version) => pinned('good:1', version))
const following = {
  web: { ...everywhere(first), labels },
  cloud: { image: first, labels, task: { placement: { constraints: ['node.role==manager'] } } },
}

t.test('an image is judged by the present nodes, and reaches the others later', async (t) => {
  const fleet = new Fleet('a', 'b').settle(following).cut('b')
  for (const image of [second, pinned('crash:500', 4), third])
    fleet.run(120).updateImage('web', image)
  t.same(fleet.run(120).repair('b').join('c').run(30).actual(), [third, third, third])
})

t.test('a task that is pending on an absent node delays no image', async (t) => {
  const fleet = new Fleet('a')
  const resources = { nanoCpus: 1e9, memoryBytes: 1 << 20, generic: [] }
  fleet.cluster.startWorker('small', { reported: { resources } })
  const reservations = { ...resources, memoryBytes: 1 << 30 }
  const task = { ...following.web.task, resources: { reservations } }
  fleet.settle({ web: { ...following.web, task } })
  t.throws(() => fleet.updateImage('web', second), /had not started/)
  fleet.cut('small').run(30).updateImage('web', second)
  t.same(fleet.run(120).actual(), [second])
})

t.test('an image update that has lost its nodes delays no other service', async (t) => {
  const fleet = new Fleet('a').settle(following)
  fleet.updateImage('web', second)
  fleet.cut('a').run(30).updateImage('cloud', second)
  t.equal(fleet.run(120).images()['cloud'], second)
})

t.test('a commit that awaits its nodes delays the image of no other service', async (t) => {
  const site = new FollowedSite(following).run(90)
  site.cluster.cut('w1')
  site.run(30).push({ ...following, web: everywhere('good:2') })
  site.run(30).updateImage('cloud', second)
  t.equal(site.run(120).images()['cloud'], second)
})

for (const [last, expected] of [
  [third, third],
  [pinned('crash:500', 3), first],
]) {
  t.test(`nodes that miss every check try ${last.split('@')[0]} when they return`, async (t) => {
    const fleet = new Fleet('a', 'b').settle(following).cut('a', 'b')
    for (const image of [pinned('crash:500', 2), last]) fleet.run(120).updateImage('web', image)
    t.same(fleet.run(120).repair('a', 'b').run(200).actual(), [expected, expected])
    fleet.settle({ ...following, web: everywhere('good:9') }).rollBack(1)
    t.same(fleet.run(30).actual(), [expected, expected], 'the revision names the image that ran')
  })
}
