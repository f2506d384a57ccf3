// Table of members: who belongs to the cluster, in which role, and by which keys it is known. It is
// read from the store; signed and numbered it goes to every node, which trusts nobody else.
//
//   store (managers)  --tableOf-->  table  --signed-->  nodes: whom to dial, whom to let in

import { defined } from '../base/defined.ts'
import { equal } from '../base/equal.ts'
import type { ClusterId, NodeId } from '../base/id.ts'
import { memoized } from '../base/maps.ts'
import { isOnlyTold } from '../object/cluster.ts'
import type { Node, NodePublicKeys, NodeRole } from '../object/node.ts'
import type { Applied } from '../store/change.ts'
import type { View } from '../store/view.ts'

export interface MemberRow {
  readonly id: NodeId
  readonly role: NodeRole
  readonly keys: NodePublicKeys
  readonly generation: number
  /** Counts the changes of its keys; absent: none. */
  readonly rotation?: number
  /** host:port where a manager is reached; absent on workers. */
  readonly managerAddress?: string
}

export interface MemberTable {
  readonly clusterId: ClusterId
  /** Counter of the epoch; absent: 1. */
  readonly epoch?: number
  /** Index of the log that it was read at: within an epoch a higher one is newer. */
  readonly index: number
  /** In order of their ids. */
  readonly rows: readonly MemberRow[]
}

/** What a certificate says of its holder, as far as a table can judge it. */
export interface Claim {
  readonly clusterId: ClusterId
  readonly nodeId: NodeId
  readonly key: Uint8Array
  /** Index of the log at which it was given. */
  readonly tableIndex: number
}

/** The table as of this view; undefined while there is no cluster. */
export function tableOf(view: View, index: number): MemberTable | undefined {
  const cluster = view.cluster()
  if (cluster === undefined) return undefined
  const rows = view.all('node').map(rowOf).sort(byId)
  const { epoch } = cluster
  const common = { clusterId: cluster.id, index, rows }
  return epoch === undefined ? common : { ...common, epoch: epoch.counter }
}

/** The order of rows. */
export function byId(a: MemberRow, b: MemberRow): number {
  return a.id < b.id ? -1 : 1
}

/** Objects of the store never change: one table has the very rows of the one before, and their bytes. */
const rowOf = memoized(makeRow)

function makeRow(node: Node): MemberRow {
  const { id, spec, keys, generation, rotation, memberId, managerAddress } = node
  return {
    // One that is to be a worker is a manager until Raft has let it go.
    id,
    role: memberId === undefined ? spec.role : 'manager',
    keys,
    generation,
    ...defined({ rotation, managerAddress }),
  }
}

/**
 * What these changes mean for the table: nothing, some more workers (who have their certificates to
 * introduce them, so that there is time), or anything else.
 */
export function kindOfTableChange(applied: readonly Applied[]): 'none' | 'workers' | 'other' {
  let news: 'none' | 'workers' = 'none'
  for (const { before, after } of applied) {
    const kind = (after ?? before)?.kind
    if (before?.kind === 'cluster' && after?.kind === 'cluster' && isOnlyTold(before, after))
      continue
    if (kind === 'cluster') return 'other'
    if (kind !== 'node') continue
    const was = before?.kind === 'node' ? rowOf(before) : undefined
    const is = after?.kind === 'node' ? rowOf(after) : undefined
    if (equal(was, is)) continue
    if (was !== undefined || is?.role !== 'worker') return 'other'
    news = 'workers'
  }
  return news
}

/** The rows that are new or other in the newer table, and the members that it has no more. */
export function tableDifference(
  older: MemberTable,
  newer: MemberTable,
): { readonly put: readonly MemberRow[]; readonly removed: readonly NodeId[] } {
  const had = new Map(older.rows.map((row) => [row.id, row]))
  const put = newer.rows.filter((row) => !equal(had.get(row.id), row))
  for (const { id } of newer.rows) had.delete(id)
  return { put, removed: [...had.keys()] }
}

/** The workers that the newer table has more; undefined if it differs in anything else. */
export function joinedWorkers(
  older: MemberTable,
  newer: MemberTable,
): readonly MemberRow[] | undefined {
  const { put, removed } = tableDifference(older, newer)
  const areNew = removed.length === 0 && newer.rows.length === older.rows.length + put.length
  const areWorkers = put.every(({ role }) => role === 'worker')
  return older.epoch === newer.epoch && areNew && areWorkers ? put : undefined
}

/** True if the table tells newer things than the other one. */
export function isNewerTable(table: MemberTable, other: MemberTable): boolean {
  const [epoch, otherEpoch] = [table.epoch ?? 1, other.epoch ?? 1]
  return epoch === otherEpoch ? table.index > other.index : epoch > otherEpoch
}

/**
 * What the holder of a certificate is to the table. The key says it, not the certificate: a manager
 * that was demoted has its worker's key only. Undefined: it is not, or no longer, a member.
 */
export function roleInTable(
  table: MemberTable,
  claim: Claim,
  rowOfMember = (id: NodeId): MemberRow | undefined => table.rows.find((each) => each.id === id),
): 'manager' | 'worker' | 'newcomer' | undefined {
  const row = rowOfMember(claim.nodeId)
  if (claim.clusterId !== table.clusterId) return undefined
  if (row !== undefined) {
    const isManager = row.role === 'manager' && equal(row.keys.manager, claim.key)
    if (isManager) return 'manager'
    if (equal(row.keys.worker, claim.key)) return 'worker'
  }
  return claim.tableIndex > table.index ? 'newcomer' : undefined
}

/**
 * True if the holder of this certificate is what it was, and only goes by another key by now: it
 * has changed its keys, and a connection under the old one is no stranger's.
 */
export function isSuperseded(
  table: MemberTable,
  claim: Claim & { readonly role: NodeRole },
): boolean {
  const row = table.rows.find((each) => each.id === claim.nodeId)
  if (row === undefined || claim.clusterId !== table.clusterId) return false
  return claim.role === 'worker' || (row.role === 'manager' && row.keys.manager !== undefined)
}
