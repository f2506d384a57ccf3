// Tests overlay networks in virtual time, from the first command to the state that each node
// receives.

import t from 'tap'
import { present } from '../../../core/base/assert.ts'
import { asId, type NetworkId, type NodeId, type ServiceId } from '../../../core/base/id.ts'
import { numberedRandom } from '../../../core/base/random.ts'
import { runControllers } from '../../../core/control/pipeline.ts'
import type { ServiceSpec } from '../../../core/object/service.ts'
import type { Task } from '../../../core/object/task.ts'
import { trafficProfileLabel } from '../../../core/object/traffic-profile.ts'
import { reportedFeatures } from '../../../core/schedule/features.ts'
import { Store } from '../../../core/store/store.ts'
import { routes as routesTo } from '../status/network-objects.ts'
import {
  addresses,
  checkTold,
  living,
  makeNetwork,
  makeService,
  networkSpec,
  serviceOf,
  serviceSpec,
  subnets,
  tasks,
  update,
} from './support/network-story.ts'
import { plainNetwork, SmallCluster } from './support/small-cluster.ts'

t.test(
  'a service gets a VIP, its tasks get addresses, and its nodes learn about each other',
  async (t) => {
    const cluster = new SmallCluster()
    cluster.startWorker('n2')
    cluster.startWorker('n3')
    const net = makeNetwork(cluster, 'uber-net')
    const network = cluster.view.get('network', net)
    t.same(network?.ipam, [{ subnet: '10.56.1.0/24', gateway: '10.56.1.1' }])
    t.equal(network?.vni, 4097)
    const web = makeService(cluster, serviceSpec('web', [net], { replicas: 2 }))
    t.same(serviceOf(cluster, web).endpoint.virtualIps, [
      { networkId: net, address: '10.56.1.2/24' },
    ])
    cluster.advance(1_000)
    t.same(addresses(tasks(cluster, web)), ['10.56.1.3/24', '10.56.1.4/24'])
    const on = tasks(cluster, web).map(({ nodeId }) => String(nodeId))
    for (const hostname of on) {
      const { overlay } = cluster.worker(hostname)
      const state = overlay.networks.get(net)
      t.match(state?.network, { name: 'uber-net', vni: 4097, isInternal: false })
      t.same(
        [...(state?.endpoints.values() ?? [])].map(({ addresses: [ip], mac, isServing }) => [
          ip,
          mac,
          isServing,
        ]),
        [
          ['10.56.1.3', '02:42:0a:38:01:03', true],
          ['10.56.1.4', '02:42:0a:38:01:04', true],
        ],
      )
      t.same(
        [...(state?.services.values() ?? [])],
        [{ id: web, name: 'web', aliases: [], vips: ['10.56.1.2'] }],
      )
    }
    checkTold(t, cluster, ['n1', 'n2', 'n3'])
    const idle = ['n1', 'n2', 'n3'].find((each) => !on.includes(each)) ?? ''
    t.equal(
      cluster.worker(idle).overlay.networks.size,
      0,
      'a node without a task on the network does not receive the network',
    )
    const { spec } = serviceOf(cluster, web)
    update(cluster, web, { ...spec, labels: { 'skep.dns': 'all' } })
    cluster.advance(1_000)
    for (const hostname of on) {
      const service = cluster.worker(hostname).overlay.networks.get(net)?.services.get(web)
      t.equal(service?.isNamingAll, true, 'a label that is added later also reaches the node')
    }
    cluster.submit({ type: 'service.remove', id: web })
    cluster.advance(2_000)
    for (const hostname of on) t.equal(cluster.worker(hostname).overlay.networks.size, 0)
    checkTold(t, cluster, ['n1', 'n2', 'n3'])
  },
)

