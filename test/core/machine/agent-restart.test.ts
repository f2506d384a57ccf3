// Tests the grace period for an agent's restart, and the upgrade from a release that could neither
// announce a restart nor track volumes.

import t from 'tap'
import { present } from '../../../core/base/assert.ts'
import { asId, type NetworkId, type ServiceId } from '../../../core/base/id.ts'
import { shownStateOf } from '../../../core/object/agent-restart.ts'
import type { ServiceSpec } from '../../../core/object/service.ts'
import { conditionsOf } from '../../../core/status/conditions.ts'
import { SmallCluster } from './support/small-cluster.ts'

function open(): SmallCluster {
  const cluster = new SmallCluster()
  for (const name of ['n2', 'n3']) cluster.startWorker(name)
  cluster.advance(500)
  return cluster
}

function spec(name: string, { hasVolume = false, constraints = ['node.hostname!=n1'] } = {}) {
  const mounts = hasVolume ? [{ type: 'volume', source: 'data', target: '/data' } as const] : []
  const task = { container: { image: 'good', mounts }, placement: { constraints } }
  return {
    name,
    labels: {},
    mode: { type: 'replicated', replicas: 1 },
    task: { ...task, networks: [], forceUpdate: 0 },
  } satisfies ServiceSpec
}

function create(cluster: SmallCluster, given: ServiceSpec): ServiceId {
  const { id } = cluster.submit({ type: 'service.create', spec: given })
  cluster.advance(2_000)
  return asId<ServiceId>(id)
}

/** Returns the node and state of each task of the service, oldest first. */
function tasksOf({ view }: SmallCluster, id: ServiceId): readonly string[] {
  const tasks = view.tasksOfService(id).toSorted((a, b) => a.createdAtMs - b.createdAtMs)
  return tasks.map(({ nodeId, status }) => `${nodeId} ${status.state}`)
}

function stateOf({ view }: SmallCluster, name: string): string | undefined {
  const node = view.get('node', name)
  return node && shownStateOf(node)
}

function comeBack(cluster: SmallCluster, name: string): void {
  cluster.worker(name).isCut = false
  cluster.restart(name, { isReboot: false })
  cluster.advance(2_000)
}

function setStateLevel(cluster: SmallCluster, stateLevel: number): void {
  cluster.stateLevel = stateLevel
  cluster.restart('n1', { isReboot: false })
  cluster.advance(1_000)
}

function volumeConditions({ view, nowMs }: SmallCluster): readonly string[] {
  const { conditions } = conditionsOf(view, { nowMs })
  return conditions.filter(({ kind }) => kind === 'volume').map(({ message }) => message)
}

t.test('a restarting node keeps its tasks and gets no new ones', async (t) => {
  const cluster = open()
  const id = create(cluster, spec('web'))
  cluster.stopAgent('n2')
  const other = create(cluster, spec('other', { constraints: ['node.hostname==n2'] }))
  cluster.advance(55_000)
  t.equal(stateOf(cluster, 'n2'), 'restarting')
  t.same(tasksOf(cluster, other), ['undefined pending'])
  const remove = { type: 'node.remove', id: cluster.worker('n2').id, force: false } as const
  t.throws(() => cluster.submit(remove), { code: 'failed-precondition' })
  comeBack(cluster, 'n2')
  t.equal(stateOf(cluster, 'n2'), 'ready')
  t.same([tasksOf(cluster, id), tasksOf(cluster, other)], [['n2 running'], ['n2 running']])
  cluster.cut('n2')
  cluster.advance(4_000)
  t.equal(stateOf(cluster, 'n2'), 'down', 'the usual grace period applies again')
})

t.test('an agent that does not return is marked down, however often it announces', async (t) => {
  const cluster = open()
  const id = create(cluster, spec('web'))
  for (let count = 0; count < 7; count++) {
    cluster.stopAgent('n2')
    cluster.advance(9_000)
  }
  const message = 'agent was stopped and has not started again'
  t.match(cluster.view.get('node', 'n2')?.status, { state: /^down$/, message })
  t.same(tasksOf(cluster, id), ['n2 orphaned', 'n3 running'])
  const { conditions } = conditionsOf(cluster.view, { nowMs: cluster.nowMs })
  t.match(conditions.find(({ id }) => id === 'node:n2')?.help, /containers may still run/)
  cluster.stopAgent('n2')
  t.equal(stateOf(cluster, 'n2'), 'down')
})

t.test('a new leader continues to wait for a restarting node', async (t) => {
  const cluster = open()
  const id = create(cluster, spec('web'))
  cluster.stopAgent('n2')
  cluster.advance(10_000)
  cluster.changeLeader()
  cluster.advance(50_000)
  t.same(tasksOf(cluster, id), ['n2 running'])
  cluster.advance(15_000)
  t.equal(stateOf(cluster, 'n2'), 'down')
})

t.test('the only manager gives the workers time to reconnect after its restart', async (t) => {
  const cluster = open()
  const id = create(cluster, spec('web'))
  cluster.stopAgent('n1')
  cluster.cut('n2')
  cluster.changeLeader()
  comeBack(cluster, 'n1')
  cluster.advance(10_000)
  t.same(tasksOf(cluster, id), ['n2 running'])
  cluster.advance(5_000)
  t.same([stateOf(cluster, 'n1'), stateOf(cluster, 'n2')], ['ready', 'down'])
})

