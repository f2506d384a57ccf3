// Computes the member table update that a node needs when it opens a session. If the only change
// since the node's version is that workers have joined, the node gets the new rows and the
// signature of the whole table. After any other change, or if the node could not apply those rows,
// it gets the whole table.
//
//   this manager's tables   a --removal--> b --joins--> c --joins--> d
//   the node has            a: whole table   b or c: new rows   d or newer: nothing

import { present } from '../../core/base/assert.ts'
import type { NodeId } from '../../core/base/id.ts'
import { joinedWorkers, type MemberRow, type MemberTable } from '../../core/dispatch/table.ts'
import { isEqual } from '../../net/secure/crypto.ts'
import { signatureOf, type TableChange } from '../../net/secure/signed-table.ts'
import type { SessionOpen } from '../../net/wire/session-messages.ts'
import type { Trust } from '../keys/trust.ts'

export interface TableUpdate {
  /** The signed table. It is empty if the node does not need the whole table. */
  readonly table: Uint8Array
  readonly change?: TableChange
}

export interface TableUpdates {
  readonly updateFor: (id: NodeId, open: Pick<SessionOpen, 'tableIndex' | 'epoch'>) => TableUpdate
  readonly close: () => void
}

/** A sequence of member tables in which each table only adds workers to the previous table. */
interface Run {
  readonly firstIndex: number
  readonly clusterKey: Uint8Array
  last: MemberTable
  /**
   * The rows that were added, in order. Each has the index of the first member table that contains
   * the row.
   */
  readonly joined: { readonly index: number; readonly row: MemberRow }[]
  /**
   * Maps each node to the index of the member table that the node had before its latest incremental
   * update. If the node reconnects with the same index, it has failed to apply that update.
   */
  readonly offered: Map<NodeId, number>
}

const noTable = new Uint8Array(0)

export function createTableUpdates(
  trust: Pick<Trust, 'table' | 'signedTable' | 'clusterKeys' | 'watch'>,
): TableUpdates {
  let run: Run | undefined
  const follow = (): void => {
    const [table, [clusterKey]] = [trust.table(), trust.clusterKeys()]
    if (table === undefined || clusterKey === undefined) return
    if (run !== undefined && isEqual(run.clusterKey, clusterKey) && extend(run, table)) return
    run = { firstIndex: table.index, clusterKey, last: table, joined: [], offered: new Map() }
  }
  follow()
  return {
    updateFor: (id, { tableIndex: from, epoch: followed }) => {
      const signed = present(trust.signedTable(), 'a manager has a table')
      const { firstIndex, last, joined, offered } = present(run, 'a table begins a run')
      const { epoch, index } = last
      if ((followed?.counter ?? 1) !== (epoch ?? 1)) return { table: signed }
      if (from >= index) return { table: noTable }
      if (from < firstIndex || offered.get(id) === from) return { table: signed }
      offered.set(id, from)
      const known = joined.findLastIndex((each) => each.index <= from)
      const put = joined.slice(known + 1).map(({ row }) => row)
      const change = { from, index, put, removed: [], signature: signatureOf(signed) }
      return { table: noTable, change: epoch === undefined ? change : { ...change, epoch } }
    },
    close: trust.watch(follow),
  }
}

/**
 * Appends the member table to the sequence `run`. Returns false if the table has any change other
 * than added workers, compared with the previous table.
 */
function extend(run: Run, table: MemberTable): boolean {
  const rows = joinedWorkers(run.last, table)
  if (rows === undefined) return false
  for (const row of rows) run.joined.push({ index: table.index, row })
  run.last = table
  return true
}
