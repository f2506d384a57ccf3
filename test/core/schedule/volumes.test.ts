// Tests which node the scheduler chooses for a task with volumes, and its message while the task is
// pending.

import t from 'tap'
import {
  asId,
  type NodeId,
  type ServiceId,
  type TaskId,
  type VolumeId,
} from '../../../core/base/id.ts'
import { defaultClusterSpec } from '../../../core/object/defaults.ts'
import type { Node } from '../../../core/object/node.ts'
import type { ClusterObject } from '../../../core/object/object.ts'
import type { Mount } from '../../../core/object/service.ts'
import type { Task } from '../../../core/object/task.ts'
import type { Volume, VolumePlace } from '../../../core/object/volume/volume.ts'
import { scheduleTasks } from '../../../core/schedule/scheduler.ts'
import { successorOf } from '../../../core/schedule/volumes.ts'
import { Store } from '../../../core/store/store.ts'

const times = { version: 1, createdAtMs: 0, updatedAtMs: 0 }

function node(id: string, more: Partial<Node> = {}): Node {
  return {
    kind: 'node',
    id: asId<NodeId>(id),
    ...times,
    generation: 1,
    keys: { worker: new Uint8Array(32) },
    spec: { labels: {}, role: 'worker', availability: 'active' },
    status: { state: 'ready' },
    description: {
      hostname: id,
      platform: { architecture: 'x86_64', os: 'linux' },
      resources: { nanoCpus: 2e9, memoryBytes: 8 * 2 ** 30, generic: [] },
      engine: { version: '1', labels: {}, plugins: [] },
      runtime: 'docker',
      agentVersion: '1',
    },
    ...more,
  }
}

interface Given {
  readonly slot?: number
  readonly nodeId?: string
  readonly service?: string
  readonly constraints?: readonly string[]
  readonly memoryBytes?: number
}

function task(mounts: readonly Mount[], given: Given = {}): Task {
  const { slot = 1, nodeId, service = 'pg', constraints = [], memoryBytes = 0 } = given
  return {
    kind: 'task',
    id: asId<TaskId>(`${service}-${slot}`),
    ...times,
    serviceId: asId<ServiceId>(service),
    serviceName: service,
    serviceLabels: {},
    slot,
    ...(nodeId === undefined ? {} : { nodeId: asId<NodeId>(nodeId) }),
    specVersion: 1,
    ports: [],
    networks: [],
    desiredState: 'running',
    status: { state: 'pending', atMs: 0, message: '' },
    spec: {
      container: { image: 'i', mounts },
      networks: [],
      forceUpdate: 0,
      placement: { constraints },
      resources: { reservations: { memoryBytes } },
    },
  }
}

function volume(name: string, places: Readonly<Record<string, readonly string[]>>): Volume {
  const all = Object.entries(places).map(
    ([nodeId, slots]): VolumePlace => ({ nodeId: asId<NodeId>(nodeId), slots, isMade: true }),
  )
  return { kind: 'volume', id: asId<VolumeId>(name), ...times, name, places: all }
}

const named = (source: string, more: Partial<Mount> = {}): Mount => ({
  type: 'volume',
  source,
  target: `/${source}`,
  ...more,
})

const withoutPaths = (of: Node): Node => ({
  ...of,
  description: { ...of.description, paths: { found: [] } },
})

/** Returns a volume that the user created on these nodes and that no task has used. */
function byHand(name: string, ...nodeIds: readonly string[]): Volume {
  const places = nodeIds.map((id, at) => {
    return {
      nodeId: asId<NodeId>(id),
      slots: [],
      isMade: true,
      isUnclaimed: true,
      createdAtMs: at + 1,
    }
  })
  return { ...volume(name, {}), places }
}

/**
 * Merges two volumes and gives all locations the same creation time, as if they were on the same
 * disk.
 */
function ofOneDisk(one: Volume, other: Volume): Volume {
  const places = [...one.places, ...other.places].map((place) => ({ ...place, createdAtMs: 7 }))
  return { ...one, places }
}

