// Controls the life cycle of this node's manager: creating its keys, and opening, locking,
// unlocking and closing the manager. While the manager is open, the node serves the requests that
// only managers handle.
//
//   worker --promoted--> keys created --certificate--> open --demoted, removed--> closed, keys removed
//                                         locked --unlock--^

import { present } from '../../core/base/assert.ts'
import { CodedError, hasCode, reasonOf } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { ManagerStatus } from '../../core/object/node.ts'
import type { Restored } from '../../core/raft/types.ts'
import type { Applied } from '../../core/store/change.ts'
import type { NodeIdentity } from '../keys/identity.ts'
import { ManagerKeys } from '../keys/manager-keys.ts'
import { type Damage, type Damages, isUnreadable, reasonWithoutRemedy } from '../storage/damage.ts'
import { realDisk } from '../storage/disk.ts'
import type { KeyLocation } from '../storage/keystore.ts'
import {
  beginSettingAside,
  hasManagerFiles,
  releaseManagerFiles,
} from '../storage/manager-files.ts'
import { addHandlers, type Handlers, type HandlerTable, removeHandlers } from './handler-table.ts'
import type { Manager, ManagerOptions, Recovery } from './manager.ts'

/**
 * Loads the manager keys from the state directory. If the keys are unreadable, this function
 * reports the damage and returns undefined. The node then does not vote and acts only as a worker.
 */
export async function findManagerKeys(
  place: KeyLocation,
  { damages }: { readonly damages: Damages },
): Promise<ManagerKeys | undefined> {
  try {
    return await ManagerKeys.load(place)
  } catch (error) {
    if (!isUnreadable(error)) throw error
    damages.report(managerDamage(`${place.directory}/manager.key`, error))
    return undefined
  }
}

/**
 * Describes an unreadable file of a manager, with exactly one piece of advice for the operator. The
 * advice is normally `managerRemedy`. If the error has the code `not-supported` or sets
 * `detail.hasOwnRemedy`, the error's own advice is used instead. An example is a file that a newer
 * agent wrote.
 */
export function managerDamage(defaultPath: string, error: unknown): Damage {
  const detail = error instanceof CodedError ? error.detail : {}
  const path = typeof detail['path'] === 'string' ? detail['path'] : defaultPath
  return hasCode(error, 'not-supported') || detail['hasOwnRemedy'] === true
    ? { path, reason: reasonOf(error), remedy: withoutVote, isOfRole: true }
    : { path, reason: reasonWithoutRemedy(error), remedy: managerRemedy, isOfRole: true }
}

const withoutVote = 'this manager does not vote, but its containers keep running'

/**
 * The advice for a manager whose log or keys are unreadable. Such a manager must not vote, because
 * it may have forgotten earlier votes and acknowledgements.
 */
export const managerRemedy = `${withoutVote}; restore the file from a backup of the state directory, or demote this node from another manager and promote it again; if it is the only manager, the last resort is "agent uninstall" followed by "agent restore", which removes the containers and state of this node, needs a file from "agent backup", and loses all cluster changes made since that backup`

export interface ManagerLifecycleOptions
  extends Pick<
    ManagerOptions,
    'peers' | 'trust' | 'worker' | 'startCpuMs' | 'clock' | 'log' | 'bugs' | 'onStopped' | 'onFatal'
  > {
  readonly stateDirectory: string
  /** The manager keys. They are undefined on a worker. */
  readonly keys: ManagerKeys | undefined
  readonly identity: () => NodeIdentity
  /** The node's handler table. Manager handlers are added on open and removed on close. */
  readonly handlers: HandlerTable
  /** Returns additional handlers that are active only while the manager is open. */
  readonly managerHandlers: () => readonly Handlers[]
  readonly onApplied: (applied: readonly Applied[]) => void
  /** Called when the manager has loaded its snapshot, whose objects `onApplied` does not report. */
  readonly onOpened: () => void
  /**
   * Called after autolock is enabled or disabled. That setting determines which data the worker is
   * allowed to store on disk.
   */
  readonly onSealed: () => Promise<void>
  /**
   * Reports whether other nodes have stopped accepting this node as a manager. If so, the node does
   * not wait for Raft to remove it.
   */
  readonly isDoubted: () => boolean
  readonly isClosing: () => boolean
}

/**
 * Options for opening a manager in two special cases: the manager has no Raft log yet, or it is
 * recovering the cluster without the other managers.
 */
export interface ManagerStart {
  readonly initialState?: Restored | undefined
  readonly recovery?: Recovery
}

/** How long to wait for Raft to remove this member. */
const releaseMsMax = 10_000
const resignTries = 3
const pollMs = 50
/** The delay before another attempt to encrypt the keys or to discard an old data key. */
const sealAgainMs = 10_000

