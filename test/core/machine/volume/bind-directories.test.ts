// Tests that a task with a bind mount either stays with its directory or is reported when it moves.

import t from 'tap'
import { asId, type ServiceId } from '../../../../core/base/id.ts'
import type { Mount, ServiceSpec } from '../../../../core/object/service.ts'
import { isUp, type Task } from '../../../../core/object/task.ts'
import { conditionsOf } from '../../../../core/status/conditions.ts'
import { shownError } from '../../../../core/status/task-messages.ts'
import { fc } from '../../../support/fast-check.ts'
import { setNode, update } from '../support/one-service.ts'
import { SmallCluster } from '../support/small-cluster.ts'

interface Given {
  readonly name?: string
  readonly pin?: string
  readonly replicas?: number
  readonly image?: string
  readonly node?: string
  readonly mount?: Partial<Mount>
}

function spec(given: Given = {}): ServiceSpec {
  const { name = 'db', pin, replicas = 1, image = 'good', node } = given
  const mounts = [{ type: 'bind', source: '/srv/db', target: '/data', ...given.mount }] as const
  return {
    name,
    labels: pin === undefined ? {} : { 'skep.volume.pin': pin },
    mode: { type: 'replicated', replicas },
    task: {
      container: { image, mounts },
      placement: {
        constraints: [node === undefined ? 'node.hostname!=n1' : `node.hostname==${node}`],
      },
      networks: [],
      forceUpdate: 0,
    },
  }
}

function open(stateLevel = 4): SmallCluster {
  const cluster = new SmallCluster()
  cluster.stateLevel = stateLevel
  cluster.restart('n1', { isReboot: false })
  for (const name of ['n2', 'n3']) cluster.startWorker(name)
  cluster.advance(500)
  return cluster
}

function create(cluster: SmallCluster, given: Given = {}): ServiceId {
  const { id } = cluster.submit({ type: 'service.create', spec: spec(given) })
  cluster.advance(2_000)
  return asId<ServiceId>(id)
}

function change(cluster: SmallCluster, id: ServiceId, given: Given): void {
  update(cluster, id, spec(given))
  cluster.advance(20_000)
}

function drain(cluster: SmallCluster, node: string): void {
  setNode(cluster, node, 'drain')
  cluster.advance(20_000)
}

function running(cluster: SmallCluster, id: ServiceId): readonly Task[] {
  return cluster.view
    .tasksOfService(id)
    .filter(isUp)
    .sort((a, b) => a.slot - b.slot)
}

function nodesOf(cluster: SmallCluster, id: ServiceId): string {
  return running(cluster, id)
    .map(({ nodeId }) => nodeId)
    .join(' ')
}

function waitOf(cluster: SmallCluster, id: ServiceId): string {
  return (
    cluster.view.tasksOfService(id).find(({ status }) => status.state === 'pending')?.status
      .error ?? ''
  )
}

function reports({ view, nowMs }: SmallCluster): readonly string[] {
  const { conditions } = conditionsOf(view, { nowMs })
  return conditions.filter(({ kind }) => kind === 'volume').map(({ message }) => message)
}

const moved = 'db.1 has moved to n3, but the data that it wrote to /srv/db is still on n2.'

t.test('a task that moves away from a local bind mount is reported until it returns', async (t) => {
  const cluster = open()
  const id = create(cluster)
  const { version } = cluster.view.get('service', id) ?? {}
  t.same([nodesOf(cluster, id), reports(cluster)], ['n2', []])
  t.equal(
    version,
    cluster.view.get('service', id)?.specVersion,
    'a start does not write the service',
  )
  cluster.cut('n2')
  cluster.advance(20_000)
  cluster.repair('n2')
  t.same(reports(cluster), [moved])
  t.match(
    running(cluster, id).map((task) => shownError(cluster.view, task)),
    [/^data left on n2: /],
  )
  for (let count = 0; count < 8; count++)
    change(cluster, id, { node: 'n3', image: `well:${count}` })
  t.same(reports(cluster), [moved], 'the report outlasts the task history')
  change(cluster, id, { node: 'n2' })
  t.same([nodesOf(cluster, id), reports(cluster)], ['n2', []])
  t.equal(cluster.view.cluster()?.stateLevel, undefined, 'older managers can still join')
})

