// Boxes lose their power or their uplink in the middle of a release with a database and a migration.
//
//   SEEDS=200 node test/core/stack/interrupted-releases.test.ts     tries more stories

import t from 'tap'
import { below, numberedRandom } from '../../../core/base/random.ts'
import { chance, pick } from '../../support/fuzz/corrupt.ts'
import { seeds } from '../../support/seeds.ts'
import { everywhere, Fleet, release } from './support/fleet.ts'

/** The job has the restart policy of a Compose service without the key `restart`. */
function project(version: number, dbVersion: number, images = {}) {
  const { job, web } = release(version, images)
  return {
    db: everywhere(`well:2000_${dbVersion}`),
    job: {
      ...job,
      labels: { 'skep.depends-on': 'shop_db:healthy', 'skep.restart': 'interrupted' },
      task: { ...job.task, restart: { condition: 'on-failure' } },
    },
    web,
  }
}

t.test('every box serves throughout, and finally runs the newest release', async (t) => {
  for (const seed of seeds(Number(process.env['SEEDS'] ?? 4))) {
    const random = numberedRandom(seed)
    const fleet = new Fleet('a', 'b').settle(project(1, 1))
    const away = new Set<string>()
    const story: string[] = []
    let [version, dbVersion] = [1, 1]
    for (let step = 0; step < 14; step++) {
      const box = pick(random, fleet.boxes)
      const action = pick(random, [
        'toggle',
        'toggle',
        'reboot',
        'leader',
        'deploy',
        'deploy',
        'fail',
      ])
      if (step === 7) fleet.join('c')
      if (action === 'reboot') fleet.cluster.restart(box, { isReboot: true, cause: 'machine' })
      else if (action === 'leader') fleet.cluster.changeLeader()
      else if (action === 'deploy')
        fleet.deploy(project(++version, chance(random, 3) ? ++dbVersion : dbVersion))
      else if (action === 'fail')
        fleet.deploy(project(++version, dbVersion, { job: 'crash:2000' }), {
          isGuarded: chance(random, 2),
        })
      else if (away.delete(box)) fleet.repair(box)
      else if (away.add(box)) fleet.cut(box)
      const seconds = chance(random, 4) ? 90 : below(random, 24) / 4
      fleet.run(seconds)
      story.push(`${action} ${box} ${seconds}`)
      const running = [...fleet.actual().slice(0, 2), ...fleet.actual('db').slice(0, 2)]
      if (seconds === 90 && running.includes('')) t.fail(`seed ${seed}: ${running} after ${story}`)
    }
    if (story.findLast((each) => /^(fail|deploy)/.test(each))?.startsWith('fail'))
      fleet.deploy(project(++version, dbVersion))
    fleet
      .run(below(random, 30))
      .repair(...away)
      .run(120)
    t.same(
      [new Set(fleet.actual()), new Set(fleet.actual('db')), [...fleet.unmigrated]],
      [new Set([`good:0_${version}`]), new Set([`well:2000_${dbVersion}`]), []],
      `seed ${seed}: ${story.join(', ')}`,
    )
  }
})

t.test('a box that was lost during one migration runs the next one on its return', async (t) => {
  const fleet = new Fleet('a', 'b').settle(project(1, 1)).cut('b')
  fleet.settle(project(2, 1)).settle(project(3, 2)).repair('b').run(30)
  t.same(fleet.actual(), ['good:0_3', 'good:0_3'])
})

t.test('a box that is cut off while its old task stops starts the new task', async (t) => {
  const fleet = new Fleet('a').settle(release(1, { web: 'busy:4000' }))
  fleet.deploy(release(2))
  t.same(fleet.run(5).cut('a').run(30).actual(), ['good:0_2'])
  const { startCount } = fleet.cluster.worker('a')
  t.equal(fleet.repair('a').run(30).cluster.worker('a').startCount, startCount)
  t.equal(fleet.service('web').updateStatus?.state, 'completed')
})

t.test('a migration waits for a database that is replaced because of a label', async (t) => {
  const fleet = new Fleet('a', 'b').settle(project(1, 1))
  const next = project(2, 1)
  fleet.deploy({ ...next, db: { ...next.db, labels: { 'skep.privileged': 'true' } } })
  t.same(fleet.run(1).actual('job'), ['', ''])
})
