// Tests releases to boxes on which the previous version has kept crashing (rule 7 of docs/releases.md).

import t from 'tap'
import { everywhere } from './support/fleet.ts'
import { onEachNode, Shops } from './support/shops.ts'

const guarded = { isGuarded: true, timeoutMs: 300_000 }

function web(version: number, delayS = 1) {
  const entry = onEachNode(everywhere(`good:0_${version}`))
  const restart = { condition: 'any', delayNs: delayS * 1e9 }
  return { web: { ...entry, task: { ...entry.task, restart } } }
}

/** Returns five boxes, of which the named ones crash with both versions, and have done so several times. */
function open(broken: string, delayS = 1): Shops {
  const fleet = new Shops('abcde')
  for (const box of broken) fleet.fail(`${box} web 1`).fail(`${box} web 2`)
  fleet.deploy(web(1, delayS))
  fleet.cluster.advance(Math.max(200, delayS * 4.5) * 1_000)
  return fleet
}

for (const [delayS, seconds] of [
  [1, 400],
  [900, 2_200],
])
  t.test(`their failures never count, with a restart delay of ${delayS} s`, async (t) => {
    const fleet = open('de', delayS)
    fleet.deploy(web(2, delayS), guarded)
    fleet.cluster.advance(seconds * 1_000)
    t.equal(fleet.history.revisions[1]?.verdict, 'good')
  })

for (const historyLimit of [5, 500])
  t.test(
    `a version that fails on all connected boxes fails, with a history of ${historyLimit}`,
    async (t) => {
      const fleet = open('abcde').keepTasks(historyLimit)
      fleet.cut('e').run(200).deploy(web(2))
      t.match(fleet.run(30).history.revisions[1], { verdict: /^failed$/, failure: /non-zero exit/ })
    },
  )
