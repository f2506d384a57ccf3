// Tests in virtual time what the managers do for nodes behind NAT: they relay overlay traffic, share
// their outside addresses, and report nodes that cannot reach each other.

import t from 'tap'
import { present } from '../../../core/base/assert.ts'
import { asId, type NetworkId, type NodeId } from '../../../core/base/id.ts'
import { below, numberedRandom } from '../../../core/base/random.ts'
import type { Node } from '../../../core/object/node.ts'
import type { Task } from '../../../core/object/task.ts'
import { conditionsOf } from '../../../core/status/conditions.ts'
import { outsideAddressesOf } from '../../../core/store/outside-addresses.ts'
import type { View } from '../../../core/store/view.ts'
import { plainNetwork, SmallCluster } from './support/small-cluster.ts'

const idOf = (name: string): NodeId => asId<NodeId>(name)
const n1 = idOf('n1')

function openCluster(...workers: readonly string[]): SmallCluster {
  const cluster = new SmallCluster()
  for (const name of workers) cluster.startWorker(name)
  cluster.advance(1_000)
  return cluster
}

function makeNetwork(cluster: SmallCluster, name: string): NetworkId {
  const spec = {
    name,
    labels: {},
    driver: { name: 'overlay', options: {} },
    ipv6: false,
    internal: false,
    attachable: false,
    ingress: false,
    ipam: { driver: { name: 'default', options: {} }, configs: [] },
  }
  return asId<NetworkId>(cluster.submit({ type: 'network.create', spec }).id)
}

/** Runs one task on the node, and returns a function that removes it. */
function runOn(cluster: SmallCluster, node: string, target: NetworkId): () => void {
  const task = {
    container: { image: 'good' },
    networks: [{ target }],
    placement: { constraints: [`node.hostname==${node}`], preferences: [], platforms: [] },
    forceUpdate: 0,
  }
  const mode = { type: 'replicated', replicas: 1 } as const
  const spec = { name: `${node}-${target}`, labels: {}, mode, task }
  const { id } = cluster.submit({ type: 'service.create', spec })
  cluster.advance(1_000)
  return () => {
    cluster.submit({ type: 'service.remove', id: asId(id) })
    cluster.advance(20_000)
  }
}

const knownTo = (cluster: SmallCluster, name: string): readonly string[] =>
  [...cluster.worker(name).overlay.nodes.keys()].sort()

const statusOf = (cluster: SmallCluster, view: View = cluster.view) =>
  conditionsOf(view, { nowMs: cluster.nowMs })

t.test('a manager without tasks knows the nodes of networks that span nodes', async (t) => {
  const cluster = openCluster('n2', 'n3', 'n4')
  const [shared, lonely] = [makeNetwork(cluster, 'shared'), makeNetwork(cluster, 'lonely')]
  runOn(cluster, 'n2', shared)
  runOn(cluster, 'n4', lonely)
  t.same(knownTo(cluster, 'n1'), [], 'no traffic leaves a node yet')
  const remove = runOn(cluster, 'n3', shared)
  t.same(knownTo(cluster, 'n1'), ['n1', 'n2', 'n3'])
  t.equal(cluster.worker('n1').overlay.networks.size, 0)
  cluster.changeLeader()
  cluster.advance(1_000)
  t.same(knownTo(cluster, 'n1'), ['n1', 'n2', 'n3'])
  cluster.cut('n3')
  cluster.advance(10_000)
  t.has(cluster.worker('n1').overlay.nodes.get(idOf('n3')), { isDown: true })
  cluster.repair('n3')
  remove()
  t.same(knownTo(cluster, 'n1'), [])
})