t.test(
  'subnet allocation skips conflicting routes, and names them when no range is left',
  async (t) => {
    const cluster = new SmallCluster()
    cluster.startWorker('n1', {
      network: {
        ...plainNetwork,
        routes: [
          { destination: '10.56.0.0/15', interface: 'lan0' },
          { destination: '10.58.1.0/24', interface: 'sk-abcdefghij' },
          { destination: '128.0.0.0/1', interface: 'vpn0' },
        ],
      },
    })
    const first = makeNetwork(cluster, 'first')
    t.equal(cluster.view.get('network', first)?.ipam[0]?.subnet, '10.58.0.0/24')
    const second = makeNetwork(cluster, 'second')
    t.equal(
      cluster.view.get('network', second)?.ipam[0]?.subnet,
      '10.58.1.0/24',
      "the route of Skep's own bridge is not a conflict",
    )
    cluster.submit({ type: 'network.remove', id: first })
    const third = makeNetwork(cluster, 'third')
    t.equal(
      cluster.view.get('network', third)?.ipam[0]?.subnet,
      '10.58.2.0/24',
      'a freed subnet is not reused immediately',
    )
    t.throws(() => makeNetwork(cluster, 'x', subnets('10.57.0.0/16')), {
      message:
        'Pool overlaps with other one on this address space: 10.57.0.0/16 of network x overlaps route 10.56.0.0/15 on lan0 of node n1; choose another --subnet',
    })
    const wide = routesTo('10.0.0.0/8', '172.16.0.0/12', '192.168.0.0/16')
    cluster.startWorker('n1', { network: { ...plainNetwork, routes: wide } })
    t.throws(() => makeNetwork(cluster, 'x'), {
      code: 'resource-exhausted',
      message:
        /no \/24 of the private ranges is free.*route 10.0.0.0\/8 on tun0 of node n1.*--subnet/,
    })
    makeNetwork(cluster, 'far', subnets('198.18.7.0/24'))
  },
)

t.test("a worker's conflicting routes keep a network off that worker only", async (t) => {
  const cluster = new SmallCluster()
  const lan = { destination: '10.0.0.0/9', interface: 'lan0' }
  cluster.startWorker('n2', { network: { ...plainNetwork, routes: [lan] } })
  const first = makeNetwork(cluster, 'first')
  t.equal(
    cluster.view.get('network', first)?.ipam[0]?.subnet,
    '10.192.1.0/24',
    'the allocator avoids the route',
  )
  const all = ['10.0.0.0/9', '10.128.0.0/9', '172.16.0.0/12', '192.168.0.0/16', 'fd00::/8']
  const routes = all.map((destination) => ({ destination, interface: 'lan0' }))
  cluster.startWorker('n2', { network: { ...plainNetwork, routes } })
  const second = makeNetwork(cluster, 'second')
  t.equal(cluster.view.get('network', second)?.ipam[0]?.subnet, '10.56.1.0/24')
  const spec = networkSpec('third', subnets('10.7.0.0/24'))
  const { id, warnings } = cluster.submit({ type: 'network.create', spec })
  t.same(warnings, [
    'Network third overlaps the routes of these nodes, which cannot run tasks on it: n2 (10.0.0.0/9 on lan0).',
  ])
  const web = makeService(cluster, serviceSpec('web', [second, asId(id)], { replicas: 2 }))
  cluster.advance(1_000)
  t.same(
    living(cluster, web).map(({ nodeId, status }) => [String(nodeId), status.state]),
    [
      ['n1', 'running'],
      ['n1', 'running'],
    ],
  )
})

t.test(
  'a subnet that covers a gateway causes a warning, and its node attaches nothing',
  async (t) => {
    const cluster = new SmallCluster()
    cluster.startWorker('n2', { network: { ...plainNetwork, gateways: ['10.7.0.1'] } })
    const spec = networkSpec('own', { attachable: true, ...subnets('10.7.0.0/24') })
    const { id, warnings } = cluster.submit({ type: 'network.create', spec })
    t.same(warnings, [
      'Network own collides with the gateway 10.7.0.1 of node n2. A node cannot both run this network and reach other machines in its subnet, so choose another subnet.',
    ])
    const container = { networkId: asId<NetworkId>(id), containerId: 'c', name: 'c', aliases: [] }
    t.throws(
      () => cluster.submit({ type: 'attachment.create', nodeId: asId<NodeId>('n2'), ...container }),
      { code: 'failed-precondition', message: /would cut n2 off.*gateway 10\.7\.0\.1/ },
    )
  },
)

t.test('a subnet of loopback addresses causes a warning', async (t) => {
  const spec = networkSpec('own', subnets('127.0.1.0/24'))
  t.match(new SmallCluster().submit({ type: 'network.create', spec }).warnings, [/loopback/])
})

