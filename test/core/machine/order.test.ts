// Tests dependencies between services (the label skep.depends-on) in virtual time: the first start,
// a power failure, and jobs that must succeed before a new version is rolled out.

import t from 'tap'
import type { ServiceId } from '../../../core/base/id.ts'
import { numberedRandom } from '../../../core/base/random.ts'
import { findCycle } from '../../../core/control/dependency-cycle.ts'
import { runControllers } from '../../../core/control/pipeline.ts'
import { putSpec } from '../../../core/control/spec-change.ts'
import { dependenciesOf, dependsOnLabel } from '../../../core/object/dependency.ts'
import type { Labels } from '../../../core/object/meta.ts'
import { type ClusterObject, objectKinds } from '../../../core/object/object.ts'
import type { ServiceMode, ServiceSpec } from '../../../core/object/service.ts'
import { isWanted } from '../../../core/object/task.ts'
import { Store } from '../../../core/store/store.ts'
import type { View } from '../../../core/store/view.ts'
import {
  create,
  open,
  running,
  service,
  setNode,
  type TaskChange,
  update,
} from './support/one-service.ts'
import type { SmallCluster } from './support/small-cluster.ts'

const once: ServiceMode = { type: 'replicated-job', maxConcurrent: 1, totalCompletions: 1 }

function named(
  name: string,
  image: string,
  {
    dependsOn,
    task = {},
    ...rest
  }: Partial<Omit<ServiceSpec, 'task'>> & { dependsOn?: string; task?: TaskChange } = {},
): ServiceSpec {
  return {
    name,
    mode: { type: 'replicated', replicas: 1 },
    ...rest,
    labels: dependsOn === undefined ? {} : { 'skep.depends-on': dependsOn },
    task: { container: { image }, networks: [], forceUpdate: 0, ...task },
  }
}

/** Returns "image state error" for each task that should be running. */
function lines(cluster: SmallCluster, id: ServiceId): readonly string[] {
  return cluster.view
    .tasksOfService(id)
    .filter(isWanted)
    .toSorted((a, b) => a.specVersion - b.specVersion)
    .map(({ spec, status }) =>
      `${spec.container.image} ${status.state} ${status.error ?? ''}`.trim(),
    )
}

/** Returns the time at which the first task of the service started running. */
function sinceMs(cluster: SmallCluster, id: ServiceId): number {
  const times = cluster.view.tasksOfService(id).map(({ status }) => status.runningSinceMs)
  return Math.min(...times.map((time) => time ?? Infinity))
}

t.test(
  'a service reports its dependency while waiting, and starts when the dependency is healthy',
  async (t) => {
    const cluster = open('n2')
    const web = create(cluster, named('web', 'good', { dependsOn: 'db:healthy' }))
    cluster.advance(1_000)
    t.same(lines(cluster, web), [
      'good ready waits for db to be healthy, but that service does not exist yet',
    ])
    const db = create(cluster, named('db', 'well:3000'))
    cluster.advance(2_000)
    t.same(lines(cluster, web), ['good ready waits for db to be healthy'])
    cluster.advance(3_000)
    t.same(lines(cluster, web), ['good running'])
    t.ok(sinceMs(cluster, web) > sinceMs(cluster, db))
  },
)

t.test(
  'a new version waits for the job of the same deployment while the old version keeps serving',
  async (t) => {
    for (const order of ['stop-first', 'start-first'] as const) {
      const cluster = open('n2')
      const rest = { dependsOn: 'migrate:completed', update: { parallelism: 1, order } } as const
      const migrate = create(cluster, named('migrate', 'done:500', { mode: once }))
      const web = create(cluster, named('web', 'good', rest))
      cluster.advance(20_000)
      t.same(lines(cluster, web), ['good running'], order)
      update(cluster, migrate, named('migrate', 'done:5000', { mode: once }))
      update(cluster, web, named('web', 'good:2', rest))
      cluster.advance(4_000)
      t.same(lines(cluster, web), ['good running', 'good:2 ready waits for migrate to complete'])
      cluster.advance(20_000)
      t.same(lines(cluster, web), ['good:2 running'])
      t.equal(service(cluster, web).updateStatus?.state, 'completed')
    }
  },
)

