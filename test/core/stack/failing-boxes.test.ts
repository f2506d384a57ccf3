// The verdict on a release does not depend on when a single box fails, or on the length of the task history.

import t from 'tap'
import { Shops, shop, shopWithDatabase } from './support/shops.ts'

function runUntilStart(shops: Shops, start: string): Shops {
  for (let step = 0; step < 400 && !shops.starts.includes(start); step++) shops.run(0.25)
  return shops
}

for (const limit of [0, 1, 5]) {
  t.test(`a crash loop after a reboot is reported with a history of ${limit}`, async (t) => {
    const shops = new Shops().keepTasks(limit).settle(shop(1)).fail('c web 2')
    shops.deploy(shop(2))
    runUntilStart(shops, 'c web 2').run(0.5).reboot('c').run(200)
    t.match(shops.problems(), [/shop on c has failed/])
    t.equal(shops.history.good, shops.history.current)
  })

  t.test(`a deployment during a fallback ends with a history of ${limit}`, async (t) => {
    const shops = new Shops().keepTasks(limit).settle(shopWithDatabase({ db: 1, job: 1, web: 1 }))
    shops.fail('c db 2', 'doomed:500').deploy(shopWithDatabase({ db: 2, job: 2, web: 2 }))
    runUntilStart(shops, 'c db 2').run(3)
    shops.deploy(shopWithDatabase({ db: 2, job: 3, web: 3 }))
    shops.run(200)
    t.same([shops.versions(), shops.history.good], ['3 3 1', shops.history.current])
  })
}
