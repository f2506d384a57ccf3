// Tests `--trusted-nodes`. The property test searches everything that a worker stores for the names of the
// services that it must not know.

import t from 'tap'
import { asId } from '../../../core/base/id.ts'
import { encodeText } from '../../../core/base/text.ts'
import { previewTrustedNodes } from '../../../core/command/trusted-nodes.ts'
import { completeMesh, meshOn } from '../../../core/dispatch/mesh-changes.ts'
import { OrderFeed } from '../../../core/machine/volume/order-feed.ts'
import type { ServiceSpec } from '../../../core/object/service.ts'
import { reportedFeatures } from '../../../core/schedule/features.ts'
import { oneOffSpec } from '../../../core/spec/one-off.ts'
import { withoutStop, withStop } from '../../../core/spec/stopped.ts'
import { fleetTrustNotes } from '../../../core/status/fleet-trust-notes.ts'
import { levelInUse } from '../../../core/store/level.ts'
import { fc } from '../../support/fast-check.ts'
import { firstSeed as seed } from '../../support/seeds.ts'
import { networkSpec } from '../command/access/support.ts'
import { labelNode, named, signAll, siteOn } from './support/host-story.ts'
import { create, places, spec, update } from './support/one-service.ts'
import { SmallCluster } from './support/small-cluster.ts'
import { StorageNodes } from './support/storage-nodes.ts'

const managers = 'node.role==manager'
const cloud = 'node.labels.kind==cloud'
const shops = 'node.labels.kind==shop'

/** Starts the manager n1, the shops a and b, and the cloud machine c. */
function open(): SmallCluster {
  const cluster = new SmallCluster()
  cluster.plugins = reportedFeatures('docker')
  for (const [name, kind] of Object.entries({ a: 'shop', b: 'shop', c: 'cloud' })) {
    cluster.startWorker(name)
    cluster.advance(1_000)
    labelNode(cluster, name, { kind })
  }
  return cluster
}

function trust(cluster: SmallCluster, text: string): void {
  const { version, spec } = cluster.view.cluster()
  cluster.submit({
    type: 'cluster.update',
    version,
    spec: { ...spec, labels: { 'skep.trusted-nodes': text } },
    rotate: {},
    freshUnlockKey: new Uint8Array(32),
    isUnlockKeyRotated: false,
  })
}

function settle(cluster: SmallCluster): void {
  cluster.advance(30_000)
  signAll(cluster)
  cluster.advance(2_000)
}

/** Returns a service with its own port, domain, secret and attachable network, which all contain its name. */
function exposed(
  cluster: SmallCluster,
  at: number,
  constraints: string[],
  isGlobal = false,
): ServiceSpec {
  const name = `service${at}`
  const idOf = (kind, wanted) =>
    cluster.view.named(kind, name)?.id ??
    cluster.submit({ type: `${kind}.create`, spec: wanted }).id
  const target = idOf('network', { ...networkSpec(name), attachable: true })
  const secretId = idOf('secret', { name, labels: {}, data: encodeText('x') })
  const secrets = [{ secretId, secretName: name, file: { name, uid: '0', gid: '0', mode: 0o444 } }]
  const port = { targetPort: 80, publishedPort: 8000 + at, publishMode: 'ingress', protocol: 'tcp' }
  return spec(
    'good',
    { container: { image: 'good', secrets }, placement: { constraints }, networks: [{ target }] },
    {
      name,
      labels: { 'skep.host': `${name}.internal:80` },
      mode: isGlobal ? { type: 'global' } : { type: 'replicated', replicas: 3 },
      endpoint: { ports: [port] },
    },
  )
}

function attach(cluster: SmallCluster, node: string, network: string): void {
  const networkId = cluster.view.named('network', network).id
  const container = { containerId: 'probe', name: 'probe', aliases: [] }
  cluster.submit({ type: 'attachment.create', nodeId: asId(node), networkId, ...container })
}

