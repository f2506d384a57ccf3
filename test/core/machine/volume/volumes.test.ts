// Tests that a task stays on the node that has its named volumes, with scripted and random
// scenarios. `make soak` runs the random scenarios for longer.

import t from 'tap'
import { present } from '../../../../core/base/assert.ts'
import { asId, type ServiceId } from '../../../../core/base/id.ts'
import type { Mount, ServiceSpec } from '../../../../core/object/service.ts'
import type { Task } from '../../../../core/object/task.ts'
import { seeds } from '../../../support/seeds.ts'
import { update } from '../support/one-service.ts'
import { SmallCluster } from '../support/small-cluster.ts'
import { volumeFault } from '../support/volume-story.ts'

interface Given {
  readonly name?: string
  readonly source?: string
  readonly constraints?: readonly string[]
  readonly labels?: Readonly<Record<string, string>>
  readonly mount?: Partial<Mount>
}

function spec(given: Given = {}): ServiceSpec {
  const { name = 'pg', source = 'data', constraints = ['node.hostname!=n1'], labels = {} } = given
  const mounts = [{ type: 'volume', source, target: '/data', ...given.mount }] as const
  return {
    name,
    labels,
    mode: { type: 'replicated', replicas: 1 },
    update: { parallelism: 1, order: 'start-first' },
    task: {
      container: { image: 'good', mounts },
      placement: { constraints },
      networks: [],
      forceUpdate: 0,
    },
  }
}

function open(): SmallCluster {
  const cluster = new SmallCluster()
  for (const name of ['n2', 'n3']) cluster.startWorker(name)
  cluster.advance(500)
  return cluster
}

function create(cluster: SmallCluster, given: Given = {}): ServiceId {
  return asId<ServiceId>(cluster.submit({ type: 'service.create', spec: spec(given) }).id)
}

/** The newest task of the service. */
function newest(cluster: SmallCluster, id: ServiceId): Task {
  const [last] = cluster.view.tasksOfService(id).toSorted((a, b) => b.createdAtMs - a.createdAtMs)
  if (last === undefined) throw new Error('the service has no task')
  return last
}

/**
 * Returns the node and state of the service's newest task, such as "n2 running", or the reason why
 * it waits.
 */
function state(cluster: SmallCluster, id: ServiceId): string {
  const { nodeId = '-', status } = newest(cluster, id)
  return status.error ?? `${nodeId} ${status.state}`
}

/** Restarts the manager's agent with the given state level. */
function upgrade(cluster: SmallCluster, stateLevel: number): void {
  cluster.stateLevel = stateLevel
  cluster.restart('n1', { isReboot: false })
  cluster.advance(1_000)
}

t.test('the volume of a global service is freed by a drain of its node', async (t) => {
  const cluster = open()
  cluster.submit({ type: 'service.create', spec: { ...spec({}), mode: { type: 'global' } } })
  cluster.advance(2_000)
  t.throws(() => cluster.submit({ type: 'volume.remove', name: 'data' }), /first drain that node/)
})

t.test(
  'a task waits for the node that has its volume until the operator abandons the volume',
  async (t) => {
    const cluster = open()
    const id = create(cluster)
    cluster.advance(2_000)
    t.equal(state(cluster, id), 'n2 running')
    t.throws(() => cluster.submit({ type: 'volume.remove', name: 'data' }), {
      code: 'conflict',
      message:
        'remove data: volume is in use by pg.1 on n2: first remove the service or scale it to 0',
    })
    cluster.cut('n2')
    cluster.advance(20_000)
    const waits =
      'waits for n2 (down), which stores its volume data. The task starts automatically when n2 rejoins. If n2 is permanently lost, you can start the task WITHOUT THE EXISTING DATA by running "agent volume rm -f data".'
    t.equal(state(cluster, id), waits)
    cluster.submit({ type: 'volume.remove', name: 'data' })
    cluster.advance(2_000)
    t.equal(state(cluster, id), 'n3 running')
    cluster.repair('n2')
    cluster.advance(20_000)
    t.equal(state(cluster, id), 'n3 running')
    const running = [...cluster.worker('n2').containers.values()].filter(
      (container) => container.state === 'running',
    )
    t.same(running, [], 'the task on the returned node has stopped')
    t.throws(() => cluster.submit({ type: 'volume.remove', name: 'other' }), {
      code: 'not-found',
      message: 'get other: no such volume',
    })
  },
)

