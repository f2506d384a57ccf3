// Tests the ports that are bound to an address in a simulated cluster.

import t from 'tap'
import type { ServiceId } from '../../../core/base/id.ts'
import { completeMesh } from '../../../core/dispatch/mesh-changes.ts'
import type { NodeDescription } from '../../../core/object/node.ts'
import { type ServiceSpec, withAddress } from '../../../core/object/service.ts'
import { reportedFeatures } from '../../../core/schedule/features.ts'
import { findAddressConditions } from '../../../core/status/address-conditions.ts'
import { create, open, places, running, service, spec, update } from './support/one-service.ts'
import type { SmallCluster } from './support/small-cluster.ts'

function describe(cluster: SmallCluster, hostname: string, more: Partial<NodeDescription>): void {
  const node = cluster.view.all('node').find(({ id }) => id === hostname)
  if (node?.description === undefined) throw new Error(`no node ${hostname}`)
  const description = { ...node.description, ...more }
  cluster.submit({ type: 'node.describe', id: node.id, address: '10.0.0.1', description })
}

const current = {
  stateLevel: 4,
  engine: { version: '1', labels: {}, plugins: reportedFeatures('docker') },
}
const released = { engine: { version: '1', labels: {}, plugins: [] } }

function start(): SmallCluster {
  const cluster = open('n2')
  for (const hostname of ['n1', 'n2']) describe(cluster, hostname, current)
  return cluster
}

function bound(ports: string, rest: Partial<ServiceSpec> = {}, image = 'good'): ServiceSpec {
  return spec(image, {}, { labels: { 'skep.ports': ports }, ...rest })
}

const everywhere = spec(
  'good',
  {},
  {
    endpoint: {
      ports: [{ protocol: 'tcp', targetPort: 80, publishedPort: 8080, publishMode: 'ingress' }],
    },
  },
)

function run(cluster: SmallCluster, wanted: ServiceSpec): ServiceId {
  const id = create(cluster, wanted)
  cluster.advance(10_000)
  return id
}

function listeners(cluster: SmallCluster): readonly string[] {
  return ['n1', 'n2'].flatMap((node) =>
    cluster.worker(node).rows.map((row) => `${node} ${withAddress(row.hostAddress, row.port)}`),
  )
}

const onLoopback = ['n1 127.0.0.1:8080', 'n2 127.0.0.1:8080']

t.test('binding an open port closes it on every node and restarts no task', async (t) => {
  const cluster = start()
  const id = run(cluster, everywhere)
  const before = running(cluster, id).map((task) => task.id)
  update(cluster, id, bound('127.0.0.1:8080:80'))
  cluster.advance(10_000)
  t.same(listeners(cluster), onLoopback)
  t.same(
    running(cluster, id).map((task) => task.id),
    before,
  )
})

t.test('no node receives a bound port in a mode that released agents publish', async (t) => {
  const cluster = start()
  const id = run(cluster, bound('127.0.0.1:1:1,127.0.0.1::2/udp,[::1]:3:3/tcp/host'))
  const sent = [...completeMesh(cluster.view).services, ...running(cluster, id)]
  const modes = new Set(sent.flatMap(({ ports }) => ports.map((port) => port.publishMode)))
  t.same([...modes].sort(), ['bound-host', 'bound-ingress'])
})

t.test('the label is rejected while a manager is too old', async (t) => {
  const cluster = start()
  describe(cluster, 'n1', { stateLevel: 3 })
  t.throws(
    () => create(cluster, bound('127.0.0.1:80:80')),
    /label skep.ports: not all managers support ports that are bound to an address \(state version 4\)/,
  )
})

t.test('an automatic rollback keeps the port closed, and a manual one warns', async (t) => {
  const cluster = start()
  const id = run(cluster, everywhere)
  const failing = { update: { parallelism: 1, failureAction: 'rollback' } } as const
  update(cluster, id, bound('127.0.0.1:8080:80', failing, 'crash:2000'))
  cluster.advance(60_000)
  t.match(places(cluster, id), [/^good@/])
  t.same(listeners(cluster), onLoopback)

  update(cluster, id, everywhere)
  update(cluster, id, bound('127.0.0.1:8080:80'))
  const { version } = service(cluster, id)
  const command = { type: 'service.update', id, version, spec: everywhere, rollback: true } as const
  t.match(cluster.submit(command).warnings, [/Port 80\/tcp .* is now open on all addresses/])
})

t.test('services share a port number only on addresses that do not overlap', async (t) => {
  const cluster = start()
  run(cluster, bound('127.0.0.1:8080:80'))
  run(cluster, bound('127.0.0.2:8080:80,[::]:8080:80', { name: 'other' }))
  t.equal(listeners(cluster).length, 6)
  const others = ['127.0.0.1:8080:80', '0.0.0.0:8080:80', '[::1]:8080:80/tcp/host']
  for (const third of [everywhere, ...others.map((ports) => bound(ports))]) {
    t.throws(() => create(cluster, { ...third, name: 'third' }), /:8080' is already in use/)
  }
})

t.test(
  'a port that the cluster has chosen keeps its number when an address is added',
  async (t) => {
    const cluster = start()
    const id = run(cluster, bound('127.0.0.2::80'))
    update(cluster, id, bound('127.0.0.1::80,127.0.0.2::80'))
    t.match(service(cluster, id).endpoint.ports, [
      { publishedPort: 30001 },
      { publishedPort: 30000 },
    ])
  },
)

t.test('a host-mode port listens only beside a task, and admits one task per node', async (t) => {
  const cluster = start()
  const id = run(cluster, bound('127.0.0.1:8080:80/tcp/host'))
  t.equal(listeners(cluster).length, 1)
  update(
    cluster,
    id,
    bound('127.0.0.1:8080:80/tcp/host', { mode: { type: 'replicated', replicas: 3 } }),
  )
  cluster.advance(10_000)
  t.same(places(cluster, id), ['good@n1', 'good@n2'])
})

t.test('status reports an address only if no node has it', async (t) => {
  const cluster = start()
  run(cluster, bound('10.9.9.9:8080:80'))
  describe(cluster, 'n1', { missingAddresses: ['10.9.9.9'] })
  t.same(findAddressConditions(cluster.view), [])
  describe(cluster, 'n2', { missingAddresses: ['10.9.9.9'] })
  t.match(findAddressConditions(cluster.view), [
    { message: /^web cannot publish port 10.9.9.9:8080\/tcp: no reachable node/ },
  ])
})

t.test('an old agent gets no new task, and status reports a task that it has', async (t) => {
  const cluster = start()
  describe(cluster, 'n1', released)
  const id = run(cluster, bound('127.0.0.1:8080:80', { mode: { type: 'replicated', replicas: 2 } }))
  t.same(places(cluster, id), ['good@n2', 'good@n2'])
  describe(cluster, 'n2', released)
  t.match(findAddressConditions(cluster.view), [{ help: /^Upgrade the agent of n2/ }])
})