t.test('data that a task wrote while it was away is reported after it returns', async (t) => {
  const cluster = open()
  create(cluster)
  drain(cluster, 'n2')
  setNode(cluster, 'n2', 'active')
  drain(cluster, 'n3')
  t.same(reports(cluster), [
    'db.1 has moved to n2, but the data that it wrote to /srv/db is still on n3.',
  ])
})

t.test('a move is reported after the service was scaled to zero', async (t) => {
  const cluster = open()
  const id = create(cluster)
  change(cluster, id, { replicas: 0 })
  drain(cluster, 'n2')
  change(cluster, id, {})
  t.same(reports(cluster), [moved])
})

for (const pin of ['true', 'false']) {
  t.test(`the label skep.volume.pin=${pin} ends the report for good`, async (t) => {
    const cluster = open()
    const id = create(cluster)
    drain(cluster, 'n2')
    setNode(cluster, 'n2', 'active')
    const before = running(cluster, id).map((task) => task.id)
    change(cluster, id, { pin })
    t.same(reports(cluster), [])
    change(cluster, id, {})
    t.same(reports(cluster), [])
    t.same(
      running(cluster, id).map((task) => task.id),
      before,
      'the task was not restarted',
    )
    drain(cluster, 'n3')
    t.match(reports(cluster), [/^db.1 has moved to n2/], 'the next move is reported again')
  })
}

t.test('a move is not reported if the bind mount holds no local data', async (t) => {
  for (const mount of [{ readOnly: true }, { source: '/nfs/db' }, { source: '/run/docker.sock' }]) {
    const cluster = open()
    const id = create(cluster, { mount })
    drain(cluster, 'n2')
    t.same([nodesOf(cluster, id), reports(cluster)], ['n3', []])
  }
})

t.test('a pinned task waits for its node until the directory is released', async (t) => {
  const cluster = open()
  const id = create(cluster, { pin: 'true', mount: { source: '/srv/my db/' } })
  const release = { type: 'volume.remove', name: '/srv/my db' } as const
  t.throws(() => cluster.submit(release), { code: 'conflict' })
  t.equal(running(cluster, id)[0]?.volumes, undefined, 'an older worker sees no named volume')
  cluster.cut('n2')
  cluster.advance(20_000)
  t.match(
    waitOf(cluster, id),
    /^waits for n2 \(down\), which stores its directory \/srv\/my db\. .* "agent volume rm -f '\/srv\/my db'"\.$/,
  )
  cluster.submit(release)
  cluster.advance(2_000)
  cluster.repair('n2')
  cluster.advance(20_000)
  t.same([nodesOf(cluster, id), reports(cluster)], ['n3', []])
  drain(cluster, 'n3')
  t.match(waitOf(cluster, id), /^waits for n3 \(drain\)/)
})

t.test('the label pins each running task where it is, without a restart', async (t) => {
  const cluster = open()
  const id = create(cluster, { replicas: 2 })
  const before = running(cluster, id).map((task) => task.id)
  change(cluster, id, { replicas: 2, pin: '/data' })
  t.same(
    running(cluster, id).map((task) => task.id),
    before,
  )
  drain(cluster, 'n3')
  t.match([nodesOf(cluster, id), waitOf(cluster, id)], [/^n2$/, /^waits for n3 \(drain\)/])
  change(cluster, id, { replicas: 2 })
  t.equal(nodesOf(cluster, id), 'n2 n2', 'the waiting task is released when the label is removed')
})

t.test('the label finds the directory of a service that was scaled to zero', async (t) => {
  const cluster = open()
  const id = create(cluster)
  change(cluster, id, { replicas: 0 })
  drain(cluster, 'n2')
  change(cluster, id, { pin: 'true' })
  t.match(waitOf(cluster, id), /^waits for n2 \(drain\)/)
})

