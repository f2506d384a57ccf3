// Tests the order of a dependency and its clients if their new reservations differ (rule 8 of docs/releases.md).

import t from 'tap'
import { restartAfterLabel } from '../../../core/object/dependency.ts'
import { conditionsOf } from '../../../core/status/conditions.ts'
import { spec as specOf } from '../machine/support/one-service.ts'
import { everywhere } from './support/fleet.ts'
import { onEachNode, Shops, withLabels, withUpdate } from './support/shops.ts'
import type { Entry, Services } from './support/site.ts'

type Sizes = readonly [db: number, web: number, cache: number]

for (const [kind, adapt] of [
  ['a site', (entry: Entry) => entry],
  ['a box', onEachNode],
] as const) {
  const part = (version: number, sizeGiB: number, dependsOn?: string): Entry => {
    const entry = everywhere(`well:1000_${version}`, dependsOn)
    const resources = { reservations: { memoryBytes: sizeGiB * 2 ** 30 } }
    return adapt({ ...entry, task: { ...entry.task, resources } })
  }
  /** Returns the order in which db and web start their new versions on a node with 8 GiB. */
  const orderOf = (sizes: Sizes, cacheNeeds?: string): string => {
    const files = (version: number, [db, web, cache]: Sizes) => ({
      db: part(version, db),
      web: part(version, web, 'shop_db:healthy'),
      cache: part(version, cache, cacheNeeds),
    })
    const site = new Shops('a').settle(files(1, [2, 3, 3]))
    // Otherwise, both tasks could start together, and the node would order them.
    site.cluster.pullMsOf = (_node, { serviceName }) => (serviceName === 'shop_db' ? 20_000 : 0)
    site.deploy(files(2, sizes))
    const { history, starts } = site.run(120)
    const keys = starts.flatMap((each) => /^a (db|web) 2$/.exec(each)?.[1] ?? [])
    return `${keys.join(' ')}: ${history.revisions.at(-1)?.verdict}`
  }

  t.test(`on ${kind}, a client goes first only if its dependency needs its room`, async (t) => {
    t.equal(orderOf([3, 2, 3]), 'web db: good', 'only the client shrinks')
    t.equal(orderOf([3, 2, 2]), 'db web: good', 'a third service frees enough')
    t.equal(orderOf([4, 2, 2]), 'web db: good', 'a third service frees too little')
    t.equal(orderOf([3, 2, 2], 'shop_db:healthy'), 'web db: good', 'two clients shrink')
  })

  t.test(`on ${kind}, two dependencies do not count on each other's clients`, async (t) => {
    const files = (version: number, own: number, client: number) => ({
      db: part(version, own),
      queue: part(version, own),
      web: part(version, client, 'shop_db:healthy'),
      worker: part(version, client, 'shop_queue:healthy'),
    })
    const site = new Shops('a').settle(files(1, 1, 3))
    site.deploy(files(2, 2, 1))
    t.equal(site.run(120).history.good, 2)
  })

  const job = (version: number, sizeGiB: number, dependsOn?: string): Entry => {
    const { labels, task } = part(version, sizeGiB, dependsOn)
    return adapt({
      image: `done:3000_${version}`,
      labels,
      task: { ...task, restart: { condition: 'none' } },
      rest: { mode: { type: 'global-job' } },
    })
  }
  const following = (entry: Entry): Entry => withLabels(entry, { [restartAfterLabel]: 'shop_db' })
  const oldPair = { db: part(1, 3), web: part(1, 5, 'shop_db:healthy') }
  const newPair = { db: part(2, 4), web: part(2, 4, 'shop_db:healthy') }
  const migrating = (version: number, sizeGiB: number, pair: Services): Services => ({
    ...pair,
    job: job(version, 0, 'shop_db:healthy'),
    web: part(version, sizeGiB, 'shop_job:completed'),
  })
  const withFailingDatabase = (files: Services, image: string, boxes = 'abc'): Shops => {
    const site = new Shops(boxes).settle(files)
    for (const task of site.cluster.view.tasksOfService(site.service('db').id)) {
      site.fail(`${task.nodeId} db 1`, image)
      site.cluster.kill(task.id, 1, task.nodeId)
    }
    site.run(90).takeStarts()
    return site
  }

  for (const [name, image, before, after, starts] of [
    ['is unhealthy', 'sick', oldPair, newPair, 'db web'],
    ['keeps crashing', 'doomed:500', oldPair, newPair, 'db web'],
    [
      'fails behind a migration',
      'sick',
      migrating(1, 5, oldPair),
      migrating(2, 4, newPair),
      'db job web',
    ],
  ] as const) {
    t.test(`on ${kind}, a client stops early for a dependency that ${name}`, async (t) => {
      const site = withFailingDatabase(before, image)
      site.deploy(after)
      t.equal(site.run(300).history.good, 2)
      t.equal(site.versions(), '2 2 2')
      const order = site.starts.flatMap((each) => /^. (\w+) 2$/.exec(each)?.[1] ?? [])
      t.equal([...new Set(order)].join(' '), starts)
    })
  }

  const trio = (version: number, own: number, client: number): Services => ({
    db: part(version, own),
    web: part(version, client, 'shop_db:healthy'),
    api: part(version, client, 'shop_db:healthy'),
  })

  t.test(`on ${kind}, clients that have stopped early return if the repair fails`, async (t) => {
    const site = withFailingDatabase(trio(1, 2, 3), 'sick', 'a').fail('a db 2', 'broken')
    site.cluster.pullMsOf = (_node, { serviceName }) => (/api/.test(serviceName) ? 7_000 : 0)
    const after = trio(2, 4, 2)
    site.deploy({
      ...after,
      web: withUpdate(after['web'], { failureAction: 'pause' }),
      api: withUpdate(after['api'], { failureAction: 'pause' }),
    })
    t.same([site.run(300).versions(), site.versions('api')], ['1', '1'])
  })

  t.test(`on ${kind}, two clients stop early only when both have their images`, async (t) => {
    const site = withFailingDatabase(trio(1, 2, 3), 'sick', 'a')
    const pulledAtMs = site.cluster.nowMs + 100_000
    site.cluster.pullMsOf = (_node, { serviceName }) =>
      /api/.test(serviceName) ? Math.max(0, pulledAtMs - site.cluster.nowMs) : 0
    site.deploy(trio(2, 4, 2))
    t.equal(site.run(95).versions(), '1')
    t.same(
      site
        .run(100)
        .takeStarts()
        .filter((each) => !/db/.test(each)),
      ['a api 2', 'a web 2'],
    )
  })

  t.test(`on ${kind}, a client does not stop before it has its new image`, async (t) => {
    const site = withFailingDatabase(oldPair, 'sick', 'a')
    const pulledAtMs = site.cluster.nowMs + 400_000
    site.cluster.pullMsOf = (_node, { serviceName }) =>
      /web/.test(serviceName) ? Math.max(0, pulledAtMs - site.cluster.nowMs) : 0
    site.deploy(newPair)
    t.notMatch(site.run(390).starts.join(), /web/)
    t.equal(site.versions(), '1')
    t.equal(site.run(200).versions(), '2')
  })

  const going = (entry: Entry): Entry => withUpdate(entry, { failureAction: 'continue' })
  const single = (entry: Entry): Entry =>
    going({ ...entry, rest: { ...entry.rest, mode: { type: 'replicated', replicas: 1 } } })
  for (const [client, modeOf] of kind === 'a site'
    ? Object.entries({ global: going, replicated: single })
    : []) {
    t.test(`a ${client} client stops only for the first attempt of a repair`, async (t) => {
      const files = ({ db, web }: Services) => ({ db: going(db), web: modeOf(web) })
      const site = withFailingDatabase(files(oldPair), 'sick', 'a').fail('a db 2', 'broken')
      site.deploy(files(newPair))
      t.same(
        site
          .run(300)
          .takeStarts()
          .filter((each) => /web/.test(each)),
        ['a web 1'],
      )
      t.equal(site.versions(), '1')
      site.faults.delete('a db 2')
      site.deploy(files(newPair))
      t.equal(site.run(400).versions(), '2', 'a repeated deployment is another attempt')
    })

    t.test(`a ${client} client stays stopped while a full disk delays the repair`, async (t) => {
      const files = ({ db, web }: Services) => ({ db: going(db), web: modeOf(web) })
      const site = withFailingDatabase(files(oldPair), 'sick', 'a')
      const freedAtMs = site.cluster.nowMs + 120_000
      site.cluster.isDiskFull = (_node, { serviceName, spec }) =>
        serviceName === 'shop_db' &&
        spec.container.image.endsWith('_2') &&
        site.cluster.nowMs < freedAtMs
      site.deploy(files(newPair))
      t.same(
        site
          .run(300)
          .takeStarts()
          .filter((each) => /web/.test(each)),
        ['a web 2'],
      )
      t.equal(site.versions('db'), '2')
    })

    t.test(`a ${client} client does not stop for a program that has succeeded`, async (t) => {
      const files = (version: number, sizeGiB: number): Services => {
        const { image, task } = job(version, sizeGiB)
        const web = modeOf(part(version, 8 - sizeGiB, 'shop_db:completed'))
        return { db: { ...everywhere(image), task }, web }
      }
      const site = new Shops('a').settle(files(1, 0))
      site.takeStarts()
      site.deploy(files(2, 1))
      t.same([site.run(120).takeStarts(), site.versions()], [[], '1'])
    })
  }

  t.test(`on ${kind}, a client does not stop while it waits for something else too`, async (t) => {
    const site = withFailingDatabase(oldPair, 'sick', 'a')
    const web = part(2, 4, 'shop_db:healthy,shop_queue:healthy')
    site.deploy({ ...newPair, web, queue: part(2, 16) })
    t.notMatch(site.run(120).starts.join(), /web/)
    t.equal(site.versions(), '1')
  })

  t.test(`on ${kind}, status says that a client has stopped for its dependency`, async (t) => {
    const site = withFailingDatabase(oldPair, 'sick', 'a').fail('a db 2', 'well:300000')
    site.deploy(newPair)
    const { view, nowMs } = site.run(120).cluster
    t.match(JSON.stringify(conditionsOf(view, { nowMs })), /old version was stopped to make room/)
  })

  const withJob = (version: number, sizeGiB: number): Services => ({
    job: job(version, sizeGiB),
    web: part(version, 5 - sizeGiB, 'shop_job:completed'),
  })
  const crowded = (boxes: string): Shops => {
    const site = new Shops(boxes).settle(withJob(1, 0))
    const resources = { reservations: { memoryBytes: 3 * 2 ** 30 } }
    const task = { placement: { constraints: ['node.id==a'] }, resources }
    site.cluster.submit({ type: 'service.create', spec: specOf('good', task, { name: 'other' }) })
    return site.run(5)
  }

  t.test(`on ${kind}, a timeout names the room that a job has lacked`, async (t) => {
    const site = crowded('a')
    site.deploy(withJob(2, 1), { isGuarded: true, timeoutMs: 80_000 })
    t.match(site.run(200).history.revisions[1].failure, /within 1m20s on a: .* reserves 1 GiB/)
  })

  t.test(`on ${kind}, a node on which a job needs its client's room stops no other`, async (t) => {
    const site = crowded('ab')
    site.deploy(withJob(2, 1), { isGuarded: true, timeoutMs: 80_000 })
    t.same([site.run(200).versions(), site.history.good], ['1 2', 2])
  })

  if (kind === 'a box')
    t.test('a box whose old version no longer fits is not said to have fallen back', async (t) => {
      const site = withFailingDatabase(oldPair, 'sick', 'a').fail('a web 2')
      site.deploy({ ...newPair, web: withUpdate(newPair.web, { failureAction: 'pause' }) })
      t.match(site.run(200).fleet.Nodes[0], { Message: /no longer fits/, HasOutage: true })
    })

  const stuck: Record<string, readonly [before: Services, after: Services]> = {
    'is new': [{ web: part(1, 5) }, newPair],
    'restarts its client': [
      { ...oldPair, web: following(oldPair.web) },
      { ...newPair, web: following(newPair.web) },
    ],
    'is a job': [
      { job: job(1, 0), web: part(1, 8, 'shop_job:completed') },
      { job: job(2, 1), web: part(2, 7, 'shop_job:completed') },
    ],
  }
  for (const [name, [before, after]] of Object.entries(stuck)) {
    t.test(`on ${kind}, a client serves and gives advice if its dependency ${name}`, async (t) => {
      const site = new Shops('a').settle(before)
      site.deploy(after)
      t.equal(site.run(120).versions(), '1')
      t.match(
        JSON.stringify(conditionsOf(site.cluster.view, { nowMs: site.cluster.nowMs })),
        /only the new reservation or ports of shop_web/,
      )
      if (kind === 'a box')
        t.match(site.fleet.Nodes[0], { State: /^waiting$/, Message: /previous files/ })
      const { resources } = after['web'].task
      site.settle({
        ...before,
        web: { ...before['web'], task: { ...before['web'].task, resources } },
      })
      site.deploy(after)
      t.equal(site.run(120).versions(), '2', 'the advice works')
    })
  }
}