t.test('a new pool applies to future networks, once all managers support it', async (t) => {
  const cluster = new SmallCluster()
  const subnetOf = (id: NetworkId) => cluster.view.get('network', id)?.ipam[0]?.subnet
  const setPool = (...defaultAddressPool: readonly string[]) =>
    cluster.submit({ type: 'address-pool.set', defaultAddressPool }).warnings
  const first = makeNetwork(cluster, 'first')
  t.throws(() => setPool('10.20.0.0/16'), { code: 'failed-precondition', message: /agent of n1/ })
  cluster.plugins = reportedFeatures('docker')
  cluster.startWorker('n1')
  const level = cluster.view.cluster()?.stateLevel
  t.match(setPool('192.168.0.0/24'), [/inside the route 192.168.0.0\/24 on eth0 of node n1/])
  for (const range of ['127.0.0.0/8', '224.0.0.0/8', '169.254.0.0/16', '0.0.0.0/0']) {
    t.throws(() => setPool(range), { code: 'bad-request', message: /containers cannot use/ }, range)
  }
  t.throws(() => setPool('10.20.0.0/25'), { message: /smaller than one \/24 network/ })
  t.throws(() => setPool('fd00::/80'), { message: /smaller than one \/64 network/ })
  t.same(setPool('fd00::/48'), [])
  t.match(setPool('8.8.0.0/16'), [/is public/])
  t.same(setPool('10.20.0.0/16'), [])
  cluster.submit({ type: 'address-pool.set', subnetSize: 26 })
  t.equal(subnetOf(makeNetwork(cluster, 'second')), '10.20.0.64/26')
  setPool()
  t.equal(subnetOf(makeNetwork(cluster, 'third')), '10.56.0.64/26')
  t.equal(subnetOf(first), '10.56.1.0/24')
  t.equal(cluster.view.cluster()?.stateLevel, level)
})

t.test('an IPv6 network gets its own subnet of fd00::/8', async (t) => {
  const cluster = new SmallCluster()
  const net = makeNetwork(cluster, 'six', { ipv6: true })
  const [, six] = cluster.view.get('network', net)?.ipam ?? []
  t.match(six?.subnet, /^fd[0-9a-f:]+::\/64$/)
  const web = makeService(cluster, serviceSpec('web', [net]))
  cluster.advance(1_000)
  const [v4, v6] = tasks(cluster, web)[0]?.networks[0]?.addresses ?? []
  t.equal(v4, '10.56.1.3/24')
  t.equal(v6, `${six?.subnet?.replace('/64', '')}3/64`)
  const vips = serviceOf(cluster, web).endpoint.virtualIps.map(({ address }) => address)
  t.same(vips, ['10.56.1.2/24', `${six?.subnet?.replace('/64', '')}2/64`])
  const other = makeNetwork(cluster, 'own', { ipv6: true, ...subnets('fd00:1::/64') })
  t.same(
    cluster.view.get('network', other)?.ipam.map(({ subnet }) => subnet),
    ['10.56.2.0/24', 'fd00:1::/64'],
  )
})

t.test('tasks report a full subnet, and start when addresses become free', async (t) => {
  const cluster = new SmallCluster()
  const net = makeNetwork(cluster, 'tiny', subnets('10.9.0.0/29'))
  const web = makeService(cluster, serviceSpec('web', [net], { replicas: 6 }))
  cluster.advance(1_000)
  // The 8 addresses are used by the network, the gateway, the VIP, 4 tasks and broadcast.
  t.equal(tasks(cluster, web).filter(({ status }) => status.state === 'running').length, 4)
  const waiting = tasks(cluster, web).filter(({ status }) => status.state === 'pending')
  t.equal(waiting.length, 2)
  t.match(
    waiting[0]?.status.error,
    /^network tiny has no free address: all 6 addresses of 10.9.0.0\/29/,
  )
  update(cluster, web, serviceSpec('web', [net], { replicas: 1 }))
  const other = makeService(cluster, serviceSpec('other', [net], { replicas: 2 }))
  cluster.advance(3_000)
  t.same(
    tasks(cluster, other).map(({ status }) => status.state),
    ['running', 'running'],
  )
})

