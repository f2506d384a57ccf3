// Tests stopped stacks and one-off jobs on the simulated cluster, together with revisions, volumes
// and the status.

import t from 'tap'
import type { ServiceId } from '../../../core/base/id.ts'
import type { ServiceSpec } from '../../../core/object/service.ts'
import { type OneOffOptions, oneOffSpec } from '../../../core/spec/one-off.ts'
import { isStopped, withoutStop, withStop } from '../../../core/spec/stopped.ts'
import { startGroups, withDependencies } from '../../../core/stack/order.ts'
import { formatPlan } from '../../../core/stack/plan-json.ts'
import { conditionsOf } from '../../../core/status/conditions.ts'
import { by, serviceSpec } from '../command/access/support.ts'
import { create, running, setNode, update } from '../machine/support/one-service.ts'
import { type Services, Site, specOf } from './support/site.ts'

const schedule = { 'skep.schedule': '* * * * *' }
const files: Services = {
  web: {
    labels: { 'skep.host': 'shop.lan:80' },
    rest: { mode: { type: 'replicated', replicas: 3 } },
  },
  db: { data: ['shop_data'] },
  exporter: { rest: { mode: { type: 'global' } } },
  job: { image: 'done:100', labels: schedule },
  sweep: { image: 'done:100', labels: schedule, rest: { mode: { type: 'global-job' } } },
}

function changeAll(site: Site, change: (spec: ServiceSpec) => ServiceSpec): Site {
  for (const { id, spec } of site.cluster.view.all('service'))
    update(site.cluster, id, change(spec))
  return site.run(30)
}

const counts = (site: Site): number[] =>
  ['web', 'db', 'exporter'].map((key) => running(site.cluster, site.service(key).id).length)
const numbers = (site: Site): number[] => site.history.revisions.map(({ number }) => number)

/** Returns the running tasks of a job, whose desired state is not `running`. */
const busy = ({ cluster }: Site, id: ServiceId) =>
  cluster.view.tasksOfService(id).filter(({ status }) => status.state === 'running')

function startRun(site: Site, key: string, options: Partial<OneOffOptions> = {}) {
  const { id, spec } = site.service(key)
  const common = { suffix: 'a1', serviceId: id, slot: 1, hasDependencies: false, container: {} }
  return create(site.cluster, oneOffSpec(spec, { ...common, ...options }))
}

t.test('the note about one stopped service starts only that service', async (t) => {
  const site = new Site().settle(files)
  update(site.cluster, site.service('db').id, withStop(site.service('db').spec))
  const { view, nowMs } = site.run(30).cluster
  t.strictSame(conditionsOf(view, { nowMs }).notes, [
    {
      text: 'Service shop_db is stopped. To start it, run: agent stack start -p shop shop_db',
      serviceId: site.service('db').id,
    },
  ])
})

t.test('a stack counts as stopped only if its scheduled jobs are stopped too', async (t) => {
  for (const key of ['db', 'job']) {
    const site = new Site().settle({ db: files['db'], job: files['job'] })
    update(site.cluster, site.service(key).id, withStop(site.service(key).spec))
    t.match(site.run(30).notes().join(), new RegExp(`^Service shop_${key} is stopped`))
  }
})

t.test('a stopped stack runs nothing, is only noted, and starts as it was', async (t) => {
  const site = new Site().settle(files)
  const { view } = site.cluster
  const stoppedAtMs = site.cluster.nowMs
  changeAll(site, withStop).run(180)
  t.strictSame(counts(site), [0, 0, 0])
  t.strictSame(
    view.all('task').filter(({ createdAtMs }) => createdAtMs > stoppedAtMs),
    [],
  )
  const { conditions, transitions, notes } = conditionsOf(view, {
    nowMs: site.cluster.nowMs + 3_600_000,
  })
  t.strictSame([conditions, transitions], [[], []])
  t.strictSame(notes, [
    { text: 'Stack shop is stopped. To start it, run: agent stack start shop', stack: 'shop' },
  ])
  const startedAtMs = site.cluster.nowMs
  changeAll(site, withoutStop).run(60)
  t.strictSame([counts(site), site.problems(), numbers(site)], [[3, 1, 2], [], [1]])
  for (const key of ['job', 'sweep'])
    t.ok(
      view.tasksOfService(site.service(key).id).some((task) => task.createdAtMs >= startedAtMs),
      key,
    )
})