function storedOn(cluster: SmallCluster, node: string): string {
  return JSON.stringify(cluster.worker(node).memory, (_key, value) =>
    value instanceof Map ? [...value.values()] : value,
  )
}

/** For each list of constraints, whether it lets a service run on an untrusted box with this label. */
const placements: readonly [
  string[],
  (box: { name: string; kind: string; setting: string }) => boolean,
][] = [
  [[], () => false],
  [[managers], () => false],
  [['node.hostname==a'], () => false],
  [['node.platform.os==linux'], () => false],
  [['node.labels.kind!=depot'], () => false],
  [['node.role==worker'], ({ setting }) => setting === managers],
  [[shops], ({ kind }) => kind === 'shop'],
  [['node.id==a'], ({ name }) => name === 'a'],
  [[shops, 'node.hostname!=a'], ({ kind, name }) => kind === 'shop' && name !== 'a'],
]

t.test('an untrusted node knows only the services that select it, after any changes', async (t) => {
  const index = fc.integer({ min: 0, max: 2 })
  const box = fc.constantFrom('a', 'b', 'c')
  const step = fc.oneof(
    fc.tuple(fc.constant('deploy'), index, fc.nat(placements.length - 1)),
    fc.tuple(fc.constant('deploy'), index, fc.nat(placements.length - 1)),
    fc.tuple(fc.constant('trust'), fc.constantFrom(managers, cloud, 'all')),
    fc.tuple(fc.constant('label'), box, fc.constantFrom('shop', 'cloud', 'depot')),
    fc.tuple(fc.constant('attach'), box, index),
    fc.tuple(fc.constantFrom('join', 'elect')),
  )
  const property = fc.property(
    fc.array(step, { minLength: 6, maxLength: 14 }),
    fc.constantFrom(managers, cloud),
    (steps, setting) => {
      const cluster = open()
      const placed = new Map<number, number>()
      for (const [type, one, other] of [...steps, ['trust', setting]]) {
        if (type === 'deploy') {
          const wanted = exposed(cluster, one, placements[other][0], one > 0)
          const id = cluster.view.named('service', wanted.name)?.id
          if (id === undefined) create(cluster, wanted)
          else update(cluster, id, wanted)
          placed.set(one, other)
        } else if (type === 'trust') trust(cluster, one)
        else if (type === 'label') labelNode(cluster, one, { kind: other })
        else if (type === 'elect') cluster.changeLeader()
        else if (type === 'join' && !cluster.view.get('node', 'd')) cluster.startWorker('d')
        else if (type === 'attach' && placed.has(other)) {
          try {
            attach(cluster, one, `service${other}`)
          } catch (error) {
            if (error.code !== 'permission-denied') throw error
          }
        }
        settle(cluster)
      }
      const nodes = cluster.view
        .all('node')
        .map(({ id, spec }) => ({ name: id, kind: spec.labels.kind }))
      const trusted = nodes.filter(
        ({ name, kind }) => name === 'n1' || (setting === cloud && kind === 'cloud'),
      )
      for (const node of nodes) {
        const { mesh } = cluster.worker(node.name).memory
        const sorted = (services) =>
          services
            .map(({ id, tasks }) => `${id} ${tasks.map((task) => task.id).sort()}`)
            .sort()
            .join()
        const fresh = meshOn(cluster.view, completeMesh(cluster.view), node.name)
        if (sorted(mesh.services) !== sorted(fresh.services))
          throw new Error(`the mesh of ${node.name} is outdated`)
        if (
          mesh.trustedIds.toSorted().join() !==
          trusted
            .map(({ name }) => name)
            .sort()
            .join()
        )
          throw new Error(`${node.name} trusts ${mesh.trustedIds}`)
        for (const [at, placement] of placed) {
          const isMeant = trusted.includes(node) || placements[placement][1]({ ...node, setting })
          // A replica keeps its former constraints while its update cannot be placed.
          const isKept =
            at === 0 && cluster.view.named('service', 'service0').updateStatus !== undefined
          if (isKept && !isMeant) continue
          const has = isMeant
            ? siteOn(cluster, node.name, `service${at}.internal`)?.certificate !== undefined
            : storedOn(cluster, node.name).includes(`service${at}`)
          if (has !== isMeant)
            throw new Error(`${node.name} ${has ? 'knows' : 'lacks'} service${at}`)
        }
      }
    },
  )
  t.doesNotThrow(() => fc.assert(property, { seed, numRuns: 200, includeErrorInReport: true }))
})

