// Validates a node's request to open a session and builds the response, called the welcome. The
// welcome contains the parts of the member table that the node lacks, the epoch, and any new
// certificates that the node needs.

import { CodedError } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import { nsPerMs } from '../../core/base/time.ts'
import { isBeforeRestore } from '../../core/dispatch/lost-history.ts'
import type { ManagerMachine } from '../../core/machine/manager.ts'
import type { Cluster } from '../../core/object/cluster.ts'
import { followsFrom } from '../../core/raft/bootstrap.ts'
import { isVoter } from '../../core/raft/membership.ts'
import { agentOf, levelFault } from '../../core/store/level.ts'
import type { Peers } from '../../net/cluster/peers.ts'
import { isEqual } from '../../net/secure/crypto.ts'
import type { SessionOpen } from '../../net/wire/session-messages.ts'
import type { Clock } from '../base/clock.ts'
import { certify } from '../keys/certify.ts'
import type { Trust } from '../keys/trust.ts'
import type { SessionRouterOptions } from './session-router.ts'
import { checkTrustedKey, refuseUntrusted } from './session-trust.ts'
import type { TableUpdates } from './table-updates.ts'

export interface SessionWelcomeOptions {
  /** The node ID of this manager. */
  readonly nodeId: NodeId
  readonly trust: Trust
  readonly machine: ManagerMachine
  readonly tables: Pick<TableUpdates, 'updateFor'>
  readonly peers: Pick<Peers, 'send'>
  readonly clock: Clock
}

/** How long to wait for this manager to learn of a node that joined through another manager. */
const memberMsMax = 3_000
const pollMs = 20

/** Returns the session router's callbacks that depend on the cluster state. */
export function sessionWelcome(
  options: SessionWelcomeOptions,
): Pick<SessionRouterOptions, 'heartbeatMs' | 'checkEpoch' | 'welcome' | 'awaitMember'> {
  const { trust, machine, clock } = options
  return {
    heartbeatMs: () => clusterOf(machine).spec.dispatcher.heartbeatPeriodNs / nsPerMs,
    checkEpoch: (id, open) => {
      checkTrustedKey(id, open, trust)
      checkEpoch(id, open, options)
    },
    welcome: (id, open) => ({
      table: sendTable(id, open, options),
      epoch: machine.raft.epoch,
      keyMsMax: Math.ceil(clusterOf(machine).spec.ca.nodeCertExpiryNs / nsPerMs),
      ...managerCertificate(id, open, options),
      ...renewedCertificate(id, open.trustedKey, options),
    }),
    awaitMember: async (id, open) => {
      // The state may never reach a new manager, and the node needs its time to try another manager.
      if (
        machine.view.cluster() === undefined &&
        !isVoter(machine.raft.membership, machine.raft.id)
      ) {
        const text = `manager ${options.nodeId} has not received the cluster state yet`
        throw new CodedError('unavailable', text)
      }
      const deadlineMs = clock.steadyMs() + memberMsMax
      while (!isRoleKnown(id, open, trust) || machine.view.cluster() === undefined) {
        if (clock.steadyMs() > deadlineMs) {
          if (trust.member(id) !== undefined && machine.view.cluster() !== undefined) return
          const text = `node ${id} is not in the member table of manager ${options.nodeId}`
          throw new CodedError('unavailable', text)
        }
        const isRead = machine.view.cluster() !== undefined
        await nextTable(isRead ? deadlineMs - clock.steadyMs() + 1 : pollMs, options)
      }
    },
  }
}

/** Returns the cluster object. Throws `unavailable` until this manager has read its log. */
export function clusterOf(machine: Pick<ManagerMachine, 'view'>): Cluster {
  const cluster = machine.view.cluster()
  if (cluster !== undefined) return cluster
  throw new CodedError('unavailable', 'this manager has not read the cluster state yet')
}

/**
 * Issues a manager certificate if the node has the manager role and its agent supports the current
 * format version of the managers' data.
 */
function managerCertificate(
  id: NodeId,
  open: SessionOpen,
  { trust, machine, clock }: SessionWelcomeOptions,
): { readonly managerCertificate?: Uint8Array } {
  const { manager, description } = open
  if (manager === undefined || !mayHaveManagerCertificate(id, manager.key, trust)) return {}
  if (levelFault(machine.view, agentOf({ id, description })) !== undefined) return {}
  const node = { id, role: 'manager', key: manager.key, nowMs: clock.nowMs() } as const
  return { managerCertificate: certify(clusterOf(machine), machine, node) }
}

