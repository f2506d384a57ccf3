// Tests in virtual time which socket the tasks of a service get at /var/run/docker.sock.

import t from 'tap'
import { present } from '../../../core/base/assert.ts'
import { asId, type ServiceId } from '../../../core/base/id.ts'
import { serviceNeeds } from '../../../core/command/access/needs.ts'
import type { Labels } from '../../../core/object/meta.ts'
import type { NodeDescription } from '../../../core/object/node.ts'
import type { ServiceSpec } from '../../../core/object/service.ts'
import { reportedFeatures } from '../../../core/schedule/features.ts'
import { trialTask } from '../../../core/schedule/placement-check.ts'
import { obstaclesOn } from '../../../core/schedule/requirements.ts'
import { oneOffSpec } from '../../../core/spec/one-off.ts'
import { conditionsOf } from '../../../core/status/conditions.ts'
import { ownView } from '../../../core/status/own-view.ts'
import { create, open, running, service, spec, update } from './support/one-service.ts'
import type { SmallCluster } from './support/small-cluster.ts'

const socket = '/var/run/docker.sock'
const volumes = '/var/lib/docker/volumes'
const compose = { 'io.skep.stack.rules': 'compose' }
const label = (value: string): Labels => ({ 'skep.docker-socket': value })

function mounting(source: string, labels: Labels = {}, image = 'good'): ServiceSpec {
  const mounts = [{ type: 'bind', source, target: socket } as const]
  return spec(image, { container: { image, mounts } }, { labels })
}

function describe(cluster: SmallCluster, name: string, change: Partial<NodeDescription>): void {
  const node = present(cluster.view.get('node', name), name)
  const description = { ...present(node.description, name), ...change }
  cluster.submit({ type: 'node.describe', id: node.id, address: '10.0.0.1', description })
}

const upgraded = (runtime: 'docker' | 'embedded'): Partial<NodeDescription> => ({
  runtime,
  engine: { version: '1', labels: {}, plugins: reportedFeatures(runtime) },
})

function openUpgraded(): SmallCluster {
  const cluster = open()
  describe(cluster, 'n1', upgraded('docker'))
  return cluster
}

function socketOf(cluster: SmallCluster, id: ServiceId): string {
  cluster.advance(20_000)
  return running(cluster, id)
    .map(({ hasClusterSocket }) => (hasClusterSocket ? 'cluster' : 'engine'))
    .join()
}

/** Creates a service that is stored as a released leader would store it. */
function createReleased(cluster: SmallCluster, wanted: ServiceSpec): ServiceId {
  const id = create(cluster, { ...wanted, mode: { type: 'replicated', replicas: 0 } })
  Reflect.deleteProperty(service(cluster, id), 'hasClusterDefault')
  update(cluster, id, wanted)
  return id
}

function statusOf(cluster: Pick<SmallCluster, 'view' | 'nowMs'>): {
  problems: string[]
  notes: readonly string[]
} {
  const { conditions, notes = [] } = conditionsOf(cluster.view, { nowMs: cluster.nowMs })
  const isAboutSocket = (text: string): boolean => text.includes(socket)
  const problems = conditions.map(({ message }) => message).filter(isAboutSocket)
  return { problems, notes: notes.map(({ text }) => text).filter(isAboutSocket) }
}

t.test('the label, the rules and the path decide which socket a new service gets', async (t) => {
  const cases = [
    [socket, {}, 'cluster'],
    ['/run//docker.sock', {}, 'cluster'],
    [socket, label('engine'), 'engine'],
    [socket, compose, 'engine'],
    [socket, { ...compose, ...label('cluster') }, 'cluster'],
    ['/var/run', {}, 'engine'],
  ] as const
  for (const [source, labels, want] of cases) {
    const cluster = openUpgraded()
    const wanted = mounting(source, labels)
    const id = create(cluster, wanted)
    t.equal(socketOf(cluster, id), want, `${source} ${JSON.stringify(labels)}`)
    t.strictSame(service(cluster, id).spec, wanted)
    t.strictSame(statusOf(cluster), { problems: [], notes: [] })
  }
})

