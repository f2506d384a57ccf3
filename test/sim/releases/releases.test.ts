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

t.test('a dependency gets the room of its client on a site, in any mode', async (t) => {
  const server = { kind: 'server', healthyAfterS: 8, memoryGiB: 2 } as const
  const modes = [{}, { replicas: 3 }]
  for (const [db, web] of modes.flatMap((one) => modes.map((other) => [one, other]))) {
    const violations = play({
      isFleet: false,
      isTight: true,
      parts: [
        { key: 'db', needs: {}, ...server, ...db },
        { key: 'migrate', kind: 'migration', needs: { db: 'healthy' } },
        { key: 'web', needs: { migrate: 'completed' }, ...server, ...web },
      ],
      nodes: ['n1', 'n2', 'n3'],
      odd: {},
      steps: [{ do: 'release', keys: ['web', 'db', 'migrate'], isShifting: true }],
    })
    t.same(violations, [], JSON.stringify({ db, web }))
  }
})

t.test('the oracle imports nothing from the product', async (t) => {
  for (const name of ['oracle', 'evidence', 'plan'])
    t.notMatch(readFileSync(`${import.meta.dirname}/${name}.ts`, 'utf8'), /from '\.\.\//, name)
})
