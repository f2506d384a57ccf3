// Tests the deployments and rollbacks of a stack on the simulated cluster.

import t from 'tap'
import { asId } from '../../../core/base/id.ts'
import { rulesLabel } from '../../../core/object/stack.ts'
import { hostPathsLabel } from '../../../core/object/volume/volume.ts'
import { by, socket } from '../command/access/support.ts'
import { create, running } from '../machine/support/one-service.ts'
import { StorageNodes } from '../machine/support/storage-nodes.ts'
import { count, historyJson, many } from './support/outcome.ts'
import { type Entry, pinned, Site, specOf } from './support/site.ts'

const guarded = { isGuarded: true }
const numbers = (site: Site): number[] => site.history.revisions.map(({ number }) => number)

t.test('five revisions and the last two good ones are kept, with their secrets', async (t) => {
  const site = new Site()
  for (let secret = 1; secret <= 9; secret++)
    site.settle(
      { web: { image: secret > 2 ? 'crash:100' : 'good:1', hasSecret: true } },
      { secret },
    )
  const { view } = site.cluster
  t.strictSame(numbers(site), [1, 2, 5, 6, 7, 8, 9])
  t.strictSame(
    view
      .all('secret')
      .map(({ spec }) => Number(spec.name.at(-1)))
      .sort(),
    numbers(site),
  )
  t.throws(() => site.rollBack(3), { code: 'not-found' })
  site.cluster.submit({ type: 'secret.remove', id: asId(site.upload(5).id) })
  t.throws(() => site.rollBack(5), /its secret shop_users.5 has been removed/)
  t.equal(historyJson(site).Revisions[2]?.Obstacle, 'secret shop_users.5 has been removed')
  site.rollBack()
  t.strictSame([site.run(20).images(), site.history.current], [{ web: 'good:1' }, 2])
})

t.test('a repeated deployment runs only jobs and finished Compose services again', async (t) => {
  const once: Entry = { image: 'done:100', task: { restart: { condition: 'none' } } }
  const files = {
    web: 'good:2',
    job: 'done:100',
    swarm: once,
    compose: { ...once, labels: { [rulesLabel]: 'compose' } },
  }
  const site = new Site().settle({ web: 'good:1' }).settle(files)
  const { nowMs } = site.cluster
  const tasks = site
    .settle(files)
    .cluster.view.all('task')
    .filter((each) => each.createdAtMs >= nowMs)
  t.strictSame(tasks.map((each) => each.serviceName).sort(), ['shop_compose', 'shop_job'])
  t.strictSame(numbers(site), [1, 2])
  site.rollBackService('web')
  t.equal(site.run(10).images()['web'], 'good:1')
})

t.test(
  'an image that is rebuilt under its name is a new revision, and can be undone',
  async (t) => {
    const site = new Site()
    const tasks = (): string =>
      running(site.cluster, site.service('web').id)
        .map(({ id }) => id)
        .join()
    const seen = ['old', 'old', 'new'].map(
      (imageId) => site.settle({ web: { imageId } }) && tasks(),
    )
    t.strictSame([numbers(site), new Set(seen).size], [[1, 2], 2])
    site.rollBack()
    t.strictSame(site.run(10).service('web').imageIds, { 'good:1': 'old' })
    t.notOk(['', ...seen].includes(tasks()))
  },
)

t.test('a repeated broken version keeps the target of "service rollback"', async (t) => {
  for (const repeat of [
    (site: Site) => site.deploy({ web: 'crash:100' }),
    (site: Site) => site.change('web', { image: 'crash:100' }),
  ]) {
    const site = new Site().settle({ web: 'good:1' }).settle({ web: 'crash:100' })
    repeat(site)
    site.run(30).rollBackService('web')
    t.strictSame(site.run(30).images(), { web: 'good:1' })
  }
})

