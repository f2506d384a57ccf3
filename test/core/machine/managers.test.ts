// Tests how the manager state machine handles changes of membership and leadership.

import t from 'tap'
import { CodedError } from '../../../core/base/error.ts'
import { asId, type ConfigId, type NodeId, type ServiceId } from '../../../core/base/id.ts'
import type { Command } from '../../../core/command/command.ts'
import { pendingJoinMsMax } from '../../../core/dispatch/pending-joins.ts'
import type { NodeDescription, NodeRole } from '../../../core/object/node.ts'
import type { ServiceSpec } from '../../../core/object/service.ts'
import { recoverState } from '../../../core/raft/bootstrap.ts'
import { joinOf, SeveralManagers } from './support/several-managers.ts'
import { SmallCluster } from './support/small-cluster.ts'

const yearMs = 365 * 24 * 3_600_000

function config(name: string): Command {
  return { type: 'config.create', spec: { name, labels: {}, data: new Uint8Array(1) } }
}

const description: NodeDescription = {
  hostname: 'n3',
  platform: { architecture: 'x86_64', os: 'linux' },
  resources: { nanoCpus: 1e9, memoryBytes: 1 << 30, generic: [] },
  engine: { version: '1', labels: {}, plugins: [] },
  runtime: 'docker',
  agentVersion: '1',
}

function setRole(made: SeveralManagers, id: string, role: NodeRole): Command {
  const node = made.leader().machine.view.get('node', asId<NodeId>(id))
  if (node === undefined) throw new Error(`no node ${id}`)
  return { type: 'node.update', id: node.id, version: node.version, spec: { ...node.spec, role } }
}

function membersOf(made: SeveralManagers): readonly string[] {
  const { members } = made.leader().machine.raft.membership
  return members.filter(({ isVoter }) => isVoter).map(({ id }) => id)
}

t.test('a demoted manager leaves Raft and reports the reason to its host', async (t) => {
  const made = new SeveralManagers(['n1', 'n2', 'n3'])
  t.same(membersOf(made), ['n1', 'n2', 'n3'])
  made.submit('n1', setRole(made, 'n3', 'worker'))
  made.advance(2_000)
  t.same(membersOf(made), ['n1', 'n2'])
  t.same(made.manager('n3').stopReason, { type: 'removed' })
  t.equal(made.manager('n3').machine.raft.role, 'stopped')
})

t.test('a manager that is demoted and immediately promoted can register a new key', async (t) => {
  const made = new SeveralManagers(['n1', 'n2', 'n3'])
  const nodeId = asId<NodeId>('n3')
  const keyOf = (): unknown => made.leader().machine.view.get('node', nodeId)?.keys.manager
  const old = made.leader().machine.view.get('node', nodeId)?.keys.manager ?? new Uint8Array()
  const openSession = (key: Uint8Array): void => {
    made.tell('n1', (nowMs) => ({
      type: 'sessionOpened',
      nowMs,
      nodeId,
      incarnation: 'a',
      isLocal: false,
      description,
      address: '10.0.0.2',
      reports: [],
      sentAtMs: nowMs,
      manager: { key, address: 'n3.example:2377' },
    }))
    made.advance(1_000)
  }
  made.submit('n1', setRole(made, 'n3', 'worker'))
  made.advance(2_000)
  made.submit('n1', setRole(made, 'n3', 'manager'))
  openSession(old)
  t.equal(
    keyOf(),
    undefined,
    'the old key is ignored, because the node does not yet know about the demotion',
  )
  const next = new Uint8Array(32).fill(3)
  openSession(next)
  t.same(keyOf(), next)
})

t.test('a demoted leader transfers leadership and is removed by the new leader', async (t) => {
  const made = new SeveralManagers(['n1', 'n2', 'n3'])
  made.submit('n1', setRole(made, 'n1', 'worker'))
  made.advance(3_000)
  t.not(made.leader().id, 'n1')
  t.same([...membersOf(made)].sort(), ['n2', 'n3'])
})

t.test('entries in flight are sent again after the connection to a manager is lost', async (t) => {
  const made = new SeveralManagers(['n1', 'n2', 'n3'])
  const stateOf = (): unknown =>
    made.leader().machine.raft.followers.find(({ id }) => id === 'n2')?.state
  t.equal(stateOf(), 'replicate')
  made.post('n1', config('lost'))
  made.loseConnection('n1', 'n2')
  t.equal(stateOf(), 'probe', "the leader probes the follower's log before it sends more entries")
  made.advance(1_000)
  t.equal(stateOf(), 'replicate')
  const names = [...made.manager('n2').machine.view.all('config')].map(({ spec }) => spec.name)
  t.same(names, ['lost'])
})

