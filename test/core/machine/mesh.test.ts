// Tests published ports in a cluster: which ports each node opens, and which tasks receive the
// connections.

import t from 'tap'
import type { ServiceId } from '../../../core/base/id.ts'
import type { IngressBackend } from '../../../core/dispatch/host-table.ts'
import { defaultIngressPolicy } from '../../../core/object/ingress-policy.ts'
import type { ServiceSpec } from '../../../core/object/service.ts'
import { SmallCluster } from './support/small-cluster.ts'

const port = {
  protocol: 'tcp',
  targetPort: 80,
  publishedPort: 8080,
  publishMode: 'ingress',
} as const

function start(): SmallCluster {
  const cluster = new SmallCluster()
  cluster.startWorker('n2')
  cluster.startWorker('n3')
  return cluster
}

function spec(replicas: number, ports: readonly (typeof port)[] = [port]): ServiceSpec {
  return {
    name: 'web',
    labels: {},
    endpoint: { ports },
    task: { container: { image: 'good' }, networks: [], forceUpdate: 0 },
    mode: { type: 'replicated', replicas },
  }
}

function create(cluster: SmallCluster, replicas: number): ServiceId {
  const made = cluster.submit({ type: 'service.create', spec: spec(replicas) })
  cluster.advance(10_000)
  return made.id as ServiceId
}

/** Returns a node's backends for port 8080, each as "here" or as the ID of another node. */
function places(cluster: SmallCluster, hostname: string): readonly string[] | undefined {
  const rows = cluster.worker(hostname).rows
  const place = (backend: IngressBackend): string =>
    'address' in backend ? 'here' : backend.nodeId
  return rows
    .find((row) => row.port === 8080)
    ?.backends.map(place)
    .sort()
}

t.test(
  'every node opens the port, reaching local tasks by address and remote tasks through their node',
  async (t) => {
    const cluster = start()
    create(cluster, 2)
    const all = ['n1', 'n2', 'n3'].map((node) => places(cluster, node))
    for (const list of all) t.equal(list?.length, 2)
    t.equal(all.filter((list) => list?.includes('here')).length, 2, 'one node has no local task')
  },
)

t.test('a lost node is removed from the backends, and an unpublished port is closed', async (t) => {
  const cluster = start()
  const id = create(cluster, 3)
  t.same(places(cluster, 'n1'), ['here', 'n2', 'n3'])
  cluster.cut('n3')
  cluster.advance(4_500)
  t.notOk(places(cluster, 'n1')?.includes('n3'), 'no connection is sent to the lost node')
  cluster.repair('n3')
  cluster.advance(10_000)
  const service = cluster.view.get('service', id)
  const { version = 0 } = service ?? {}
  cluster.submit({ type: 'service.update', rollback: false, id, version, spec: spec(3, []) })
  cluster.advance(1_000)
  for (const node of ['n1', 'n2', 'n3']) t.equal(places(cluster, node), undefined)
})

t.test(
  'a port stays open while its service has no tasks, and closes when the service is removed',
  async (t) => {
    const cluster = start()
    const id = create(cluster, 1)
    const { version = 0 } = cluster.view.get('service', id) ?? {}
    cluster.submit({ type: 'service.update', rollback: false, id, version, spec: spec(0) })
    cluster.advance(20_000)
    t.same(places(cluster, 'n2'), [], 'clients wait until there is a task')
    cluster.submit({ type: 'service.remove', id })
    cluster.advance(1_000)
    t.equal(places(cluster, 'n2'), undefined)
  },
)

t.test('a node stores its published ports so that it can start without a manager', async (t) => {
  const cluster = start()
  create(cluster, 3)
  const { memory } = cluster.worker('n2')
  t.equal(memory.mesh.services.length, 1)
  t.equal(memory.mesh.services[0]?.tasks.length, 3)
})

t.test(
  'the ingress policy in the labels reaches every node and changes with the labels',
  async (t) => {
    const cluster = start()
    const wish = (text: string): ServiceSpec => ({
      ...spec(2),
      labels: { 'skep.ingress.prefer': text },
    })
    const made = cluster.submit({ type: 'service.create', spec: wish('local') })
    const id = made.id as ServiceId
    cluster.advance(10_000)
    const policies = (): readonly unknown[] =>
      ['n1', 'n2', 'n3'].map((node) => cluster.worker(node).rows[0]?.policy)
    t.same(policies(), Array(3).fill({ ...defaultIngressPolicy, prefer: 'local' }))
    const { version = 0 } = cluster.view.get('service', id) ?? {}
    cluster.submit({ type: 'service.update', rollback: false, id, version, spec: wish('even') })
    cluster.advance(1_000)
    t.same(policies(), Array(3).fill(defaultIngressPolicy))
    t.throws(() => cluster.submit({ type: 'service.create', spec: { ...wish('x'), name: 'b' } }), {
      code: 'invalid-argument',
      message: 'label skep.ingress.prefer=x: invalid value, expected even or local',
    })
  },
)