t.test('a deployment that exceeds its timeout is undone, also by a new leader', async (t) => {
  const site = new Site().settle({ web: 'good:1' })
  site.deploy({ web: 'good:2', db: 'slow:900000' }, { ...guarded, timeoutMs: 40_000 })
  t.equal(site.run(30).history.current, 2)
  site.cluster.changeLeader()
  t.strictSame(site.run(50).images(), { web: 'good:1' })
  t.match(site.notes().join(), /revision 2 failed: shop_db: it was not ready within 40s/)
})

t.test('a rollback leaves a project on the node to which its data has moved', async (t) => {
  const nodes = new StorageNodes(['n1', 'w1'])
  const db = {
    data: ['shop_data'],
    labels: { [hostPathsLabel]: '{"node":"n1","paths":{}}' },
    task: { placement: { constraints: ['node.id==n1'] } },
  }
  const site = new Site(nodes.cluster)
    .settle({ old: db })
    .settle({ db })
    .settle({ db: { ...db, image: 'good:2' } })
  site.cluster.submit({
    type: 'volume.move',
    name: 'shop_data',
    toNodeId: asId('w1'),
    isForced: false,
  })
  nodes.advance(30_000)
  for (const [number, key] of [
    [2, 'db'],
    [1, 'old'],
  ] as const) {
    site.rollBack(number)
    nodes.advance(15_000)
    t.match(
      running(site.cluster, site.service(key).id),
      [{ nodeId: 'w1', spec: { container: { image: 'good:1' } } }],
      key,
    )
  }
})

t.test(
  'a rollback that leaves a failing service unchanged does not make a revision good',
  async (t) => {
    const site = new Site().settle({ web: 'good:1' })
    for (const web of ['good:2', 'good:3']) site.settle({ web, db: 'crash:100' })
    site.rollBack(2)
    t.equal(site.run(30).history.good, 1)
  },
)

t.test('a new leader applies the remaining batches, and runs no job twice', async (t) => {
  const site = new Site()
  site.deploy({ job: 'done:100', ...many('good:1') })
  t.equal(count(site, 'good:1'), 99)
  site.cluster.changeLeader()
  t.strictSame([count(site.run(10), 'good:1'), site.history.good], [110, 1])
  t.equal(site.cluster.view.all('task').length, 1)
})

t.test('if a later batch is refused, the earlier batches are undone', async (t) => {
  const site = new Site().settle(many('good:1'))
  site.deploy({ ...many('good:2'), web: { ports: [8001] } })
  t.equal(count(site, 'good:2'), 100)
  create(
    site.cluster,
    specOf('', { image: 'good:3', ports: [8001], rest: { name: 'other', labels: {} } }),
  )
  t.equal(count(site.run(10), 'good:1'), 110)
  t.match(site.notes().join(), /revision 2 failed: failed to create service shop_web: port '8001'/)
})

t.test('a rollback of several batches passes the backups to a renamed service', async (t) => {
  const [data, labels] = [['shop_data'], { 'skep.backup.schedule': '@daily' }]
  const site = new Site().settle({ ...many('good:1'), db: { data } })
  site.settle({ ...many('good:2'), postgres: { data, labels } }).rollBack()
  t.has(site.run(5).service('db').spec.labels, labels)
})

const privileged = { labels: { 'skep.privileged': 'true' } }
const hasPrivilege = (site: Site): boolean =>
  site.cluster.view.all('service').some(({ spec }) => spec.labels['skep.privileged'])

t.test('a deploy key cannot regain a privilege that it has given up', async (t) => {
  const site = new Site()
  const author = site.createKey()
  site.settle({ web: privileged })
  t.ok(
    hasPrivilege(site.settle({ web: 'crash:100' }, { ...guarded, author })),
    'what ran before may return',
  )
  site.deploy({ web: 'good:2' }, { author })
  t.throws(() => site.rollBack(1, author), { code: 'forbidden' })
  t.throws(() => site.rollBackService('web', author), { code: 'forbidden' })
  t.notOk(hasPrivilege(site.settle({ web: 'crash:100' }, { ...guarded, author })))
  t.match(site.problems().join(), /It was not rolled back: .*needs security:privileged/)
})

