// Each node runs a global job before the global service that waits for that job.
//
//   SEEDS=200 node test/core/stack/node-migrations.test.ts     tries more stories

import t from 'tap'
import { below, numberedRandom } from '../../../core/base/random.ts'
import { reportedFeatures } from '../../../core/schedule/features.ts'
import { countTasks } from '../../../core/status/task-counts.ts'
import { chance, pick } from '../../support/fuzz/corrupt.ts'
import { seeds } from '../../support/seeds.ts'
import { networkSpec } from '../command/access/support.ts'
import { everywhere, Fleet, release } from './support/fleet.ts'
import { outcomeOf } from './support/outcome.ts'
import { Shops, shopWithDatabase } from './support/shops.ts'

for (const awaySeconds of [0, 30]) {
  t.test(
    `a node that left ${awaySeconds} s before a deployment migrates first, like a new one`,
    async (t) => {
      const fleet = new Fleet('a', 'b').settle(release(1)).cut('b').run(awaySeconds)
      fleet.settle(release(2)).repair('b').join('c').run(30)
      t.same(fleet.actual(), ['good:0_2', 'good:0_2', 'good:0_2'])
      t.same([...fleet.unmigrated], [])
    },
  )
}

t.test('a migration that started unnoticed is neither interrupted nor repeated', async (t) => {
  const fleet = new Fleet('a')
  fleet.deploy(release(1, { job: 'done:60000' }))
  fleet.cluster.advance(50)
  fleet.cut('a').run(30).cluster.restart('a', { isReboot: false, listMs: 3_000 })
  t.same(fleet.repair('a').run(20).actual('job'), ['done:60000_1'])
  t.equal(fleet.cluster.worker('a').startCount, 1)
})

t.test('a late node whose migration fails keeps its version, and affects no other', async (t) => {
  const fleet = new Fleet('a', 'b', 'c').settle(release(1)).cut('b', 'c').run(30)
  fleet.settle(release(2)).repair('b').run(2)
  fleet.cluster.kill('shop_job.0', 1)
  t.same(fleet.run(30).repair('c').run(30).actual(), ['good:0_2', 'good:0_1', 'good:0_2'])
})

t.test('a migration that fails during the deployment rolls the service back', async (t) => {
  const fleet = new Fleet('a', 'b').settle(release(1)).settle(release(2, { job: 'crash:500' }))
  t.same(fleet.actual(), ['good:0_1', 'good:0_1'])
  t.equal(fleet.service('web').updateStatus?.state, 'rollback_completed')
})

t.test('whichever nodes are absent, all end on the last version that ran well', async (t) => {
  for (const seed of seeds(Number(process.env['SEEDS'] ?? 3))) {
    const random = numberedRandom(seed)
    const fleet = new Fleet('a', 'b').settle(release(1))
    const away = new Set<string>()
    const story: string[] = []
    let [good, latest] = ['good:0_1', 'good:0_1']
    for (let step = 2; step < 20; step++) {
      const box = pick(random, fleet.boxes)
      const action = pick(random, ['toggle', 'toggle', 'toggle', 'reboot', 'leader', 'nothing'])
      if (step === 12) fleet.join('c')
      else if (action === 'reboot') fleet.cluster.restart(box, { isReboot: true })
      else if (action === 'leader') fleet.cluster.changeLeader()
      else if (action === 'toggle' && away.delete(box)) fleet.repair(box)
      else if (action === 'toggle' && away.add(box)) fleet.cut(box)
      story.push(`${step} ${action} ${box}`)
      if (chance(random, 2)) {
        const web = chance(random, 2) ? 'crash:500' : 'good:0'
        const isGuarded = chance(random, 2)
        fleet.run(below(random, 3)).deploy(release(step, { web }), { isGuarded })
        latest = `${web}_${step}`
        story.push(`${latest} ${isGuarded}`)
      }
      fleet.run(70)
      if (away.size < fleet.boxes.length && latest.startsWith('good')) good = latest
      const wrong = fleet
        .actual()
        .filter((image, at) => !away.has(fleet.boxes[at]) && image !== good)
      if (wrong.length > 0) {
        t.fail(`seed ${seed}: expected ${good}, found ${wrong} after ${story.join(', ')}`)
        break
      }
    }
    t.same([...fleet.unmigrated], [], `seed ${seed}`)
  }
})

t.test(
  'a node whose task ended while it was down runs the old version until it has migrated',
  async (t) => {
    const fleet = new Fleet('a', 'b').settle(release(1)).cut('b').run(30)
    const { id, status } = fleet.cluster.view
      .tasksOfNode('b')
      .find((each) => each.serviceName === 'shop_web')
    // After a reboot, the node no longer knows the container.
    const reports = [{ id, status: { state: 'failed', atMs: status.atMs, message: '' } }]
    fleet.cluster.submit({ type: 'tasks.report', nodeId: 'b', reports })
    fleet.settle(release(2)).repair('b').run(2).cluster.kill('shop_job.0', 1)
    t.same(fleet.run(30).actual(), ['good:0_2', 'good:0_1'])
  },
)