t.test("a command in the leader's log gets a response despite a leadership transfer", async (t) => {
  const made = new SeveralManagers(['n1', 'n2', 'n3'])
  const before = made.post('n1', config('before'))
  made.handOver('n1')
  const during = made.post('n1', config('during'))
  const refusal = made.answer('n1', during)
  t.ok(refusal instanceof CodedError)
  t.match(
    refusal,
    { code: 'no-leader', detail: { isUntried: true } },
    'the command may be retried on another manager',
  )
  made.advance(2_000)
  t.not(made.leader().id, 'n1')
  t.match(made.answer('n1', before), { warnings: { length: 0 } })
  const names = [...made.leader().machine.view.all('config')].map(({ spec }) => spec.name)
  t.same(names, ['before'])
})

t.test(
  'a disconnected leader reports its command as not applied after it reconnects',
  async (t) => {
    const made = new SeveralManagers(['n1', 'n2', 'n3'])
    made.manager('n1').isCut = true
    const lost = made.post('n1', config('lost'))
    made.advance(5_000)
    t.equal(made.answer('n1', lost), undefined, 'the outcome is still unknown')
    made.submit(made.leader().id, config('other'))
    made.manager('n1').isCut = false
    made.advance(3_000)
    t.match(made.answer('n1', lost), { code: 'no-leader', detail: { isUntried: true } })
  },
)

t.test('a rejection is sent only after the state that caused it is committed', async (t) => {
  const made = new SeveralManagers(['n1', 'n2', 'n3'])
  const first = made.post('n1', config('web'))
  const second = made.post('n1', config('web'))
  t.equal(made.answer('n1', second), undefined)
  t.match(made.answer('n1', made.post('n1', config(''))), { code: 'invalid-argument' })
  made.advance(1_000)
  t.match(made.answer('n1', first), { warnings: { length: 0 } })
  t.match(made.answer('n1', second), { code: 'already-exists' })
})

t.test(
  'a command that changes nothing gets its response only after earlier commands are committed',
  async (t) => {
    const made = new SeveralManagers(['n1', 'n2', 'n3'])
    const [from, keys] = [{ worker: new Uint8Array(32) }, { worker: new Uint8Array(32).fill(9) }]
    const rekey = { type: 'node.rekey', id: asId<NodeId>('n1'), from, keys } as const
    made.post('n1', rekey)
    const again = made.post('n1', rekey)
    t.equal(made.answer('n1', again), undefined)
    made.advance(1_000)
    t.match(made.answer('n1', again), { id: 'n1' })
  },
)

t.test('a single manager rejects a command immediately if no entry is uncommitted', async (t) => {
  const made = new SeveralManagers(['n1'])
  made.submit('n1', config('web'))
  t.match(made.answer('n1', made.post('n1', config('web'))), { code: 'already-exists' })
})

t.test('no command is rejected because of an entry that is never committed', async (t) => {
  const made = new SeveralManagers(['n1', 'n2', 'n3'])
  made.isLost = ({ type }) => type === 'append'
  const lost = made.post('n1', config('web'))
  const refused = made.post('n1', config('web'))
  made.advance(100)
  t.equal(
    made.answer('n1', refused),
    undefined,
    'the followers have not received the first command',
  )
  made.isLost = () => false
  made.manager('n1').isCut = true
  made.advance(5_000)
  const untried = { code: 'no-leader', detail: { isUntried: true } }
  t.match(made.answer('n1', refused), untried, 'the client may retry on the next leader')
  t.equal(made.answer('n1', lost), undefined)
  made.submit(made.leader().id, config('other'))
  made.manager('n1').isCut = false
  made.advance(3_000)
  t.match(made.answer('n1', refused), untried)
  t.match(made.answer('n1', lost), untried)
})

t.test('a deposed leader does not reject commands based on its stale state', async (t) => {
  const made = new SeveralManagers(['n1', 'n2', 'n3'])
  const { id } = made.submit('n1', config('web'))
  Object.assign(made.manager('n1'), { isCut: true, isTimeless: true })
  made.advance(3_000)
  made.submit(made.leader().id, { type: 'config.remove', id: asId<ConfigId>(id) })
  const refused = made.post('n1', config('web'))
  made.advance(1_000)
  t.ok(made.manager('n1').machine.isReady, 'the manager still believes that it is the leader')
  t.equal(made.answer('n1', refused), undefined)
  Object.assign(made.manager('n1'), { isCut: false, isTimeless: false })
  made.advance(1_000)
  t.match(made.answer('n1', refused), { code: 'no-leader', detail: { isUntried: true } })
})

