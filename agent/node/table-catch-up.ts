// Lets a manager obtain a newer member table while there is no leader. Tables normally arrive
// through the Raft log or a session, and both need a leader.
//
// Other managers may have been promoted, or may have rotated their keys, while this manager was
// offline. This manager then does not recognize them and rejects their votes. If quorum depends on
// this manager, no leader can be elected. This manager therefore requests the signed table directly
// from those managers.
//
//   outdated manager                           unknown peer with a manager certificate
//     | -- members.table: own epoch ---------> |
//     | <- the signed table ------------------ |   only if both are in the same epoch

import { CodedError } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import type { PeerHandlers } from '../../net/cluster/connection.ts'
import type { Peers } from '../../net/cluster/peers.ts'
import { bytes, field, text } from '../../net/wire/check.ts'
import { signedTableBytesMax } from '../../net/wire/session-messages.ts'
import type { Trust } from '../keys/trust.ts'
import { newManagers } from './new-managers.ts'

export interface TableCatchUpOptions {
  readonly trust: Pick<Trust, 'signedTable' | 'take'>
  readonly peers: Pick<Peers, 'list' | 'request'>
  /** Returns the Raft status of this node's manager, or undefined on a worker. */
  readonly raft: () => { readonly epochId: string; readonly hasLeader: boolean } | undefined
  readonly log: Log
  /** Called with an unexpected error, which indicates a bug. */
  readonly onFatal: (error: unknown) => void
}

export interface TableCatchUp {
  /**
   * If there is no leader, requests a newer member table from unknown managers. These are peers
   * that have a manager certificate but are not in this node's member table.
   */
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
      for (const nodeId of newManagers(peers)) {
        if (!asking.has(nodeId)) void askNode(nodeId, own.epochId)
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
            throw new CodedError('conflict', `this node is not a manager in epoch ${epochId}`)
          },
        },
      },
    },
  }
}
