// Tests when a manager requests and accepts a peer's member table.
// test/e2e/cluster/manager-behind.test.ts covers the whole scenario.

import t from 'tap'
import { createTrust } from '../../../agent/keys/trust.ts'
import { createTableCatchUp, type TableCatchUpOptions } from '../../../agent/node/table-catch-up.ts'
import type { MemberPeer } from '../../../net/cluster/connection.ts'
import { encodeTable } from '../../../net/secure/signed-table.ts'
import { type ClusterKeys, makeClusterKeys, nodeIdOf } from '../../support/cluster-keys.ts'

const cluster = makeClusterKeys()

interface Given {
  readonly hasLeader?: boolean
  /** The role in the peer's certificate. */
  readonly certificate?: 'manager' | 'worker'
  readonly epochId?: string
  readonly signer?: ClusterKeys
}

function open(
  { clusterId, key }: ClusterKeys,
  index: number,
  options: Pick<TableCatchUpOptions, 'peers' | 'raft'>,
) {
  const trust = createTrust([key.publicKey], [])
  trust.take(encodeTable({ clusterId, index, rows: [] }, key.privateKey))
  const onFatal = (error: unknown): void => void t.fail('the process would end', { error })
  return { trust, ...createTableCatchUp({ ...options, trust, log: () => undefined, onFatal }) }
}

/**
 * Returns the manager's table index after the request: 1 for its own table, or 2 for the peer's
 * table.
 */
async function indexAfter(given: Given): Promise<number | undefined> {
  const { hasLeader = false, certificate = 'manager', epochId = 'one', signer = cluster } = given
  const peer = { nodeId: nodeIdOf(2), role: 'newcomer', certificate: { role: certificate } }
  const other = open(signer, 2, {
    peers: { list: () => [], request: async () => undefined },
    raft: () => ({ epochId, hasLeader: false }),
  })
  const behind = open(cluster, 1, {
    peers: {
      list: () => [peer as MemberPeer],
      request: async (_node, kind, body) =>
        other.handlers.requests[kind]?.handle(peer as MemberPeer, body, new AbortController()),
    },
    raft: () => ({ epochId: 'one', hasLeader }),
  })
  behind.ask()
  await new Promise((resolve) => setImmediate(resolve))
  return behind.trust.table()?.index
}

t.test(
  'a table is fetched only without a leader, from a manager of the same cluster and epoch',
  async (t) => {
    t.equal(await indexAfter({}), 2)
    t.equal(await indexAfter({ hasLeader: true }), 1, 'the leader delivers the table instead')
    t.equal(await indexAfter({ certificate: 'worker' }), 1, 'a worker is not asked')
    t.equal(await indexAfter({ epochId: 'two' }), 1, 'the peer is in another epoch')
    t.equal(await indexAfter({ signer: makeClusterKeys() }), 1, 'signed by another key')
  },
)
