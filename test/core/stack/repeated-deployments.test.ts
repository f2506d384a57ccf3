// Tests the repetition of a failed deployment after the operator has removed the cause outside the files
// (rule 7 of docs/releases.md).

import t from 'tap'
import { everywhere } from './support/fleet.ts'
import { onEachNode, Shops, withLabels } from './support/shops.ts'
import type { Entry } from './support/site.ts'

const guarded = { isGuarded: true, timeoutMs: 300_000 }
const kinds: Readonly<Record<string, (image: string) => Entry>> = {
  replicas: (image) => ({ image }),
  'global services': everywhere,
  'a fleet': (image) => onEachNode(everywhere(image)),
}
const causes = { 'a missing image': 'broken', 'a crash': 'crash:1000' }
const histories = ['a first deployment', 'an update', 'an update that was rolled back']

const cases = Object.entries(kinds).flatMap(([kind, entryOf]) =>
  Object.entries(causes).flatMap(([cause, fault]) =>
    histories.flatMap((history) =>
      ['web', 'db web'].map((keys) => ({ kind, entryOf, cause, fault, history, keys })),
    ),
  ),
)

for (const { kind, entryOf, cause, fault, history, keys } of cases) {
  const files = (version: number) => ({
    db: entryOf(`well:1000_${version}`),
    web: withLabels(entryOf(`good:0_${version}`), { 'skep.depends-on': 'shop_db:healthy' }),
  })
  /** Returns a cluster whose deployment of version 2 has been failing for a while. */
  const open = (): Shops => {
    const site = new Shops('ab')
    if (history !== histories[0]) site.settle(files(1)).run(30)
    for (const node of ['n1', 'a', 'b'])
      for (const key of keys.split(' ')) site.fail(`${node} ${key} 2`, fault)
    site.deploy(files(2), history === histories[2] ? guarded : {})
    return site.run(100)
  }
  const stateOf = (site: Shops) =>
    site.history.revisions.find((each) => each.number === site.history.current)
  const title = `${history} with ${cause} of ${keys}, on ${kind},`

  for (const pauseS of [0, 25])
    t.test(`${title} succeeds when it is repeated ${pauseS} s after the repair`, async (t) => {
      const site = open()
      site.faults.clear()
      site.run(pauseS).deploy(files(2), guarded)
      const failures = new Set<string | undefined>()
      for (let second = 0; second < 90; second++) failures.add(site.run(1).history.rollout.failure)
      t.same([...failures].filter(Boolean), [])
      t.equal(stateOf(site)?.verdict, 'good')
      t.notMatch(Object.values(site.images()).join(), /_1/)
    })

  t.test(`${title} fails again without a repair`, async (t) => {
    const site = open()
    site.deploy(files(2), guarded)
    t.equal(site.run(90).history.revisions.at(-1)?.verdict, 'failed')
  })
}
