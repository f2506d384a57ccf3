// Tests that a worker can report only about its own tasks and endpoints, with times that fit the
// leader's clock.

import t from 'tap'
import { asId, type NetworkId, type NodeId, type TaskId } from '../../../core/base/id.ts'
import { numberedRandom } from '../../../core/base/random.ts'
import { runCommand } from '../../../core/command/run.ts'
import type { Node } from '../../../core/object/node.ts'
import type { Task, TaskStatus } from '../../../core/object/task.ts'
import type { Draft } from '../../../core/store/draft.ts'
import { Store } from '../../../core/store/store.ts'

const [madeMs, nowMs] = [50_000, 100_000]
const networkId = asId<NetworkId>('net')
const started: TaskStatus = { state: 'starting', atMs: 60_000, message: 'starting' }
const mine = 'c0ffee'.padEnd(64, '0')
const theirs = 'decaf0'.padEnd(64, '0')

/**
 * Returns a draft with the task `mine` on node `w` and the task `theirs` on another node, both on
 * one network.
 */
function makeDraft(more: Partial<Task> = {}): Draft {
  const store = new Store()
  const draft = store.draft({ index: 1, nowMs: madeMs })
  for (const id of ['w', 'other']) {
    draft.put<Node>({
      kind: 'node',
      id: asId<NodeId>(id),
      generation: 1,
      status: { state: 'ready' },
      spec: { labels: {}, role: 'worker', availability: 'active' },
      keys: { worker: new Uint8Array(32) },
    })
  }
  const put = (id: string, nodeId: string, rest: Partial<Task>): void => {
    draft.put<Task>({
      kind: 'task',
      id: asId<TaskId>(id),
      serviceId: asId('web'),
      serviceName: 'web',
      serviceLabels: {},
      slot: 1,
      nodeId: asId<NodeId>(nodeId),
      specVersion: 1,
      spec: { container: { image: 'web' }, networks: [], forceUpdate: 0 },
      ports: [{ protocol: 'tcp', targetPort: 80, publishedPort: 8080, publishMode: 'host' }],
      status: started,
      desiredState: 'running',
      networks: [],
      ...rest,
    })
  }
  const placeOf = (address: string) => ({ networkId, addresses: [`${address}/24`], aliases: [] })
  put('mine', 'w', { networks: [placeOf('10.0.1.5')], ...more })
  const endpoints = [{ networkId, mac: '06:00:00:00:00:01', addresses: [] }]
  const container = { id: theirs, pid: 1, exitCode: 0 }
  const status: TaskStatus = { ...started, state: 'running', container, endpoints }
  put('theirs', 'other', { networks: [placeOf('10.0.1.6')], status })
  store.propose(1, draft.changes())
  return store.draft({ index: 2, nowMs })
}

/** Returns the task's stored status after node `w` has sent this report. */
function after(said: Partial<TaskStatus>, task: Partial<Task> = {}, id = 'mine'): TaskStatus {
  const draft = makeDraft(task)
  const status = { ...started, state: 'running' as const, message: 'started', ...said }
  runCommand(
    draft,
    { type: 'tasks.report', nodeId: asId('w'), reports: [{ id: asId(id), status }] },
    { random: numberedRandom(1), hasQuorumWithout: () => true },
  )
  const found = draft.get('task', id)
  if (found === undefined) throw new Error(`no task ${id}`)
  return found.status
}

t.test(
  "reported times are clamped between the task's creation and the leader's current time",
  async (t) => {
    for (const [said, want] of [
      [70_000, 70_000],
      [1, madeMs],
      [-1e15, madeMs],
      [nowMs + 1, nowMs],
      [8.64e15, nowMs],
    ] as const) {
      t.match(after({ atMs: said, runningSinceMs: said }), { atMs: want, runningSinceMs: want })
    }
  },
)

t.test('a worker cannot report states that only managers may set', async (t) => {
  for (const state of ['new', 'pending', 'remove', 'orphaned'] as const) {
    t.equal(after({ state }).state, 'starting', state)
    const lost = { status: { ...started, state: 'orphaned' as const } }
    t.equal(after({ state }, lost).state, 'orphaned', `${state} is ignored for an orphaned task`)
  }
  t.equal(
    after({}, { status: { ...started, state: 'pending' } }).state,
    'pending',
    'a report about an unscheduled task is ignored',
  )
  t.equal(after({}, {}, 'theirs').message, 'starting', "another node's task")
})

t.test('an unrequested shutdown counts as a failure, unless the task is leased', async (t) => {
  t.equal(after({ state: 'shutdown' }).state, 'failed')
  t.equal(after({ state: 'shutdown' }, { desiredState: 'shutdown' }).state, 'shutdown')
  const leased = { serviceLabels: { 'skep.on-disconnect': 'stop' } }
  t.equal(after({ state: 'shutdown' }, leased).state, 'shutdown')
})

t.test('a worker cannot claim the container IDs, ports, MACs or addresses of others', async (t) => {
  const container = (id: string) => ({ id, pid: 1, exitCode: 0 })
  t.equal(after({ container: container(mine) }).container?.id, mine)
  t.equal(after({ container: container(theirs) }).container, undefined)
  const similar = `${theirs.slice(0, 12)}1`.padEnd(64, '0')
  t.equal(
    after({ container: container(similar) }).container,
    undefined,
    'the short ID must be unique too',
  )
  const port = { protocol: 'tcp', publishedPort: 8080, publishMode: 'host' } as const
  const ports = [80, 22].map((targetPort) => ({ ...port, targetPort }))
  t.same(after({ ports }).ports, [ports[0]])
  const macOf = (mac: string, id = networkId): string | undefined =>
    after({ endpoints: [{ networkId: id, mac, addresses: ['10.0.1.5', '10.0.1.6'] }] })
      .endpoints?.[0]?.mac
  t.equal(macOf('06:00:00:00:00:02'), '06:00:00:00:00:02')
  t.equal(
    macOf('02:42:0a:00:01:05'),
    '02:42:0a:00:01:05',
    'the MAC derived from its own address is accepted',
  )
  t.equal(macOf('06:00:00:00:00:01'), undefined, "another endpoint's MAC is dropped")
  t.equal(
    macOf('02:42:0a:00:01:06'),
    undefined,
    "a MAC derived from another task's address is dropped",
  )
  t.equal(
    macOf('02:42:0a:00:01:63'),
    undefined,
    'a MAC derived from an unallocated address is dropped',
  )
  t.equal(
    macOf('06:00:00:00:00:02', asId('elsewhere')),
    undefined,
    'an endpoint on a foreign network is dropped',
  )
  const endpoints = [{ networkId, mac: '06:00:00:00:00:02', addresses: ['10.0.1.5', '10.0.1.6'] }]
  t.same(after({ endpoints }).endpoints?.[0]?.addresses, ['10.0.1.5'])
})