t.test('a task waits until its disk is mounted', async (t) => {
  const cluster = open()
  const id = create(cluster)
  cluster.advance(2_000)
  cluster.worker('n2').disk.unmount()
  cluster.restart('n2', { isReboot: true })
  cluster.advance(20_000)
  const text =
    'waits for volume data: the volume is missing from its node; check whether a disk is not mounted'
  t.equal(state(cluster, id), text)
  const other = create(cluster, { name: 'new', source: 'new', constraints: ['node.hostname==n2'] })
  cluster.advance(2_000)
  t.match(state(cluster, other), /^waits for volume new: all volumes of its node are missing/)
  cluster.worker('n2').disk.mountAll()
  cluster.lookAtDisk('n2')
  cluster.advance(2_000)
  t.equal(state(cluster, id), 'n2 running')
  t.equal(state(cluster, other), 'n2 running')
})

t.test('a node without a manager does not create an empty volume after a reboot', async (t) => {
  const cluster = open()
  const id = create(cluster)
  cluster.advance(2_000)
  cluster.cut('n2')
  cluster.worker('n2').disk.unmount()
  cluster.restart('n2', { isReboot: true })
  cluster.advance(60_000)
  const { containers, disk } = cluster.worker('n2')
  t.notOk([...containers.values()].some((container) => container.state === 'running'))
  t.same(disk.listed(), { names: [], present: [], missing: ['data'], remote: [] })
  disk.mountAll()
  cluster.lookAtDisk('n2')
  cluster.advance(60_000)
  t.ok([...containers.values()].some((container) => container.state === 'running'))
  cluster.repair('n2')
  cluster.advance(2_000)
  t.equal(state(cluster, id), 'n2 running')
})

t.test('a volume that the operator deleted can be abandoned while its node is up', async (t) => {
  const cluster = open()
  const id = create(cluster)
  cluster.advance(2_000)
  cluster.worker('n2').disk.unmount()
  cluster.restart('n2', { isReboot: true })
  cluster.advance(2_000)
  t.match(state(cluster, id), /^waits for volume data/)
  cluster.worker('n2').disk.remove('data')
  cluster.lookAtDisk('n2')
  cluster.submit({
    type: 'volume.remove',
    name: 'data',
    nodeId: newest(cluster, id).nodeId as never,
  })
  cluster.advance(2_000)
  t.match(state(cluster, id), / running$/)
})

t.test(
  'two tasks of a slot never write to a volume concurrently, unless the service allows it',
  async (t) => {
    for (const labels of [{}, { 'skep.volume.shared': 'true' }]) {
      const cluster = open()
      const id = create(cluster, { labels })
      cluster.advance(2_000)
      const { version = 0 } = cluster.view.get('service', id) ?? {}
      const next = { ...spec({ labels }), task: { ...spec().task, forceUpdate: 1 } }
      cluster.submit({ type: 'service.update', id, version, spec: next, rollback: false })
      let most = 0
      for (let passed = 0; passed < 10_000; passed += 50) {
        cluster.advance(50)
        const all = [...cluster.worker('n2').containers.values()]
        most = Math.max(most, all.filter((container) => container.state === 'running').length)
      }
      t.equal(state(cluster, id), 'n2 running')
      t.equal(most, 'skep.volume.shared' in labels ? 2 : 1)
    }
  },
)

