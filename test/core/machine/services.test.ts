// Tests the life cycle of services in virtual time, from creation to the removal of the last
// container.

import t from 'tap'
import { asId, type ServiceId } from '../../../core/base/id.ts'
import type { Service, ServiceSpec } from '../../../core/object/service.ts'
import { slotName } from '../../../core/object/task.ts'
import { SmallCluster } from './support/small-cluster.ts'

type SpecChange = Partial<Omit<ServiceSpec, 'task'>> & { task?: Partial<ServiceSpec['task']> }

function spec(name: string, image: string, replicas: number, more: SpecChange = {}): ServiceSpec {
  return {
    name,
    labels: {},
    mode: { type: 'replicated', replicas },
    ...more,
    task: { container: { image }, networks: [], forceUpdate: 0, ...more.task },
  }
}

function create(cluster: SmallCluster, wanted: ServiceSpec): ServiceId {
  return asId<ServiceId>(cluster.submit({ type: 'service.create', spec: wanted }).id)
}

function service(cluster: SmallCluster, id: ServiceId): Service {
  const found = cluster.view.get('service', id)
  if (found === undefined) throw new Error('no service')
  return found
}

function update(cluster: SmallCluster, id: ServiceId, wanted: ServiceSpec): void {
  const { version } = service(cluster, id)
  cluster.submit({ type: 'service.update', id, version, spec: wanted, rollback: false })
}

/**
 * Returns a line such as "web.1 good running/running" for each task, sorted by slot and then newest
 * first.
 */
function lines(cluster: SmallCluster, id: ServiceId): string[] {
  return [...cluster.view.tasksOfService(id)]
    .sort((a, b) => a.slot - b.slot || b.createdAtMs - a.createdAtMs)
    .map((task) => {
      const error = task.status.error === undefined ? '' : ` ${task.status.error}`
      return `${slotName(task)} ${task.spec.container.image} ${task.desiredState}/${task.status.state}${error}`
    })
}

t.test(
  'a service with three replicas starts with one log entry for the command and one for the tasks',
  async (t) => {
    const cluster = new SmallCluster()
    cluster.advance(1_000)
    const before = cluster.entryCount
    const id = create(cluster, spec('web', 'good', 3))
    t.equal(cluster.entryCount - before, 2)
    cluster.advance(1_000)
    t.same(lines(cluster, id), [
      'web.1 good running/running',
      'web.2 good running/running',
      'web.3 good running/running',
    ])
  },
)

t.test("a duplicate name is rejected with Swarm's message", async (t) => {
  const cluster = new SmallCluster()
  create(cluster, spec('web', 'good', 1))
  t.throws(() => create(cluster, spec('web', 'good', 1)), {
    message: 'name conflicts with an existing object: service web already exists',
  })
})

t.test(
  'scaling up keeps the running tasks, and scaling down removes the highest slots',
  async (t) => {
    const cluster = new SmallCluster()
    const id = create(cluster, spec('web', 'good', 2))
    cluster.advance(1_000)
    update(cluster, id, spec('web', 'good', 4))
    cluster.advance(1_000)
    t.equal(cluster.worker('n1').startCount, 4)
    update(cluster, id, spec('web', 'good', 1))
    cluster.advance(2_000)
    t.same(lines(cluster, id), ['web.1 good running/running'])
    t.equal(cluster.worker('n1').startCount, 4)
    t.equal(cluster.worker('n1').containers.size, 1)
    t.equal(service(cluster, id).updateStatus, undefined)
  },
)

t.test('a task is restarted immediately after its first crash', async (t) => {
  const cluster = new SmallCluster()
  const id = create(cluster, spec('web', 'good', 1))
  cluster.advance(60_000)
  cluster.kill('web.1', 137)
  cluster.advance(500)
  t.same(lines(cluster, id), [
    'web.1 good running/running',
    'web.1 good shutdown/failed task: non-zero exit (137)',
  ])
})

