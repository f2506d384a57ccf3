// Tests which node the scheduler chooses for a task, and its message if no node is suitable.

import t from 'tap'
import { present } from '../../../core/base/assert.ts'
import { asId, type NodeId, type ServiceId, type TaskId } from '../../../core/base/id.ts'
import type { Node } from '../../../core/object/node.ts'
import type { TaskSpec } from '../../../core/object/service.ts'
import type { Task } from '../../../core/object/task.ts'
import { withFailedNode } from '../../../core/schedule/failed-nodes.ts'
import { scheduleTasks } from '../../../core/schedule/scheduler.ts'
import { Store } from '../../../core/store/store.ts'

const gib = 2 ** 30

function node(id: string, more: Partial<Node> = {}, memoryBytes = 8 * gib): Node {
  return {
    kind: 'node',
    keys: { worker: new Uint8Array(32) },
    generation: 1,
    id: asId<NodeId>(id),
    version: 1,
    createdAtMs: 0,
    updatedAtMs: 0,
    spec: { labels: { zone: id }, role: 'worker', availability: 'active' },
    status: { state: 'ready' },
    description: {
      hostname: id,
      platform: { architecture: 'x86_64', os: 'linux' },
      resources: { nanoCpus: 2e9, memoryBytes, generic: [] },
      engine: { version: '1', labels: {}, plugins: [] },
      runtime: 'docker',
      agentVersion: '1',
    },
    ...more,
  }
}

function task(
  id: string,
  more: Partial<Omit<Task, 'spec'>> & { spec?: Partial<TaskSpec> } = {},
): Task {
  return {
    kind: 'task',
    id: asId<TaskId>(id),
    version: 1,
    createdAtMs: 0,
    updatedAtMs: 0,
    serviceId: asId<ServiceId>('s'),
    serviceName: 's',
    serviceLabels: {},
    slot: Number(id.replace(/\D/g, '')) || 1,
    specVersion: 1,
    ports: [],
    networks: [],
    status: { state: 'pending', atMs: 0, message: '' },
    desiredState: 'running',
    ...more,
    spec: { container: { image: 'i' }, networks: [], forceUpdate: 0, ...more.spec },
  }
}

/** Runs the scheduler, and returns the node or the error of each task. */
function place(nodes: readonly Node[], tasks: readonly Task[]): Record<string, string> {
  const placed = schedule(nodes, tasks)
  return Object.fromEntries(placed.map((each) => [each.id, each.nodeId ?? each.status.error ?? '']))
}

/** Runs the scheduler, and returns the tasks sorted by ID. */
function schedule(nodes: readonly Node[], tasks: readonly Task[]): readonly Task[] {
  const store = new Store()
  store.apply(
    1,
    [...nodes, ...tasks].map((object) => ({ type: 'put' as const, object })),
  )
  const draft = store.draft({ index: 2, nowMs: 5 })
  scheduleTasks(draft)
  return [...draft.all('task')].sort((a, b) => (a.id < b.id ? -1 : 1))
}

t.test('tasks are spread evenly, taking existing tasks into account', async (t) => {
  const nodes = [node('a'), node('b'), node('c')]
  const there = task('t9', {
    nodeId: asId<NodeId>('a'),
    status: { state: 'running', atMs: 0, message: '' },
  })
  const placed = Object.values(place(nodes, [there, task('t1'), task('t2'), task('t3')]))
  const counts = ['a', 'b', 'c'].map((id) => placed.filter((each) => each === id).length).sort()
  t.same(counts, [1, 1, 2])
})

t.test(
  'a slot leaves a node immediately if the engine could not execute its program',
  async (t) => {
    const placeAfter = (error: string): string | undefined => {
      const status = { state: 'failed', atMs: 0, message: '', error } as const
      const failed = task('t1', { nodeId: asId<NodeId>('a'), status })
      const restarts = withFailedNode({ count: 1, failures: 1 }, failed, { isStable: false })
      return place([node('a'), node('b')], [task('t1', { restarts })])['t1']
    }
    t.equal(placeAfter('task: non-zero exit (1)'), 'a')
    t.equal(
      placeAfter('task: non-zero exit (1): exec format error: the image is for linux/arm'),
      'b',
    )
  },
)

