// Tests followed stacks on the simulated cluster.

import t from 'tap'
import { present } from '../../../core/base/assert.ts'
import { below, numberedRandom } from '../../../core/base/random.ts'
import { dayMs, minuteMs } from '../../../core/base/time.ts'
import { seeds } from '../../support/seeds.ts'
import { create } from '../machine/support/one-service.ts'
import { FollowedSite } from './support/followed-site.ts'
import { pinned, type Services, specOf, stack } from './support/site.ts'

const first = { web: 'good:1', db: 'good:1' }
const settled = (): FollowedSite => new FollowedSite(first).run(70)

t.test('a commit is applied at once, and is good only after the monitoring period', async (t) => {
  const site = settled()
  t.equal(site.describe(), 'main at c1')
  site.push({ web: 'good:2' })
  t.strictSame(site.run(50).images(), { web: 'good:2' })
  t.equal(site.describe(), 'main at c1; deploying c2')
  t.strictSame(site.problems(), [])
  t.strictSame(site.run(20).images(), { web: 'good:2' })
  t.equal(site.describe(), 'main at c2')
})

t.test('an empty poll writes nothing, and a change by hand survives it', async (t) => {
  const site = settled()
  const { cluster } = site
  site.change('web', { image: 'good:9' })
  const { entryCount } = site.run(70).cluster
  t.equal(site.run(30).cluster.entryCount, entryCount)
  t.equal(site.images()['web'], 'good:9')
  cluster.submit({ type: 'stack.redeploy', stack })
  t.strictSame(site.run(70).images(), first)
})

for (const [what, images, reason] of [
  [
    'a service that crashes late',
    { web: 'crash:20000', db: 'good:2' },
    /shop_web: update rolled back/,
  ],
  [
    'two services that fail in turn',
    { web: 'crash:100', db: 'crash:1500' },
    /shop_web: update rolled/,
  ],
  ['a new service that keeps crashing', { web: 'good:2', more: 'crash:100' }, /shop_more: .*exit/],
  ['a new service that keeps exiting', { ...first, more: 'done:100' }, /shop_more: .*exit/],
  ['a job that fails', { ...first, job: 'crash:100' }, /shop_job: /],
  ['an empty commit', {}, /needs a service/],
] as const) {
  t.test(`after ${what}, the last good commit runs and one alert is sent`, async (t) => {
    const site = settled()
    site.push(images)
    t.strictSame(site.run(200).images(), first)
    t.match(site.describe(), /^main at c1; c2 failed: /)
    t.match(site.problems(), [reason])
    t.equal(site.problems().length, 1)
    t.equal(site.inbox.texts().length, 1)
    site.push({ web: 'broken' })
    t.match(
      site.run(100).inbox.texts(),
      [/commit c2/, /commit c3/],
      'the next failure is reported too',
    )
    site.push({ web: 'good:4' })
    t.strictSame(site.run(100).images(), { web: 'good:4' })
    t.strictSame(site.problems(), [])
  })
}

t.test('a first commit that fails stays deployed, with one alert', async (t) => {
  const site = new FollowedSite({ web: 'crash:100', db: 'good:1' }).run(120)
  t.match(site.problems(), [
    /no good revision to return to, so shop_db and shop_web are on commit c1/,
  ])
  t.equal(site.inbox.texts().length, 1)
})

t.test('a commit that lacks a grant is deployed once the grant is allowed', async (t) => {
  const site = settled()
  site.push({ web: 'good:2' }, { needs: ['port:80/tcp'] })
  t.match(site.run(30).problems(), [/needs port:80\/tcp. The stack runs commit c1/])
  site.cluster.submit({ type: 'stack.allow', stack, grants: ['port:81/tcp'] })
  t.strictSame(site.run(5).images(), first)
  site.cluster.submit({ type: 'stack.allow', stack, grants: ['port:80/tcp'] })
  t.strictSame(site.run(70).images(), { web: 'good:2' })
  t.match(site.inbox.texts(), [/could not deploy commit c2.*port:80\/tcp/s])
  t.equal(site.inbox.texts().length, 1)
})

t.test('the stack returns while the git server is down', async (t) => {
  const site = settled()
  site.push({ db: 'good:2', web: 'crash:5000' })
  site.run(3).isReachable = false
  t.strictSame(site.run(120).images(), first)
  t.equal(site.inbox.texts().length, 1)
  site.run(600)
  for (let count = 0; count < 4; count++) site.run(15).cluster.kill('shop_db.1', 1)
  t.match(site.run(20).inbox.texts()[1], /shop_db.1.* has failed/, 'a later outage is reported')
})

