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
import type { Node } from '../../../core/object/node.ts'
import type { ClusterObject } from '../../../core/object/object.ts'
import type { Mount } from '../../../core/object/service.ts'
import type { Task } from '../../../core/object/task.ts'
import type { Volume, VolumePlace } from '../../../core/object/volume.ts'
import { scheduleTasks } from '../../../core/schedule/scheduler.ts'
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
  const cluster = { kind: 'cluster', id: 'c', ...times, stateLevel } as unknown as ClusterObject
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

t.test('a task goes where its volumes are, or waits and says for what', async (t) => {
  const away = { status: { state: 'down' } } as const
  const drained = { spec: { labels: {}, role: 'worker', availability: 'drain' } } as const
  const rows: readonly {
    readonly name: string
    readonly nodes?: readonly Node[]
    readonly volumes: readonly Volume[]
    readonly task: Task
    readonly want: string
  }[] = [
    {
      name: 'its own place comes before others',
      volumes: [volume('data', { b: ['web.1'], c: ['pg.1'] })],
      task: task([named('data')]),
      want: 'c',
    },
    {
      name: 'a volume in use comes before one that is left over',
      volumes: [volume('data', { b: [], c: ['web.1'] })],
      task: task([named('data')]),
      want: 'c',
    },
    {
      name: 'who only reads it follows who writes',
      volumes: [volume('data', { c: ['web.1'] })],
      task: task([named('data', { readOnly: true })]),
      want: 'c',
    },
    {
      name: 'each replica has its own',
      volumes: [volume('data-1', { b: ['pg.1'] }), volume('data-2', { c: ['pg.2'] })],
      task: task([named('data-{{.Task.Slot}}')], { slot: 2 }),
      want: 'c',
    },
    {
      name: 'a constraint that excludes its own place is a word for another one',
      volumes: [volume('data', { b: ['pg.1'], c: [] })],
      task: task([named('data')], { constraints: ['node.hostname!=b'] }),
      want: 'c',
    },
    {
      name: 'one that the cluster does not know is made anywhere',
      volumes: [volume('other', { c: ['pg.1'] })],
      task: task([named('data')]),
      want: 'a',
    },
    {
      name: 'a global service has one on each node',
      volumes: [volume('data', { c: ['pg.node:c'] })],
      task: task([named('data')], { slot: 0, nodeId: 'b' }),
      want: 'b',
    },
    {
      name: 'its node is down',
      nodes: [node('a'), node('b'), node('c', away)],
      volumes: [volume('data', { c: ['pg.1'] })],
      task: task([named('data')]),
      want: 'waits for c (down), which has volume data; "agent volume rm -f data" gives it up and starts empty',
    },
    {
      name: 'two volumes of a node that is down',
      nodes: [node('a'), node('b'), node('c', away)],
      volumes: [volume('data', { c: ['pg.1'] }), volume('log', { c: ['pg.1'] })],
      task: task([named('data'), named('log')]),
      want: 'waits for c (down), which has volumes data, log; "agent volume rm -f data log" gives them up and starts empty',
    },
    {
      name: 'its node is drained',
      nodes: [node('a'), node('b'), node('c', drained)],
      volumes: [volume('data', { c: ['pg.1'] })],
      task: task([named('data')]),
      want: 'waits for c (drain), which has volume data; "agent node update --availability active c" lets it start there',
    },
    {
      name: 'its node has left the cluster',
      volumes: [volume('data', { x: ['pg.1'] })],
      task: task([named('data')]),
      want: 'waits for node x (removed), which has volume data; "agent volume rm -f data" gives it up and starts empty',
    },
    {
      name: 'its node is excluded',
      volumes: [volume('data', { c: ['pg.1'] })],
      task: task([named('data')], { constraints: ['node.platform.os==linux', 'node.hostname==b'] }),
      want: 'waits for c, which has volume data and is excluded by node.hostname==b; "agent volume rm -f data" gives it up and starts empty',
    },
    {
      name: 'its node has no room',
      volumes: [volume('data', { c: ['pg.1'] })],
      task: task([named('data')], { memoryBytes: 9 * 2 ** 30 }),
      want: 'no suitable node (volumes are not on 2 nodes; insufficient resources on 1 node): c has volume data; 9216 MiB asked, c has 8192 MiB and 2 CPUs unreserved',
    },
    {
      name: 'its volumes are on two nodes',
      volumes: [volume('data', { b: ['pg.1'] }), volume('log', { c: ['pg.1'] })],
      task: task([named('data'), named('log')]),
      want: 'no suitable node (volumes are not on 3 nodes): b has volume data, c has volume log; "agent volume rm -f" gives one of them up, and it starts empty',
    },
    {
      name: 'one that somebody has made draws it there',
      volumes: [byHand('data', 'c')],
      task: task([named('data')]),
      want: 'c',
    },
    {
      name: 'one that a task has had comes before one that somebody has made',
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
      name: 'what somebody has made holds nobody who is told to go elsewhere',
      volumes: [byHand('data', 'c')],
      task: task([named('data')], { constraints: ['node.hostname==b'] }),
      want: 'b',
    },
    {
      name: 'its node is down, and no task has had it',
      nodes: [node('a'), node('b'), node('c', away)],
      volumes: [byHand('data', 'c')],
      task: task([named('data')]),
      want: 'waits for c (down), which has volume data; "agent volume rm -f data" gives it up and starts empty',
    },
    {
      name: 'several nodes have one that no task has had',
      volumes: [byHand('data', 'b', 'c')],
      task: task([named('data')]),
      want: 'waits for a choice: b and c have a volume data that no task has had; "agent service update --constraint-add node.hostname==b pg" takes that of b',
    },
    {
      name: 'a constraint chooses',
      volumes: [byHand('data', 'b', 'c')],
      task: task([named('data')], { constraints: ['node.hostname==c'] }),
      want: 'c',
    },
    {
      name: 'another volume chooses',
      volumes: [byHand('data', 'b', 'c'), volume('log', { c: ['pg.1'] })],
      task: task([named('data'), named('log')]),
      want: 'c',
    },
    {
      name: 'a global service has no choice to make',
      volumes: [byHand('data', 'b', 'c')],
      task: task([named('data')], { slot: 0, nodeId: 'a' }),
      want: 'a',
    },
    {
      name: 'its node is down, and another one has a volume of that name',
      nodes: [node('a'), node('b'), node('c', away)],
      volumes: [
        {
          ...volume('data', {}),
          places: [...volume('data', { c: ['pg.1'] }).places, ...byHand('data', 'b').places],
        },
      ],
      task: task([named('data')]),
      want: 'waits for c (down), which has volume data; "agent volume rm -f --node c data" gives it up there and goes on with what b has',
    },
    {
      name: 'its machine has joined anew without a good-bye',
      nodes: [
        node('a'),
        node('b', { createdAtMs: 100_000 }),
        node('c', { status: { state: 'down', downAtMs: 90_000 } }),
      ],
      volumes: [ofOneDisk(volume('data', { c: ['pg.1'] }), byHand('data', 'b'))],
      task: task([named('data')]),
      want: 'waits for c (down), which has volume data; its disk is on b now, which has joined anew: "agent node rm c" lets it start there',
    },
    {
      name: 'a copy of its machine was there before',
      nodes: [node('a'), node('b'), node('c', { status: { state: 'down', downAtMs: 90_000 } })],
      volumes: [ofOneDisk(volume('data', { c: ['pg.1'] }), byHand('data', 'b'))],
      task: task([named('data')]),
      want: 'waits for c (down), which has volume data; "agent volume rm -f --node c data" gives it up there and goes on with what b has',
    },
  ]
  for (const { name, nodes = [node('a'), node('b'), node('c')], volumes, task, want } of rows) {
    t.equal(placeOf(scheduled([...nodes, ...volumes, task]), task.id), want, name)
  }
})

