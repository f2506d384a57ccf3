// Tests when repeated losses of the leadership become a finding.

import t from 'tap'
import { trackErrors } from '../../../agent/doctor/logged-errors.ts'
import { watchLeadership } from '../../../agent/manager/leadership-watch.ts'

t.test('the third loss within ten minutes is reported', async (t) => {
  let nowMs = 0
  const steadyMs = (): number => nowMs
  const errors = trackErrors(() => undefined, { steadyMs })
  const noteRole = watchLeadership(errors.log, steadyMs)
  const findingsAfterLossAt = (minute: number, handedOverTerm = 0): number => {
    nowMs = minute * 60_000
    for (const role of ['follower', 'leader', 'leader', 'follower', 'follower'] as const)
      noteRole({ role, term: role === 'leader' ? 7 : 8, handedOverTerm })
    return errors.findings().length
  }
  t.same(
    [0, 6, 12, 15, 26].map((minute) => findingsAfterLossAt(minute)),
    [0, 0, 0, 1, 0],
  )
  const burst = [40, 40.1, 40.2, 40.4, 40.5, 40.9, 41]
  t.same(
    burst.map((minute) => findingsAfterLossAt(minute)),
    [0, 0, 0, 0, 0, 0, 1],
    'a burst counts once',
  )
  t.same(
    [60, 61, 62].map((minute) => findingsAfterLossAt(minute, 7)),
    [0, 0, 0],
    'a handover does not count',
  )
})
