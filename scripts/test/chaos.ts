// Runs the chaos test, or the site test with the argument "site", and prints a report.
// test/chaos/README.md describes the tests and the environment variables that this script reads.

import { reasonOf } from '../../core/base/error.ts'
import { drawPlan, faultKinds, selectFaults } from '../../test/chaos/plan.ts'
import { chaosScenario } from '../../test/chaos/round.ts'
import { type Numbered, runChaos, type Scenario } from '../../test/chaos/run.ts'
import { actionKinds, drawAction, shopScenario } from '../../test/chaos/shop/round.ts'
import { freshSeed } from '../../test/support/seeds.ts'
import { freshAgent } from '../build/fresh-agent.ts'
import { chaosNeeds, engineNeeds, installMissing, type Need } from '../lab/packages.ts'

interface Test<Kind, Plan> {
  /** The task in the Makefile. */
  readonly task: string
  readonly needs: readonly Need[]
  readonly scenario: Scenario<Plan>
  readonly kinds: readonly Kind[]
  readonly draw: (seed: number, round: number, kinds: readonly Kind[]) => Plan
}

async function main<Kind extends string, Plan extends Numbered>(
  test: Test<Kind, Plan>,
): Promise<void> {
  const { FAULTS = '', WITHOUT = '' } = process.env
  const kinds = selectFaults(test.kinds, FAULTS, WITHOUT)
  const seed = wholeNumber('SEED') ?? freshSeed()
  const minutes = wholeNumber('MINUTES') ?? 1
  const onlyRound = wholeNumber('ROUND')
  if (process.getuid?.() !== 0) throw new Error(`the test needs root; run "sudo make ${test.task}"`)
  await installMissing(console.log, test.needs)
  process.env['AGENT_BIN'] ||= await freshAgent()
  const selection = `${FAULTS && ` FAULTS=${FAULTS}`}${WITHOUT && ` WITHOUT=${WITHOUT}`}`
  const repeat = `To repeat a round, run: make ${test.task} SEED=${seed}${selection} ROUND=n`
  console.log(`Testing ${process.env['AGENT_BIN']} with seed ${seed}.`)
  const endMs = performance.now() + minutes * 60_000
  const report = await runChaos({
    scenario: test.scenario,
    nextPlan: ({ rounds }) => {
      const isOver = rounds > 0 && (onlyRound !== undefined || performance.now() > endMs)
      return isOver ? undefined : test.draw(seed, onlyRound ?? rounds + 1, kinds)
    },
    print: console.log,
  })
  console.log(`\n${report.format()}\n\n${repeat}`)
  if (report.failures.length > 0) process.exitCode = 1
}

function wholeNumber(name: string): number | undefined {
  const text = process.env[name] ?? ''
  if (text === '') return undefined
  if (/^\d+$/.test(text) && Number(text) < 2 ** 32) return Number(text)
  throw new Error(`${name} is "${text}", but it must be a whole number from 0 to ${2 ** 32 - 1}`)
}

try {
  if (process.argv[2] === 'site') {
    await main({
      task: 'site',
      needs: [...chaosNeeds, ...engineNeeds],
      scenario: shopScenario,
      kinds: actionKinds,
      draw: drawAction,
    })
  } else
    await main({
      task: 'chaos',
      needs: chaosNeeds,
      scenario: chaosScenario,
      kinds: faultKinds,
      draw: drawPlan,
    })
} catch (error) {
  console.error(`chaos: ${reasonOf(error)}`)
  process.exitCode = 2
}
