// Membership: what this node is in its cluster, and what follows when that changes. Three things say so:
// the member table, the manager that a session is opened with, and raft, for a manager.
//
//   worker --manager in the table--> has keys --certificate with a welcome--> manager
//     ^                                                                         |
//     '------- worker in the table, or there as another member of raft ---------'
//
//   any --not in the table, or refused by most managers--> expelled --a welcome--> member again
//
// Changes of role run one after the other.

import { present } from '../../core/base/assert.ts'
import type { CodedError } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import { memberIdOf } from '../../core/object/node.ts'
import { joinState } from '../../core/raft/bootstrap.ts'
import type { StopReason } from '../../core/raft/types.ts'
import type { Peers } from '../../net/cluster/peers.ts'
import type { SessionWelcome } from '../../net/wire/session-messages.ts'
import type { NodeIdentity } from '../keys/identity.ts'
import type { KeyRotation } from '../keys/key-rotation.ts'
import type { NodeCertificates } from '../keys/node-certificates.ts'
import type { Trust } from '../keys/trust.ts'
import type { ManagerLifecycle, ManagerStart } from '../manager/manager-lifecycle.ts'

export interface MembershipOptions {
  readonly trust: Pick<Trust, 'take' | 'member' | 'managers'>
  readonly certificates: Pick<
    NodeCertificates,
    'identity' | 'setIdentity' | 'takeCertificate' | 'followClusterKey'
  >
  readonly rotation: Pick<KeyRotation, 'setMaxAge' | 'followTable' | 'hasNext' | 'refused'>
  readonly lifecycle: Pick<
    ManagerLifecycle,
    'manager' | 'keys' | 'isLocked' | 'makeKeys' | 'beginLog' | 'close' | 'clear' | 'awaitRelease'
  >
  readonly peers: Pick<Peers, 'list' | 'disconnect'>
  readonly openManager: (start: ManagerStart) => Promise<unknown>
  /** Opens the session with a manager anew. */
  readonly renewSession: () => void
  /** Addresses and connections are to be those of the member table. */
  readonly followConnections: () => void
  /** The manager's keys are gone: what the worker has on the disk need not be hidden any more. */
  readonly followLock: () => Promise<void>
  readonly dropTasks: () => void
  readonly isClosing: () => boolean
  readonly log: Log
  /** The process must end. */
  readonly onFatal: (error: unknown) => void
}

export class Membership {
  readonly #options: MembershipOptions
  /** Why the manager of this node does not work; undefined while it does. */
  managerTrouble: string | undefined
  #expelled: string | undefined
  #isDoubted = false
  /** Managers that do not know this node at all, since one did. */
  readonly #refusers = new Set<NodeId>()
  #isLeaving = false
  #lastChange: Promise<void> = Promise.resolve()

  constructor(options: MembershipOptions) {
    this.#options = options
  }

  /** What keeps this node from being what it should be; undefined if nothing does. */
  get trouble(): string | undefined {
    return this.#expelled ?? this.managerTrouble
  }

  /** Others do not take this node for a manager: until that is cleared it comes as a worker. */
  get isDoubted(): boolean {
    return this.#isDoubted
  }

  /** The manager goes on alone: what others said of it counts no more. */
  recovered(): void {
    this.managerTrouble = undefined
    this.#isDoubted = false
    this.reconnect()
  }

  /** The node leaves: what the member table says of it is not followed any more. */
  leave(): void {
    this.#isLeaving = true
  }