t.test('each filter excludes nodes and explains why', async (t) => {
  const rows: readonly {
    readonly name: string
    readonly node: Node
    readonly task: Parameters<typeof task>[1]
    readonly want: string
  }[] = [
    {
      name: 'a node that is down',
      node: node('a', { status: { state: 'down' } }),
      task: {},
      want: 'no suitable node (1 node not available for new tasks): a is down',
    },
    {
      name: 'a paused node',
      node: node('a', { spec: { labels: {}, role: 'worker', availability: 'pause' } }),
      task: {},
      want: 'no suitable node (1 node not available for new tasks): a is paused',
    },
    {
      name: 'a state directory on an overlay',
      node: node('a', {
        description: { ...present(node('a').description, 'a'), isFileSystemRefused: true },
      }),
      task: {},
      want: 'no suitable node (file system unsuitable for containers on 1 node): put the state directory of a on a partition, for example with ext4',
    },
    {
      name: 'too little memory',
      node: node('a'),
      task: { spec: { resources: { reservations: { memoryBytes: 9 * gib } } } },
      want: 'no suitable node (insufficient resources on 1 node): it reserves 9 GiB of memory, but a has only 8 GiB available. Reduce --reserve-memory or add a node',
    },
    {
      name: 'too little memory for a service of a stack',
      node: node('a'),
      task: {
        serviceLabels: { 'com.docker.stack.namespace': 'shop' },
        spec: { resources: { reservations: { memoryBytes: 9 * gib } } },
      },
      want: 'no suitable node (insufficient resources on 1 node): it reserves 9 GiB of memory, but a has only 8 GiB available. Reduce the reservation in the Compose file or add a node',
    },
    {
      name: 'too little memory on the node that a constraint names',
      node: node('a'),
      task: {
        spec: {
          resources: { reservations: { memoryBytes: 9 * gib } },
          placement: { constraints: ['node.hostname==a'] },
        },
      },
      want: 'no suitable node (insufficient resources on 1 node): it reserves 9 GiB of memory, but a has only 8 GiB available. Reduce --reserve-memory or make room on that node',
    },
    {
      name: 'too few CPUs',
      node: node('a'),
      task: { spec: { resources: { reservations: { memoryBytes: gib, nanoCpus: 4e9 } } } },
      want: 'no suitable node (insufficient resources on 1 node): it reserves 4 CPUs, but a has only 2 available. Reduce --reserve-cpu or add a node',
    },
    {
      name: 'a constraint',
      node: node('a'),
      task: { spec: { placement: { constraints: ['node.labels.zone==b'] } } },
      want: 'no suitable node (scheduling constraints not satisfied on 1 node): no node satisfies node.labels.zone==b',
    },
    {
      name: 'another platform',
      node: node('a'),
      task: { spec: { placement: { platforms: [{ os: 'linux', architecture: 'arm64' }] } } },
      want: 'no suitable node (unsupported platform on 1 node): the image is available only for linux/arm64',
    },
  ]
  for (const row of rows) {
    t.equal(place([row.node], [task('t1', row.task)])['t1'], row.want, row.name)
  }
})

t.test('only one task on each node can use a host-mode port', async (t) => {
  const ports = [
    { protocol: 'tcp', targetPort: 80, publishedPort: 8080, publishMode: 'host' },
  ] as const
  const placed = place(
    [node('a'), node('b')],
    [task('t1', { ports }), task('t2', { ports }), task('t3', { ports })],
  )
  t.same(Object.values(placed).sort(), [
    'a',
    'b',
    'no suitable node (host-mode port already in use on 2 nodes): only one task on each node can use a host-mode port',
  ])
})

