// Tests how a task is replaced by its successor after a corrected spec, a failed update, a drain or
// the loss of a node. stories.test.ts checks the general rules with random scenarios.

import t from 'tap'
import { present } from '../../../core/base/assert.ts'
import { asId, type ServiceId } from '../../../core/base/id.ts'
import { numberedRandom } from '../../../core/base/random.ts'
import { handOver } from '../../../core/control/handover.ts'
import { runControllers } from '../../../core/control/pipeline.ts'
import { type ClusterObject, objectKinds } from '../../../core/object/object.ts'
import type { ServiceSpec, UpdateConfig } from '../../../core/object/service.ts'
import type { Task } from '../../../core/object/task.ts'
import { Store } from '../../../core/store/store.ts'
import {
  create,
  leastRunning,
  open,
  places,
  running,
  service,
  setNode,
  spec,
  type TaskChange,
  update,
} from './support/one-service.ts'

const startFirst = { parallelism: 1, order: 'start-first' } as const
const ports = [
  { protocol: 'tcp', targetPort: 80, publishMode: 'host', publishedPort: 8081 },
] as const

function storeOf(objects: readonly ClusterObject[]): Store {
  const store = new Store()
  store.restore(1_000, objects)
  return store
}

t.test('a service that cannot be scheduled starts when its spec is corrected', async (t) => {
  const mistakes: Readonly<Record<string, TaskChange>> = {
    constraint: { placement: { constraints: ['node.labels.disk==ssd'] } },
    memory: { resources: { reservations: { memoryBytes: 900 * 2 ** 30 } } },
  }
  for (const [name, mistake] of Object.entries(mistakes)) {
    for (const order of ['start-first', 'stop-first'] as const) {
      const cluster = open()
      const id = create(cluster, spec('good', mistake, { update: { parallelism: 1, order } }))
      cluster.advance(2_000)
      update(cluster, id, spec('good', {}, { update: { parallelism: 1, order } }))
      cluster.advance(12_000)
      t.same(places(cluster, id), ['good@n1'], `${name}, ${order}`)
      t.equal(service(cluster, id).updateStatus?.state, 'completed')
      const waiting = cluster.view
        .tasksOfService(id)
        .filter((task) => task.desiredState === 'ready')
      t.same(waiting, [])
    }
  }
})

t.test('a failed start-first update keeps the old task running', async (t) => {
  const images = ['crash:100', 'crash:4000', 'broken', 'sick']
  for (const image of images) {
    for (const failureAction of ['pause', 'rollback', 'continue'] as const) {
      const cluster = open()
      const config = { ...startFirst, failureAction }
      const id = create(cluster, spec('good', {}, { update: config }))
      cluster.advance(10_000)
      const [old] = running(cluster, id)
      update(cluster, id, spec(image, {}, { update: config }))
      t.ok(leastRunning(cluster, id, 60_000) >= 1, `${image}, ${failureAction}`)
      t.equal(running(cluster, id).filter((task) => task.id === old?.id).length, 1)
      const states = { pause: 'paused', rollback: 'rollback_completed', continue: 'completed' }
      t.equal(service(cluster, id).updateStatus?.state, states[failureAction], image)
    }
  }
})

t.test('a task that fails between two steps of an update fails the update', async (t) => {
  const cluster = open()
  const config: UpdateConfig = { parallelism: 1, delayNs: 10e9, failureAction: 'rollback' }
  const more = { mode: { type: 'replicated', replicas: 3 }, update: config } as const
  const id = create(cluster, spec('good', {}, more))
  cluster.advance(30_000)
  update(cluster, id, spec('crash:7000', {}, more))
  cluster.advance(60_000)
  t.equal(service(cluster, id).updateStatus?.state, 'rollback_completed')
  t.same(places(cluster, id), ['good@n1', 'good@n1', 'good@n1'])
})

t.test('tolerated failures do not block the update of other tasks', async (t) => {
  const cluster = open()
  const more = {
    mode: { type: 'replicated', replicas: 3 },
    update: { parallelism: 1, failureAction: 'continue' },
  } as const
  const id = create(cluster, spec('good', {}, more))
  cluster.advance(10_000)
  update(cluster, id, spec('crash:1000', {}, more))
  cluster.advance(60_000)
  t.match(service(cluster, id).updateStatus, {
    state: /^completed$/,
    message:
      'update completed, except for 3 tasks that failed: see "agent service ps" for the reason',
  })
})

