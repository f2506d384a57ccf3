// Tests in virtual time that replicas keep the volumes that Docker Swarm has left on several nodes.

import t from 'tap'
import { present } from '../../../../core/base/assert.ts'
import type { ServiceSpec } from '../../../../core/object/service.ts'
import { explainVolumes } from '../../../../core/schedule/volume-waits.ts'
import { replicaSharingOf } from '../../../../core/store/replica-sharing.ts'
import { create, open, places, running, spec, update } from '../support/one-service.ts'
import type { SmallCluster } from '../support/small-cluster.ts'

const held = { 'skep.await-swarm': 'swarm1,web=abc' }

function cache(replicas: number, more: Partial<ServiceSpec> = {}, readOnly = false): ServiceSpec {
  const mounts = [{ type: 'volume', source: 'data', target: '/data', readOnly }] as const
  const mode = { type: 'replicated', replicas } as const
  return spec('good', { container: { image: 'good', mounts } }, { mode, ...more })
}

function makeVolume(cluster: SmallCluster, ...names: readonly string[]): void {
  for (const name of names) {
    cluster.worker(name).disk.make(['data'])
    cluster.lookAtDisk(name)
  }
  cluster.advance(1_000)
}

for (const readOnly of [false, true]) {
  const kind = readOnly ? 'read-only' : 'writable'
  t.test(`each ${kind} volume gets a replica, also after an update`, async (t) => {
    const cluster = open('n2', 'n3')
    makeVolume(cluster, 'n2', 'n3')
    const wanted = cache(2, {}, readOnly)
    const id = create(cluster, wanted)
    cluster.advance(5_000)
    t.strictSame(places(cluster, id), ['good@n2', 'good@n3'])
    update(cluster, id, { ...wanted, task: { ...wanted.task, forceUpdate: 1 } })
    cluster.advance(60_000)
    t.strictSame(places(cluster, id), ['good@n2', 'good@n3'])
    t.equal(replicaSharingOf(cluster.view, wanted).common, undefined)
  })
}

t.test('a volume that Swarm adds during the wait leaves the choice to the user', async (t) => {
  const cluster = open('n2', 'n3')
  makeVolume(cluster, 'n2', 'n3')
  const id = create(cluster, cache(2, { labels: held }))
  cluster.advance(5_000)
  const [node, waiting] = [cluster.view.all('node')[0], cluster.view.pendingTasks()[0]]
  const explain = () =>
    explainVolumes(cluster.view, present(node, 'node'), present(waiting, 'task'))
  t.equal(explain(), undefined)
  makeVolume(cluster, 'n1')
  t.match(explain(), /^waits for you to choose/, 'the status asks before the switch')
  cluster.submit({ type: 'service.release', id })
  cluster.advance(5_000)
  t.match(cluster.view.pendingTasks()[0]?.status.error, 'exclude all but 2 of these nodes')
  const { task, ...rest } = cache(2)
  const placement = { constraints: ['node.hostname!=n2'] }
  update(cluster, id, { ...rest, task: { ...task, placement } })
  cluster.advance(60_000)
  t.strictSame(places(cluster, id), ['good@n1', 'good@n3'])
})

t.test('replicas do not take the choice from a database with the same volume', async (t) => {
  const cluster = open('n2', 'n3')
  makeVolume(cluster, 'n2', 'n3')
  const db = create(cluster, cache(1, { name: 'db' }))
  create(cluster, cache(2, {}, true))
  cluster.advance(5_000)
  t.strictSame(places(cluster, db), [])
})

t.test('a new replica shares the used volume instead of an outdated one', async (t) => {
  const cluster = open('n2', 'n3')
  makeVolume(cluster, 'n2')
  const id = create(cluster, cache(1))
  cluster.advance(5_000)
  makeVolume(cluster, 'n3')
  update(cluster, id, cache(3))
  cluster.advance(5_000)
  t.strictSame(places(cluster, id), ['good@n2', 'good@n2', 'good@n2'])
})

t.test('a warning does not announce one node for replicas that are spread', async (t) => {
  const warningsOf = (isTracked: boolean): string => {
    const cluster = open('n2', 'n3')
    if (isTracked) cluster.submit({ type: 'volumes.track' })
    makeVolume(cluster, 'n2', 'n3')
    return cluster.submit({ type: 'service.create', spec: cache(2, {}, true) }).warnings.join()
  }
  t.equal(warningsOf(true), '')
  t.match(warningsOf(false), 'unless several nodes already have that volume')
})

t.test("the volume of one replica is not chosen among several nodes' volumes", async (t) => {
  const cluster = open('n2', 'n3')
  for (const name of ['n2', 'n3']) cluster.worker(name).disk.make(['data1'])
  makeVolume(cluster, 'n2', 'n3')
  const mounts = [{ type: 'volume', source: 'data{{.Task.Slot}}', target: '/data' }] as const
  const id = create(
    cluster,
    spec('good', { container: { image: 'good', mounts } }, { mode: cache(2).mode }),
  )
  cluster.advance(5_000)
  t.strictSame(
    running(cluster, id).map(({ slot }) => slot),
    [2],
  )
})

t.test('only one replica waits for the volume of a node that takes no tasks', async (t) => {
  const cluster = open('n2', 'n3')
  makeVolume(cluster, 'n2', 'n3')
  const { id: nodeId, version, spec: before } = present(cluster.view.get('node', 'n2'), 'node')
  const drained = { ...before, availability: 'drain' } as const
  cluster.submit({ type: 'node.update', id: nodeId, version, spec: drained })
  const id = create(cluster, cache(4))
  cluster.advance(5_000)
  t.strictSame(places(cluster, id), ['good@n3', 'good@n3', 'good@n3'])
  t.match(cluster.view.pendingTasks()[0]?.status.error, /^waits for n2 \(drain\)/)
})

t.test('a further replica does not take the only place on a node from its slot', async (t) => {
  const cluster = open('n2', 'n3')
  makeVolume(cluster, 'n2', 'n3')
  const { task, ...rest } = cache(5)
  const id = create(cluster, { ...rest, task: { ...task, placement: { maxReplicas: 1 } } })
  cluster.advance(5_000)
  const slots = running(cluster, id).map(({ slot }) => slot)
  t.strictSame(slots.sort(), [1, 2])
})