for (const what of ['label', 'service']) {
  t.test(`a deploy key cannot regain a privileged ${what} that was removed by hand`, async (t) => {
    const site = new Site()
    const author = site.createKey()
    site.settle({ job: { ...privileged, image: 'done:9000' } }, { isInternal: false })
    if (what === 'label') site.change('job', { labels: { 'skep.privileged': '' } })
    else site.cluster.submit(by(socket, { type: 'service.remove', id: site.service('job').id }))
    site
      .run(10)
      .settle({ job: 'done:9000' }, { ...guarded, author, isInternal: false, timeoutMs: 1 })
    t.notOk(hasPrivilege(site))
  })
}

t.test('a deploy key cannot touch another stack', async (t) => {
  const site = new Site().settle({ web: 'good:1' }).settle({ web: 'good:2' })
  const [stranger, author] = [site.createKey('blog'), site.createKey()]
  t.throws(() => site.rollBack(1, stranger), { code: 'forbidden' })
  t.throws(() => site.deploy({ web: 'good:3' }, { author: stranger }), { code: 'forbidden' })
  t.throws(() => site.deploy({ web: { data: ['blog_data'] } }, { author }), { code: 'forbidden' })
  t.throws(
    () => site.deploy({ web: { rest: { name: 'blog_web' } } }, { author }),
    /names begin with shop_/,
  )
  t.strictSame([numbers(site), site.run(5).images()], [[1, 2], { web: 'good:2' }])
})

for (const [what, claim] of [
  ['data', { data: ['/nfs/data'] }],
  ['a port', { ports: [8001] }],
] as const) {
  t.test(
    `a service that rolls itself back does not reclaim ${what} from its successor`,
    async (t) => {
      const a: Entry = {
        image: 'crash:3000',
        rest: { update: { parallelism: 1, failureAction: 'rollback' } },
      }
      const site = new Site().settle({ a: claim })
      site.deploy({ a })
      site.settle({ a, b: claim })
      t.strictSame(
        [site.sharedData(), site.service('a').endpoint.ports, site.images()['b']],
        [[], [], 'good:1'],
      )
      t.equal(site.service('a').updateStatus?.state, 'paused')
    },
  )
}

t.test('services that shared data before a failed update keep sharing it', async (t) => {
  const entry = { data: ['/nfs/data'] }
  for (const failureAction of ['rollback', 'pause'] as const) {
    const site = new Site().settle({ a: entry, b: entry })
    site.settle({
      a: { image: 'broken', rest: { update: { parallelism: 1, failureAction } } },
      b: entry,
    })
    site.cluster.kill('shop_b.1', 1)
    t.strictSame(site.run(20).images(), { a: 'good:1', b: 'good:1' })
    t.match(site.service('a').updateStatus?.state, failureAction)
  }
})

t.test('"service rollback" warns if the data has passed to another service', async (t) => {
  const entry = { data: ['shop_data'] }
  const site = new Site().settle({ a: entry }).settle({ a: {} }).settle({ a: {}, b: entry })
  t.match(site.rollBackService('a'), [/also written by service shop_b/])
})

t.test('the plan refuses a host name of a service that is not pruned', async (t) => {
  const entry = { labels: { 'skep.host': 'shop.lan:80' } }
  const { plan } = new Site().settle({ a: entry }).propose({ b: entry }, { isPruning: false })
  t.match(plan.refusals, [{ message: /already used by service shop_a.*--prune/ }])
})

t.test('a successor waits for a task that a paused update has left on its data', async (t) => {
  const data = ['/nfs/data']
  const site = new Site().settle({ a: { data } }).settle({ a: 'broken' })
  t.strictSame(site.settle({ a: 'broken', b: { data } }).sharedData(), [])
  t.strictSame(site.settle({ a: 'good:2', b: { data } }).images(), { a: 'good:2', b: 'good:1' })
})