t.test('an update of a global service completes while a node is down', async (t) => {
  const cluster = open('n2', 'n3')
  const more = { mode: { type: 'global' } } as const
  const id = create(cluster, spec('good', {}, more))
  cluster.advance(10_000)
  cluster.cut('n3')
  cluster.advance(30_000)
  update(cluster, id, spec('good:2', {}, more))
  cluster.advance(30_000)
  t.same(places(cluster, id), ['good:2@n1', 'good:2@n2'])
  t.equal(service(cluster, id).updateStatus?.state, 'completed')
  cluster.repair('n3')
  cluster.advance(30_000)
  t.same(places(cluster, id), ['good:2@n1', 'good:2@n2', 'good:2@n3'])
  t.equal(service(cluster, id).updateStatus?.state, 'completed')
})

t.test("a drain follows the service's update order", async (t) => {
  const cluster = open('n2')
  const id = create(cluster, spec('well:3000', {}, { update: startFirst }))
  cluster.advance(10_000)
  const [old] = running(cluster, id)
  setNode(cluster, old?.nodeId ?? '', 'drain')
  t.equal(leastRunning(cluster, id, 20_000), 1)
  t.equal(running(cluster, id).length, 1)
  t.not(running(cluster, id)[0]?.nodeId, old?.nodeId)
  setNode(cluster, running(cluster, id)[0]?.nodeId ?? '', 'drain')
  cluster.advance(10_000)
  t.same(running(cluster, id), [], 'the task is stopped even if no other node can run it')
})

t.test('start-first stops the old task first if there is no capacity for both tasks', async (t) => {
  const reservations = { memoryBytes: 5 * 2 ** 30 }
  const tight: Readonly<Record<string, readonly [TaskChange, Partial<ServiceSpec>]>> = {
    'one a node': [{ placement: { maxReplicas: 1 } }, {}],
    'a port of the node': [{}, { endpoint: { ports } }],
    memory: [{ resources: { reservations } }, {}],
  }
  for (const [name, [task, more]] of Object.entries(tight)) {
    const cluster = open('n2')
    const rest = { ...more, mode: { type: 'replicated', replicas: 2 }, update: startFirst } as const
    const id = create(cluster, spec('good', task, rest))
    cluster.advance(10_000)
    update(cluster, id, spec('good:2', task, rest))
    cluster.advance(40_000)
    t.same(places(cluster, id), ['good:2@n1', 'good:2@n2'], name)
    t.equal(service(cluster, id).updateStatus?.state, 'completed', name)
  }
})

t.test(
  'the limit on restart attempts applies even if the delay is longer than the window',
  async (t) => {
    const restart = { condition: 'any', maxAttempts: 2, delayNs: 3e9, windowNs: 2e9 } as const
    const cluster = open()
    create(cluster, spec('crash:100', { restart }))
    cluster.advance(60_000)
    t.equal(cluster.worker('n1').startCount, 3)
  },
)

t.test('a failed update pauses even with the shortest task history', async (t) => {
  const cluster = open('n2')
  const { version, spec: now } = present(cluster.view.cluster(), 'the cluster')
  cluster.submit({
    type: 'cluster.update',
    version,
    rotate: {},
    isUnlockKeyRotated: false,
    spec: { ...now, orchestration: { taskHistoryLimit: 1 } },
    freshUnlockKey: new Uint8Array(32),
  })
  const more = {
    mode: { type: 'replicated', replicas: 6 },
    update: { parallelism: 1, maxFailureRatio: 0.3 },
  } as const
  const id = create(cluster, spec('good', {}, more))
  cluster.advance(10_000)
  const before = cluster.entryCount
  update(cluster, id, spec('broken', {}, more))
  cluster.advance(60_000)
  t.equal(service(cluster, id).updateStatus?.state, 'paused')
  t.ok(cluster.entryCount - before < 50)
})

t.test('an update of a global service skips nodes that accept no tasks', async (t) => {
  const more = { mode: { type: 'global' } } as const
  const cluster = open('n2', 'n3')
  const id = create(cluster, spec('good', {}, more))
  cluster.advance(10_000)
  setNode(cluster, 'n1', 'drain')
  update(cluster, id, spec('good:2', {}, more))
  cluster.advance(30_000)
  t.same(places(cluster, id), ['good:2@n2', 'good:2@n3'])
  update(cluster, id, spec('good:2', { placement: { constraints: ['node.hostname!=n2'] } }, more))
  cluster.advance(30_000)
  t.same(places(cluster, id), ['good:2@n3'])
  t.equal(service(cluster, id).updateStatus?.state, 'completed')
})

