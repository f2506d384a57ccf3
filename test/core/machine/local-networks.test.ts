// Tests networks that connect only the containers of one node, in virtual time.

import t from 'tap'
import { createAddressBook } from '../../../core/allocate/addresses.ts'
import { present } from '../../../core/base/assert.ts'
import { asId, type NetworkId, type TaskId } from '../../../core/base/id.ts'
import type { OverlayEndpoint } from '../../../core/dispatch/overlay.ts'
import { OverlayTable } from '../../../core/dispatch/overlay-table.ts'
import type { NetworkSpec } from '../../../core/object/network.ts'
import type { ServiceSpec } from '../../../core/object/service.ts'
import { reportedFeatures } from '../../../core/schedule/features.ts'
import { conditionsOf } from '../../../core/status/conditions.ts'
import { findNetworkConditions } from '../../../core/status/network-conditions.ts'
import { Store } from '../../../core/store/store.ts'
import {
  addresses,
  checkTold,
  living,
  makeNetwork,
  makeService,
  serviceOf,
  serviceSpec,
  subnets,
} from './support/network-story.ts'
import { plainNetwork, SmallCluster } from './support/small-cluster.ts'

const boxes = ['a', 'b', 'c']
const bridge = { driver: { name: 'bridge', options: {} }, attachable: true }

function openShops(more: Partial<NetworkSpec> = {}): { cluster: SmallCluster; net: NetworkId } {
  const cluster = new SmallCluster()
  cluster.plugins = reportedFeatures('docker')
  for (const box of boxes) cluster.startWorker(box)
  return { cluster, net: makeNetwork(cluster, 'shop', { ...bridge, ...more }) }
}

function onBoxes(
  name: string,
  networks: readonly NetworkId[],
  constraint = 'node.role==worker',
): ServiceSpec {
  const spec = serviceSpec(name, networks, { mode: { type: 'global' } })
  return { ...spec, task: { ...spec.task, placement: { constraints: [constraint] } } }
}

function endpointsOn(
  cluster: SmallCluster,
  box: string,
  net: NetworkId,
): readonly OverlayEndpoint[] {
  return [...(cluster.worker(box).overlay.networks.get(net)?.endpoints.values() ?? [])]
}

function attach(
  cluster: SmallCluster,
  box: string,
  networkId: NetworkId,
  wanted: string[] = [],
): void {
  const nodeId = cluster.worker(box).id
  cluster.submit({
    type: 'attachment.create',
    nodeId,
    networkId,
    containerId: 'c',
    name: 'tool',
    aliases: [],
    wanted,
  })
}

t.test('a node receives its own endpoints, and nothing about other nodes', async (t) => {
  const { cluster, net } = openShops()
  makeService(cluster, onBoxes('db', [net]))
  makeService(cluster, onBoxes('kiosk', [net], 'node.hostname==b'))
  attach(cluster, 'c', net)
  cluster.advance(1_000)
  const owners = boxes.map((box) => endpointsOn(cluster, box, net).map(({ nodeId }) => nodeId))
  t.same(owners, [['a'], ['b', 'b'], ['c', 'c']])
  for (const name of ['n1', ...boxes]) t.equal(cluster.worker(name).overlay.nodes.size, 0, name)
  const { services } = present(cluster.worker('a').overlay.networks.get(net), 'the network')
  t.equal(services.size, 2, 'the name of a missing service is not left to other resolvers')
  checkTold(t, cluster, ['n1', ...boxes])
})

t.test('an event on one box changes nothing for the other boxes or the relay', async (t) => {
  const { cluster, net } = openShops()
  makeService(cluster, onBoxes('db', [net]))
  cluster.advance(1_000)
  const before = ['n1', 'a'].map((name) => ({ name, state: cluster.worker(name).overlay }))
  for (const act of [
    () => cluster.kill(present(endpointsOn(cluster, 'b', net)[0], 'a task').id, 1),
    () => cluster.cut('b'),
    () => cluster.repair('b'),
    () => cluster.startWorker('d'),
    () => attach(cluster, 'c', net),
    () => cluster.leave('d'),
  ]) {
    act()
    cluster.advance(60_000)
    for (const { name, state } of before) t.equal(cluster.worker(name).overlay, state, `${act}`)
  }
  checkTold(t, cluster, ['n1', ...boxes])
})

t.test('only a shared network makes nodes known to each other', async (t) => {
  const { cluster, net } = openShops()
  makeService(cluster, onBoxes('db', [net]))
  const shared = makeNetwork(cluster, 'shared')
  const id = makeService(cluster, onBoxes('sync', [net, shared], 'node.hostname!=c'))
  const peers = (): readonly string[] =>
    boxes.map((box) => [...cluster.worker(box).overlay.nodes.keys()].sort().join())
  cluster.advance(1_000)
  t.same(peers(), ['a,b,n1', 'a,b,n1', ''])
  t.ok(endpointsOn(cluster, 'a', net).every(({ nodeId }) => nodeId === 'a'))
  cluster.submit({ type: 'service.remove', id })
  cluster.advance(20_000)
  t.same(peers(), ['', '', ''])
})