t.test('services that pin one directory meet, and slot templates spread', async (t) => {
  const cluster = open()
  const writer = create(cluster, { pin: 'true', replicas: 2 })
  const reader = create(cluster, { name: 'backup', pin: 'true', mount: { readOnly: true } })
  t.same([nodesOf(cluster, writer), nodesOf(cluster, reader)], ['n2 n2', 'n2'])
  const mount = { source: '/srv/etcd{{.Task.Slot}}' }
  t.equal(
    nodesOf(cluster, create(cluster, { name: 'etcd', pin: 'true', replicas: 2, mount })),
    'n3 n2',
  )
})

t.test('a task that never started does not pin its directory', async (t) => {
  const cluster = open()
  const id = create(cluster, { pin: 'true', image: 'broken', node: 'n2' })
  change(cluster, id, { pin: 'true', node: 'n3' })
  t.equal(nodesOf(cluster, id), 'n3')
})

t.test('the label is rejected if it is invalid or a manager is too old', async (t) => {
  t.throws(
    () => create(open(3), { pin: 'true' }),
    /label skep.volume.pin: .*upgrade the agent of n1/,
  )
  for (const pin of ['yes', '/srv/db', '/data,']) {
    t.throws(() => create(open(), { pin }), /must be true, false, or .* bind mounts \(\/data\)/)
  }
})

t.test('a deployment warns if all replicas must run on one node', async (t) => {
  const warningsOf = (given: Given): readonly string[] =>
    open().submit({ type: 'service.create', spec: spec({ replicas: 3, ...given }) }).warnings
  const volume = (source: string, more: Partial<Mount> = {}): Given => ({
    mount: { type: 'volume', source, ...more },
  })
  t.match(warningsOf(volume('site')), [
    /all write to volume site, and two writers can corrupt .*"agent service scale db=1"/,
    /^All 3 replicas of service db will run on one node, because they share volume site\b/,
  ])
  t.match(warningsOf({ pin: 'true' }), [/two writers/, /they share directory \/srv\/db\./])
  t.match(warningsOf(volume('site', { readOnly: true })), [/^All 3/])
  const nfs = { volume: { driver: { name: 'local', options: { type: 'nfs' } } } }
  for (const given of [
    { pin: 'false' },
    volume('site{{.Task.Slot}}'),
    volume('site', nfs),
    { ...volume('site'), replicas: 1 },
  ]) {
    t.same(warningsOf(given), [])
  }
})

t.test('no sequence of faults moves a pinned task, or moves another task silently', async () => {
  const faults: readonly ((cluster: SmallCluster, node: string) => void)[] = [
    (cluster, node) => cluster.cut(node),
    (cluster, node) => cluster.repair(node),
    (cluster, node) => setNode(cluster, node, 'drain'),
    (cluster, node) => setNode(cluster, node, 'active'),
    (cluster, node) => cluster.restart(node, { isReboot: true }),
    (cluster) => cluster.changeLeader(),
    (cluster) => cluster.kill('db.1', 1),
  ]
  const step = fc.tuple(
    fc.constantFrom(...faults),
    fc.constantFrom('n2', 'n3'),
    fc.constantFrom(0, 500, 8_000),
  )
  const holds = (
    isPinned: boolean,
    steps: readonly (readonly [(typeof faults)[number], string, number])[],
  ): boolean => {
    const cluster = open()
    const id = create(cluster)
    if (isPinned) update(cluster, id, spec({ pin: 'true' }))
    return steps.every(([fault, node, waitMs]) => {
      fault(cluster, node)
      cluster.advance(waitMs)
      if (isPinned) return cluster.worker('n3').startCount === 0
      return !nodesOf(cluster, id).includes('n3') || reports(cluster).length > 0
    })
  }
  fc.assert(fc.property(fc.boolean(), fc.array(step, { maxLength: 15, size: 'max' }), holds), {
    numRuns: 60,
  })
})