t.test('a crash loop is restarted with increasing delays, which the task reports', async (t) => {
  const cluster = new SmallCluster()
  const id = create(cluster, spec('web', 'crash:100', 1))
  cluster.advance(3_000)
  t.equal(cluster.worker('n1').startCount, 2, 'the first restart is immediate')
  t.match(
    lines(cluster, id)[0],
    /^web.1 crash:100 ready\/ready task: non-zero exit \(1\); failed 2 times in a row; restarting after 5s/,
  )
  cluster.advance(4_000)
  t.equal(cluster.worker('n1').startCount, 3, 'the second restart waits for the delay')
  cluster.advance(8_000)
  t.equal(cluster.worker('n1').startCount, 3)
  cluster.advance(4_000)
  t.equal(cluster.worker('n1').startCount, 4, 'the third restart waits twice as long')
  cluster.advance(600_000)
  t.ok(cluster.worker('n1').startCount < 20)
  t.equal(lines(cluster, id).length, 5, 'the task history is limited')
})

t.test('a task that cannot be prepared is retried with increasing delays', async (t) => {
  const cluster = new SmallCluster()
  const id = create(cluster, spec('web', 'broken', 1))
  cluster.advance(60_000)
  const tries = [...cluster.view.tasksOfService(id)].map(({ restarts }) => restarts?.count ?? 0)
  t.ok(Math.max(...tries) < 8, `${Math.max(...tries)} tries in a minute`)
  t.match(
    lines(cluster, id)[0],
    /pending No such image: broken; failed \d times in a row; restarting after/,
  )
})

t.test('restarts follow the restart policy', async (t) => {
  const rows = [
    { restart: { condition: 'none' }, image: 'crash:100', starts: 1 },
    { restart: { condition: 'on-failure' }, image: 'done:100', starts: 1 },
    {
      restart: { condition: 'on-failure', maxAttempts: 2, delayNs: 0 },
      image: 'crash:100',
      starts: 3,
    },
    { restart: { condition: 'any', maxAttempts: 1 }, image: 'done:100', starts: 2 },
  ] as const
  for (const { restart, image, starts } of rows) {
    const cluster = new SmallCluster()
    const id = create(cluster, spec('web', image, 1, { task: { restart } }))
    cluster.advance(100_000)
    t.equal(cluster.worker('n1').startCount, starts, JSON.stringify(restart))
    t.equal(lines(cluster, id).length, starts)
  }
})

t.test('an update respects its parallelism and delay', async (t) => {
  const cluster = new SmallCluster()
  const config = { parallelism: 2, delayNs: 20e9 }
  const id = create(cluster, spec('web', 'good', 5))
  cluster.advance(10_000)
  update(cluster, id, spec('web', 'good:2', 5, { update: config }))
  cluster.advance(2_000)
  const running = (image: string): number =>
    lines(cluster, id).filter((line) => line.includes(` ${image} running/running`)).length
  t.same([running('good'), running('good:2')], [3, 2])
  t.match(service(cluster, id).updateStatus, { state: /^updating$/, message: 'update in progress' })
  cluster.advance(20_000)
  t.same([running('good'), running('good:2')], [1, 4])
  cluster.advance(21_000)
  t.same([running('good'), running('good:2')], [0, 5])
  t.equal(service(cluster, id).updateStatus?.state, 'updating')
  cluster.advance(25_000)
  t.match(service(cluster, id).updateStatus, { state: /^completed$/, message: 'update completed' })
})

t.test('a broken image pauses the update before any working task is stopped', async (t) => {
  const cluster = new SmallCluster()
  const id = create(cluster, spec('web', 'good', 4))
  cluster.advance(10_000)
  update(cluster, id, spec('web', 'broken', 4, { update: { parallelism: 2 } }))
  cluster.advance(60_000)
  const running = lines(cluster, id).filter((line) => line.includes(' good running/running'))
  t.equal(running.length, 4)
  t.equal(cluster.worker('n1').startCount, 4)
  t.match(service(cluster, id).updateStatus, {
    state: /^paused$/,
    message:
      /^update paused due to failure or early termination of task \w{25}: No such image: broken$/,
  })
  t.ok(lines(cluster, id).some((line) => line.endsWith('shutdown/rejected No such image: broken')))
})

