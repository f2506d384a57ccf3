// Tests the parts of the chaos test that decide whether a cluster has misbehaved, and its plans.

import t from 'tap'
import { JobHistory } from '../../chaos/job-history.ts'
import { absent, Ledger, present } from '../../chaos/ledger.ts'
import { drawPlan, faultKinds, selectFaults } from '../../chaos/plan.ts'

t.test('the ledger reports exactly the acknowledged writes that are lost', async (t) => {
  type Write = readonly [value: string, isAcknowledged: boolean]
  const ack = (value: string): Write => [value, true]
  const noAck = (value: string): Write => [value, false]
  const cases: readonly (readonly [readonly Write[], found: string, isLost: boolean])[] = [
    [[ack('1')], '1', false],
    [[ack('1')], absent, true],
    [[ack('1'), ack('2')], '1', true],
    [[ack('1'), noAck('2')], '1', false],
    [[ack('1'), noAck('2')], '2', false],
    [[ack('1'), noAck('2'), ack('3')], '2', true],
    [[noAck('1')], absent, false],
    [[ack(present), ack(absent)], present, true],
  ]
  for (const [writes, found, isLost] of cases) {
    const ledger = new Ledger()
    for (const [value, isAcknowledged] of writes) {
      await ledger.write('key', value, async () => isAcknowledged)
    }
    const { losses } = await ledger.audit(async () => new Map([['key', found]]))
    t.equal(losses.length > 0, isLost, `${found} after ${JSON.stringify(writes)}`)
  }
})

t.test('a write that is acknowledged during an audit is left to the next audit', async (t) => {
  const ledger = new Ledger()
  const first = await ledger.audit(async () => {
    await ledger.write('key', '1', async () => true)
    return new Map()
  })
  t.same(first, { checked: 0, losses: [] })
  t.same(await ledger.audit(async () => new Map()), {
    checked: 1,
    losses: ['key is absent instead of 1'],
  })
})

t.test('the job history accepts late runs and rejects a second run for a minute', async (t) => {
  // Each observation is SECOND:RUNS. The job is created at second 10.
  const cases: readonly (readonly [name: string, observations: string, isWrong: boolean])[] = [
    ['one run in each minute', '59:0 61:1 119:1 121:2', false],
    ['a late run just before a punctual run', '59:0 118:0 119:1 121:2', false],
    ['several runs that were not observed', '20:0 250:4', false],
    ['a run before the first minute', '30:1', true],
    ['two runs in a minute', '59:0 61:1 90:2', true],
    ['more runs than minutes', '20:0 250:5', true],
    ['one run for each missed minute', '59:0 250:0 251:1 252:2', true],
  ]
  for (const [name, observations, isWrong] of cases) {
    const history = new JobHistory(10_000)
    const problems = observations.split(' ').flatMap((text) => {
      const [second = 0, runs = 0] = text.split(':').map(Number)
      return history.observe({ runs, fromMs: second * 1000, toMs: second * 1000 }) ?? []
    })
    t.equal(problems.length > 0, isWrong, name)
  }
})

t.test('a plan depends only on the seed and the round', async (t) => {
  const plan = drawPlan(7, 3, faultKinds)
  t.same(drawPlan(7, 3, faultKinds), plan)
  t.notSame(drawPlan(7, 4, faultKinds).steps, plan.steps)
  t.notSame(drawPlan(8, 3, faultKinds).steps, plan.steps)
})

t.test('plans use all enabled kinds of fault and no others', async (t) => {
  const kinds = selectFaults(faultKinds, '', 'clone,lease')
  const steps = Array.from({ length: 300 }, (_, round) => drawPlan(1, round, kinds).steps).flat()
  const used = new Set(steps.flatMap((step) => (step.type === 'fault' ? [step.kind] : [])))
  const unused = faultKinds.filter((kind) => !used.has(kind))
  t.same(unused, ['lease', 'clone'])
  t.throws(
    () => selectFaults(faultKinds, 'leases', ''),
    /"leases" is not a kind of fault; the kinds are power/,
  )
  t.throws(() => selectFaults(faultKinds, 'lease', 'lease'), /no kind of fault/)
})