t.test('a successor gets its data after their node has failed and returned', async (t) => {
  const on = (...data: string[]): Entry => ({
    data,
    task: { placement: { constraints: ['node.id==w1'] } },
  })
  const site = new Site().settle({
    a: on('shop_one'),
    b: { ...on('shop_two'), image: 'busy:20000' },
  })
  site.deploy({ a: { ...on('shop_one', 'shop_two'), image: 'good:2' } })
  site.run(3).cluster.cut('w1')
  site.run(25).cluster.repair('w1')
  t.strictSame(site.run(30).images(), { a: 'good:2' })
})

t.test(
  '"service rollback" restores the earlier build of an image, and can be undone',
  async (t) => {
    const site = new Site()
    for (const imageId of ['old', 'new', 'new']) site.settle({ web: { imageId } })
    for (const imageId of ['old', 'new']) {
      site.rollBackService('web')
      t.match(running(site.run(20).cluster, site.service('web').id), [{ imageId }])
    }
  },
)

t.test('a timeout that is shorter than the monitoring fails no healthy revision', async (t) => {
  const site = new Site().settle({ web: 'good:1' }).run(10)
  t.equal(site.settle({ web: 'good:2' }, { ...guarded, timeoutMs: 3_000 }).history.good, 2)
})

t.test('a rollback skips a revision that was replaced after its first crash', async (t) => {
  const site = new Site().settle({ web: 'good:1' })
  site.deploy({ web: 'good:1', db: 'crash:100' })
  site.run(2).settle({ web: 'good:3' }).rollBack()
  t.equal(site.history.current, 1)
})

t.test('a rollback does not downgrade a followed image after a rename', async (t) => {
  const db = { image: pinned('good:1'), labels: { 'skep.update': 'tag' } }
  const site = new Site().settle({ old: db }).settle({ db })
  site.updateImage('db', pinned('good:1', 2))
  site.run(90).rollBack(1)
  t.strictSame(site.run(10).images(), { old: pinned('good:1', 2) })
})

t.test('a second stack of the same file is refused, but another program is not', async (t) => {
  const db = { data: ['/srv/shop/data'] }
  const { cluster } = new Site().settle({ db })
  const rest = { name: 'typo_db', labels: { 'com.docker.stack.namespace': 'typo' } }
  t.throws(() => create(cluster, specOf('db', { ...db, rest })), { code: 'conflict' })
  t.doesNotThrow(() => create(cluster, specOf('db', { ...db, image: 'slow:1', rest })))
})

t.test('removing shm_size from a file resets the size', async (t) => {
  const site = new Site().settle({ web: { container: { shmBytes: 2 ** 20 } } }).settle({ web: {} })
  t.equal(site.service('web').spec.task.container.shmBytes, undefined)
})

t.test('a port that is bound to another address causes a warning', async (t) => {
  const on = (address: string) => ({ web: { labels: { 'skep.ports': `${address}:80:80/tcp` } } })
  t.match(new Site().settle(on('127.0.0.1')).deploy(on('10.0.0.5')), [/now reachable on 10.0.0.5/])
})

t.test('a return to the files of a failed revision is warned about', async (t) => {
  const site = new Site().settle({ web: { image: 'good:1' } })
  const [broken, other] = [{ web: { image: 'crash:500' } }, { web: { image: 'good:2' } }]
  t.notMatch(site.settle(broken).run(60).deploy(other).join(), /same as/)
  t.match(
    site.run(60).deploy(broken).join(),
    /Revision 4 is the same as revision 2, which has failed/,
  )
  t.notMatch(site.run(60).deploy(other).join(), /same as/)
  site.cluster.imageOn = () => 'good:1'
  t.match(site.run(60).deploy(broken).join(), /same as/)
  t.notMatch(site.run(60).deploy(broken).join(), /same as/, 'the revision has become good')
})
