// Tests on which occasions Skep may delete or overwrite a user's data.

import t from 'tap'
import {
  type DataFacts,
  type Destruction,
  datedSuffix,
  decideDestruction,
  decideRound,
  shrinkKeepMs,
  weightOf,
} from '../../../../core/object/volume/destruction.ts'

const identity = { id: 'data', epoch: 3, nodeId: 'n1' }
const megabytes = 2 ** 20
const shrink = (before: number, after: number, kept: readonly number[] = []) => ({
  type: 'overwrite-copy',
  copy: { weightBytes: before * megabytes },
  primary: { weightBytes: after * megabytes },
  keptBytes: kept.map((each) => each * megabytes),
})

t.test('only a later state of the same data overwrites a copy', async (t) => {
  const verdict = (change: object): string =>
    decideDestruction({
      type: 'overwrite-copy',
      copy: { identity },
      primary: { identity: { ...identity, ...change } },
      keptBytes: [],
    }).type
  for (const change of [{}, { epoch: 4, nodeId: 'n2' }, { restoredEpoch: 3 }])
    t.equal(verdict(change), 'destroy')
  for (const change of [
    { id: 'other' },
    { epoch: 2 },
    { nodeId: 'n2' },
    { epoch: 4, restoredEpoch: 4 },
  ])
    t.equal(verdict(change), 'set-aside')
})

t.test('a copy is kept before a drastic shrink, but not without a bound', async (t) => {
  t.strictSame(decideRound([shrink(100, 60), shrink(4, 1)]), undefined)
  t.strictSame(decideRound([shrink(100, 100), shrink(1, 0)]), [undefined, 'shrunk'])
  t.strictSame(decideRound([shrink(100, 40), shrink(1, 1)]), ['shrunk', 'shrunk'])
  t.strictSame(decideRound([shrink(100, 0, [90, 90, 90])]), undefined)
  t.strictSame(decideRound([shrink(100, 0, [1, 1, 1])]), ['shrunk'])
  t.equal(weightOf('app.db-wal', megabytes), 0)
})

t.test('only the copy before a shrink expires', async (t) => {
  const verdict = (cause: string, ageMs: number): string =>
    decideDestruction({ type: 'expire-set-aside', cause, ageMs }).type
  t.equal(verdict('shrunk', shrinkKeepMs - 1), 'keep')
  t.equal(verdict('shrunk', shrinkKeepMs), 'destroy')
  t.equal(verdict('replaced', 100 * shrinkKeepMs), 'keep')
})

const overwrite = (copy: DataFacts, primary: DataFacts) =>
  ({ type: 'overwrite-copy', copy, primary, keptBytes: [] }) as const
const drop = (primary: DataFacts | undefined) =>
  ({ type: 'drop-copy', copy: full, primary }) as const
const full = { identity, weightBytes: megabytes }
const wiped = { ...full, identity: { ...identity, wipeCount: 1 } }
const own = { ...identity, clusterId: 'a' }
const expire = (change: object) =>
  ({
    type: 'expire-backup',
    origin: own,
    own,
    isConfirmed: true,
    shrankAgoMs: undefined,
    ...change,
  }) as const
const prune = (name: string, hasCopies = false) => ({ type: 'prune', name, hasCopies }) as const

/** The last column is the verdict, or the cause for which the data is set aside. */
const verdicts: readonly (readonly [string, Destruction, string])[] = [
  [
    'unknown files in the place of a copy are set aside',
    overwrite({ isUnknown: true }, full),
    'replaced',
  ],
  ["a released agent's round overwrites a copy", overwrite(full, {}), 'destroy'],
  ["a released agent's copy is overwritten", overwrite({}, full), 'destroy'],
  [
    'a copy is set aside after a wipe, even if the primary is full again',
    overwrite(full, wiped),
    'shrunk',
  ],
  ['a wipe that the copy already knows keeps nothing', overwrite(wiped, wiped), 'destroy'],
  ['a copy is dropped if the primary has the data', drop(full), 'destroy'],
  ['a copy is not dropped without an answer of the primary', drop(undefined), 'unconfirmed'],
  [
    'a copy is not dropped if the primary has other data',
    drop({ ...full, identity: { ...identity, id: 'other' } }),
    'unconfirmed',
  ],
  [
    'a copy is not dropped if the primary is empty',
    drop({ identity, weightBytes: 0 }),
    'unconfirmed',
  ],
  [
    "a backup of the node's own epoch expires without a manager",
    expire({ isConfirmed: false }),
    'destroy',
  ],
  [
    'a backup of an earlier epoch expires once a manager has confirmed the node',
    expire({ origin: { ...own, epoch: 2 } }),
    'destroy',
  ],
  [
    'a backup of an earlier epoch stays without that confirmation',
    expire({ origin: { ...own, epoch: 2 }, isConfirmed: false }),
    'keep',
  ],
  ['a backup of a later epoch stays', expire({ origin: { ...own, epoch: 4 } }), 'keep'],
  ['a backup of another cluster stays', expire({ origin: { ...own, clusterId: 'b' } }), 'keep'],
  ['a backup of a released agent stays', expire({ origin: undefined }), 'keep'],
  ['the backup before a recent shrink stays', expire({ shrankAgoMs: shrinkKeepMs - 1 }), 'keep'],
  [
    'the backup before a shrink expires after a week',
    expire({ shrankAgoMs: shrinkKeepMs }),
    'destroy',
  ],
  [
    "a task's volumes stay if they hold the replica's data",
    { type: 'remove-task', hasReplicaData: true },
    'keep',
  ],
  [
    "a task's other anonymous volumes are removed",
    { type: 'remove-task', hasReplicaData: false },
    'destroy',
  ],
  ['a prune removes an ordinary volume', prune('data'), 'destroy'],
  ['a prune keeps a volume with copies', prune('data', true), 'keep'],
  ['a prune keeps diverged data', prune('data_diverged-ab12-3'), 'keep'],
  ['a prune keeps data that was set aside at a date', prune(`data_${datedSuffix(0)}`), 'keep'],
  ['a prune keeps the files of a restore in progress', prune('data_restoring-0123abcd'), 'keep'],
]

for (const [name, step, want] of verdicts) {
  t.test(name, async (t) => {
    const verdict = decideDestruction(step)
    t.equal(verdict.type === 'set-aside' ? verdict.cause : verdict.type, want)
  })
}

t.test('a group is set aside as a whole if one of its volumes was replaced', async (t) => {
  const other = { ...full, identity: { ...identity, id: 'other' } }
  t.strictSame(decideRound([overwrite(full, full), overwrite(full, other)]), [
    'replaced',
    'replaced',
  ])
})

t.test('a file weighs its size, but at least one block', async (t) => {
  t.strictSame([weightOf('app.db', megabytes), weightOf('empty', 0)], [megabytes, 4096])
})

t.test('a prune keeps the volume of an existing service', async (t) => {
  const verdictWith = (hasService: boolean): string =>
    decideDestruction({ type: 'prune', name: 'db', hasCopies: false, hasService }).type
  t.strictSame([true, false].map(verdictWith), ['keep', 'destroy'])
})
