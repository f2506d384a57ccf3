// A box takes a release as a whole, at its turn.

import t from 'tap'
import { agentCapabilities } from '../../../core/object/agent-capability.ts'
import type { Service } from '../../../core/object/service.ts'
import { everywhere } from './support/fleet.ts'
import { onEachNode, only, Shops, shop, withLabels, withUpdate } from './support/shops.ts'

const guarded = { isGuarded: true, timeoutMs: 600_000 }
const boxesWith = (starts: readonly string[], text: string): number =>
  new Set(starts.filter((each) => each.endsWith(text))).size

t.test('the migration reaches 1, 4, 20 and then the other boxes', async (t) => {
  const names = Array.from({ length: 30 }, (_, at) => `s${at + 10}`)
  const fleet = new Shops(names).settle(shop(1)).run(30)
  fleet.deploy({ ...shop(2), web: withUpdate(shop(2).web, { monitorNs: 60e9 }) })
  const counts = [50, 65, 65, 65].map((seconds) => {
    fleet.cluster.advance(seconds * 1_000)
    return boxesWith(fleet.starts, 'job 2')
  })
  t.same(counts, [1, 5, 25, 30])
  fleet.run(30)
  t.same([fleet.history.good, [...fleet.unmigrated]], [2, []])
  t.notOk(fleet.cluster.view.all('task').some(({ downloadFor }) => downloadFor))
})

for (const [name, flaw] of [
  ['migration', { job: 'crash:500' }],
  ['service', { web: 'crash:500' }],
] as const) {
  t.test(`a failing ${name} migrates two boxes, also if it is repeated`, async (t) => {
    const fleet = new Shops('abcdef').settle(shop(1))
    fleet.settle(shop(2, flaw)).run(120).settle(shop(2, flaw)).run(120)
    t.equal(boxesWith(fleet.starts, 'job 2'), 2)
    t.match(fleet.versions(), /1 1 1 1$/)
  })
}

t.test('a migration that hangs is reported, even if no service waits for it', async (t) => {
  const web = onEachNode(everywhere('good:0_1'))
  const fleet = new Shops('abcd').settle({ job: shop(1).job, web })
  fleet.deploy({ job: shop(2, { job: 'good:0' }).job, web })
  t.same(fleet.run(60).problems(), [])
  t.match(fleet.run(900).problems(), [/shop_job: the job has not finished; .* reach 2 nodes/])
})

t.test('a long run of a scheduled job is not blamed for the wait of a box', async (t) => {
  const files = (version: number) => ({
    report: withLabels(shop(version, { job: 'good:0' }).job, { 'skep.schedule': '* * * * *' }),
    web: withUpdate(onEachNode(everywhere(`good:0_${version}`)), { delayNs: 1_200e9 }),
  })
  const fleet = new Shops().settle(files(1)).run(60).settle(files(2)).run(900)
  t.same([fleet.versions(), fleet.problems()], ['2 1 1', []])
})

t.test('an automatic rollback touches only the boxes that had their turn', async (t) => {
  const fleet = new Shops('abcd').settle(shop(1))
  fleet.takeStarts()
  fleet.settle(shop(2, { web: 'crash:500' }), guarded).run(120)
  t.same([fleet.versions(), fleet.fleet.Summary], ['1 1 1 1', 'revision 1 on 4 nodes'])
  t.same(
    fleet.takeStarts().filter((each) => /^[cd]/.test(each)),
    [],
  )
})

for (const [parallelism, count] of [
  [0, 6],
  [2, 3],
] as const) {
  t.test(
    `with a parallelism of ${parallelism}, ${count} boxes have begun after one trial`,
    async (t) => {
      const files = (version: number) => ({
        ...shop(version),
        web: withUpdate(shop(version).web, { parallelism }),
      })
      const fleet = new Shops('abcdef').settle(files(1))
      fleet.deploy(files(2))
      t.equal(boxesWith(fleet.run(12).starts, 'job 2'), count)
    },
  )
}

for (const [delayNs, count] of [
  [0, 5],
  [60e9, 2],
] as const) {
  t.test(`with a delay of ${delayNs} ns, ${count} boxes begin before a second proof`, async (t) => {
    const files = (version: number) => ({
      ...shop(version),
      web: withUpdate(shop(version).web, { parallelism: 1, monitorNs: 60e9, delayNs }),
    })
    const fleet = new Shops('abcdefg').settle(files(1)).run(60)
    fleet.deploy(files(2))
    t.equal(boxesWith(fleet.run(120).starts, 'job 2'), count)
  })
}

t.test('a box whose image has not arrived does not migrate, and delays no other', async (t) => {
  const fleet = new Shops().settle(shop(1)).fail('a web 2', 'slow:300000').settle(shop(2)).run(130)
  t.same(
    [fleet.versions(), fleet.starts.includes('a job 2'), fleet.history.good],
    ['1 2 2', false, 2],
  )
  t.match(fleet.fleet.Nodes[0], { State: /^waiting$/, Revision: 1, Message: /has not arrived/ })
})