t.test('the preview lists exactly what then stops', async (t) => {
  const cluster = open()
  const central = create(cluster, exposed(cluster, 0, ['node.hostname!=n1']))
  const fleet = create(cluster, exposed(cluster, 1, [shops], true))
  settle(cluster)
  for (const network of ['service0', 'service1']) attach(cluster, 'a', network)
  const { losses, untrustedNodes } = previewTrustedNodes(cluster.view, cloud)
  t.same(
    untrustedNodes.map(({ id }) => id),
    ['a', 'b'],
  )
  t.same(
    losses.map(({ type, name, node }) => `${type} ${name.replace(/\.\d/, '')} ${node.id}`),
    ['task service0 a', 'container probe a', 'task service0 b'],
  )
  const before = cluster.view.tasksOfService(fleet)
  trust(cluster, cloud)
  settle(cluster)
  t.same(places(cluster, central), ['good@c', 'good@c', 'good@c'])
  t.same(cluster.view.tasksOfService(fleet), before)
  t.equal(cluster.view.count('attachment'), 1)
  t.throws(() => attach(cluster, 'b', 'service0'), /b is not a trusted node/)
  t.same(
    cluster.worker('a').rows.map(({ backends }) => backends.length),
    [1],
    'a box forwards no clients',
  )
  t.same(
    cluster.worker('c').rows.map(({ backends }) => backends.length),
    [3, 2],
  )
})

t.test('a service that a node could attract by its name says why it does not run', async (t) => {
  const cluster = open()
  trust(cluster, managers)
  const { id, warnings } = cluster.submit({
    type: 'service.create',
    spec: exposed(cluster, 0, ['node.hostname==a']),
  })
  t.match(warnings.join(), /does not run on a, which --trusted-nodes excludes/)
  settle(cluster)
  t.match(
    cluster.view.tasksOfService(id)[0].status.error,
    /--trusted-nodes excludes a; to use such a node, select it/,
  )
})

t.test("a box does not borrow the key of a central service's wildcard", async (t) => {
  const cluster = open()
  create(cluster, named('*.shop.internal:80', { name: 'portal' }))
  create(cluster, named('api.shop.internal:80', { name: 'api' }))
  const till = named('till.shop.internal:80', { name: 'till', mode: { type: 'global' } })
  create(cluster, { ...till, task: { ...till.task, placement: { constraints: [shops] } } })
  settle(cluster)
  t.match(storedOn(cluster, 'a'), 'key of *.shop.internal')
  trust(cluster, managers)
  settle(cluster)
  t.notMatch(storedOn(cluster, 'a'), 'key of *.shop.internal')
  t.match(storedOn(cluster, 'a'), 'key of till.shop.internal')
  t.equal(cluster.view.get('certificate', 'api.shop.internal')?.source, undefined)
})

