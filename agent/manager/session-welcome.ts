// Session welcome: what a manager checks, and what it answers, when a node opens a session with it: the
// member table as far as the node lacks it, the epoch, and certificates that are due.

import { CodedError } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import { nsPerMs } from '../../core/base/time.ts'
import type { ManagerMachine } from '../../core/machine/manager.ts'
import type { Cluster } from '../../core/object/cluster.ts'
import { levelInUse } from '../../core/store/level.ts'
import type { Peers } from '../../net/cluster/peers.ts'
import { isEqual } from '../../net/secure/crypto.ts'
import type { SessionOpen } from '../../net/wire/session-messages.ts'
import type { Clock } from '../base/clock.ts'
import { certify } from '../keys/certify.ts'
import type { Trust } from '../keys/trust.ts'
import type { SessionRouterOptions } from './session-router.ts'
import type { TableUpdates } from './table-updates.ts'

export interface SessionWelcomeOptions {
  /** This manager's. */
  readonly nodeId: NodeId
  readonly trust: Trust
  readonly machine: ManagerMachine
  readonly tables: Pick<TableUpdates, 'updateFor'>
  readonly peers: Pick<Peers, 'send'>
  readonly clock: Clock
}

/** For a node that has joined through another manager to be known here too. */
const memberMsMax = 3_000
const pollMs = 20

/** What the session router asks of the cluster's state. */
export function sessionWelcome(
  options: SessionWelcomeOptions,
): Pick<SessionRouterOptions, 'heartbeatMs' | 'checkEpoch' | 'welcome' | 'awaitMember'> {
  const { trust, machine, clock } = options
  return {
    heartbeatMs: () => clusterOf(machine).spec.dispatcher.heartbeatPeriodNs / nsPerMs,
    checkEpoch: (id, open) => checkEpoch(id, open, machine),
    welcome: (id, open) => ({
      table: sendTable(id, open, options),
      epoch: machine.raft.epoch,
      keyMsMax: Math.ceil(clusterOf(machine).spec.ca.nodeCertExpiryNs / nsPerMs),
      ...managerCertificate(id, open, options),
      ...renewedCertificate(id, open.trustedKey, options),
    }),
    awaitMember: async (id, open) => {
      const deadlineMs = clock.steadyMs() + memberMsMax
      while (!isRoleKnown(id, open, trust) || machine.view.cluster() === undefined) {
        if (clock.steadyMs() > deadlineMs) {
          if (trust.member(id) !== undefined && machine.view.cluster() !== undefined) return
          const text = `node ${id} is not in the table of members of manager ${options.nodeId}`
          throw new CodedError('unavailable', text)
        }
        const isRead = machine.view.cluster() !== undefined
        await nextTable(isRead ? deadlineMs - clock.steadyMs() + 1 : pollMs, options)
      }
    },
  }
}

/** Throws unavailable while this manager has not read its log. */
export function clusterOf(machine: Pick<ManagerMachine, 'view'>): Cluster {
  const cluster = machine.view.cluster()
  if (cluster !== undefined) return cluster
  throw new CodedError('unavailable', 'this manager has not read the cluster state yet')
}

/** For a node that is to be a manager and whose agent knows all that managers keep. */
function managerCertificate(
  id: NodeId,
  open: SessionOpen,
  { trust, machine, clock }: SessionWelcomeOptions,
): { readonly managerCertificate?: Uint8Array } {
  const { manager, description } = open
  if (manager === undefined || !isManagers(id, manager.key, trust)) return {}
  if ((description.stateLevel ?? 1) < levelInUse(machine.view)) return {}
  const node = { id, role: 'manager', key: manager.key, nowMs: clock.nowMs() } as const
  return { managerCertificate: certify(clusterOf(machine), machine, node) }
}

/**
 * Joining nodes send the secret of their token to whoever has such a certificate, so it is for those that the
 * table calls managers. One that has a key is given the next one otherwise: see certificate-service.ts.
 */
function isManagers(id: NodeId, key: Uint8Array, trust: Trust): boolean {
  const { role, keys } = trust.member(id) ?? {}
  return role === 'manager' && (keys?.manager === undefined || isEqual(keys.manager, key))
}

/** A new certificate for a node whose present one is signed with an old key of the cluster. */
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

/** False while our table may only be too old to call it a manager. */
function isRoleKnown(id: NodeId, { manager, tableIndex }: SessionOpen, trust: Trust): boolean {
  const role = trust.member(id)?.role
  const isNewest = (trust.table()?.index ?? 0) >= tableIndex
  return role === 'manager' || (role !== undefined && (manager === undefined || isNewest))
}

/** Resolves when trust has another table, or after that time. */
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

/** A change goes as the message that all changes are; returns what goes with the welcome. */
function sendTable(
  id: NodeId,
  open: SessionOpen,
  { nodeId, tables, peers }: SessionWelcomeOptions,
): Uint8Array {
  const { table, change } = tables.updateFor(id, open)
  // This manager's own worker has the same trust.
  if (change !== undefined && id !== nodeId) peers.send(id, 'session.table', change)
  return table
}

/**
 * A node may follow from its own epoch into one that was recovered from it, once; a manager that was
 * left behind may not, for it may have promised what was never kept. Throws conflict, or with
 * `isExpelled` for such a manager.
 */
function checkEpoch(
  id: NodeId,
  open: Pick<SessionOpen, 'epoch' | 'manager'>,
  machine: ManagerMachine,
): void {
  const { epoch } = machine.raft
  const theirs = open.epoch
  if (theirs === undefined || theirs.id === epoch.id) return
  const isChild = epoch.parent === theirs.id || clusterOf(machine).epoch?.isForced === true
  if (!isChild) {
    const text = `node ${id} follows epoch ${theirs.counter} of the cluster (${theirs.id}), this manager is of epoch ${epoch.counter} (${epoch.id}), which does not descend from it: let the node leave and join again if this cluster is the right one`
    throw new CodedError('conflict', text)
  }
  if (open.manager === undefined) return
  const text = `the cluster was recovered without this manager, and is in epoch ${epoch.counter} now`
  throw new CodedError('permission-denied', text, { detail: { isExpelled: true } })
}
