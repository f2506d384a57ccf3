// Tests sessions over loopback TCP with two managers and one worker. The test chooses the leader
// and records the events that its machine would receive.

import { connect, createServer, type Socket } from 'node:net'
import t, { type Test } from 'tap'
import { systemClock } from '../../../agent/base/clock.ts'
import { type Leader, SessionRouter } from '../../../agent/manager/session-router.ts'
import { SessionClient } from '../../../agent/worker/session-client.ts'
import { CodedError } from '../../../core/base/error.ts'
import type { TaskId } from '../../../core/base/id.ts'
import { noMeshChange } from '../../../core/dispatch/mesh.ts'
import { noOverlayChange } from '../../../core/dispatch/overlay.ts'
import type { Assignments } from '../../../core/dispatch/protocol.ts'
import type { ManagerEvent } from '../../../core/machine/manager.ts'
import type { TaskReport } from '../../../core/object/task.ts'
import { createPeers, type Peers } from '../../../net/cluster/peers.ts'
import type { Address } from '../../../net/cluster/tcp.ts'
import { makeClusterKeys, nodeIdOf } from '../../support/cluster-keys.ts'
import { waitFor } from '../../support/wait.ts'
import { description } from './description.ts'

const timeoutMs = 10_000
const epoch = { counter: 1, id: 'e', parent: undefined }

interface Manager {
  readonly peers: Peers
  readonly address: Address
  readonly router: SessionRouter
  readonly events: ManagerEvent[]
  leader: Leader
  isKnown: boolean
  isQuorate: boolean
}

interface Stage {
  readonly managers: readonly [Manager, Manager]
  readonly client: SessionClient
  /** The worker's peer connections. */
  readonly peers: Peers
  /** The status of the worker's tasks. */
  reports: readonly TaskReport[]
  readonly assigned: Assignments[]
  readonly reached: boolean[]
  readonly leases: number[]
  /** The indexes of the member tables that the worker received. */
  readonly tables: number[]
  readonly expelled: string[]
  /** The logged lateness of heartbeats. */
  readonly lateMs: unknown[]
  /** While this is set, assignments to the worker are dropped. */
  isLossy: boolean
  readonly lead: (index: 0 | 1) => void
}

const nothing: Assignments = {
  isComplete: false,
  tasks: [],
  removed: [],
  files: [],
  removedFiles: [],
  overlay: noOverlayChange,
  mesh: noMeshChange,
}