t.test('a rollback waits for a migration that the node is running again', async (t) => {
  const fleet = new Fleet('a').settle(release(1)).settle(release(2))
  fleet.rollBack(1)
  t.same([fleet.run(2).actual('job'), fleet.actual()], [['done:3000_1'], ['good:0_2']])
  fleet.cluster.kill('shop_job.0', 1)
  t.same(fleet.run(10).actual(), ['good:0_1'], 'but a failure does not prevent the rollback')
})

t.test('a failure on one node does not interrupt the migration of another', async (t) => {
  const fleet = new Fleet('a', 'b').settle(release(1))
  fleet.deploy(release(2, { job: 'done:40000' }), { isGuarded: true })
  fleet.run(2).kill('a', 'job').run(20)
  t.equal(fleet.history.rollout.intent, 'return')
  t.same(fleet.actual('job'), ['', 'done:40000_2'])
  t.equal(outcomeOf(fleet.run(60)), 'return to 1 finished: good, failed')
})

t.test('a rollback interrupts a migration that hangs on every node', async (t) => {
  const fleet = new Fleet('a', 'b').settle(release(1))
  fleet.settle(release(2, { job: 'good:0' }), { isGuarded: true, timeoutMs: 30_000 })
  t.same(fleet.run(30).actual('job'), ['', ''])
})

t.test(
  'a version that was superseded while it waited for its migration never starts',
  async (t) => {
    const fleet = new Fleet('a', 'b').settle(release(1, { job: 'done:900000' }))
    fleet.settle(release(2))
    t.equal(fleet.cluster.worker('b').startCount, 3, 'two migrations and one application')
  },
)

t.test('a late node whose migration hangs does not hold up other late nodes', async (t) => {
  const fleet = new Fleet('a', 'b', 'c').settle(release(1)).cut('b', 'c').run(30)
  fleet
    .settle(release(2, { job: 'good:0' }))
    .kill('a', 'job', 0)
    .run(30)
  fleet.repair('b').run(10).repair('c').run(10).kill('c', 'job', 0)
  t.same(fleet.run(30).actual(), ['good:0_2', 'good:0_1', 'good:0_2'])
})

t.test('a new node whose migration fails counts as a missing replica', async (t) => {
  const fleet = new Fleet('a').settle(release(1)).join('b').run(2).kill('b', 'job').run(10)
  t.match(countTasks(fleet.cluster.view, fleet.service('web')), { running: 1, desired: 2 })
})

t.test('a deployment repeats a job whose labels alone have changed', async (t) => {
  const fleet = new Fleet('a').settle(release(1)).join('b').run(2).kill('b', 'job').run(10)
  const { job, web } = release(1)
  fleet.settle({ job: { ...job, labels: { team: 'till' } }, web })
  t.same(fleet.actual(), ['good:0_1', 'good:0_1'])
})

t.test('a failed deployment names the node', async (t) => {
  const fleet = new Fleet('a', 'b').settle(release(1))
  fleet.deploy(release(2))
  fleet.run(2).kill('b', 'job').run(30)
  t.match(fleet.history.revisions.at(-1).failure, / on b\b/)
})

t.test(
  'a migration that was about to start waits for its database after a power cut',
  async (t) => {
    const fleet = new Shops('a').settle(shopWithDatabase({ db: 1, job: 1, web: 1 }))
    const { cluster } = fleet
    const isReleased = (): boolean =>
      cluster.view
        .tasksOfService(fleet.service('job').id)
        .some(
          ({ desiredState, status }) => desiredState === 'complete' && status.state !== 'complete',
        )
    cluster.lagMsOf = () => 3_000
    fleet.deploy(shopWithDatabase({ db: 1, job: 2, web: 2 }))
    while (!isReleased()) cluster.advance(100)
    fleet.run(1.5).takeStarts()
    fleet.reboot('a').run(90)
    t.same(
      fleet.starts.filter((each) => /db|job/.test(each)),
      ['a db 1', 'a job 2'],
    )
  },
)

t.test('a box does not start an old version whose successor stops waiting too', async (t) => {
  const onBoxes = (image: string, dependsOn?: string) => {
    const { labels, task, ...rest } = everywhere(image, dependsOn)
    return {
      ...rest,
      labels: { ...labels, 'io.skep.stack.each-node': 'true', 'skep.ingress.scope': 'node' },
      task: { ...task, networks: [{ target: 'shop_net' }] },
    }
  }
  const shop = (version: number) => ({
    db: onBoxes(`well:5000_${version}`),
    web: onBoxes(`good:0_${version}`, 'shop_db:healthy'),
  })
  const networks = [{ ...networkSpec('shop_net'), driver: { name: 'bridge', options: {} } }]
  const fleet = new Fleet()
  fleet.cluster.plugins = reportedFeatures('docker')
  fleet.join('a').run(1).settle(shop(1), { networks }).run(60).deploy(shop(2), { networks })
  fleet.run(2).kill('a', 'web')
  const seen = new Set<string>()
  for (let step = 0; step < 200; step++) {
    fleet.cluster.advance(50)
    seen.add(fleet.actual().join())
  }
  t.same([...seen], ['', 'good:0_2'])
})