t.test('a new constraint replaces only the tasks whose nodes do not satisfy it', async (t) => {
  const more = { mode: { type: 'replicated', replicas: 3 } } as const
  const cluster = open('n2', 'n3')
  const id = create(cluster, spec('good', {}, more))
  cluster.advance(10_000)
  const before = running(cluster, id).map((task) => task.id)
  update(cluster, id, spec('good', { placement: { constraints: ['node.hostname!=n2'] } }, more))
  cluster.advance(60_000)
  t.equal(running(cluster, id).filter((task) => before.includes(task.id)).length, 2)
  t.equal(places(cluster, id).filter((place) => place !== 'good@n2').length, 3)
  t.equal(service(cluster, id).updateStatus?.state, 'completed')
})

t.test('an update that only reorders the mounts keeps the task', async (t) => {
  const mounts = ['/z', '/a'].map((target) => ({ type: 'tmpfs', target }) as const)
  const cluster = open('n2')
  const id = create(cluster, spec('good', { container: { image: 'good', mounts } }))
  cluster.advance(10_000)
  const ids = () => running(cluster, id).map((task) => task.id)
  const before = ids()
  update(cluster, id, spec('good', { container: { image: 'good', mounts: mounts.toReversed() } }))
  cluster.advance(60_000)
  t.not(before.length, 0)
  t.same(ids(), before)
})

t.test('updates in quick succession keep the working task running', async (t) => {
  const cluster = open()
  const task = { resources: { reservations: { memoryBytes: 2 * 2 ** 30 } } }
  const more = { update: { ...startFirst, monitorNs: 60e9 } }
  const id = create(cluster, spec('good', task, more))
  cluster.advance(100_000)
  const [old] = running(cluster, id)
  for (const image of ['good:2', 'good:3', 'good:4', 'good:5']) {
    update(cluster, id, spec(image, task, more))
    t.ok(leastRunning(cluster, id, 10_000) >= 1, image)
  }
  t.ok(running(cluster, id).some((each) => each.id === old?.id))
})

t.test('a task that was never scheduled is removed with its service', async (t) => {
  const cluster = open()
  const task = { resources: { reservations: { memoryBytes: 900 * 2 ** 30 } } }
  const id = create(cluster, spec('good', task, { mode: { type: 'global' } }))
  cluster.submit({ type: 'service.remove', id })
  cluster.advance(10_000)
  t.same(cluster.view.tasksOfService(id), [])
})

t.test('an update finishes even if its tasks keep exiting', async (t) => {
  for (const monitorNs of [5e9, 120e9]) {
    const cluster = open('n2')
    const config = { ...startFirst, failureAction: 'continue', monitorNs } as const
    const more = { mode: { type: 'replicated', replicas: 3 }, update: config } as const
    const id = create(cluster, spec('good', {}, more))
    cluster.advance(10_000)
    update(cluster, id, spec('crash:7000', {}, more))
    cluster.advance(900_000)
    t.equal(service(cluster, id).updateStatus?.state, 'completed')
  }
})

t.test('docker service update without a change resumes a paused update', async (t) => {
  const cluster = open()
  const id = create(cluster, spec('good'))
  cluster.advance(10_000)
  update(cluster, id, spec('broken'))
  cluster.advance(10_000)
  t.equal(service(cluster, id).updateStatus?.state, 'paused')
  update(cluster, id, spec('broken'))
  t.equal(service(cluster, id).updateStatus?.state, 'updating')
})

t.test('a service that forbids a second copy never has one, even with start-first', async (t) => {
  const cluster = open('n2')
  const more = { labels: { 'skep.on-disconnect': 'stop' }, update: startFirst }
  const id = create(cluster, spec('good', {}, more))
  cluster.advance(10_000)
  update(cluster, id, spec('good:2', {}, more))
  let most = 0
  for (let passed = 0; passed < 10_000; passed += 100) {
    cluster.advance(100)
    most = Math.max(most, running(cluster, id).length)
  }
  t.equal(most, 1)
})

const noSuchLabel = { placement: { constraints: ['node.labels.disk==ssd'] } }