t.test(
  'a deployment or a rollback starts a stopped stack, and no revision is stopped',
  async (t) => {
    const site = changeAll(new Site().settle(files), withStop)
    const { Steps } = formatPlan(site.propose(files).plan)
    t.strictSame(Steps[0]?.Details, ['State: "stopped" -> "started"'])
    t.strictSame([counts(site.settle(files)), numbers(site)], [[3, 1, 2], [1]])
    changeAll(site, withStop).settle({ ...files, db: { image: 'good:2', data: ['shop_data'] } })
    t.strictSame(numbers(site), [1, 2])
    changeAll(site, withStop).rollBack()
    t.strictSame([counts(site.run(30)), site.images()['db']], [[3, 1, 2], 'good:1'])
  },
)

t.test('a stop neither proves a revision nor triggers its automatic rollback', async (t) => {
  const site = new Site().settle({ web: 'good:1' })
  site.deploy({ web: 'crash:3000' }, { isGuarded: true, timeoutMs: 10_000 })
  changeAll(site, withStop)
  t.strictSame([site.history.current, site.history.good, site.images()], [2, 1, { web: '' }])
})

t.test('a stop and a start keep the target of a service rollback', async (t) => {
  const site = new Site().settle({ web: 'good:1' }).settle({ web: 'good:2' })
  changeAll(changeAll(site, withStop), withoutStop).rollBackService('web')
  t.strictSame(site.run(30).images(), { web: 'good:1' })
})

t.test('a stopped service that is scaled by hand keeps its new count', async (t) => {
  const mode = { type: 'replicated', replicas: 5 } as const
  const scaled = { ...withStop(specOf('web', {})), mode }
  t.strictSame([isStopped(scaled), withoutStop(scaled)], [false, specOf('web', { rest: { mode } })])
})

t.test('the same project cannot take the data of a stopped stack under another name', async (t) => {
  const labels = { 'com.docker.stack.namespace': 'shop' }
  const mounts = [{ type: 'volume', source: 'data', target: '/d', volume: { labels } }] as const
  const site = changeAll(new Site().settle({ db: { container: { mounts } } }), withStop)
  const twin = serviceSpec('copy_db', { container: { mounts } })
  t.throws(() => create(site.cluster, twin), { code: 'conflict' })
})

t.test('a deploy key needs no grant to stop its stack or to run a command', async (t) => {
  const site = new Site().settle({ web: 'good:1' })
  const author = site.createKey()
  const { id, version, spec } = site.service('web')
  const job = oneOffSpec(spec, {
    suffix: 'a',
    serviceId: id,
    slot: 1,
    nodeId: 'n1',
    hasDependencies: true,
    container: {},
  })
  const created = site.cluster.submit(by(author, { type: 'service.create', spec: job }))
  site.cluster.submit(
    by(author, { type: 'service.update', id, version, spec: withStop(spec), rollback: false }),
  )
  t.strictSame([site.run(20).images()['web'], busy(site, created.id).length], ['', 1])
})

t.test('a one-off job shares the data of a running service, and survives --prune', async (t) => {
  const db = { db: { data: ['shop_data'] } }
  const site = new Site().settle(db)
  const [before] = running(site.cluster, site.service('db').id)
  const id = startRun(site, 'db')
  t.match(
    site
      .run(5)
      .deploy({ ...db, web: 'good:1' })
      .join(),
    /^[^.]* one-off jobs.* shop_db-run-a1"\.$/,
  )
  const [task] = busy(site.run(30), id)
  t.equal(task?.nodeId, before?.nodeId)
  t.equal(running(site.cluster, site.service('db').id)[0]?.id, before?.id)
  site.rollBack()
  t.strictSame([numbers(site), busy(site.run(20), id).length], [[1, 2], 1])
})

