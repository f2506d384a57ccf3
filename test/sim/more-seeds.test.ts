// Completes the minute of simulation that sim.test.ts begins, with other seeds.

import t from 'tap'
import { firstSeed, seeds } from '../support/seeds.ts'
import { runFleet } from './fleet-faults.ts'
import { shortSeedCount, simulateSeeds } from './simulate-seeds.ts'

t.test('simulated clusters with further seeds stay safe, converge and serve requests', async (t) =>
  simulateSeeds(t, seeds(115, shortSeedCount)),
)

t.test('a fleet of 100 boxes migrates in order and returns to its last good version', async (t) => {
  t.equal(runFleet(firstSeed, undefined, 100).failure, undefined, `SEED=${firstSeed}`)
})
