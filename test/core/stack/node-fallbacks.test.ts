// Tests that a box returns to its last good version by itself, and that its failure stays its own.

import t from 'tap'
import { everywhere } from './support/fleet.ts'
import { outcomeOf } from './support/outcome.ts'
import {
  onEachNode,
  only,
  Shops,
  shop,
  shopWithDatabase,
  withLabels,
  withUpdate,
} from './support/shops.ts'

const guarded = { isGuarded: true, timeoutMs: 600_000 }
/** A release without a new migration. */
const patch = (version: number, images = {}) => shop(version, { schema: 1, ...images })

for (const fault of ['crash:1000', 'crash:15000', 'sick:2000']) {
  for (const order of ['stop-first', 'start-first']) {
    t.test(
      `the first box falls back from ${fault} with ${order}, and the others go on`,
      async (t) => {
        const project = (version: number) => {
          const { job, web } = patch(version)
          const labels = { ...web.labels, 'skep.health': 'report' }
          return {
            job,
            web: { ...web, labels, rest: { ...web.rest, update: { parallelism: 50, order } } },
          }
        }
        const fleet = new Shops().settle(project(1)).run(10).fail('a web 2', fault)
        t.equal(fleet.settle(project(2), guarded).run(70).versions(), '1 2 2')
        t.equal(fleet.history.good, 2)
        t.equal(fleet.fleet.Summary, 'revision 2 on 2 nodes, 1 failed')
        fleet.faults.clear()
        t.equal(
          fleet.settle(project(2)).run(10).versions(),
          '2 2 2',
          'the next deployment tries again',
        )
      },
    )
  }
}

for (const [kind, project] of [
  ['a stack on each node', patch],
  ['a global service', (version: number) => ({ web: everywhere(`good:0_${version}`) })],
]) {
  t.test(`a late box of ${kind} returns to the version that it ran, and stays there`, async (t) => {
    const fleet = new Shops().settle(project(1)).cut('c').run(60).fail('c web 3')
    fleet.settle(project(2)).settle(project(3)).cluster.advance(4_000_000)
    t.equal(fleet.repair('c').run(20).versions(), '3 3 1')
    t.match(fleet.fleet.Nodes[2], { State: /^failed$/, Message: /shop_web: .*has fallen back/ })
    fleet.takeStarts()
    for (let round = 0; round < 3; round++) {
      fleet.kill('c', 'web').run(40).reboot('c').run(10).cluster.changeLeader()
      fleet.set('c', 'drain').run(10).set('c', 'active').run(20)
    }
    t.same([...new Set(fleet.takeStarts())], ['c web 1'])
    t.equal(fleet.settle(project(4)).versions(), '4 4 4')
  })
}

t.test('a box never falls back behind its migration, however often that is repeated', async (t) => {
  const fleet = new Shops().settle(shop(1)).fail('b web 2')
  fleet.takeStarts()
  for (let round = 0; round < 7; round++) fleet.settle(shop(2), guarded)
  t.notOk(fleet.takeStarts().includes('b web 1'))
  t.equal(fleet.history.good, 2)
  t.match(
    fleet.fleet.Nodes[1].Message,
    'does not fall back, because it has run the new migration shop_job',
  )
})

t.test('a box does not fall back to a version whose secret is gone', async (t) => {
  const project = (version: number) => ({
    ...patch(version),
    web: { ...patch(version).web, hasSecret: true },
  })
  const fleet = new Shops().settle(project(1), { secret: 1 }).cut('c').run(60).fail('c web 2')
  fleet
    .settle(project(2), { secret: 2 })
    .cluster.submit({ type: 'secret.remove', id: fleet.upload(1).id })
  t.match(
    fleet.repair('c').run(60).fleet.Nodes[2].Message,
    'the secret shop_users.1 of the old version',
  )
})

