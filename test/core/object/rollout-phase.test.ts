// Tests the phase of each combination of fields that a leader stores in a rollout.

import t from 'tap'
import {
  failedPhaseOf,
  isOpenRollout,
  isReturning,
  phaseOf,
  type RolloutPhase,
} from '../../../core/object/rollout-phase.ts'
import type { Rollout, StackHistory } from '../../../core/object/stack-revision.ts'
import { socket } from '../command/access/support.ts'

function historyWith(fields: Partial<Rollout>): StackHistory {
  const rollout: Rollout = {
    intent: 'deploy',
    author: socket,
    sinceMs: 0,
    sinceIndex: 7,
    isRepeating: false,
    isGuarded: false,
    awaited: {},
    ...fields,
  }
  return { revisions: [], current: 1, rollout }
}

const [awaited, failure, returnProblem] = [{ web: 7 }, 'web: it crashed', 'a grant is missing']

const cases: readonly (readonly [Partial<Rollout>, RolloutPhase])[] = [
  [{ cursor: 0 }, { type: 'applying', cursor: 0 }],
  [
    { cursor: 100, awaited },
    { type: 'applying', cursor: 100 },
  ],
  [{ awaited }, { type: 'watching' }],
  [{ awaited, isAltered: true }, { type: 'watching' }],
  [{}, { type: 'good' }],
  [{ isAltered: true }, { type: 'altered' }],
  [
    { awaited, failure },
    { type: 'failing', failure },
  ],
  [
    { awaited, failure, isAltered: true },
    { type: 'failing', failure },
  ],
  [
    { awaited, failure, returnProblem },
    { type: 'failing', failure, returnProblem },
  ],
  [
    { failure, isAltered: true },
    { type: 'failed', failure },
  ],
  [
    { failure, isAltered: true, returnProblem },
    { type: 'failed', failure, returnProblem },
  ],
  [
    { failure, isIncomplete: true },
    { type: 'incomplete', failure },
  ],
  [
    { failure, isIncomplete: true, returnProblem },
    { type: 'incomplete', failure, returnProblem },
  ],
]

const properties: Readonly<Record<RolloutPhase['type'], readonly string[]>> = {
  applying: ['open', 'returning'],
  watching: ['open', 'returning'],
  good: [],
  altered: [],
  failing: ['open', 'failed'],
  failed: ['failed'],
  incomplete: ['failed'],
}

for (const [fields, phase] of cases) {
  const names = Object.keys(fields).join(', ') || 'nothing pending'
  t.test(`a rollout with ${names} is in the phase ${phase.type}`, async (t) => {
    const [history, has] = [historyWith(fields), properties[phase.type]]
    t.strictSame(phaseOf(history.rollout), phase)
    t.equal(isOpenRollout(history.rollout), has.includes('open'))
    t.strictSame(failedPhaseOf(history), has.includes('failed') ? phase : undefined)
    t.equal(isReturning(historyWith({ ...fields, intent: 'return' })), has.includes('returning'))
    t.equal(isReturning(history), false)
  })
}

t.test('a stack without a history has neither failed nor begun to return', async (t) => {
  t.strictSame([failedPhaseOf(undefined), isReturning(undefined)], [undefined, false])
})