t.test('a failed update automatically rolls back to the last healthy spec', async (t) => {
  const cluster = new SmallCluster()
  const id = create(cluster, spec('web', 'good', 3))
  cluster.advance(10_000)
  update(cluster, id, spec('web', 'broken', 3))
  cluster.advance(10_000)
  const rollBack = { parallelism: 1, failureAction: 'rollback' } as const
  update(cluster, id, spec('web', 'crash:100', 3, { update: rollBack }))
  cluster.advance(60_000)
  t.equal(
    service(cluster, id).spec.task.container.image,
    'good',
    'the earlier broken spec is skipped',
  )
  t.has(service(cluster, id).updateStatus, { state: 'rollback_completed' })
  const running = lines(cluster, id).filter((line) => line.includes(' good running/running'))
  t.equal(running.length, 3)
})

t.test('start-first starts the new task before it stops the old one', async (t) => {
  const cluster = new SmallCluster()
  const id = create(cluster, spec('web', 'good', 1))
  cluster.advance(10_000)
  update(
    cluster,
    id,
    spec('web', 'slow:3000', 1, { update: { parallelism: 1, order: 'start-first' } }),
  )
  cluster.advance(2_500)
  t.same(lines(cluster, id), ['web.1 slow:3000 running/preparing', 'web.1 good running/running'])
  cluster.advance(1_500)
  t.same(lines(cluster, id), ['web.1 slow:3000 running/running', 'web.1 good running/running'])
  cluster.advance(5_000)
  t.same(lines(cluster, id), ['web.1 slow:3000 running/running', 'web.1 good shutdown/shutdown'])
})

t.test(
  'with start-first, the old task runs until the new task has been healthy for a while',
  async (t) => {
    const cluster = new SmallCluster()
    const id = create(cluster, spec('web', 'good', 1))
    cluster.advance(10_000)
    const order = { parallelism: 1, order: 'start-first' } as const
    update(cluster, id, spec('web', 'well:8000', 1, { update: order }))
    cluster.advance(7_000)
    t.same(lines(cluster, id), ['web.1 well:8000 running/starting', 'web.1 good running/running'])
    cluster.advance(6_000)
    t.same(lines(cluster, id), ['web.1 well:8000 running/running', 'web.1 good running/running'])
    cluster.advance(1_000)
    t.same(lines(cluster, id), ['web.1 well:8000 running/running', 'web.1 good shutdown/shutdown'])
  },
)

t.test('a new leader continues an update without repeating any step', async (t) => {
  const cluster = new SmallCluster()
  const id = create(cluster, spec('web', 'good', 5))
  cluster.advance(10_000)
  const slowly = { parallelism: 1, delayNs: 5e9 }
  update(cluster, id, spec('web', 'good:2', 5, { update: slowly }))
  cluster.advance(8_000)
  const began = service(cluster, id).updateStatus?.startedAtMs
  for (let times = 0; times < 3; times++) {
    cluster.changeLeader()
    cluster.advance(4_000)
  }
  cluster.advance(40_000)
  t.match(service(cluster, id).updateStatus, { state: /^completed$/, startedAtMs: began })
  t.equal(lines(cluster, id).filter((line) => line.includes('good:2 running/running')).length, 5)
  t.equal(cluster.worker('n1').startCount, 10, 'each task was replaced once')
})

t.test(
  'an update counts failures within the monitoring period and tolerates them up to the ratio',
  async (t) => {
    const rows = [
      { image: 'crash:2000', update: { monitorNs: 1e9 }, state: 'completed' },
      { image: 'crash:2000', update: { monitorNs: 4e9 }, state: 'paused' },
      { image: 'broken', update: { maxFailureRatio: 0.25 }, state: 'paused', updated: 2 },
      { image: 'broken', update: { maxFailureRatio: 1 }, state: 'completed' },
    ] as const
    for (const { image, update: config, state, ...row } of rows) {
      const cluster = new SmallCluster()
      const id = create(cluster, spec('web', 'good', 4))
      cluster.advance(10_000)
      const restart = { condition: 'none' } as const
      const change = { update: { parallelism: 1, ...config }, task: { restart } }
      update(cluster, id, spec('web', image, 4, change))
      cluster.advance(15_000)
      const name = `${image} ${JSON.stringify(config)}`
      t.equal(service(cluster, id).updateStatus?.state, state, name)
      if (!('updated' in row)) continue
      const slots = new Set(
        cluster.view
          .tasksOfService(id)
          .filter((task) => task.spec.container.image === image)
          .map(({ slot }) => slot),
      )
      t.equal(slots.size, row.updated, name)
    }
  },
)