t.test('at most 1,000 rejections wait for a commit', async (t) => {
  const made = new SeveralManagers(['n1', 'n2', 'n3'])
  made.isLost = ({ type }) => type === 'append'
  made.post('n1', config('web'))
  const asked = Array.from({ length: 1_001 }, () => made.post('n1', config('web')))
  const full = { code: 'resource-exhausted', detail: { isUntried: true } }
  t.match(made.answer('n1', asked.at(-1) ?? 0), full)
  t.equal(made.answer('n1', asked.at(-2) ?? 0), undefined)
  made.isLost = () => false
  made.advance(2_000)
  t.match(made.answer('n1', asked.at(-2) ?? 0), { code: 'already-exists' })
  t.match(made.answer('n1', made.post('n1', config(''))), { code: 'invalid-argument' })
})

t.test(
  'a recovered manager continues alone in a new epoch, and the other managers become workers',
  async (t) => {
    const made = new SeveralManagers(['n1', 'n2', 'n3'])
    made.submit('n1', config('kept'))
    for (const id of ['n2', 'n3']) made.manager(id).isCut = true
    made.advance(5_000)
    const recovered = recoverState(made.stored('n1'), {
      id: 'n1',
      address: 'n1.example:2377',
      epochId: 'f',
    })
    made.remove('n1')
    made.add('n1', { restored: recovered })
    made.advance(5_000)
    const { view, raft } = made.leader().machine
    t.same(
      [...view.all('node')].map(({ id, spec }) => [id, spec.role]),
      [
        ['n1', 'manager'],
        ['n2', 'worker'],
        ['n3', 'worker'],
      ],
    )
    t.same(
      raft.membership.members.map(({ id }) => id),
      ['n1'],
      'no former manager was added again',
    )
    t.same(view.cluster()?.epoch, { counter: 2, isForced: false })
    t.equal([...view.all('config')].length, 1)
    // The membership must also survive a restart.
    const stored = made.stored('n1')
    made.remove('n1')
    made.add('n1', { restored: stored })
    made.advance(5_000)
    t.equal(made.leader().machine.raft.membership.members.length, 1)
    for (const id of ['n2', 'n3']) made.manager(id).isCut = false
    made.advance(5_000)
    t.match(
      made.manager('n2').stopReason ?? made.manager('n3').stopReason,
      { type: 'superseded', epoch: { counter: 2, id: 'f', parent: 'e' } },
      'the former managers learn of the new epoch and do not disturb it',
    )
    t.same(
      made.manager('n1').machine.raft.membership.members.map(({ id }) => id),
      ['n1'],
    )
  },
)

t.test('a node whose join response was lost can join again with a new manager key', async (t) => {
  const made = new SeveralManagers(['n1'])
  const first = joinOf('n9')
  made.submit('n1', first)
  if (first.type !== 'node.join') throw new Error('no join')
  const key = new Uint8Array(32).fill(7)
  made.submit('n1', { ...first, keys: { ...first.keys, manager: key } })
  const { view } = made.leader().machine
  t.equal([...view.all('node')].length, 2, 'no second node is created')
  t.same(view.get('node', asId<NodeId>('n9'))?.keys.manager, key)
  t.throws(
    () => made.submit('n1', { ...first, keys: { worker: new Uint8Array(32).fill(9) } }),
    { code: 'already-exists' },
    'a different node with the same ID is rejected',
  )
})

t.test('a join is undone if the node never connects', async (t) => {
  const made = new SeveralManagers(['n1', 'n2', 'n3'])
  // These nodes never receive the response to their join, and they do not retry.
  made.submit('n1', joinOf('n8'))
  const worker = joinOf('n9')
  if (worker.type !== 'node.join') throw new Error('no join')
  const { managerAddress: _none, ...rest } = worker
  made.submit('n1', { ...rest, role: 'worker', keys: { worker: new Uint8Array(32).fill(9) } })
  const ids = (): readonly string[] =>
    [...made.leader().machine.view.all('node')].map(({ id }) => id)
  made.advance(pendingJoinMsMax - 60_000)
  t.same(ids(), ['n1', 'n2', 'n3', 'n8', 'n9'])
  made.advance(72_000)
  t.same(ids(), ['n1', 'n2', 'n3'], 'voters are kept even without a session')
  t.same(
    made.leader().machine.raft.membership.members.map(({ id }) => id),
    ['n1', 'n2', 'n3'],
  )
})

t.test(
  'an unresponsive manager counts as reachable for 2 s, or for the election timeout on a slow link',
  async (t) => {
    for (const { lineMs, want } of [
      { lineMs: 0, want: [false, false] },
      { lineMs: 250, want: [true, false] },
    ]) {
      const made = new SeveralManagers(['n1', 'n2', 'n3'])
      made.lineMs.set('n3', lineMs)
      made.advance(60_000)
      made.manager('n3').isCut = true
      const seen = [2_500, 4_000].map((ms) => {
        made.advance(ms)
        return made.manager('n1').machine.isReachable('n3')
      })
      t.same(seen, want, `a link latency of ${lineMs} ms`)
    }
  },
)