t.test('a replacement task can use the port and the memory of its predecessor', async (t) => {
  const ports = [
    { protocol: 'tcp', targetPort: 80, publishedPort: 8080, publishMode: 'host' },
  ] as const
  const spec = { resources: { reservations: { memoryBytes: 6 * gib } } }
  const running = { state: 'running', atMs: 0, message: '' } as const
  const before = task('t1', { ports, spec, nodeId: asId<NodeId>('a'), status: running })
  const next = task('u1', { ports, spec, desiredState: 'ready' })
  t.equal(place([node('a')], [before, next])['u1'], 'a')
  const other = task('t2', { ports, spec, desiredState: 'ready' })
  t.match(place([node('a')], [before, other])['t2'], /^no suitable node/)
})

t.test('the maximum number of replicas per node is enforced', async (t) => {
  const spec = { placement: { maxReplicas: 1 } }
  const placed = place([node('a')], [task('t1', { spec }), task('t2', { spec })])
  t.equal(placed['t1'], 'a')
  t.equal(
    placed['t2'],
    'no suitable node (max replicas per node limit exceed): the service allows at most 1 per node',
  )
})

t.test('the resources of a scheduled task are not available to the next task', async (t) => {
  const spec = { resources: { reservations: { memoryBytes: 5 * gib } } }
  const placed = place([node('a')], [task('t1', { spec }), task('t2', { spec })])
  t.equal(placed['t1'], 'a')
  t.match(
    placed['t2'],
    /insufficient resources on 1 node\): it reserves 5 GiB of memory, but a has only 3 GiB/,
  )
})

t.test('generic resources are allocated by number and by name', async (t) => {
  const generic = [
    { type: 'named', kind: 'gpu', value: 'GPU-a' },
    { type: 'named', kind: 'gpu', value: 'GPU-b' },
    { type: 'discrete', kind: 'ssd', value: 3 },
  ] as const
  const has = (id: string): Node => {
    const { description, ...rest } = node(id)
    if (description === undefined) throw new Error('no description')
    const resources = { ...description.resources, generic }
    return { ...rest, description: { ...description, resources } }
  }
  const wants = (kind: string, value: number): Partial<TaskSpec> => ({
    resources: { reservations: { generic: [{ type: 'discrete', kind, value }] } },
  })
  const gpu = { spec: wants('gpu', 1) }
  const given = schedule([has('a')], [task('t1', gpu), task('t2', gpu), task('t3', gpu)])
  t.same(
    given.slice(0, 2).map(({ genericResources }) => genericResources),
    [[generic[0]], [generic[1]]],
  )
  t.equal(
    given[2]?.status.error,
    'no suitable node (insufficient resources on 1 node): it reserves 1 gpu, but a has only 3 ssd available',
  )
  const ssd = { spec: wants('ssd', 2) }
  const disks = schedule([has('a'), node('b')], [task('t1', ssd), task('t2', ssd)])
  t.same(disks[0]?.genericResources, [{ type: 'discrete', kind: 'ssd', value: 2 }])
  t.match(
    disks[1]?.status.error,
    /insufficient resources on 2 nodes\): it reserves 2 ssd, but a has/,
  )
})

t.test('a node on which a service fails repeatedly is ranked last', async (t) => {
  const failed = (id: string, atMs: number): Task =>
    task(id, { nodeId: asId<NodeId>('a'), status: { state: 'failed', atMs, message: '' } })
  const busy = task('x1', {
    serviceId: asId<ServiceId>('x'),
    nodeId: asId<NodeId>('b'),
    status: { state: 'running', atMs: 0, message: '' },
  })
  const nodes = [node('a'), node('b')]
  const some = [failed('f1', 1), failed('f2', 2), busy, task('t1')]
  t.equal(place(nodes, some)['t1'], 'a')
  t.equal(place(nodes, [...some, failed('f3', 3)])['t1'], 'b')
  t.equal(
    place([node('a')], [...some, failed('f3', 3)])['t1'],
    'a',
    'the node is still used if there is no other node',
  )
})

