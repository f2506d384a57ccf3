// Tests what happens to tasks when nodes join, are drained, become unreachable and return.

import t from 'tap'
import { asId, type NodeId, type ServiceId } from '../../../core/base/id.ts'
import type { ServiceMode, ServiceSpec } from '../../../core/object/service.ts'
import type { Task } from '../../../core/object/task.ts'
import { trafficProfileLabel } from '../../../core/object/traffic-profile.ts'
import { SmallCluster } from './support/small-cluster.ts'

function cluster(...workers: readonly string[]): SmallCluster {
  const made = new SmallCluster()
  for (const hostname of workers) made.startWorker(hostname)
  made.advance(100)
  return made
}

function create(
  made: SmallCluster,
  mode: ServiceMode,
  task: Partial<ServiceSpec['task']> = {},
): ServiceId {
  const spec: ServiceSpec = {
    name: 'web',
    labels: {},
    mode,
    task: { container: { image: 'good' }, networks: [], forceUpdate: 0, ...task },
  }
  return asId<ServiceId>(made.submit({ type: 'service.create', spec }).id)
}

function tasks(made: SmallCluster, id: ServiceId): Task[] {
  return [...made.view.tasksOfService(id)]
}

/** Returns the number of running tasks on each node. */
function running(made: SmallCluster, id: ServiceId): Record<string, number> {
  const counts: Record<string, number> = {}
  for (const task of tasks(made, id)) {
    if (task.status.state !== 'running') continue
    counts[task.nodeId ?? ''] = (counts[task.nodeId ?? ''] ?? 0) + 1
  }
  return counts
}

function setAvailability(
  made: SmallCluster,
  hostname: string,
  availability: 'active' | 'pause' | 'drain',
): void {
  const id = asId<NodeId>(hostname)
  const node = made.view.get('node', id)
  if (node === undefined) throw new Error(`no node ${hostname}`)
  const spec = { ...node.spec, availability }
  made.submit({ type: 'node.update', id, version: node.version, spec })
}

const replicated = (replicas: number): ServiceMode => ({ type: 'replicated', replicas })

t.test(
  'a global service has one task on each node, including a node that joins later',
  async (t) => {
    const made = cluster('n2')
    const id = create(made, { type: 'global' })
    made.advance(1_000)
    t.same(running(made, id), { n1: 1, n2: 1 })
    made.startWorker('n3')
    made.advance(1_000)
    t.same(running(made, id), { n1: 1, n2: 1, n3: 1 })
  },
)

t.test(
  'a global service leaves a drained node and returns when the node is active again',
  async (t) => {
    const made = cluster('n2')
    const id = create(made, { type: 'global' })
    made.advance(1_000)
    setAvailability(made, 'n2', 'drain')
    made.advance(2_000)
    t.same(running(made, id), { n1: 1 })
    setAvailability(made, 'n2', 'active')
    made.advance(2_000)
    t.same(running(made, id), { n1: 1, n2: 1 })
  },
)

t.test('a global service respects its constraints', async (t) => {
  const made = cluster('n2')
  const id = create(made, { type: 'global' }, { placement: { constraints: ['node.hostname==n2'] } })
  made.advance(1_000)
  t.same(running(made, id), { n2: 1 })
})

t.test('a paused node keeps its tasks and gets no new ones', async (t) => {
  const made = cluster('n2')
  const id = create(made, replicated(2))
  made.advance(1_000)
  setAvailability(made, 'n2', 'pause')
  made.advance(1_000)
  t.same(running(made, id), { n1: 1, n2: 1 })
  const service = made.view.get('service', id)
  if (service === undefined) throw new Error('no service')
  const spec = { ...service.spec, mode: replicated(6) }
  made.submit({ type: 'service.update', id, version: service.version, spec, rollback: false })
  made.advance(1_000)
  t.same(running(made, id), { n1: 5, n2: 1 })
})

