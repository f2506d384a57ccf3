// Computes the member table update that a node needs when it opens a session. If the only changes
// since the node's version are that workers have joined or were removed, the node gets those changes and the
// signature of the whole table. After any other change, or if the node could not apply the changes, it gets
// the whole table. A node needs the current roles and keys with its welcome, and changes arrive after that.
//
//   this manager's tables   a --demotion--> b --joins--> c --removal--> d
//   the node has            a: whole table   b or c: changes   d or newer: nothing

import { present } from '../../core/base/assert.ts'
import type { NodeId } from '../../core/base/id.ts'
import { limits } from '../../core/base/limits.ts'
import { type MemberRow, type MemberTable, tableDifference } from '../../core/dispatch/table.ts'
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

/** A sequence of member tables in which each table only adds or removes workers. */
interface Run {
  readonly firstIndex: number
  readonly clusterKey: Uint8Array
  last: MemberTable
  /** The last change of each member, with the index of its table. A removal has no row. */
  readonly changes: Map<NodeId, { readonly index: number; readonly row?: MemberRow }>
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
    run = {
      firstIndex: table.index,
      clusterKey,
      last: table,
      changes: new Map(),
      offered: new Map(),
    }
  }
  follow()
  return {
    updateFor: (id, { tableIndex: from, epoch: followed }) => {
      const signed = present(trust.signedTable(), 'a manager has a table')
      const { firstIndex, last, changes, offered } = present(run, 'a table begins a run')
      const { epoch, index } = last
      if ((followed?.counter ?? 1) !== (epoch ?? 1)) return { table: signed }
      if (from >= index) return { table: noTable }
      if (from < firstIndex || offered.get(id) === from) return { table: signed }
      offered.set(id, from)
      const missed = [...changes].filter(([, each]) => each.index > from)
      const put = missed.flatMap(([, { row }]) => row ?? [])
      const removed = missed.flatMap(([member, { row }]) => (row ? [] : member))
      const change = { from, index, put, removed, signature: signatureOf(signed) }
      return { table: noTable, change: epoch === undefined ? change : { ...change, epoch } }
    },
    close: trust.watch(follow),
  }
}

/** Appends the member table to the sequence `run`. Returns false if a new sequence must begin. */
function extend(run: Run, table: MemberTable): boolean {
  if (run.last.epoch !== table.epoch) return false
  const { put, removed } = tableDifference(run.last, table)
  const roles = new Map(run.last.rows.map(({ id, role }) => [id, role]))
  if (put.some(({ id, role }) => role !== 'worker' || roles.has(id))) return false
  if (removed.some((id) => roles.get(id) !== 'worker')) return false
  for (const row of put) run.changes.set(row.id, { index: table.index, row })
  for (const id of removed) run.changes.set(id, { index: table.index })
  run.last = table
  // Removed members would otherwise accumulate without a limit.
  return run.changes.size <= limits.nodesMax
}