t.test('a version that has been stable on a box is not undone by later crashes', async (t) => {
  const fleet = new Shops()
    .settle(patch(1))
    .settle(patch(2))
    .run(30)
    .fail('b web 2')
    .fail('c web 2')
  fleet.takeStarts()
  fleet.kill('b', 'web').cut('c').cluster.advance(4_000_000)
  fleet.reboot('c').run(30).repair('c').run(400)
  t.same([...new Set(fleet.takeStarts())], ['b web 2', 'c web 2'])
})

for (const [start, fault] of [
  ['a job 2', 'crash:1000'],
  ['a job 2', 'good:0'],
  ['a web 2', 'broken'],
  ['a web 2', 'slow:9000000'],
]) {
  t.test(`one box does not undo a release if ${start} behaves like ${fault}`, async (t) => {
    const fleet = new Shops().settle(shop(1)).fail(start, fault).settle(shop(2), guarded)
    fleet.cluster.advance(780_000)
    t.equal(fleet.versions(), '1 2 2')
    t.equal(fleet.history.good, 2)
  })
}

t.test('a box whose migration has failed serves again after a drain', async (t) => {
  const fleet = new Shops().settle(shop(1)).fail('a job 2').settle(shop(2))
  t.equal(fleet.set('a', 'drain').run(10).set('a', 'active').run(20).versions(), '1 2 2')
})

t.test('a new version waits on a box whose dependency has fallen back', async (t) => {
  const project = (version: number) => ({
    db: onEachNode(everywhere(`well:1000_${version}`)),
    web: onEachNode(everywhere(`good:0_${version}`, 'shop_db:healthy')),
  })
  const fleet = new Shops()
    .settle(project(1))
    .fail('a db 2', 'doomed:500')
    .settle(project(2), guarded)
  t.same([fleet.kill('a', 'web').run(20).versions('db'), fleet.versions()], ['1 2 2', '1 2 2'])
  t.equal(fleet.history.good, 2)
})

t.test('a version that works nowhere reaches two boxes, and no new or drained box', async (t) => {
  const fleet = new Shops('abcde').settle(patch(1)).settle(patch(2, { web: 'crash:1000' }))
  fleet.set('e', 'drain').join('f').run(10).set('e', 'active').run(20)
  t.equal(fleet.versions(), '1 1 1 1 1 1')
  t.equal(fleet.fleet.Summary, 'revision 2 on 0 nodes, 4 waiting, 2 failed')
  t.same(
    fleet.takeStarts().filter((each) => each.endsWith('web 2')),
    ['a web 2', 'b web 2'],
  )
  t.equal(fleet.history.revisions.at(-1).verdict, 'failed')
  t.equal(fleet.settle(patch(3)).versions(), '3 3 3 3 3 3')
})

t.test('a fallback outlasts the pilots of other boxes', async (t) => {
  const fleet = new Shops().settle(patch(1)).cut('c').run(60).fail('c web 2').settle(patch(2))
  t.equal(fleet.settle(patch(3), { only }).repair('c').run(20).versions(), '3 2 1')
  fleet.takeStarts()
  fleet.rollBack()
  t.same(fleet.run(30).takeStarts(), ['a web 2'])
  fleet.settle(patch(4), { only }).label('c', { ring: 'pilot' })
  t.equal(fleet.run(30).versions(), '4 2 4')
})

t.test('a rolled-back release does not make the stable version new again', async (t) => {
  const fleet = new Shops().settle(patch(1)).settle(patch(2)).run(30)
  fleet.settle(shop(3, { job: 'crash:500' }), { only, isGuarded: true }).takeStarts()
  fleet.fail('a web 2').kill('a', 'web').run(30)
  t.same([...new Set(fleet.takeStarts())], ['a web 2'])
})

t.test('a long monitoring period does not bring back a version of long ago', async (t) => {
  const fleet = new Shops().keepTasks(0).settle(patch(1)).settle(patch(2))
  fleet.cluster.advance(4_000_000)
  fleet.kill('a', 'web').run(5).fail('a web 3').takeStarts()
  fleet.settle({ ...patch(3), web: withUpdate(patch(3).web, { monitorNs: 1e14 }) }, { only })
  t.notOk(fleet.takeStarts().includes('a web 1'))
})