/** Runs the scheduler on the objects and returns the resulting store. */
function scheduled(objects: readonly ClusterObject[], stateLevel = 2): Store {
  const store = new Store()
  const cluster = {
    kind: 'cluster',
    id: 'c',
    ...times,
    stateLevel,
    spec: defaultClusterSpec,
  } as unknown as ClusterObject
  const all = [cluster, ...objects]
  store.apply(
    1,
    all.map((object) => ({ type: 'put', object })),
  )
  const draft = store.draft({ index: 2, nowMs: 5 })
  scheduleTasks(draft)
  store.apply(2, draft.changes())
  return store
}

function placeOf(store: Store, id: string): string {
  const found = store.committed.get('task', id)
  return found?.nodeId ?? found?.status.error ?? 'no task'
}

t.test(
  'a task is scheduled on the node of its volumes, or is pending with an explanation',
  async (t) => {
    const away = { status: { state: 'down', downAtMs: 0 } } as const
    const drained = { spec: { labels: {}, role: 'worker', availability: 'drain' } } as const
    const rows: readonly {
      readonly name: string
      readonly nodes?: readonly Node[]
      readonly volumes: readonly Volume[]
      readonly task: Task
      readonly want: string
    }[] = [
      {
        name: "the slot's own location is preferred",
        volumes: [volume('data', { b: ['web.1'], c: ['pg.1'] })],
        task: task([named('data')]),
        want: 'c',
      },
      {
        name: 'a volume in use is preferred to an unused volume',
        volumes: [volume('data', { b: [], c: ['web.1'] })],
        task: task([named('data')]),
        want: 'c',
      },
      {
        name: 'a task that only reads the volume runs with the task that writes it',
        volumes: [volume('data', { c: ['web.1'] })],
        task: task([named('data', { readOnly: true })]),
        want: 'c',
      },
      {
        name: 'each replica has its own volume',
        volumes: [volume('data-1', { b: ['pg.1'] }), volume('data-2', { c: ['pg.2'] })],
        task: task([named('data-{{.Task.Slot}}')], { slot: 2 }),
        want: 'c',
      },
      {
        name: "a constraint that excludes the slot's own location selects another location",
        volumes: [volume('data', { b: ['pg.1'], c: [] })],
        task: task([named('data')], { constraints: ['node.hostname!=b'] }),
        want: 'c',
      },
      {
        name: 'a new volume can be created on any node',
        volumes: [volume('other', { c: ['pg.1'] })],
        task: task([named('data')]),
        want: 'a',
      },
      {
        name: 'a global service has a volume on each node',
        volumes: [volume('data', { c: ['pg.node:c'] })],
        task: task([named('data')], { slot: 0, nodeId: 'b' }),
        want: 'b',
      },
      {
        name: "the volume's node is down",
        nodes: [node('a'), node('b'), node('c', away)],
        volumes: [volume('data', { c: ['pg.1'] })],
        task: task([named('data')]),
        want: 'waits for c (down), which stores its volume data. The task starts automatically when c rejoins. If c is permanently lost, you can start the task WITHOUT THE EXISTING DATA by running "agent volume rm -f data".',
      },
      {
        name: 'two volumes of a node that is down',
        nodes: [node('a'), node('b'), node('c', away)],
        volumes: [volume('data', { c: ['pg.1'] }), volume('log', { c: ['pg.1'] })],
        task: task([named('data'), named('log')]),
        want: 'waits for c (down), which stores its volumes data, log. The task starts automatically when c rejoins. If c is permanently lost, you can start the task WITHOUT THE EXISTING DATA by running "agent volume rm -f data log".',
      },
      {
        name: "the volume's node is drained",
        nodes: [node('a'), node('b'), node('c', drained)],
        volumes: [volume('data', { c: ['pg.1'] })],
        task: task([named('data')]),
        want: 'waits for c (drain), which stores its volume data. To start the task, run "agent node update --availability active c", or move the data with "agent volume mv data NODE".',
      },
      {
        name: "the volume's node is drained, and the others lack a mounted file",
        nodes: [withoutPaths(node('a')), node('c', drained)],
        volumes: [volume('data', { c: ['pg.1'] })],
        task: task([named('data'), { type: 'bind', source: '/srv/pg.conf', target: '/pg.conf' }]),
        want: 'waits for c (drain), which stores its volume data. To start the task, run "agent node update --availability active c", or move the data with "agent volume mv data NODE". Before a move, copy /srv/pg.conf to the same path on that node.',
      },
      {
        name: "the volume's node is drained, and so are all others",
        nodes: [node('a', drained), node('b', drained), node('c', drained)],
        volumes: [volume('data', { c: ['pg.1'] })],
        task: task([named('data')]),
        want: 'waits for c (drain), which stores its volume data. To start the task, run "agent node update --availability active c", or move the data with "agent volume mv data NODE". Before a move, a node that can run the service must be ready and active (a, b).',
      },
      {
        name: "the volume's node is drained, and no other node satisfies the constraints",
        nodes: [node('a'), node('b'), node('c', drained)],
        volumes: [volume('data', { c: ['pg.1'] })],
        task: task([named('data')], { constraints: ['node.hostname==c'] }),
        want: 'waits for c (drain), which stores its volume data. To start the task, run "agent node update --availability active c", or move the data with "agent volume mv data NODE". Before a move, another node must satisfy the service\'s constraints (node.hostname==c).',
      },
      {
        name: "the volume's node has left the cluster",
        volumes: [volume('data', { x: ['pg.1'] })],
        task: task([named('data')]),
        want: 'waits for node x (removed), which stores its volume data. To keep the data, join that machine to the cluster again. If the machine is permanently lost, you can start the task WITHOUT THE EXISTING DATA by running "agent volume rm -f data".',
      },
      {
        name: "the volume's node is excluded by a constraint",
        volumes: [volume('data', { c: ['pg.1'] })],
        task: task([named('data')], {
          constraints: ['node.platform.os==linux', 'node.hostname==b'],
        }),
        want: 'waits for c, which stores its volume data but is excluded by node.hostname==b. To keep the data, change the constraints to allow c, or run "agent volume mv data NODE". If you no longer need the data on c, you can start the task WITHOUT THE EXISTING DATA by running "agent volume rm -f data".',
      },
      {
        name: "the volume's node has too little memory",
        volumes: [volume('data', { c: ['pg.1'] })],
        task: task([named('data')], { memoryBytes: 9 * 2 ** 30 }),
        want: 'no suitable node (required volumes missing on 2 nodes; insufficient resources on 1 node): c has volume data; it reserves 9 GiB of memory, but c has only 8 GiB available. Reduce --reserve-memory or add a node',
      },
      {
        name: "the task's volumes are on two different nodes",
        volumes: [volume('data', { b: ['pg.1'] }), volume('log', { c: ['pg.1'] })],
        task: task([named('data'), named('log')]),
        want: 'no suitable node (required volumes missing on 3 nodes): b has volume data, c has volume log. To keep the data, use "agent volume mv" to bring all of these volumes to one node. If you no longer need one of them, you can start WITHOUT ITS EXISTING DATA by removing it with "agent volume rm -f"',
      },
      {
        name: 'a volume that the user created determines the node',
        volumes: [byHand('data', 'c')],
        task: task([named('data')]),
        want: 'c',
      },
      {
        name: 'a volume that a task has used is preferred to one that the user created',
        volumes: [
          {
            ...byHand('data', 'b'),
            places: [...byHand('data', 'b').places, ...volume('data', { c: [] }).places],
          },
        ],
        task: task([named('data')]),
        want: 'c',
      },
      {
        name: 'an unused volume does not block a task that is constrained to another node',
        volumes: [byHand('data', 'c')],
        task: task([named('data')], { constraints: ['node.hostname==b'] }),
        want: 'b',
      },
      {
        name: 'the node of an unused volume is down',
        nodes: [node('a'), node('b'), node('c', away)],
        volumes: [byHand('data', 'c')],
        task: task([named('data')]),
        want: 'waits for c (down), which stores its volume data. The task starts automatically when c rejoins. If c is permanently lost, you can start the task WITHOUT THE EXISTING DATA by running "agent volume rm -f data".',
      },
      {
        name: 'several nodes have an unused volume of that name',
        volumes: [byHand('data', 'b', 'c')],
        task: task([named('data')]),
        want: 'waits for you to choose a node: b and c each have a volume data that no task has used. To use the volume on b, run "agent service update --constraint-add node.hostname==b pg".',
      },
      {
        name: 'a constraint selects one of the unused volumes',
        volumes: [byHand('data', 'b', 'c')],
        task: task([named('data')], { constraints: ['node.hostname==c'] }),
        want: 'c',
      },
      {
        name: "the task's other volume selects one of the unused volumes",
        volumes: [byHand('data', 'b', 'c'), volume('log', { c: ['pg.1'] })],
        task: task([named('data'), named('log')]),
        want: 'c',
      },
      {
        name: 'a global service does not have to choose between volumes',
        volumes: [byHand('data', 'b', 'c')],
        task: task([named('data')], { slot: 0, nodeId: 'a' }),
        want: 'a',
      },
      {
        name: "the volume's node is down, and another node has a volume of that name",
        nodes: [node('a'), node('b'), node('c', away)],
        volumes: [
          {
            ...volume('data', {}),
            places: [...volume('data', { c: ['pg.1'] }).places, ...byHand('data', 'b').places],
          },
        ],
        task: task([named('data')]),
        want: 'waits for c (down), which stores its volume data. The task starts automatically when c rejoins. If c is permanently lost, you can start the task WITHOUT THE EXISTING DATA, using the separate volume on b, by running "agent volume rm -f --node c data".',
      },
      {
        name: "the volume's machine has rejoined as a new node without leaving first",
        nodes: [
          node('a'),
          node('b', { createdAtMs: 100_000 }),
          node('c', { status: { state: 'down', downAtMs: 90_000 } }),
        ],
        volumes: [ofOneDisk(volume('data', { c: ['pg.1'] }), byHand('data', 'b'))],
        task: task([named('data')]),
        want: 'waits for c (down), which stores its volume data. That machine has rejoined as b with the same disk. To start the task there with its data, run "agent node rm c".',
      },
      {
        name: "a clone of the volume's machine was already in the cluster",
        nodes: [node('a'), node('b'), node('c', { status: { state: 'down', downAtMs: 90_000 } })],
        volumes: [ofOneDisk(volume('data', { c: ['pg.1'] }), byHand('data', 'b'))],
        task: task([named('data')]),
        want: 'waits for c (down), which stores its volume data. The task starts automatically when c rejoins. If c is permanently lost, you can start the task WITHOUT THE EXISTING DATA, using the separate volume on b, by running "agent volume rm -f --node c data".',
      },
    ]
    for (const { name, nodes = [node('a'), node('b'), node('c')], volumes, task, want } of rows) {
      t.equal(placeOf(scheduled([...nodes, ...volumes, task]), task.id), want, name)
    }
  },
)

