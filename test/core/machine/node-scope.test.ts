// Tests the ports and domains of services with skep.ingress.scope=node.

import t from 'tap'
import type { Labels } from '../../../core/object/meta.ts'
import type { ServiceSpec } from '../../../core/object/service.ts'
import { reportedFeatures } from '../../../core/schedule/features.ts'
import { areDisjoint, parseScope } from '../../../core/spec/serving-nodes.ts'
import { backendsOn, labelNode, signAll, siteOn } from './support/host-story.ts'
import { create, setNode, spec, update } from './support/one-service.ts'
import { SmallCluster } from './support/small-cluster.ts'

const domain = 'pos.internal'
const onlyHere = ['here', 'here', 'here:80']

/** Starts the manager n1, the shops a and b, and the depot c. */
function openFleet(): SmallCluster {
  const cluster = new SmallCluster()
  cluster.plugins = reportedFeatures('docker')
  for (const [name, kind] of Object.entries({ a: 'shop', b: 'shop', c: 'depot' })) {
    cluster.startWorker(name)
    cluster.advance(1_000)
    labelNode(cluster, name, { kind })
  }
  return cluster
}

function scoped(kind = 'shop', labels: Labels = {}, rest: Partial<ServiceSpec> = {}): ServiceSpec {
  const port = { targetPort: 80, publishedPort: 8080, publishMode: 'ingress' } as const
  return spec(
    'good',
    { placement: { constraints: [`node.labels.kind==${kind}`] } },
    {
      labels: { 'skep.ingress.scope': 'node', 'skep.host': `${domain}:80`, ...labels },
      mode: { type: 'global' },
      endpoint: { ports: (['tcp', 'udp'] as const).map((protocol) => ({ ...port, protocol })) },
      ...rest,
    },
  )
}

function settle(cluster: SmallCluster): void {
  cluster.advance(30_000)
  signAll(cluster)
  cluster.advance(2_000)
}

/** Returns the backends of each open port, followed by those of the domain if it is served. */
function served(cluster: SmallCluster, node: string): readonly string[] {
  const ports = cluster
    .worker(node)
    .rows.map(({ backends }) => backends.map((each) => ('address' in each ? 'here' : each.nodeId)))
  return [...ports, backendsOn(cluster, node, domain)].flatMap((each) => each?.join() ?? [])
}

t.test('a node serves only its own task, and other nodes receive nothing', async (t) => {
  const cluster = openFleet()
  create(cluster, scoped())
  settle(cluster)
  for (const isReconnected of [false, true]) {
    if (isReconnected) cluster.changeLeader()
    settle(cluster)
    for (const node of ['a', 'b']) {
      t.same(served(cluster, node), onlyHere)
      t.ok(siteOn(cluster, node, domain)?.certificate)
      t.same(cluster.worker(node).memory.mesh.nodes, [])
    }
    for (const node of ['n1', 'c']) {
      const { mesh, sites } = cluster.worker(node).memory
      t.same([served(cluster, node), mesh.services, sites], [[], [], undefined])
    }
  }
})

t.test('a drained or relabelled node stops listening, and no other node is told', async (t) => {
  const cluster = openFleet()
  create(cluster, scoped())
  settle(cluster)
  const { storedAtMs } = cluster.worker('b')
  for (const [change, want] of [
    [() => setNode(cluster, 'a', 'drain'), []],
    [() => setNode(cluster, 'a', 'active'), onlyHere],
    [() => labelNode(cluster, 'a', {}), []],
    [() => labelNode(cluster, 'a', { kind: 'shop' }), onlyHere],
    [() => cluster.cut('a'), onlyHere],
    [() => cluster.repair('a'), onlyHere],
  ] as const) {
    change()
    settle(cluster)
    t.same(served(cluster, 'a'), want)
    t.equal(cluster.worker('a').memory.mesh.services.length, Math.sign(want.length))
  }
  t.equal(cluster.worker('b').storedAtMs, storedAtMs)
})

