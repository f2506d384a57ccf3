// Tests that the leader's work for a rollout grows linearly with the number of boxes, by counting what
// the leader reads, writes and sends at two sizes.

import t, { type Test } from 'tap'
import type { ServiceId } from '../../../core/base/id.ts'
import { encodeText } from '../../../core/base/text.ts'
import { tasksIn } from '../../../core/control/controller.ts'
import { FleetPace } from '../../../core/machine/fleet-pace.ts'
import { ManagerMachine } from '../../../core/machine/manager.ts'
import { reportedFeatures } from '../../../core/schedule/features.ts'
import { Layer } from '../../../core/store/layer.ts'
import { Store } from '../../../core/store/store.ts'
import { networkSpec } from '../command/access/support.ts'
import { open } from '../machine/support/one-service.ts'
import { everywhere, release } from './support/fleet.ts'
import { withLabels } from './support/shops.ts'
import { type Entry, type Services, Site } from './support/site.ts'

const noWork = { objectsRead: 0, tasksListed: 0, logBytes: 0, messages: 0 }
const work = { ...noWork }
type Work = Readonly<typeof work>

function workOf(act: () => void): Work {
  Object.assign(work, noWork)
  act()
  return { ...work }
}

const { marks } = Layer.prototype
Layer.prototype.marks = function (kind) {
  const all = marks.call(this, kind)
  return Object.assign(all, {
    get: (id: string) => {
      work.objectsRead++
      return Map.prototype.get.call(all, id)
    },
    forEach: (visit: () => void) => {
      work.objectsRead += all.size
      Map.prototype.forEach.call(all, visit)
    },
  })
}
/** The drafts of the controller passes, each of which ends with the scheduler. */
const passes = new Set<{ readonly nowMs: number }>()
const { draft } = Store.prototype
Store.prototype.draft = function (options) {
  const made = draft.call(this, options)
  const { tasksOfService, pendingTasks } = made
  return Object.assign(made, {
    pendingTasks: () => {
      passes.add(made)
      return pendingTasks()
    },
    // A cached list costs no reads, but its caller still examines each task.
    tasksOfService: (id: ServiceId) => {
      const tasks = tasksOfService(id)
      work.tasksListed += tasks.length
      return tasks
    },
  })
}
const { step } = ManagerMachine.prototype
ManagerMachine.prototype.step = function (...args) {
  const effects = step.apply(this, args)
  for (const effect of effects) {
    if (effect.type === 'assign') work.messages++
    if (effect.type !== 'save') continue
    for (const { sizeBytes } of effect.operation.entries ?? []) work.logBytes += sizeBytes
  }
  return effects
}

function onEachNode(entry: Entry, labels = {}): Entry {
  return {
    ...entry,
    labels: {
      ...entry.labels,
      ...labels,
      'io.skep.stack.each-node': 'true',
      'skep.ingress.scope': 'node',
    },
    task: { ...entry.task, networks: [{ target: 'shop_net' }] },
  }
}

function shop(version: number): Services {
  const { job, web } = release(version, { job: 'done:500' })
  return {
    db: onEachNode(
      { ...everywhere('good:0'), data: ['shop_data'] },
      { 'skep.backup.schedule': '0 3 * * *' },
    ),
    job: onEachNode(job, { 'skep.depends-on': 'shop_db:healthy' }),
    web: onEachNode({ ...web, rest: { ...web.rest, update: { parallelism: 0, monitorNs: 1e9 } } }),
  }
}

const networks = [{ ...networkSpec('shop_net'), driver: { name: 'bridge', options: {} } }]

/** Opens a fleet in which no two boxes answer at the same time. */
function openFleet(size: number): Site {
  const cluster = open()
  cluster.plugins = reportedFeatures('docker')
  cluster.lagMsOf = (hostname) => Math.floor((Number(hostname.slice(1)) * 300) / size)
  for (let at = 0; at < size; at++) cluster.startWorker(`b${at}`)
  const data = encodeText('RESTIC_REPOSITORY=/backups\nRESTIC_PASSWORD=honey\n')
  cluster.submit({ type: 'secret.create', spec: { name: 'backup', labels: {}, data } })
  return new Site(cluster).run(1)
}

function measure(t: Test, size: number): Readonly<Record<string, Work>> {
  const site = openFleet(size)
  const during = (act: () => void): Work =>
    workOf(() => {
      act()
      site.run(15)
    })
  const deployment = during(() => site.deploy(shop(1), { networks }))
  const { places } = site.cluster.view.get('volume', 'shop_data')
  t.equal(places.filter(({ isMade }) => isMade).length, size, 'all volumes are recorded')
  for (let at = 0; at < size; at += 10) site.cluster.cut(`b${at}`)
  site.run(30)
  const update = during(() => site.deploy(shop(2), { networks }))
  t.same(
    site.history.revisions.map(({ verdict }) => verdict),
    ['good', 'good'],
  )
  // The first ten boxes get their three tasks in one message, and each later box gets them in three.
  return { deployment: { ...deployment, messages: deployment.messages + 10 * 2 }, update }
}

t.test('four times as many boxes cost the leader about four times as much', async (t) => {
  const [small, large] = [measure(t, 20), measure(t, 80)]
  for (const [phase, counts] of Object.entries(small)) {
    for (const [name, count] of Object.entries(counts))
      t.ok(
        large[phase][name] < 4.2 * count,
        `${phase}, ${name}: ${count} and ${large[phase][name]}`,
      )
  }
})