t.test('an update whose tasks cannot be scheduled finishes and reports the reason', async (t) => {
  const ends = { pause: 'paused', rollback: 'rollback_completed', continue: 'completed' }
  for (const order of ['start-first', 'stop-first'] as const) {
    for (const failureAction of ['pause', 'rollback', 'continue'] as const) {
      const cluster = open('n2')
      const more = {
        mode: { type: 'replicated', replicas: 2 },
        update: { order, failureAction },
      } as const
      const id = create(cluster, spec('good', {}, more))
      cluster.advance(10_000)
      update(cluster, id, spec('good:2', noSuchLabel, more))
      t.equal(leastRunning(cluster, id, 90_000), 2)
      const status = service(cluster, id).updateStatus
      t.equal(status?.state, ends[failureAction], `${order}, ${failureAction}`)
      if (failureAction === 'pause') t.match(status?.message, /could not be scheduled: .*disk==ssd/)
    }
  }
})

t.test('replicas that were never scheduled do not block an update', async (t) => {
  const cluster = open('n2')
  const task = { placement: { maxReplicas: 1 } }
  const more = { mode: { type: 'replicated', replicas: 3 } } as const
  const id = create(cluster, spec('good', task, more))
  cluster.advance(10_000)
  update(cluster, id, spec('good:2', task, more))
  cluster.advance(40_000)
  t.same(places(cluster, id), ['good:2@n1', 'good:2@n2'])
  t.match(service(cluster, id).updateStatus, {
    state: /^completed$/,
    message:
      'update completed, except for 1 task that could not be scheduled: see "agent service ps" for the reason',
  })
})

t.test('a task that dies before its successor is running is restarted', async (t) => {
  for (const [image, task] of [
    ['good:2', noSuchLabel],
    ['well:60000', {}],
    ['slow:60000', {}],
  ] as const) {
    const cluster = open('n2')
    const id = create(cluster, spec('good', {}, { update: startFirst }))
    cluster.advance(10_000)
    update(cluster, id, spec(image, task, { update: startFirst }))
    cluster.advance(1_000)
    cluster.kill(running(cluster, id)[0]?.id ?? '', 137)
    t.same(places(cluster, id), [])
    cluster.advance(1_000)
    t.match(places(cluster, id), [/^good@/], image)
  }
})

t.test('an update back to the version that is still serving keeps its task', async (t) => {
  const cluster = open('n2')
  const id = create(cluster, spec('good', {}, { update: startFirst }))
  cluster.advance(10_000)
  const [old] = running(cluster, id)
  update(cluster, id, spec('good:2', {}, { update: startFirst }))
  cluster.advance(2_000)
  update(cluster, id, spec('good', {}, { update: startFirst }))
  cluster.advance(20_000)
  t.same(
    running(cluster, id).map((task) => task.id),
    [old?.id],
  )
  t.not(service(cluster, id).updateStatus?.state, 'updating')
})

t.test(
  'a rollback with a shorter monitoring period does not treat the failed version as stable',
  async (t) => {
    const cluster = open('n2', 'n3')
    const more = {
      mode: { type: 'replicated', replicas: 3 },
      update: { order: 'start-first', parallelism: 0, monitorNs: 15e9, failureAction: 'rollback' },
      rollback: { order: 'stop-first', monitorNs: 5e9 },
    } as const
    const id = create(cluster, spec('good', {}, more))
    cluster.advance(10_000)
    update(cluster, id, spec('crash:7000', {}, more))
    t.equal(leastRunning(cluster, id, 40_000), 3)
    t.equal(service(cluster, id).updateStatus?.state, 'rollback_completed')
  },
)

t.test('a drain during an update keeps the task that is known to be stable', async (t) => {
  const cluster = open('n2', 'n3')
  setNode(cluster, 'n3', 'drain')
  const more = { update: { ...startFirst, monitorNs: 15e9 } }
  const task = { placement: { constraints: ['node.hostname!=n1'] } }
  const id = create(cluster, spec('good', task, more))
  cluster.advance(20_000)
  update(cluster, id, spec('crash:9000', task, more))
  cluster.advance(5_000)
  t.same(places(cluster, id), ['crash:9000@n2', 'good@n2'])
  setNode(cluster, 'n3', 'active')
  setNode(cluster, 'n2', 'drain')
  cluster.advance(3_000)
  t.same(places(cluster, id), ['crash:9000@n3', 'good@n2'])
})