t.test('a change of the label or of the constraints takes effect', async (t) => {
  const cluster = openFleet()
  const shared = scoped('shop', { 'skep.ingress.scope': 'cluster' })
  const id = create(cluster, shared)
  const after = (next: ServiceSpec): unknown => {
    settle(cluster)
    update(cluster, id, next)
    settle(cluster)
    return ['a', 'c'].map((node) => served(cluster, node))
  }
  t.same(after(scoped()), [onlyHere, []])
  t.same(after(shared), [
    ['here,b', 'here,b', 'b:80,here:80'],
    ['a,b', 'a,b', 'a:80,b:80'],
  ])
  t.same(after(scoped()), [onlyHere, []])
  t.same(after(scoped('depot')), [[], onlyHere])
})

t.test('clients wait during a local update, but not for a task that keeps failing', async (t) => {
  const cluster = openFleet()
  const running = (image: string): ServiceSpec => {
    const base = scoped()
    return { ...base, task: { ...base.task, container: { image } } }
  }
  const id = create(cluster, running('busy:2000'))
  const watchGaps = (): readonly string[] => {
    const seen = new Set<string>()
    for (let step = 0; step < 300; step++) {
      cluster.advance(100)
      const tables = ['a', 'b'].map((node) => cluster.worker(node))
      for (const { backends, policy } of tables.flatMap((it) => [
        ...it.rows,
        ...it.hosts.upstreams,
      ]))
        if (backends.length === 0) seen.add(policy.isFailingFast ? 'fails' : 'waits')
    }
    return [...seen]
  }
  settle(cluster)
  update(cluster, id, running('well:2000'))
  t.same(watchGaps(), ['waits'])
  update(cluster, id, running('doomed:500'))
  settle(cluster)
  t.same(watchGaps(), ['fails'])
})

t.test('services whose constraints exclude each other share a port and a domain', async (t) => {
  const cluster = openFleet()
  create(cluster, scoped())
  const stock = (kind: string, labels: Labels = {}): ServiceSpec =>
    scoped(kind, { 'skep.host': `${domain}:80/stock`, ...labels }, { name: 'stock' })
  const id = create(cluster, stock('depot'))
  const owners = (node: string): unknown => [
    ...cluster.worker(node).rows.map((row) => `${row.serviceName} ${row.backends.length}`),
    ...(siteOn(cluster, node, domain)?.routes.map((it) => (it.blockedBy ? 'blocked' : it.path)) ??
      []),
  ]
  settle(cluster)
  t.same(owners('a'), ['web 1', 'web 1', 'blocked', '/'])
  labelNode(cluster, 'a', { kind: 'depot' })
  settle(cluster)
  for (const node of ['a', 'c']) t.same(owners(node), ['stock 1', 'stock 1', '/stock', 'blocked'])
  t.same(owners('n1'), [])
  for (const wider of [stock('shop'), stock('depot', { 'skep.ingress.scope': 'cluster' })])
    t.throws(() => update(cluster, id, wider), /already in use.*exclude each other/)
  t.throws(() => update(cluster, id, stock('depot', { 'skep.host': domain })), /another domain/)
})

t.test('scopes are disjoint only if no node can match both', async (t) => {
  const scope = (text: string) => parseScope({ 'skep.ingress.scope': 'node' }, [`node.${text}`])
  for (const [one, other, want] of [
    ['labels.k==a', 'labels.k!=A', true],
    ['labels.k==a', 'labels.k==A', false],
    ['labels.k==a', 'labels.K==b', false],
    ['labels.k==a', 'labels.k!=b', false],
    ['labels.k!=a', 'labels.k!=b', false],
    ['ip==10.0.0.0/8', 'ip==10.0.0.1', false],
  ] as const)
    t.equal(areDisjoint(scope(one), scope(other)), want, `${one} ${other}`)
})