t.test('if the last good commit fails too, neither commit is deployed again', async (t) => {
  const site = settled()
  site.push({ db: 'good:2', web: 'crash:5000' })
  site.run(10).cluster.kill('shop_db.1', 1)
  t.match(site.run(3).problems(), [/The last good revision has failed too: shop_db/])
  const { length } = site.applied
  t.equal(site.run(120).applied.length, length)
})

t.test('an unreachable server is reported after three days', async (t) => {
  const site = settled()
  site.isReachable = false
  const { entryCount } = site.run(1).cluster
  t.equal(site.run(20).cluster.entryCount, entryCount)
  t.strictSame(site.problems(3 * dayMs - minuteMs), [])
  t.match(site.problems(3 * dayMs), [/shop has not been checked for changes since .*: timeout/])
  site.isReachable = true
  t.strictSame(site.run(1).problems(3 * dayMs), [])
})

t.test('a newer commit replaces a deployment that has stalled', async (t) => {
  const site = settled()
  site.push({ ...first, job: 'good:1' })
  site.run(10).push({ web: 'good:3' })
  t.equal(site.run(500).source.deployment?.revision, 'c2')
  t.strictSame(site.run(200).images(), { web: 'good:3' })
})

t.test('a poll that began before the head changed is dropped', async (t) => {
  const site = settled()
  const { spec, head } = site.source
  site.push({ web: 'good:2' })
  site.run(1).cluster.submit({ type: 'source.polled', stack, before: { spec, head }, result: head })
  t.equal(site.source.head.revision, 'c2')
})

t.test('a child process from before "stack unfollow" can change nothing', async (t) => {
  const site = new FollowedSite(first).run(1)
  site.changeLeader()
  site.cluster.submit({ type: 'stack.unfollow', stack })
  t.match(site.cluster.submit({ type: 'stack.unfollow', stack }).warnings, [/was not following/])
  t.throws(() => site.cluster.submit({ type: 'stack.unfollow', stack: 'typo' }), {
    code: 'not-found',
  })
  site.follow()
  site.cluster.submit({ type: 'source.begun', stack, attempt: site.source.attempt })
  t.equal(site.orphans[0]?.next().done, true)
  t.strictSame(site.images(), {})
})

t.test('a source is checked against its limits', async (t) => {
  const site = new FollowedSite(first)
  t.throws(() => site.follow({ intervalMs: 9_000 }), /invalid --every 9s/)
  t.throws(() => site.follow({ authSecret: 'token' }), /secret token not found/)
  t.throws(() => site.follow({ env: { A: 'a'.repeat(20_000) } }), /exceed 16384 characters/)
  for (let count = 1; count < 50; count++) site.follow({}, `site${count}`)
  t.throws(() => site.follow({}, 'more'), /already follows 50 stacks/)
  t.doesNotThrow(() => site.follow())
})

t.test('under faults, no failed commit returns and the newest good commit runs', async (t) => {
  let failedCount = 0
  for (const seed of seeds(3)) {
    const [site, random] = [settled(), numberedRandom(seed)]
    const { cluster } = site
    const pick = <T>(items: readonly T[]): T => present(items[below(random, items.length)], 'item')
    const goodImages = (): Services => ({
      web: `good:${site.commits.size}`,
      [pick(['db', 'cache'])]: 'good:1',
    })
    const faults = [
      () => site.push(goodImages()),
      () => site.push({ web: `crash:${pick([100, 9_000]) + site.commits.size}`, db: 'good:7' }),
      () => site.push({ web: `crash:${200 + site.commits.size}`, cache: 'good:7' }),
      () => site.changeLeader(),
      () => site.changeLeader(),
      () => site.orphans.map((orphan) => orphan.next()),
      () => Object.assign(site, { isReachable: below(random, 3) > 0 }),
      () => (cluster.worker('w1').isCut ? cluster.repair('w1') : cluster.cut('w1')),
      () => {
        const db = cluster.view.named('service', 'shop_db')
        if (db !== undefined) site.change('db', { image: 'good:8' })
      },
    ]
    for (let step = 0; step < 40; step++) {
      pick(faults)()
      site.run(pick([1, 1, 2, 30]))
    }
    site.isReachable = true
    if (cluster.worker('w1').isCut) cluster.repair('w1')
    const images = goodImages()
    const good = site.push(images)
    site.run(240)
    site.push({ web: 'crash:50', db: 'good:9' })
    site.run(100)
    t.strictSame(site.applied, [...new Set(site.applied)], `seed ${seed} deploys no commit twice`)
    t.strictSame([site.source.good, site.images()], [good, images], `seed ${seed} converges`)
    failedCount += site.source.failures.length - 1
  }
  t.ok(failedCount > 0, `${failedCount} commits failed during the faults`)
})