t.test('after any change, nodes that share a network are known to the manager', async (t) => {
  const random = numberedRandom(3)
  const names = ['n1', 'n2', 'n3', 'n4']
  const cluster = openCluster(...names.slice(1))
  const networks = ['a', 'b', 'c'].map((name) => makeNetwork(cluster, name))
  const places = networks.flatMap((network) => names.map((node) => ({ network, node })))
  const running = new Map<(typeof places)[number], () => void>()
  for (let step = 0; step < 60; step++) {
    const place = present(places[below(random, places.length)], 'a place')
    running.get(place)?.()
    if (!running.delete(place)) running.set(place, runOn(cluster, place.node, place.network))
    const members = [...Map.groupBy(running.keys(), ({ network }) => network).values()]
      .filter((all) => all.length > 1 || all[0]?.node === 'n1')
      .flatMap((all) => ['n1', ...all.map(({ node }) => node)])
    t.same(knownTo(cluster, 'n1'), [...new Set(members)].sort(), `step ${step}`)
  }
})

function reportAddress(cluster: SmallCluster, name: string, ...addresses: readonly string[]): void {
  const outsideAddresses = addresses.map((address) => ({ id: n1, address }))
  cluster.startWorker(name, { reported: { outsideAddresses } })
  cluster.advance(1_000)
}

t.test("every node learns a manager's outside address from the node that uses it", async (t) => {
  const cluster = openCluster('n2')
  t.same(cluster.worker('n2').outsideAddresses, [])
  reportAddress(cluster, 'n3', '203.0.113.7:2377')
  const expected = [{ id: n1, address: '203.0.113.7:2377' }]
  t.same(cluster.worker('n2').outsideAddresses, expected)
  cluster.changeLeader()
  cluster.startWorker('n4')
  cluster.advance(1_000)
  t.same(cluster.worker('n4').outsideAddresses, expected)
  cluster.submit({ type: 'node.remove', id: idOf('n3'), force: true })
  t.same(cluster.worker('n2').outsideAddresses, [])
})

t.test('an address that is useless on other machines is not shared', async (t) => {
  const useless = ['10.0.0.1:2377', '127.0.0.1:9', 'localhost:9', '[fe80::1%eth0]:2377']
  for (const address of [...useless, `${'a'.repeat(200)}:2377`]) {
    const cluster = openCluster()
    reportAddress(cluster, 'n2', address)
    t.same(outsideAddressesOf(cluster.view), [], address.slice(0, 20))
  }
})

t.test('one node cannot displace the address that other nodes use', async (t) => {
  const cluster = openCluster()
  for (const name of ['n2', 'n3']) reportAddress(cluster, name, '203.0.113.7:2377')
  reportAddress(cluster, 'n4', ...['1', '1', '1', '2', '2', '2'].map((last) => `192.0.2.${last}:1`))
  const addresses = outsideAddressesOf(cluster.view).map(({ address }) => address)
  t.same(addresses, ['203.0.113.7:2377', '192.0.2.2:1'])
})

function withNodes(view: View, nodes: readonly Node[]): View {
  const all = (kind: 'node'): readonly Node[] => (kind === 'node' ? nodes : view.all(kind))
  return new Proxy(view, {
    get: (_, key: keyof View) => (key === 'all' ? all : view[key].bind(view)),
  })
}

t.test('a note names a manager whose public address the nodes behind NAT lack', async (t) => {
  const cluster = openCluster('n2')
  const notesWith = (managerAddress: string): readonly string[] => {
    const { view } = cluster
    const nodes = view.all('node').map((it) => (it.id === 'n2' ? { ...it, managerAddress } : it))
    return (statusOf(cluster, withNodes(view, nodes)).notes ?? []).map(({ text }) => text)
  }
  t.same(notesWith('192.168.0.2:2377'), [], 'no node is behind NAT')
  reportAddress(cluster, 'n3', '203.0.113.7:2377')
  t.same(notesWith('192.168.0.2:2377'), [
    'Some nodes reach n1 through NAT, but know only the private address of n2, so they cannot switch to another manager. For one of those nodes, run "agent node exec NODE agent reconnect ADDRESS" with the public address of n2.',
  ])
  t.same(notesWith('203.0.113.8:2377'), [])
  t.same(notesWith('10.77.0.52:2377'), [], "the address is that of the manager's router")
})

function reportUnreachable(
  cluster: SmallCluster,
  name: string,
  ...others: readonly string[]
): void {
  cluster.startWorker(name, { reported: { unreachableNodes: others.map(idOf) } })
  cluster.advance(1_000)
}

