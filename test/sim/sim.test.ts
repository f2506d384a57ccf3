// A short run of the simulator on fixed seeds. `make sim SEED=N` repeats a seed.

import t from 'tap'
import { firstSeed, seeds } from '../support/seeds.ts'
import { runBoards } from './board-faults.ts'
import { runManagers } from './managers.ts'
import { runSeed } from './run.ts'
import { shortSeedCount, simulateSeeds } from './simulate-seeds.ts'

t.test('simulated clusters under faults stay safe, converge and serve requests', async (t) =>
  simulateSeeds(t, seeds(shortSeedCount)),
)

t.test(
  'the responses of complete managers are linearizable under faults, including rejections',
  async (t) => {
    let refused = 0
    // Each of these seeds takes about 1% of the time of a full seed.
    for (const seed of seeds(100)) {
      const { failure, counts } = runManagers(seed)
      refused += counts.get('managers.already-exists') ?? 0
      if (failure === undefined) continue
      t.fail(`seed ${seed}: ${failure}; repeat: node scripts/test/sim.ts --seed ${seed} --trace`)
      return
    }
    t.ok(
      refused > 10 * seeds(100).length,
      `${refused} creates were rejected because the name was in use`,
    )
  },
)

t.test('durations, dates, jobs and addresses survive wrong clocks and new leases', async (t) => {
  let runs = 0
  for (const seed of seeds(20)) {
    const { failure, counts } = runBoards(seed)
    runs += counts.get('boards.runs') ?? 0
    if (failure === undefined) continue
    t.fail(`seed ${seed}: ${failure}; repeat: node scripts/test/sim.ts --seed ${seed} --trace`)
    return
  }
  t.ok(runs > seeds(20).length, `the scheduled job ran ${runs} times`)
})

t.test('the same seed gives the same run', async (t) => {
  const [one, two] = [runSeed(firstSeed), runSeed(firstSeed)]
  t.equal(one.steps, two.steps)
  t.equal(one.acked, two.acked)
  t.same([...one.counts], [...two.counts])
})