t.test('the tasks of an unreachable node are replaced after the grace period', async (t) => {
  const made = cluster('n2', 'n3', 'n4')
  const id = create(made, replicated(4))
  made.advance(1_000)
  t.same(running(made, id), { n1: 1, n2: 1, n3: 1, n4: 1 })
  made.cut('n2')
  made.advance(2_500)
  t.equal(
    made.view.get('node', 'n2')?.status.state,
    'ready',
    'the node is ready until the grace period expires',
  )
  made.advance(2_000)
  t.equal(made.view.get('node', 'n2')?.status.state, 'down')
  made.advance(15_000)
  const counts = running(made, id)
  t.equal(counts['n2'], undefined)
  t.equal(
    Object.values(counts).reduce((a, b) => a + b),
    4,
  )
})

t.test('a node that returns stops only the tasks that were replaced', async (t) => {
  const made = cluster('n2', 'n3', 'n4')
  const id = create(made, replicated(8))
  made.advance(1_000)
  made.cut('n2')
  made.advance(25_000)
  const before = made.worker('n3').startCount + made.worker('n4').startCount
  made.repair('n2')
  made.advance(3_000)
  t.equal(made.view.get('node', 'n2')?.status.state, 'ready')
  t.equal(
    Object.values(running(made, id)).reduce((a, b) => a + b),
    8,
  )
  t.equal(running(made, id)['n2'], undefined)
  t.equal(
    [...made.worker('n2').containers.values()].filter((each) => each.state === 'running').length,
    0,
  )
  t.equal(made.worker('n3').startCount + made.worker('n4').startCount, before)
})

t.test('a node keeps its tasks if it returns before they are scheduled elsewhere', async (t) => {
  const made = cluster('n2', 'n3', 'n4')
  const placement = { constraints: ['node.hostname==n2'] }
  const id = create(made, replicated(2), { placement })
  made.advance(1_000)
  made.cut('n2')
  made.advance(10_000)
  t.same(running(made, id), {})
  made.repair('n2')
  made.advance(2_000)
  t.same(running(made, id), { n2: 2 })
  t.equal(made.worker('n2').startCount, 2, 'no task was restarted')
})

t.test(
  'tasks are moved only after a delay when many nodes become unreachable together',
  async (t) => {
    const made = cluster('n2', 'n3', 'n4')
    const id = create(made, replicated(4))
    made.advance(1_000)
    made.cut('n2')
    made.cut('n3')
    made.advance(6_000)
    t.equal(made.view.get('node', 'n2')?.status.state, 'unknown')
    t.equal(tasks(made, id).length, 4)
    made.repair('n2')
    made.repair('n3')
    made.advance(20_000)
    t.same(running(made, id), { n1: 1, n2: 1, n3: 1, n4: 1 })
    made.cut('n2')
    made.cut('n3')
    made.advance(25_000)
    t.equal(made.view.get('node', 'n3')?.status.state, 'down')
    made.advance(15_000)
    t.same(running(made, id), { n1: 2, n4: 2 })
  },
)

t.test('a node that was wrongly marked as down gets a longer grace period', async (t) => {
  const made = cluster('n2', 'n3', 'n4', 'n5')
  made.cut('n2')
  made.advance(4_000)
  t.equal(made.view.get('node', 'n2')?.status.state, 'down')
  made.repair('n2')
  made.advance(1_000)
  made.cut('n2')
  made.advance(5_000)
  t.equal(made.view.get('node', 'n2')?.status.state, 'ready')
  made.advance(2_500)
  t.equal(made.view.get('node', 'n2')?.status.state, 'down')
})

t.test('a node is removed only when it is down, or by force', async (t) => {
  const made = cluster('n2', 'n3', 'n4')
  const id = asId<NodeId>('n2')
  t.throws(() => made.submit({ type: 'node.remove', id, force: false }), {
    message: "node n2 is not down and can't be removed",
  })
  const service = create(made, replicated(4))
  made.advance(1_000)
  made.submit({ type: 'node.remove', id, force: true })
  made.advance(2_000)
  t.equal(made.view.get('node', 'n2'), undefined)
  t.equal(
    Object.values(running(made, service)).reduce((a, b) => a + b),
    4,
  )
})