t.test(
  'a failed job pauses the update and is named, and a later success resumes the update',
  async (t) => {
    const cluster = open('n2')
    const task: TaskChange = { restart: { condition: 'none' } }
    const job = (image: string): ServiceSpec => named('migrate', image, { mode: once, task })
    const migrate = create(cluster, job('done:500'))
    const dependsOn = 'migrate:completed'
    const web = create(cluster, named('web', 'good', { dependsOn }))
    cluster.advance(20_000)
    update(cluster, migrate, job('crash:500'))
    update(cluster, web, named('web', 'good:2', { dependsOn }))
    cluster.advance(5_000)
    const why = 'waits for migrate to complete, which has stopped: task: non-zero exit (1)'
    t.match(service(cluster, web).updateStatus, {
      state: /^paused$/,
      message: `update paused because it ${why}`,
    })
    t.same(lines(cluster, web), ['good running', `good:2 ready ${why}`])
    cluster.kill('web.1', 137)
    cluster.advance(3_000)
    t.same(lines(cluster, web)[0], 'good running', 'the old version is restarted in the meantime')
    update(cluster, migrate, job('done:1000'))
    cluster.advance(20_000)
    t.same(lines(cluster, web), ['good:2 running'])
    t.equal(service(cluster, web).updateStatus?.state, 'completed')
  },
)

t.test('a job waits for the new version of a dependency that is updated with it', async (t) => {
  const cluster = open('n2')
  const job = (image: string): ServiceSpec =>
    named('migrate', image, { mode: once, dependsOn: 'db:healthy' })
  const db = create(cluster, named('db', 'well:1000'))
  const migrate = create(cluster, job('done:500'))
  cluster.advance(20_000)
  update(cluster, db, named('db', 'slow:3000'))
  update(cluster, migrate, job('done:1000'))
  cluster.advance(2_000)
  t.equal(lines(cluster, migrate).at(-1), 'done:1000 ready waits for db to be healthy')
  cluster.advance(20_000)
  t.equal(lines(cluster, migrate).at(-1), 'done:1000 complete')
  // A failed update of db does not block the job, because the old version of db is serving.
  update(cluster, db, named('db', 'broken'))
  update(cluster, migrate, job('done:500'))
  cluster.advance(20_000)
  t.equal(lines(cluster, migrate).at(-1), 'done:500 complete')
})

t.test('a node without a manager starts its own tasks in dependency order', async (t) => {
  const cluster = open('n2')
  const task: TaskChange = { placement: { constraints: ['node.hostname==n2'] } }
  const web = create(cluster, named('web', 'good', { dependsOn: 'db:healthy', task }))
  const db = create(cluster, named('db', 'well:5000', { task }))
  cluster.advance(60_000)
  cluster.cutPower()
  cluster.restart('n2', { isReboot: true })
  cluster.advance(8_000)
  const { containers } = cluster.worker('n2')
  const isUp = (id: ServiceId): boolean =>
    [...containers.values()].some(({ task, state }) => task.serviceId === id && state === 'running')
  t.same([isUp(db), isUp(web)], [true, false])
  // The managers believe that both tasks are running, but the node still completes the ordered
  // start.
  cluster.repair('n2')
  cluster.advance(1_000)
  t.same([isUp(db), isUp(web)], [true, false])
  cluster.advance(10_000)
  t.same([isUp(db), isUp(web)], [true, true])
  t.equal(cluster.worker('n2').startCount, 4, 'each task was restarted once')
  t.ok(running(cluster, web).length === 1 && running(cluster, db).length === 1)
})

t.test('after a power failure, all services start in dependency order', async (t) => {
  for (const first of ['n1', 'n2'] as const) {
    const cluster = open('n2')
    const on = (name: string): TaskChange => ({
      placement: { constraints: [`node.hostname==${name}`] },
    })
    const db = create(cluster, named('db', 'well:5000', { task: on('n2') }))
    const api = create(
      cluster,
      named('api', 'well:5000', { dependsOn: 'db:healthy', task: on('n1') }),
    )
    const web = create(cluster, named('web', 'good', { dependsOn: 'api:healthy', task: on('n2') }))
    cluster.advance(60_000)
    const before = cluster.nowMs
    cluster.cutPower()
    for (const name of first === 'n1' ? ['n1', 'n2'] : ['n2', 'n1']) {
      cluster.restart(name, { isReboot: true })
      cluster.repair(name)
      cluster.advance(2_000)
    }
    cluster.advance(30_000)
    const [dbMs = 0, apiMs = 0, webMs = 0] = [db, api, web].map((id) => {
      const [task] = running(cluster, id)
      return task?.status.runningSinceMs
    })
    t.ok(
      before < dbMs && dbMs < apiMs && apiMs < webMs,
      `${first} first: ${dbMs} ${apiMs} ${webMs}`,
    )
  }
})