t.test("the cluster time never goes backwards, regardless of the leader's clock", async (t) => {
  const made = new SeveralManagers(['n1', 'n2'], { n1: 10 * yearMs, n2: -10 * yearMs })
  made.submit('n1', config('first'))
  made.handOver('n1')
  made.advance(3_000)
  t.equal(made.leader().id, 'n2')
  made.submit('n2', config('second'))
  const [first, second] = [...made.leader().machine.view.all('config')].toSorted((one, other) =>
    one.spec.name.localeCompare(other.spec.name),
  )
  t.ok((second?.createdAtMs ?? 0) >= (first?.createdAtMs ?? Infinity))
  t.ok((second?.createdAtMs ?? 0) - (first?.createdAtMs ?? 0) < 60_000)
  const wakeAtMs = made.leader().machine.wakeAtMs
  const isOwn = wakeAtMs === undefined || wakeAtMs < made.nowMs - 9 * yearMs
  t.ok(isOwn, "the wake-up time uses the host's own clock")
})

t.test("times in a worker's reports are converted to the cluster time", async (t) => {
  const made = new SmallCluster()
  made.startWorker('n2', { aheadMs: -10 * yearMs })
  made.startWorker('n3', { aheadMs: 10 * yearMs })
  made.advance(100)
  const task = { container: { image: 'good' }, networks: [], forceUpdate: 0 }
  const spec: ServiceSpec = {
    name: 'web',
    labels: {},
    mode: { type: 'replicated', replicas: 3 },
    task,
  }
  const id = asId<ServiceId>(made.submit({ type: 'service.create', spec }).id)
  made.advance(2_000)
  const since = [...made.view.tasksOfService(id)].map(({ status }) => status.runningSinceMs ?? 0)
  t.equal(since.length, 3)
  for (const sinceMs of since) t.ok(Math.abs(made.nowMs - sinceMs) < 10_000, `since ${sinceMs}`)
  const { version } = made.view.get('service', id) ?? {}
  const next = { ...spec, task: { ...task, forceUpdate: 1 } }
  made.submit({ type: 'service.update', id, version: version ?? 0, spec: next, rollback: false })
  made.advance(60_000)
  t.equal(made.view.get('service', id)?.updateStatus?.state, 'completed', 'the update completes')
})

t.test(
  'a manager that joined but never connected does not block other membership changes',
  async (t) => {
    const made = new SeveralManagers(['n1', 'n2', 'n3'])
    made.submit('n1', joinOf('n8'))
    made.submit('n1', joinOf('n9'))
    made.submit('n1', setRole(made, 'n3', 'worker'))
    made.advance(10_000)
    const ids = made.leader().machine.raft.membership.members.map(({ id }) => id)
    t.same(ids, ['n1', 'n2', 'n8', 'n9'])
  },
)

for (const order of [
  ['n2', 'n3'],
  ['n3', 'n2'],
]) {
  for (const failed of order) {
    t.test(`${order.join(' and ')} are demoted just after ${failed} has failed`, async (t) => {
      const made = new SeveralManagers(['n1', 'n2', 'n3'])
      made.remove(failed)
      for (const id of order) made.submit('n1', setRole(made, id, 'worker'))
      made.advance(10_000)
      t.same(membersOf(made), ['n1'])
    })
  }
}

t.test('a demotion waits for a manager whose failure has not been noticed yet', async (t) => {
  for (const demoted of ['n1', 'n2']) {
    const made = new SeveralManagers(['n1', 'n2', 'n3'])
    made.remove('n3')
    made.submit('n1', setRole(made, demoted, 'worker'))
    made.advance(10_000)
    t.same(membersOf(made), ['n1', 'n2', 'n3'], `${demoted} still votes`)
    made.submit(made.leader().id, setRole(made, 'n3', 'worker'))
    made.advance(10_000)
    t.same(membersOf(made), [demoted === 'n1' ? 'n2' : 'n1'], 'demoting n3 ends the wait')
  }
})

t.test('the last voter cannot be demoted while earlier demotions are unfinished', async (t) => {
  const made = new SeveralManagers(['n1', 'n2'])
  made.submit('n1', joinOf('n3'))
  made.advance(1_000)
  t.same(membersOf(made), ['n1', 'n2'], 'n3 does not vote')
  const answers = ['n2', 'n1'].map((id) => made.post('n1', setRole(made, id, 'worker')))
  made.advance(3_000)
  t.match(
    answers.map((each) => made.answer('n1', each)),
    [{ id: 'n2' }, { code: 'failed-precondition' }],
  )
  t.same(membersOf(made), ['n1'])
})