t.test('a node that still counts as ready has a successor only at its own address', async (t) => {
  const successor = (address: string, createdAtMs: number) => {
    const old = node('c', { createdAtMs: 50, status: { state: 'ready', address: '10.0.0.3' } })
    const joined = node('b', { createdAtMs, status: { state: 'ready', address } })
    const data = ofOneDisk(volume('data', { c: ['pg.1'] }), byHand('data', 'b'))
    const place = data.places.find(({ nodeId }) => nodeId === 'c') as VolumePlace
    return successorOf(scheduled([old, joined, data]).committed, data, place)?.nodeId
  }
  t.equal(successor('10.0.0.3', 100), 'b', 'the machine has left unheard and joined again')
  t.equal(successor('10.0.0.2', 100), undefined, 'a clone is running')
  t.equal(successor('10.0.0.3', 10), undefined, 'the other node is older')
})

t.test('a volume is recorded when the task that creates it is scheduled', async (t) => {
  const mounts = [named('data'), named('conf', { readOnly: true })]
  const store = scheduled([node('a'), task(mounts)])
  t.match(store.committed.get('volume', 'data'), { places: [{ nodeId: 'a', slots: ['pg.1'] }] })
  t.match(store.committed.get('volume', 'conf'), {
    places: [{ nodeId: 'a', slots: { length: 0 } }],
  })
  t.same(store.committed.get('task', 'pg-1')?.volumes, [
    { name: 'data', isNew: true },
    { name: 'conf', isReadOnly: true, isNew: true },
  ])
  const again = scheduled([node('a'), volume('data', { a: ['pg.1'] }), task([named('data')])])
  t.same(again.committed.get('task', 'pg-1')?.volumes, [{ name: 'data', isNew: false }])
  t.equal(
    again.committed.get('volume', 'data')?.version,
    1,
    'an unchanged volume is not written again',
  )
})

