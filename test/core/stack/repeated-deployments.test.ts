// Tests the repetition of a failed deployment after the operator has removed the cause outside the files
// (rule 7 of docs/releases.md).

import t from 'tap'
import { everywhere } from './support/fleet.ts'
import { onEachNode, Shops, withLabels, withUpdate } from './support/shops.ts'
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

/** Returns a site on which version 2 of a service with this restart policy has been failing. */
function failing(entryOf: (image: string) => Entry, restart: object, fault: string, seconds = 100) {
  const files = (version: number) => {
    const entry = entryOf(`good:0_${version}`)
    return { web: { ...entry, task: { ...entry.task, restart } } }
  }
  const site = new Shops('ab').settle(files(1))
  for (const node of ['n1', 'a', 'b']) site.fail(`${node} web 2`, fault)
  site.deploy(files(2))
  return { site: site.run(seconds), repeat: () => site.deploy(files(2), guarded) }
}

for (const [name, restart, fault, seconds] of [
  ['has used up its attempts', { condition: 'any', maxAttempts: 3 }, 'done:1000', 100],
  ['has a long restart delay', { condition: 'any', delayNs: 600e9 }, 'crash:8000', 1_260],
] as const)
  t.test(`the earlier failure of a replica that ${name} still counts`, async (t) => {
    const { site, repeat } = failing((image) => ({ image }), restart, fault, seconds)
    repeat()
    t.equal(site.run(30).history.current, 1)
  })

for (const [kind, entryOf] of Object.entries(kinds))
  t.test(`a deployment of ${kind} tries again after the last attempt`, async (t) => {
    const { site, repeat } = failing(
      entryOf,
      { condition: 'on-failure', maxAttempts: 3 },
      'crash:1000',
    )
    site.faults.clear()
    repeat()
    t.equal(site.run(90).history.good, 2)
  })

for (const kind of ['replicas', 'global services'])
  t.test(`${kind} ignore the crash of an attempt that began before the repair`, async (t) => {
    const { site, repeat } = failing(kinds[kind], { condition: 'any' }, 'crash:12000')
    for (const count = site.starts.length; site.starts.length === count; ) site.run(1)
    site.faults.clear()
    site.run(1)
    repeat()
    t.equal(site.run(50).history.good, 2, 'the next attempt has no backoff')
  })

t.test('a node is not given its old version while the repaired one takes over', async (t) => {
  const files = (version: number) => ({
    web: withUpdate(everywhere(`well:1000_${version}`), {
      failureAction: 'continue',
      maxFailureRatio: 0.4,
      parallelism: 1,
    }),
  })
  const site = new Shops('ab').keepTasks(20).settle(files(1))
  for (const node of ['a', 'b']) site.fail(`${node} web 2`, 'broken')
  site.deploy(files(2))
  site.run(100).faults.clear()
  t.equal(site.run(120).versions(), '2 2')
  const tasks = site.cluster.view.tasksOfService(site.service('web').id)
  const old = tasks.filter(({ spec }) => spec.container.image.endsWith('_1'))
  t.same(old.map(({ nodeId }) => nodeId).sort(), ['a', 'b'])
})

t.test('a repetition that is replaced before its next crash stays failed', async (t) => {
  const site = new Shops('a')
  for (const node of ['n1', 'a']) site.fail(`${node} web 1`, 'crash:8000')
  site.settle({ web: 'good:0_1' }).run(70).deploy({ web: 'good:0_1' })
  site.run(3).settle({ web: 'good:0_2' })
  t.equal(site.history.revisions[0]?.verdict, 'failed')
})

for (const isRepaired of [true, false])
  t.test(
    `without a task history, a repetition ${isRepaired ? 'succeeds after' : 'fails without'} a repair`,
    async (t) => {
      const { site, repeat } = failing(
        (image) => ({ image }),
        { condition: 'any' },
        'crash:1000',
        0,
      )
      site.keepTasks(0).run(100)
      if (isRepaired) site.faults.clear()
      repeat()
      t.equal(site.run(60).history.current, isRepaired ? 2 : 1)
    },
  )

t.test(
  'the short backoff after a deployment does not use up the attempts of a window',
  async (t) => {
    const restart = { condition: 'any', maxAttempts: 10, windowNs: 60e9 }
    const { site } = failing((image) => ({ image }), restart, 'crash:20000')
    const redeploy = () => site.deploy({ web: { image: 'good:0_2', task: { restart } } })
    site.cluster.advance(3_500_000)
    redeploy()
    site.cluster.advance(3_000_000)
    site.faults.clear()
    site.takeStarts()
    t.not(site.run(120).takeStarts().length, 0)
  },
)