t.test('each round of a rolling update examines the boxes only once', async (t) => {
  const site = openFleet(20).settle({ web: everywhere('good:0_1') })
  site.deploy({ web: everywhere('good:0_2') })
  passes.clear()
  site.run(5)
  t.ok(site.cluster.view.count('task') > 22, 'several boxes have begun')
  t.equal(passes.size, new Set([...passes].map(({ nowMs }) => nowMs)).size)
})

t.test('a box whose old task has stopped starts the new one without a round', async (t) => {
  const web = (image: string): Services => ({ web: onEachNode(everywhere(image)) })
  const site = openFleet(20).settle(web('good:0_1'), { networks })
  site.deploy(web('good:0_2'), { networks })
  const desiredStates = (): string =>
    site.cluster.view
      .tasksOfService(site.service('web').id)
      .filter(
        ({ spec, desiredState }) =>
          desiredState === 'shutdown' || spec.container.image === 'good:0_2',
      )
      .map(({ desiredState }) => desiredState)
      .sort()
      .join()
  for (let ms = 0; ms < 60_000 && desiredStates() !== 'ready,shutdown'; ms++)
    site.cluster.advance(1)
  const { beginRound } = FleetPace.prototype
  const rounds = t.capture(FleetPace.prototype, 'beginRound', beginRound)
  let lastRounds = 0
  for (let ms = 0; ms < 1_000 && desiredStates() === 'ready,shutdown'; ms++) {
    site.cluster.advance(1)
    lastRounds = rounds().length
  }
  t.same([desiredStates(), lastRounds], ['running,shutdown', 0])
})

t.test('the controllers of a cohort share one list of tasks until a task changes', async (t) => {
  const site = openFleet(3).settle({ web: everywhere('good:0') })
  const { view, nowMs } = site.cluster
  const store = new Store()
  store.restore(1, view.all('task'))
  const cohort = view.all('node').filter(({ id }) => id !== 'b0')
  const pass = { draft: store.draft({ index: 2, nowMs }), cohort }
  const list = () => tasksIn(pass, site.service('web'))
  t.equal(list(), list())
  t.equal(list().length, 2)
  pass.draft.remove('task', list()[0].id)
  t.equal(list().length, 1)
})

t.test('boxes that cannot take an update do not each examine all other boxes', async (t) => {
  const [small = 0, large = 0] = [5, 20].map((size) => {
    const site = openFleet(size).settle(shop(1), { networks })
    const web = withLabels(shop(1)['web'] as Entry, { 'skep.node-env': 'SHOP=site' })
    site.settle({ ...shop(1), web }, { networks })
    t.equal(site.service('web').updateStatus?.state, 'updating')
    return workOf(() => site.cluster.kill('shop_web.0', 1, 'b0')).tasksListed
  })
  t.ok(large < 4.2 * small, `${small} and ${large}`)
})

t.test(
  'a crash in a quiet fleet is handled immediately, and the next one with the next round',
  async (t) => {
    const site = openFleet(30).settle({ web: everywhere('good:0') })
    const countTasks = (): number => site.cluster.view.count('task')
    site.cluster.kill('shop_web.0', 1, 'b1')
    t.equal(countTasks(), 31)
    site.cluster.kill('shop_web.0', 1, 'b2')
    t.equal(countTasks(), 31)
    site.cluster.advance(31)
    t.equal(countTasks(), 32)
  },
)

t.test('a crash that waits for the next round does not fail a first deployment', async (t) => {
  const site = openFleet(27)
  site.deploy({ web: everywhere('good:0') }, { isGuarded: true })
  site.run(2)
  for (let at = 0; at < 27; at++) {
    site.cluster.kill('shop_web.0', 1, `b${at}`)
    site.cluster.advance(19)
  }
  t.equal(site.history.revisions[0].verdict, 'unproven')
  t.equal(site.run(30).history.revisions[0].verdict, 'good')
})

t.test('the pause follows the end of a round, and is longer after a slow round', async (t) => {
  for (const [nodes, durationMs, pauseMs] of [
    [19, 500, 0],
    [1_000, 10, 1_000],
    [100, 500, 2_000],
    [100, 60_000, 5_000],
  ] as const) {
    const pace = new FleetPace({ count: () => nodes })
    pace.beginRound()
    pace.endStep(0)
    pace.beginStep(durationMs)
    t.equal(pace.delay(durationMs) - durationMs, pauseMs)
  }
})

t.test('a job that will be retried never looks as if all its tasks had ended', async (t) => {
  const site = openFleet(20)
  site.deploy({ job: { ...everywhere('good:0'), rest: { mode: { type: 'global-job' } } } })
  site.run(2)
  for (let at = 0; at < 20; at++) site.cluster.kill('shop_job.0', Number(at === 10), `b${at}`)
  t.equal(site.cluster.view.count('task'), 21)
})

t.test(
  'a large fleet admits its boxes after pauses, unless a user has changed something',
  async (t) => {
    const pace = new FleetPace({ count: () => 100 })
    t.same(
      [0, 0, 100, 1_200, 1_300].map((nowMs) => pace.claimAdmissions(nowMs)),
      [0, 0, 1_200, 1_200, 2_400],
    )
    pace.skipPause()
    t.equal(pace.claimAdmissions(2_200), 2_200)
    pace.noteSwitching(1)
    t.same([pace.claimAdmissions(2_201), pace.progressMs], [2_320, 80], 'one box waits briefly')
    const small = new FleetPace({ count: () => 19 })
    t.same([small.claimAdmissions(0), small.claimAdmissions(1), small.progressMs], [0, 1, 0])
  },
)
