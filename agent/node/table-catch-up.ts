// Table catch-up: how a manager without a leader gets a newer member table. Tables come by the log or by a
// session, and both need a leader. One that was away while others were promoted or changed their keys takes
// those for newcomers and refuses their votes: if the quorum depends on it, there never is a leader. So it asks
// them for their table, which is signed like any other.
//
//   manager that is behind                     newcomer with a manager's certificate
//     | -- members.table: our epoch ---------> |
//     | <- the signed table ------------------ |   only within one epoch

import { CodedError } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import type { PeerHandlers } from '../../net/cluster/connection.ts'
import type { Peers } from '../../net/cluster/peers.ts'
import { bytes, field, text } from '../../net/wire/check.ts'
import { signedTableBytesMax } from '../../net/wire/session-messages.ts'
import type { Trust } from '../keys/trust.ts'

export interface TableCatchUpOptions {
  readonly trust: Pick<Trust, 'signedTable' | 'take'>
  readonly peers: Pick<Peers, 'list' | 'request'>
  /** Of this node's manager; undefined on a worker. */
  readonly raft: () => { readonly epochId: string; readonly hasLeader: boolean } | undefined
  readonly log: Log
  /** A bug. */
  readonly onFatal: (error: unknown) => void
}

export interface TableCatchUp {
  /** Asks those who say that they are managers and are none by our table, if there is no leader. */
  readonly ask: () => void
  readonly handlers: Pick<PeerHandlers, 'requests'>
}

const tableKind = 'members.table'
const timeoutMs = 10_000

const readEpochId = field(tableKind, 'epochId', text(64))
const readTable = field(tableKind, 'table', bytes({ max: signedTableBytesMax }))

export function createTableCatchUp(options: TableCatchUpOptions): TableCatchUp {
  const { trust, peers, raft, log, onFatal } = options
  const asking = new Set<NodeId>()
  const askNode = async (node: NodeId, epochId: string): Promise<void> => {
    asking.add(node)
    try {
      const reply = await peers.request(node, tableKind, { epochId }, { timeoutMs })
      const table = readTable(reply)
      if (trust.take(table)) log('info', 'members.caught-up', { node })
    } catch (error) {
      if (!(error instanceof CodedError)) return onFatal(error)
      log('debug', 'members.not-caught-up', { node, reason: error.message })
    } finally {
      asking.delete(node)
    }
  }
  return {
    ask: () => {
      const own = raft()
      if (own === undefined || own.hasLeader) return
      for (const { nodeId, role, certificate } of peers.list()) {
        const isUnknown = role === 'newcomer' && certificate.role === 'manager'
        if (isUnknown && !asking.has(nodeId)) void askNode(nodeId, own.epochId)
      }
    },
    handlers: {
      requests: {
        [tableKind]: {
          from: ['manager'],
          handle: async (_peer, body) => {
            const epochId = readEpochId(body)
            const table = trust.signedTable()
            if (table !== undefined && raft()?.epochId === epochId) return { table }
            throw new CodedError('conflict', `this node is no manager of epoch ${epochId}`)
          },
        },
      },
    },
  }
}