t.test('a global service keeps no task of a node that was removed', async (t) => {
  const made = cluster('n2', 'n3')
  const service = create(made, { type: 'global' })
  made.advance(1_000)
  made.submit({ type: 'node.remove', id: asId<NodeId>('n2'), force: true })
  made.advance(2_000)
  t.strictSame(
    tasks(made, service)
      .map(({ nodeId }) => nodeId)
      .sort(),
    ['n1', 'n3'],
  )
})

t.test('the last manager cannot be demoted', async (t) => {
  const made = cluster('n2')
  const node = made.view.get('node', 'n1')
  if (node === undefined) throw new Error('no node')
  const { id, version, spec } = node
  t.throws(
    () => made.submit({ type: 'node.update', id, version, spec: { ...spec, role: 'worker' } }),
    { message: 'attempting to demote the last manager of the swarm' },
  )
})

t.test(
  'a disconnected node restarts crashed tasks, and no task is moved when it reconnects',
  async (t) => {
    const made = cluster('n2', 'n3', 'n4')
    const placement = { constraints: ['node.hostname==n2'] }
    const id = create(made, replicated(2), { placement })
    made.advance(1_000)
    made.cut('n2')
    made.kill('web.1', 137)
    made.advance(3_000)
    t.equal(made.worker('n2').startCount, 2, 'the node first waits for instructions from a manager')
    made.advance(4_000)
    t.equal(made.worker('n2').startCount, 3)
    made.repair('n2')
    made.advance(3_000)
    t.same(running(made, id), { n2: 2 })
    t.equal(made.worker('n2').startCount, 3)
    t.equal(tasks(made, id).length, 2, 'no new task was created')
  },
)

t.test('the restart policy also applies on a disconnected node', async (t) => {
  const made = cluster('n2', 'n3', 'n4')
  const placement = { constraints: ['node.hostname==n2'] }
  create(made, replicated(1), { placement, restart: { condition: 'none' } })
  made.advance(1_000)
  made.cut('n2')
  made.kill('web.1', 1)
  made.advance(60_000)
  t.equal(made.worker('n2').startCount, 1)
})

t.test('a service with on-disconnect=stop is stopped on a disconnected node', async (t) => {
  const made = cluster('n2', 'n3', 'n4')
  const spec: ServiceSpec = {
    name: 'one',
    labels: { 'skep.on-disconnect': 'stop' },
    mode: replicated(4),
    task: { container: { image: 'good' }, networks: [], forceUpdate: 0 },
  }
  const id = asId<ServiceId>(made.submit({ type: 'service.create', spec }).id)
  made.advance(1_000)
  made.cut('n2')
  made.advance(7_000)
  const left = [...made.worker('n2').containers.values()].filter((each) => each.state === 'running')
  t.same(left, [])
  made.repair('n2')
  made.advance(5_000)
  t.equal(
    Object.values(running(made, id)).reduce((a, b) => a + b),
    4,
  )
})

t.test('a leased task never has two copies, however long its node is disconnected', async (t) => {
  for (const cutMs of [1_000, 2_900, 3_100, 4_000, 6_000, 7_500, 20_000]) {
    const made = cluster('n2', 'n3', 'n4')
    const spec: ServiceSpec = {
      name: 'one',
      labels: { 'skep.on-disconnect': 'stop' },
      mode: replicated(4),
      task: {
        container: { image: 'good', stopGraceNs: 3e9 },
        networks: [],
        forceUpdate: 0,
      },
    }
    const id = asId<ServiceId>(made.submit({ type: 'service.create', spec }).id)
    made.advance(1_500)
    made.cut('n2')
    let most = 0
    for (let atMs = 0; atMs < 30_000; atMs += 100) {
      if (atMs === cutMs) made.repair('n2')
      made.advance(100)
      const slots = new Map<number, number>()
      for (const hostname of ['n1', 'n2', 'n3', 'n4']) {
        for (const { task, state } of made.worker(hostname).containers.values()) {
          if (state === 'running') slots.set(task.slot, (slots.get(task.slot) ?? 0) + 1)
        }
      }
      most = Math.max(most, ...slots.values())
    }
    t.equal(most, 1, `disconnected for ${cutMs} ms`)
    t.equal(
      Object.values(running(made, id)).reduce((a, b) => a + b),
      4,
      `all tasks run again after a disconnection of ${cutMs} ms`,
    )
  }
})

