// Tests how the lines of the overview stream are applied.

import t from 'tap'
import { applyChange, type OverviewChange } from '../../../core/status/overview.ts'

const service = { Mode: 'replicated', Image: 'web:2', Running: 1, Desired: 1 } as const
const whole: OverviewChange = {
  NowMs: 9_000,
  IsWhole: true,
  Cluster: { Name: 'berlin', Scope: 'cluster', AnsweredBy: 'edge-1', UtcOffsetMs: 0 },
  Services: [
    { ...service, ID: 'b', Name: 'web10' },
    { ...service, ID: 'a', Name: 'web2' },
  ],
  Tasks: { a: [['t1', 1, 'n1', 5]], b: [['t2', 1, 'n1', 6]] },
}

t.test('a change replaces its rows and preserves the identity of the other rows', async (t) => {
  const before = applyChange(undefined, whole)
  const after = applyChange(before, {
    NowMs: 10_000,
    GoneTasks: { a: ['t1'] },
    Texts: ['no suitable node'],
    Tasks: { a: [['t3', 1, '', 10, { State: 'pending', Error: 0 }]] },
  })
  t.same(after.Services[0]?.Tasks, [
    {
      ID: 't3',
      Slot: 1,
      NodeID: '',
      SinceMs: 10_000,
      State: 'pending',
      Error: 'no suitable node',
    },
  ])
  t.equal(after.Services[1], before.Services[1])
  t.equal(after.NowMs, 10_000)
})

t.test(
  'a line with the full state replaces everything, and the first line must be such a line',
  async (t) => {
    const { Services: _services, Tasks: _tasks, ...empty } = whole
    t.same(applyChange(applyChange(undefined, whole), empty).Services, [])
    t.throws(() => applyChange(undefined, { NowMs: 1 }), /does not contain the full state/)
  },
)