t.test('a new leader does not repeat a commit that was rolled back in the meantime', async (t) => {
  const site = settled()
  site.push({ web: 'crash:100', db: 'good:2' })
  site.run(2).changeLeader()
  site.cluster.advance(20_000)
  t.strictSame(
    site.run(100).applied.filter((revision) => revision === 'c2'),
    ['c2'],
  )
  t.strictSame(site.images(), first)
})

t.test('a commit fails if its health check does, even if health is only reported', async (t) => {
  const labels = { 'skep.health': 'report' }
  const site = new FollowedSite({ web: { image: 'well:100', labels } }).run(70)
  site.push({ web: { image: 'sick:9000', labels } })
  t.strictSame(site.run(90).images(), { web: 'well:100' })
  t.match(site.describe(), /^main at c1; c2 failed: .*health check/)
})

for (const data of ['shop_data', '/nfs/data']) {
  t.test(
    `a renamed service gets the port and ${data}, and never writes beside the old one`,
    async (t) => {
      const db = { image: 'busy:5000', data: [data], ports: [8001] }
      const site = new FollowedSite({ db }, 'port:8001/tcp', 'bind:/nfs/data').run(70)
      const shared = (): string[] =>
        Array.from({ length: 90 }, () => site.run(1).sharedData()).flat()
      site.push({ postgres: db, web: 'crash:3000' })
      t.strictSame([shared(), site.images()], [[], { db: db.image }])
      site.push({ postgres: db })
      t.strictSame([shared(), site.images()], [[], { postgres: db.image }])
      t.equal(site.describe(), 'main at c3')
      t.match(site.service('postgres').endpoint.ports, [{ publishedPort: 8001 }])
    },
  )
}

t.test('the stack returns to the image of its last automatic update', async (t) => {
  const db = (tag: string) => ({
    image: pinned(`good:${tag}`),
    labels: { 'skep.update': `${tag[0]}.*` },
  })
  const site = new FollowedSite({ ...first, db: db('1.4.2') }).run(70)
  site.updateImage('db', pinned('good:1.9.0', 1))
  site.run(70).push({ web: 'crash:5000', db: db('2.0.0') })
  t.strictSame(site.run(40).images(), { ...first, db: pinned('good:1.9.0', 1) })
  t.equal(site.history.current, 1)
})

t.test('the stack returns to the digest that ran, although its tag has moved', async (t) => {
  const site = new FollowedSite({ ...first, db: pinned('good:16', 1) }).run(70)
  site.commits.set('c1', { services: { ...first, db: pinned('good:16', 2) } })
  site.push({ web: 'crash:5000', db: pinned('good:17') })
  t.strictSame(site.run(40).images(), { ...first, db: pinned('good:16', 1) })
})

t.test('a commit keeps a backup that was added by hand, without a grant', async (t) => {
  const labels = { 'skep.backup.schedule': '@daily' }
  const site = new FollowedSite({ ...first, db: { data: ['shop_data'] } }).run(70)
  site.change('db', { labels })
  site.push({ web: 'good:2', db: { image: 'good:2', data: ['shop_data'] } })
  t.equal(site.run(70).describe(), 'main at c2')
  t.has(site.service('db').spec.labels, labels)
  t.match(site.notes().join(), /shop_db keeps skep.backup.schedule/)
})

t.test('a port without a grant can be closed, and a refusal keeps the good commit', async (t) => {
  const site = new FollowedSite({ ...first, db: { ports: [8001] } }, 'port:8001/tcp').run(70)
  site.deny('port:8001/tcp')
  site.push({ web: 'good:2', db: { image: 'good:2', ports: [8001] } })
  t.strictSame(site.run(5).images(), first)
  t.match(site.describe(), /^main at c1; c2 failed: .*needs port:8001/)
  site.push(first)
  t.equal(site.run(70).describe(), 'main at c3')
  t.strictSame(site.service('db').endpoint.ports, [])
})

t.test('a commit that does not affect the stack inherits the last verdict', async (t) => {
  const site = settled()
  for (const [web, verdict] of [
    ['good:2', /^main at c3$/],
    ['crash:100', /^main at c3; c5 failed: shop_web/],
  ] as const) {
    site.push({ web, job: 'done:100' })
    const before = site.run(80).cluster.view.all('service')
    site.push({ web, job: 'done:100' })
    t.match(site.run(6).describe(), verdict)
    t.strictSame(site.cluster.view.all('service'), before)
  }
  t.strictSame(site.applied, ['c1', 'c2', 'c4'])
})

