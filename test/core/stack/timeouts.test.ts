// Tests when the time limit of a guarded rollout fails it (rule 2 of docs/releases.md).

import t from 'tap'
import { judgeService } from '../../../core/stack/verdict.ts'
import {
  ago,
  box,
  fleet,
  everywhere as global,
  oldOf,
  passed,
  running,
  waiting,
  web,
  withTaskSpec,
  withUpdate,
} from '../control/version/slots.ts'
import { cluster, downFor, nowMs, viewOf } from '../status/objects.ts'
import { everywhere } from './support/fleet.ts'
import { onEachNode, Shops } from './support/shops.ts'
import { Site } from './support/site.ts'

const guarded = (seconds: number) => ({ isGuarded: true, timeoutMs: seconds * 1_000 })
const replicas = (image: string, count: number, update = {}) => ({
  image,
  rest: { mode: { type: 'replicated', replicas: count }, update: { parallelism: 1, ...update } },
})
const verdictOf = ({ history }: Shops) => history.revisions.at(-1)?.verdict
/** A failed revision can recover, so only a rollback shows that the limit was reached. */
function released(boxes: string, first = { web: 'good:0_1' }): Shops {
  const site = new Shops(boxes)
  site.settle(first)
  return site.run(60)
}
const never = 'well:99000000'

t.test('a slot counts as failed when it has been unable to start for the time limit', async (t) => {
  const large = withTaskSpec(web, { resources: { reservations: { memoryBytes: 9e9 } } })
  const early = { createdAtMs: ago(99), updatedAtMs: ago(99) }
  const download = (isStalled: boolean) => ({ state: 'preparing', download: { isStalled } })
  for (const [what, subject, task, type] of [
    [
      'a long health check',
      web,
      waiting(web, { updatedAtMs: ago(1) }, { state: 'starting', atMs: ago(60) }),
      'failed',
    ],
    [
      'a start after a long wait',
      web,
      waiting(web, { updatedAtMs: ago(1) }, { atMs: ago(99) }),
      'unproven',
    ],
    [
      'no node',
      large,
      waiting(large, { ...early, nodeId: undefined }, { state: 'pending', error: 'no node' }),
      'failed',
    ],
    ['a stalled download', web, waiting(web, early, download(true)), 'failed'],
    ['a slow download', web, waiting(web, early, download(false)), 'unproven'],
    [
      'a stalled download of a global service',
      global,
      waiting(global, early, download(true)),
      'unproven',
    ],
  ])
    t.equal(
      judgeService(viewOf([cluster(), box('a'), subject, task]), subject, nowMs, 60_000).type,
      type,
      what,
    )
})

t.test('an open update keeps a site unproven, but not a fleet', async (t) => {
  const judge = (of, objects) => {
    const subject = withUpdate(of, 'updating')
    return judgeService(viewOf([cluster(), subject, ...objects]), subject, nowMs).type
  }
  t.equal(judge(global, [box('a'), running(global, 99, passed)]), 'unproven')
  t.equal(judge(fleet, [box('a'), running(fleet, 99, passed)]), 'good')
  t.equal(judge(web, [box('a', downFor(9)), running(oldOf(web), 99)]), 'absent')
})

t.test('the limit fails a replica that does not start, although another one works', async (t) => {
  const site = new Shops('ab')
  site.cluster.imageOn = (_, { slot, spec }) => (slot === 2 ? never : spec.container.image)
  site.deploy({ web: replicas('good:0_1', 2) }, guarded(60))
  t.equal(verdictOf(site.run(55)), 'unproven')
  t.equal(verdictOf(site.run(10)), 'failed')
})

t.test('a replica that was already starting gets the whole limit', async (t) => {
  const site = released('ab')
  site.deploy({ web: 'well:100000_2' })
  site.run(70).deploy({ web: 'well:100000_2', db: 'good:0_1' }, guarded(60))
  t.equal(site.run(60).history.good, 3)
})

t.test('a new leader first hears from the nodes', async (t) => {
  const site = released('ab')
  site.deploy({ web: 'well:20000_2' }, guarded(10))
  site.run(5).cluster.changeLeader()
  t.equal(site.run(60).history.good, 2)
})

t.test('a download that makes progress extends the limit', async (t) => {
  for (const [pullMs, good] of [
    [200_000, 2],
    [Infinity, 1],
  ]) {
    const site = released('a', { web: everywhere('good:0_1') })
    site.cluster.pullMsOf = (_, { spec }) => (spec.container.image.endsWith('2') ? pullMs : 0)
    site.deploy({ web: everywhere('good:0_2') }, guarded(150))
    t.equal(site.run(400).history.good, good)
  }
})

t.test('an early download does not extend the limit', async (t) => {
  const site = released('a')
  site.cluster.pullMsOf = () => 40_000
  site.deploy({ web: `${never}_2` }, guarded(100))
  t.equal(verdictOf(site.run(110)), 'failed')
})

t.test(
  'the limit covers neither a trial nor later turns, nor the wait for a dependency',
  async (t) => {
    const slow = (image: string) => replicas(image, 2, { monitorNs: 40e9, delayNs: 60e9 })
    const file = (version: number) => ({
      db: slow(`well:8000_${version}`),
      web: {
        image: `good:0_${version}`,
        labels: { 'skep.depends-on': 'shop_db:healthy', 'io.skep.stack.restart-after': 'shop_db' },
      },
    })
    const site = released('ab', file(1))
    site.deploy(file(2), guarded(20))
    t.equal(site.run(300).history.good, 2)
  },
)

t.test('without a limit, only a fleet stops waiting for a box that does not start', async (t) => {
  const tolerant = {
    ...everywhere('good:0_1'),
    rest: { mode: { type: 'global' }, update: { maxFailureRatio: 0.5 } },
  }
  for (const [what, entry, boxes, verdict] of [
    ['a fleet', onEachNode(everywhere('good:0_1')), 'c', 'good'],
    ['a fleet that starts nowhere', onEachNode(everywhere('good:0_1')), 'abc', 'unproven'],
    ['a site', tolerant, 'c', 'unproven'],
  ]) {
    const site = new Shops('abc')
    for (const name of boxes) site.fail(`${name} web 1`, never)
    site.deploy({ web: entry })
    t.equal(verdictOf(site.run(590)), 'unproven', what)
    t.equal(verdictOf(site.run(60)), verdict, what)
  }
})

t.test('the wait for a migration does not count as starting after a crash', async (t) => {
  const site = new Site().settle({ api: 'good:1' })
  let firstId: string | undefined
  site.cluster.imageOn = (_node, { id, serviceName, slot, spec }) => {
    if (serviceName === 'shop_web' && slot === 2) firstId ??= id
    return id === firstId ? 'crash:20000' : spec.container.image
  }
  const labels = { 'skep.depends-on': 'shop_job:completed' }
  const web = { ...replicas('good:2', 2, { monitorNs: 30e9 }), labels }
  site.deploy({ api: 'good:1', job: 'done:285000', web }, guarded(300))
  t.equal(site.run(500).history.good, 2)
})
