// Runs the simulator on consecutive seeds for a given time. Each run starts at a new seed, unless
// SIM_SEED sets it. SIM_SECONDS overrides the duration.

import type { Test } from 'tap'
import { addResult, makeTable, printTable } from './coverage.ts'
import { runSeed } from './run.ts'

export const first: number = Number(
  process.env['SIM_SEED'] ?? Math.floor(performance.timeOrigin) % 1_000_000_000,
)

/** Fails the test at the first seed that violates a property. */
export function simulateFreshSeeds(t: Test, defaultSeconds: number): void {
  const seconds = Number(process.env['SIM_SECONDS'] ?? defaultSeconds)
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
}
