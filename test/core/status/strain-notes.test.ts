// Tests the note of stalls. test/core/machine/dropouts.test.ts tests the note of dropouts.

import t from 'tap'
import { strainNotes } from '../../../core/status/strain-notes.ts'
import { nowMs, viewOf, worker } from './objects.ts'

t.test('each node is named with its own stall, and the longest stalls come first', async (t) => {
  const nodes = [2, 40, 3, 7, 7].map((stallSeconds, at) =>
    worker(`n${at + 1}`, { says: { stallSeconds } }),
  )
  t.match(strainNotes(viewOf([...nodes, worker('calm')]), { nowMs }), [
    'on n2 (up to 40 s), n4 (up to 7 s), n5 (up to 7 s) and 2 others stalled in the last hour',
  ])
})
