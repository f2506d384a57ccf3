// Tests the secrets that skep.node-secret selects by the labels of a box.

import t from 'tap'
import { decodeText, encodeText } from '../../../core/base/text.ts'
import { versionLabel } from '../../../core/object/secret.ts'
import { oneOffSpec } from '../../../core/spec/one-off.ts'
import { conditionsOf } from '../../../core/status/conditions.ts'
import { secretSpec } from '../command/access/support.ts'
import { everywhere } from './support/fleet.ts'
import { onEachNode, only, shop, withLabels, withUpdate } from './support/shops.ts'
import { app, first, opened, Sites, withKey } from './support/sites.ts'

t.test('a changed value restarts only its box, and no rollback returns the old one', async (t) => {
  const fleet = opened()
  t.equal(fleet.mounted(), 'key=a1 key=b1 key=c1')
  fleet.settle(app(), fleet.values({ ...first, a: 'a1#again', b: 'b2' }))
  t.same([fleet.mounted(), fleet.takeStarts()], ['key=a1 key=b2 key=c1', ['b web 1']])
  t.match(fleet.rollBack().join(), /secret shop_key\.b keeps its newer value/)
  t.same([fleet.run(30).mounted(), fleet.takeStarts()], ['key=a1 key=b2 key=c1', []])
  t.same(fleet.problems(), [])
  fleet.fail('a web 2').fail('b web 2').fail('c web 2')
  fleet.settle(app(2), fleet.values({ ...first, b: 'b2' }, { isGuarded: true })).run(120)
  t.same([fleet.history.rollout.intent, fleet.mounted()], ['return', 'key=a1 key=b2 key=c1'])
  t.equal(fleet.settle(app(), fleet.values(first)).mounted(), 'key=a1 key=b1 key=c1')
})

t.test('a value that has come with a failed release is undone with it', async (t) => {
  const fleet = opened().fail('a web 2').fail('b web 2').fail('c web 2')
  fleet.settle(app(2), fleet.values({ ...first, b: 'b2' }, { isGuarded: true })).run(120)
  t.equal(fleet.mounted(), 'key=a1 key=b1 key=c1')
  t.match(fleet.history.rollout.warnings.join(), /secret shop_key\.b goes back to an earlier value/)
})

t.test("a rollback keeps a site's value whose versions have shortened names", async (t) => {
  const fleet = new Sites('a')
  const version = (name) => {
    const spec = { ...secretSpec(name), data: encodeText(name) }
    const { id } = fleet.cluster.submit({ type: 'secret.create', spec })
    const labels = { ...spec.labels, [versionLabel]: 'shop_key.a' }
    return { files: [{ kind: 'secret', id, name, labels }] }
  }
  fleet.settle(app(), version('shop_k.1')).settle(app(), version('shop_k.2')).rollBack()
  t.equal(fleet.run(30).mounted(), 'key=shop_k.2')
})

t.test('no box ever receives the value of another site', async (t) => {
  const fleet = new Sites(Array.from({ length: 100 }, (_, at) => `s${at}`))
  const values = Object.fromEntries(fleet.boxes.map((box) => [box, `${box}-1`]))
  const received = new Set()
  fleet.cluster.onAssignments = (box, { files }) => {
    for (const { data } of files) received.add(`${box} ${decodeText(data)}`)
  }
  fleet.settle(app(), fleet.values(values)).takeStarts()
  fleet.settle(app(), fleet.values({ ...values, s7: 's7-2' }))
  t.same(fleet.takeStarts(), ['s7 web 1'])
  t.same(received, new Set([...fleet.boxes.map((box) => `${box} ${box}-1`), 's7 s7-2']))
})

t.test('a box waits for its secret without stopping a release', async (t) => {
  const fleet = new Sites()
  const { c: _, ...two } = first
  fleet.settle(app(), fleet.values(two))
  t.match(fleet.problems(), [
    /needs the secret key\.c \(c: .* does not exist\); add it to the secrets/,
  ])
  t.equal(fleet.settle(app(2), fleet.values(two)).run(200).versions(), '2 2 -')
  t.equal(fleet.settle(app(2), fleet.values(first)).run(60).mounted(), 'key=a1 key=b1 key=c1')
  t.same(fleet.problems(), [])
})

