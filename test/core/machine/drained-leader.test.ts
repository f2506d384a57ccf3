// Tests that a drained manager does not stay the leader.

import t from 'tap'
import { asId, type NodeId } from '../../../core/base/id.ts'
import type { NodeAvailability, NodeDescription } from '../../../core/object/node.ts'
import { Fleet, fileOf } from '../upgrade/fleet.ts'
import { SeveralManagers } from './support/several-managers.ts'

const description: NodeDescription = {
  hostname: 'node',
  platform: { architecture: 'x86_64', os: 'linux' },
  resources: { nanoCpus: 1e9, memoryBytes: 1 << 30, generic: [] },
  engine: { version: '1', labels: {}, plugins: [] },
  runtime: 'docker',
  agentVersion: '1',
}

type Availabilities = Readonly<Record<string, NodeAvailability>>

/** Starts ready managers, and gives them these availabilities. The leader n1 is changed last. */
function start(availabilities: Availabilities, names = ['n1', 'n2', 'n3']): SeveralManagers {
  const made = new SeveralManagers(names)
  for (const name of names.toReversed()) {
    const id = asId<NodeId>(name)
    made.submit('n1', { type: 'node.describe', id, description, address: '10.0.0.1' })
    const node = made.leader().machine.view.get('node', id)
    if (node === undefined) throw new Error(`no node ${name}`)
    const spec = { ...node.spec, availability: availabilities[name] ?? 'active' }
    made.submit('n1', { type: 'node.update', id, version: node.version, spec })
  }
  return made
}

function leaderAfter(availabilities: Availabilities): string {
  const made = start(availabilities)
  made.advance(2_000)
  return made.leader().machine.raft.id
}

/**
 * Advances time, and returns the leaders in order. Every connected node opens a session with each
 * new leader and sends heartbeats.
 */
function leadersDuring(made: SeveralManagers, names: readonly string[], ms: number): string[] {
  const leaders: string[] = []
  let lastTerm = 0
  for (let passedMs = 0; passedMs < ms; passedMs += 100) {
    made.advance(100)
    const connected = names.filter((name) => !made.manager(name).isCut)
    const leader = connected.find((name) => made.manager(name).machine.isReady)
    if (leader === undefined) continue
    const { term } = made.manager(leader).machine.raft
    const isNew = term > lastTerm
    lastTerm = Math.max(term, lastTerm)
    if (isNew) leaders.push(leader)
    for (const nodeId of connected.map((name) => asId<NodeId>(name))) {
      const session = { incarnation: '1', isLocal: false, description, address: '10.0.0.1' }
      made.tell(leader, (nowMs) =>
        isNew
          ? { type: 'sessionOpened', nowMs, nodeId, ...session, reports: [] }
          : { type: 'heard', nowMs, nodeId },
      )
    }
  }
  return leaders
}

t.test('a drained leader hands over to an active manager', async (t) => {
  t.equal(leaderAfter({ n1: 'drain', n2: 'drain' }), 'n3')
  t.equal(leaderAfter({ n1: 'drain', n3: 'pause' }), 'n2')
})

t.test('only the manager that has handed over remembers that term', async (t) => {
  const made = start({ n1: 'drain', n2: 'drain' })
  made.advance(10_000)
  const { term } = made.manager('n3').machine.raft
  const terms = ['n1', 'n3'].map((name) => made.manager(name).machine.raft.handedOverTerm)
  t.same(terms, [term - 1, 0])
})

t.test('a leader stays if it is not drained, or if all managers are drained', async (t) => {
  t.equal(leaderAfter({ n1: 'pause' }), 'n1')
  t.equal(leaderAfter({ n1: 'drain', n2: 'drain', n3: 'drain' }), 'n1')
})

t.test('a drained manager does not return leadership to a manager that is stopping', async (t) => {
  const names = ['n1', 'n2', 'n3']
  const made = start({ n2: 'drain' })
  t.same(leadersDuring(made, names, 1_000), ['n1'])
  made.handOver('n1')
  made.advance(50)
  t.same(leadersDuring(made, names, 1_500), ['n2'])
  made.manager('n1').isCut = true
  t.same(leadersDuring(made, names, 5_000), ['n2', 'n3'])
})

t.test('attempts become rarer while the successor cannot win an election', async (t) => {
  const names = ['n1', 'n2', 'n3', 'n4', 'n5']
  const made = start({ n2: 'drain', n3: 'pause', n4: 'pause', n5: 'pause' }, names)
  made.handOver('n1')
  made.advance(50)
  made.isLinked = (...ends) => ends.includes('n2')
  // Each attempt costs n2 its term. The attempts begin after 3, 33 and 93 seconds.
  t.same(leadersDuring(made, names, 180_000), ['n2', 'n2', 'n2', 'n2'])
})

t.test('a drained manager keeps the leadership until its upgrade trial ends', async (t) => {
  const fleet = new Fleet(['m1', 'm2', 'm3'])
  const { id, version, spec } = fleet.view.get('node', 'm2') ?? t.fail('no node')
  const drained = { ...spec, availability: 'drain' } as const
  fleet.managers.post('m1', { type: 'node.update', id, version, spec: drained })
  fleet.start([fileOf('2.0.0')], { nodeIds: [id], monitorMs: 60_000 })
  fleet.until(() => fleet.leader() === 'm2')
  fleet.until(() => fleet.leader() !== 'm2')
  t.equal(fleet.agent('m2').installed.version, '2.0.0')
  t.equal(fleet.finish(), 'completed')
  t.match(fleet.leader(), /^m[13]$/)
})