t.test('the size of /dev/shm survives updates by clients that do not know the field', async (t) => {
  const cluster = new SmallCluster()
  const sized = (shmBytes?: number): ServiceSpec => {
    const container = { image: 'good', ...(shmBytes === undefined ? {} : { shmBytes }) }
    return spec('web', 'good', 1, { task: { container } })
  }
  const sizeOf = (id: ServiceId): unknown => service(cluster, id).spec.task.container.shmBytes
  const id = create(cluster, sized(1_000))
  cluster.advance(1_000)
  const [task] = cluster.view.tasksOfService(id)
  t.equal(task?.spec.container.shmBytes, 1_000)
  update(cluster, id, sized())
  t.equal(sizeOf(id), 1_000)
  update(cluster, id, sized(2_000))
  t.equal(sizeOf(id), 2_000)
  update(cluster, id, sized(0))
  t.notOk('shmBytes' in service(cluster, id).spec.task.container)
})

t.test(
  'a manual rollback restores the previous spec, and a second rollback undoes the first',
  async (t) => {
    const cluster = new SmallCluster()
    const id = create(cluster, spec('web', 'good', 2))
    cluster.advance(10_000)
    const roll = (): void => {
      const { version } = service(cluster, id)
      cluster.submit({
        type: 'service.update',
        id,
        version,
        spec: spec('web', 'good', 2),
        rollback: true,
      })
    }
    t.throws(roll, { message: /does not have a previous spec/ })
    update(cluster, id, spec('web', 'good:2', 2))
    cluster.advance(30_000)
    roll()
    t.match(service(cluster, id).updateStatus, {
      state: /^rollback_started$/,
      message: 'manually requested rollback',
    })
    cluster.advance(30_000)
    t.equal(service(cluster, id).updateStatus?.state, 'rollback_completed')
    t.ok(lines(cluster, id).some((line) => line === 'web.2 good running/running'))
    roll()
    cluster.advance(30_000)
    t.ok(lines(cluster, id).some((line) => line === 'web.2 good:2 running/running'))
  },
)

t.test(
  'scaling keeps the status of a running update and clears the status of a finished update',
  async (t) => {
    const cluster = new SmallCluster()
    const id = create(cluster, spec('web', 'good', 2))
    cluster.advance(10_000)
    update(cluster, id, spec('web', 'good:2', 2))
    cluster.advance(100)
    update(cluster, id, spec('web', 'good:2', 3))
    t.has(service(cluster, id).updateStatus, { state: 'updating' })
    cluster.advance(30_000)
    t.has(service(cluster, id).updateStatus, { state: 'completed' })
    update(cluster, id, spec('web', 'good:2', 4))
    t.equal(service(cluster, id).updateStatus, undefined)
  },
)

t.test('a task that cannot be scheduled reports the reason', async (t) => {
  const cluster = new SmallCluster()
  const reservations = { memoryBytes: 900 * 2 ** 30 }
  const id = create(cluster, spec('big', 'good', 1, { task: { resources: { reservations } } }))
  t.same(lines(cluster, id), [
    'big.1 good running/pending no suitable node (insufficient resources on 1 node): it reserves 900 GiB of memory, but n1 has only 8 GiB available. Reduce --reserve-memory or add a node',
  ])
  const other = create(
    cluster,
    spec('east', 'good', 1, { task: { placement: { constraints: ['node.labels.zone==east'] } } }),
  )
  t.match(
    lines(cluster, other)[0],
    /no suitable node \(scheduling constraints not satisfied on 1 node\)/,
  )
})

