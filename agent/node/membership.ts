// Tracks this node's role in the cluster and carries out role changes. It reacts to the member
// table and to the manager with which the node has its session. If this node is a manager, it also
// reacts to Raft.
//
//   worker --promoted in the table--> has keys --certificate in a session welcome--> manager
//     ^                                                                                |
//     '------- demoted in the table, or listed with a different Raft member ID --------'
//
//   manager --demoted in the table of a later epoch--> worker, with its Raft log set aside
//   any role --another machine is running as this node--> copy
//   any role --missing from the table, or rejected by most managers--> expelled --session welcome--> member
//
// Role changes run one at a time.

import { present } from '../../core/base/assert.ts'
import { type CodedError, hasCode, reasonOf } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import { memberIdOf } from '../../core/object/node.ts'
import { joinState } from '../../core/raft/bootstrap.ts'
import type { Epoch, StopReason } from '../../core/raft/types.ts'
import type { Peers } from '../../net/cluster/peers.ts'
import type { SessionWelcome } from '../../net/wire/session-messages.ts'
import type { Clock } from '../base/clock.ts'
import type { NodeIdentity } from '../keys/identity.ts'
import type { KeyRotation } from '../keys/key-rotation.ts'
import type { NodeCertificates } from '../keys/node-certificates.ts'
import type { Trust } from '../keys/trust.ts'
import type { ManagerLifecycle, ManagerStart } from '../manager/manager-lifecycle.ts'

export interface MembershipOptions {
  readonly trust: Pick<Trust, 'take' | 'table' | 'member' | 'managers'>
  readonly certificates: Pick<
    NodeCertificates,
    'identity' | 'setIdentity' | 'takeCertificate' | 'followClusterKey'
  >
  readonly rotation: Pick<KeyRotation, 'setMaxAge' | 'followTable' | 'hasNext' | 'refused'>
  readonly lifecycle: Pick<
    ManagerLifecycle,
    'manager' | 'keys' | 'isLocked' | 'makeKeys' | 'beginLog' | 'close' | 'demote' | 'awaitRelease'
  >
  readonly peers: Pick<Peers, 'list' | 'disconnect'>
  readonly openManager: (start: ManagerStart) => Promise<unknown>
  /** Reopens the session with a manager. */
  readonly renewSession: () => void
  /** Updates peer addresses and connections to match the member table. */
  readonly followConnections: () => void
  /**
   * Called after the manager's keys are removed. From then on, the worker's data no longer needs
   * autolock protection.
   */
  readonly followLock: () => Promise<void>
  /** Asks a manager of a later epoch for its member table. */
  readonly askEpoch: (manager: NodeId) => void
  readonly dropTasks: () => void
  readonly isClosing: () => boolean
  readonly clock: Pick<Clock, 'after'>
  readonly log: Log
  /** Called with an error that must terminate the process. */
  readonly onFatal: (error: unknown) => void
}

/** The delay before a change that failed because of a full disk is tried again. */
const diskRetryMs = 2_000

export class Membership {
  readonly #options: MembershipOptions
  /** The reason why this node's manager is not working, or undefined if it works. */
  managerTrouble: string | undefined
  #expelled: string | undefined
  #isRejectedAsManager = false
  /** The managers that have rejected this node since its last successful session. */
  readonly #refusers = new Set<NodeId>()
  #isLeaving = false
  #isSteppingDown = false
  /** If this machine is a copy of a running node, the explanation for the operator. */
  #copied: string | undefined
  #lastChange: Promise<void> = Promise.resolve()

  constructor(options: MembershipOptions) {
    this.#options = options
  }

  /** The problem that keeps this node from performing its role, if any. */
  get trouble(): string | undefined {
    return this.#copied ?? this.#expelled ?? this.managerTrouble
  }

  get isExpelled(): boolean {
    return this.#expelled !== undefined
  }

  get isCopy(): boolean {
    return this.#copied !== undefined
  }