t.test(
  'with capacity for one task per node, an update does not stop all tasks at once',
  async (t) => {
    for (const mode of [{ type: 'replicated', replicas: 2 }, { type: 'global' }] as const) {
      const cluster = open('n2')
      const task = { resources: { reservations: { memoryBytes: 5 * 2 ** 30 } } }
      const more = { mode, update: { ...startFirst, parallelism: 0 } }
      const id = create(cluster, spec('good', task, more))
      cluster.advance(10_000)
      update(cluster, id, spec('good:2', task, more))
      t.ok(leastRunning(cluster, id, 40_000) >= 1, mode.type)
      t.same(places(cluster, id), ['good:2@n1', 'good:2@n2'])
    }
  },
)

t.test(
  'the last serving task is kept until a slot that stopped its task is serving again',
  async (t) => {
    const cluster = open('n2', 'n3')
    const task = { resources: { reservations: { memoryBytes: 5 * 2 ** 30 } } }
    const more = { mode: { type: 'global' }, update: { ...startFirst, parallelism: 0 } } as const
    const id = create(cluster, spec('good', task, more))
    cluster.advance(10_000)
    update(cluster, id, spec('slow:2000', task, more))
    // The other nodes are about to finish pulling the image.
    cluster.advance(1_900)
    const tasks = cluster.view.tasksOfService(id)
    const hasMadeRoom = (nodeId: string | undefined): boolean =>
      tasks.some((each) => each.nodeId === nodeId && each.desiredState === 'ready')
    const [stays, ...others] = running(cluster, id).filter(({ nodeId }) => !hasMadeRoom(nodeId))
    t.same(others, [])
    cluster.kill(stays?.id ?? '', 137)
    t.ok(leastRunning(cluster, id, 30_000) >= 1)
    t.same(places(cluster, id), ['slow:2000@n1', 'slow:2000@n2', 'slow:2000@n3'])
  },
)

t.test('a new service needs only one controller pass', async (t) => {
  const cluster = open('n2')
  const id = create(cluster, spec('good'))
  const kinds = objectKinds.filter((kind) => kind !== 'task')
  const store = storeOf(kinds.flatMap((kind): readonly ClusterObject[] => cluster.view.all(kind)))
  const draft = store.draft({ index: store.appliedIndex + 1, nowMs: cluster.nowMs })
  const wakes: number[] = []
  const wake = (_: ServiceId, atMs: number): number => wakes.push(atMs)
  runControllers(draft, { services: [id], random: numberedRandom(1), wake })
  t.match(draft.tasksOfService(id), [{ status: { state: /^assigned$/ } }])
  t.same(wakes, [])
})

t.test('the information that slots share is computed once per pass', async (t) => {
  const readsOf = (replicas: number): number => {
    const cluster = open(...Array.from({ length: replicas - 1 }, (_, at) => `n${at + 2}`))
    const mode = { type: 'replicated', replicas } as const
    const id = create(
      cluster,
      spec('good', { placement: { maxReplicas: 1 } }, { mode, update: startFirst }),
    )
    cluster.advance(10_000)
    const successors = running(cluster, id).map(({ nodeId: _, ...task }): Task => {
      const status = { state: 'pending', atMs: 0, message: '' } as const
      return { ...task, id: asId(`${task.id}-next`), specVersion: task.specVersion + 1, status }
    })
    const objects = objectKinds.flatMap((kind): readonly ClusterObject[] => cluster.view.all(kind))
    const store = storeOf([...objects, ...successors])
    const draft = store.draft({ index: store.appliedIndex + 1, nowMs: cluster.nowMs })
    let reads = 0
    const tasksOfService = (of: ServiceId): readonly Task[] => {
      reads++
      return draft.tasksOfService(of)
    }
    const pass = { draft: { ...draft, tasksOfService }, random: numberedRandom(1), wake: () => {} }
    handOver(pass, service(cluster, id))
    t.equal(
      draft.changes().length,
      2 * (replicas - 1),
      'all tasks but one are stopped to free capacity',
    )
    return reads
  }
  t.equal(readsOf(8), readsOf(4))
})