t.test('a volume binds its task even if its creation was never reported', async (t) => {
  const cluster = open()
  const id = create(cluster)
  cluster.advance(50)
  cluster.cut('n2')
  cluster.advance(10_000)
  t.equal(cluster.worker('n2').startCount, 1)
  const node = cluster.view.get('node', 'n2')
  if (node === undefined) throw new Error('no n2')
  const paused = { ...node.spec, availability: 'pause' } as const
  cluster.submit({ type: 'node.update', id: node.id, version: node.version, spec: paused })
  cluster.worker('n2').disk.unmount()
  cluster.restart('n2', { isReboot: true })
  cluster.repair('n2')
  cluster.advance(10_000)
  t.match(state(cluster, id), /^waits for n2 \(pause\), which stores its volume data/)
})

t.test('no task waits for a volume that was never created', async (t) => {
  const cluster = open()
  const wanted = spec()
  const { container } = wanted.task
  const broken = { ...wanted.task, container: { ...container, image: 'broken' } }
  const asked = { ...wanted, task: broken }
  const id = asId<ServiceId>(cluster.submit({ type: 'service.create', spec: asked }).id)
  cluster.advance(300)
  t.match(cluster.view.tasksOfService(id), [{ nodeId: 'n2', status: { state: /^rejected$/ } }])
  cluster.cut('n2')
  cluster.advance(20_000)
  const { version = 0 } = cluster.view.get('service', id) ?? {}
  cluster.submit({ type: 'service.update', id, version, spec: wanted, rollback: false })
  cluster.advance(60_000)
  t.equal(state(cluster, id), 'n3 running')
})

t.test(
  'a restarted agent knows which container still writes to a volume after its service is removed',
  async (t) => {
    const cluster = open()
    const busy = (): ServiceSpec => {
      const { task, ...rest } = spec()
      return { ...rest, task: { ...task, container: { ...task.container, image: 'busy:4000' } } }
    }
    const first = cluster.submit({ type: 'service.create', spec: busy() })
    cluster.advance(2_000)
    cluster.cut('n2')
    cluster.advance(10_000)
    cluster.submit({ type: 'service.remove', id: asId<ServiceId>(first.id) })
    cluster.submit({ type: 'service.create', spec: busy() })
    cluster.advance(1_000)
    cluster.repair('n2')
    cluster.advance(1_500)
    cluster.restart('n2', { isReboot: false })
    let most = 0
    for (let passed = 0; passed < 8_000; passed += 50) {
      cluster.advance(50)
      const all = [...cluster.worker('n2').containers.values()]
      most = Math.max(most, all.filter((container) => container.state === 'running').length)
    }
    t.equal(most, 1)
    t.equal(cluster.worker('n2').startCount, 2)
  },
)

t.test(
  'a crashed task that its node restarts is stopped with its service, whenever the node reconnects',
  async (t) => {
    const left: number[] = []
    for (let ms = 4_950; ms <= 5_100; ms += 10) {
      const cluster = open()
      const id = create(cluster)
      cluster.advance(2_000)
      cluster.cut('n2')
      cluster.kill('pg.1', 137)
      cluster.advance(3_500)
      cluster.submit({ type: 'service.remove', id })
      cluster.advance(ms - 3_500)
      cluster.repair('n2')
      cluster.advance(20_000)
      const all = [...cluster.worker('n2').containers.values()]
      if (all.some((container) => container.state === 'running')) left.push(ms)
    }
    t.same(left, [])
  },
)

