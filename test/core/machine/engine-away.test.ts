// Tests in virtual time which tasks keep their traffic while only the engine of their node is away.

import t from 'tap'
import { present } from '../../../core/base/assert.ts'
import { asId, type NetworkId, type ServiceId, type TaskId } from '../../../core/base/id.ts'
import type { ServiceSpec, TaskSpec } from '../../../core/object/service.ts'
import { isUp } from '../../../core/object/task.ts'
import { conditionsOf } from '../../../core/status/conditions.ts'
import { countTasks } from '../../../core/status/task-counts.ts'
import { drainWarnings } from '../../../core/status/volume/drain-notices.ts'
import {
  create,
  open as openWorkers,
  places,
  running,
  spec,
  update,
} from './support/one-service.ts'
import { SmallCluster } from './support/small-cluster.ts'

const data = {
  image: 'good',
  mounts: [{ type: 'volume', source: 'data', target: '/data' }],
} as const
const one = { type: 'replicated', replicas: 1 } as const

/** Runs `db` on a worker, and a client of its network on n1. */
function open(task: Partial<TaskSpec>, mode: ServiceSpec['mode'] = one) {
  const cluster = new SmallCluster()
  cluster.startWorker('n2')
  cluster.advance(2_000)
  const network = {
    name: 'back',
    labels: {},
    driver: { name: 'overlay', options: {} },
    ipam: { driver: { name: 'default', options: {} }, configs: [] },
  }
  const target = asId<NetworkId>(cluster.submit({ type: 'network.create', spec: network }).id)
  const add = (name: string, role: string, fields = {}, more = {}): ServiceId => {
    const placement = { constraints: [`node.role==${role}`] }
    const common = {
      container: { image: 'good' },
      networks: [{ target }],
      forceUpdate: 0,
      placement,
    }
    const wanted = { name, labels: {}, mode: one, task: { ...common, ...more }, ...fields }
    return asId<ServiceId>(cluster.submit({ type: 'service.create', spec: wanted }).id)
  }
  add('client', 'manager')
  const port = { protocol: 'tcp', targetPort: 80, publishedPort: 8080, publishMode: 'ingress' }
  const id = add('db', 'worker', { mode, endpoint: { mode: 'vip', ports: [port] } }, task)
  cluster.advance(5_000)
  const taskId = present(cluster.view.tasksOfService(id).find(isUp), 'a task').id
  cluster.startWorker('n3')
  cluster.advance(5_000)
  /** Reports whether n1 sends the task the clients of the overlay and of the published port. */
  const traffic = (of: TaskId = taskId): readonly boolean[] => {
    const { overlay, rows } = cluster.worker('n1')
    const endpoint = overlay.networks.get(target)?.endpoints.get(of)
    return [endpoint?.isServing === true, JSON.stringify(rows).includes('"n2"')]
  }
  const state = (): string | undefined => cluster.view.get('task', taskId)?.status.state
  const status = (): string => JSON.stringify(conditionsOf(cluster.view, { nowMs: cluster.nowMs }))
  return { cluster, id, taskId, traffic, state, status }
}

for (const [what, task, mode] of [
  ['a task with a volume', { container: data }, one],
  ['a task that is constrained to its node', { placement: { constraints: ['node.id==n2'] } }, one],
  ['a task that may start only once', { restart: { condition: 'none' } }, one],
  ['a global task', {}, { type: 'global' }],
] as const) {
  t.test(`${what} keeps its traffic, also under a new leader`, async (t) => {
    const { cluster, id, taskId, traffic, state, status } = open(task, mode)
    const service = present(cluster.view.get('service', id), 'the service')
    const counts = countTasks(cluster.view, service)
    cluster.reportEngine('n2', [taskId])
    t.strictSame(traffic(), [true, true])
    cluster.advance(120_000)
    cluster.changeLeader()
    cluster.advance(120_000)
    t.strictSame([state(), ...traffic()], ['running', true, true])
    t.strictSame(countTasks(cluster.view, service), counts)
    t.match(status(), /n2 has been down since .*: the container engine is not responding/)
    t.notMatch(status(), /db/)
    cluster.reportEngine('n2')
    cluster.advance(10_000)
    t.strictSame([state(), ...traffic()], ['running', true, true])
  })

  t.test(`a drain leaves ${what} serving until its engine can stop it`, async (t) => {
    const { cluster, taskId, traffic, state } = open(task, mode)
    cluster.reportEngine('n2', [taskId])
    const { id, version, spec } = present(cluster.view.get('node', 'n2'), 'the node')
    cluster.submit({ type: 'node.update', id, version, spec: { ...spec, availability: 'drain' } })
    cluster.advance(120_000)
    t.strictSame([state(), ...traffic()], ['running', true, true])
    const { view, nowMs } = cluster
    t.match(drainWarnings(view, view.get('node', 'n2'))[0], /^The container engine of n2 is not/)
    t.match(JSON.stringify(conditionsOf(view, { nowMs })), 'leave n2, whose container engine must')
    cluster.reportEngine('n2')
    cluster.advance(10_000)
    t.strictSame([state(), ...traffic()], ['shutdown', false, false])
  })
}

