// Tests that invalid node reports are harmless if an older manager has stored or forwarded them.
// Such data can stay in the log for years.

import t from 'tap'
import { asId, type NetworkId, type NodeId, type TaskId } from '../../../core/base/id.ts'
import { completeMesh } from '../../../core/dispatch/mesh-changes.ts'
import { applyOverlay, emptyOverlay } from '../../../core/dispatch/overlay.ts'
import { OverlayTable } from '../../../core/dispatch/overlay-table.ts'
import type { Network } from '../../../core/object/network.ts'
import type { Node } from '../../../core/object/node.ts'
import type { Service } from '../../../core/object/service.ts'
import type { Task } from '../../../core/object/task.ts'
import { Store } from '../../../core/store/store.ts'

const [nodeId, networkId] = [asId<NodeId>('bad'), asId<NetworkId>('net')]
const store = new Store()
const draft = store.draft({ index: 1, nowMs: 1_000 })
const driver = { name: 'overlay', options: {} }
const port = {
  protocol: 'tcp',
  targetPort: 80,
  publishedPort: 8080,
  publishMode: 'ingress',
} as const
const spec = { container: { image: 'web' }, networks: [{ target: networkId }], forceUpdate: 0 }
draft.put<Node>({
  kind: 'node',
  id: nodeId,
  generation: 1,
  keys: { worker: new Uint8Array(32) },
  spec: { labels: {}, role: 'worker', availability: 'active' },
  status: { state: 'ready', address: '10.0.0.3' },
  description: {
    hostname: 'w1',
    platform: { architecture: 'x86_64', os: 'linux' },
    runtime: 'docker',
    resources: { nanoCpus: 1, memoryBytes: 1, generic: [] },
    engine: { version: '1', labels: {}, plugins: [] },
    agentVersion: '1',
    listenPort: 2377,
    network: {
      addresses: ['x]y:z', '127.0.0.1', 'fd00::3', ''],
      routes: [],
      port: 2377,
      hasAes: true,
      missing: [],
    },
  },
})
draft.put<Network>({
  kind: 'network',
  id: networkId,
  vni: 4097,
  ipam: [{ subnet: '10.0.1.0/24' }],
  spec: {
    name: 'net',
    labels: {},
    driver,
    ipv6: false,
    internal: false,
    attachable: false,
    ingress: false,
    ipam: { driver, configs: [] },
  },
})
draft.put<Service>({
  kind: 'service',
  id: asId('web'),
  specVersion: 1,
  spec: { name: 'web', labels: {}, mode: { type: 'replicated', replicas: 2 }, task: spec },
  endpoint: { ports: [port], virtualIps: [] },
})
for (const [id, last, mac] of [
  ['one', 5, 'zz'],
  ['two', 6, '02:42:0a:00:01:05'],
] as const) {
  draft.put<Task>({
    kind: 'task',
    id: asId<TaskId>(id),
    serviceId: asId('web'),
    serviceName: 'web',
    slot: last,
    serviceLabels: {},
    nodeId,
    spec,
    specVersion: 1,
    ports: [port],
    desiredState: 'running',
    networks: [{ networkId, addresses: [`10.0.1.${last}/24`], aliases: [] }],
    status: {
      state: 'running',
      atMs: 1e300,
      message: 'started',
      endpoints: [{ networkId, mac, addresses: [] }],
    },
  })
}
store.apply(1, draft.changes())

t.test('invalid addresses are not passed on to other nodes', async (t) => {
  const [node] = completeMesh(store.committed).nodes
  t.same(node?.addresses, ['[fd00::3]:2377', '10.0.0.3:2377'])
  const told = new OverlayTable(store.committed).open(nodeId)
  t.same(told.nodes[0]?.addresses, ['fd00::3', '10.0.0.3'])
})

t.test('endpoints use their own MAC addresses, even if invalid ones were reported', async (t) => {
  const want = { one: '02:42:0a:00:01:05', two: '02:42:0a:00:01:06' }
  const told = new OverlayTable(store.committed).open(nodeId)
  const macs = Object.fromEntries(told.networks[0]?.endpoints.map(({ id, mac }) => [id, mac]) ?? [])
  t.same(macs, want)
  const older = told.networks.map((network) => ({
    ...network,
    endpoints: network.endpoints.map((each) => ({
      ...each,
      mac: each.id === 'one' ? 'zz' : want.one,
    })),
  }))
  const state = applyOverlay(emptyOverlay, { ...told, networks: older }, true)
  const endpoints = state.networks.get(networkId)?.endpoints
  t.equal(endpoints?.get('one')?.mac, want.one)
  t.equal(
    endpoints?.get('two')?.mac,
    want.two,
    'the same holds for endpoints from an older manager',
  )
})