  /** The epoch of this node's Raft log, or undefined if this node is a worker. */
  get managerEpoch(): Epoch | undefined {
    const { epoch, manager } = this.#identity
    return this.#options.lifecycle.manager?.machine.raft.epoch ?? (manager && epoch)
  }

  /**
   * Whether a peer has rejected this node as a manager. Until that is resolved, the node connects
   * as a worker.
   */
  get isRejectedAsManager(): boolean {
    return this.#isRejectedAsManager
  }

  /**
   * Whether a demotion may be about to delete the manager key. A session must not offer such a key,
   * because a promotion that follows immediately would register it.
   */
  get isLosingManagerKey(): boolean {
    const { nodeId, manager } = this.#identity
    const isListed = this.#options.trust.member(nodeId) !== undefined
    const isDemoted = manager !== undefined && isListed && !this.#isStillManager()
    return isDemoted || this.#isRejectedAsManager || this.#isSteppingDown
  }

  /** Clears earlier rejections after this manager has recovered the cluster. */
  recovered(): void {
    this.managerTrouble = undefined
    this.#isRejectedAsManager = false
    this.reconnect()
  }

  /**
   * Records the epoch that a recovery without this manager has started. Call this after the member
   * table of that epoch has been accepted, which demotes this node.
   */
  superseded(epoch: Epoch): void {
    const { certificates, renewSession } = this.#options
    this.change(async () => {
      if (this.#identity.manager !== undefined) return
      await certificates.setIdentity({ ...this.#identity, epoch })
      renewSession()
    })
  }

  /** Stops this node's manager and tasks for good, because another machine is this node. */
  copied(why: string): void {
    const { lifecycle, peers, dropTasks, log } = this.#options
    this.#copied = why
    log('error', 'node.expelled', { why })
    dropTasks()
    for (const { nodeId } of peers.list()) peers.disconnect(nodeId)
    this.change(() => lifecycle.close())
  }

  /** Stops following role changes in the member table, because the node is leaving. */
  leave(): void {
    this.#isLeaving = true
  }

  /**
   * Runs a change after all earlier changes have finished. If the disk is full, the change is queued
   * again later, and the promise resolves only when it has succeeded. Any other error terminates the
   * process.
   */
  change(run: () => Promise<void>, { isRetry } = { isRetry: false }): Promise<void> {
    const { isClosing, clock, log, onFatal } = this.#options
    return new Promise((resolve) => {
      const retry = (): void => {
        if (!isClosing()) resolve(this.change(run, { isRetry: true }))
      }
      this.#lastChange = this.#lastChange.then(run).then(resolve, (error: unknown) => {
        if (!hasCode(error, 'disk-full')) return resolve(isClosing() ? undefined : onFatal(error))
        if (!isRetry) log('warn', 'node.change-postponed', { reason: reasonOf(error) })
        clock.after(diskRetryMs, retry)
      })
    })
  }

  /** Handles the response that a manager sends when this node opens a session. */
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
    // The table comes first, so that a locked manager is demoted while its own epoch is still known.
    if (welcome.table.length > 0) trust.take(welcome.table)
    if (epoch.id !== this.#identity.epoch?.id) {
      this.change(() => certificates.setIdentity({ ...this.#identity, epoch }))
    }
    rotation.setMaxAge(welcome.keyMsMax)
    this.change(() => certificates.takeCertificate(certificate))
    if (this.#isRejectedAsManager && this.#isStillManager()) {
      this.#isRejectedAsManager = false
      this.reconnect()
    }
    if (managerCertificate === undefined || this.#identity.manager !== undefined) return
    if (trust.member(this.#identity.nodeId)?.role !== 'manager') return
    this.change(() => this.#becomeManager(managerCertificate))
  }

  /** Updates connections, keys and this node's role after the member table has changed. */
  followTable(): void {
    const { trust, certificates, rotation, lifecycle, onFatal } = this.#options
    this.#options.followConnections()
    if (this.#isLeaving || this.#copied !== undefined) return
    rotation.followTable().catch((error: unknown) => {
      // The old key is erased after the next change of the table, or at the next start.
      if (!hasCode(error, 'disk-full')) onFatal(error)
    })
    this.change(() => certificates.followClusterKey())
    const { nodeId, manager } = this.#identity
    const member = trust.member(nodeId)
    // The node may have been demoted while it was offline, and even promoted again with a new Raft
    // member ID.
    const isOver = manager !== undefined && !this.#isStillManager()
    // Do not create new keys for a manager whose keys are unreadable. New keys could not decrypt
    // its old Raft log, so the manager would forget how it has voted.
    const hasKeys = lifecycle.keys !== undefined || manager !== undefined
    if (member === undefined) this.#expel(`this node (${nodeId}) was removed from the cluster`)
    else if (member.role === 'manager' && !hasKeys) this.change(() => this.#prepareManager())
    else if ((member.role === 'worker' || isOver) && hasKeys) {
      // Setting the files aside loses nothing, so it does not have to wait for the unlock key.
      const isSuperseded = (trust.table()?.epoch ?? 1) > (this.managerEpoch?.counter ?? Infinity)
      if (isSuperseded || !lifecycle.isLocked) this.change(() => this.#stepDown({ isSuperseded }))
    }
  }

  /**
   * Handles a manager's rejection of this node's identity. `isFinal` is set if the leader rejected
   * the node, or if two agents are running as this node.
   */
  refused(by: NodeId, error: CodedError, isFinal: boolean): void {
    const { rotation, lifecycle, askEpoch, log } = this.#options
    if (error.detail['isRecovered'] === true) return askEpoch(by)
    // The rejection is probably about the manager key, which this node is about to give up.
    if (this.#isSteppingDown) return
    if (isFinal) return this.#expel(error.message)
    if (rotation.hasNext()) {
      // A key rotation is in progress, so try this node's other key. The cluster may already have
      // recorded the new key, although this node has not yet received the updated member table.
      const isAnother = rotation.refused()
      this.#disconnectAll()
      if (isAnother) return
    }
    const isManager = this.#identity.manager !== undefined && lifecycle.keys?.isLocked === false
    if (isManager && !this.#isRejectedAsManager) {
      // The node may have been demoted while it was offline. Reconnect as a worker to receive the
      // current member table.
      this.#isRejectedAsManager = true
      log('info', 'manager.doubted', { by, reason: error.message })
      this.reconnect()
      return
    }
    this.#refusers.add(by)
    this.managerTrouble = error.message
    // The node treats itself as expelled only if a majority of the managers reject it. One
    // rejection is not enough, because that manager may have outdated state or belong to another
    // epoch of the cluster.
    if (this.#refusers.size * 2 > this.#otherManagers().length) this.#expel(error.message)
  }

  /**
   * Called when Raft stops this node's manager because it was removed, is outdated or was
   * superseded.
   */
  managerStopped(reason: StopReason): void {
    const { lifecycle, log, renewSession } = this.#options
    const { nodeId, manager } = this.#identity
    const member = manager?.memberId ?? nodeId
    const why = explainStop(reason, member)
    // A removal is part of a demotion, which needs no action from the operator.
    const level = reason.type === 'removed' ? 'info' : 'error'
    log(level, 'manager.stopped', { fate: reason.type, member, why })
    this.change(async () => {
      if (lifecycle.manager === undefined) return
      await lifecycle.close()
      if (!this.#isStillManager())
        await this.#stepDown({ isSuperseded: reason.type === 'superseded' })
      else if (reason.type !== 'removed') this.managerTrouble = why
      renewSession()
    })
  }

  /** Reopens all connections and the session, so that peers see this node's changed identity. */
  reconnect(): void {
    this.#disconnectAll()
    this.#options.renewSession()
  }

  get #identity(): NodeIdentity {
    return this.#options.certificates.identity
  }

  /**
   * Creates this node's manager keys after a promotion. The node receives the certificate for these
   * keys from a manager when it next opens a session.
   */
  async #prepareManager(): Promise<void> {
    await this.#options.lifecycle.makeKeys()
    this.#options.renewSession()
  }

  async #becomeManager(certificate: Uint8Array): Promise<void> {
    const { trust, certificates, lifecycle, openManager, log } = this.#options
    const { nodeId, manager } = this.#identity
    const member = trust.member(nodeId)
    if (manager !== undefined || member?.role !== 'manager') return
    // A demotion has deleted the key for which this certificate was issued.
    if (lifecycle.keys === undefined) return
    const memberId = memberIdOf(member)
    const epoch = present(this.#identity.epoch, 'the epoch of the cluster')
    await lifecycle.beginLog(joinState(epoch))
    await certificates.setIdentity({ ...this.#identity, manager: { certificate, memberId } })
    await openManager({})
    this.reconnect()
    log('info', 'manager.opened', { node: nodeId, member: memberId })
  }

  /**
   * Handles a demotion. The manager's log and keys are removed once Raft has removed this member. If
   * the cluster was recovered without this manager, they are set aside immediately instead, because
   * the log may hold changes that the cluster has lost.
   */
  async #stepDown({ isSuperseded }: { readonly isSuperseded: boolean }): Promise<void> {
    const { certificates, lifecycle, followLock, log } = this.#options
    // Several changes of the table may have requested the same demotion.
    const isManager = this.#identity.manager !== undefined
    if (!isManager && lifecycle.keys === undefined) return
    if (!isSuperseded) {
      await lifecycle.awaitRelease()
      await lifecycle.manager?.handOver()
    }
    this.#isSteppingDown = true
    await lifecycle.close()
    await lifecycle.demote({
      isKept: isSuperseded && isManager,
      saveAsWorker: () => {
        const { manager: _manager, ...worker } = this.#identity
        return certificates.setIdentity(worker)
      },
    })
    await followLock()
    this.#isSteppingDown = false
    this.#isRejectedAsManager = false
    this.managerTrouble = undefined
    this.reconnect()
    log('info', 'manager.closed', { node: this.#identity.nodeId })
  }

  /**
   * Marks the node as expelled and stops its tasks, which the cluster has rescheduled on other
   * nodes.
   */
  #expel(why: string): void {
    if (this.#expelled !== undefined || this.#copied !== undefined) return
    this.#expelled = `${why}; this node no longer runs tasks; unless another machine has replaced it, run "agent join --readmit TOKEN" here to rejoin with the same node ID; to rejoin as a new node, run "agent leave --force" here, which erases the keys and cluster state on this node, and join again`
    this.#options.log('error', 'node.expelled', { why: this.#expelled })
    this.#options.dropTasks()
  }

  #disconnectAll(): void {
    const { peers } = this.#options
    const ids = [...peers.list().map(({ nodeId }) => nodeId), ...this.#otherManagers()]
    for (const nodeId of new Set(ids)) peers.disconnect(nodeId)
    this.followTable()
  }

  /**
   * Reports whether the member table lists this node as a manager with its current Raft member ID.
   */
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
    'demote the node and promote it again; if that fails, run "agent leave --force" here, which removes the task containers and erases the cluster state on this node, and join again'
  return {
    removed: `this manager (Raft member ${member}) was removed from the managers: ${remedy}`,
    outdated: `the managers know of another start of this manager (Raft member ${member}): its state directory was copied or restored from an older copy, so it may have forgotten a vote; ${remedy}`,
    superseded:
      'the cluster was recovered without this manager, so changes that only this manager knows are not in the cluster; it becomes a worker when it reaches an upgraded manager; if it does not, run "agent leave --force" here, which erases those changes and removes the task containers on this node, and join again',
  }[type]
}