t.test('a leased task is replaced only after its node has had time to stop it', async (t) => {
  const made = cluster('n2', 'n3', 'n4')
  const spec: ServiceSpec = {
    name: 'one',
    labels: { 'skep.on-disconnect': 'stop' },
    mode: replicated(4),
    task: { container: { image: 'good' }, networks: [], forceUpdate: 0 },
  }
  const id = asId<ServiceId>(made.submit({ type: 'service.create', spec }).id)
  made.advance(1_000)
  made.cut('n2')
  // The last heartbeat is at most 1 s old. Then follow 3 s of grace, 10 s to stop and a margin of 1
  // s.
  made.advance(12_900)
  t.equal(tasks(made, id).length, 4, 'nothing is replaced yet')
  made.advance(2_500)
  t.same(
    Object.values(running(made, id)).reduce((a, b) => a + b),
    4,
  )
})

t.test('nodes that are lost together are marked as down in batches', async (t) => {
  const lost = ['n2', 'n3', 'n4', 'n5', 'n6', 'n7']
  const made = cluster(...lost, 'n8', 'n9', 'n10')
  for (const hostname of lost) made.cut(hostname)
  const downs: number[] = []
  for (let atMs = 0; atMs < 30_000; atMs += 500) {
    made.advance(500)
    downs.push(made.view.all('node').filter(({ status }) => status.state === 'down').length)
  }
  t.same([...new Set(downs)], [0, 2, 4, 6])
})

t.test('the tasks of a node that left cleanly are started elsewhere immediately', async (t) => {
  const made = cluster('n2', 'n3', 'n4')
  const id = create(made, replicated(4))
  made.advance(1_000)
  made.leave('n2')
  made.advance(1_000)
  t.equal(made.view.get('node', 'n2')?.status.state, 'down')
  t.equal(running(made, id)['n2'], undefined)
  t.equal(
    Object.values(running(made, id)).reduce((a, b) => a + b),
    4,
  )
  made.leave('n3', { isShutDown: true })
  made.advance(1_000)
  const messages = ['n2', 'n3'].map((name) => made.view.get('node', name)?.status.message)
  t.same(messages, ['node left', 'machine was shut down'])
})

t.test('a node on a metered link has a grace period of 20 s', async (t) => {
  const made = cluster('n2', 'n3', 'n4')
  const found = made.view.cluster()
  if (found === undefined) throw new Error('no cluster')
  const { version } = found
  const spec = {
    ...found.spec,
    labels: { [trafficProfileLabel]: 'metered' },
    dispatcher: { heartbeatPeriodNs: 5_000_000_000 },
  }
  made.submit({
    type: 'cluster.update',
    version,
    spec,
    rotate: {},
    isUnlockKeyRotated: false,
    freshUnlockKey: new Uint8Array(32),
  })
  made.cut('n2')
  made.advance(18_500)
  t.equal(made.view.get('node', 'n2')?.status.state, 'ready')
  made.advance(3_000)
  t.equal(made.view.get('node', 'n2')?.status.state, 'down')
})

t.test('reopening a session does not write an unchanged node', async (t) => {
  const made = cluster('n2', 'n3')
  const before = ['n2', 'n3'].map((id) => made.view.get('node', id)?.version)
  for (const hostname of ['n2', 'n3']) made.startWorker(hostname)
  made.advance(1_000)
  t.same(
    ['n2', 'n3'].map((id) => made.view.get('node', id)?.version),
    before,
  )
})
