// Runs a few fixed rounds of the chaos test (test/chaos) on one cluster. `make chaos` runs it for
// longer, with all kinds of fault.

import t from 'tap'
import type { FaultKind } from '../../chaos/faults.ts'
import { drawPlan, type Plan } from '../../chaos/plan.ts'
import { formatFailure } from '../../chaos/report.ts'
import { chaosScenario } from '../../chaos/round.ts'
import { runChaos } from '../../chaos/run.ts'

const seed = 1
/** Each round has its fault on the leader. The last round outlasts the node's grace period. */
const rounds: readonly { readonly kind: FaultKind; readonly holdMs: number }[] = [
  { kind: 'site-power-cut', holdMs: 0 },
  { kind: 'clock-forward', holdMs: 3_000 },
  { kind: 'lease', holdMs: 0 },
  { kind: 'power-cut', holdMs: 25_000 },
]

const plans = rounds.map(({ kind, holdMs }, index): Plan => {
  const { round, steps } = drawPlan(seed, index + 1, [kind])
  const fault = steps.find(({ type }) => type === 'fault')
  return {
    seed,
    round,
    holdMs,
    steps: steps
      .filter((step) => step.type === 'operation' || step === fault)
      .map((step) => (step.type === 'fault' ? { ...step, isOnLeader: true } : step)),
  }
})

t.test('a cluster recovers from power cuts, a clock step and a new lease', async (t) => {
  const report = await runChaos({
    scenario: chaosScenario,
    nextPlan: ({ rounds, failures }) => (failures.length > 0 ? undefined : plans[rounds]),
    print: (text) => t.comment(text),
  })
  t.comment(report.format())
  t.same(report.failures.map(formatFailure), [])
  t.equal(report.recoveries.length, plans.length, 'the cluster recovered in every round')
  t.ok(report.writesChecked > 0, 'acknowledged writes were checked')
  t.ok(report.statusSamples > 0, 'the status was sampled')
})