t.test('a start-first update of ten replicas runs at most one extra task', async (t) => {
  const cluster = open('n2', 'n3')
  const more = { mode: { type: 'replicated', replicas: 10 }, update: startFirst } as const
  const id = create(cluster, spec('good', {}, more))
  cluster.advance(10_000)
  update(cluster, id, spec('good:2', {}, more))
  const beganAtMs = cluster.nowMs
  let most = 0
  while (service(cluster, id).updateStatus?.state !== 'completed') {
    cluster.advance(100)
    most = Math.max(most, running(cluster, id).length)
  }
  t.ok(cluster.nowMs - beganAtMs < 20_000, `${cluster.nowMs - beganAtMs} ms`)
  t.equal(most, 11)
})

t.test(
  'a task without capacity waits for resources that another update is about to free',
  async (t) => {
    const cluster = open()
    const task = { resources: { reservations: { memoryBytes: 2.5 * 2 ** 30 } } }
    const more = { update: startFirst }
    const one = create(cluster, spec('good', task, { ...more, name: 'one' }))
    const two = create(cluster, spec('good', task, { ...more, name: 'two' }))
    cluster.advance(10_000)
    update(cluster, one, spec('good:2', task, { ...more, name: 'one' }))
    cluster.advance(1_000)
    update(cluster, two, spec('good:2', task, { ...more, name: 'two' }))
    t.equal(leastRunning(cluster, two, 20_000), 1)
    t.same([...places(cluster, one), ...places(cluster, two)], ['good:2@n1', 'good:2@n1'])
  },
)

t.test('a drain moves the working version if the newer version cannot be scheduled', async (t) => {
  for (const order of ['start-first', 'stop-first'] as const) {
    const cluster = open('n2')
    const id = create(cluster, spec('good', {}, { update: { order } }))
    cluster.advance(10_000)
    update(cluster, id, spec('good:2', noSuchLabel, { update: { order } }))
    cluster.advance(60_000)
    t.equal(service(cluster, id).updateStatus?.state, 'paused')
    const [old] = running(cluster, id)
    setNode(cluster, old?.nodeId ?? '', 'drain')
    cluster.advance(20_000)
    t.same(places(cluster, id), [`good@${old?.nodeId === 'n1' ? 'n2' : 'n1'}`], order)
  }
})

t.test('a lost task is replaced only once, even after a change of settings', async (t) => {
  const cluster = open('n2')
  const id = create(cluster, spec('good', {}, { mode: { type: 'replicated', replicas: 2 } }))
  cluster.advance(10_000)
  update(
    cluster,
    id,
    spec('good', {}, { mode: { type: 'replicated', replicas: 2 }, labels: { a: 'b' } }),
  )
  cluster.cut('n2')
  cluster.advance(20_000)
  t.same(places(cluster, id), ['good@n1', 'good@n1'])
  t.equal(cluster.view.tasksOfService(id).length, 3)
})

for (const [startMs, message] of [
  [200_000, /^update completed$/],
  [900_000, /^update completed, except for 2 tasks that could not be scheduled/],
] as const) {
  t.test(`an update waits for the port of predecessors that start for ${startMs} ms`, async (t) => {
    const config = { ...startFirst, parallelism: 2, failureAction: 'rollback' } as const
    const rest = { mode: { type: 'global' }, endpoint: { ports }, update: config } as const
    const cluster = open('n2')
    const id = create(cluster, spec(`well:${startMs}`, {}, rest))
    cluster.advance(5_000)
    update(cluster, id, spec('good', {}, rest))
    cluster.advance(60_000)
    t.equal(service(cluster, id).updateStatus?.state, 'updating')
    cluster.advance(1_000_000)
    t.match(service(cluster, id).updateStatus, { message })
    t.same(places(cluster, id), ['good@n1', 'good@n2'])
  })
}

t.test('an update monitors the task for which a scale-down makes room', async (t) => {
  const specOf = (image: string, replicas: number) =>
    spec(
      image,
      {},
      {
        mode: { type: 'replicated', replicas },
        endpoint: { ports },
        update: { ...startFirst, parallelism: 0 },
      },
    )
  const cluster = open('n2', 'n3')
  const id = create(cluster, specOf('well:200000', 3))
  cluster.advance(5_000)
  update(cluster, id, specOf('crash:300', 3))
  const first = cluster.view.tasksOfService(id).find(({ slot }) => slot === 1)
  setNode(cluster, present(first?.nodeId, 'the node of slot 1'), 'drain')
  cluster.advance(30_000)
  update(cluster, id, specOf('crash:300', 1))
  cluster.advance(60_000)
  t.match(service(cluster, id).updateStatus?.message, /^update paused due to failure/)
})