  /** Runs when the changes before it are done; what it throws ends the process. */
  change(run: () => Promise<void>): Promise<void> {
    const { isClosing, onFatal } = this.#options
    this.#lastChange = this.#lastChange.then(run).catch((error: unknown) => {
      if (!isClosing()) onFatal(error)
    })
    return this.#lastChange
  }

  /** A session is open. */
  welcomed(welcome: SessionWelcome): void {
    const { trust, certificates, rotation, lifecycle, log } = this.#options
    this.#refusers.clear()
    if (lifecycle.manager !== undefined || this.#identity.manager === undefined) {
      this.managerTrouble = undefined
    }
    if (this.#expelled !== undefined) {
      log('info', 'node.taken-back', { was: this.#expelled })
      this.#expelled = undefined
    }
    const { epoch, certificate, managerCertificate } = welcome
    if (epoch.id !== this.#identity.epoch?.id) {
      this.change(() => certificates.setIdentity({ ...this.#identity, epoch }))
    }
    if (welcome.table.length > 0) trust.take(welcome.table)
    rotation.setMaxAge(welcome.keyMsMax)
    this.change(() => certificates.takeCertificate(certificate))
    if (this.#isDoubted && this.#isStillManager()) {
      this.#isDoubted = false
      this.reconnect()
    }
    if (managerCertificate === undefined || this.#identity.manager !== undefined) return
    if (trust.member(this.#identity.nodeId)?.role !== 'manager') return
    this.change(() => this.#becomeManager(managerCertificate))
  }

  /** The member table is another: whom to dial, whom to answer, and what this node is. */
  followTable(): void {
    const { trust, certificates, rotation, lifecycle, onFatal } = this.#options
    this.#options.followConnections()
    if (this.#isLeaving) return
    rotation.followTable().catch(onFatal)
    this.change(() => certificates.followClusterKey())
    const { nodeId, manager } = this.#identity
    const member = trust.member(nodeId)
    // Demoted, and perhaps promoted again while it was away: as another member.
    const isOver = manager !== undefined && !this.#isStillManager()
    // A manager whose keys cannot be read gets no others: it may have promised what they would not know.
    const hasKeys = lifecycle.keys !== undefined || manager !== undefined
    if (member === undefined) this.#expel(`node ${nodeId} was removed from the cluster`)
    else if (member.role === 'manager' && !hasKeys) this.change(() => this.#prepareManager())
    else if ((member.role === 'worker' || isOver) && hasKeys && !lifecycle.isLocked) {
      this.change(() => this.#stepDown())
    }
  }

  /**
   * A manager does not know this node as what it says it is. `isFinal`: the leader has said so, or the node
   * runs twice.
   */
  refused(by: NodeId, error: CodedError, isFinal: boolean): void {
    const { rotation, lifecycle, log } = this.#options
    if (isFinal) return this.#expel(error.message)
    if (rotation.hasNext()) {
      // It may be known by its next key already, which no table has shown it yet.
      const isAnother = rotation.refused()
      this.#disconnectAll()
      if (isAnother) return
    }
    const isManager = this.#identity.manager !== undefined && lifecycle.keys?.isLocked === false
    if (isManager && !this.#isDoubted) {
      // Demoted while it was away, perhaps: as a worker it is let in, and gets the table that says so.
      this.#isDoubted = true
      log('warn', 'manager.doubted', { by, reason: error.message })
      this.reconnect()
      return
    }
    this.#refusers.add(by)
    this.managerTrouble = error.message
    // One alone may be behind, or of another epoch.
    if (this.#refusers.size * 2 > this.#otherManagers().length) this.#expel(error.message)
  }

  /** Raft has no place for this member any more. */
  managerStopped(reason: StopReason): void {
    const { lifecycle, log, renewSession } = this.#options
    const { nodeId, manager } = this.#identity
    const member = manager?.memberId ?? nodeId
    const why = explainStop(reason, member)
    log('error', 'manager.stopped', { fate: reason.type, member, why })
    this.change(async () => {
      if (lifecycle.manager === undefined) return
      await lifecycle.close()
      if (!this.#isStillManager()) await this.#stepDown()
      else if (reason.type !== 'removed') this.managerTrouble = why
      renewSession()
    })
  }

  /** This node is somebody else to the others now: connections begin anew. */
  reconnect(): void {
    this.#disconnectAll()
    this.#options.renewSession()
  }

  get #identity(): NodeIdentity {
    return this.#options.certificates.identity
  }

  /** Promoted: the certificate for the new keys comes with the next welcome. */
  async #prepareManager(): Promise<void> {
    await this.#options.lifecycle.makeKeys()
    this.#options.renewSession()
  }

  async #becomeManager(certificate: Uint8Array): Promise<void> {
    const { trust, certificates, lifecycle, openManager, log } = this.#options
    const { nodeId, manager } = this.#identity
    const member = trust.member(nodeId)
    if (manager !== undefined || member?.role !== 'manager') return
    const memberId = memberIdOf(member)
    const epoch = present(this.#identity.epoch, 'the epoch of the cluster')
    await lifecycle.beginLog(joinState(epoch))
    await certificates.setIdentity({ ...this.#identity, manager: { certificate, memberId } })
    await openManager({})
    this.reconnect()
    log('info', 'manager.opened', { node: nodeId, member: memberId })
  }

  /** Demoted: the manager's log and keys go once raft has let this member go. */
  async #stepDown(): Promise<void> {
    const { certificates, lifecycle, followLock, log } = this.#options
    await lifecycle.awaitRelease()
    await lifecycle.manager?.handOver()
    await lifecycle.close()
    await lifecycle.clear()
    await followLock()
    this.#isDoubted = false
    this.managerTrouble = undefined
    const { manager: _manager, ...worker } = this.#identity
    await certificates.setIdentity(worker)
    this.reconnect()
    log('info', 'manager.closed', { node: this.#identity.nodeId })
  }

  /** The cluster does not know this node: its tasks run elsewhere by now. */
  #expel(why: string): void {
    if (this.#expelled !== undefined) return
    this.#expelled = `${why}: run "agent leave --force" here, and join again`
    this.#options.log('error', 'node.expelled', { why: this.#expelled })
    this.#options.dropTasks()
  }

  #disconnectAll(): void {
    const { peers } = this.#options
    const ids = [...peers.list().map(({ nodeId }) => nodeId), ...this.#otherManagers()]
    for (const nodeId of new Set(ids)) peers.disconnect(nodeId)
    this.followTable()
  }

  /** True if the table has this node as the manager that it is. */
  #isStillManager(): boolean {
    const { nodeId, manager } = this.#identity
    const member = this.#options.trust.member(nodeId)
    return member?.role === 'manager' && memberIdOf(member) === manager?.memberId
  }

  #otherManagers(): readonly NodeId[] {
    const ids = this.#options.trust.managers().map(({ id }) => id)
    return ids.filter((id) => id !== this.#identity.nodeId)
  }
}

function explainStop({ type }: StopReason, member: string): string {
  const remedy =
    'demote the node and promote it again, or run "agent leave --force" here and join again'
  return {
    removed: `member ${member} was removed from the managers: ${remedy}`,
    outdated: `another start of member ${member} is known to the managers: its state folder was copied, or put back from an older copy, and it may have forgotten a vote; ${remedy}`,
    superseded:
      'the cluster was recovered without this manager: run "agent leave --force" here and join again',
  }[type]
}
