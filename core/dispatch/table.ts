// The member table lists the nodes of the cluster with their roles and public keys. Managers build
// it from the store, sign it and send it to every node. A node trusts only the members of this
// table.
//
//   store (managers)  --tableOf-->  table  --signed-->  nodes: which peers to dial and to accept

import { defined } from '../base/defined.ts'
import { equal } from '../base/equal.ts'
import type { ClusterId, NodeId } from '../base/id.ts'
import { memoized } from '../base/maps.ts'
import { isOnlyAlertChange } from '../object/cluster.ts'
import type { Node, NodePublicKeys, NodeRole } from '../object/node.ts'
import type { Applied } from '../store/change.ts'
import type { View } from '../store/view.ts'

export interface MemberRow {
  readonly id: NodeId
  readonly role: NodeRole
  readonly keys: NodePublicKeys
  readonly generation: number
  /** The number of times the node has rotated its keys. The default is 0. */
  readonly rotation?: number
  /** The manager's address as host:port. It is absent for workers. */
  readonly managerAddress?: string
}

export interface MemberTable {
  readonly clusterId: ClusterId
  /** The number of the cluster's epoch, which increases with each recovery. The default is 1. */
  readonly epoch?: number
  /** The log index at which the table was built. Within an epoch, a higher index is newer. */
  readonly index: number
  /** The members, sorted by ID. */
  readonly rows: readonly MemberRow[]
}

/** The fields of a node certificate that can be checked against the member table. */
export interface Claim {
  readonly clusterId: ClusterId
  readonly nodeId: NodeId
  readonly key: Uint8Array
  /** The log index at which the certificate was issued. */
  readonly tableIndex: number
  /** The epoch in which the certificate was issued. Older agents do not record it. */
  readonly epoch?: number
}

/**
 * Builds the member table from the cluster state. Returns undefined if that state has no cluster
 * object.
 */
export function tableOf(view: View, index: number): MemberTable | undefined {
  const cluster = view.cluster()
  if (cluster === undefined) return undefined
  const rows = view.all('node').map(rowOf).sort(byId)
  const { epoch } = cluster
  const common = { clusterId: cluster.id, index, rows }
  return epoch === undefined ? common : { ...common, epoch: epoch.counter }
}

/** Compares rows by node ID. */
export function byId(a: MemberRow, b: MemberRow): number {
  return a.id < b.id ? -1 : 1
}

/**
 * Store objects are immutable, so successive tables can share unchanged rows and their cached
 * encodings.
 */
const rowOf = memoized(makeRow)

function makeRow(node: Node): MemberRow {
  const { id, spec, keys, generation, rotation, memberId, managerAddress } = node
  return {
    // A demoted node stays a manager until Raft has removed it.
    id,
    role: memberId === undefined ? spec.role : 'manager',
    keys,
    generation,
    ...defined({ rotation, managerAddress }),
  }
}

/**
 * Classifies the effect of these changes on the member table: no effect, only new workers, or any
 * other effect. A table that only adds workers does not have to be sent urgently. Until it arrives,
 * the new workers can identify themselves with their certificates.
 */
export function kindOfTableChange(applied: readonly Applied[]): 'none' | 'workers' | 'other' {
  let news: 'none' | 'workers' = 'none'
  for (const { before, after } of applied) {
    const kind = (after ?? before)?.kind
    if (before?.kind === 'cluster' && after?.kind === 'cluster' && isOnlyAlertChange(before, after))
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

/**
 * Returns the rows that were added or changed in the newer table, and the IDs of the removed
 * members.
 */
export function tableDifference(
  older: MemberTable,
  newer: MemberTable,
): { readonly put: readonly MemberRow[]; readonly removed: readonly NodeId[] } {
  const had = new Map(older.rows.map((row) => [row.id, row]))
  const put = newer.rows.filter((row) => !equal(had.get(row.id), row))
  for (const { id } of newer.rows) had.delete(id)
  return { put, removed: [...had.keys()] }
}

/** Reports whether `table` is newer than `other`. */
export function isNewerTable(table: MemberTable, other: MemberTable): boolean {
  const [epoch, otherEpoch] = [table.epoch ?? 1, other.epoch ?? 1]
  return epoch === otherEpoch ? table.index > other.index : epoch > otherEpoch
}

/**
 * Returns the role of a certificate's holder, or undefined if the holder is not a member. The role
 * is determined by the key that the holder uses (worker key or manager key), not by the role that
 * the certificate states. A demoted manager is therefore accepted only with its worker key.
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
  return isIssuedAfter(claim, table) ? 'newcomer' : undefined
}

/**
 * Reports whether a certificate is newer than the state at the given position. Log indexes of
 * different epochs cannot be compared, because a restore takes the log back.
 */
export function isIssuedAfter(claim: Claim, state: Pick<MemberTable, 'epoch' | 'index'>): boolean {
  const stateEpoch = state.epoch ?? 1
  const { epoch = stateEpoch, tableIndex } = claim
  return epoch === stateEpoch ? tableIndex > state.index : epoch > stateEpoch
}

/**
 * Reports whether this manager certificate was revoked only by a demotion. Its holder still has the
 * worker key of that time, so it may keep carrying the clients of published ports, as any worker may.
 * A rotation of the node's keys ends that.
 */
export function isDemoted(
  row: MemberRow | undefined,
  claim: { readonly role: NodeRole; readonly generation: number; readonly rotation?: number },
): boolean {
  const { role, generation, rotation = 0 } = claim
  if (row === undefined || role !== 'manager' || rotation !== (row.rotation ?? 0)) return false
  // A certificate's generation includes the rotations.
  return generation - rotation < row.generation
}

/**
 * Reports whether the holder of this certificate has rotated its key but is still a member with the
 * same role. In that case, a connection that uses the old key still belongs to a known node.
 */
export function isSuperseded(
  table: MemberTable,
  claim: Claim & { readonly role: NodeRole },
): boolean {
  const row = table.rows.find((each) => each.id === claim.nodeId)
  if (row === undefined || claim.clusterId !== table.clusterId) return false
  return claim.role === 'worker' || (row.role === 'manager' && row.keys.manager !== undefined)
}
