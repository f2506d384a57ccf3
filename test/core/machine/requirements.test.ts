// Tests in virtual time that tasks go to the nodes that have their paths, and that a failing task
// reaches every node.

import t from 'tap'
import { present } from '../../../core/base/assert.ts'
import { asId, type NodeId } from '../../../core/base/id.ts'
import { PathFeed } from '../../../core/machine/path-feed.ts'
import { featurePluginType, type PathKind } from '../../../core/object/node.ts'
import type { ServiceSpec } from '../../../core/object/service.ts'
import type { Task } from '../../../core/object/task.ts'
import {
  create,
  leastRunning,
  open,
  places,
  spec,
  type TaskChange,
  update,
} from './support/one-service.ts'
import type { SmallCluster } from './support/small-cluster.ts'

/** Makes a node report what it has found at some paths. */
function report(cluster: SmallCluster, name: string, kinds: Record<string, PathKind>): void {
  const node = present(cluster.view.get('node', name), name)
  const found = Object.entries(kinds).map(([path, kind]) => ({ path, kind }))
  const description = { ...present(node.description, name), paths: { found } }
  cluster.submit({ type: 'node.describe', id: node.id, address: '10.0.0.1', description })
}

function openReporting(): SmallCluster {
  const cluster = open('n2', 'n3')
  for (const name of ['n1', 'n2', 'n3']) report(cluster, name, {})
  return cluster
}

function bound(source: string, replicas = 1, more: TaskChange = {}): ServiceSpec {
  const container = { image: 'good', mounts: [{ type: 'bind', source, target: '/x' } as const] }
  return spec('good', { container, ...more }, { mode: { type: 'replicated', replicas } })
}

t.test('replicas wait for all answers and then spread over the nodes with the path', async (t) => {
  const cluster = openReporting()
  const id = create(cluster, bound('/srv', 2))
  report(cluster, 'n1', { '/srv': 'missing' })
  report(cluster, 'n2', { '/srv': 'directory' })
  cluster.advance(500)
  report(cluster, 'n3', { '/srv': 'directory' })
  cluster.advance(1_000)
  t.same(places(cluster, id), ['good@n2', 'good@n3'])
  t.equal(cluster.view.tasksOfService(id).length, 2)
})

t.test('a node that never answers delays only the first task, and gets no task', async (t) => {
  const cluster = openReporting()
  const id = create(cluster, bound('/srv'))
  report(cluster, 'n2', { '/srv': 'missing' })
  report(cluster, 'n3', { '/srv': 'directory' })
  cluster.advance(4_000)
  t.same(places(cluster, id), ['good@n3'])
  cluster.kill('web.1', 1)
  cluster.advance(1_000)
  t.same(places(cluster, id), ['good@n3'])
})

t.test('a task says which path it waits for, and starts when the path appears', async (t) => {
  const cluster = openReporting()
  const id = create(cluster, { ...spec('good'), labels: { 'skep.devices': '/dev/stick' } })
  report(cluster, 'n1', { '/dev/stick': 'missing' })
  report(cluster, 'n2', { '/dev/stick': 'missing' })
  report(cluster, 'n3', { '/dev/stick': 'file' })
  cluster.advance(60_000)
  t.same(
    cluster.view.tasksOfService(id).map(({ status }) => status.error),
    [
      'no suitable node (missing path, device or feature on 3 nodes): it needs device /dev/stick (n1, n2: does not exist; n3: not a device); connect the device or correct its path',
    ],
  )
  report(cluster, 'n2', { '/dev/stick': 'device' })
  cluster.advance(1_000)
  t.same(places(cluster, id), ['good@n2'])
})

t.test('a node that reports the path is preferred to a released agent', async (t) => {
  const cluster = open('n2', 'n3')
  report(cluster, 'n3', { '/srv': 'directory', '/opt': 'missing' })
  const known = create(cluster, bound('/srv'))
  const unknown = create(cluster, { ...bound('/opt'), name: 'other' })
  cluster.advance(1_000)
  t.same([places(cluster, known), places(cluster, unknown)], [['good@n3'], ['good@n1']])
})

