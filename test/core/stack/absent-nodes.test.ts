// An absent node counts neither for nor against a version.

import t from 'tap'
import { everywhere, Fleet, release } from './support/fleet.ts'
import { historyJson, outcomeOf } from './support/outcome.ts'

const web = (image: string) => ({ web: everywhere(image) })

t.test('a rollback restores the last good version while a node is down', async (t) => {
  const fleet = new Fleet('a', 'b').settle(web('good:1')).settle(web('good:2')).cut('b').run(30)
  fleet.settle(web('good:3')).settle(web('good:4')).settle(web('crash:500'))
  t.same(fleet.actual(), ['good:4', 'good:2'])
  t.same(fleet.repair('b').run(30).actual(), ['good:4', 'good:4'])
})

t.test(
  'a replica that waits for the node with its volume does not hide a good version',
  async (t) => {
    const rest = { ...everywhere('').rest, mode: { type: 'replicated', replicas: 2 } } as const
    const db = (image: string) => ({
      web: { ...everywhere(image), data: ['d{{.Task.Slot}}'], rest },
    })
    const fleet = new Fleet('a', 'b').settle(db('good:1')).settle(db('good:2')).cut('b').run(60)
    fleet.settle(db('good:3')).settle(db('crash:500'))
    t.same(fleet.actual(), ['good:3', 'good:2'])
    t.equal(outcomeOf(fleet), 'deploy to 4 failed: good, good, good, failed')
  },
)

for (const isReboot of [false, true]) {
  t.test(
    `versions deployed without any node are judged when one returns${isReboot ? ' after a reboot' : ''}`,
    async (t) => {
      const fleet = new Fleet('a', 'b')
        .settle(web('good:1'))
        .settle(web('good:2'))
        .cut('a', 'b')
        .run(30)
      fleet.settle(web('crash:400')).settle(web('crash:500'))
      t.equal(outcomeOf(fleet), 'deploy to 4 watching: good, good, unproven, deploying')
      t.equal(historyJson(fleet).Rollout.AwaitsNodes, true)
      fleet.cluster.restart('a', { isReboot })
      t.same(fleet.repair('a').run(30).actual(), ['good:2', 'good:2'])
      t.equal(outcomeOf(fleet), 'deploy to 4 failed: good, good, unproven, failed')
    },
  )
}

t.test('an update whose only node drops out is not completed', async (t) => {
  const fleet = new Fleet('a').settle(web('good:1')).cut('a')
  fleet.settle(web('crash:500'), { isGuarded: true })
  t.equal(fleet.service('web').updateStatus?.state, 'updating')
  t.equal(outcomeOf(fleet.repair('a').run(40)), 'return to 1 finished: good, failed')
})

for (const [image, outcome] of [
  ['slow:15000', 'deploy to 2 finished: good, good'],
  ['slow:900000', 'return to 1 finished: good, failed'],
]) {
  t.test(`the time limit for ${image} starts when a node returns`, async (t) => {
    const fleet = new Fleet('a').settle(web('good:1')).cut('a').run(30)
    fleet.settle(web(image), { isGuarded: true, timeoutMs: 30_000 }).run(700)
    t.equal(outcomeOf(fleet), 'deploy to 2 watching: good, deploying')
    t.equal(outcomeOf(fleet.repair('a').run(90)), outcome)
  })
}

t.test(
  'a service that no node is meant to run does not keep a revision from being good',
  async (t) => {
    t.equal(
      outcomeOf(new Fleet().settle({ ...web('good:1'), db: 'good' })),
      'deploy to 1 finished: good',
    )
  },
)

for (const isEarly of [true, false]) {
  t.test(
    `a node that joins ${isEarly ? 'during' : 'after'} an update that no node has tried is monitored`,
    async (t) => {
      const fleet = new Fleet('a').settle(web('good:1')).cut('a').run(30)
      if (isEarly) fleet.join('b')
      fleet.settle(web('crash:500'))
      if (!isEarly) fleet.join('b').run(30)
      t.same(fleet.actual(), ['good:1', 'good:1'])
    },
  )
}

t.test('a stack that is deployed before its first node joins is judged on that node', async (t) => {
  const fleet = new Fleet().settle(web('crash:500'))
  t.equal(outcomeOf(fleet), 'deploy to 1 watching: deploying')
  t.equal(outcomeOf(fleet.join('a').run(60)), 'deploy to 1 failed: failed')
})

t.test('a node on which a scheduled job cannot start does not stop the schedule', async (t) => {
  const labels = { 'skep.schedule': '* * * * *', 'skep.depends-on': 'shop_job:completed' }
  const { job } = release(1)
  const fleet = new Fleet('a', 'b')
  fleet.deploy({ job, report: { ...job, labels } })
  fleet.run(2).kill('b', 'job').run(300)
  t.equal(fleet.cluster.worker('a').startCount, 6)
})

t.test('an update stays open while its nodes are silent but not yet down', async (t) => {
  for (const seconds of [0, 1, 2, 3]) {
    const fleet = new Fleet('a', 'b', 'c').settle(release(1))
    fleet.deploy(release(2, { web: 'crash:500' }))
    fleet.run(seconds).cut('a', 'b', 'c').run(30)
    t.equal(fleet.repair('a').run(60).actual()[0], 'good:0_1', `cut after ${seconds} seconds`)
  }
})

for (const availability of ['drain', 'pause']) {
  t.test(`an update is monitored when the only node ends its ${availability}`, async (t) => {
    const fleet = new Fleet('a').settle(web('good:1'))
    const set = (availability: string): Fleet => {
      const { id, version, spec } = fleet.cluster.view.get('node', 'a')
      fleet.cluster.submit({ type: 'node.update', id, version, spec: { ...spec, availability } })
      return fleet
    }
    fleet.deploy(web('slow:9000'))
    set(availability).run(1).settle(web('crash:500'))
    t.same(set('active').run(40).actual(), ['good:1'])
  })
}