t.test('a box follows its label, and keeps its task if it cannot', async (t) => {
  const fleet = opened()
  t.match(fleet.label('c', { site: 'd' }), [
    /still has an outdated secret.* without the secret key\.d/,
  ])
  t.match(fleet.label('c', {}), [/without the node label site/])
  t.same([fleet.run(60).mounted(), fleet.takeStarts()], ['key=a1 key=b1 key=c1', []])
  t.same(fleet.label('c', { site: 'a' }), [])
  t.equal(fleet.run(30).mounted(), 'key=a1 key=b1 key=a1')
})

t.test('a new value waits for the window, unless the deployment has --now', async (t) => {
  const fleet = opened()
  fleet.open('* 1 * * *', 'abc')
  const changed = { ...first, b: 'b2' }
  t.match(fleet.deploy(app(), fleet.values(changed)), [/restarts the tasks/, /shop_key\.b.* --now/])
  t.equal(fleet.until(0.99).mounted(), 'key=a1 key=b1 key=c1')
  t.equal(fleet.until(1.02).mounted(), 'key=a1 key=b2 key=c1')
  fleet.until(3).settle(app(), fleet.values({ ...changed, c: 'c2' }))
  t.equal(fleet.mounted(), 'key=a1 key=b2 key=c1')
  fleet.settle(app(), fleet.values({ ...changed, c: 'c2' }, { isUrgent: true }))
  t.equal(fleet.mounted(), 'key=a1 key=b2 key=c2')
  fleet.label('c', { site: 'a', 'skep.window': '* 1 * * *' })
  t.equal(fleet.run(60).mounted(), 'key=a1 key=b2 key=c2', 'a later label waits again')
})

