// Tests how a manager distributes the member table: which updates it sends, how often and how soon.

import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import t, { type Test } from 'tap'
import { createTrust, type Trust } from '../../../agent/keys/trust.ts'
import { createMemberTablePublisher, signTableOf } from '../../../agent/manager/member-table.ts'
import type { SessionRouter } from '../../../agent/manager/session-router.ts'
import { createTableUpdates } from '../../../agent/manager/table-updates.ts'
import { removeMembers } from '../../../agent/storage/members.ts'
import type { ManagerMachine } from '../../../core/machine/manager.ts'
import type { Cluster } from '../../../core/object/cluster.ts'
import type { Node, NodeRole } from '../../../core/object/node.ts'
import type { Change } from '../../../core/store/change.ts'
import { Store } from '../../../core/store/store.ts'
import { signSuccession } from '../../../net/secure/certificate.ts'
import { makeSigningKeys } from '../../../net/secure/crypto.ts'
import { readTableChange, type TableChange } from '../../../net/secure/signed-table.ts'
import { decode, encode } from '../../../net/wire/codec.ts'
import { makeClusterKeys, nodeIdOf } from '../../support/cluster-keys.ts'
import { manualClock } from '../../support/memory-net.ts'

const { key, clusterId } = makeClusterKeys()
const cluster = { kind: 'cluster', id: clusterId, key } as Cluster
const members = 500
/** The delay before a change other than a join is sent, in a cluster of this size. */
const sendMs = 100 + members / 2

function node(number: number, role: NodeRole = 'worker'): Change {
  const keys = { worker: new Uint8Array(32).fill(number) }
  const object = { kind: 'node', id: nodeIdOf(number), spec: { role }, keys, generation: 1 }
  return { type: 'put', object: object as Node }
}

function removal(number: number): Change {
  return { type: 'remove', kind: 'node', id: nodeIdOf(number) }
}

/**
 * Opens a manager with many members that all have its current table. A bare store replaces the
 * machine.
 */
function openManager(t: Test) {
  const [store, clock, trust] = [new Store(), manualClock(), createTrust([key.publicKey], [])]
  const machine = {
    view: store.committed,
    get appliedIndex() {
      return store.appliedIndex
    },
  } as ManagerMachine
  const sent: TableChange[] = []
  const sendToAll = (_kind: string, body: unknown): void =>
    void sent.push(readTableChange(decode(encode(body))))
  const stateDirectory = mkdtempSync(`${tmpdir()}/skep-members-`)
  t.teardown(async () => {
    await removeMembers(stateDirectory)
    rmSync(stateDirectory, { recursive: true })
  })
  const publisher = createMemberTablePublisher({
    stateDirectory,
    trust,
    clock,
    log: () => undefined,
    manager: () => ({ machine, router: { sendToAll } as SessionRouter }),
  })
  trust.watch(publisher.distribute)
  const updates = createTableUpdates(trust)
  const commit = (...changes: readonly Change[]): void =>
    publisher.publishChanges(store.apply(store.appliedIndex + 1, changes))
  const all = Array.from({ length: members }, (_, at) =>
    node(at + 1, at < 2 ? 'manager' : 'worker'),
  )
  commit({ type: 'put', object: cluster }, ...all)
  clock.advance(10_000)
  return {
    clock,
    trust,
    machine,
    sent,
    commit,
    /** Returns the trust of a node that receives the current table, as it would when joining. */
    grant: (): Trust => {
      const own = createTrust([key.publicKey], [])
      own.take(signTableOf(machine).signed)
      return own
    },
    updateFor: (own: Trust, counter = 1) =>
      updates.updateFor(nodeIdOf(9), {
        tableIndex: own.table()?.index ?? 0,
        epoch: { counter, id: 'e', parent: undefined },
      }),
  }
}

t.test(
  'a single joining node becomes a member immediately, and all nodes are notified soon',
  async (t) => {
    const { clock, trust, sent, commit } = openManager(t)
    commit(node(1_001))
    t.ok(trust.member(nodeIdOf(1_001)))
    clock.advance(sendMs)
    t.match(sent, [{ put: [{ id: nodeIdOf(1_001) }] }])
  },
)