/**
 * Reports whether a manager certificate can be issued for this key. The member table must list the
 * node as a manager. This matters because a joining node sends its join token to any holder of a
 * manager certificate. A node that already has a different manager key must rotate that key through
 * certificate-service.ts.
 */
function mayHaveManagerCertificate(id: NodeId, key: Uint8Array, trust: Trust): boolean {
  const { role, keys } = trust.member(id) ?? {}
  return role === 'manager' && (keys?.manager === undefined || isEqual(keys.manager, key))
}

/**
 * Issues a new certificate if the node's current certificate was signed with an old cluster key.
 */
function renewedCertificate(
  id: NodeId,
  trustedKey: Uint8Array | undefined,
  { trust, machine, clock }: SessionWelcomeOptions,
): { readonly certificate?: Uint8Array } {
  const key = trust.member(id)?.keys.worker
  if (trustedKey === undefined || key === undefined) return {}
  const cluster = clusterOf(machine)
  if (isEqual(cluster.key.publicKey, trustedKey)) return {}
  const nowMs = clock.nowMs()
  return { certificate: certify(cluster, machine, { id, role: 'worker', key, nowMs }) }
}

/**
 * Reports whether the member table lists the node with its current role. Returns false if the table
 * may be too old to list the node as a manager.
 */
function isRoleKnown(id: NodeId, { manager, tableIndex }: SessionOpen, trust: Trust): boolean {
  const role = trust.member(id)?.role
  const isNewest = (trust.table()?.index ?? 0) >= tableIndex
  return role === 'manager' || (role !== undefined && (manager === undefined || isNewest))
}

/** Resolves when the member table changes, or after `ms` milliseconds. */
function nextTable(ms: number, { trust, clock }: SessionWelcomeOptions): Promise<void> {
  return new Promise((resolve) => {
    const done = (): void => {
      cancel()
      unwatch()
      resolve()
    }
    const [cancel, unwatch] = [clock.after(ms, done), trust.watch(done)]
  })
}

/**
 * Brings a node's member table up to date when the node's session opens. Returns the full table if
 * the node needs it, and an empty byte array otherwise. An incremental update is sent as a separate
 * `session.table` message.
 */
function sendTable(
  id: NodeId,
  open: SessionOpen,
  { nodeId, tables, peers }: SessionWelcomeOptions,
): Uint8Array {
  const { table, change } = tables.updateFor(id, open)
  // The worker in this process uses the same member table as the manager, so it needs no update.
  if (change !== undefined && id !== nodeId) peers.send(id, 'session.table', change)
  return table
}

/**
 * Checks that the node's epoch is compatible with this manager's epoch. Each recovery of the
 * cluster starts a new epoch. A worker is allowed to move to an epoch that follows from its own. A
 * manager that was left out of the recovery must first become a worker, because it might have
 * acknowledged log entries that the recovery discarded. For such a manager, this function throws
 * `permission-denied` with `isRecovered`, and with `isExpelled` for older agents. If the epochs are
 * incompatible, it throws `conflict`.
 */
function checkEpoch(
  id: NodeId,
  open: Pick<SessionOpen, 'epoch' | 'manager'>,
  { machine, trust }: SessionWelcomeOptions,
): void {
  const { epoch } = machine.raft
  const theirs = open.epoch
  if (theirs === undefined || theirs.id === epoch.id) return
  const isChild = followsFrom(epoch, theirs) || clusterOf(machine).epoch?.isForced === true
  if (!isChild && !isBeforeRestore(machine.view, theirs.counter)) {
    const text = `node ${id} belongs to cluster epoch ${theirs.counter} (${theirs.id}), but this manager is in epoch ${epoch.counter} (${epoch.id}), which was not recovered from that epoch`
    throw refuseUntrusted(id, text, trust)
  }
  if (open.manager === undefined) return
  const text = `the cluster was recovered without this manager, and is now in epoch ${epoch.counter}`
  throw new CodedError('permission-denied', text, {
    detail: { isExpelled: true, isRecovered: true },
  })
}