t.test(
  'a node with a conflicting route does not get the network, and pending tasks report the reason',
  async (t) => {
    const cluster = new SmallCluster()
    cluster.startWorker('n2')
    const net = makeNetwork(cluster, 'uber-net')
    const web = makeService(cluster, serviceSpec('web', [net], { replicas: 2 }))
    cluster.advance(1_000)
    t.same(
      living(cluster, web)
        .map(({ nodeId }) => String(nodeId))
        .sort(),
      ['n1', 'n2'],
    )
    const routes = [{ destination: '10.56.1.0/24', interface: 'eth0' }]
    cluster.startWorker('n2', { network: { ...plainNetwork, routes } })
    cluster.advance(5_000)
    t.same(
      living(cluster, web).map(({ nodeId, status }) => [String(nodeId), status.state]),
      [
        ['n1', 'running'],
        ['n1', 'running'],
      ],
      'the tasks moved to another node',
    )
    t.equal(cluster.worker('n2').overlay.networks.size, 0)
    cluster.startWorker('n1', { network: { ...plainNetwork, missing: ['no /dev/net/tun: x'] } })
    cluster.advance(5_000)
    const errors = living(cluster, web).map(({ status }) => status.error)
    t.match(errors[0], /^no suitable node \(network not available on 2 nodes\): /)
    t.match(errors[0], /node n1 does not support overlay networks: no \/dev\/net\/tun: x/)
    t.match(errors[0], /network uber-net overlaps 10.56.1.0\/24 on eth0 of node n2/)
  },
)

t.test(
  "an update adds and removes a service's networks, and a VIP is kept while its network is in use",
  async (t) => {
    const cluster = new SmallCluster()
    const [one, two] = [makeNetwork(cluster, 'one'), makeNetwork(cluster, 'two')]
    const web = makeService(cluster, serviceSpec('web', [one]))
    cluster.advance(1_000)
    const vips = (): readonly string[] =>
      serviceOf(cluster, web).endpoint.virtualIps.map(({ address }) => address)
    t.same(vips(), ['10.56.1.2/24'])
    update(cluster, web, serviceSpec('web', [one, two]))
    cluster.advance(10_000)
    t.same(vips(), ['10.56.1.2/24', '10.56.2.2/24'])
    t.equal(living(cluster, web)[0]?.networks.length, 2)
    update(cluster, web, serviceSpec('web', [two]))
    t.same(vips(), ['10.56.1.2/24', '10.56.2.2/24'], 'the old task still uses the network')
    cluster.advance(10_000)
    t.same(vips(), ['10.56.2.2/24'])
    t.throws(() => cluster.submit({ type: 'network.remove', id: two }), {
      code: 'failed-precondition',
      message: `network ${two} is in use by service ${web}`,
    })
    cluster.submit({ type: 'network.remove', id: one })
    update(cluster, web, serviceSpec('web', [two], { endpoint: { mode: 'dnsrr', ports: [] } }))
    t.same(vips(), [])
    cluster.advance(10_000)
    checkTold(t, cluster, ['n1'])
  },
)

t.test('the addresses of a lost node are not reused until the node returns', async (t) => {
  const cluster = new SmallCluster()
  cluster.startWorker('n2')
  const net = makeNetwork(cluster, 'small', subnets('10.9.0.0/28'))
  const web = makeService(cluster, serviceSpec('web', [net], { replicas: 2 }))
  cluster.advance(1_000)
  const lost = living(cluster, web).find(({ nodeId }) => String(nodeId) === 'n2')
  cluster.cut('n2')
  cluster.advance(10_000)
  const endpoint = () =>
    cluster
      .worker('n1')
      .overlay.networks.get(net)
      ?.endpoints.get(lost?.id ?? '')
  t.equal(endpoint()?.isServing, false, 'open connections continue, but new ones avoid the node')
  cluster.advance(10_000)
  t.equal(endpoint(), undefined)
  cluster.submit({ type: 'service.remove', id: web })
  cluster.advance(10_000)
  t.ok(cluster.view.get('task', lost?.id ?? ''), 'the task is kept to reserve its addresses')
  // The 14 host addresses are used by the gateway, the lost task, the VIP and 11 tasks.
  const full = makeService(cluster, serviceSpec('full', [net], { replicas: 12 }))
  cluster.advance(2_000)
  const given = addresses(tasks(cluster, full))
  t.equal(given.length, 11)
  t.notOk(given.includes(addresses(lost === undefined ? [] : [lost])[0] ?? ''))
  cluster.repair('n2')
  cluster.advance(5_000)
  t.equal(cluster.view.get('task', lost?.id ?? ''), undefined)
  t.equal(addresses(living(cluster, full)).length, 12, 'the address is free after the node returns')
  checkTold(t, cluster, ['n1', 'n2'])
})