t.test('the endpoints of a node that is restarting or down keep their names', async (t) => {
  const { cluster, net } = openShops()
  const serviceId = makeService(cluster, onBoxes('db', [net]))
  attach(cluster, 'a', net)
  cluster.advance(1_000)
  const told = (): unknown =>
    new OverlayTable(cluster.view).open(cluster.worker('a').id).networks[0]?.endpoints
  cluster.stopAgent('a')
  t.match(told(), [{ serviceId, isServing: true }, { isServing: true }])
  cluster.advance(600_000)
  t.equal(cluster.view.get('node', 'a')?.status.state, 'down')
  t.match(told(), [{ serviceId, names: [/^db\.a\./] }, { isServing: true }])
  cluster.restart('a', { isReboot: true })
  cluster.advance(20_000)
  t.match(endpointsOn(cluster, 'a', net), [{ serviceId, isServing: true }], 'after an offline boot')
  const worker = cluster.worker('a')
  let { overlay } = worker
  Object.defineProperty(worker, 'overlay', {
    get: () => overlay,
    set: (state) => {
      overlay = state
      t.match(endpointsOn(cluster, 'a', net), [{ serviceId, isServing: true }], 'while it returns')
    },
  })
  cluster.repair('a')
  cluster.advance(20_000)
})

t.test('a new leader does not connect the nodes of a removed local network', async (t) => {
  const { cluster, net } = openShops()
  const id = makeService(cluster, onBoxes('db', [net]))
  cluster.advance(1_000)
  for (const box of boxes) cluster.cut(box)
  cluster.submit({ type: 'service.remove', id })
  cluster.submit({ type: 'network.remove', id: net })
  t.same(new OverlayTable(cluster.view).open(cluster.worker('a').id).nodes, [])
})

t.test('an older agent gets neither a task nor a container on a local network', async (t) => {
  const { cluster, net } = openShops()
  cluster.plugins = []
  cluster.startWorker('old')
  const id = makeService(cluster, onBoxes('db', [net]))
  cluster.advance(1_000)
  const error = /node old is too old for the node-local network shop: upgrade the agent/
  const waiting = () => living(cluster, id).filter(({ status }) => status.state !== 'running')
  t.match(waiting(), [{ nodeId: 'old', status: { error } }])
  t.throws(() => attach(cluster, 'old', net), error)
  cluster.plugins = reportedFeatures('docker')
  cluster.restart('old', { isReboot: false })
  cluster.advance(1_000)
  t.same(waiting(), [])
})

t.test('only a replicated service on a local network causes a warning', async (t) => {
  const { cluster, net } = openShops()
  const warningsOf = (spec: ServiceSpec) =>
    cluster.submit({ type: 'service.create', spec }).warnings
  t.match(warningsOf(serviceSpec('web', [net])), [
    /task of web finds only the containers on its own node/,
  ])
  t.same(warningsOf(onBoxes('db', [net])), [])
  t.same(warningsOf(serviceSpec('api', [makeNetwork(cluster, 'shared')])), [])
})

t.test('a shop whose LAN collides with the subnet is named, and affects no other', async (t) => {
  const { cluster, net } = openShops(subnets('10.9.0.0/24'))
  const id = makeService(cluster, onBoxes('db', [net]))
  const routes = [{ destination: '10.9.0.0/24', interface: 'eth0' }]
  cluster.startWorker('odd', { network: { ...plainNetwork, addresses: ['10.9.0.10'], routes } })
  cluster.startWorker('late')
  cluster.advance(1_000)
  const running = living(cluster, id).filter(({ status }) => status.state === 'running')
  t.same(running.map(({ nodeId }) => nodeId).sort(), [...boxes, 'late'])
  t.match(findNetworkConditions(cluster.view), [{ message: /collides with .* of node odd\./ }])
})

t.test('every node can give a standalone container the same address and MAC', async (t) => {
  const { cluster, net } = openShops(subnets('10.9.0.0/24'))
  const mac = '06:00:00:00:00:01'
  for (const box of boxes) attach(cluster, box, net, ['10.9.0.2'])
  for (const { id, nodeId } of cluster.view.all('attachment'))
    cluster.submit({ type: 'attachment.update', id, nodeId, mac })
  for (const box of boxes)
    t.match(endpointsOn(cluster, box, net), [{ addresses: ['10.9.0.2'], mac }])
  const id = makeService(cluster, onBoxes('db', [net]))
  t.equal(serviceOf(cluster, id).endpoint.virtualIps[0]?.address, '10.9.0.3/24')
  t.same(addresses(living(cluster, id)), Array(3).fill('10.9.0.4/24'))
})

t.test('a replica that starts first on another node gets an address of its own', async (t) => {
  const { cluster, net } = openShops()
  const id = makeService(cluster, serviceSpec('web', [net]))
  cluster.advance(1_000)
  const old = present(living(cluster, id)[0], 'the task')
  const draft = new Store().draft({ index: 1, nowMs: cluster.nowMs })
  for (const kind of ['node', 'network', 'service', 'task'] as const)
    for (const object of cluster.view.all(kind)) draft.put(object)
  t.has(old, { nodeId: 'a', networks: [{ addresses: ['10.56.1.3/24'] }] })
  const next = { ...old, id: asId<TaskId>('next'), nodeId: cluster.worker('b').id }
  t.has(createAddressBook(draft).attach(next), [{ addresses: ['10.56.1.4/24'] }])
})

t.test(
  'a box that runs out of addresses is reported with the remedy, and blocks no other',
  async (t) => {
    const labels = { 'com.docker.stack.namespace': 'shop' }
    const { cluster, net } = openShops({ ...subnets('10.9.0.0/30'), labels })
    attach(cluster, 'a', net)
    const id = makeService(cluster, {
      ...onBoxes('db', [net]),
      endpoint: { mode: 'dnsrr', ports: [] },
    })
    cluster.advance(120_000)
    const states = living(cluster, id).map(({ nodeId, status }) => `${nodeId} ${status.state}`)
    t.same(states.sort(), ['a pending', 'b running', 'c running'])
    t.match(
      JSON.stringify(conditionsOf(cluster.view, { nowMs: cluster.nowMs })),
      /on a is pending: network shop has no free address: all 2 addresses.*larger subnet under .+ipam/,
    )
  },
)
