// Runs the random scenarios of change-story.ts.

import t from 'tap'
import { seeds } from '../../../support/seeds.ts'
import { changeFault } from '../support/change-story.ts'

t.test('no planned change discards a copy, and every copy that is shown can be used', async (t) => {
  for (const seed of seeds(10)) {
    t.equal(changeFault(seed), undefined, `repeat: node test/soak/volumes.soak.ts ${seed}`)
  }
})

t.test('a volume that a lost primary was to create does not hold its task back', async (t) => {
  t.equal(changeFault(16), undefined)
})

t.test('a change of the members right after a move keeps the copy of the source', async (t) => {
  t.equal(changeFault(109), undefined)
})
