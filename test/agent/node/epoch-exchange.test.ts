// Tests what a manager does with the epoch and the member table of another node.

import t from 'tap'
import { createTrust } from '../../../agent/keys/trust.ts'
import { EpochExchange, type EpochExchangeOptions } from '../../../agent/node/epoch-exchange.ts'
import type { MemberRow } from '../../../core/dispatch/table.ts'
import type { Epoch } from '../../../core/raft/types.ts'
import type { MemberPeer } from '../../../net/cluster/connection.ts'
import { encodeTable } from '../../../net/secure/signed-table.ts'
import { makeClusterKeys, nodeIdOf } from '../../support/cluster-keys.ts'
import { manualClock } from '../../support/memory-net.ts'

const { clusterId, key } = makeClusterKeys()
const sender = { nodeId: nodeIdOf(2), host: '192.0.2.2' } as MemberPeer
const first = { counter: 1, id: 'a', parent: undefined }
const second = { counter: 2, id: 'b', parent: 'a' }
const rival = { counter: 2, id: 'x', parent: 'a' }
const third = { counter: 3, id: 'c', parent: 'b' }

interface Given {
  readonly own: Epoch
  readonly theirs: Epoch
  /** The sender's role in this node's table and in its own table. */
  readonly roles?: readonly [MemberRow['role'], MemberRow['role']]
  readonly hasSession?: boolean
}

function tableOf({ counter: epoch }: Epoch, index: number, role: MemberRow['role']): Uint8Array {
  const rows = [{ id: sender.nodeId, role, keys: { worker: new Uint8Array(32) }, generation: 1 }]
  return encodeTable({ clusterId, epoch, index, rows }, key.privateKey)
}

function receive({ own, theirs, roles = ['manager', 'manager'], hasSession = true }: Given) {
  const events: string[] = []
  const clock = manualClock()
  const trust = createTrust([key.publicKey], [])
  trust.take(tableOf(own, 1, roles[0]))
  const options: Partial<EpochExchangeOptions> = {
    trust,
    epoch: () => own,
    hasSession: () => hasSession,
    onRecovered: ({ id }) => events.push(`recovered ${id}`),
    clock,
    log: (_level, event) => events.push(event),
  }
  const { handlers } = new EpochExchange(options as EpochExchangeOptions)
  const body = { epoch: theirs, table: tableOf(theirs, 2, roles[1]) }
  handlers.requests['members.epoch']?.handle(sender, body, new AbortController())
  return { events, clock }
}

t.test('a manager gives way only to an epoch that follows from its own', async (t) => {
  const taken = 'members.caught-up'
  const rows: readonly (readonly [string, Given, readonly string[]])[] = [
    ['the same epoch', { own: first, theirs: first }, [taken]],
    ['one recovery', { own: second, theirs: third }, [taken, 'recovered c']],
    ['two recoveries', { own: first, theirs: third }, [taken, 'recovered c']],
    ['an earlier epoch', { own: second, theirs: first }, []],
    ['two recoveries of one epoch', { own: rival, theirs: second }, ['cluster.split']],
    ['the other side has recovered twice', { own: rival, theirs: third }, ['cluster.split']],
    ['a worker replays a table', { own: first, theirs: second, roles: ['manager', 'worker'] }, []],
    ['a former manager signs', { own: first, theirs: second, roles: ['worker', 'manager'] }, []],
    [
      'a manager without a leader meets a new manager',
      { own: first, theirs: first, roles: ['worker', 'manager'], hasSession: false },
      [taken],
    ],
  ]
  for (const [name, given, want] of rows) t.same(receive(given).events, want, name)
})

t.test('a split ends when the other side no longer responds', async (t) => {
  const { events, clock } = receive({ own: rival, theirs: second })
  clock.advance(60_000)
  t.same(events, ['cluster.split', 'cluster.split-ended'])
})
