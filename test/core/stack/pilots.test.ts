// Tests `stack deploy --only`, `stack promote`, and the rollback of a pilot.

import t from 'tap'
import { isPromoted } from '../../../core/command/stack/pilot.ts'
import { restartAfterLabel } from '../../../core/object/dependency.ts'
import { withoutStop, withStop } from '../../../core/spec/stopped.ts'
import { requireHistory } from '../../../core/stack/proposal.ts'
import { everywhere, release } from './support/fleet.ts'
import { onEachNode, only, Shops, shop, shopWithDatabase, withLabels } from './support/shops.ts'

function piloted(project = shop): Shops {
  const fleet = new Shops().settle(project(1)).settle(project(2), { only })
  fleet.takeStarts()
  return fleet
}

for (const [kind, project] of [
  ['a stack on each node', shop],
  ['global services', release],
]) {
  t.test(`the other boxes keep their version of ${kind} until the promotion`, async (t) => {
    const fleet = piloted(project)
    t.equal(fleet.fleet.Summary, 'pilot revision 2 on 1 node, 2 held')
    fleet.kill('b', 'web').reboot('c').run(10).set('b', 'drain').cut('c').run(90)
    fleet.cluster.changeLeader()
    fleet.set('b', 'active').reboot('c').repair('c').join('d').run(30)
    t.equal(fleet.versions(), '2 1 1 1')
    t.same(
      fleet.takeStarts().filter((each) => !each.endsWith('web 1')),
      ['d job 1'],
    )
    t.equal(fleet.history.good, 1, 'a pilot is not good')
    t.equal(fleet.cut('d').run(60).promote().run(40).versions(), '2 2 2 1')
    t.same(fleet.takeStarts(), ['b job 2', 'b web 2', 'c job 2', 'c web 2'])
    t.equal(fleet.history.good, 2)
    t.equal(fleet.repair('d').run(20).versions(), '2 2 2 2')
    t.same([...fleet.unmigrated], [])
  })

  t.test(`a failing second pilot of ${kind} returns to the fleet's version`, async (t) => {
    const fleet = piloted(project)
    fleet.settle(project(3, { web: 'crash:1000' }), { only, isGuarded: true }).run(30)
    t.equal(fleet.versions(), '1 1 1')
    t.same([fleet.history.current, fleet.history.pilot], [1, undefined])
    t.same(
      fleet.takeStarts().filter((each) => !each.startsWith('a')),
      [],
    )
  })
}

t.test(
  'a rollback touches only the pilot, even if the images were rebuilt under their names',
  async (t) => {
    const build = (imageId: string) => ({
      job: { ...shop(1).job, imageId },
      web: { ...shop(1).web, imageId },
    })
    const fleet = new Shops().settle(build('sha256:1')).settle(build('sha256:2'), { only })
    const builds = () =>
      fleet.boxes.flatMap((box) => fleet.tasksOn(box).map(({ imageId }) => imageId))
    fleet.set('b', 'drain').run(5).set('b', 'active').cut('c').run(60).takeStarts()
    t.same(builds(), ['sha256:2', 'sha256:1', 'sha256:1'])
    fleet.rollBack()
    t.same(fleet.run(30).repair('c').run(30).takeStarts(), ['a job 1', 'a web 1'])
    t.same(builds(), ['sha256:1', 'sha256:1', 'sha256:1'])
    t.equal(fleet.fleet.Summary, 'revision 1 on 3 nodes')
  },
)

t.test("a box that has missed the fleet's version gets it during a pilot", async (t) => {
  const fleet = new Shops()
    .settle(shop(1))
    .cut('c')
    .run(60)
    .settle(shop(2))
    .settle(shop(3), { only })
  t.equal(fleet.repair('c').run(30).versions(), '3 2 2')
  t.same([...fleet.unmigrated], [])
})

t.test('a label or another constraint widens a pilot, and no box leaves it', async (t) => {
  const fleet = piloted().join('d')
  fleet.label('a', {})
  fleet.label('b', { ring: 'pilot' })
  t.equal(fleet.kill('a', 'web').run(30).versions(), '2 2 1 1')
  t.equal(fleet.settle(shop(2), { only: ['node.id==c'] }).versions(), '2 2 2 1')
  fleet.settle(shop(3), { only }).promote().run(30).rollBack()
  t.equal(
    fleet.run(150).versions(),
    '1 1 1 1',
    'a rollback skips the pilot that was never promoted',
  )
})