t.test('each replica goes to the node that has the path of its slot', async (t) => {
  const cluster = openReporting()
  const id = create(cluster, bound('/d/{{.Task.Slot}}', 2))
  report(cluster, 'n1', { '/d/1': 'missing', '/d/2': 'missing' })
  report(cluster, 'n2', { '/d/1': 'missing', '/d/2': 'directory' })
  report(cluster, 'n3', { '/d/1': 'directory', '/d/2': 'missing' })
  cluster.advance(1_000)
  const slots = cluster.view.tasksOfService(id).map(({ slot, nodeId }) => `${slot}@${nodeId}`)
  t.same(slots.sort(), ['1@n3', '2@n2'])
})

t.test('waiting for answers does not turn a start-first update into stop-first', async (t) => {
  const cluster = openReporting()
  const id = create(cluster, spec('good'))
  cluster.advance(10_000)
  update(cluster, id, { ...bound('/srv'), update: { parallelism: 1, order: 'start-first' } })
  cluster.advance(200)
  for (const name of ['n1', 'n2', 'n3']) report(cluster, name, { '/srv': 'directory' })
  t.equal(leastRunning(cluster, id, 20_000), 1)
  t.equal(cluster.view.get('service', id)?.updateStatus?.state, 'completed')
})

t.test('a node is asked only about the paths of services that it may run', async (t) => {
  const cluster = openReporting()
  const placement = { constraints: ['node.hostname!=n1'] }
  const id = create(cluster, bound('/d/{{.Node.Hostname}}', 1, { placement }))
  create(cluster, { ...bound('/t/{{.Task.ID}}'), name: 'other' })
  const ask = (name: string) => new PathFeed(() => cluster.view).complete(asId<NodeId>(name))
  t.equal(ask('n1'), undefined)
  t.same(ask('n2'), { paths: ['/d/n2'], isAwaited: true })
  report(cluster, 'n1', { '/d/n1': 'directory' })
  report(cluster, 'n2', { '/d/n2': 'missing' })
  report(cluster, 'n3', { '/d/n3': 'directory' })
  cluster.advance(1_000)
  t.same(places(cluster, id), ['good@n3'], 'a report does not override the constraints')
  t.same(ask('n2'), { paths: ['/d/n2'], isAwaited: false })
  cluster.submit({ type: 'service.remove', id })
  t.equal(ask('n2'), undefined)
})

for (const [image, attemptsMax] of [
  ['broken', 6],
  ['crash:10', 16],
] as const) {
  for (const preferences of [[], [{ spread: 'node.labels.zone' }]]) {
    const name = `a ${image} task with ${preferences.length} preferences reaches all six nodes`
    t.test(name, async (t) => {
      const cluster = open('n2', 'n3', 'n4', 'n5', 'n6')
      const id = create(cluster, spec(image, { placement: { preferences } }))
      const tried = new Map<string, Task['nodeId']>()
      for (let step = 0; step < 2_000 && tried.size < attemptsMax; step++) {
        for (const task of cluster.view.tasksOfService(id)) {
          if (task.nodeId !== undefined) tried.set(task.id, task.nodeId)
        }
        cluster.advance(1_000)
      }
      t.equal(new Set(tried.values()).size, 6)
    })
  }
}

t.test('a device name with a colon needs current managers and a current node', async (t) => {
  const wanted = spec('good', {}, { labels: { 'skep.devices': '"/dev/a:1"' } })
  const cluster = open()
  const restartManager = (stateLevel: number): void => {
    cluster.startWorker('n1', { reported: { stateLevel } })
    cluster.advance(1_000)
  }
  cluster.plugins = []
  restartManager(4)
  t.throws(() => create(cluster, wanted), /device names with colons/)
  create(cluster, { ...wanted, name: 'plain', labels: { 'skep.devices': '/dev/a:/dev/b' } })
  restartManager(5)
  cluster.plugins = [{ type: featurePluginType, name: 'quoted-devices' }]
  cluster.startWorker('n2')
  cluster.advance(1_000)
  const id = create(cluster, { ...wanted, mode: { type: 'replicated', replicas: 2 } })
  cluster.advance(5_000)
  t.same(places(cluster, id), ['good@n2', 'good@n2'])
})