t.test(
  'tasks that share a volume run on the same node, even if they are scheduled together',
  async (t) => {
    const nodes = [node('a'), node('b'), node('c')]
    const pg = [1, 2, 3].map((slot) => task([named('data')], { slot }))
    const web = task([named('data', { readOnly: true })], { service: 'web' })
    const store = scheduled([...nodes, ...pg, web])
    const places = [...pg, web].map(({ id }) => placeOf(store, id))
    t.equal(new Set(places).size, 1, places.join())
    const own = [1, 2, 3].map((slot) => task([named('data-{{.Task.Slot}}')], { slot }))
    const spread = scheduled([...nodes, ...own])
    t.equal(new Set(own.map(({ id }) => placeOf(spread, id))).size, 3)
  },
)

t.test('a task that waits for a volume is reconsidered only after something changes', async (t) => {
  const store = scheduled([
    ...[node('a'), node('b')],
    ...[volume('data', { gone: ['pg.1'] }), task([named('data')])],
  ])
  const lookAgain = (): number => {
    const index = store.appliedIndex + 1
    const draft = store.draft({ index, nowMs: 5 })
    let reads = 0
    const get: typeof draft.get = (kind, id) => {
      reads++
      return draft.get(kind, id)
    }
    scheduleTasks({ ...draft, get })
    store.apply(index, draft.changes())
    return reads
  }
  lookAgain()
  t.equal(lookAgain(), 0)
  store.apply(store.appliedIndex + 1, [{ type: 'put', object: volume('data', { b: ['pg.1'] }) }])
  lookAgain()
  t.equal(placeOf(store, 'pg-1'), 'b')
})

