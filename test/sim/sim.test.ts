// A short run of the simulator on fresh seeds. `make sim SEED=N` repeats a seed.

import t from 'tap'
import { runBoards } from './board-faults.ts'
import { first, simulateFreshSeeds } from './fresh-seeds.ts'
import { runManagers } from './managers.ts'
import { runSeed } from './run.ts'

t.setTimeout(0) // The runner limits the time of the file.

t.test('simulated clusters under faults stay safe, converge and serve requests', async (t) =>
  simulateFreshSeeds(t, 10),
)

t.test(
  'the responses of complete managers are linearizable under faults, including rejections',
  async (t) => {
    let refused = 0
    // Each of these seeds takes about 1% of the time of a full seed.
    for (let seed = first; seed < first + 100; seed++) {
      const { failure, counts } = runManagers(seed)
      refused += counts.get('managers.already-exists') ?? 0
      if (failure === undefined) continue
      t.fail(`seed ${seed}: ${failure}; repeat: node scripts/test/sim.ts --seed ${seed} --trace`)
      return
    }
    t.ok(refused > 1_000, `${refused} creates were rejected because the name was in use`)
  },
)

t.test('durations, dates, jobs and addresses survive wrong clocks and new leases', async (t) => {
  let runs = 0
  for (let seed = first; seed < first + 20; seed++) {
    const { failure, counts } = runBoards(seed)
    runs += counts.get('boards.runs') ?? 0
    if (failure === undefined) continue
    t.fail(`seed ${seed}: ${failure}; repeat: node scripts/test/sim.ts --seed ${seed} --trace`)
    return
  }
  t.ok(runs > 20, `the scheduled job ran ${runs} times`)
})

t.test('the same seed gives the same run', async (t) => {
  const [one, two] = [runSeed(first), runSeed(first)]
  t.equal(one.steps, two.steps)
  t.equal(one.acked, two.acked)
  t.same([...one.counts], [...two.counts])
})