t.test(
  'a migration also keeps the services that do not wait for it from falling back',
  async (t) => {
    const project = (db: number, job: number) => ({
      ...shopWithDatabase({ db, job, web: job }),
      mail: onEachNode(everywhere(`good:1_${db}`)),
    })
    const fleet = new Shops().settle(project(1, 1)).settle(project(1, 2))
    fleet.fail('b db 2', 'doomed:500').settle(project(2, 3)).run(30)
    t.equal(fleet.versions('db'), '2 1 2', 'an earlier migration does not prevent it')
    fleet.fail('c db 3', 'crash:15000').fail('c mail 3', 'crash:15000').takeStarts()
    fleet.settle(project(3, 4)).run(30)
    t.same(
      fleet.takeStarts().filter((each) => each.endsWith('2')),
      [],
    )
  },
)

t.test('a failed migration does not hide the one before it', async (t) => {
  const project = (version: number) => ({
    ...shop(version),
    web: withLabels(shop(version).web, { 'skep.depends-on': 'shop_job' }),
  })
  const fleet = new Shops().keepTasks(0).settle(project(1))
  fleet.fail('b web 2').fail('b web 3').fail('b job 3').takeStarts()
  t.notOk(fleet.settle(project(2)).settle(project(3)).run(90).takeStarts().includes('b web 1'))
})

t.test(
  "a box that enters a pilot late does not fall back behind the pilot's migration",
  async (t) => {
    const fleet = new Shops().settle(patch(1)).cut('c').run(60).fail('c web 2').fail('c web 3')
    fleet.settle(patch(2)).settle(shop(3), { only }).repair('c').run(60).takeStarts()
    fleet.label('c', { ring: 'pilot' })
    t.same([...new Set(fleet.run(60).takeStarts())], ['c job 3', 'c web 3'])
  },
)

t.test('one box does not mark a revision as failed when the next one replaces it', async (t) => {
  const fleet = new Shops().settle(patch(1)).fail('b web 2').fail('c web 2', 'slow:90000')
  fleet.settle(patch(2)).settle(patch(3))
  t.match(outcomeOf(fleet), ': good, unproven, ')
})

t.test('a paused box does not delay the verdict', async (t) => {
  t.equal(new Shops().settle(shop(1)).set('b', 'pause').settle(shop(2)).history.good, 2)
})

t.test('a guest follows the owner of its network through a pilot and a fallback', async (t) => {
  const project = (version: number) => ({
    vpn: onEachNode(everywhere(`good:1_${version}`)),
    web: onEachNode({
      ...everywhere(`good:0_${version}`),
      labels: { 'skep.network-of': 'shop_vpn' },
      task: { ...everywhere('').task, networks: [{ target: 'none' }] },
    }),
  })
  const fleet = new Shops().settle(project(1)).settle(project(2), { only })
  t.equal(fleet.kill('b', 'vpn').run(40).versions(), '2 1 1')
  fleet.fail('b vpn 2').promote({ isGuarded: true }).run(60)
  t.same([fleet.versions('vpn'), fleet.versions(), fleet.history.good], ['2 1 2', '2 2 2', 2])
})

t.test('a fallback that a released leader has ignored does not take effect later', async (t) => {
  const project = (version: number) => ({ web: everywhere(`good:0_${version}`) })
  const fleet = new Shops().settle(project(1)).cut('c').run(60).fail('c web 2')
  const { fallbacks } = fleet.settle(project(2)).repair('c').run(20).service('web')
  fleet.faults.clear()
  // A released leader keeps the unknown field during a deployment.
  Object.assign(fleet.settle(project(2)).run(30).service('web'), { fallbacks })
  t.equal(fleet.kill('c', 'web').run(30).versions(), '2 2 2')
})

t.test('a failed migration is not forgotten without a task history', async (t) => {
  const fleet = new Shops().keepTasks(0).settle(shop(1)).fail('c job 2').settle(shop(2))
  fleet.takeStarts()
  fleet.cluster.changeLeader()
  t.same([fleet.run(10).takeStarts(), fleet.fleet.Summary], [[], 'revision 2 on 2 nodes, 1 failed'])
})

