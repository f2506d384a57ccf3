// Tests which of two epochs replaces the other.

import t from 'tap'
import { followsFrom } from '../../../core/raft/bootstrap.ts'

const first = { counter: 1, id: 'first', parent: undefined }
const recovered = { counter: 2, id: 'recovered', parent: 'first' }
const rival = { counter: 2, id: 'rival', parent: 'first' }
const rivalAgain = { counter: 3, id: 'rival again', parent: 'rival' }
const restored = { counter: 1_800_000_000_000, id: 'restored', parent: 'first' }
const restoredAgain = { counter: 1_800_000_060_000, id: 'restored again', parent: 'first' }

t.test('a restore replaces all earlier epochs, and separate recoveries do not', async (t) => {
  const all = [first, recovered, rival, rivalAgain, restored, restoredAgain]
  const replaced = all.map((later) => all.filter((earlier) => followsFrom(later, earlier)))
  t.same(replaced, [[], [first], [first], [first, rival], all.slice(0, 4), all.slice(0, 5)])
})