/** Runs db on n2, and api and web on n3. Each service needs the previous one to be healthy. */
function openChain() {
  const cluster = open('n2', 'n3')
  const on = (name: string): TaskChange => ({
    placement: { constraints: [`node.hostname==${name}`] },
  })
  create(cluster, named('db', 'well:8000', { task: on('n2') }))
  create(cluster, named('api', 'good', { dependsOn: 'db:healthy', task: on('n3') }))
  create(cluster, named('web', 'good', { dependsOn: 'api:healthy', task: on('n3') }))
  cluster.advance(60_000)
  /** Advances the time, and returns the services that then have a running container on n3. */
  const dependentsAfter = (ms: number): readonly string[] => {
    cluster.advance(ms)
    const containers = [...cluster.worker('n3').containers.values()]
    return containers.flatMap(({ task, state }) => (state === 'running' ? task.serviceName : []))
  }
  const boot = (name: string, listMs = 0): void => {
    cluster.restart(name, { isReboot: true, listMs })
    cluster.repair(name)
  }
  return { cluster, dependentsAfter, boot }
}

t.test('a dependent waits for a node that connects before it has listed containers', async (t) => {
  const { cluster, dependentsAfter, boot } = openChain()
  cluster.cutPower()
  for (const name of ['n1', 'n3']) boot(name)
  t.same(dependentsAfter(10_000), [])
  boot('n2', 500)
  t.same(dependentsAfter(8_000), [])
  t.same(dependentsAfter(5_000).toSorted(), ['api', 'web'])
})

t.test('a dependent waits for a dependency that its node is restarting locally', async (t) => {
  const { cluster, dependentsAfter, boot } = openChain()
  cluster.cutPower()
  cluster.restart('n2', { isReboot: true })
  cluster.advance(7_000)
  cluster.repair('n2')
  for (const name of ['n1', 'n3']) boot(name)
  t.same(dependentsAfter(5_000), [])
  t.same(dependentsAfter(5_000).toSorted(), ['api', 'web'])
})

t.test('a node that boots first waits a minute for dependencies on other nodes', async (t) => {
  for (const isAlone of [false, true]) {
    const { cluster, dependentsAfter, boot } = openChain()
    cluster.cutPower()
    cluster.restart('n3', { isReboot: true })
    t.same(dependentsAfter(30_000), [])
    if (!isAlone) {
      for (const name of ['n1', 'n2']) boot(name)
      cluster.repair('n3')
    }
    t.same(dependentsAfter(isAlone ? 29_000 : 8_000), [])
    t.same(dependentsAfter(5_000).toSorted(), ['api', 'web'])
  }
})

t.test('a restarted agent confirms a running dependency as soon as it has seen it', async (t) => {
  const { cluster, dependentsAfter } = openChain()
  cluster.restart('n2', { isReboot: false, listMs: 10_000 })
  cluster.kill('api.1', 1)
  t.same(dependentsAfter(9_000), ['web'])
  t.same(dependentsAfter(2_000), ['web', 'api'])
})

t.test('a dependent starts in the end if the node never lists its containers', async (t) => {
  const { cluster, dependentsAfter } = openChain()
  cluster.restart('n2', { isReboot: false, listMs: 1e9 })
  cluster.kill('api.1', 1)
  t.same(dependentsAfter(62_000), ['web', 'api'])
})

t.test('a plain or optional dependency does not block a service permanently', async (t) => {
  const optional = 'db:healthy:optional'
  const rows = [
    {
      name: 'the dependency starts first',
      dependsOn: 'db',
      db: 'well:5000',
      fromMs: 300,
      toMs: 1_000,
    },
    {
      name: 'the wait is limited',
      dependsOn: 'db',
      db: 'slow:90000',
      fromMs: 59_000,
      toMs: 61_000,
    },
    {
      name: 'the dependency cannot start',
      dependsOn: 'db',
      db: 'broken',
      fromMs: 300,
      toMs: 20_000,
    },
    {
      name: 'the optional dependency becomes healthy',
      dependsOn: optional,
      db: 'well:5000',
      fromMs: 5_000,
      toMs: 6_000,
    },
    {
      name: 'the optional dependency fails',
      dependsOn: optional,
      db: 'sick',
      fromMs: 1_000,
      toMs: 20_000,
    },
    { name: 'the optional dependency does not exist', dependsOn: optional, fromMs: 0, toMs: 1_000 },
  ]
  for (const { name, dependsOn, db, fromMs, toMs } of rows) {
    const cluster = open('n2')
    const begunMs = cluster.nowMs
    if (db !== undefined) create(cluster, named('db', db))
    const web = create(cluster, named('web', 'good', { dependsOn }))
    cluster.advance(120_000)
    const tookMs = sinceMs(cluster, web) - begunMs
    t.ok(fromMs <= tookMs && tookMs <= toMs, `${name}: after ${tookMs} ms`)
  }
})