const hostPort = {
  protocol: 'tcp',
  targetPort: 8080,
  publishedPort: 9500,
  publishMode: 'host',
} as const

const oneForEachNode: readonly (readonly [string, SpecChange])[] = [
  ['host-mode port already in use on 1 node', { endpoint: { mode: 'vip', ports: [hostPort] } }],
  ['max replicas per node limit exceed', { task: { placement: { maxReplicas: 1 } } }],
]
for (const [reason, more] of oneForEachNode) {
  t.test(`a second replica stays pending with the reason "${reason}"`, async (t) => {
    const cluster = new SmallCluster()
    const id = create(cluster, spec('web', 'good', 2, more))
    cluster.advance(10_000)
    const states = lines(cluster, id).map((line) => line.replace(/^web\.\d good |: .*/g, ''))
    t.strictSame(states.toSorted(), [
      `running/pending no suitable node (${reason})`,
      'running/running',
    ])
  })
}

t.test('a service that is removed leaves no task and no container', async (t) => {
  const cluster = new SmallCluster()
  const id = create(cluster, spec('web', 'good', 3))
  cluster.advance(2_000)
  cluster.submit({ type: 'service.remove', id })
  t.equal(cluster.view.get('service', id), undefined)
  const again = create(cluster, spec('web', 'good', 1))
  cluster.advance(2_000)
  t.same(lines(cluster, id), [])
  t.same(lines(cluster, again), ['web.1 good running/running'])
  t.equal(cluster.worker('n1').containers.size, 1)
})

t.test('a drained node loses its tasks and gets them back', async (t) => {
  const cluster = new SmallCluster()
  const id = create(cluster, spec('web', 'good', 2))
  cluster.advance(2_000)
  const set = (availability: 'active' | 'drain'): void => {
    const node = cluster.view.all('node')[0]
    if (node === undefined) throw new Error('no node')
    const { version } = node
    cluster.submit({
      type: 'node.update',
      id: node.id,
      version,
      spec: { ...node.spec, availability },
    })
    cluster.advance(3_000)
  }
  set('drain')
  t.ok(lines(cluster, id).every((line) => !line.includes('running/running')))
  t.ok(
    lines(cluster, id).some((line) =>
      line.includes('no suitable node (1 node not available for new tasks)'),
    ),
  )
  set('active')
  t.equal(lines(cluster, id).filter((line) => line.includes('running/running')).length, 2)
})

t.test(
  'published ports are checked for conflicts, allocated if unspecified, and routed to the tasks',
  async (t) => {
    const cluster = new SmallCluster()
    const port = { protocol: 'tcp', targetPort: 80, publishMode: 'ingress' } as const
    const first = create(
      cluster,
      spec('a', 'good', 2, { endpoint: { ports: [{ ...port, publishedPort: 8080 }] } }),
    )
    cluster.advance(2_000)
    t.match(cluster.worker('n1').rows, [{ port: 8080, backends: [{ port: 80 }, { port: 80 }] }])
    t.throws(
      () =>
        create(
          cluster,
          spec('b', 'good', 1, { endpoint: { ports: [{ ...port, publishedPort: 8080 }] } }),
        ),
      { message: `port '8080' is already in use by service 'a' (${first}) as an ingress port` },
    )
    const open = create(cluster, spec('c', 'good', 1, { endpoint: { ports: [port] } }))
    t.equal(service(cluster, open).endpoint.ports[0]?.publishedPort, 30_000)
    cluster.advance(2_000)
    update(
      cluster,
      first,
      spec('a', 'good', 2, { endpoint: { ports: [{ ...port, publishedPort: 8081 }] } }),
    )
    cluster.advance(100)
    t.same(
      cluster.worker('n1').rows.map((row) => row.port),
      [8081, 30_000],
    )
    t.equal(cluster.worker('n1').startCount, 3, 'no task was restarted for an ingress port')
  },
)

t.test('a restarted worker adopts its containers and starts none of them twice', async (t) => {
  const cluster = new SmallCluster()
  const id = create(cluster, spec('web', 'good', 3))
  cluster.advance(250)
  cluster.startWorker('n1')
  cluster.advance(3_000)
  t.equal(lines(cluster, id).filter((line) => line.includes('running/running')).length, 3)
  t.equal(cluster.worker('n1').startCount, 3)
})