t.test('a task that can run elsewhere is replaced', async (t) => {
  const { cluster, id, taskId, traffic } = open({})
  cluster.reportEngine('n2', [taskId])
  cluster.advance(5_000)
  t.equal(cluster.view.tasksOfService(id).find(isUp)?.nodeId, 'n3')
  t.strictSame(traffic(), [false, false])
})

t.test('a task is replaced when another node gets room for it', async (t) => {
  const { cluster, id, taskId, state } = open({})
  cluster.leave('n3', { isShutDown: true })
  cluster.reportEngine('n2', [taskId])
  cluster.advance(60_000)
  t.equal(state(), 'running')
  cluster.startWorker('n4')
  cluster.advance(20_000)
  t.equal(cluster.view.tasksOfService(id).find(isUp)?.nodeId, 'n4')
})

t.test('a task whose container has exited loses its traffic, but not its data', async (t) => {
  const { cluster, taskId, traffic, status } = open({ container: data })
  cluster.reportEngine('n2', [taskId])
  cluster.advance(20_000)
  cluster.reportEngine('n2', [])
  t.strictSame(traffic(), [false, false])
  cluster.advance(120_000)
  t.match(status(), /starts automatically when the container engine of n2 is running again/)
  t.notMatch(status(), /permanently lost|volume rm/)
})

t.test('a node that falls silent during a change of the leader loses its tasks', async (t) => {
  const { cluster, taskId, traffic, state } = open({ container: data })
  cluster.reportEngine('n2', [taskId])
  cluster.advance(20_000)
  cluster.cut('n2')
  cluster.changeLeader()
  cluster.advance(60_000)
  t.strictSame([state(), ...traffic()], ['orphaned', false, false])
})

const onWorkers = { placement: { constraints: ['node.role==worker'] } }

t.test('only as many tasks are given up as the other nodes have room for', async (t) => {
  const cluster = openWorkers('n2')
  const resources = { reservations: { memoryBytes: 2 * 2 ** 30 } }
  const mode = { type: 'replicated', replicas: 3 } as const
  const id = create(cluster, spec('good', { ...onWorkers, resources }, { mode }))
  cluster.advance(5_000)
  cluster.startWorker('n3')
  const large = { reservations: { memoryBytes: 5 * 2 ** 30 } }
  create(cluster, spec('good', { ...onWorkers, resources: large }, { name: 'large' }))
  cluster.advance(5_000)
  cluster.reportEngine(
    'n2',
    running(cluster, id).map((task) => task.id),
  )
  cluster.advance(60_000)
  t.strictSame(
    running(cluster, id)
      .map(({ nodeId }) => nodeId)
      .sort(),
    ['n2', 'n2', 'n3'],
  )
})

/** Runs a task with a lease on n2, whose engine then goes away. n3 could take the task. */
function openLeased() {
  const cluster = openWorkers('n2')
  const version = (image: string): ServiceSpec =>
    spec(image, onWorkers, { labels: { 'skep.on-disconnect': 'stop' } })
  const id = create(cluster, version('good:1'))
  cluster.advance(15_000)
  cluster.startWorker('n3')
  cluster.reportEngine(
    'n2',
    running(cluster, id).map((task) => task.id),
  )
  cluster.advance(20_000)
  return { cluster, id, version }
}

t.test('an update leaves a task with a lease serving until its engine can stop it', async (t) => {
  const { cluster, id, version } = openLeased()
  update(cluster, id, version('good:2'))
  cluster.advance(120_000)
  t.strictSame(places(cluster, id), ['good:1@n2'])
  cluster.reportEngine('n2')
  cluster.advance(30_000)
  t.strictSame(places(cluster, id), ['good:2@n3'])
})

t.test('a task with a lease is replaced if its node fails after its engine', async (t) => {
  const { cluster, id } = openLeased()
  cluster.switchOff('n2')
  cluster.advance(60_000)
  t.strictSame(places(cluster, id), ['good:1@n3'])
})

t.test('a node whose tasks still serve is removed only by force', async (t) => {
  const { cluster } = openLeased()
  const remove = (force: boolean) =>
    cluster.submit({ type: 'node.remove', id: cluster.worker('n2').id, force })
  t.throws(() => remove(false), { code: 'failed-precondition', message: /still runs tasks/ })
  t.doesNotThrow(() => remove(true))
})