t.test('a ready node that no other node reaches is one problem', async (t) => {
  const cluster = openCluster('n2', 'n3', 'n4')
  reportUnreachable(cluster, 'n2', 'n4')
  const sinceMs = present(cluster.view.get('node', idOf('n2')), 'n2').updatedAtMs
  cluster.advance(5_000)
  reportUnreachable(cluster, 'n3', 'n4')
  reportUnreachable(cluster, 'n4', 'n2', 'n3', 'gone')
  const { conditions } = statusOf(cluster)
  t.equal(conditions.length, 1)
  t.has(conditions[0], {
    id: 'overlay:n4',
    kind: 'overlay',
    sinceMs,
    message:
      'n4 is Ready, but its containers cannot reach those on n2 and n3, directly or through a manager.',
  })
  cluster.cut('n4')
  cluster.advance(30_000)
  const kinds = statusOf(cluster).conditions.map(({ kind }) => kind)
  t.same(kinds, ['node'], 'a node that is down is reported only once')
})

t.test('a worker that cannot reach a manager is named before the manager', async (t) => {
  const cluster = openCluster('n2')
  reportUnreachable(cluster, 'n2', 'n1')
  t.same(
    statusOf(cluster).conditions.map(({ id }) => id),
    ['overlay:n2'],
  )
})

t.test('a node that has missed the change of all managers is not expected to return', async (t) => {
  const cluster = openCluster('n2')
  cluster.cut('n2')
  cluster.advance(30_000)
  const { view, nowMs } = cluster
  t.match(statusOf(cluster).conditions[0]?.help, /^n2 rejoins automatically/)
  const nodes = view.all('node').map((it) => (it.id === n1 ? { ...it, createdAtMs: nowMs } : it))
  t.match(statusOf(cluster, withNodes(view, nodes)).conditions[0]?.help, /agent reconnect ADDRESS"/)
})

for (const wide of ['10.0.0.0/8', '10.56.0.0/16', '10.56.0.0/23']) {
  t.test(`a VPN's route ${wide} neither stops a task nor prevents its restart`, async (t) => {
    const cluster = openCluster('n2', 'n3')
    const network = makeNetwork(cluster, 'net')
    const addRoute = (name: string, ...destinations: readonly string[]): void => {
      const routes = destinations.map((destination) => ({ destination, interface: 'vpn0' }))
      cluster.startWorker(name, { network: { ...plainNetwork, routes } })
      cluster.advance(20_000)
    }
    const running = (): readonly Task[] =>
      cluster.view.all('task').filter(({ status }) => status.state === 'running')
    runOn(cluster, 'n2', network)
    const [first] = running()
    for (const name of ['n2', 'n3']) addRoute(name, wide)
    runOn(cluster, 'n3', network)
    t.same(
      running().map(({ id }) => id),
      [first?.id],
      'a node without the network does not get it',
    )
    t.has(statusOf(cluster).conditions, [{ kind: 'network' }])
    cluster.kill(present(first, 'the task').id, 1)
    cluster.advance(20_000)
    t.same(
      running().map(({ id, nodeId }) => [id === first?.id, nodeId]),
      [[false, 'n2']],
    )
    addRoute('n2', wide, cluster.view.get('network', network)?.ipam[0]?.subnet ?? '')
    t.same(running(), [], 'a route for the subnet itself does stop the task')
    t.match(statusOf(cluster).conditions[0]?.message, /route 10\.56\.1\.0\/24 on vpn0 of node n2/)
  })
}

t.test("a task leaves a node whose new gateway lies in the task's network", async (t) => {
  const cluster = openCluster('n2')
  runOn(cluster, 'n2', makeNetwork(cluster, 'net'))
  t.equal(cluster.worker('n2').overlay.networks.size, 1)
  const routes = [{ destination: '10.56.0.0/16', interface: 'eth0' }]
  cluster.startWorker('n2', { network: { ...plainNetwork, routes, gateways: ['10.56.1.254'] } })
  cluster.advance(20_000)
  t.equal(cluster.worker('n2').overlay.networks.size, 0)
})
