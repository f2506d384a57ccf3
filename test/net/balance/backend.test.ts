// Tests the choice of a backend: fewest connections first, ties in rotation, and recently failed
// backends last.

import t from 'tap'
import { asId, type NodeId, type TaskId } from '../../../core/base/id.ts'
import {
  type BackendAddress,
  BackendPool,
  type ClientFlow,
  noteBreak,
  noteFailure,
  noteResponse,
  noteSuccess,
  type TaskBackend,
} from '../../../net/balance/backend.ts'

const none: ReadonlySet<TaskBackend> = new Set()
const flow: ClientFlow = {
  activeAtMs: () => 0,
  isAwaited: () => false,
  end: () => undefined,
  destroy: () => undefined,
}

function address(name: string): BackendAddress {
  return { taskId: asId<TaskId>(name), address: '10.0.0.1', port: 80 }
}

function poolOf(...names: string[]): BackendPool {
  const pool = new BackendPool()
  pool.set(names.map(address))
  return pool
}

function pick(pool: BackendPool, nowMs = 0, tried = none): string | undefined {
  return pool.pick(nowMs, tried)?.place.taskId
}

t.test('equally loaded backends are chosen in rotation', async (t) => {
  const pool = poolOf('a', 'b', 'c')
  t.strictSame(
    [1, 2, 3, 4].map(() => pick(pool)),
    ['a', 'b', 'c', 'a'],
  )
})

t.test('the backend with the fewest connections is chosen', async (t) => {
  const pool = poolOf('a', 'b')
  const [a, b] = pool.all()
  a?.flows.add({ ...flow })
  a?.flows.add({ ...flow })
  b?.flows.add({ ...flow })
  t.strictSame([pick(pool), pick(pool)], ['b', 'b'])
})

t.test('a connection attempt in progress counts as a connection', async (t) => {
  const pool = poolOf('a', 'b')
  for (const backend of pool.all()) backend.connecting = backend.place.taskId === 'a' ? 1 : 0
  t.strictSame([pick(pool), pick(pool)], ['b', 'b'])
})

t.test(
  'a failed backend is skipped for a growing time, and a success restores it immediately',
  async (t) => {
    const pool = poolOf('a', 'b')
    const a = pool.all().find((backend) => backend.place.taskId === 'a') as TaskBackend
    noteFailure(a, 0)
    t.strictSame([pick(pool, 999), pick(pool, 999)], ['b', 'b'])
    t.strictSame([pick(pool, 1_000), pick(pool, 1_000)].sort(), ['a', 'b'])
    noteFailure(a, 1_000)
    t.strictSame([pick(pool, 2_999), pick(pool, 2_999)], ['b', 'b'])
    noteSuccess(a)
    t.strictSame([pick(pool, 2_999), pick(pool, 2_999)].sort(), ['a', 'b'])
  },
)

t.test('a backend is still chosen if all backends have failed', async (t) => {
  const pool = poolOf('a')
  for (const backend of pool.all()) noteFailure(backend, 0)
  t.equal(pick(pool, 1), 'a')
})

t.test('a backend that was already tried is not chosen again', async (t) => {
  const pool = poolOf('a', 'b')
  t.equal(pick(pool, 0, new Set(pool.all())), undefined)
})

t.test('a removed backend stays in the pool while it is in use', async (t) => {
  const pool = poolOf('a', 'b')
  const a = pool.all().find((backend) => backend.place.taskId === 'a') as TaskBackend
  const open = { ...flow }
  a.flows.add(open)
  pool.set([address('b')])
  t.strictSame([pick(pool), pick(pool)], ['b', 'b'])
  t.equal(pool.all().length, 2)
  a.flows.delete(open)
  pool.sweep()
  t.equal(pool.all().length, 1)
})

function remote(name: string): BackendAddress {
  return { taskId: asId<TaskId>(name), nodeId: asId<NodeId>('other'), port: 80 }
}