t.test(
  'an untrusted node gives up its copy of a central volume, but keeps the only data',
  async (t) => {
    for (const [primary, other] of [
      ['n1', 'n2'],
      ['n2', 'n1'],
    ]) {
      const site = new StorageNodes(['n1', 'n2'])
      const { cluster } = site
      const container = {
        image: 'good',
        mounts: [{ type: 'volume', source: 'data', target: '/data' }],
      }
      const on = (constraints) =>
        spec(
          'good',
          { container, placement: { constraints } },
          { labels: { 'skep.volume.copies': '2' } },
        )
      const id = create(cluster, on([`node.hostname==${primary}`]))
      site.advance(8_000)
      update(cluster, id, on([]))
      site.advance(20_000)
      const { losses, warnings } = previewTrustedNodes(cluster.view, managers)
      trust(cluster, managers)
      site.advance(20_000)
      const [group] = cluster.view.all('volume-group')
      if (primary === 'n1') {
        t.match(losses, [{ type: 'copy', name: 'data', node: { id: other } }])
        t.same([group.copies, places(cluster, id)], [[], ['good@n1']])
      } else {
        t.match(warnings, [/Move the data first with "agent volume mv"/])
        t.same([group.primaryId, places(cluster, id)], ['n2', []])
        t.match(
          cluster.view
            .tasksOfService(id)
            .map(({ status }) => status.error)
            .join(),
          /is not a trusted node/,
        )
      }
    }
  },
)

t.test('status suggests the setting until it is set', async (t) => {
  const cluster = open()
  create(cluster, exposed(cluster, 0, [managers]))
  settle(cluster)
  t.same(fleetTrustNotes(cluster.view), [], 'a cluster without a fleet')
  const till = exposed(cluster, 1, [shops], true)
  const labels = { 'com.docker.stack.namespace': 'shop', 'io.skep.stack.each-node': 'true' }
  create(cluster, { ...till, labels: { ...till.labels, ...labels } })
  settle(cluster)
  t.match(fleetTrustNotes(cluster.view), [
    /hold the private keys of service0.internal and can enter the network service0, so/,
  ])
  for (const text of [managers, 'all']) {
    trust(cluster, text)
    t.same(fleetTrustNotes(cluster.view), [])
  }
})

t.test(
  'the setting is refused if a node could fake it, or a manager would ignore it',
  async (t) => {
    const cluster = open()
    for (const text of [
      'node.hostname==n1',
      'engine.labels.a==b',
      'node.ip==10.0.0.1',
      'node.role',
      'node.roles==x',
    ])
      t.throws(() => trust(cluster, text), /which a node cannot fake/, text)
    t.match(previewTrustedNodes(cluster.view, 'node.labels.kind!=shop').warnings, [
      /joins without labels is trusted/,
    ])
    t.match(previewTrustedNodes(cluster.view, 'node.role==manger').warnings, [/No node satisfies/])
    t.ok(levelInUse(cluster.view) < 6)
    cluster.stateLevel = 5
    cluster.restart('n1', { isReboot: false })
    settle(cluster)
    t.throws(() => trust(cluster, managers), /not all managers support trusted nodes/)
  },
)

t.test('a home or a completed job keeps nothing of a central service on a box', async (t) => {
  const home = {
    'skep.ingress.scope': 'node',
    'io.skep.host-paths': JSON.stringify({ node: 'a', paths: {} }),
  }
  const job = {
    container: { image: 'done:100', env: ['PASSWORD=service0'] },
    restart: { condition: 'none' },
  }
  const cases = [
    ...[false, true].map((isGlobal) => (cluster) => {
      const base = exposed(cluster, 0, ['node.id==a'], isGlobal)
      return { ...base, labels: { ...base.labels, ...home } }
    }),
    () => spec('', job, { mode: { type: 'global-job' } }),
    () =>
      spec('', job, { mode: { type: 'replicated-job', maxConcurrent: 4, totalCompletions: 4 } }),
  ]
  for (const wanted of cases) {
    const cluster = open()
    const id = create(cluster, wanted(cluster))
    settle(cluster)
    t.match(storedOn(cluster, 'a'), 'service0')
    const isComplete = ({ status }) => status.state === 'complete'
    const before = cluster.view
      .tasksOfService(id)
      .filter(isComplete)
      .map((task) => task.id)
    trust(cluster, managers)
    settle(cluster)
    t.notMatch(storedOn(cluster, 'a'), 'service0')
    t.ok(
      cluster.view
        .tasksOfService(id)
        .filter(isComplete)
        .every((task) => before.includes(task.id)),
      'no job runs again',
    )
    const { entryCount } = cluster
    settle(cluster)
    t.equal(cluster.entryCount, entryCount, 'the controllers come to rest')
  }
})