t.test('placement preferences spread tasks over branches and nested branches', async (t) => {
  const at = (id: string, labels: Record<string, string>): Node =>
    node(id, { spec: { labels, role: 'worker', availability: 'active' } })
  const nodes = [
    ...[at('a1', { zone: 'a', rack: '1' }), at('a2', { zone: 'a', rack: '1' })],
    ...[at('a3', { zone: 'a', rack: '2' }), at('b1', { zone: 'b', rack: '1' })],
  ]
  const tasks = (keys: readonly string[]): Task[] => {
    const spec = { placement: { preferences: keys.map((spread) => ({ spread })) } }
    return Array.from({ length: 8 }, (_, index) => task(`t${index + 1}`, { spec }))
  }
  const counts = (keys: readonly string[]): Record<string, number> => {
    const placed = Object.values(place(nodes, tasks(keys)))
    const count = (id: string): number => placed.filter((each) => each === id).length
    return Object.fromEntries(nodes.map(({ id }) => [id, count(id)]))
  }
  t.same(counts([]), { a1: 2, a2: 2, a3: 2, b1: 2 })
  t.same(counts(['node.labels.nope', 'bogus']), { a1: 2, a2: 2, a3: 2, b1: 2 })
  const byZone = counts(['node.labels.zone'])
  t.equal(byZone['b1'], 4)
  t.same(counts(['node.labels.zone', 'node.labels.rack']), { a1: 1, a2: 1, a3: 2, b1: 4 })
})

t.test('equivalent tasks get the same error and do not block other tasks', async (t) => {
  const big = { resources: { reservations: { memoryBytes: 3 * gib } } }
  const alike = Array.from({ length: 6 }, (_, index) => task(`t${index + 1}`, { spec: big }))
  const small = task('u1', { serviceId: asId<ServiceId>('u') })
  const placed = place([node('a'), node('b')], [...alike, small])
  const where = alike.map(({ id }) => placed[id] ?? '')
  t.same(where.slice(0, 4).sort(), ['a', 'a', 'b', 'b'])
  for (const why of where.slice(4)) t.match(why, /insufficient resources on 2 nodes/)
  t.match(placed['u1'], /^[ab]$/)
})

t.test('a pending task is scheduled as soon as a node becomes suitable', async (t) => {
  const store = new Store()
  let index = 0
  const reserve = (memoryBytes: number) => ({ resources: { reservations: { memoryBytes } } })
  const full = task('t1', {
    spec: reserve(6 * gib),
    nodeId: asId<NodeId>('a'),
    status: { state: 'running', atMs: 0, message: '' },
  })
  const placement = { constraints: ['node.labels.zone==new'] }
  const waiting = [
    task('t2', { spec: reserve(4 * gib) }),
    task('t3', { serviceId: asId<ServiceId>('r'), spec: { placement } }),
  ]
  const pass = (): readonly (string | undefined)[] => {
    const draft = store.draft({ index: ++index, nowMs: index })
    scheduleTasks(draft)
    store.apply(index, draft.changes())
    return waiting.map(({ id }) => store.committed.get('task', id)?.nodeId)
  }
  const put = (...objects: readonly (Node | Task)[]): void => {
    store.apply(
      ++index,
      objects.map((object) => ({ type: 'put', object })),
    )
  }
  put(node('a'), full, ...waiting)
  t.same(pass(), [undefined, undefined])
  t.same(pass(), [undefined, undefined], 'a second pass changes nothing')
  store.apply(++index, [{ type: 'remove', kind: 'task', id: full.id }])
  t.same(pass(), ['a', undefined], 'another task has released its memory')
  put(node('a', { spec: { labels: { zone: 'new' }, role: 'worker', availability: 'active' } }))
  t.same(pass(), ['a', 'a'], 'the node has the label')
})
