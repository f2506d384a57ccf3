// Decides which peers this node accepts as members, and in which role. This file holds the newest
// member table that the node has seen, and notifies listeners of changes. The table comes from the
// node's own Raft log or from a manager.

import { hasCode } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import { limits } from '../../core/base/limits.ts'
import { isUndecided, rotatedNodeOf } from '../../core/dispatch/lost-history.ts'
import {
  isDemoted,
  isIssuedAfter,
  isNewerTable,
  isSuperseded,
  type MemberRow,
  type MemberTable,
  roleInTable,
} from '../../core/dispatch/table.ts'
import type { ManagerMachine } from '../../core/machine/manager.ts'
import type { Cluster } from '../../core/object/cluster.ts'
import type { Node } from '../../core/object/node.ts'
import type { Certificate, Succession } from '../../net/secure/certificate.ts'
import { isEqual } from '../../net/secure/crypto.ts'
import type { PeerRole, TrustHistory, TrustPolicy } from '../../net/secure/handshake.ts'
import {
  applyTableChange,
  decodeTable,
  successionsOf,
  type TableChange,
} from '../../net/secure/signed-table.ts'
import { isRetiredKey, shortcutFrom } from './key-shortcuts.ts'

type View = ManagerMachine['view']

/** A node that has proved the key of a certificate from the history that a restore has lost. */
export interface Applicant {
  readonly certificate: Certificate
  /** What the node says about itself. */
  readonly remark: string | undefined
}

/** Receives what handshakes reveal about keys that the member table does not list. */
export interface TrustListener {
  /** Called on a manager when a worker has proved a newer key than the recorded key. */
  readonly rotatedKey: (node: Node, certificate: Certificate) => void
  /** Called on a manager when the operator must re-admit another node. */
  readonly untrustedNode: (nodeId: NodeId, applicant?: Applicant) => void
  /** Called when this node and a manager do not trust each other. */
  readonly untrustedManager: () => void
}

export interface TrustContext {
  /** Returns the cluster state while this node is a running manager. */
  readonly view: () => View | undefined
  readonly listener?: TrustListener
}

export interface Trust extends TrustPolicy, Pick<TrustHistory, 'isOwnKey'> {
  /** Reports that a node's session was rejected because the operator must re-admit the node. */
  readonly reportUntrusted: (nodeId: NodeId) => void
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
  context: TrustContext = { view: () => undefined },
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
  const addKey = (key: Uint8Array): void => {
    keys = [key, ...keys].slice(0, limits.formerKeysMax + 1)
  }
  const history = createHistory(context, {
    keys: () => keys,
    table: () => current?.table,
    member: (id) => rows.get(id),
    addKey,
  })
  return {
    history,
    isOwnKey: history.isOwnKey,
    reportUntrusted: (id) => context.listener?.untrustedNode(id),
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
        : roleInHistory(
            roleInTable(current.table, certificate, (id) => rows.get(id)),
            { certificate, view: context.view() },
          ),
    isSuperseded: (certificate) =>
      current !== undefined && isSuperseded(current.table, certificate),
    isDemoted: (certificate) => isDemoted(rows.get(certificate.nodeId), certificate),
    table: () => current?.table,
    signedTable: () => current?.signed,
    member: (nodeId) => rows.get(nodeId),
    managers: () => managers,
    take: (signed, { isOwn = false } = {}) => {
      const { table, clusterKey, ...found } = decodeTable(signed, keys, { isOld: isOwn })
      if (current !== undefined && !isNewerTable(table, current.table)) return false
      const isNewKey = !keys.some((key) => isEqual(key, clusterKey))
      if (isNewKey) addKey(clusterKey)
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

/**
 * Corrects a peer's role for a certificate from the history that a restore or recovery has lost. A
 * worker that has rotated its key counts as a newcomer until the new key is recorded.
 */
function roleInHistory(
  role: PeerRole | undefined,
  { certificate, view }: { readonly certificate: Certificate; readonly view: View | undefined },
): PeerRole | undefined {
  if (view === undefined || role === 'manager' || role === 'worker') return role
  if (rotatedNodeOf(view, certificate) !== undefined) return 'newcomer'
  return isUndecided(view, certificate) ? undefined : role
}

function createHistory(
  { view: viewOf, listener }: TrustContext,
  known: Pick<Trust, 'table' | 'member'> & {
    readonly keys: () => readonly Uint8Array[]
    readonly addKey: (key: Uint8Array) => void
  },
): TrustHistory {
  return {
    isOwnKey: (key) =>
      known.keys().some((each) => isEqual(each, key)) || isRetiredKey(viewOf()?.cluster(), key),
    shortcutFrom: (hint) => shortcutFrom(viewOf()?.cluster(), hint),
    isFromLaterEpoch: ({ epoch = 0 }) => {
      const table = known.table()
      return table !== undefined && epoch > (table.epoch ?? 1)
    },
    isReadmittable: (certificate, isCurrent) => {
      const view = viewOf()
      const { role, epoch = 1 } = certificate
      // A manager that was restored while its clock was wrong seems to be in an earlier epoch.
      if (view === undefined && role === 'manager') return epoch > 1
      if (!isCurrent && known.member(certificate.nodeId) === undefined) return false
      // A locked or starting manager cannot know whether a worker from before a restore was removed.
      if (view?.cluster() === undefined)
        return role === 'worker' && epoch < (known.table()?.epoch ?? 1)
      return isUndecided(view, certificate)
    },
    accepted: (certificate, shortcutKey) => {
      const [view, table] = [viewOf(), known.table()]
      // Anyone can replay a shortcut, so only a manager that is ahead of this node is followed.
      const isAhead = table === undefined || isIssuedAfter(certificate, table)
      if (shortcutKey !== undefined && certificate.role === 'manager' && isAhead)
        known.addKey(shortcutKey)
      const node = view === undefined ? undefined : rotatedNodeOf(view, certificate)
      if (node !== undefined && !isEqual(node.keys.worker, certificate.key))
        listener?.rotatedKey(node, certificate)
    },
    untrusted: (certificate, isVerified, remark) => {
      const [{ nodeId, role }, view] = [certificate, viewOf()]
      const isManager = view !== undefined
      const isApplicant =
        isVerified && isManager && !known.member(nodeId) && isUndecided(view, certificate)
      // Anyone can present an unverified certificate, which must not change a manager's status.
      if (role === 'manager' && (isVerified || !isManager)) listener?.untrustedManager()
      // For a member, the report only changes the advice while that member is not ready.
      if (isManager && (isVerified || known.member(nodeId) !== undefined))
        listener?.untrustedNode(nodeId, isApplicant ? { certificate, remark } : undefined)
    },
  }
}