t.test('a scheduled job runs everywhere, in the version of each box', async (t) => {
  const nightly = (version: number) => ({
    job: onEachNode({ ...release(version).job, labels: { 'skep.schedule': '* * * * *' } }),
  })
  t.same(piloted(nightly).run(60).takeStarts(), ['a job 2', 'b job 1', 'c job 1'])
})

t.test('stopping and starting the stack keeps both versions', async (t) => {
  const fleet = piloted()
  for (const [change, versions] of [
    [withStop, '- - -'],
    [withoutStop, '2 1 1'],
  ]) {
    for (const key of ['job', 'web']) {
      const { id, version, spec } = fleet.service(key)
      fleet.cluster.submit({
        type: 'service.update',
        id,
        version,
        spec: change(spec),
        rollback: false,
      })
    }
    t.equal(fleet.run(30).versions(), versions)
  }
})

t.test("the fleet's revision and secret outlast any number of pilots", async (t) => {
  const project = (version: number) => ({
    ...shop(version),
    web: { ...shop(version).web, hasSecret: true },
  })
  const fleet = new Shops().settle(project(1), { secret: 1 })
  for (let version = 2; version < 9; version++)
    fleet.settle(project(version), { only, secret: version })
  t.throws(() => fleet.cluster.submit({ type: 'secret.remove', id: fleet.upload(1).id }), /in use/)
  t.equal(fleet.join('d').run(20).versions(), '8 1 1 1')
  fleet.rollBack()
  t.equal(fleet.run(20).versions(), '1 1 1 1')
})

t.test(
  'a pilot may change the update settings of a replicated service, and nothing else',
  async (t) => {
    const labels = { 'skep.depends-on': 'shop_web:started', [restartAfterLabel]: 'shop_web' }
    const paced = (image: string) => ({ image, labels, rest: { update: { delayNs: 5e9 } } })
    const fleet = new Shops().settle({ ...shop(1), cloud: { image: 'good:1', labels } })
    t.throws(() => fleet.deploy({ ...shop(2), cloud: paced('good:2') }, { only }), /is not global/)
    fleet.takeStarts()
    fleet.settle({ ...shop(2), cloud: paced('good:1') }, { only })
    t.same(fleet.takeStarts(), ['a job 2', 'a web 2'])
    t.equal(fleet.promote().run(40).history.good, 2)
  },
)

t.test(
  'new update settings do not hide that a replicated service changes immediately',
  async (t) => {
    const cloud = { image: 'good:2', rest: { update: { delayNs: 5e9 } } }
    const fleet = new Shops().settle({ ...shop(1), cloud: 'good:1' }).set('b', 'pause')
    t.match(fleet.deploy({ ...shop(2), cloud }).join(), /do not wait .* shop_cloud changes/)
  },
)

t.test('a change that cannot be held is refused', async (t) => {
  const cloud = 'good:1'
  const fleet = new Shops()
  t.throws(() => fleet.deploy(shop(1), { only }), /does not exist/)
  fleet.settle({ ...shop(1), cloud })
  const { job, web } = shop(2)
  const ports = [{ protocol: 'tcp', targetPort: 80, publishedPort: 80, publishMode: 'ingress' }]
  for (const [services, options, reason] of [
    [{ more: cloud }, {}, /shop_more is new/],
    [{ cloud: 'good:2' }, {}, /shop_cloud changes, and is not global/],
    [{ web: { ...web, labels: { ...web.labels, x: '1' } } }, {}, /the label x of/],
    [
      { web: { ...web, container: { ...web.container, labels: { 'skep.volume.pin': 'false' } } } },
      {},
      /the label skep.volume.pin of/,
    ],
    [{ web: { ...web, data: ['files'] } }, {}, /the volumes of/],
    [{ web: { ...web, task: {} } }, {}, /the constraints of/],
    [
      { web: { ...web, rest: { ...web.rest, endpoint: { mode: 'vip', ports } } } },
      {},
      /the ports of/,
    ],
    [{}, { isInternal: true }, /the networks of/],
    [shop(1), {}, /nothing to try/],
    [{}, { only: ['ring=pilot'] }, /invalid --only "ring=pilot"/],
    [{}, { only: ['ring==pilot'] }, /not a node attribute/],
    [{}, { only: ['node.role==manager'] }, /no node of stack shop matches/],
  ])
    t.throws(() => fleet.deploy({ job, web, cloud, ...services }, { only, ...options }), reason)
  t.throws(() => fleet.deploy({ job, web }, { only }), /shop_cloud is removed/)
  t.throws(() => fleet.cut('a').run(60).deploy({ job, web, cloud }, { only }), /are down/)
  fleet.repair('a').settle({ ...shop(2, { web: 'crash:1000' }), cloud })
  t.throws(() => fleet.deploy({ ...shop(3), cloud }, { only }), /no common version/)
})