t.test('a restart does not delay the detection of a failure of another node', async (t) => {
  const cluster = open()
  cluster.stopAgent('n2')
  cluster.cut('n3')
  cluster.advance(4_000)
  t.same([stateOf(cluster, 'n2'), stateOf(cluster, 'n3')], ['restarting', 'down'])
})

t.test('a virtual IP avoids a restarting node only if another replica can serve', async (t) => {
  const cluster = open()
  const { id } = cluster.submit({
    type: 'network.create',
    spec: {
      name: 'net',
      labels: {},
      driver: { name: 'overlay', options: {} },
      ipv6: false,
      internal: false,
      attachable: false,
      ingress: false,
      ipam: { driver: { name: 'default', options: {} }, configs: [] },
    },
  })
  const networkId = asId<NetworkId>(id)
  for (const [name, replicas, on] of [
    ['two', 2, 'node.hostname!=n1'],
    ['one', 1, 'node.hostname==n2'],
  ] as const) {
    const { task, ...rest } = spec(name, { constraints: [on] })
    const mode = { type: 'replicated', replicas } as const
    create(cluster, { ...rest, mode, task: { ...task, networks: [{ target: networkId }] } })
  }
  const serving = (): readonly string[] =>
    [...(cluster.worker('n3').overlay.networks.get(networkId)?.endpoints.values() ?? [])]
      .filter(({ isServing }) => isServing)
      .map(({ names, nodeId }) => `${names[0]?.slice(0, 3)} ${nodeId}`)
      .sort()
  cluster.stopAgent('n2')
  t.same(serving(), ['one n2', 'two n3'])
  cluster.changeLeader()
  comeBack(cluster, 'n2')
  t.same(serving(), ['one n2', 'two n2', 'two n3'])
})

t.test('a task whose volume is not tracked yet waits a minute for a silent node', async (t) => {
  const cluster = open()
  setStateLevel(cluster, 1)
  const id = create(cluster, spec('db', { hasVolume: true }))
  cluster.cut('n2')
  cluster.advance(55_000)
  t.same(tasksOf(cluster, id), ['n2 running'])
  cluster.advance(15_000)
  t.same(tasksOf(cluster, id), ['n2 orphaned', 'n3 running'])
})

t.test('a task that moved before the upgrade is reported until the user chooses', async (t) => {
  for (const choice of ['n2', 'n3', 'remove']) {
    const cluster = open()
    setStateLevel(cluster, 1)
    const id = create(cluster, spec('db', { hasVolume: true }))
    cluster.cut('n2')
    cluster.advance(70_000)
    cluster.repair('n2')
    cluster.advance(2_000)
    setStateLevel(cluster, 2)
    t.match(volumeConditions(cluster), {
      length: 1,
      0: /^data exists on both n3 and n2, and db\.1 uses the copy on n3\./,
    })
    if (choice === 'remove') {
      cluster.submit({ type: 'volume.remove', name: 'data', nodeId: cluster.worker('n2').id })
    } else {
      const next = spec('db', { hasVolume: true, constraints: [`node.id==${choice}`] })
      const version = cluster.view.get('service', id)?.version ?? 0
      cluster.submit({ type: 'service.update', id, version, spec: next })
    }
    cluster.advance(5_000)
    t.same(volumeConditions(cluster), [], choice)
    t.equal(tasksOf(cluster, id).at(-1), `${choice === 'n2' ? 'n2' : 'n3'} running`)
  }
})

t.test('a replacement that has not started is withdrawn when tracking begins', async (t) => {
  const cluster = open()
  setStateLevel(cluster, 1)
  const slow = spec('db', { hasVolume: true })
  slow.task.container.image = 'slow:20000'
  const id = create(cluster, slow)
  cluster.advance(20_000)
  cluster.cut('n2')
  cluster.advance(66_000)
  t.same(tasksOf(cluster, id), ['n2 orphaned', 'n3 preparing'])
  setStateLevel(cluster, 2)
  cluster.advance(30_000)
  t.equal(cluster.worker('n3').startCount, 0)
  cluster.repair('n2')
  cluster.advance(30_000)
  t.ok(tasksOf(cluster, id).includes('n2 running'))
})

t.test('a node may be silent for a limited time after each change of its role', async (t) => {
  const cluster = open()
  const id = create(cluster, spec('web'))
  cluster.worker('n2').isCut = true
  for (const role of ['manager', 'worker'] as const) {
    const node = present(cluster.view.get('node', 'n2'), 'the node')
    const { version } = node
    cluster.submit({ type: 'node.update', id: node.id, version, spec: { ...node.spec, role } })
    cluster.advance(12_000)
    t.same([stateOf(cluster, 'n2'), tasksOf(cluster, id)], ['ready', ['n2 running']], role)
  }
  cluster.advance(5_000)
  t.equal(stateOf(cluster, 'n2'), 'down')
})