t.test('one slow box does not make the others skip a version that has worked', async (t) => {
  const fleet = new Shops('abcd').settle(patch(1)).fail('d web 2', 'slow:9000000').settle(patch(2))
  fleet
    .settle(patch(3, { web: 'crash:500' }))
    .set('c', 'drain')
    .run(10)
  t.equal(fleet.set('c', 'active').run(20).versions(), '2 2 2 1')
})

for (const start of ['b web 2', 'b job 2']) {
  t.test(
    `the only connected box does not undo a release that has worked, if ${start} fails`,
    async (t) => {
      const fleet = new Shops().settle(shop(1)).fail(start).fail('c web 2', 'slow:90000')
      fleet.settle(shop(2), { isGuarded: true, timeoutMs: 90_000 }).cut('a', 'c').run(150)
      t.equal(fleet.repair('a', 'c').run(60).history.good, 2)
    },
  )
}

t.test('a box on which a start-first task fails after a migration counts as failed', async (t) => {
  const web = withUpdate(shop(2).web, { order: 'start-first' })
  const fleet = new Shops()
    .settle(shop(1))
    .fail('b web 2')
    .settle({ ...shop(2), web })
  t.match([fleet.versions(), fleet.history.good], [/^2 1(,2)? 2$/, 2])
})

t.test('a box whose database has fallen back serves again after a drain', async (t) => {
  const project = (db: number) => shopWithDatabase({ db, job: db, web: db })
  const fleet = new Shops().settle(project(1)).fail('b db 2', 'doomed:500').settle(project(2))
  t.equal(fleet.set('b', 'drain').run(10).set('b', 'active').run(20).versions(), '2 1 2')
})

t.test('a release without a time limit becomes good although one box hangs', async (t) => {
  const fleet = new Shops().settle(shop(1)).fail('c job 2', 'good:0').settle(shop(2))
  t.equal(fleet.history.good, 1)
  fleet.cluster.advance(780_000)
  t.equal(fleet.history.good, 2)
})

t.test("a box does not wait for a writer of another box's volume", async (t) => {
  const project = (version: number) => {
    const { job, web } = shop(version)
    return { job: { ...job, data: ['/srv/data'] }, web: { ...web, data: ['/srv/data'] } }
  }
  const fleet = new Shops().settle(project(1)).fail('c job 2', 'busy:900000').settle(project(2))
  t.equal(fleet.settle(project(3)).versions(), '3 3 1')
})

t.test('the old migration that a rollback has repeated does not prevent a fallback', async (t) => {
  const fleet = new Shops()
    .settle(shop(1))
    .settle(shop(2, { web: 'crash:1000' }), guarded)
    .run(30)
  t.equal(fleet.fail('c web 3').settle(patch(3)).versions(), '3 3 1')
})

t.test(
  'a task of an older version gets the login and the host access of that version',
  async (t) => {
    const project = (version: number, labels = {}) => {
      const web = withLabels(everywhere(`r${version}.example/web:0_${version}`), labels)
      const login = { username: 'u', password: 'p', serveraddress: `r${version}.example` }
      const registryAuth = btoa(JSON.stringify(login))
      return {
        web: { ...withUpdate(web, { parallelism: 1, failureAction: 'pause' }), registryAuth },
      }
    }
    const fleet = new Shops().settle(project(1)).fail('a web 2').fail('b web 2').fail('c web 2')
    fleet.settle(project(2, { 'skep.domainname': 'new.example', note: 'new' }))
    const { id, updateStatus } = fleet.service('web')
    t.equal(updateStatus?.state, 'paused')
    fleet.kill('b', 'web').kill('c', 'web').join('d').run(30)
    t.match(fleet.versions(), / 1$/)
    const { view } = fleet.cluster
    for (const { spec, registryAuth, serviceLabels } of view.tasksOfService(id)) {
      const version = Number(spec.container.image.at(-1))
      t.equal(registryAuth, project(version).web.registryAuth)
      t.equal('skep.domainname' in serviceLabels, version === 2)
    }
  },
)
