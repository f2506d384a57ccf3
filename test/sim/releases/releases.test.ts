// Checks the rules of a release with generated stories.

import { readFileSync } from 'node:fs'
import t from 'tap'
import { seeds } from '../../support/seeds.ts'
import { drawPlan } from './draw.ts'
import { play } from './play.ts'
import { regressions } from './regressions.ts'

t.test('generated stories keep the rules', async (t) => {
  for (const seed of seeds(100))
    t.same(
      play(drawPlan(seed)),
      [],
      `repeat: node scripts/test/releases.ts --seed ${seed} --shrink`,
    )
})

for (const [name, plan] of Object.entries(regressions))
  t.test(name, async (t) => t.same(play(plan), []))

t.test('the oracle imports nothing from the product', async (t) => {
  for (const name of ['oracle', 'evidence', 'plan'])
    t.notMatch(readFileSync(`${import.meta.dirname}/${name}.ts`, 'utf8'), /from '\.\.\//, name)
})