t.test('only a promotion or a rollback ends a pilot', async (t) => {
  const fleet = piloted()
  t.throws(() => fleet.deploy(shop(3)), /agent stack promote shop/)
  t.throws(() => fleet.apply({ ...fleet.propose(shop(3)), plan: { refusals: [] } }), /is a pilot/)
  t.throws(() => fleet.change('web', { image: 'good:0_3' }), /is a pilot/)
  t.throws(() => fleet.rollBackService('web'), /is a pilot/)
  t.throws(() => fleet.rollBack(2), /only to revision 1/)
  t.throws(() => fleet.promote().promote(), /has no pilot/)
})

t.test('a pilot that is untried or has failed is not promoted', async (t) => {
  const fleet = new Shops().settle(shop(1)).fail('a job 2').fail('a job 3')
  fleet.deploy(shop(2), { only })
  t.throws(() => fleet.promote(), /no pilot node runs/)
  t.throws(() => fleet.run(30).promote({ isForced: true }), /has failed as a pilot/)
  fleet.settle(shop(3), { only: ['node.id!=c'] })
  t.throws(() => fleet.promote(), /has failed on the pilot node a/)
  t.equal(fleet.promote({ isForced: true }).run(30).versions(), '1 3 3')
})

t.test('a deploy key runs the pilots of its own stack only', async (t) => {
  const fleet = new Shops()
  const author = fleet.createKey()
  fleet.settle(shop(1), { author }).settle(shop(2), { author, only })
  t.throws(() => fleet.promote({ author: fleet.createKey('other') }), { code: 'forbidden' })
  t.equal(fleet.promote({ author }).run(30).versions(), '2 2 2')
  t.match(
    fleet.cluster.view.all('audit').find(({ fields }) => fields.includes('pilot')),
    { who: 'key shop' },
  )
})

t.test('a deploy key widens a pilot only within its grants, and that is recorded', async (t) => {
  const fleet = new Shops()
  const author = fleet.createKey()
  const { job, web } = shop(2)
  const files = { job, web: { ...web, container: { capabilityAdd: ['CAP_SYS_ADMIN'] } } }
  fleet.settle(shop(1), { author }).settle(files, { only })
  const widen = () => fleet.settle(files, { author, only: ['node.role==worker'] })
  t.throws(widen, /needs capability:SYS_ADMIN/)
  t.equal(fleet.run(30).versions(), '2 1 1')
  fleet.allow('capability:SYS_ADMIN')
  t.equal(widen().run(30).versions(), '2 2 2')
  const records = fleet.cluster.view.all('audit').filter(({ fields }) => fields.includes('pilot'))
  t.ok(records.some(({ who }) => who === 'key shop'))
})

t.test('a pilot of the current files keeps a change by hand on the other boxes', async (t) => {
  const fleet = new Shops().settle(shop(1))
  fleet.change('web', { image: 'good:0_7' })
  t.equal(fleet.run(30).settle(shop(1), { only }).versions(), '1 7 7')
  fleet.rollBack()
  t.equal(fleet.run(30).versions(), '7 7 7')
})

t.test("a change that the pilot's rollback would undo on all boxes is refused", async (t) => {
  const fleet = piloted((web) => shopWithDatabase({ db: 1, job: web, web }))
  t.throws(() => fleet.change('db', { image: 'well:1000_2' }), /is a pilot/)
  const spec = { url: 'https://git.example/shop', files: [], intervalMs: 60_000 }
  const follow = { type: 'stack.follow', stack: 'shop', spec, head: { revision: 'a' }, grants: [] }
  t.throws(() => fleet.cluster.submit(follow), /is a pilot/)
})

t.test("a rollback restores a removed service in the fleet's version", async (t) => {
  const fleet = piloted()
  fleet.cluster.submit({ type: 'service.remove', id: fleet.service('web').id })
  fleet.run(10).rollBack()
  t.equal(fleet.run(30).versions(), '1 1 1')
})