t.test('a missing image fails the release before any migration', async (t) => {
  const fleet = new Shops().settle(shop(1))
  fleet.faults.set('a web 2', 'broken').set('b web 2', 'broken').set('c web 2', 'broken')
  fleet.settle(shop(2), guarded)
  t.same([fleet.history.current, boxesWith(fleet.starts, 'job 2')], [1, 0])
  t.match(fleet.history.revisions[1]?.failure, /could not get its image/)
})

t.test('a box that lacks a label for one service keeps all its versions', async (t) => {
  const { job, web } = shop(2)
  const fleet = new Shops().settle(shop(1))
  fleet.settle({ job, web: withLabels(web, { 'skep.node-env': 'RING=ring' }) })
  t.same([fleet.versions(), boxesWith(fleet.starts, 'job 2')], ['2 1 1', 1])
  t.match(fleet.problems(), [/cannot begin on b and c: shop_web: .*ring/])
})

t.test('a change of one service by hand has waves too', async (t) => {
  const fleet = new Shops('abcdef').settle(shop(1))
  fleet.change('web', { image: 'crash:500_1b' })
  t.equal(boxesWith(fleet.run(120).starts, 'web 1b'), 2)
})

t.test('a pilot adds a service on its boxes only', async (t) => {
  const added = (version: number) => ({
    ...shop(version),
    cache: onEachNode(everywhere('good:0_1')),
    web: withLabels(shop(version).web, { 'skep.depends-on': 'shop_job:completed,shop_cache' }),
  })
  const fleet = new Shops().settle(shop(1)).settle(added(2), { only }).join('d').run(30)
  t.same([fleet.versions('cache'), fleet.versions()], ['1 - - -', '2 1 1 1'])
  t.same(
    [fleet.fleet.Summary, fleet.problems(3_600_000)],
    ['pilot revision 2 on 1 node, 3 held', []],
  )
  fleet.rollBack()
  t.same([fleet.run(30).versions('cache'), fleet.versions()], ['- - - -', '1 1 1 1'])
  fleet.settle(added(3), { only }).promote().run(60)
  t.same([fleet.versions('cache'), fleet.versions()], ['1 1 1 1', '3 3 3 3'])
})

t.test('a pilot adds no service while a manager would start it everywhere', async (t) => {
  const fleet = new Shops()
  fleet.cluster.stateLevel = agentCapabilities.pilots.level
  fleet.cluster.restart('n1', { isReboot: false })
  fleet.settle(shop(1))
  const added = { ...shop(2), cache: onEachNode(everywhere('good:0_1')) }
  t.throws(() => fleet.deploy(added, { only }), /not all managers support pilots that add/)
  fleet.settle(shop(2)).settle(shop(3), { only })
  t.equal(fleet.cluster.view.cluster()?.stateLevel, agentCapabilities.pilots.level)
})

/** Edits the services behind the back of the controllers, as a released leader would leave them. */
function asReleased(fleet: Shops, edit: (service: Service) => Service): void {
  fleet.cluster.backUpState(edit)()
}

t.test('the boxes that a released leader has not reached get their waves', async (t) => {
  const fleet = new Shops('abcdef').settle(shop(1))
  fleet.deploy(shop(2, { web: 'crash:500' }))
  asReleased(fleet, ({ hold: _hold, ...service }) => service)
  t.equal(boxesWith(fleet.run(120).starts, 'web 2'), 2)
})

t.test('a box that a released leader has updated does not return to its record', async (t) => {
  const fleet = new Shops().settle(shop(1))
  fleet.deploy(shop(2))
  const holds = new Map(fleet.cluster.view.all('service').map(({ id, hold }) => [id, hold]))
  fleet.run(60).takeStarts()
  asReleased(fleet, (service) => ({ ...service, hold: holds.get(service.id) }))
  t.same([fleet.run(60).takeStarts(), fleet.fleet.Summary], [[], 'revision 2 on 3 nodes'])
})

t.test('a release that replaces a network keeps its waves', async (t) => {
  const fleet = new Shops('abcdef').settle(shop(1), { isInternal: false })
  fleet.settle(shop(2, { web: 'crash:500' }), { isInternal: true }).run(120)
  t.equal(boxesWith(fleet.starts, 'job 2'), 2)
  t.match(fleet.versions(), /1 1 1 1$/)
})

t.test('a rollback to a revision that has never worked has waves', async (t) => {
  const fleet = new Shops('abcdef').settle(shop(1))
  fleet.deploy(shop(2, { job: 'crash:500' }))
  fleet.settle(shop(3)).rollBack(2)
  t.equal(boxesWith(fleet.run(120).starts, 'job 2'), 2)
})

t.test('a rollback by hand has waves, and a failing old migration does not stop it', async (t) => {
  const fleet = new Shops('abcdef').settle(shop(1)).settle(shop(2))
  for (const box of fleet.boxes) fleet.fail(`${box} job 1`)
  fleet.rollBack()
  t.match(fleet.run(25).versions(), /^[2 ]*1[2 ]*$/)
  t.equal(fleet.run(300).versions(), '1 1 1 1 1 1')
})