async function openStage(t: Test): Promise<Stage> {
  const cluster = makeClusterKeys()
  const common = {
    trust: cluster.trust,
    agentVersion: 'test',
    clock: systemClock,
    log: () => undefined,
    admitGuest: () => {
      throw new CodedError('unavailable', 'nobody joins here')
    },
    onFault: (error: unknown) => t.fail('a bug in a handler', { error }),
  }
  const nowhere = { host: '127.0.0.1', port: 0 }
  const startManager = async (number: number): Promise<Manager> => {
    const identity = cluster.identity(number)
    const rows = { messages: {}, requests: {}, streams: {}, guests: {} }
    const peers = createPeers({ ...common, identity: () => identity, handlers: rows })
    t.teardown(() => peers.close())
    const events: ManagerEvent[] = []
    const lossy: Pick<Peers, 'send' | 'sendToAll' | 'request'> = {
      sendToAll: (...sent) => peers.sendToAll(...sent),
      request: (...asked) => peers.request(...asked),
      send: (to, kind, body, options) => {
        if (stage.isLossy && kind === 'session.assign') return
        peers.send(to, kind, body, options)
      },
    }
    const router = new SessionRouter({
      ownId: nodeIdOf(number),
      peers: lossy,
      leader: () => manager.leader,
      isKnown: () => manager.isKnown,
      isManager: () => false,
      dispatch: (event) => events.push(event),
      clock: systemClock,
      isQuorate: () => manager.isQuorate,
      heartbeatMs: () => 50,
      slotAtMs: () => 0,
      welcome: () => ({ table: new Uint8Array(1), epoch }),
      awaitMember: async () => undefined,
      checkEpoch: () => undefined,
      local: { assign: () => undefined, moved: () => undefined },
      log: () => undefined,
    })
    Object.assign(rows.messages, router.handlers.messages)
    Object.assign(rows.requests, router.handlers.requests)
    const address = await peers.listen(nowhere)
    const manager: Manager = {
      peers,
      router,
      events,
      address,
      leader: { type: 'none' },
      isKnown: true,
      isQuorate: true,
    }
    return manager
  }
  const managers = [await startManager(1), await startManager(2)] as const
  const [one, two] = managers
  one.peers.setAddresses(nodeIdOf(2), [two.address])
  two.peers.setAddresses(nodeIdOf(1), [one.address])
  const rows = { messages: {}, requests: {}, streams: {}, guests: {} }
  const identity = cluster.identity(9, { role: 'worker' })
  const peers = createPeers({
    ...common,
    identity: () => identity,
    handlers: rows,
    onPeerDown: (id) => client.peerDown(id),
  })
  t.teardown(() => peers.close())
  for (const [index, { address }] of managers.entries()) {
    peers.setAddresses(nodeIdOf(index + 1), [address])
  }
  const [assigned, reached, expelled] = [[], [], []] as [Assignments[], boolean[], string[]]
  const [leases, tables, lateMs]: [number[], number[], unknown[]] = [[], [], []]
  const client = new SessionClient({
    ownId: nodeIdOf(9),
    peers,
    // The worker uses only the follower, so that the leader's messages must be relayed.
    managers: () => [nodeIdOf(2)],
    router: () => undefined,
    openRequest: () => ({
      incarnation: 'i',
      description,
      address: '127.0.0.1',
      reports: stage.reports,
      tableIndex: 0,
    }),
    onWelcome: () => undefined,
    onAssign: (assignments) => assigned.push(assignments),
    onTable: ({ index }) => tables.push(index),
    onReached: (isReached) => reached.push(isReached),
    onLease: (sentAtMs) => leases.push(sentAtMs),
    onRefused: (_manager, error) => expelled.push(error.message),
    clock: systemClock,
    log: (_level, event, fields) => {
      if (event === 'heartbeat.late') lateMs.push(fields['lateMs'])
    },
  })
  t.teardown(() => client.close())
  Object.assign(rows.messages, client.handlers.messages)
  const stage: Stage = {
    managers,
    client,
    peers,
    assigned,
    reached,
    leases,
    tables,
    expelled,
    lateMs,
    reports: [],
    isLossy: false,
    lead: (index) => {
      for (const [at, manager] of managers.entries()) {
        manager.leader =
          at === index ? { type: 'self' } : { type: 'other', nodeId: nodeIdOf(index + 1) }
      }
      for (const manager of managers) manager.router.leaderChanged()
    },
  }
  return stage
}

function opened(manager: Manager): readonly ManagerEvent[] {
  return manager.events.filter(({ type }) => type === 'sessionOpened')
}

t.test(
  'a session through a follower reaches the leader and carries data in both directions',
  async (t) => {
    const stage = await openStage(t)
    const [leader] = stage.managers
    stage.lead(0)
    stage.client.start()
    await waitFor({ what: 'session', timeoutMs }, () => opened(leader).length === 1)
    t.match(opened(leader)[0], { nodeId: nodeIdOf(9), isLocal: false, description })
    leader.router.assign(nodeIdOf(9), { ...nothing, isComplete: true })
    leader.router.assign(nodeIdOf(9), nothing)
    await waitFor({ what: 'assignments', timeoutMs }, () => stage.assigned.length === 2)
    t.same(
      stage.assigned.map(({ isComplete }) => isComplete),
      [true, false],
    )
    const status = { state: 'running', atMs: 1, message: 'started' } as const
    stage.client.report([{ id: nodeIdOf(5) as unknown as TaskId, status }])
    await waitFor({ what: 'report', timeoutMs }, () =>
      leader.events.some(({ type }) => type === 'reported'),
    )
    await waitFor({ what: 'heartbeats', timeoutMs }, () => {
      return leader.events.filter(({ type }) => type === 'heard').length > 2
    })
    await stage.client.leave()
    t.match(leader.events.at(-1), { type: 'sessionClosed', isLeaving: true, isShutDown: false })
    const count = leader.events.length
    await systemClock.sleep(500)
    t.equal(leader.events.length, count, 'the node sends nothing after leaving')
  },
)