t.test('the boxes stay held until the last batch of a rollback', async (t) => {
  const { job } = shop(1)
  const project = (version: number) => ({
    ...Object.fromEntries(
      Array.from({ length: 101 }, (_, at) => [
        `idle${at}`,
        {
          ...onEachNode(everywhere(`good:0_${version}`)),
          task: { placement: { constraints: ['node.id==x'] } },
        },
      ]),
    ),
    job,
    web: {
      ...shop(version).web,
      container: version === 1 ? { capabilityAdd: ['CAP_SYS_ADMIN'] } : {},
    },
  })
  const fleet = new Shops()
  const author = fleet.createKey()
  fleet.settle(project(1)).settle(project(2), { only }).takeStarts()
  // The key lacks a grant for the last service, so the stack returns to the pilot's revision.
  fleet.rollBack(undefined, author)
  t.same([fleet.run(30).versions(), fleet.history.current], ['2 1 1', 2])
  fleet.rollBack()
  t.same(fleet.run(30).takeStarts(), ['a web 1'])
})

for (const mode of [
  { type: 'global-job' },
  { type: 'replicated-job', maxConcurrent: 1, totalCompletions: 1 },
]) {
  t.test(`a pilot neither repeats nor changes a ${mode.type} outside its boxes`, async (t) => {
    const task = { placement: { constraints: ['node.role==manager'] } }
    const project = (version: number, schema = 1) => ({
      job: { image: `done:500_${schema}`, task, rest: { mode } },
      web: shop(version).web,
    })
    const fleet = new Shops().settle(project(1))
    fleet.takeStarts()
    t.same(fleet.settle(project(2), { only }).join('d').run(20).takeStarts(), [
      'a web 2',
      'd web 1',
    ])
    t.throws(() => fleet.deploy(project(3, 3), { only }), /shop_job changes/)
  })
}

t.test('an absent pilot box does not mistake a later build for the abandoned one', async (t) => {
  const build = (imageId: string) => ({ ...shop(1), web: { ...shop(1).web, imageId } })
  const fleet = new Shops().settle(build('sha256:1')).settle(build('sha256:2'), { only })
  fleet.cut('a').run(60).rollBack()
  fleet.run(30).settle(build('sha256:3')).repair('a').run(30)
  t.same(
    fleet.tasksOn('a').map(({ imageId }) => imageId),
    ['sha256:3'],
  )
})

t.test('the rollback of a rebuilt scheduled job does not run it on the other boxes', async (t) => {
  const job = withLabels(shop(1).job, { 'skep.schedule': '*/10 * * * *' })
  const fleet = piloted((version) => ({ job: { ...job, imageId: `sha256:${version}` } }))
  fleet.run(600).takeStarts()
  fleet.rollBack()
  t.same(fleet.run(10).takeStarts(), ['a job 1'])
})

t.test("the replacement of a pilot box runs the pilot's version on that box's data", async (t) => {
  const fleet = piloted()
  const pair = { oldId: 'a', newId: 'd' }
  fleet.label('a', { site: 'berlin' })
  fleet.cut('a').run(60)
  fleet
    .join('d')
    .run(20)
    .cluster.submit({ type: 'node.replace', ...pair, isForced: true })
  fleet.run(5).takeStarts()
  fleet.cluster.submit({ type: 'node.replace-finish', ...pair })
  t.same(fleet.run(30).takeStarts(), ['d job 2', 'd web 2'])
})

t.test(
  'a failing pilot does not restore a privilege that was denied during the pilot',
  async (t) => {
    const fleet = new Shops()
    const author = fleet.createKey()
    const web = { ...shop(1).web, container: { capabilityAdd: ['CAP_SYS_ADMIN'] } }
    fleet.allow('capability:SYS_ADMIN')
    fleet.settle({ ...shop(1), web }, { author }).settle(shop(2), { author, only })
    fleet.deny('capability:SYS_ADMIN')
    fleet.settle(shop(3, { job: 'crash:500' }), { author, only, isGuarded: true })
    t.equal(fleet.run(30).versions(), '2 1 1')
  },
)

t.test('a pilot whose boxes have all gone offline is not promoted', async (t) => {
  t.throws(() => piloted().cut('a').run(60).promote(), /no pilot node runs/)
})

t.test('a failed pilot box prevents the promotion even after it has gone offline', async (t) => {
  const fleet = new Shops().settle(shop(1)).fail('a job 2')
  fleet.settle(shop(2), { only: ['node.id!=c'] })
  t.throws(() => fleet.cut('a').run(60).promote(), /has failed on the pilot node a/)
})

t.test('a promotion can be repeated, but not after the pilot was rolled back', async (t) => {
  const isRepeatable = ({ cluster }: ReturnType<typeof piloted>): boolean => {
    const history = requireHistory(cluster.view, 'shop')
    return isPromoted(history, history.current)
  }
  const undone = piloted()
  t.notOk(isRepeatable(undone))
  undone.rollBack()
  t.notOk(isRepeatable(undone.run(60)))
  t.ok(isRepeatable(piloted().promote().run(60)))
})
