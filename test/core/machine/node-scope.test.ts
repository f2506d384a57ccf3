// Tests the ports and domains of services with skep.ingress.scope=node.

import t from 'tap'
import { addressesToCheck } from '../../../agent/certificates/challenge-check.ts'
import { present } from '../../../core/base/assert.ts'
import type { ClusterSpec } from '../../../core/object/cluster.ts'
import { parseScope } from '../../../core/object/ingress-scope.ts'
import type { Labels } from '../../../core/object/meta.ts'
import type { ServiceSpec } from '../../../core/object/service.ts'
import { reportedFeatures } from '../../../core/schedule/features.ts'
import { areDisjoint } from '../../../core/spec/serving-nodes.ts'
import { withStop } from '../../../core/spec/stopped.ts'
import { conditionsOf } from '../../../core/status/conditions.ts'
import { backendsOn, labelNode, makeSecret, named, signAll, siteOn } from './support/host-story.ts'
import { create, setNode, spec, update } from './support/one-service.ts'
import { SmallCluster } from './support/small-cluster.ts'

const domain = 'pos.internal'
const onlyHere = ['here', 'here', 'here:80']

/** Starts the manager n1, the shops a and b, and the depot c. */
function openFleet(): SmallCluster {
  const cluster = new SmallCluster()
  cluster.plugins = reportedFeatures('docker')
  for (const [name, kind] of Object.entries({ a: 'shop', b: 'shop', c: 'depot' })) {
    cluster.startWorker(name, { reported: { floating: [] } })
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

t.test('a drained or relabelled node stops listening, and no other node is notified', async (t) => {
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
  t.same(after(withStop(scoped())), [['', '', ''], []])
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

function problems(cluster: SmallCluster, kind: string): readonly string[] {
  const { conditions } = conditionsOf(cluster.view, { nowMs: cluster.nowMs + 600_000 })
  return conditions.filter((each) => each.kind === kind).map(({ message }) => message)
}

t.test('the label is refused while a manager is older', async (t) => {
  const cluster = openFleet()
  cluster.stateLevel = 4
  cluster.startWorker('n1')
  cluster.advance(1_000)
  const id = create(cluster, spec('good'))
  const labelled = spec('good', {}, { labels: { 'skep.ingress.scope': 'node' } })
  t.throws(() => update(cluster, id, labelled), { code: 'failed-precondition' })
  t.throws(() => create(cluster, { ...labelled, name: 'other' }), { code: 'failed-precondition' })
})

t.test('routes from Caddy labels and from a shared Traefik service stay local', async (t) => {
  const caddy = { caddy: domain, 'caddy.reverse_proxy': '{{upstreams 80}}' }
  const traefik = {
    'com.docker.stack.namespace': 'shop',
    'traefik.enable': 'true',
    'traefik.http.routers.pos.rule': `Host(\`${domain}\`)`,
    'traefik.http.services.pos.loadbalancer.server.port': '80',
  }
  for (const [proxy, labels] of [
    ['caddy', caddy],
    ['traefik', traefik],
  ] as const) {
    const cluster = openFleet()
    cluster.submit({ type: 'host-labels.set', proxy })
    create(cluster, scoped('shop', {}, { labels: { ...labels, 'skep.ingress.scope': 'node' } }))
    settle(cluster)
    t.same([served(cluster, 'a'), served(cluster, 'n1')], [onlyHere, []])
    if (proxy === 'caddy') continue
    create(cluster, scoped('depot', {}, { name: 'cloud', labels, endpoint: { ports: [] } }))
    settle(cluster)
    t.same([served(cluster, 'a'), served(cluster, 'n1')], [onlyHere, ['c:80']])
  }
})

t.test("a wildcard's private key stays within its scope", async (t) => {
  const cluster = openFleet()
  create(cluster, scoped('shop', { 'skep.host': `*.${domain}:80` }))
  create(cluster, named(`www.${domain}:80`, { name: 'cloud' }))
  settle(cluster)
  t.match(siteOn(cluster, 'c', `www.${domain}`)?.certificate?.key, 'key of www.')
})

t.test('an ACME order does not wait for nodes outside the scope', async (t) => {
  const cluster = openFleet()
  create(cluster, scoped('kiosk'))
  t.same(addressesToCheck(cluster.view, domain), [])
})

t.test('authentication stays on the node, and only a node that lacks it is reported', async (t) => {
  const cluster = openFleet()
  const labels = { 'skep.ingress.scope': 'node' }
  create(cluster, scoped('shop', {}, { name: 'auth', labels, endpoint: { ports: [] } }))
  const guard = { 'skep.host.forward-auth': 'http://auth:9000/' }
  const id = create(cluster, scoped('shop', guard))
  settle(cluster)
  const auth = cluster.worker('a').hosts.upstreams.find(({ serviceName }) => serviceName === 'auth')
  t.same(
    auth?.backends.map((each) => 'address' in each),
    [true],
  )
  for (const node of ['a', 'b']) cluster.cut(node)
  cluster.advance(600_000)
  t.same(problems(cluster, 'host'), [])
  update(cluster, id, scoped('depot', guard))
  settle(cluster)
  t.match(problems(cluster, 'host'), [/auth has skep.ingress.scope=node, and no task on c:/])
})

t.test('a deployment names each setting that a node cannot work with', async (t) => {
  const configure = (change: Partial<ClusterSpec>) => (cluster: SmallCluster) => {
    const { version, spec } = present(cluster.view.cluster(), 'the cluster')
    const unlockKey = new Uint8Array(32)
    cluster.submit({
      type: 'cluster.update',
      version,
      spec: { ...spec, ...change },
      rotate: {},
      unlockKey,
    })
  }
  const float =
    (...constraints: string[]) =>
    (cluster: SmallCluster) =>
      cluster.submit({ type: 'address.add', address: '192.168.0.50', constraints })
  const noSecrets = configure({ labels: { 'skep.offline-secrets': 'false' } })
  const autolock = configure({ encryption: { autoLockManagers: true } })
  const host = (https: string) =>
    scoped('shop', { 'skep.host': 'pos.shop.com', 'skep.host.https': https })
  const rows: readonly (readonly [ServiceSpec, RegExp, ((cluster: SmallCluster) => unknown)?])[] = [
    [scoped(), /^$/],
    [host('auto'), /validates pos.shop.com on port 80.*dns:SECRET/],
    [host('local'), /^$/],
    [host('local'), /--offline-secrets=true/, noSecrets],
    [host('off'), /^$/, noSecrets],
    [
      host('secret:tls'),
      /secret tls has the label/,
      (it) => makeSecret(it, 'tls', { 'skep.offline': 'false' }),
    ],
    [scoped(), /^$/, autolock],
    [{ ...scoped(), task: spec('good').task }, /such as n1.*agent unlock/, autolock],
    [
      { ...scoped(), task: spec('good', { restart: { condition: 'none' } }).task },
      /condition is none/,
    ],
    [scoped(), /floating address 192.168.0.50/, float()],
    [scoped(), /^$/, float('node.labels.kind==depot')],
    [
      scoped('shop', { 'skep.host.forward-auth': 'http://auth:9000/' }),
      /auth can be on another node/,
      (it) => create(it, spec('good', {}, { name: 'auth' })),
    ],
  ]
  for (const [wanted, warning, prepare] of rows) {
    const cluster = openFleet()
    prepare?.(cluster)
    const { warnings } = cluster.submit({ type: 'service.create', spec: wanted })
    t.match(warnings.join(), warning)
  }
})
