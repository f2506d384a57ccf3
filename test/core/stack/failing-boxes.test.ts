// The verdict on a release does not depend on when a single box fails, or on the length of the task history.

import t from 'tap'
import { only, Shops, shop, shopWithDatabase, withUpdate } from './support/shops.ts'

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

for (const order of ['drain, reboot', 'reboot, drain']) {
  t.test(`a migration runs again after "${order}"`, async (t) => {
    const shops = new Shops().keepTasks(5).settle(shop(1))
    shops.deploy(shop(2))
    runUntilStart(shops, 'c job 2').run(1)
    for (const step of order.split(', ')) {
      if (step === 'drain') shops.set('c', 'drain')
      else shops.reboot('c')
    }
    shops.run(60).set('c', 'active').run(60)
    t.same([shops.versions(), [...shops.unmigrated]], ['2 2 2', []])
  })
}

for (const order of ['reboot', 'drain, reboot', 'reboot, drain']) {
  t.test(`a job that must not restart does not run again after "${order}"`, async (t) => {
    const { job } = shop(1)
    const shops = new Shops().keepTasks(5)
    shops.deploy({ job: { ...job, task: { ...job.task, restart: { condition: 'none' } } } })
    runUntilStart(shops, 'c job 1').run(1)
    for (const step of order.split(', ')) {
      if (step === 'drain') shops.set('c', 'drain')
      else shops.reboot('c')
    }
    shops.run(60).set('c', 'active').run(60)
    t.same(shops.takeStarts(), ['a job 1', 'b job 1', 'c job 1'])
  })
}

t.test('a box whose migration fails after a drain resumes the version that served', async (t) => {
  const release = (version: number) => {
    const { job, web } = shop(version)
    return { job, web: withUpdate(web, { order: 'start-first' }) }
  }
  const shops = new Shops().keepTasks(5).settle(release(1))
  for (const box of shops.boxes) shops.fail(`${box} web 2`)
  shops.settle(release(2), { isGuarded: true }).run(60)
  shops.set('a', 'drain').fail('a job 3').run(10).settle(release(3))
  shops.set('a', 'active').run(200)
  t.equal(shops.versions(), '1 3 3')
})

t.test('the silence of the only box does not pass for a monitoring period', async (t) => {
  const shops = new Shops('a').settle(shop(1)).fail('a web 2')
  // After two dropouts, the box is marked down later than the monitoring period ends.
  for (const _ of [1, 2]) shops.cut('a').run(20).repair('a').run(20)
  const { good } = shops.history
  shops.deploy(shop(2))
  runUntilStart(shops, 'a web 2').run(0.25).cut('a').run(60)
  t.same([shops.service('web').updateStatus?.state, shops.history.good], ['updating', good])
})

t.test('a version has not worked if a reboot merely preceded its first crash', async (t) => {
  const shops = new Shops('ab').keepTasks(5).settle(shop(1)).fail('a web 2', 'crash:1000')
  shops.deploy(shop(2), { only, isGuarded: true })
  runUntilStart(shops, 'a web 2').run(0.5).reboot('a').run(200)
  t.same([shops.versions(), shops.history.pilot], ['1 1', undefined])
})