t.test('a member table is accepted only from the manager that holds the session', async (t) => {
  const stage = await openStage(t)
  const [other, gateway] = stage.managers
  stage.lead(0)
  stage.client.start()
  await waitFor({ what: 'session', timeoutMs }, () => stage.client.isOpen)
  await stage.peers.request(nodeIdOf(1), 'nothing', {}, { timeoutMs }).catch(() => undefined)
  await waitFor({ what: 'connection', timeoutMs }, () => other.peers.peer(nodeIdOf(9)))
  const signature = new Uint8Array(64)
  const tell = ({ peers }: Manager, index: number): void =>
    peers.send(nodeIdOf(9), 'session.table', {
      from: 1,
      index,
      epoch: 1,
      put: [],
      removed: [],
      signature,
    })
  tell(other, 7)
  // Messages on one connection arrive in order, so the table has arrived once this request
  // completes.
  await other.peers.request(nodeIdOf(9), 'nothing', {}, { timeoutMs }).catch(() => undefined)
  tell(gateway, 8)
  await waitFor({ what: 'a table', timeoutMs }, () => stage.tables.length > 0)
  t.same(stage.tables, [8])
})

t.test('reports that are made while a session is opening are not lost', async (t) => {
  const stage = await openStage(t)
  const [leader] = stage.managers
  stage.lead(0)
  stage.client.start()
  const status = { state: 'running', atMs: 1, message: 'started' } as const
  // Send reports continuously until the session is open, and once more afterwards.
  let count = 0
  await waitFor({ what: 'session', timeoutMs, everyMs: 1 }, () => {
    count += 1
    stage.client.report([{ id: nodeIdOf(count) as unknown as TaskId, status }])
    return stage.client.isOpen
  })
  stage.client.report([{ id: nodeIdOf(7_777) as unknown as TaskId, status }])
  const reported = (): readonly string[] =>
    leader.events.flatMap((event) =>
      event.type === 'reported' ? event.reports.map(({ id }) => String(id)) : [],
    )
  await waitFor({ what: 'last report', timeoutMs }, () => reported().includes(nodeIdOf(7_777)))
  t.ok(reported().includes(nodeIdOf(count)), 'the last report before the session opened arrives')
  t.ok(count < 2 || reported().length > 2, 'earlier reports arrive too')
})

t.test(
  'a task that restarts while a manager is being dialed is reported with its new status',
  async (t) => {
    const stage = await openStage(t)
    const [leader, gateway] = stage.managers
    stage.lead(0)
    // Simulate a slow link with a proxy that forwards the first connection only when the test
    // allows it.
    const knocking = Promise.withResolvers<Socket>()
    const door = createServer((socket) => knocking.resolve(socket))
    t.teardown(() => door.close())
    await new Promise<void>((resolve) => door.listen(0, '127.0.0.1', resolve))
    const { port } = door.address() as { port: number }
    stage.peers.setAddresses(nodeIdOf(2), [{ host: '127.0.0.1', port }])
    const report = (state: 'failed' | 'running'): TaskReport => ({
      id: nodeIdOf(5) as unknown as TaskId,
      status: { state, atMs: 1, message: 'started' },
    })
    stage.reports = [report('failed')]
    stage.client.start()
    const socket = await knocking.promise
    stage.reports = [report('running')]
    socket.pipe(connect(gateway.address)).pipe(socket)
    await waitFor({ what: 'session', timeoutMs }, () => opened(leader).length === 1)
    t.match(opened(leader)[0], { reports: [{ status: { state: /^running$/ } }] })
  },
)

