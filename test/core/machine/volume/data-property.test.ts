// Runs the random scenarios of data-story.ts.

import t from 'tap'
import { seeds } from '../../../support/seeds.ts'
import { dataFault, type PlantedDataFault } from '../support/data-story.ts'

t.test('data that has reached a copy or a backup stays recoverable', async (t) => {
  for (const seed of seeds(40)) {
    t.equal(dataFault(seed), undefined, `repeat: node test/soak/volumes.soak.ts ${seed}`)
  }
})

t.test('an empty copy that takes over does not displace the backups of the data', async (t) => {
  t.equal(dataFault(2_113_296_518), undefined)
})

t.test('a restore right after a wipe keeps the copy that has newer data', async (t) => {
  t.equal(dataFault(700_000_646), undefined)
})

t.test('a wipe after a restore keeps the preceding backup', async (t) => {
  t.equal(dataFault(700_000_241), undefined)
})

t.test('the last backup of a former primary that was cut off and wiped is kept', async (t) => {
  t.equal(dataFault(253_796_478), undefined)
})

t.test('a disk that is mounted over an empty copy is not overwritten', async (t) => {
  t.equal(dataFault(900_000_886), undefined)
})

t.test('a restored cluster state starts no task with a partial copy', async (t) => {
  t.equal(dataFault(900_001_605), undefined)
})

t.test('a forced move after a restore of the cluster state keeps a newer copy', async (t) => {
  t.equal(dataFault(920_004_415), undefined)
})

t.test('the scenarios notice a node that skips a check', async (t) => {
  const cases: readonly (readonly [PlantedDataFault, RegExp, firstSeed?: number])[] = [
    ['no-identity', /without its data|last instance|last backup/],
    ['no-weight', /last instance/],
    // The rounds usually notice a loss first, so few seeds find this fault.
    ['no-primary-check', /last instance/, 210],
    ['no-cluster', /another cluster/],
  ]
  for (const [planted, pattern, firstSeed = 1] of cases) {
    let fault: string | undefined
    for (let seed = firstSeed; seed < 1_000 && fault === undefined; seed++)
      fault = dataFault(seed, planted)
    t.match(fault, pattern, planted)
  }
})
