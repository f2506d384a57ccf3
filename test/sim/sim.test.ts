// A short run of the simulator on fresh seeds. SIM_SEED=N repeats one run, SIM_SECONDS=S is its
// length; `node scripts/test/sim.ts --seed N` repeats a single seed.

import t from 'tap'
import { addResult, makeTable, printTable } from './coverage.ts'
import { runManagers } from './managers.ts'
import { runSeed } from './run.ts'

const first = Number(process.env['SIM_SEED'] ?? Math.floor(performance.timeOrigin) % 1_000_000_000)
const seconds = Number(process.env['SIM_SECONDS'] ?? 60)

t.setTimeout((seconds + 60) * 1000)

t.test('clusters under faults are safe, converge and serve', async (t) => {
  const table = makeTable()
  const until = performance.now() + seconds * 1000
  for (let seed = first; performance.now() < until; seed++) {
    const result = runSeed(seed)
    addResult(table, result)
    if (result.failure === undefined) continue
    t.fail(
      `seed ${seed}: ${result.failure}; repeat: node scripts/test/sim.ts --seed ${seed} --trace`,
    )
    break
  }
  t.ok(table.seeds > 0)
  printTable(table, { first, isLong: false, print: (line) => t.comment(line) })
})

t.test('answers of whole managers are true under faults, refusals too', async (t) => {
  let refused = 0
  // Each costs a hundredth of a seed above.
  for (let seed = first; seed < first + 100; seed++) {
    const { failure, counts } = runManagers(seed)
    refused += counts.get('managers.already-exists') ?? 0
    if (failure === undefined) continue
    t.fail(`seed ${seed}: ${failure}; repeat: node scripts/test/sim.ts --seed ${seed} --trace`)
    return
  }
  t.ok(refused > 1_000, `${refused} names were taken`)
})

t.test('the same seed gives the same run', async (t) => {
  const [one, two] = [runSeed(first), runSeed(first)]
  t.equal(one.steps, two.steps)
  t.equal(one.acked, two.acked)
  t.same([...one.counts], [...two.counts])
})