export class ManagerLifecycle {
  readonly #options: ManagerLifecycleOptions
  #keys: ManagerKeys | undefined
  #manager: Manager | undefined
  /**
   * Whether this manager has caught up with the Raft log. Only then are the autolock settings in
   * its store known to be current.
   */
  #isCaughtUp = false
  #lastSealing: Promise<void> = Promise.resolve()
  #cancelSealing: (() => void) | undefined

  constructor(options: ManagerLifecycleOptions) {
    this.#options = options
    this.#keys = options.keys
  }

  /** The open manager. It is undefined while this node is a worker or a locked manager. */
  get manager(): Manager | undefined {
    return this.#manager
  }

  /**
   * The manager keys. After a promotion, the node has these keys even before its `Manager` is
   * opened.
   */
  get keys(): ManagerKeys | undefined {
    return this.#keys
  }

  get isCaughtUp(): boolean {
    return this.#isCaughtUp
  }

  get isLocked(): boolean {
    return this.#keys?.isLocked === true
  }

  /** Whether autolock is enabled, according to either the key file or the cluster state. */
  get isLocking(): boolean {
    return (
      this.#keys?.isSealed === true ||
      this.#manager?.machine.view.cluster()?.unlockKey !== undefined
    )
  }

  /**
   * Creates manager keys after a promotion. This node receives the certificate for these keys from
   * a manager when it next opens a session.
   */
  async makeKeys(): Promise<void> {
    if (this.#keys !== undefined) return
    await this.finishDemotion()
    const place = { disk: realDisk, directory: this.#options.stateDirectory }
    // Reuse existing keys. An interrupted earlier attempt may already have registered its key with
    // the cluster, and the managers would then reject a different key.
    const earlier = await ManagerKeys.load(place).catch((error: unknown) => {
      if (!isUnreadable(error)) throw error
    })
    this.#keys = earlier?.isLocked === false ? earlier : await ManagerKeys.make(place)
  }

  /**
   * Writes the initial Raft log once the promoted node has its certificate. See `beginLog` in
   * manager.ts.
   */
  async beginLog(initialState: Restored): Promise<void> {
    const { stateDirectory: directory, clock } = this.#options
    const { dataKeys } = present(this.#keys, 'the keys of the manager')
    const { beginLog } = await import('./manager.ts')
    await beginLog(initialState, { directory, dataKeys, clock })
  }

  /** Opens the log and starts serving as a manager. Throws the errors of `openManager`. */
  async open(start: ManagerStart = {}): Promise<Manager> {
    // The manager's code is loaded lazily, so that it costs no memory on a worker.
    const { openManager } = await import('./manager.ts')
    const { stateDirectory: directory, identity, ...parts } = this.#options
    const { nodeId, manager: member } = identity()
    const manager = await openManager({
      ...parts,
      directory,
      nodeId,
      memberId: member?.memberId ?? nodeId,
      dataKeys: present(this.#keys, 'the keys of the manager').dataKeys,
      initialState: start.initialState,
      recovery: start.recovery,
      onApplied: (applied) => {
        parts.onApplied(applied)
        const isClusters = applied.some(
          ({ before, after }) => (after ?? before)?.kind === 'cluster',
        )
        if (this.#isCaughtUp && isClusters) this.#followLockInBackground()
      },
    })
    this.#manager = manager
    addHandlers(parts.handlers, [manager.handlers, ...parts.managerHandlers()])
    manager.host.start()
    parts.onOpened()
    void this.#catchUp(manager)
    return manager
  }

  /** Stops serving as a manager. The log and the keys stay on disk. */
  async close(): Promise<void> {
    const manager = this.#manager
    if (manager === undefined) return
    const { handlers, managerHandlers } = this.#options
    this.#manager = undefined
    this.#isCaughtUp = false
    this.#cancelSealing?.()
    removeHandlers(handlers, [manager.handlers, ...managerHandlers()])
    await manager.close()
  }

  /**
   * Turns the closed manager into a worker. `saveAsWorker` must save the node's identity without the
   * manager role. The log and the keys are then removed, or set aside if `isKept` is set.
   */
  async demote(how: {
    readonly isKept: boolean
    readonly saveAsWorker: () => Promise<void>
  }): Promise<void> {
    if (how.isKept) await beginSettingAside(realDisk, this.#options.stateDirectory)
    await how.saveAsWorker()
    this.#keys = undefined
    await this.#releaseFiles()
  }

  /** Completes a demotion that was interrupted. Call this only on a worker. */
  async finishDemotion(): Promise<void> {
    if (await hasManagerFiles(this.#options.stateDirectory)) await this.#releaseFiles()
  }

  async #releaseFiles(): Promise<void> {
    const { stateDirectory, log } = this.#options
    const path = await releaseManagerFiles(realDisk, stateDirectory)
    if (path === undefined) return
    const remedy =
      'the cluster was recovered without this manager, which is now a worker; its old Raft log and keys contain the secrets of the cluster, so delete this directory when you no longer need it'
    log('warn', 'manager.set-aside', { path, remedy })
  }

  /**
   * Applies the cluster's autolock setting to the manager keys and to the data that these keys
   * encrypt. Resolves when the result is on disk. If the disk is full, throws `disk-full` and keeps
   * retrying in the background.
   */
  followLock(): Promise<void> {
    const done = this.#lastSealing.then(() => this.#followLock())
    this.#lastSealing = done.catch(() => undefined)
    return done
  }

  async #followLock(): Promise<void> {
    const [manager, keys] = [this.#manager, this.#keys]
    if (manager?.machine.view.cluster() === undefined || keys === undefined) return
    const { log, onSealed, onFatal } = this.#options
    const wanted = (): Uint8Array | undefined => manager.machine.view.cluster()?.unlockKey
    try {
      if (await keys.followLock(wanted)) {
        log('info', 'manager.keys-sealed', { isLocking: wanted() !== undefined })
        await onSealed()
      }
      await keys.sealData(manager.storage)
      // An old data key is still in use, for example by a snapshot that is being received. Try
      // again later to discard that key.
      if (keys.dataKeys.length > 1) this.#followLater()
    } catch (error) {
      // The manager was closed in the meantime. The work resumes the next time that the manager
      // opens.
      if (this.#manager !== manager) return
      if (!hasCode(error, 'disk-full')) return onFatal(error)
      log('error', 'manager.keys-not-sealed', { error: error.message })
      this.#followLater()
      throw error
    }
  }

  #followLater(): void {
    this.#cancelSealing?.()
    this.#cancelSealing = this.#options.clock.after(sealAgainMs, () =>
      this.#followLockInBackground(),
    )
  }

  /**
   * Runs `followLock` in the background. Errors are ignored here because they have already been
   * logged.
   */
  #followLockInBackground(): void {
    this.followLock().catch(() => undefined)
  }

  /**
   * Demotes this manager before it leaves the cluster, so that it no longer counts toward the
   * quorum.
   */
  async resign(): Promise<void> {
    const manager = this.#manager
    if (manager === undefined) return
    for (let tries = resignTries; !(await this.#demoteSelf(manager)) && tries > 0; tries--) {
      await this.#options.clock.sleep(pollMs)
    }
    await this.awaitRelease()
  }

  /** Waits, with a timeout, until Raft has removed this member. */
  async awaitRelease(): Promise<void> {
    const raft = this.#manager?.machine.raft
    if (raft === undefined) return
    const { clock, isDoubted } = this.#options
    const deadlineMs = clock.steadyMs() + releaseMsMax
    const isMember = (): boolean => raft.membership.members.some(({ id }) => id === raft.id)
    // Raft never removes its only member, because no other member could take over.
    const isAlone = (): boolean => raft.membership.members.every(({ id }) => id === raft.id)
    const isBound = (): boolean =>
      raft.role !== 'stopped' &&
      !isAlone() &&
      !isDoubted() &&
      (raft.role === 'leader' || isMember())
    while (isBound() && clock.steadyMs() < deadlineMs) await clock.sleep(pollMs)
  }

  /**
   * Returns the manager status of a node, or undefined if either that node or this node is not a
   * manager.
   */
  statusOf(id: NodeId): ManagerStatus | undefined {
    if (this.#manager === undefined) return undefined
    const { machine, leaderClient } = this.#manager
    const memberId = machine.view.get('node', id)?.memberId
    const member = machine.raft.membership.members.find((each) => each.id === memberId)
    if (member === undefined) return undefined
    const isReachable = leaderClient.isReachable(member.id)
    return {
      isLeader: machine.raft.leaderId === member.id,
      isVoter: member.isVoter,
      reachability:
        isReachable === undefined ? 'unknown' : isReachable ? 'reachable' : 'unreachable',
      address: member.address,
    }
  }

  /**
   * Demotes this node. Returns true if that succeeded or was unnecessary, and false if the node
   * object changed concurrently.
   */
  async #demoteSelf(manager: Manager): Promise<boolean> {
    const view = await manager.leaderClient.read()
    const node = view.get('node', this.#options.identity().nodeId)
    const managers = [...view.all('node')].filter(({ spec }) => spec.role === 'manager')
    if (node === undefined || node.spec.role === 'worker' || managers.length < 2) return true
    const { id, version, spec } = node
    const worker = { ...spec, role: 'worker' } as const
    try {
      await manager.leaderClient.submit({ type: 'node.update', id, version, spec: worker })
      return true
    } catch (error) {
      // The update that marks this node as leaving may have changed the node's version.
      if (hasCode(error, 'out-of-sequence')) return false
      throw error
    }
  }

  async #catchUp(manager: Manager): Promise<void> {
    const { clock, isClosing, onFatal } = this.#options
    while (this.#manager === manager && !isClosing()) {
      try {
        await manager.leaderClient.read()
        this.#isCaughtUp = true
        this.#followLockInBackground()
        return
      } catch (error) {
        if (!(error instanceof CodedError)) return onFatal(error)
        await clock.sleep(pollMs)
      }
    }
  }
}