t.test('nodes learn that the links between them are metered', async (t) => {
  const cluster = new SmallCluster()
  cluster.startWorker('n2')
  makeService(cluster, serviceSpec('web', [makeNetwork(cluster, 'net')], { replicas: 2 }))
  for (const link of ['metered', 'lan']) {
    cluster.advance(1_000)
    const { version, spec } = present(cluster.view.cluster(), 'the cluster')
    const labels = { [trafficProfileLabel]: link }
    cluster.submit({ type: 'cluster.update', version, spec: { ...spec, labels } })
    cluster.advance(1_000)
    const { isMetered = false } = cluster.worker('n2').overlay.nodes.get(asId<NodeId>('n1')) ?? {}
    t.equal(isMetered, link === 'metered')
  }
})

t.test('an orphaned task keeps a nameless endpoint until it is replaced', async (t) => {
  const cluster = new SmallCluster()
  cluster.startWorker('n2')
  const net = makeNetwork(cluster, 'net')
  const pin = (spec: ServiceSpec, ...constraints: string[]): ServiceSpec => ({
    ...spec,
    task: {
      ...spec.task,
      placement: { constraints, preferences: [], platforms: [], maxReplicas: 0 },
    },
  })
  makeService(cluster, pin(serviceSpec('client', [net]), 'node.hostname==n1'))
  const db = makeService(cluster, pin(serviceSpec('db', [net]), 'node.hostname==n2'))
  cluster.advance(1_000)
  const id = tasks(cluster, db)[0]?.id ?? ''
  const endpoint = () => cluster.worker('n1').overlay.networks.get(net)?.endpoints.get(id)
  const before = endpoint()
  cluster.cut('n2')
  cluster.advance(60_000)
  t.equal(cluster.view.get('task', id)?.status.state, 'orphaned')
  t.match(endpoint(), { addresses: before?.addresses, orphanOf: db, isServing: false })
  t.same([endpoint()?.serviceId, endpoint()?.names], [undefined, []], 'DNS does not list it')
  checkTold(t, cluster, ['n1'])
  cluster.repair('n2')
  cluster.advance(5_000)
  t.same(endpoint(), before)

  cluster.cut('n2')
  cluster.advance(60_000)
  update(cluster, db, pin(serviceOf(cluster, db).spec))
  cluster.advance(5_000)
  t.equal(living(cluster, db).length, 1)
  t.equal(endpoint(), undefined)
  checkTold(t, cluster, ['n1'])
})

t.test('removing a node removes its tasks and frees their addresses', async (t) => {
  const cluster = new SmallCluster()
  cluster.startWorker('n2')
  const net = makeNetwork(cluster, 'small', subnets('10.9.0.0/29'))
  const web = makeService(cluster, serviceSpec('web', [net], { replicas: 4 }))
  cluster.advance(1_000)
  t.equal(living(cluster, web).filter(({ nodeId }) => String(nodeId) === 'n2').length, 2)
  cluster.cut('n2')
  cluster.submit({ type: 'service.remove', id: web })
  cluster.advance(10_000)
  t.equal(tasks(cluster, web).length, 2, 'the state of the lost tasks is unknown')
  cluster.submit({ type: 'node.remove', id: asId<NodeId>('n2'), force: true })
  cluster.advance(100)
  t.equal(tasks(cluster, web).length, 0)
  const full = makeService(cluster, serviceSpec('full', [net], { replicas: 4 }))
  cluster.advance(2_000)
  t.equal(addresses(living(cluster, full)).length, 4)

  cluster.startWorker('n3')
  const more = makeService(cluster, serviceSpec('more', [], { replicas: 6 }))
  cluster.advance(2_000)
  const lost = living(cluster, more).filter(({ nodeId }) => String(nodeId) === 'n3')
  t.ok(lost.length > 0)
  cluster.submit({ type: 'node.remove', id: asId<NodeId>('n3'), force: true })
  cluster.advance(2_000)
  t.same(
    living(cluster, more).map(({ nodeId, status }) => `${nodeId} ${status.state}`),
    Array(6).fill('n1 running'),
    'the tasks of a node that was Ready are replaced immediately',
  )
  for (const { id } of lost) t.equal(cluster.view.get('task', id)?.status.state, 'orphaned')
})