t.test('a service of a release keeps Docker until its label asks for the cluster', async (t) => {
  const cluster = openUpgraded()
  const id = createReleased(cluster, mounting(socket))
  update(cluster, id, mounting(socket, {}, 'good:2'))
  t.equal(socketOf(cluster, id), 'engine')
  t.match(statusOf(cluster), {
    problems: { length: 0 },
    notes: [/^web sees only its node's Docker/],
  })

  const options = { suffix: 'a', serviceId: id, slot: 1, hasDependencies: false, container: {} }
  const job = create(cluster, oneOffSpec(service(cluster, id).spec, options))
  t.equal(cluster.view.tasksOfService(job)[0]?.hasClusterSocket, undefined, 'so does its job')

  const [before] = running(cluster, id)
  update(cluster, id, mounting(socket, label('engine'), 'good:2'))
  t.equal(socketOf(cluster, id), 'engine')
  t.equal(running(cluster, id)[0]?.id, before?.id, 'a label that changes nothing restarts nothing')
  t.strictSame(statusOf(cluster).notes, [])

  update(cluster, id, mounting(socket, label('cluster'), 'good:2'))
  t.equal(socketOf(cluster, id), 'cluster')
  const { version, spec } = service(cluster, id)
  cluster.submit({ type: 'service.update', id, version, spec, rollback: true })
  t.equal(socketOf(cluster, id), 'engine')
})

t.test('a worker has no note, because it does not know who created a service', async (t) => {
  const cluster = openUpgraded()
  const id = create(cluster, mounting(socket))
  t.equal(socketOf(cluster, id), 'cluster')
  const view = ownView(present(cluster.view.get('node', 'n1'), 'n1'), running(cluster, id))
  t.strictSame(statusOf({ view, nowMs: cluster.nowMs }), { problems: [], notes: [] })
})

t.test('a mount that an update adds means the cluster', async (t) => {
  const cluster = openUpgraded()
  const id = create(cluster, spec('good'))
  update(cluster, id, mounting(socket))
  t.equal(socketOf(cluster, id), 'cluster')
})

t.test('a task avoids a released agent, and status reports a task that runs there', async (t) => {
  const cluster = open('n2')
  const paths = { found: [{ path: socket, kind: 'file' } as const] }
  describe(cluster, 'n1', { paths })
  describe(cluster, 'n2', upgraded('docker'))
  const id = create(cluster, mounting(socket))
  cluster.advance(5_000)
  t.equal(running(cluster, id)[0]?.nodeId, 'n2')
  t.strictSame(statusOf(cluster).problems, [])
  update(cluster, id, { ...mounting(socket), mode: { type: 'replicated', replicas: 2 } })
  cluster.advance(5_000)
  t.match(statusOf(cluster).problems, [/^web sees Docker instead of the cluster .* on n1,/])
  describe(cluster, 'n1', upgraded('docker'))
  t.equal(statusOf(cluster).problems.length, 1, 'an upgrade does not change the container')
  const { task, ...rest } = service(cluster, id).spec
  update(cluster, id, { ...rest, task: { ...task, forceUpdate: 1 } })
  t.equal(socketOf(cluster, id), 'cluster,cluster')
  t.strictSame(statusOf(cluster).problems, [])
})

t.test('a node without Docker needs only the paths that it does not supply', async (t) => {
  const cluster = open()
  const found = [socket, volumes].map((path) => ({ path, kind: 'missing' }) as const)
  const remedies = (wanted: ServiceSpec): readonly string[] =>
    obstaclesOn(present(cluster.view.get('node', 'n1'), 'n1'), trialTask(wanted)).map(
      ({ remedy }) => remedy,
    )
  describe(cluster, 'n1', { runtime: 'embedded', paths: { found } })
  t.strictSame(remedies(mounting(socket)), ['upgrade the agent'])
  describe(cluster, 'n1', upgraded('embedded'))
  for (const path of [socket, volumes]) {
    t.strictSame(remedies(mounting(path)), [])
    t.match(remedies(mounting(path, label('engine'))), [/skep\.docker-socket=cluster/])
  }
  describe(cluster, 'n1', upgraded('docker'))
  t.equal(remedies(mounting(volumes)).length, 1, "Docker's volumes are not replaced")
})

t.test(
  "a service that expects Docker's files, or has a useless label, gets a warning",
  async (t) => {
    const warningsOf = (runtime: 'docker' | 'embedded', wanted: ServiceSpec): string => {
      const cluster = open()
      describe(cluster, 'n1', upgraded(runtime))
      return cluster.submit({ type: 'service.create', spec: wanted }).warnings.join('\n')
    }
    t.match(
      warningsOf('embedded', mounting('/var/lib/docker/containers')),
      /such as n1, keep no .* Alloy/,
    )
    t.match(warningsOf('embedded', mounting(`${volumes}/db/_data`)), 'by its name')
    t.match(warningsOf('embedded', mounting(volumes, compose)), 'skep.docker-socket=cluster')
    t.match(warningsOf('docker', mounting('/var/run', label('cluster'))), 'has no effect')
    t.equal(warningsOf('embedded', mounting(volumes)), '')
    t.equal(warningsOf('docker', mounting('/var/lib/docker/containers')), '')
  },
)

t.test('a deploy key needs the grant of the written path, whatever the label says', async (t) => {
  const { view } = open()
  for (const labels of [{}, label('cluster'), label('engine')]) {
    t.strictSame(serviceNeeds(mounting(socket, labels), { view, stack: 'edge' }), [
      `bind:${socket}`,
    ])
  }
})

t.test('a pending task does not blame a constraint that some node satisfies', async (t) => {
  const cluster = open('n2')
  describe(cluster, 'n1', { paths: { found: [{ path: '/srv', kind: 'missing' }] } })
  const { task, ...rest } = mounting('/srv')
  const placement = { constraints: ['node.role == manager'] }
  const wanted = { ...rest, task: { ...task, placement } }
  const id = asId<ServiceId>(cluster.submit({ type: 'service.create', spec: wanted }).id)
  cluster.advance(5_000)
  t.match(
    cluster.view.tasksOfService(id)[0]?.status.error,
    /: only n1 satisfies node\.role == manager; it needs bind source \/srv/,
  )
})