t.test('an unhealthy task is stopped and replaced', async (t) => {
  const cluster = new SmallCluster()
  const id = create(cluster, spec('web', 'sick', 1))
  cluster.advance(2_000)
  t.ok(lines(cluster, id).some((line) => line.includes('unhealthy container')))
})

t.test('tasks that do not fit in one log entry are created in several entries', async (t) => {
  const cluster = new SmallCluster()
  const container = { image: 'good', env: [`TEXT=${'x'.repeat(30_000)}`] }
  const id = create(cluster, spec('large', 'good', 200, { task: { container } }))
  cluster.advance(100)
  t.ok(cluster.view.tasksOfService(id).length < 200, 'the leader pauses between the entries')
  cluster.advance(1_000)
  t.equal(cluster.view.tasksOfService(id).length, 200)
})

t.test('a task keeps its own image ID after its service is updated', async (t) => {
  const cluster = new SmallCluster()
  const [first, second] = ['1', '2'].map((digit) => `sha256:${digit.repeat(64)}`) as [
    string,
    string,
  ]
  const wanted = spec('web', 'good', 1)
  const { id } = cluster.submit({ type: 'service.create', spec: wanted, imageId: first })
  const serviceId = asId<ServiceId>(id)
  cluster.advance(1_000)
  const next = spec('web', 'good:2', 1)
  const { version } = service(cluster, serviceId)
  const change = { id: serviceId, version, spec: next, rollback: false, imageId: second }
  cluster.submit({ type: 'service.update', ...change })
  cluster.advance(60_000)
  const ids = cluster.view
    .tasksOfService(serviceId)
    .map((task) => [task.spec.container.image, task.imageId])
    .sort()
  t.same(ids, [
    ['good', first],
    ['good:2', second],
  ])
  t.same(service(cluster, serviceId).imageIds, { good: first, 'good:2': second })
})

t.test(
  "an update's status changes do not conflict with a client that read the service earlier",
  async (t) => {
    const cluster = new SmallCluster()
    const id = create(cluster, spec('web', 'good:1', 1))
    cluster.advance(20_000)
    update(cluster, id, spec('web', 'good:2', 1))
    const { version } = service(cluster, id)
    cluster.advance(20_000)
    t.ok(service(cluster, id).version > version, 'the completion of the update was stored')
    const next = { type: 'service.update', id, version, rollback: false } as const
    cluster.submit({ ...next, spec: spec('web', 'good:3', 1) })
    t.equal(service(cluster, id).spec.task.container.image, 'good:3')
    t.throws(
      () => cluster.submit({ ...next, spec: spec('web', 'good:4', 1) }),
      /update out of sequence/,
    )
  },
)

t.test('a template that formats an invalid code point does not crash the leader', async (t) => {
  const cluster = new SmallCluster()
  const container = { image: 'good', env: ['A={{printf "%c %q" -1 1114112}}'] }
  const task = { container, networks: [], forceUpdate: 0 }
  const mode = { type: 'replicated', replicas: 1 } as const
  cluster.submit({ type: 'service.create', spec: { name: 'web', labels: {}, mode, task } })
  t.equal(cluster.view.count('service'), 1)
})

t.test('an image named "constructor" gets no image ID from the prototype of objects', async (t) => {
  const cluster = new SmallCluster()
  const imageId = `sha256:${'1'.repeat(64)}`
  const created = cluster.submit({ type: 'service.create', spec: spec('web', 'good', 1), imageId })
  const id = asId<ServiceId>(created.id)
  cluster.advance(20_000)
  update(cluster, id, spec('web', 'constructor', 1))
  cluster.advance(20_000)
  const tasks = cluster.view.tasksOfService(id)
  t.strictSame(new Set(tasks.map((task) => task.imageId)), new Set([imageId, undefined]))
  update(cluster, id, spec('web', 'good:2', 1))
  t.notOk(Object.hasOwn(service(cluster, id).imageIds ?? {}, 'constructor'))
})