t.test(
  'start-first causes a warning and rebalancing is rejected for a service that writes to volumes',
  async (t) => {
    const cluster = open()
    const warnings = (given: Given): readonly string[] =>
      cluster.submit({ type: 'service.create', spec: spec(given) }).warnings
    t.same(warnings({}), [
      'Service pg writes to volumes, so start-first is ignored and each task stops before its replacement starts. Set the label skep.volume.shared=true to let both tasks write at the same time.',
    ])
    t.same(warnings({ name: 'shared', labels: { 'skep.volume.shared': 'true' } }), [])
    t.same(warnings({ name: 'reader', mount: { readOnly: true } }), [])
    const { id = asId<ServiceId>('') } = cluster.view.named('service', 'pg') ?? {}
    t.throws(() => cluster.submit({ type: 'service.rebalance', id }), {
      message:
        'service pg cannot be rebalanced: its tasks must stay on the nodes that store its volumes',
    })
  },
)

t.test(
  'after an upgrade, the locations of volumes are learned from the running tasks',
  async (t) => {
    const cluster = open()
    upgrade(cluster, 1)
    const id = create(cluster)
    cluster.advance(2_000)
    t.same(cluster.view.all('volume'), [])
    const { id: task } = newest(cluster, id)
    upgrade(cluster, 2)
    t.equal(newest(cluster, id).id, task, 'nothing is restarted')
    t.equal(cluster.worker('n2').startCount, 1)
    t.match(cluster.view.all('volume'), [
      { name: 'data', places: [{ nodeId: 'n2', slots: ['pg.1'], isMade: true }] },
    ])
    cluster.cut('n2')
    cluster.advance(20_000)
    t.match(state(cluster, id), /^waits for n2 \(down\)/)
  },
)

t.test('a volume that its node reports as network storage does not bind its task', async (t) => {
  for (const isUpgraded of [false, true]) {
    const cluster = open()
    for (const name of ['n2', 'n3']) {
      cluster.worker(name).disk.remote.add('data')
      cluster.lookAtDisk(name)
    }
    if (isUpgraded) upgrade(cluster, 1)
    const id = create(cluster)
    cluster.advance(2_000)
    if (isUpgraded) upgrade(cluster, 2)
    t.equal(state(cluster, id), 'n2 running')
    cluster.cut('n2')
    cluster.advance(20_000)
    t.equal(state(cluster, id), 'n3 running')
  }
})

t.test('a machine that leaves and joins again gets its tasks back', async (t) => {
  for (const isHeard of [true, false]) {
    const cluster = open()
    const id = create(cluster)
    cluster.advance(2_000)
    cluster.worker('n2').disk.content('data')?.set('table', 7)
    if (!isHeard) {
      cluster.cut('n2')
      cluster.advance(20_000)
    }
    const before = cluster.rejoin('n2')
    cluster.advance(20_000)
    if (!isHeard) {
      t.match(
        state(cluster, id),
        /rejoined as n2 with the same disk\. To start the task there with its data, run "agent node rm n2"/,
      )
      cluster.submit({ type: 'node.remove', id: before, force: false })
      cluster.advance(2_000)
    }
    const now = cluster.worker('n2')
    t.equal(state(cluster, id), `${now.id} running`)
    t.equal(now.disk.content('data')?.get('table'), 7)
    t.match(cluster.view.all('volume'), [{ places: [{ nodeId: now.id, slots: ['pg.1'] }] }])
  }
})

t.test('a rejoined machine gets its volume whenever its old node is removed', async (t) => {
  const rows = [
    { name: 'before the new node reports', heartbeatSeconds: 20, waitMs: undefined },
    { name: 'while the old node counts as ready', heartbeatSeconds: 20, waitMs: 4_000 },
    { name: 'after the old node is down', heartbeatSeconds: 20, waitMs: 200_000 },
    { name: 'after a grace period of minutes', heartbeatSeconds: 60, waitMs: 400_000 },
  ]
  for (const { name, heartbeatSeconds, waitMs } of rows) {
    const cluster = open()
    const { version, spec } = present(cluster.view.cluster(), 'the cluster')
    cluster.submit({
      type: 'cluster.update',
      version,
      spec: { ...spec, dispatcher: { heartbeatPeriodNs: heartbeatSeconds * 1e9 } },
      rotate: {},
      isUnlockKeyRotated: false,
      freshUnlockKey: new Uint8Array(32),
    })
    const id = create(cluster)
    cluster.advance(2_000)
    const removal = { type: 'node.remove', id: cluster.worker('n2').id, force: true } as const
    cluster.cut('n2')
    if (waitMs === undefined) cluster.submit(removal)
    cluster.rejoin('n2')
    if (waitMs !== undefined) {
      cluster.advance(waitMs)
      cluster.submit(removal)
    }
    cluster.advance(20_000)
    t.equal(state(cluster, id), `${cluster.worker('n2').id} running`, name)
  }
})