t.test('failed one-off jobs cause no problem, and are not recorded with the volume', async (t) => {
  const site = new Site().settle({ db: { data: ['shop_data'] } })
  for (let at = 0; at < 2; at++)
    startRun(site, 'db', { suffix: String(at), container: { image: 'crash:100' } })
  t.strictSame(site.run(10).problems(), [])
  t.strictSame(site.cluster.view.get('volume', 'shop_data')?.places[0]?.slots, ['shop_db.1'])
})

t.test('the command of a one-off job is not repeated after a drain or a reboot', async (t) => {
  for (const fault of ['drain', 'reboot']) {
    const site = new Site().settle({ web: 'good:1' })
    const id = startRun(site, 'web', { nodeId: 'w1' })
    t.equal(busy(site.run(5), id).length, 1)
    if (fault === 'drain') setNode(site.cluster, 'w1', 'drain')
    else site.cluster.restart('w1', { isReboot: true })
    setNode(site.run(30).cluster, 'w1', 'active')
    t.strictSame(
      [site.run(30).cluster.view.tasksOfService(id).length, busy(site, id)],
      [1, []],
      fault,
    )
  }
})

t.test('a leftover one-off job does not keep a volume from moving', async (t) => {
  const site = new Site().settle({ db: { data: ['shop_data'] } })
  const nodeId = running(site.cluster, site.service('db').id)[0]?.nodeId ?? ''
  startRun(site, 'db', { nodeId, container: { image: 'done:100' } })
  const toNodeId = site
    .run(5)
    .cluster.view.all('node')
    .find(({ id }) => id !== nodeId)?.id
  t.doesNotThrow(() =>
    site.cluster.submit({ type: 'volume.move', name: 'shop_data', toNodeId, isForced: false }),
  )
})

t.test('a one-off job has the volumes of its replica, but no traffic or protections', async (t) => {
  const backup = { 'skep.backup.schedule': '@daily' }
  const source = '{{.Service.Name}}-{{.Task.Slot}}-{{.Node.Hostname}}'
  const spec = serviceSpec(`shop_${'w'.repeat(58)}`, {
    ports: [80],
    labels: {
      ...backup,
      'skep.host': 'a.lan',
      'skep.address': '10.0.0.9',
      'skep.privileged': 'true',
    },
    container: {
      args: ['serve'],
      env: ['A=1'],
      labels: { 'traefik.enable': 'true' },
      mounts: [{ type: 'volume', source, target: '/d', volume: { labels: backup } }],
    },
    task: {
      networks: [{ target: 'net', aliases: ['web'] }],
      logDriver: { name: 'none', options: {} },
    },
  })
  const container = { command: ['sh'], env: ['A=2'] }
  const job = oneOffSpec(spec, {
    suffix: 'a1',
    serviceId: 'id',
    slot: 2,
    hasDependencies: false,
    container,
  })
  t.match(job.name, /^shop_w{51}-run-a1$/)
  t.strictSame(Object.keys(job.labels), [
    'com.docker.stack.namespace',
    'skep.privileged',
    'io.skep.run',
  ])
  t.strictSame(
    [job.endpoint, job.task.logDriver, job.task.networks],
    [undefined, undefined, [{ target: 'net' }]],
  )
  t.strictSame(job.task.container, {
    image: 'good',
    command: ['sh'],
    args: [],
    env: ['A=1', 'A=2'],
    labels: {},
    health: { test: ['NONE'] },
    mounts: [
      {
        type: 'volume',
        source: `${spec.name}-2-{{.Node.Hostname}}`,
        target: '/d',
        volume: { labels: {} },
      },
    ],
  })
})

t.test(
  'services are grouped after their dependencies and the owners of their networks',
  async (t) => {
    const all = Object.entries({
      web: { 'skep.depends-on': 'db:healthy,api,gone' },
      api: { 'skep.depends-on': 'db', 'skep.network-of': 'vpn' },
      vpn: {},
      db: {},
      hen: { 'skep.depends-on': 'egg' },
      egg: { 'skep.depends-on': 'hen' },
    }).map(([name, labels]) => ({ spec: { name, labels } }))
    const names = (group: typeof all): string => group.map(({ spec }) => spec.name).join()
    t.strictSame(startGroups(all).map(names), ['db,vpn', 'api', 'web', 'egg,hen'])
    t.equal(names(withDependencies(all.slice(1, 2), all)), 'api,db,vpn')
  },
)
