// Runs upgrades under seeded crashes, partitions, elections and commands. After every step, the fleet
// checks that a manager is on trial alone and that every installed file works. Every second seed has
// enough workers for batches.

import assert from 'node:assert/strict'
import t from 'tap'
import { below, numberedRandom } from '../../../core/base/random.ts'
import { seeds } from '../../support/seeds.ts'
import { Fleet, fileOf, workerNames } from './fleet.ts'

const seedCount = Number(process.env['UPGRADE_SEEDS'] ?? 12)
const files = [
  fileOf('2.0.0'),
  fileOf('3.0.0'),
  fileOf('3.0.0', { commit: 'crashes' }),
  fileOf('3.0.0', { commit: 'hangs' }),
]

function runSeed(seed: number): Fleet {
  const random = numberedRandom(seed)
  const pick = <T>(list: readonly T[]): T => list[below(random, list.length)] as T
  const names = [
    ...['m1', 'm2', 'm3'].slice(0, 1 + (seed % 3)),
    ...workerNames(seed % 2 === 0 ? 2 : 9),
  ]
  const fleet = new Fleet(names)
  if (seed % 2 === 0) fleet.check = ({ length }) => assert.ok(length <= 1)
  const start = (): void => fleet.start([pick(files)], { isDowngradeAllowed: true })
  const resume = (): void => fleet.change({ type: 'resume', skipIds: [] })
  const rollBack = (): void => {
    if (fleet.progress.Rollback) start()
    else fleet.change({ type: 'rollback' })
  }
  const partition = (): void => {
    const name = pick(names)
    fleet.cut(name, true)
    fleet.run(pick([500, 5_000, 30_000, 200_000]))
    fleet.cut(name, false)
  }
  const crash = (): void => fleet.crash(pick(names), pick([1_000, 20_000]))
  const elect = (): void => {
    const leader = fleet.leader()
    if (leader !== undefined) fleet.managers.handOver(leader)
  }
  start()
  for (let count = 0; count < 15; count++) {
    fleet.run(100 * below(random, seed % 2 === 0 ? 60 : 150))
    pick([start, resume, resume, rollBack, partition, crash, crash, elect])()
  }
  fleet.run(21_000)
  fleet.start([fileOf('4.0.0')])
  // A trial that the last fault has interrupted may pause the upgrade once.
  fleet.until(() => ['completed', 'paused'].includes(fleet.finish()))
  resume()
  fleet.until(() => fleet.finish() === 'completed')
  return fleet
}

t.test('a good file reaches every node after any faults', async (t) => {
  for (const seed of seeds(seedCount)) {
    const versions = runSeed(seed).agents.map(({ installed }) => installed.version)
    t.same([...new Set(versions)], ['4.0.0'], `seed ${seed}`)
  }
})
