// Table updates: what a node lacks of the member table when it opens a session. While only workers join it gets their
// rows and the signature of the whole; after anything else, and whenever that has not helped, the whole table.
//
//   tables of this manager   a --removal--> b --joins--> c --joins--> d
//   a node that has          a: the whole   b or c: the rows since    d or newer: nothing

import { present } from '../../core/base/assert.ts'
import type { NodeId } from '../../core/base/id.ts'
import { joinedWorkers, type MemberRow, type MemberTable } from '../../core/dispatch/table.ts'
import { isEqual } from '../../net/secure/crypto.ts'
import { signatureOf, type TableChange } from '../../net/secure/signed-table.ts'
import type { SessionOpen } from '../../net/wire/session-messages.ts'
import type { Trust } from '../keys/trust.ts'

export interface TableUpdate {
  /** The signed table; empty if the node needs none. */
  readonly table: Uint8Array
  readonly change?: TableChange
}

export interface TableUpdates {
  readonly updateFor: (id: NodeId, open: Pick<SessionOpen, 'tableIndex' | 'epoch'>) => TableUpdate
  readonly close: () => void
}

/** A run of tables that differ by nothing but more workers. */
interface Run {
  readonly firstIndex: number
  readonly clusterKey: Uint8Array
  last: MemberTable
  /** Each with the index of the first table that has it, in that order. */
  readonly joined: { readonly index: number; readonly row: MemberRow }[]
  /** The index that each node was last sent a change from: if it comes with that again, it could not use it. */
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

/** False if the table differs from the run's last by more than new workers. */
function extend(run: Run, table: MemberTable): boolean {
  const rows = joinedWorkers(run.last, table)
  if (rows === undefined) return false
  for (const row of rows) run.joined.push({ index: table.index, row })
  run.last = table
  return true
}