t.test('tasks of a removed node that an older manager left behind are deleted', async (t) => {
  const store = new Store()
  const draft = store.draft({ index: 1, nowMs: 1_000 })
  const [serviceId, networkId] = [asId<ServiceId>('gone'), asId<NetworkId>('net')]
  const common = { kind: 'task', serviceId, serviceName: 'gone', serviceLabels: {} } as const
  const spec = { container: { image: 'good' }, networks: [], forceUpdate: 0 }
  draft.put<Task>({
    ...common,
    id: asId('stuck'),
    slot: 1,
    nodeId: asId('removed'),
    spec,
    specVersion: 1,
    ports: [],
    networks: [{ networkId, addresses: ['10.9.0.3/29'], aliases: [] }],
    status: { state: 'running', atMs: 1, message: 'started' },
    desiredState: 'remove',
  })
  const random = numberedRandom(1)
  runControllers(draft, { services: [serviceId], random, wake: () => undefined })
  t.equal(draft.get('task', 'stuck'), undefined)
})

t.test(
  'standalone containers keep addresses on attachable networks until they or their node are removed',
  async (t) => {
    const cluster = new SmallCluster()
    cluster.startWorker('n2')
    const net = makeNetwork(cluster, 'open', { attachable: true })
    const closed = makeNetwork(cluster, 'closed')
    const attach = (nodeId: string, networkId: NetworkId, wanted: readonly string[] = []) =>
      cluster.submit({
        type: 'attachment.create',
        nodeId: asId<NodeId>(nodeId),
        networkId,
        containerId: 'c1',
        name: 'tool',
        aliases: ['hammer'],
        wanted,
      }).id
    t.throws(() => attach('n2', closed), {
      code: 'permission-denied',
      message: 'network closed not manually attachable',
    })
    const id = attach('n2', net)
    t.equal(attach('n2', net), id, 'a repeated request returns the same attachment')
    t.throws(() => attach('n1', net, ['10.56.1.2']), {
      code: 'conflict',
      message: 'Address already in use',
    })
    attach('n1', net, ['10.56.1.77'])
    cluster.advance(10)
    const endpoint = cluster.worker('n1').overlay.networks.get(net)?.endpoints.get(id)
    t.match(endpoint, { addresses: ['10.56.1.2'], names: ['tool', 'hammer'], isServing: true })
    cluster.submit({
      type: 'attachment.update',
      nodeId: asId<NodeId>('n2'),
      id: asId(id),
      mac: '02:00:00:00:00:09',
    })
    cluster.advance(10)
    t.equal(
      cluster.worker('n1').overlay.networks.get(net)?.endpoints.get(id)?.mac,
      '02:00:00:00:00:09',
    )
    t.throws(() => cluster.submit({ type: 'network.remove', id: net }), {
      code: 'failed-precondition',
    })
    cluster.leave('n2', { isShutDown: true })
    t.throws(() => cluster.submit({ type: 'network.remove', id: net }), /which is down.*node rm n2/)
    cluster.submit({ type: 'node.remove', id: asId<NodeId>('n2'), force: true })
    cluster.advance(10)
    t.equal(cluster.view.get('attachment', id), undefined)
    const state = cluster.worker('n1').overlay
    t.equal(state.networks.get(net)?.endpoints.size, 1)
    t.equal(
      state.nodes.has(asId<NodeId>('n2')),
      false,
      'the removed node is no longer in the overlay state',
    )
  },
)

t.test("a service's network driver options cause a warning that they have no effect", async (t) => {
  const cluster = new SmallCluster()
  const target = makeNetwork(cluster, 'net1')
  const wanted = serviceSpec('web', [])
  const networks = [{ target, driverOptions: { a: '1', b: '2' } }]
  const spec = { ...wanted, task: { ...wanted.task, networks } }
  const { warnings } = cluster.submit({ type: 'service.create', spec })
  t.same(warnings, ['These driver options of network net1 have no effect: a, b.'])
})

t.test('other nodes receive only the data path address of a node that has one', async (t) => {
  const cluster = new SmallCluster()
  const addresses = ['192.168.0.2', '10.9.0.2']
  const network = { ...plainNetwork, addresses, dataPathAddress: '10.9.0.2' }
  cluster.startWorker('n2', { network })
  makeService(cluster, serviceSpec('web', [makeNetwork(cluster, 'net1')], { replicas: 2 }))
  cluster.advance(1_000)
  const nodes = cluster.worker('n1').overlay.nodes
  t.same(nodes.get(asId<NodeId>('n2'))?.addresses, ['10.9.0.2'])
})