t.test('stopping a service does not detach the containers on its network', async (t) => {
  const cluster = open()
  trust(cluster, managers)
  const id = create(cluster, exposed(cluster, 1, [shops], true))
  attach(cluster, 'a', 'service1')
  for (const change of [withStop, withoutStop]) {
    update(cluster, id, change(cluster.view.get('service', id).spec))
    settle(cluster)
  }
  t.equal(cluster.view.count('attachment'), 1)
})

t.test('a node that keeps central data gets neither a backup target nor newer specs', async (t) => {
  const site = new StorageNodes(['n1', 'n2', 'n3'])
  const { cluster } = site
  const data = encodeText('RESTIC_REPOSITORY=/backups\nRESTIC_PASSWORD=honey\n')
  cluster.submit({ type: 'secret.create', spec: { name: 'backup', labels: {}, data } })
  const container = {
    image: 'good',
    env: ['PASSWORD=central'],
    mounts: [{ type: 'volume', source: 'data', target: '/data' }],
  }
  const labels = { 'skep.volume.copies': '2', 'skep.backup.schedule': '0 3 * * *' }
  const on = (constraint) =>
    spec('', { container, placement: { constraints: [constraint] } }, { labels })
  const id = create(cluster, on('node.hostname==n2'))
  site.advance(8_000)
  update(cluster, id, on('node.hostname!=n1'))
  site.advance(20_000)
  const feed = () => new OrderFeed(cluster.view)
  const sent = () => [
    feed().complete('n2').groups[0].backups.length,
    feed().complete('n3').groups[0].tasks.length,
  ]
  t.same(sent(), [1, 1])
  cluster.cut('n2')
  site.advance(40_000)
  trust(cluster, managers)
  site.advance(20_000)
  t.same(sent(), [0, 0])
})

t.test('a change that ends the trust in a node says what the node loses', async (t) => {
  const cluster = open()
  trust(cluster, cloud)
  create(cluster, exposed(cluster, 0, [], true))
  for (const { id, description, status } of cluster.view.all('node')) {
    const network = { ...description.network, routes: [{ destination: '192.168.1.0/24' }] }
    const changed = { ...description, floating: [], network }
    cluster.submit({ type: 'node.describe', id, address: status.address, description: changed })
  }
  cluster.submit({ type: 'address.add', address: '192.168.1.50', constraints: [] })
  settle(cluster)
  t.match(previewTrustedNodes(cluster.view, managers).warnings, [/floating address 192.168.1.50/])
  const { id, version, spec } = cluster.view.get('node', 'c')
  t.match(
    cluster.submit({ type: 'node.update', id, version, spec: { ...spec, labels: {} } }).warnings,
    ['c no longer satisfies --trusted-nodes node.labels.kind==cloud, so it loses task service0.'],
  )
})

t.test('a one-off job runs only on a node that may have its service', async (t) => {
  const cluster = open()
  const [central, local] = [exposed(cluster, 0, []), exposed(cluster, 1, [shops], true)]
  for (const each of [central, local]) create(cluster, each)
  trust(cluster, cloud)
  const options = { serviceId: '', slot: 1, hasDependencies: false, container: {} }
  const run = (of: ServiceSpec, nodeId: string) =>
    create(cluster, oneOffSpec(of, { ...options, suffix: nodeId, nodeId }))
  t.throws(() => run(central, 'a'), /service0 was on a, which is not a trusted node/)
  const jobs = [run(central, 'c'), run(local, 'a')]
  settle(cluster)
  t.same(
    jobs.map((id) => cluster.view.tasksOfService(id)[0].nodeId),
    ['c', 'a'],
  )
})