t.test(
  "a task of a removed node does not switch to another node's volume of the same name",
  async (t) => {
    const cluster = open()
    const id = create(cluster)
    cluster.advance(2_000)
    cluster.worker('n3').disk.make(['data'])
    cluster.lookAtDisk('n3')
    cluster.cut('n2')
    cluster.advance(20_000)
    cluster.submit({ type: 'node.remove', id: cluster.worker('n2').id, force: false })
    cluster.advance(2_000)
    const waits = `waits for node n2 (removed), which stores its volume data. To keep the data, join that machine to the cluster again. If the machine is permanently lost, you can start the task WITHOUT THE EXISTING DATA, using the separate volume on n3, by running "agent volume rm -f --node n2 data".`
    t.equal(state(cluster, id), waits)
    cluster.submit({ type: 'volume.remove', name: 'data', nodeId: cluster.worker('n2').id })
    cluster.advance(2_000)
    t.equal(state(cluster, id), 'n3 running')
  },
)

t.test('an existing volume binds the first task, even if its node is down', async (t) => {
  const cluster = open()
  cluster.submit({ type: 'volumes.track' })
  const { disk } = cluster.worker('n3')
  disk.make(['data', 'old'])
  cluster.lookAtDisk('n3')
  cluster.advance(500)
  t.match(cluster.view.get('volume', 'data'), { places: [{ nodeId: 'n3', isUnclaimed: true }] })
  disk.remove('old')
  cluster.lookAtDisk('n3')
  cluster.advance(500)
  t.equal(
    cluster.view.get('volume', 'old'),
    undefined,
    'a deleted volume that was never used is forgotten',
  )
  const entries = cluster.entryCount
  cluster.changeLeader()
  cluster.lookAtDisk('n3')
  cluster.advance(500)
  t.ok(cluster.entryCount <= entries + 1, 'known volumes are not written again')
  cluster.cut('n3')
  cluster.advance(20_000)
  const id = create(cluster)
  cluster.advance(1_000)
  t.match(state(cluster, id), /^waits for n3 \(down\), which stores its volume data/)
  cluster.repair('n3')
  cluster.advance(2_000)
  t.equal(state(cluster, id), 'n3 running')
})

t.test(
  'a volume that only a global service used on a node is forgotten when the node is removed',
  async (t) => {
    const cases = [
      { name: 'the global service writes', readOnly: false, hasReader: false, want: ['n3'] },
      { name: 'the global service reads', readOnly: true, hasReader: false, want: ['n3'] },
      {
        name: 'a replicated service also reads the volume',
        readOnly: false,
        hasReader: true,
        want: ['n2', 'n3'],
      },
    ]
    for (const { name, readOnly, hasReader, want } of cases) {
      const cluster = open()
      const global = { ...spec({ mount: { readOnly } }), mode: { type: 'global' } } as const
      cluster.submit({ type: 'service.create', spec: global })
      cluster.advance(2_000)
      const reader = {
        name: 'backup',
        mount: { readOnly: true },
        constraints: ['node.hostname==n2'],
      }
      if (hasReader) create(cluster, reader)
      cluster.advance(2_000)
      cluster.cut('n2')
      cluster.advance(20_000)
      cluster.submit({ type: 'node.remove', id: cluster.worker('n2').id, force: false })
      cluster.advance(2_000)
      const places = cluster.view.get('volume', 'data')?.places ?? []
      t.same(places.map(({ nodeId }) => nodeId).toSorted(), want, name)
    }
  },
)

