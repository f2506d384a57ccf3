// Tests the two linearizability checkers. The register checker is compared with a brute-force
// search on thousands of small random histories, and the object checker is run on a few histories
// with known results.

import t from 'tap'
import { numberedRandom } from '../../core/base/random.ts'
import { findAnomaly, type Operation } from './history.ts'
import {
  type Act,
  findObjectAnomaly,
  type ObjectOperation,
  type Outcome,
  type Seen,
} from './objects.ts'
import { makeDice } from './plan.ts'

/** Tries every order that respects real time. A write without a response may be omitted. */
function isLinearizable(operations: readonly Operation[]): boolean {
  const search = (left: readonly Operation[], value: string | undefined): boolean => {
    if (left.every((operation) => operation.endMs === Number.POSITIVE_INFINITY)) return true
    const earliestEnd = Math.min(...left.map((operation) => operation.endMs))
    return left.some((operation) => {
      if (operation.beginMs > earliestEnd) return false
      if (operation.kind === 'read' && operation.value !== value) return false
      const rest = left.filter((other) => other !== operation)
      return search(rest, operation.kind === 'write' ? operation.value : value)
    })
  }
  return search(operations, undefined)
}

t.test('the register checker agrees with a brute-force search', async (t) => {
  const dice = makeDice(numberedRandom(7))
  const verdicts = { good: 0, bad: 0 }
  for (let round = 0; round < 6000; round++) {
    const operations: Operation[] = []
    const values: (string | undefined)[] = [undefined]
    for (let at = dice.whole(2, 6); at > 0; at--) {
      const beginMs = dice.whole(0, 20) + at / 100
      const isLost = dice.chance(0.15)
      const endMs = beginMs + dice.whole(0, 12) + 0.5
      if (dice.chance(0.5)) {
        const value = `${at}`
        values.push(value)
        const end = isLost ? Number.POSITIVE_INFINITY : endMs
        operations.push({ kind: 'write', value, beginMs, endMs: end })
      } else operations.push({ kind: 'read', value: dice.of(values), beginMs, endMs })
    }
    const wanted = isLinearizable(operations)
    const anomaly = findAnomaly(operations)
    verdicts[wanted ? 'good' : 'bad']++
    if ((anomaly === undefined) !== wanted) {
      t.fail(
        `${anomaly ?? 'no anomaly'}, but the search says ${wanted}: ${JSON.stringify(operations)}`,
      )
      return
    }
  }
  t.ok(verdicts.good > 500 && verdicts.bad > 500, JSON.stringify(verdicts))
})

/**
 * Returns the object that was created with the value `initial`, as read while it had the value
 * `value`.
 */
function seen(initial: string, value = initial): Seen {
  return { id: initial, version: 1, initial, value }
}

const create = (value: string): Act => ({ type: 'create', value })
const update = (target: Seen, value: string): Act => ({ type: 'update', target, value })
const remove = (target: Seen): Act => ({ type: 'remove', target })
const read: Act = { type: 'read' }
const nothing = { seen: undefined }

/** One operation. A missing outcome means that no response arrived. */
type Row = readonly [begin: number, end: number, act: Act, outcome?: Outcome]

t.test(
  'a rejection is valid only if it was correct at some moment during the request',
  async (t) => {
    const made: Row = [0, 1, create('a'), 'done']
    const cases: readonly {
      readonly name: string
      readonly rows: readonly Row[]
      readonly isTrue: boolean
    }[] = [
      { name: 'taken', rows: [made, [2, 3, create('b'), 'already-exists']], isTrue: true },
      {
        name: 'already-exists although nothing was created',
        rows: [[2, 3, create('b'), 'already-exists']],
        isTrue: false,
      },
      {
        name: 'already-exists after an unanswered create, but the name is free later',
        rows: [
          [0, 1, create('a')],
          [2, 3, create('b'), 'already-exists'],
          [4, 5, read, nothing],
        ],
        isTrue: false,
      },
      {
        name: 'already-exists after an unanswered create, and the object is then removed',
        rows: [
          [0, 1, create('a')],
          [2, 3, create('b'), 'already-exists'],
          [2, 3, remove(seen('a')), 'done'],
          [4, 5, read, nothing],
        ],
        isTrue: true,
      },
      {
        name: 'already-exists after the removal',
        rows: [made, [2, 3, remove(seen('a')), 'done'], [4, 5, create('b'), 'already-exists']],
        isTrue: false,
      },
      {
        name: 'already-exists during the removal',
        rows: [made, [2, 5, remove(seen('a')), 'done'], [4, 6, create('b'), 'already-exists']],
        isTrue: true,
      },
      {
        name: 'out-of-sequence without any other update',
        rows: [made, [2, 3, update(seen('a'), 'b'), 'out-of-sequence']],
        isTrue: false,
      },
      {
        name: 'out-of-sequence after an unanswered update that a later read does not see',
        rows: [
          made,
          [2, 3, update(seen('a'), 'b')],
          [4, 5, update(seen('a'), 'c'), 'out-of-sequence'],
          [6, 7, read, { seen: seen('a') }],
        ],
        isTrue: false,
      },
      {
        name: 'two updates of the same version both succeed',
        rows: [
          made,
          [2, 5, update(seen('a'), 'b'), 'done'],
          [3, 6, update(seen('a'), 'c'), 'done'],
        ],
        isTrue: false,
      },
      {
        name: 'not-found, but a later read sees the object',
        rows: [made, [2, 3, remove(seen('a')), 'not-found'], [4, 5, read, { seen: seen('a') }]],
        isTrue: false,
      },
      {
        name: 'not-found while a different object has the same name',
        rows: [
          made,
          [2, 3, remove(seen('a')), 'done'],
          [4, 5, create('b'), 'done'],
          [6, 7, remove(seen('a')), 'not-found'],
          [8, 9, read, { seen: seen('b') }],
        ],
        isTrue: true,
      },
      {
        name: 'a read sees an object that was never created',
        rows: [[0, 1, read, { seen: seen('a') }]],
        isTrue: false,
      },
    ]
    for (const { name, rows, isTrue } of cases) {
      const operations = rows.map(([begin, end, act, outcome]): ObjectOperation => {
        return { name: 'x', act, outcome, begin, end }
      })
      const untruth = findObjectAnomaly(operations)
      t.equal(untruth === undefined, isTrue, `${name}: ${untruth ?? 'true'}`)
    }
  },
)