t.test('a volume is written down with the task that makes it', async (t) => {
  const mounts = [named('data'), named('conf', { readOnly: true })]
  const store = scheduled([node('a'), task(mounts)])
  t.match(store.committed.get('volume', 'data'), { places: [{ nodeId: 'a', slots: ['pg.1'] }] })
  t.match(store.committed.get('volume', 'conf'), { places: [{ nodeId: 'a', slots: [] }] })
  t.same(store.committed.get('task', 'pg-1')?.volumes, [
    { name: 'data', isNew: true },
    { name: 'conf', isReadOnly: true, isNew: true },
  ])
  const again = scheduled([node('a'), volume('data', { a: ['pg.1'] }), task([named('data')])])
  t.same(again.committed.get('task', 'pg-1')?.volumes, [{ name: 'data', isNew: false }])
  t.equal(again.committed.get('volume', 'data')?.version, 1, 'nothing new is not written')
})

t.test('tasks that share a volume meet, also those that are placed together', async (t) => {
  const nodes = [node('a'), node('b'), node('c')]
  const pg = [1, 2, 3].map((slot) => task([named('data')], { slot }))
  const web = task([named('data', { readOnly: true })], { service: 'web' })
  const store = scheduled([...nodes, ...pg, web])
  const places = [...pg, web].map(({ id }) => placeOf(store, id))
  t.equal(new Set(places).size, 1, places.join())
  const own = [1, 2, 3].map((slot) => task([named('data-{{.Task.Slot}}')], { slot }))
  const spread = scheduled([...nodes, ...own])
  t.equal(new Set(own.map(({ id }) => placeOf(spread, id))).size, 3)
})

t.test('who waits for a volume is asked again when something has changed', async (t) => {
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

t.test('what is no folder of one node binds no task', async (t) => {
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
    'a folder of the node',
  )
})

t.test('a task that comes to a volume makes it its own', async (t) => {
  const store = scheduled([node('a'), node('c'), byHand('data', 'c'), task([named('data')])])
  t.same(store.committed.get('volume', 'data')?.places, [
    { nodeId: 'c', slots: ['pg.1'], isMade: true, createdAtMs: 1 },
  ])
  t.same(store.committed.get('task', 'pg-1')?.volumes, [{ name: 'data', isNew: true }])
})

t.test('before all managers know of volumes none is written', async (t) => {
  const store = scheduled([node('a'), task([named('data')])], 1)
  t.equal(placeOf(store, 'pg-1'), 'a')
  t.equal(store.committed.get('task', 'pg-1')?.volumes, undefined)
  t.same(store.committed.all('volume'), [])
})

t.test('a node with a thousand volumes forgets the oldest that nobody uses', async (t) => {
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
