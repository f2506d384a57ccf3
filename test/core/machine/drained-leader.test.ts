// Tests that a drained manager does not stay the leader.

import t from 'tap'
import { asId, type NodeId } from '../../../core/base/id.ts'
import type { NodeAvailability, NodeDescription } from '../../../core/object/node.ts'
import { SeveralManagers } from './support/several-managers.ts'

const description: NodeDescription = {
  hostname: 'node',
  platform: { architecture: 'x86_64', os: 'linux' },
  resources: { nanoCpus: 1e9, memoryBytes: 1 << 30, generic: [] },
  engine: { version: '1', labels: {}, plugins: [] },
  runtime: 'docker',
  agentVersion: '1',
}

/** Starts three ready managers, and gives them these availabilities. The leader n1 is changed last. */
function leaderAfter(availabilities: Readonly<Record<string, NodeAvailability>>): string {
  const made = new SeveralManagers(['n1', 'n2', 'n3'])
  for (const name of ['n3', 'n2', 'n1']) {
    const id = asId<NodeId>(name)
    made.submit('n1', { type: 'node.describe', id, description, address: '10.0.0.1' })
    const node = made.leader().machine.view.get('node', id)
    if (node === undefined) throw new Error(`no node ${name}`)
    const spec = { ...node.spec, availability: availabilities[name] ?? 'active' }
    made.submit('n1', { type: 'node.update', id, version: node.version, spec })
  }
  made.advance(2_000)
  return made.leader().machine.raft.id
}

t.test('a drained leader hands over to an active manager', async (t) => {
  t.equal(leaderAfter({ n1: 'drain', n2: 'drain' }), 'n3')
  t.equal(leaderAfter({ n1: 'drain', n3: 'pause' }), 'n2')
})

t.test('a leader stays if it is not drained, or if all managers are drained', async (t) => {
  t.equal(leaderAfter({ n1: 'pause' }), 'n1')
  t.equal(leaderAfter({ n1: 'drain', n2: 'drain', n3: 'drain' }), 'n1')
})