t.test('300 joins in three seconds produce few tables and even fewer messages', async (t) => {
  const { clock, trust, sent, commit, grant } = openManager(t)
  const member = grant()
  let tables = 0
  trust.watch(() => tables++)
  for (let number = 1_001; number <= 1_300; number++) {
    commit(node(number))
    clock.advance(10)
  }
  clock.advance(2_000)
  t.same([tables, sent.length], [16, 3])
  t.ok(sent.every((change) => member.takeChange(change)))
  t.same(member.signedTable(), trust.signedTable())
})

t.test('nodes that join in one commit share one signed table', async (t) => {
  const { machine, commit } = openManager(t)
  commit(node(1_001), node(1_002))
  const first = signTableOf(machine)
  t.equal(signTableOf(machine), first)
  commit(node(1_003))
  t.equal(signTableOf(machine).table.rows.length, members + 3)
})

t.test('a change that revokes rights is not delayed by joins', async (t) => {
  const { clock, trust, sent, commit, grant } = openManager(t)
  commit(node(1_001))
  clock.advance(sendMs)
  commit(node(1_002))
  const member = grant()
  commit(removal(1_002))
  t.ok(sent.every((change) => member.takeChange(change)))
  t.equal(
    member.member(nodeIdOf(1_002)),
    undefined,
    'a removal applies even to a node that has just joined',
  )
  commit(node(1_003))
  commit(node(2, 'worker'))
  t.equal(trust.member(nodeIdOf(2))?.role, 'worker')
  clock.advance(sendMs)
  t.ok(sent.every((change) => member.takeChange(change)))
  t.equal(member.member(nodeIdOf(2))?.role, 'worker', 'a demotion')
})

t.test(
  'the certificate of a node that joined and was removed between two tables is invalid',
  async (t) => {
    const { trust, machine, commit } = openManager(t)
    commit(node(1_001))
    commit(node(1_002))
    const certificate = {
      clusterId,
      nodeId: nodeIdOf(1_002),
      key: new Uint8Array(32),
      role: 'worker' as const,
      tableIndex: machine.appliedIndex,
      generation: 1,
      issuedAtMs: 0,
    }
    t.equal(trust.roleOf(certificate), 'newcomer')
    commit(removal(1_002))
    t.equal(trust.roleOf(certificate), undefined)
  },
)

t.test(
  'a new session gets the missing rows, and the whole table if they cannot be applied',
  async (t) => {
    const { clock, trust, commit, grant, updateFor } = openManager(t)
    commit(node(1_001))
    commit(node(1_002))
    const member = grant()
    t.same(
      updateFor(member),
      { table: new Uint8Array(0) },
      "the node's table is newer than the manager's",
    )
    commit(node(1_003))
    clock.advance(500)
    const { table, change } = updateFor(member)
    t.same([table.length, change?.put.length], [0, 2])
    t.same(
      updateFor(member),
      { table: trust.signedTable() },
      'the node returns with the same index',
    )
    t.ok(change !== undefined && member.takeChange(change))
    t.same(member.signedTable(), trust.signedTable())
    t.same(updateFor(member), { table: new Uint8Array(0) })
    t.same(updateFor(member, 2), { table: trust.signedTable() }, 'the node is in a different epoch')
  },
)

t.test('a new session does not get the whole table after the removal of a worker', async (t) => {
  const { trust, commit, grant, updateFor } = openManager(t)
  const member = grant()
  for (const each of [node(1_001), node(1_002), removal(7), removal(1_001)]) commit(each)
  const { table, change } = updateFor(member)
  t.same([table.length, change?.put.length, change?.removed.length], [0, 1, 2])
  t.ok(change !== undefined && member.takeChange(change))
  t.same(member.signedTable(), trust.signedTable())
})

t.test('a new session gets the whole table after a change of a role or a key', async (t) => {
  const next = makeSigningKeys()
  const { signature } = signSuccession(key.privateKey, next.publicKey)
  const rotated = { ...cluster, key: next, formerKeys: [{ publicKey: key.publicKey, signature }] }
  for (const [what, change] of [
    ['the removal of a manager', removal(2)],
    ['a demotion', node(2, 'worker')],
    ['a new manager', node(1_001, 'manager')],
    ['a new key of the cluster', { type: 'put', object: rotated as Cluster }],
  ] as const) {
    const { trust, commit, grant, updateFor } = openManager(t)
    const member = grant()
    commit(change)
    commit(node(1_002))
    t.same(updateFor(member), { table: trust.signedTable() }, what)
  }
})
