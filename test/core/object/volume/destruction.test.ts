// Tests which copies may be overwritten, and which data that was set aside expires.

import t from 'tap'
import {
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
