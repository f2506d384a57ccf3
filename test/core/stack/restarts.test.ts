// Tests `restart: true` in `depends_on`.

import t from 'tap'
import { asId } from '../../../core/base/id.ts'
import { restartAfterLabel } from '../../../core/object/dependency.ts'
import { rulesLabel } from '../../../core/object/stack.ts'
import { withRestartedDependents } from '../../../core/stack/order.ts'
import { formatPlan } from '../../../core/stack/plan-json.ts'
import { everywhere } from './support/fleet.ts'
import { many } from './support/outcome.ts'
import { onEachNode, only, Shops, withLabels } from './support/shops.ts'
import { type Entry, type Services, specOf } from './support/site.ts'

function after(dependency: string, entry: Entry = { image: 'good:0_1' }): Entry {
  const name = `shop_${dependency.split(':')[0]}`
  return withLabels(entry, { 'skep.depends-on': `shop_${dependency}`, [restartAfterLabel]: name })
}

/** Returns the starts since the last call in their order, for one box or for all nodes. */
function starts(fleet: Shops, box = ''): string {
  const taken = fleet.starts.filter((each) => each.startsWith(box))
  for (const each of taken) fleet.starts.splice(fleet.starts.indexOf(each), 1)
  return taken.map((each) => each.replace(/^\S+ /, '')).join(', ')
}

function deployed(services: Services, boxes = 'a'): Shops {
  const fleet = new Shops(boxes).settle(services)
  fleet.takeStarts()
  return fleet
}

for (const condition of ['started', 'healthy', 'healthy:optional']) {
  const project = (version: number, { db = 'slow:5000', web = 1 } = {}): Services => ({
    db: { image: `${db}_${version}`, rest: { mode: { type: 'replicated', replicas: 2 } } },
    web: after(`db:${condition}`, { image: `good:0_${web}` }),
  })
  const perNode = (version: number): Services => ({
    db: onEachNode(everywhere(`busy:3000_${version}`)),
    web: after(`db:${condition}`, onEachNode(everywhere('good:0_1'))),
  })

  t.test(`a dependent restarts once, after all replicas (${condition})`, async (t) => {
    const site = deployed(project(1))
    t.has(formatPlan(site.propose(project(2)).plan).Steps[1], {
      Action: 'update',
      Details: ['restarts after shop_db'],
    })
    t.equal(starts(site.settle(project(2)).run(30)), 'db 2, db 2, web 1')
    t.equal(starts(site.settle(project(2))), '')
    t.same([site.history.good, site.problems()], [2, []])
    site.cluster.kill('shop_db.1', 1)
    t.equal(starts(site.run(30)), 'db 2', 'a crash restarts nothing else')
    site.rollBack()
    t.equal(starts(site.run(60)), 'db 1, db 1, web 1')
    t.equal(starts(site.settle(project(3, { web: 3 })).run(30)), 'db 3, db 3, web 3')
    site.rollBack()
    t.equal(starts(site.run(60)), 'db 1, db 1, web 1')
  })

  t.test(`a dependent keeps running while the update fails (${condition})`, async (t) => {
    const site = deployed(project(1))
    t.equal(starts(site.settle(project(2, { db: 'broken:0' })).run(700)), '')
    site.cluster.kill('shop_web.1', 1)
    t.equal(starts(site.run(30)), 'web 1', 'it also recovers from a crash')
    t.equal(starts(site.settle(project(3)).run(30)), 'db 3, db 3, web 1')
    t.equal(site.history.good, 3)
  })

  t.test(`an automatic return leaves the dependent working (${condition})`, async (t) => {
    const site = deployed(project(1))
    site.settle(project(2, { db: 'crash:500' }), { isGuarded: true }).run(200)
    t.match(starts(site), /db 1, web 1$/)
    t.same([site.history.current, site.service('web').updateStatus?.state], [1, 'completed'])
  })

  t.test(`each box restarts its dependent when it gets the update (${condition})`, async (t) => {
    const fleet = deployed(perNode(1), 'abc').cut('c').run(90).settle(perNode(2), { only })
    t.same([starts(fleet, 'a'), starts(fleet)], ['db 2, web 1', ''])
    fleet.rollBack()
    t.same([starts(fleet.run(40), 'a'), starts(fleet)], ['db 1, web 1', ''])
    fleet.settle(perNode(3), { only }).takeStarts()
    t.same([starts(fleet.promote().run(40), 'b'), starts(fleet)], ['db 3, web 1', ''])
    t.equal(fleet.history.good, 3)
    t.same([starts(fleet.run(700).repair('c').run(40), 'c'), starts(fleet)], ['db 3, web 1', ''])
  })
}