t.test(
  'with prefer=local, a remote backend is chosen only if no local one is available',
  async (t) => {
    const pool = new BackendPool()
    const policy = { prefer: 'local', affinity: 'none' } as const
    pool.set([remote('far'), address('a'), address('b')], policy)
    const here = pool.all().filter(({ place }) => 'address' in place)
    for (const backend of here) backend.flows.add({ ...flow })
    t.strictSame([pick(pool), pick(pool), pick(pool)].sort(), ['a', 'a', 'b'])
    t.equal(pool.pick(0, new Set(here))?.place.taskId, 'far')
    for (const backend of here) noteFailure(backend, 0)
    t.equal(pick(pool), 'far')
    pool.set([remote('far'), address('a')])
    t.equal(pick(pool), 'far', 'a new table can change the policy')
  },
)

const clients = Array.from({ length: 300 }, (_, at) => `10.0.${at >> 8}.${at & 255}`)
const sticky = { prefer: 'even', affinity: 'client' } as const

function choices(pool: BackendPool): readonly (string | undefined)[] {
  return clients.map((client) => pool.pick(0, none, client)?.place.taskId)
}

t.test('with affinity=client, every node sends a client to the same task', async (t) => {
  const [one, other] = [new BackendPool(), new BackendPool()]
  one.set(['a', 'b', 'c', 'd'].map(address), sticky)
  other.set([remote('d'), remote('b'), address('a'), remote('c')], sticky)
  t.strictSame(choices(one), choices(other))
  for (const name of ['a', 'b', 'c', 'd']) {
    const share = choices(one).filter((choice) => choice === name).length
    t.ok(share > 45 && share < 105, `${name} has ${share} of 300 clients`)
  }
  t.equal(one.pick(0, none, '::ffff:10.0.0.7'), one.pick(0, none, '10.0.0.7'))
})

t.test('adding or removing a task moves only the clients of that task', async (t) => {
  const pool = new BackendPool()
  pool.set(['a', 'b', 'c'].map(address), sticky)
  const before = choices(pool)
  pool.set(['a', 'b', 'c', 'new'].map(address), sticky)
  const moved = choices(pool).filter((choice, at) => choice !== before[at])
  t.ok(moved.length > 45 && moved.length < 105, `${moved.length} of 300 moved`)
  t.ok(moved.every((choice) => choice === 'new'))
  pool.set(['a', 'c'].map(address), sticky)
  const after = choices(pool)
  t.ok(after.every((choice, at) => before[at] === 'b' || before[at] === choice))
})

t.test('a backend is avoided after it breaks three connections in a row', async (t) => {
  const pool = poolOf('a', 'b')
  const a = pool.all().find((backend) => backend.place.taskId === 'a') as TaskBackend
  const breakOne = (nowMs: number): void => {
    noteSuccess(a)
    noteBreak(a, nowMs)
  }
  breakOne(0)
  breakOne(0)
  t.strictSame([pick(pool, 1), pick(pool, 1)].sort(), ['a', 'b'])
  breakOne(0)
  t.strictSame([pick(pool, 999), pick(pool, 999)], ['b', 'b'])
  t.strictSame([pick(pool, 1_000), pick(pool, 1_000)].sort(), ['a', 'b'])
  breakOne(1_000)
  t.strictSame([pick(pool, 2_999), pick(pool, 2_999)], ['b', 'b'])
  noteResponse(a)
  t.strictSame([pick(pool, 2_999), pick(pool, 2_999)].sort(), ['a', 'b'])
})

t.test('a client that provokes broken connections cannot exclude most backends', async (t) => {
  const pool = poolOf('a', 'b', 'c')
  for (const backend of pool.all().slice(0, 2)) {
    for (let at = 0; at < 3; at++) noteBreak(backend, 0)
  }
  t.strictSame([pick(pool, 1), pick(pool, 1), pick(pool, 1)].sort(), ['a', 'b', 'c'])
})
