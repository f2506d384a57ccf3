// Decides which peers this node accepts as members, and in which role. This file holds the newest
// member table that the node has seen, and notifies listeners of changes. The table comes from the
// node's own Raft log or from a manager.

import { hasCode } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import { limits } from '../../core/base/limits.ts'
import {
  isNewerTable,
  isSuperseded,
  type MemberRow,
  type MemberTable,
  roleInTable,
} from '../../core/dispatch/table.ts'
import type { Cluster } from '../../core/object/cluster.ts'
import type { Succession } from '../../net/secure/certificate.ts'
import { isEqual } from '../../net/secure/crypto.ts'
import type { TrustPolicy } from '../../net/secure/handshake.ts'
import {
  applyTableChange,
  decodeTable,
  successionsOf,
  type TableChange,
} from '../../net/secure/signed-table.ts'

export interface Trust extends TrustPolicy {
  readonly table: () => MemberTable | undefined
  /** Returns the member table with the cluster's signature, for sending or storing. */
  readonly signedTable: () => Uint8Array | undefined
  readonly member: (nodeId: NodeId) => MemberRow | undefined
  readonly managers: () => readonly MemberRow[]
  /** Returns the chain of signatures from earlier cluster keys to the newest key. */
  readonly chain: () => readonly Succession[]
  /** Adopts the cluster keys from this manager's own Raft log. */
  readonly adopt: (cluster: Pick<Cluster, 'key' | 'formerKeys'>) => void
  /**
   * Accepts a signed member table if it is newer than the current table, and reports whether it was
   * accepted. Set `isOwn` if the table comes from this node's disk, because that table may be
   * signed with an earlier cluster key. Throws `permission-denied` if another cluster signed the
   * table.
   */
  readonly take: (signed: Uint8Array, options?: { readonly isOwn?: boolean }) => boolean
  /**
   * Accepts a member table that this manager has just built and signed, if that table is newer than
   * the current table.
   */
  readonly takeMade: (table: MemberTable, signed: Uint8Array) => void
  /**
   * Applies an incremental change to the table. Returns false if that fails and the complete table
   * is needed.
   */
  readonly takeChange: (change: TableChange) => boolean
  /** Calls the listener after each change. Returns a function that unsubscribes. */
  readonly watch: (listener: () => void) => () => void
}

/**
 * Creates a Trust that has no member table yet. The cluster keys must be given newest first. Later,
 * a new cluster key is accepted if it is signed with the previous cluster key.
 */
export function createTrust(
  clusterKeys: readonly Uint8Array[],
  successions: readonly Succession[],
): Trust {
  let keys = clusterKeys
  let chain = successions
  const listeners = new Set<() => void>()
  let rows: ReadonlyMap<NodeId, MemberRow> = new Map()
  let managers: readonly MemberRow[] = []
  let current: { readonly table: MemberTable; readonly signed: Uint8Array } | undefined
  const accept = (table: MemberTable, signed: Uint8Array): void => {
    current = { table, signed }
    rows = new Map(table.rows.map((row) => [row.id, row]))
    managers = table.rows.filter((row) => row.role === 'manager')
    for (const listener of listeners) listener()
  }
  return {
    clusterKeys: () => keys,
    chain: () => chain,
    adopt: (cluster) => {
      const former = (cluster.formerKeys ?? []).map(({ publicKey }) => publicKey)
      keys = [cluster.key.publicKey, ...former.toReversed()]
      chain = successionsOf(cluster)
    },
    // Without a member table, the node relies on the peer's certificate and on the cluster key. The
    // node got that key from its join token or from a manager.
    roleOf: (certificate) =>
      current === undefined
        ? 'newcomer'
        : roleInTable(current.table, certificate, (id) => rows.get(id)),
    isSuperseded: (certificate) =>
      current !== undefined && isSuperseded(current.table, certificate),
    table: () => current?.table,
    signedTable: () => current?.signed,
    member: (nodeId) => rows.get(nodeId),
    managers: () => managers,
    take: (signed, { isOwn = false } = {}) => {
      const { table, clusterKey, ...found } = decodeTable(signed, keys, { isOld: isOwn })
      if (current !== undefined && !isNewerTable(table, current.table)) return false
      const isNewKey = !keys.some((key) => isEqual(key, clusterKey))
      if (isNewKey) keys = [clusterKey, ...keys].slice(0, limits.formerKeysMax + 1)
      if (isNewKey || found.chain.length > 0) chain = found.chain
      accept(table, signed)
      return true
    },
    takeMade: (table, signed) => {
      if (current === undefined || isNewerTable(table, current.table)) accept(table, signed)
    },
    takeChange: (change) => {
      // Incremental changes apply only within an epoch. A new epoch requires the complete table.
      if (current === undefined || change.epoch !== current.table.epoch) return false
      if (change.index <= current.table.index) return true
      if (change.from > current.table.index) return false
      try {
        const { table, signed } = applyTableChange(current.table, change, {
          clusterKeys: keys,
          chain,
        })
        accept(table, signed)
        return true
      } catch (error) {
        if (!hasCode(error, 'permission-denied')) throw error
        return false
      }
    },
    watch: (listener) => {
      listeners.add(listener)
      return () => listeners.delete(listener)
    },
  }
}