t.test('the return keeps the allow list and the bound port of the failed commit', async (t) => {
  const host = { 'skep.host': 'shop.lan:80' }
  const labels = { ...host, 'skep.host.allow': '10.0.0.0/8', 'skep.ports': '127.0.0.1:8001:80/tcp' }
  const site = new FollowedSite(
    { web: { labels: host, ports: [8001] } },
    'host:shop.lan',
    'port:8001/tcp',
  ).run(70)
  site.push({ web: { image: 'broken', labels } })
  t.strictSame(site.run(40).images(), { web: 'good:1' })
  t.has(site.service('web').spec.labels, labels)
  t.strictSame(
    site.service('web').endpoint.ports.map((each) => each.hostAddress),
    ['127.0.0.1'],
  )
  t.match(site.notes().join(), /shop_web keeps .*skep.host.allow/)
})

t.test('a commit that arrives before its image is deployed once the image exists', async (t) => {
  const site = settled()
  site.push({ web: 'broken' })
  t.strictSame(site.run(60).images(), first)
  site.commits.set('c2', { services: { web: pinned('good:2') } })
  t.equal(site.run(80).describe(), 'main at c2')
  t.strictSame([site.applied, site.problems()], [['c1', 'c2', 'c2'], []])
})

t.test('a warning stays in the status until a commit removes its cause', async (t) => {
  const site = settled()
  const hasWarning = (): boolean => site.run(70).notes().includes('Stack shop: PW is not set.')
  site.push({ web: 'good:2' }, { warnings: ['PW is not set.'] })
  t.ok(hasWarning())
  site.changeLeader()
  site.push({ web: 'crash:100' })
  t.ok(hasWarning())
  site.push({ web: 'good:2' })
  t.notOk(hasWarning())
})

for (const [when, seconds] of [
  ['during', 10],
  ['after', 70],
] as const) {
  t.test(
    `a manual rollback ${when} the monitoring period lasts until the files change`,
    async (t) => {
      const site = settled()
      site.push({ web: 'good:2' })
      site.run(seconds).rollBack()
      site.run(30).push({ web: 'good:2' })
      t.strictSame(site.run(70).images(), first)
      t.match(site.describe(), /runs revision 1, which was chosen by hand/)
      site.push({ web: 'crash:100' })
      t.strictSame(site.run(70).images(), first)
      t.match(site.describe(), /c4 failed: .*runs revision 1, which was chosen by hand/)
      t.match(site.problems(), [/The stack runs revision 1\./])
      site.push({ web: 'good:3' })
      t.strictSame([site.run(70).describe(), site.problems()], ['main at c5', []])
    },
  )
}

for (const [step, web, good, images] of [
  ['watch', 'good:2', 'c2', { web: 'good:2' }],
  ['prune', 'good:2', 'c2', { web: 'good:2' }],
  ['watch', 'crash:5000', 'c1', first],
] as const) {
  t.test(
    `a deployment of ${web} that a released leader left in the step ${step} ends at ${good}`,
    async (t) => {
      const site = new FollowedSite(first)
      const { cluster } = site
      for (const key of Object.keys(first)) create(cluster, specOf(key, {}))
      cluster.advance(70_000)
      const revision = site.push({ web })
      site.change('web', { image: web })
      const { id, specVersion: sinceIndex } = site.service('web')
      const deployment = { revision, step, sinceMs: cluster.nowMs, sinceIndex, changed: [id] }
      // No command writes this state any more, so the test edits the stored object.
      Object.assign(site.source, { good: 'c1', head: { revision, name: 'main' }, deployment })
      t.strictSame([site.run(200).images(), site.source.good], [images, good])
      t.strictSame(site.source.leftovers, {})
    },
  )
}

t.test('a commit that was changed by hand before its verdict does not count as good', async (t) => {
  const flawed = { web: 'crash:20000', db: 'good:2' }
  const failAfterChange = (site: FollowedSite): FollowedSite => {
    site.run(3).change('web', { image: 'crash:10000' })
    site.run(100).push({ web: 'crash:100', db: 'good:3' })
    return site.run(60)
  }
  const young = failAfterChange(new FollowedSite(flawed))
  t.same(young.applied, ['c1', 'c2'])
  t.match(young.problems().join(), /There is no good revision to return to/)
  const site = settled()
  site.push(flawed)
  t.strictSame(failAfterChange(site).run(100).images(), first)
  t.match(site.problems(), [/The stack runs revision 1\b/])
})