t.test('a read-only version can start while the writing version is running', async (t) => {
  const cluster = open()
  const id = create(cluster)
  cluster.advance(10_000)
  update(cluster, id, spec({ mount: { readOnly: true } }))
  cluster.advance(20_000)
  t.equal(state(cluster, id), 'n2 running')
  t.equal(cluster.view.get('service', id)?.updateStatus?.state, 'completed')
})

t.test('a slot keeps its original volume after a failed move', async (t) => {
  const cluster = open()
  const id = create(cluster)
  cluster.advance(10_000)
  cluster.worker('n3').disk.make(['data'])
  cluster.lookAtDisk('n3')
  cluster.advance(1_000)
  const { task, ...moved } = spec({ constraints: ['node.hostname==n3'] })
  const container = { ...task.container, image: 'broken' }
  update(cluster, id, { ...moved, task: { ...task, container } })
  cluster.advance(10_000)
  update(cluster, id, spec())
  cluster.advance(60_000)
  cluster.kill('pg.1', 1)
  cluster.advance(10_000)
  t.equal(state(cluster, id), 'n2 running')
})

t.test('volumes are recorded when the last older manager is demoted', async (t) => {
  const cluster = new SmallCluster()
  const setRole = (role: 'manager' | 'worker'): void => {
    const { id, version, spec } = present(cluster.view.get('node', 'old'), 'the node')
    cluster.submit({ type: 'node.update', id, version, spec: { ...spec, role } })
  }
  cluster.stateLevel = 1
  for (const name of ['old', 'n2', 'n3']) cluster.startWorker(name)
  setRole('manager')
  // An older worker does not report its volumes.
  cluster.worker('n2').machine.volumes = () => undefined
  create(cluster, { constraints: ['node.hostname==n2'] })
  cluster.advance(10_000)
  t.equal(cluster.view.get('volume', 'data'), undefined)
  setRole('worker')
  cluster.submit({ type: 'login.set', registry: 'docker.io', user: 'ann', auth: 'e30=' })
  t.match(cluster.view.get('volume', 'data'), { places: [{ nodeId: 'n2', slots: ['pg.1'] }] })
})

t.test(
  "the nodes' existing volumes are recorded when the first service with volumes is created",
  async (t) => {
    for (const isUpgraded of [false, true]) {
      const cluster = open()
      if (isUpgraded) upgrade(cluster, 1)
      cluster.worker('n3').disk.make(['data'])
      cluster.lookAtDisk('n3')
      cluster.advance(1_000)
      if (isUpgraded) upgrade(cluster, 2)
      t.same(cluster.view.all('volume'), [])
      t.equal(cluster.view.cluster()?.stateLevel, undefined, 'a downgrade is still possible')
      const id = create(cluster)
      cluster.advance(1_000)
      t.equal(state(cluster, id), 'n3 running')
    }
    const cluster = open()
    cluster.worker('n3').disk.make(['data'])
    cluster.lookAtDisk('n3')
    cluster.advance(1_000)
    cluster.submit({ type: 'volumes.track' })
    cluster.advance(100)
    t.match(cluster.view.all('volume'), [{ name: 'data', places: [{ nodeId: 'n3' }] }])
  },
)

t.test('no fault gives a slot a different disk or two writers', async (t) => {
  // This seed once started two tasks of a slot together after both had waited for a disk.
  t.equal(volumeFault(363_401_706), undefined)
  // This seed removes a node whose missing disk holds a volume that no task has used.
  t.equal(volumeFault(481_234_714), undefined)
  for (const seed of seeds(50)) {
    t.equal(volumeFault(seed), undefined, `repeat: node test/soak/volumes.soak.ts ${seed}`)
  }
})