t.test('a waiting service names the dependency that is failing or has no replicas', async (t) => {
  const none: ServiceMode = { type: 'replicated', replicas: 0 }
  const rows = [
    { given: named('db', 'sick'), why: /^waits for db to be healthy, which keeps failing: task: / },
    {
      given: named('db', 'good', { mode: none }),
      why: /^waits for db to be healthy, which has 0 replicas$/,
    },
  ]
  for (const { given, why } of rows) {
    const cluster = open('n2')
    const db = create(cluster, given)
    const web = create(cluster, named('web', 'good', { dependsOn: 'db:healthy' }))
    cluster.advance(60_000)
    const { state, message = '' } = service(cluster, web).updateStatus ?? {}
    t.equal(state, 'paused', 'the update is paused so that clients stop waiting')
    t.match(message.replace('update paused because it ', ''), why)
    t.match(lines(cluster, web)[0]?.replace('good ready ', ''), why)
    update(cluster, db, named('db', 'good'))
    cluster.advance(60_000)
    t.same(lines(cluster, web), ['good running'])
    t.equal(service(cluster, web).updateStatus, undefined)
  }
})

t.test(
  'a scheduled job satisfies a dependency only after it has run with its current spec',
  async (t) => {
    const cluster = open('n2')
    const spec = named('import', 'done:500', { mode: once })
    const hourly = { ...spec, labels: { 'skep.schedule': '0 * * * *' } }
    const job = create(cluster, hourly)
    const why = (time: string): readonly string[] => [
      `good ready waits for import to complete, which runs at 1970-01-01T${time}:00Z`,
    ]
    const web = create(cluster, named('web', 'good', { dependsOn: 'import:completed' }))
    cluster.advance(5_000)
    t.same(lines(cluster, web), why('01:00'))
    cluster.advance(3_600_000)
    t.same(lines(cluster, web), ['good running'])
    update(cluster, job, { ...hourly, task: { ...spec.task, container: { image: 'done:600' } } })
    const next = create(cluster, named('next', 'good', { dependsOn: 'import:completed' }))
    cluster.advance(5_000)
    t.same(lines(cluster, next), why('02:00'))
  },
)

t.test(
  'a running service stays up and is restarted while its dependency is down for a long time',
  async (t) => {
    const cluster = open('n2')
    const db = create(cluster, named('db', 'good'))
    const web = create(cluster, named('web', 'good', { dependsOn: 'db:healthy' }))
    cluster.advance(60_000)
    update(cluster, db, named('db', 'good', { mode: { type: 'replicated', replicas: 0 } }))
    cluster.advance(60_000)
    t.same(lines(cluster, web), ['good running'])
    cluster.kill('web.1', 137)
    cluster.advance(1_000)
    t.same(lines(cluster, web), ['good running'])
    t.equal(cluster.view.tasksOfService(web).length, 2)
  },
)

t.test('a dependency cycle is rejected with the names of its services', async (t) => {
  const cluster = open()
  create(cluster, named('web', 'good', { dependsOn: 'api' }))
  create(cluster, named('api', 'good', { dependsOn: 'db:healthy' }))
  t.throws(() => create(cluster, named('db', 'good', { dependsOn: 'web' })), {
    message:
      'label skep.depends-on: these services would wait for each other, and none would start: db -> web -> api -> db',
  })
})

t.test('a version that an older leader allowed to start counts as serving', async (t) => {
  const cluster = open('n2')
  const web = create(cluster, named('web', 'good', { dependsOn: 'db:healthy:optional' }))
  cluster.advance(10_000)
  const objects = objectKinds.flatMap((kind): readonly ClusterObject[] => cluster.view.all(kind))
  const store = new Store()
  // An older leader does not know the `hold` field and leaves it on the task.
  const hold = { next: 'running', isAgain: false } as const
  store.restore(
    1_000,
    objects.map((object) => (object.kind === 'task' ? { ...object, hold } : object)),
  )
  const draft = store.draft({ index: store.appliedIndex + 1, nowMs: cluster.nowMs })
  const { spec } = service(cluster, web)
  const task = { ...spec.task, container: { image: 'good:2' } }
  putSpec(draft, { service: service(cluster, web), spec: { ...spec, task }, previousSpec: spec })
  for (let pass = 0; pass < 3; pass++) {
    runControllers(draft, { services: [web], random: numberedRandom(1), wake: () => undefined })
  }
  const states = draft
    .tasksOfService(web)
    .map(({ spec, desiredState }) => `${spec.container.image} ${desiredState}`)
  t.same(states.sort(), ['good running', 'good:2 ready'])
})

