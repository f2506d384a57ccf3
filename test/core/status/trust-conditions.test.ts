// Tests how a manager reports the nodes that it does not share trust with.

import t from 'tap'
import type { Node, NodeState } from '../../../core/object/node.ts'
import { findMemberConditions } from '../../../core/status/member-conditions.ts'
import { findNodeConditions } from '../../../core/status/node-conditions.ts'
import { findTrustConditions } from '../../../core/status/trust-conditions.ts'
import { Store } from '../../../core/store/store.ts'
import { nodeIdOf } from '../../support/cluster-keys.ts'

const id = nodeIdOf(2)

function messagesFor(state: NodeState | undefined): readonly string[] {
  const node: Node = {
    kind: 'node',
    id,
    version: 1,
    createdAtMs: 0,
    updatedAtMs: 0,
    spec: { labels: {}, role: 'worker', availability: 'active' },
    keys: { worker: new Uint8Array(32) },
    generation: 1,
    status: { state: state ?? 'down' },
  }
  const store = new Store()
  store.restore(1, state === undefined ? [] : [node])
  const context = { nowMs: 1_000, untrustedNodes: [{ id, sinceMs: 0 }] }
  return [findTrustConditions, findNodeConditions, findMemberConditions]
    .flatMap((find) => find(store.committed, context))
    .map(({ message, help }) => `${message} ${help}`)
}

t.test('an untrusted node is reported once, with the command that re-admits it', async (t) => {
  for (const state of ['unknown', 'down', undefined] as const) {
    const messages = messagesFor(state)
    t.equal(messages.length, 1)
    t.match(messages[0], /trust is missing.*"agent join --readmit TOKEN"/)
  }
})

t.test('a failed attempt in the name of a ready node is not reported', async (t) => {
  t.same(messagesFor('ready'), [])
})
