// Runs the random scenarios of copy-story.ts.

import t from 'tap'
import { seeds } from '../../../support/seeds.ts'
import { copyFault } from '../support/copy-story.ts'
import type { PlantedFault } from '../support/storage-nodes.ts'

t.test('no fault makes a move lose a write, or a failover start a second writer', async (t) => {
  for (const seed of seeds(10)) {
    t.equal(copyFault(seed), undefined, `repeat: node test/soak/volumes.soak.ts ${seed}`)
  }
})

t.test('a node that is dropped twice in one batch is released', async (t) => {
  t.equal(copyFault(52506716), undefined)
})

t.test('the scenarios notice a node that breaks a rule', async (t) => {
  const cases: readonly (readonly [PlantedFault, RegExp])[] = [
    ['no-lease', /is written on|does not find its last write/],
    ['no-last-round', /does not find its last write/],
    ['torn-round', /is not the state of one round/],
    ['no-set-aside', /was not set aside/],
    ['no-release', /of \d run/],
  ]
  for (const [planted, pattern] of cases) {
    let fault: string | undefined
    for (let seed = 1; seed < 200 && fault === undefined; seed++) fault = copyFault(seed, planted)
    t.match(fault, pattern, planted)
  }
})