t.test('cycle detection handles a chain of 20,000 services', async (t) => {
  const labels = (at: number): Labels => ({ [dependsOnLabel]: `s${at + 1}` })
  const named = (_: 'service', name: string): unknown => ({
    spec: { labels: labels(Number(name.slice(1)) % 20_000) },
  })
  const view = { named } as Pick<View, 'named'>
  t.equal(findCycle(view, 'web', dependenciesOf(labels(0))), undefined)
  t.equal(findCycle(view, 's1', dependenciesOf(labels(1)))?.length, 20_001)
})

t.test('a job does not count as failed between two of its tasks', async (t) => {
  const cluster = open('n2')
  const mode = { ...once, totalCompletions: 3 }
  const rest = {
    dependsOn: 'migrate:completed',
    update: { parallelism: 1, failureAction: 'rollback' },
  } as const
  const migrate = create(cluster, named('migrate', 'done:500', { mode }))
  const web = create(cluster, named('web', 'good', rest))
  cluster.advance(20_000)
  update(cluster, migrate, named('migrate', 'done:1000', { mode }))
  update(cluster, web, named('web', 'good:2', rest))
  cluster.advance(20_000)
  t.same(lines(cluster, web), ['good:2 running'])
})

t.test('a job that requires zero completions counts as completed', async (t) => {
  const cluster = open()
  create(cluster, named('migrate', 'done:500', { mode: { ...once, totalCompletions: 0 } }))
  const web = create(cluster, named('web', 'good', { dependsOn: 'migrate:completed' }))
  cluster.advance(5_000)
  t.same(lines(cluster, web), ['good running'])
})

t.test('a global job completes even if a node is drained during the run', async (t) => {
  const cluster = open('n2')
  create(cluster, named('prepare', 'done:5000', { mode: { type: 'global-job' } }))
  const web = create(cluster, named('web', 'good', { dependsOn: 'prepare:completed' }))
  cluster.advance(2_000)
  setNode(cluster, 'n2', 'drain')
  cluster.advance(20_000)
  t.same(lines(cluster, web), ['good running'])
})

t.test('a service that is scaled up before its dependency is not rolled back', async (t) => {
  const cluster = open()
  const none = { mode: { type: 'replicated', replicas: 0 } } as const
  const rest = {
    dependsOn: 'db:healthy',
    update: { parallelism: 1, failureAction: 'rollback' },
  } as const
  const db = create(cluster, named('db', 'good'))
  const web = create(cluster, named('web', 'good', rest))
  cluster.advance(20_000)
  update(cluster, web, named('web', 'good:2', rest))
  cluster.advance(60_000)
  update(cluster, db, named('db', 'good', none))
  cluster.kill('web.1', 1)
  update(cluster, web, named('web', 'good:2', { ...rest, ...none }))
  cluster.advance(20_000)
  update(cluster, web, named('web', 'good:2', rest))
  cluster.advance(1_000)
  update(cluster, db, named('db', 'good'))
  cluster.advance(20_000)
  t.same(lines(cluster, web), ['good:2 running'])
})

t.test('old failures do not mark a dependency as failing when it loses its node', async (t) => {
  const cluster = open('n2', 'n3')
  const task = { placement: { constraints: ['node.hostname!=n1'] } }
  const db = create(cluster, named('db', 'well:10000', { task }))
  for (const ms of [2_000, 2_000, 8_000]) {
    cluster.advance(ms)
    cluster.kill('db.1', 1)
  }
  cluster.advance(120_000)
  cluster.cut(running(cluster, db)[0]?.nodeId ?? '')
  cluster.advance(6_000)
  const web = create(cluster, named('web', 'good', { dependsOn: 'db:healthy' }))
  cluster.advance(1_000)
  t.same(lines(cluster, web), ['good ready waits for db to be healthy'])
})

t.test('a version that is deployed again after another one waits for its job again', async (t) => {
  const cluster = open('n2')
  const migration = (image: string) => named('migrate', image, { mode: once })
  const version = (image: string) => named('web', image, { dependsOn: 'migrate:completed' })
  const job = create(cluster, migration('done:100'))
  const web = create(cluster, version('good:2'))
  cluster.advance(10_000)
  update(cluster, web, version('good:1'))
  cluster.advance(20_000)
  update(cluster, job, migration('done:30000'))
  update(cluster, web, version('good:2'))
  cluster.advance(20_000)
  t.same(lines(cluster, web), ['good:1 running', 'good:2 ready waits for migrate to complete'])
  cluster.advance(20_000)
  t.same(lines(cluster, web), ['good:2 running'])
})