t.test('a node that lacks room does not let an update exceed its parallelism', async (t) => {
  const sized = (version: number, sizeGiB: number, more = {}): Entry => {
    const entry = everywhere(`well:1000_${version}`)
    const resources = { reservations: { memoryBytes: sizeGiB * 2 ** 30, nanoCpus: 0, ...more } }
    return { ...entry, task: { ...entry.task, resources } }
  }
  const placement = { constraints: ['node.role==worker', 'node.id!=a'] }
  const files = (version: number, dbGiB: number, webGiB: number): Services => {
    const db = sized(version, dbGiB)
    const web = sized(version, webGiB, { nanoCpus: (version - 1) * 1e9 })
    return {
      db: withUpdate({ ...db, task: { ...db.task, placement } }, { parallelism: 0 }),
      web: withUpdate(web, { parallelism: 1, delayNs: 60e9 }),
    }
  }
  const site = new Shops('abcd').settle(files(1, 3, 5))
  const { nanoCpus } = site.cluster.view.get('node', 'a').description.resources
  const task = {
    placement: { constraints: ['node.id==a'] },
    resources: { reservations: { nanoCpus } },
  }
  site.cluster.submit({ type: 'service.create', spec: specOf('good', task, { name: 'other' }) })
  site.run(5).deploy(files(2, 4, 4))
  t.equal(site.run(30).versions(), '1 2 1 1')
  t.equal(site.run(200).versions(), '1 2 2 2')
})