t.test('the session moves to a new leader without the node becoming disconnected', async (t) => {
  const stage = await openStage(t)
  const [one, two] = stage.managers
  stage.lead(0)
  stage.client.start()
  await waitFor({ what: 'session', timeoutMs }, () => opened(one).length === 1)
  stage.lead(1)
  await waitFor({ what: 'session with the new leader', timeoutMs }, () => opened(two).length === 1)
  two.router.assign(nodeIdOf(9), { ...nothing, isComplete: true })
  await waitFor({ what: 'an assignment', timeoutMs }, () => stage.assigned.length === 1)
  // The old leader may still send an assignment, which must be ignored.
  one.router.assign(nodeIdOf(9), nothing)
  t.equal(
    stage.reached.filter((isReached) => !isReached).length,
    0,
    'the node was never disconnected',
  )
})

t.test('a lost assignment is noticed, and everything is sent again', async (t) => {
  const stage = await openStage(t)
  const [, leader] = stage.managers
  stage.lead(1)
  stage.client.start()
  await waitFor({ what: 'session', timeoutMs }, () => opened(leader).length === 1)
  stage.isLossy = true
  leader.router.assign(nodeIdOf(9), nothing)
  stage.isLossy = false
  await waitFor({ what: 'a new session', timeoutMs }, () => opened(leader).length === 2)
  t.equal(stage.assigned.length, 0)
})

t.test(
  'a node waits for a leader, and an unknown node is told that it is not a member',
  async (t) => {
    const stage = await openStage(t)
    const [leader] = stage.managers
    stage.client.start()
    await waitFor({ what: 'a refusal', timeoutMs }, () => !stage.client.isOpen)
    leader.isKnown = false
    stage.lead(0)
    await waitFor({ what: 'the rejection', timeoutMs }, () => stage.expelled.length > 0)
    t.match(stage.expelled[0], /is not a member of this cluster/)
    leader.isKnown = true
    await waitFor({ what: 'session', timeoutMs }, () => stage.client.isOpen)
    t.pass('the node is admitted once it is a member')
  },
)

t.test('an agent that was stalled logs how late its heartbeat was', async (t) => {
  const stage = await openStage(t)
  const [leader] = stage.managers
  stage.lead(0)
  stage.client.start()
  await waitFor({ what: 'heartbeats', timeoutMs }, () => {
    return leader.events.some(({ type }) => type === 'heard')
  })
  t.same(stage.lateMs, [])
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 800)
  await waitFor({ what: 'the log record', timeoutMs }, () => stage.lateMs.length > 0)
  t.ok(Number(stage.lateMs[0]) >= 500, String(stage.lateMs[0]))
})

t.test('a leader that may have been replaced renews no lease', async (t) => {
  const stage = await openStage(t)
  const [leader] = stage.managers
  stage.lead(0)
  stage.client.start()
  await waitFor({ what: 'leases', timeoutMs }, () => stage.leases.length > 2)
  leader.isQuorate = false
  const before = leader.events.length
  await waitFor({ what: 'heartbeats', timeoutMs }, () => leader.events.length > before + 2)
  const count = stage.leases.length
  await waitFor({ what: 'more heartbeats', timeoutMs }, () => leader.events.length > before + 5)
  t.equal(stage.leases.length, count)
  t.ok(stage.client.isOpen, 'the session stays open')
})

