// Tests that the cost of a change does not grow with the number of services, by counting the
// objects that are read and rebuilt.

import t from 'tap'
import { present } from '../../../core/base/assert.ts'
import { asId, type NetworkId } from '../../../core/base/id.ts'
import { noMeshChange } from '../../../core/dispatch/mesh.ts'
import { noOverlayChange } from '../../../core/dispatch/overlay.ts'
import { packSites } from '../../../core/dispatch/sites.ts'
import type { ContainerFacts } from '../../../core/machine/task-driver.ts'
import { type WorkerEffect, WorkerMachine } from '../../../core/machine/worker.ts'
import type { Task } from '../../../core/object/task.ts'
import { Layer } from '../../../core/store/layer.ts'
import { findService } from '../../../core/store/query.ts'
import { Visits } from '../../support/visits.ts'
import { named, signAll, siteOn } from './support/host-story.ts'
import { SmallCluster } from './support/small-cluster.ts'

const count = 20

/** Adds a service with its own port, host name and network to the single node. */
function addService(cluster: SmallCluster, number: number): void {
  const driver = { name: 'overlay', options: {} }
  const network = {
    name: `n${number}`,
    labels: {},
    driver,
    ipv6: false,
    internal: false,
    attachable: false,
    ingress: false,
    ipam: { driver: { name: 'default', options: {} }, configs: [] },
  }
  const target = asId<NetworkId>(cluster.submit({ type: 'network.create', spec: network }).id)
  const port = { protocol: 'tcp', targetPort: 80, publishedPort: 8_000 + number } as const
  const spec = named(`s${number}.lan:80`, {
    name: `s${number}`,
    endpoint: { mode: 'vip', ports: [{ ...port, publishMode: 'ingress' }] },
  })
  cluster.submit({
    type: 'service.create',
    spec: { ...spec, task: { ...spec.task, networks: [{ target }] } },
  })
  cluster.advance(1_000)
  signAll(cluster)
  cluster.advance(100)
}

function crowd(): SmallCluster {
  const cluster = new SmallCluster()
  for (let number = 0; number < count; number++) addService(cluster, number)
  return cluster
}

function runningContainer(_task: Task, at: number): ContainerFacts {
  const container = { id: `c${at}`, pid: 100 + at, exitCode: 0 }
  const started = { container, ports: [], addresses: [`10.0.${at}.3`], hasHealthCheck: false }
  return { state: 'running', health: 'none', started }
}

/** Returns the rows of all routing tables in a worker's effects. */
function rowsOf(effects: readonly WorkerEffect[]): readonly object[] {
  return effects.flatMap((effect): readonly object[] => {
    if (effect.type === 'serve') return effect.rows
    if (effect.type === 'serveHosts') return [...effect.table.sites, ...effect.table.upstreams]
    return effect.type === 'overlay' ? [...effect.state.networks.values()] : []
  })
}

t.test('a worker reads only the task that exited and the host name that changed', async (t) => {
  const { memory } = crowd().worker('n1')
  const visits = new Visits()
  const tasks = memory.tasks.map((task) => visits.watch(task, task.serviceName))
  const sites = new Map(
    [...present(memory.sites, 'sites').sites].map(([name, site]) => [
      name,
      visits.watch(site, name),
    ]),
  )
  const [taskId, site] = [
    present(tasks[7], 'a task').id,
    { ...present(sites.get('s3.lan'), 'a site') },
  ]
  const machine = new WorkerMachine()
  const containers = new Map(tasks.map((task, at) => [task.id, runningContainer(task, at)]))
  const known = new Set([
    ...rowsOf(machine.step({ type: 'restored', nowMs: 0, ...memory, tasks, sites: { sites } })),
    ...rowsOf(machine.step({ type: 'listed', nowMs: 1, containers })),
  ])
  machine.step({ type: 'sessionOpened', nowMs: 2 })
  visits.take()

  const exit = { exitCode: 1, isOomKilled: false }
  const rows = rowsOf(machine.step({ type: 'exited', nowMs: 3, taskId, exit }))
  t.same(visits.take(), ['s7'])
  t.equal(rows.length, 4 * count)
  t.equal(
    rows.filter((row) => !known.has(row)).length,
    3,
    'only the port, upstream and network of the task are rebuilt',
  )

  const none = {
    tasks: [],
    removed: [],
    files: [],
    removedFiles: [],
    overlay: noOverlayChange,
    mesh: noMeshChange,
  }
  const other = packSites({
    sites: [{ ...site, isOrdered: true }],
    removedSites: [],
    accountThumbprint: undefined,
  })
  machine.step({
    type: 'assigned',
    nowMs: 4,
    assignments: { ...none, isComplete: false, sites: other },
  })
  t.same(visits.take(), ['s3', 's3.lan'])
})

t.test('the leader reads no other certificate when a host name is added', async (t) => {
  const visits = new Visits()
  const { put } = Layer.prototype
  t.teardown(() => {
    Layer.prototype.put = put
  })
  // Watch the `signed` field, which is read by the controller and by the code that builds sites.
  Layer.prototype.put = function (object, ...rest) {
    const isSigned = object.kind === 'certificate' && object.signed !== undefined
    put.call(
      this,
      isSigned ? { ...object, signed: visits.watch(object.signed, object.name) } : object,
      ...rest,
    )
  }
  const cluster = crowd()
  cluster.advance(600_000)
  visits.take()
  addService(cluster, count)
  t.same(visits.take(), [`s${count}.lan`])
  t.ok(siteOn(cluster, 'n1', `s${count}.lan`)?.certificate)
})

t.test('a service is found by name without iterating over all services', async (t) => {
  const view = { ...crowd().view, all: () => [] }
  t.equal(findService(view, 's7').spec.name, 's7')
})
