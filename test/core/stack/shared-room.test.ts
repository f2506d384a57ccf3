// Tests the order of a dependency and its clients if their new reservations differ (rule 8 of docs/releases.md).

import t from 'tap'
import { everywhere } from './support/fleet.ts'
import { onEachNode, Shops } from './support/shops.ts'
import type { Entry } from './support/site.ts'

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
}