t.test('a node that was marked down opens a new session after its next heartbeat', async (t) => {
  const stage = await openStage(t)
  const [leader] = stage.managers
  stage.lead(0)
  stage.client.start()
  await waitFor({ what: 'session', timeoutMs }, () => opened(leader).length === 1)
  leader.router.endSession(nodeIdOf(9))
  await waitFor({ what: 'a new session', timeoutMs }, () => opened(leader).length === 2)
  const leases = stage.leases.length
  await waitFor({ what: 'heartbeats', timeoutMs }, () => stage.leases.length > leases + 2)
  t.equal(opened(leader).length, 2)
})

t.test('an original gets its session back after a copy has held it', async (t) => {
  const stage = await openStage(t)
  stage.lead(0)
  const { router } = stage.managers[0]
  const open = (session: string, incarnation: string): Promise<unknown> =>
    router.open(nodeIdOf(7), {
      session,
      incarnation,
      description,
      address: '127.0.0.1',
      reports: [],
      sentAtMs: 0,
      tableIndex: 0,
    })
  await open('a', 'first')
  await open('b', 'first')
  await open('c', 'second')
  await t.resolves(open('d', 'first'))
  t.throws(() => router.heartbeat(nodeIdOf(7), 'c'), { code: 'conflict' })
})

t.test(
  'excessive reports are dropped, and the node resends its status in a new session',
  async (t) => {
    const stage = await openStage(t)
    const [leader] = stage.managers
    stage.lead(0)
    stage.client.start()
    await waitFor({ what: 'session', timeoutMs }, () => stage.client.isOpen)
    const status = { state: 'running', atMs: 1, message: 'started' } as const
    const id = nodeIdOf(5) as unknown as TaskId
    let count = 0
    await waitFor({ what: 'another session', timeoutMs: 30_000, everyMs: 1 }, () => {
      stage.reports = [{ id, status: { ...status, message: `${count}` } }]
      for (let more = 0; more < 100; more++, count++) stage.client.report(stage.reports)
      return opened(leader).length > 1
    })
    const reported = leader.events.filter(({ type }) => type === 'reported').length
    t.ok(reported < count, `${reported} of ${count} reports were accepted`)
    t.match(opened(leader).at(-1), { reports: [{ id, status: { state: /^running$/ } }] })
  },
)

t.test('the timeout for opening a session grows with each failed attempt', async (t) => {
  const timesMs: number[] = []
  const client = new SessionClient({
    ownId: nodeIdOf(9),
    peers: {
      peer: () => undefined,
      send: () => undefined,
      heard: () => 0,
      deliveredBytes: () => 0,
      isReceiving: () => false,
      revive: async () => false,
      request: async (_manager, _kind, _body, options) => {
        timesMs.push(options.timeoutMs)
        if (timesMs.length === 4) client.close()
        throw new CodedError('timeout', 'no answer')
      },
    },
    managers: () => [nodeIdOf(1), nodeIdOf(2)],
    router: () => undefined,
    openRequest: () => ({
      incarnation: 'i',
      description,
      address: '127.0.0.1',
      reports: [],
      tableIndex: 0,
    }),
    onWelcome: () => undefined,
    onAssign: () => undefined,
    onTable: () => undefined,
    onReached: () => undefined,
    onLease: () => undefined,
    onRefused: () => undefined,
    clock: { ...systemClock, sleep: async () => undefined },
    log: () => undefined,
  })
  client.start()
  await waitFor({ what: 'four tries', timeoutMs }, () => timesMs.length === 4)
  t.same(timesMs, [4_000, 8_000, 16_000, 16_000])
})

t.test('a session that the node has given up in the queue is not opened', async (t) => {
  const stage = await openStage(t)
  stage.lead(0)
  const [leader] = stage.managers
  const request = new AbortController()
  const open = { session: 'a', incarnation: 'i', description, address: '', reports: [] }
  const opening = leader.router.open(nodeIdOf(7), { ...open, sentAtMs: 0, tableIndex: 0 }, request)
  request.abort()
  await t.rejects(opening)
  t.same(opened(leader), [])
})
