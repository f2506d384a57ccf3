// A box that was excluded during its absence returns, and the leader comes to rest.

import t from 'tap'
import { Shops, shopWithDatabase } from './support/shops.ts'

const placement = { constraints: ['node.role==worker', 'node.labels.closed!=true'] }

function release(version: number) {
  const services = Object.entries(shopWithDatabase({ db: version, job: version, web: version }))
  return Object.fromEntries(
    services.map(([key, entry]) => [key, { ...entry, task: { ...entry.task, placement } }]),
  )
}

const exclusions = {
  drained: (shops: Shops, isOut: boolean) => shops.set('b', isOut ? 'drain' : 'active'),
  relabelled: (shops: Shops, isOut: boolean) => shops.label('b', { closed: String(isOut) }),
}

for (const [name, exclude] of Object.entries(exclusions)) {
  // The box loses its link before or during the update, so it never hears of some tasks.
  for (const cutSeconds of [0, 1, 2, 4, 6]) {
    t.test(`a box that left ${cutSeconds} s into an update returns ${name}`, async (t) => {
      const shops = new Shops('ab').settle(release(1))
      if (cutSeconds === 0) shops.cut('b')
      shops.deploy(release(2))
      shops.run(cutSeconds).cut('b').run(30)
      exclude(shops, true)
      const before = shops.cluster.entryCount
      shops.repair('b').run(60)
      t.ok(shops.cluster.entryCount - before < 50, 'the leader writes little')
      t.same([shops.versions('db'), shops.versions()], ['2 -', '2 -'])
      exclude(shops, false)
      shops.run(60)
      t.same([shops.versions('db'), shops.versions(), [...shops.unmigrated]], ['2 2', '2 2', []])
    })
  }
}