t.test('a dependent keeps its task until the new dependency is healthy', async (t) => {
  const site = deployed({ db: 'good:0_1', web: after('db:healthy') })
  t.equal(starts(site.settle({ db: 'well:40000_2', web: after('db:healthy') })), 'db 2')
  t.equal(site.images()['web'], 'good:0_1')
  t.equal(starts(site.run(20)), 'web 1')
})

t.test('adding the option, or scaling the dependency, restarts nothing', async (t) => {
  const site = deployed({ db: 'good:0_1', web: 'good:0_1' })
  const db: Entry = { image: 'good:0_1', rest: { mode: { type: 'replicated', replicas: 2 } } }
  t.equal(starts(site.settle({ db, web: after('db') })), 'db 1')
})

t.test('a job restarts its dependent only if it has changed', async (t) => {
  const build = (imageId: string): Services => ({
    job: { image: 'done:3000_1', imageId },
    web: after('job:completed'),
  })
  const site = deployed(build('sha256:1'))
  t.equal(starts(site.settle(build('sha256:1'))), 'job 1')
  t.equal(starts(site.settle(build('sha256:2'))), 'job 1, web 1')
})

t.test('a dependent in a later batch restarts too', async (t) => {
  const project = (db: string): Services => ({ db, ...many(db), web: after('db') })
  t.equal(starts(deployed(project('good:0_1')).settle(project('good:0_2'))), 'db 2, web 1')
})

t.test('a dependent outside the deployment or the pilot is named in a warning', async (t) => {
  const web = after('db')
  const site = deployed({ db: everywhere('good:0_1'), web })
  const db = everywhere('good:0_2')
  t.match(site.deploy({ db, web }, { only }).join(), /shop_web does not restart.*this pilot/)
  site.run(30).rollBack()
  t.match(site.run(30).deploy({ db }, { isPruning: false }).join(), 'shop_web does not restart')
  t.equal(starts(site.run(30)), 'db 2, db 1, db 2')
})

t.test('only an explicit restart reaches the indirect dependents', async (t) => {
  const rest = { web: after('db'), proxy: after('web'), other: everywhere('good:0_1', 'shop_db') }
  const site = deployed({ db: 'good:0_1', ...rest })
  t.equal(starts(site.settle({ db: 'good:0_2', ...rest })), 'db 2, web 1')
  const all = Object.entries({ db: {}, ...rest }).map(([key, each]) => ({
    spec: specOf(key, each),
  }))
  t.same(withRestartedDependents(all.slice(0, 1), all), all.slice(0, 3))
})

t.test("a dependent in its dependency's network restarts once", async (t) => {
  const web = after('db:healthy', {
    image: 'good:0_1',
    labels: { 'skep.network-of': 'shop_db' },
    task: { networks: [{ target: asId('none') }] },
  })
  const site = deployed({ db: 'well:3000_1', web })
  t.equal(starts(site.settle({ db: 'well:3000_2', web })), 'db 2, web 1')
  t.equal(site.history.good, 2)
})

t.test(
  'a box that cannot update the dependency keeps its dependent, and holds no other box',
  async (t) => {
    const web = after('db', onEachNode(everywhere('good:0_1')))
    const project = (db: string): Services => ({ db: onEachNode(everywhere(db)), web })
    const fleet = deployed(project('good:0_1'), 'abcd').set('d', 'pause').fail('c db 2', 'broken')
    fleet.settle(project('good:0_2')).run(200)
    t.same([fleet.versions('db'), fleet.versions()], ['2 2 1 1', '1 1 1 1'])
    t.same([starts(fleet, 'b'), fleet.history.good], ['db 2, web 1', 2])
  },
)

t.test('an older manager gets neither the label nor a default hostname', async (t) => {
  const site = new Shops('a')
  site.cluster.stateLevel = 4
  const web = withLabels(after('db'), { [rulesLabel]: 'compose' })
  t.match(site.repair('n1').deploy({ db: 'good', web }).join(), 'of service shop_web is ignored')
  const { labels, task } = site.service('web').spec
  t.strictSame([labels[restartAfterLabel], task.container.hostname], [undefined, undefined])
})