t.test('a paused box keeps its value through many deployments', async (t) => {
  const fleet = opened().set('b', 'pause')
  for (let version = 2; version < 16; version++)
    fleet.settle(app(), fleet.values({ ...first, b: `b${version}` }))
  t.same([fleet.mounted(), fleet.takeStarts()], ['key=a1 key=b1 key=c1', []])
  const { id } = fleet.cluster.view.named('secret', 'shop_key.b.b1')
  t.throws(() => fleet.cluster.submit({ type: 'secret.remove', id }), /shop_web \(on b, until/)
  t.notOk(fleet.cluster.view.named('secret', 'shop_key.b.b2'), 'unused versions are removed')
  t.equal(fleet.set('b', 'active').run(30).mounted(), 'key=a1 key=b15 key=c1')
})

t.test('the migration, which runs at every deployment, restarts no other box', async (t) => {
  const files = { job: withKey(shop(1).job), web: withKey(shop(1).web) }
  const fleet = opened(files)
  fleet.settle(files, fleet.values({ ...first, c: 'c2' }))
  t.same(fleet.takeStarts(), ['a job 1', 'b job 1', 'c job 1', 'c web 1'])
})

t.test('a pilot cannot change the value of a site', async (t) => {
  const fleet = opened()
  t.throws(
    () => fleet.deploy(app(2), fleet.values({ ...first, b: 'b2' }, { only })),
    /secret shop_key\.b, which a node label selects, changes/,
  )
  t.equal(fleet.settle(app(2), fleet.values(first, { only })).versions(), '2 1 1')
})

t.test('a second pilot can correct the value of a site that only its boxes use', async (t) => {
  const web = onEachNode(everywhere('good:0_1'))
  const fleet = new Sites().settle({ web })
  const files = { web, till: app().web }
  fleet.settle(files, fleet.values(first, { only }))
  t.throws(() => fleet.deploy(files, fleet.values({ ...first, b: 'b2' }, { only })), /key\.b/)
  fleet.settle(files, fleet.values({ ...first, a: 'a2' }, { only }))
  t.equal(fleet.run(60).mounted().trim(), 'key=a2')
})

t.test('a task that has waited for its secret loses that error with its assignment', async (t) => {
  const [fleet, errors] = [new Sites('a').settle(app()), new Set()]
  fleet.cluster.onAssignments = (_, { tasks }) => {
    for (const { id } of tasks) errors.add(fleet.cluster.view.get('task', id).status.error)
  }
  fleet.settle(app(), fleet.values({ a: 'a1' }))
  t.strictSame([...errors], [undefined])
})

t.test('the replicas of a site take turns', async (t) => {
  const fleet = new Sites('a')
  const web = withKey({ image: 'well:3000_1', rest: { mode: { type: 'replicated', replicas: 3 } } })
  fleet.settle({ web }, fleet.values({ a: 'a1' }))
  fleet.deploy({ web }, fleet.values({ a: 'a2' }))
  const counts = Array.from({ length: 60 }, () => fleet.run(0.5).tasksOn('a').length)
  t.same([Math.min(...counts) >= 2, fleet.mounted()], [true, 'key=a2,key=a2,key=a2'])
})

t.test('a deploy key needs no grant, and reaches no secret outside its stack', async (t) => {
  const fleet = new Sites('ab')
  const author = fleet.createKey()
  const spec = { name: 'shop_key.b', labels: {}, data: encodeText('foreign') }
  fleet.cluster.submit({ type: 'secret.create', spec })
  const web = withKey(everywhere('good:0_1'))
  t.equal(fleet.settle({ web }, fleet.values({ a: 'a1' }, { author })).mounted(), 'key=a1 ')
})

t.test("the site's value replaces an ordinary secret, and takes its mode", async (t) => {
  const fleet = new Sites('a')
  const spec = { ...secretSpec('shop_key'), data: encodeText('placeholder') }
  const { id: secretId } = fleet.cluster.submit({ type: 'secret.create', spec })
  const file = { name: 'key', uid: '70', gid: '70', mode: 0o400 }
  const web = withKey({
    ...app().web,
    container: { secrets: [{ secretId, secretName: spec.name, file }] },
  })
  t.equal(fleet.settle({ web }, fleet.values({ a: 'a1' })).mounted(), 'key=a1')
  t.same(fleet.tasksOn('a')[0].spec.container.secrets[0].file, file)
  const options = { suffix: 'x', serviceId: '', slot: 0, hasDependencies: false, container: {} }
  t.equal(oneOffSpec(fleet.service('web').spec, options).labels['skep.node-secret'], 'key=site')
})

t.test(
  'a value that fails is retried with pauses, is reported, and can be corrected',
  async (t) => {
    const { web } = app()
    const ports = [{ protocol: 'tcp', targetPort: 80, publishedPort: 80, publishMode: 'host' }]
    const early = withUpdate(web, { order: 'start-first' })
    const kinds = {
      web,
      early,
      bound: { ...early, rest: { ...early.rest, endpoint: { mode: 'vip', ports } } },
      once: { ...web, task: { ...web.task, restart: { condition: 'none' } } },
    }
    for (const [kind, entry] of Object.entries(kinds)) {
      for (const value of ['broken', 'crash']) {
        const [fleet, ids] = [opened({ web: entry }), new Set()]
        fleet.cluster.onAssignments = (_, { tasks }) => {
          for (const { id } of tasks) ids.add(id)
        }
        fleet.settle({ web: entry }, fleet.values({ ...first, b: value })).run(270)
        t.ok(ids.size < 30, `${kind}, ${value}: ${ids.size} tasks`)
        const conditions = conditionsOf(fleet.cluster.view, { nowMs: fleet.cluster.nowMs })
        t.match(JSON.stringify(conditions), /shop_web/)
        fleet.settle({ web: entry }, fleet.values({ ...first, b: 'b2' })).run(90)
        t.equal(fleet.mounted(), 'key=a1 key=b2 key=c1')
      }
    }
  },
)

t.test('a value that fails reaches one replica', async (t) => {
  const fleet = new Sites('a')
  const web = withKey({ image: 'good:0_1', rest: { mode: { type: 'replicated', replicas: 3 } } })
  fleet.settle({ web }, fleet.values({ a: 'a1' }))
  fleet.settle({ web }, fleet.values({ a: 'crash' })).run(300)
  t.equal(fleet.mounted().match(/a1/g).length, 2)
})

t.test('a value that comes with a release is only for the new version', async (t) => {
  const files = (version) => ({ job: shop(version).job, web: withKey(shop(version).web) })
  const fleet = opened(files(1))
  fleet.settle(files(2), fleet.values({ ...first, c: 'c2' })).run(120)
  t.same(
    fleet.takeStarts().filter((each) => each.startsWith('c')),
    ['c job 2', 'c web 2'],
  )
  t.equal(fleet.mounted(), 'key=a1 key=b1 key=c2')
})

t.test('a revision has the values of a service that it has spared', async (t) => {
  const other = (version) => onEachNode(everywhere(`good:0_${version}`))
  const fleet = opened({ ...app(), other: other(1) })
  fleet.settle({ other: other(2) }, { isPruning: false, spared: ['shop_web'] }).run(120)
  fleet.deploy({ ...app(), other: other(3) }, fleet.values({ ...first, b: 'b2' }))
  t.equal(fleet.run(3).mounted(), 'key=a1 key=b2 key=c1')
  fleet.rollBack(2)
  t.equal(fleet.run(120).mounted(), 'key=a1 key=b1 key=c1')
})

t.test(
  'a command on a box without its volume is not sent to the data of another box',
  async (t) => {
    const fleet = new Sites()
    const { c: _, ...two } = first
    fleet.settle({ web: { ...app().web, data: ['shop_data'] } }, fleet.values(two))
    const options = { suffix: 'x', serviceId: '', slot: 0, hasDependencies: false, container: {} }
    const spec = oneOffSpec(fleet.service('web').spec, { ...options, nodeId: 'c' })
    const { id } = fleet.cluster.submit({ type: 'service.create', spec })
    const [{ status }] = fleet.run(5).cluster.view.tasksOfService(id)
    t.match(
      status.error,
      /^c does not have its volume shop_data yet[^;]*; "agent status" says why$/,
    )
  },
)

t.test("a site's secret cannot be removed while the next run of a job needs it", async (t) => {
  const { job: global } = shop(1)
  const scheduled = withLabels(global, { 'skep.schedule': '@yearly' })
  for (const [kind, job] of Object.entries({ global, scheduled, single: { image: 'done:1' } })) {
    const fleet = new Sites('a')
    fleet.settle({ job: withKey(job) }, fleet.values({ a: 'a1' }))
    const { id } = fleet.cluster.view.named('secret', 'shop_key.a.a1')
    const remove = () => fleet.cluster.submit({ type: 'secret.remove', id })
    t.throws(remove, { code: 'in-use' }, kind)
    fleet.label('a', { site: 'other' })
    t.doesNotThrow(remove)
  }
})

t.test('a preview and a deployment name the box that a changed value restarts', async (t) => {
  const fleet = opened()
  const { warnings } = fleet.propose(app(), fleet.values({ ...first, b: 'b2' })).plan
  t.same(warnings, ['A new value of the secret shop_key.b restarts the tasks that use it on b.'])
})

t.test("a deployment names the command that removes a former site's secret", async (t) => {
  const fleet = opened().set('c', 'drain')
  const { c: _, ...two } = first
  const warningsOf = () => fleet.run(60).deploy(app(), fleet.values(two)).join()
  const [, name] = /"agent secret rm (\S+)"/.exec(warningsOf()) ?? []
  t.equal(name, 'shop_key.c.c1')
  fleet
    .run(60)
    .cluster.submit({ type: 'secret.remove', id: fleet.cluster.view.named('secret', name).id })
  t.notMatch(warningsOf(), 'secret rm')
})

t.test('the advice after a label change says that a new secret replaces the task', async (t) => {
  const { web } = app()
  const labels = { ...web.container.labels, 'skep.node-env': 'SITE=site' }
  const fleet = opened({ web: { ...web, container: { ...web.container, labels } } })
  t.match(fleet.label('c', { site: 'a' }), [/Skep replaces its tasks there/])
})

t.test('only a task that can start is said to be trying its secret', async (t) => {
  const stateAfter = (change: (fleet: Sites) => unknown) => {
    const fleet = opened()
    change(fleet)
    return fleet.run(20).fleet.Nodes[0].Secret
  }
  const { web } = app(2)
  const large = { ...web.task, resources: { reservations: { memoryBytes: 2 ** 40 } } }
  const waiting = {
    db: onEachNode(everywhere('well:100000_1')),
    web: withLabels(web, { 'skep.depends-on': 'shop_db:healthy' }),
  }
  t.equal(
    stateAfter((fleet) => fleet.deploy(app(), fleet.values({ ...first, a: 'slow' }))),
    'trying',
  )
  t.equal(
    stateAfter((fleet) => fleet.deploy({ web: { ...web, task: large } }, fleet.values(first))),
    undefined,
  )
  t.equal(
    stateAfter((fleet) => fleet.deploy(waiting, fleet.values(first))),
    undefined,
  )
})
