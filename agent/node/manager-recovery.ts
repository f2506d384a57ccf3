// Starts the manager from its state on disk: after a restart, after an unlock, or as the only
// manager of a new epoch after quorum is lost. A manager whose log or keys are unreadable does not
// vote.

import { CodedError } from '../../core/base/error.ts'
import { makeId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import { seededRandom } from '../../core/base/random.ts'
import type { ManagerMachine } from '../../core/machine/manager.ts'
import { nodeName, nodeOfMember } from '../../core/object/node.ts'
import type { Restored } from '../../core/raft/types.ts'
import type { Clock } from '../base/clock.ts'
import { findReadOnly } from '../base/read-only-disk.ts'
import type { KeyRotation } from '../keys/key-rotation.ts'
import type { NodeCertificates } from '../keys/node-certificates.ts'
import type { Manager } from '../manager/manager.ts'
import {
  type ManagerLifecycle,
  type ManagerStart,
  managerDamage,
  managerRemedy,
} from '../manager/manager-lifecycle.ts'
import { type Damages, isUnreadable } from '../storage/damage.ts'
import type { Membership } from './membership.ts'
import type { RecoveryPlan } from './requests.ts'

export interface ManagerRecoveryOptions {
  readonly stateDirectory: string
  readonly lifecycle: Pick<
    ManagerLifecycle,
    'manager' | 'keys' | 'isLocked' | 'close' | 'finishDemotion'
  >
  readonly membership: Membership
  readonly certificates: Pick<NodeCertificates, 'identity' | 'setIdentity'>
  readonly rotation: Pick<KeyRotation, 'followTable'>
  readonly openManager: (start?: ManagerStart) => Promise<Manager>
  /** Called after an unlock, so that tasks whose secrets were locked can start. */
  readonly onUnlocked: () => void
  /** Reports whether other managers have continued the cluster without this one. */
  readonly isExcluded: () => boolean
  readonly damages: Damages
  readonly clock: Pick<Clock, 'randomBytes'>
  readonly log: Log
}

export interface RecoverRequest {
  readonly isDryRun: boolean
  readonly isForced: boolean
  /** The new address as host:port. By default, the address does not change. */
  readonly managerAddress?: string
}

export class ManagerRecovery {
  readonly #options: ManagerRecoveryOptions

  constructor(options: ManagerRecoveryOptions) {
    this.#options = options
  }

  /** Starts this node's manager during node startup. A locked manager waits for its unlock key. */
  start(initialState: Restored | undefined): Promise<void> {
    const { stateDirectory, lifecycle, membership, certificates, log } = this.#options
    return this.#asRoleChange(async () => {
      const { nodeId, manager } = certificates.identity
      if (manager === undefined) await lifecycle.finishDemotion()
      if (lifecycle.isLocked) log('warn', 'manager.locked', { node: nodeId })
      else if (manager === undefined) return
      else if (lifecycle.keys === undefined) {
        const path = `${stateDirectory}/manager.key`
        membership.managerTrouble = `${path} cannot be read: ${managerRemedy}`
      } else await this.#open(initialState)
    })
  }

  /**
   * Decrypts the keys and starts the manager. Throws `bad-request` with Swarm's message if the key is
   * wrong.
   */
  async unlock(key: Uint8Array): Promise<void> {
    const { lifecycle, membership, rotation, onUnlocked } = this.#options
    const { keys } = lifecycle
    if (keys?.isLocked !== true) throw new CodedError('conflict', 'swarm is not locked')
    await keys.unlock(key)
    await rotation.followTable()
    // Other nodes may have rejected this manager while it was locked. Clear that error, because it
    // does not indicate a problem with the manager's Raft log.
    membership.managerTrouble = undefined
    await this.#asRoleChange(() => this.#open(undefined))
    onUnlocked()
    membership.reconnect()
    const { managerTrouble } = membership
    if (managerTrouble !== undefined) throw new CodedError('damaged-data', managerTrouble)
  }

  /**
   * Recovers from a loss of quorum by making this node the only manager of a new epoch. The node
   * keeps its whole log. Unless the recovery is forced, throws `failed-precondition` if there is a
   * leader, or if other managers have excluded this one.
   */
  async recover(machine: ManagerMachine, request: RecoverRequest): Promise<RecoveryPlan> {
    if (!request.isForced && this.#options.isExcluded()) {
      const text =
        'other managers run the cluster without this node, so a recovery would create a second cluster; "agent status" shows how to rejoin; if those managers are permanently lost, run "agent recover --yes-the-others-are-gone"'
      throw new CodedError('failed-precondition', text)
    }
    const plan = planRecovery(machine, request)
    if (request.isDryRun) return plan
    const { lifecycle, membership, certificates, openManager, clock, log } = this.#options
    const manager = await this.#asRoleChange(async () => {
      if (lifecycle.manager?.machine !== machine) {
        const text = 'the role of this node has just changed, so nothing was recovered'
        throw new CodedError('conflict', `${text}; run "agent status" to see the current state`)
      }
      const address = request.managerAddress ?? certificates.identity.managerAddress
      log('warn', 'cluster.recovering', { ...plan, forgotten: plan.forgotten.join(' ') })
      await lifecycle.close()
      const epochId = makeId(seededRandom(clock.randomBytes(16)))
      await certificates.setIdentity({ ...certificates.identity, managerAddress: address })
      const { isForced } = request
      const opened = await openManager({ recovery: { epochId, address, isForced } })
      const { epoch } = opened.machine.raft
      await certificates.setIdentity({ ...certificates.identity, epoch })
      return opened
    })
    membership.recovered()
    await manager.leaderClient.read()
    return plan
  }

  /**
   * Runs between the node's other role changes. Reading a log takes a while, and a demotion that
   * began meanwhile would find no manager to close. A failure is not fatal, but is thrown.
   */
  #asRoleChange<Result>(run: () => Promise<Result>): Promise<Result> {
    return new Promise((resolve, reject) => {
      void this.#options.membership.change(() => run().then(resolve, reject))
    })
  }

  /** Opens the manager, unless the node has been demoted or has met its original. */
  async #open(initialState: Restored | undefined): Promise<void> {
    const { stateDirectory, membership, certificates, openManager } = this.#options
    if (membership.isCopy || certificates.identity.manager === undefined) return
    if (initialState === undefined && findReadOnly([stateDirectory]) !== undefined) {
      membership.managerTrouble = `this manager cannot store its log, because the disk of ${stateDirectory} is read-only: use another manager, or repair the disk`
      return
    }
    await openManager({ initialState }).catch((error: unknown) => {
      if (initialState !== undefined) throw error
      this.#reportUnreadableLog(error)
    })
  }

  /**
   * Reports an unreadable Raft log or related file, and leaves the manager closed so that it cannot
   * vote.
   */
  #reportUnreadableLog(error: unknown): void {
    if (!isUnreadable(error)) throw error
    const { stateDirectory, membership, damages } = this.#options
    const damage = managerDamage(`${stateDirectory}/raft`, error)
    damages.report(damage)
    membership.managerTrouble = `${damage.path} cannot be read (${damage.reason}): ${damage.remedy}`
  }
}

function planRecovery(
  { raft, view }: ManagerMachine,
  { isForced }: Pick<RecoverRequest, 'isForced'>,
): RecoveryPlan {
  const others = raft.membership.members.filter(({ id }) => id !== raft.id)
  if (raft.leaderId !== undefined && others.length > 0 && !isForced) {
    const leader = view.get('node', nodeOfMember(raft.leaderId))
    const name = leader === undefined ? raft.leaderId : nodeName(leader)
    throw new CodedError(
      'failed-precondition',
      `the managers have a leader (${name}), so quorum is not lost and there is nothing to recover; if the other managers are permanently lost anyway, use --yes-the-others-are-gone, which removes them from the managers and loses any changes that only they have`,
    )
  }
  return {
    epoch: raft.epoch.counter + 1,
    index: raft.lastIndex,
    uncommitted: raft.lastIndex - raft.commit,
    term: raft.termAt(raft.lastIndex) ?? 0,
    forgotten: others.map(({ id }) => nodeOfMember(id)),
    services: view.count('service'),
    nodes: view.count('node'),
  }
}