t.test('a mount that is not a persistent local volume does not tie a task to a node', async (t) => {
  const driver = (
    name: string,
    options: Readonly<Record<string, string>> = {},
  ): Partial<Mount> => ({
    volume: { driver: { name, options } },
  })
  const rows: readonly (readonly [name: string, mount: Mount])[] = [
    ['no name', { type: 'volume', target: '/data' }],
    ['a bind mount', { type: 'bind', source: '/srv', target: '/data' }],
    ['a cluster volume', { type: 'cluster', source: 'data', target: '/data' }],
    ['another driver', named('data', driver('rexray/ebs'))],
    ['nfs', named('data', driver('local', { type: 'nfs4', o: 'addr=10.0.0.9', device: ':/x' }))],
    ['cifs', named('data', driver('', { type: 'cifs', device: '//x/y' }))],
    ['memory', named('data', driver('local', { type: 'tmpfs', device: 'tmpfs' }))],
    ['one for each task', named('data-{{.Task.ID}}')],
    ['the same by its name', named('{{.Task.Name}}')],
  ]
  for (const [name, mount] of rows) {
    const store = scheduled([node('a'), task([mount])])
    t.equal(placeOf(store, 'pg-1'), 'a', name)
    t.same(store.committed.all('volume'), [], name)
  }
  const bound = named('data', driver('local', { type: 'none', o: 'bind', device: '/srv/data' }))
  t.equal(
    scheduled([node('a'), task([bound])]).committed.count('volume'),
    1,
    'a volume that is bound to a local directory is tracked',
  )
})

t.test('a task claims an unused volume for its slot', async (t) => {
  const store = scheduled([node('a'), node('c'), byHand('data', 'c'), task([named('data')])])
  t.same(store.committed.get('volume', 'data')?.places, [
    { nodeId: 'c', slots: ['pg.1'], isMade: true, createdAtMs: 1 },
  ])
  t.same(store.committed.get('task', 'pg-1')?.volumes, [{ name: 'data', isNew: true }])
})

t.test('no volume is recorded until all managers support volume tracking', async (t) => {
  const store = scheduled([node('a'), task([named('data')])], 1)
  t.equal(placeOf(store, 'pg-1'), 'a')
  t.equal(store.committed.get('task', 'pg-1')?.volumes, undefined)
  t.same(store.committed.all('volume'), [])
})

t.test('a node with a thousand volumes drops the record of the oldest unused volume', async (t) => {
  const names = Array.from({ length: 1_000 }, (_, at) => `old-${String(at).padStart(3, '0')}`)
  const old = names.map((name, at) => ({
    ...volume(name, { a: [] }),
    updatedAtMs: at === 7 ? -1 : at,
  }))
  const { committed } = scheduled([node('a'), ...old, task([named('data')])])
  t.equal(committed.count('volume'), 1_000)
  t.equal(committed.get('volume', 'old-007'), undefined)
  t.not(committed.get('volume', 'data'), undefined)
})
