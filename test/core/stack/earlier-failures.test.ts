// Tests releases to boxes on which the previous version has kept crashing (rule 7 of docs/releases.md).

import t from 'tap'
import { everywhere } from './support/fleet.ts'
import { onEachNode, Shops, withLabels, withUpdate } from './support/shops.ts'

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

const faults = { crashes: 'crash:1000', 'turns unhealthy': 'sick', hangs: 'well:99000000' }
const settings = {
  'the defaults': web,
  'failure_action: continue': (version: number) => {
    const entry = withUpdate(web(version).web, { failureAction: 'continue' })
    return { web: withLabels(entry, { 'skep.health': 'report' }) }
  },
}
const cases = Object.entries(faults).flatMap(([fault, image]) =>
  Object.entries(settings).flatMap(([setting, filesOf]) =>
    [false, true].map((hasWorked) => ({
      name: `version 2 ${fault} with ${setting}, and version 1 has ${hasWorked ? 'once' : 'never'} worked`,
      isHanging: fault === 'hangs',
      /** Deploys version 2 on boxes of which the last two keep crashing. */
      play(boxes: string, options: object): Shops {
        const fleet = new Shops(boxes)
        if (hasWorked) fleet.deploy(filesOf(1))
        fleet.cluster.advance(hasWorked ? 4_000_000 : 0)
        for (const box of 'de') fleet.fail(`${box} web 1`).fail(`${box} web 2`, image)
        if (hasWorked) for (const box of 'de') fleet.kill(box, 'web')
        else fleet.deploy(filesOf(1))
        fleet.cluster.advance(200_000)
        fleet.deploy(filesOf(2), options)
        fleet.cluster.advance(400_000)
        return fleet
      },
    })),
  ),
)

// Without a timeout, a box that hangs leaves the revision unproven.
for (const { name, isHanging, play } of cases)
  for (const options of isHanging ? [guarded] : [guarded, {}]) {
    const title = `${name}${options === guarded ? ', with a timeout' : ''}`
    t.test(`the other boxes decide if ${title}`, async (t) => {
      const fleet = play('abcde', options)
      t.equal(fleet.history.revisions[1]?.verdict, 'good')
      t.match(fleet.versions(), /^2 2 2 /)
    })
    t.test(`without other boxes, the revision fails if ${title}`, async (t) => {
      const failure = isHanging ? /not ready within 5m0s/ : /non-zero exit|health/
      t.match(play('de', options).history.revisions[1], { verdict: /^failed$/, failure })
    })
  }
