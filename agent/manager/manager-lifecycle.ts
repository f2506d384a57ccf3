// Manager lifecycle: when the manager of this node gets its keys, opens, locks, unlocks and closes. While
// it is open, other nodes may ask what only managers answer.
//
//   worker --promoted--> keys made --certificate--> open --demoted, removed--> closed, keys removed
//                                     locked --unlock--^

import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { present } from '../../core/base/assert.ts'
import { CodedError, hasCode, reasonOf } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { ManagerStatus } from '../../core/object/node.ts'
import type { Restored } from '../../core/raft/types.ts'
import type { Applied } from '../../core/store/change.ts'
import type { NodeIdentity } from '../keys/identity.ts'
import { ManagerKeys } from '../keys/manager-keys.ts'
import { type Damages, isUnreadable } from '../storage/damage.ts'
import { realDisk } from '../storage/disk.ts'
import { type KeyPlace, removeManagerKeys } from '../storage/keystore.ts'
import { forgetStarts } from '../storage/starts.ts'
import { markStateDirectory } from '../storage/state-directory.ts'
import { addHandlers, type Handlers, type HandlerTable, removeHandlers } from './handler-table.ts'
import {
  beginLog,
  type Manager,
  type ManagerOptions,
  openManager,
  type Recovery,
} from './manager.ts'

/**
 * The manager's keys of the folder; undefined where they cannot be read: then this node does not vote, and
 * is a worker for all else.
 */
export async function findManagerKeys(
  place: KeyPlace,
  { damages }: { readonly damages: Damages },
): Promise<ManagerKeys | undefined> {
  try {
    return await ManagerKeys.load(place)
  } catch (error) {
    if (!isUnreadable(error)) throw error
    const path = `${place.directory}/manager.key`
    damages.report({ path, reason: reasonOf(error), remedy: managerRemedy })
    return undefined
  }
}

/** For a manager whose log or keys cannot be read: it may have promised what it does not know any more. */
export const managerRemedy =
  'this manager does not vote, its containers go on; put the file back from a backup of the state folder, or demote this node on another manager and promote it again; the only manager of a cluster comes back with agent uninstall and agent restore'

export interface ManagerLifecycleOptions
  extends Pick<
    ManagerOptions,
    'peers' | 'trust' | 'worker' | 'clock' | 'log' | 'onStopped' | 'onFatal'
  > {
  readonly stateDirectory: string
  /** Absent on a worker. */
  readonly keys: ManagerKeys | undefined
  readonly identity: () => NodeIdentity
  /** Of this node; the manager's come and go. */
  readonly handlers: HandlerTable
  /** What a manager answers besides. */
  readonly managerHandlers: () => readonly Handlers[]
  readonly onApplied: (applied: readonly Applied[]) => void
  /** What its worker may keep on the disk has changed with the lock. */
  readonly onSealed: () => Promise<void>
  /** Others do not take this node for a manager: nothing of it is waited for. */
  readonly isDoubted: () => boolean
  readonly isClosing: () => boolean
}

/** How a manager begins that has no log yet, or is to go on alone. */
export interface ManagerStart {
  readonly initialState?: Restored | undefined
  readonly recovery?: Recovery
}

/** How long raft may take to let this member go. */
const releaseMsMax = 10_000
const resignTries = 3
const pollMs = 50
/** Until keys that could not be sealed, or forgotten, are looked at again. */
const sealAgainMs = 10_000

export class ManagerLifecycle {
  readonly #options: ManagerLifecycleOptions
  #keys: ManagerKeys | undefined
  #manager: Manager | undefined
  /** The log was read up to where the cluster is: what it says of keys is not the past. */
  #isCaughtUp = false
  #lastSealing: Promise<void> = Promise.resolve()
  #cancelSealing: (() => void) | undefined

  constructor(options: ManagerLifecycleOptions) {
    this.#options = options
    this.#keys = options.keys
  }

  /** Undefined while this node is no manager, or a locked one. */
  get manager(): Manager | undefined {
    return this.#manager
  }

  /** The manager's keys; a node that was promoted has them before it is one. */
  get keys(): ManagerKeys | undefined {
    return this.#keys
  }

  get isCaughtUp(): boolean {
    return this.#isCaughtUp
  }

  get isLocked(): boolean {
    return this.#keys?.isLocked === true
  }

  /** True if this manager is to start locked: its keys say so, or already the log. */
  get isLocking(): boolean {
    return (
      this.#keys?.isSealed === true ||
      this.#manager?.machine.view.cluster()?.unlockKey !== undefined
    )
  }

  /** Promoted: makes keys; the certificate for them comes with the next welcome. */
  async makeKeys(): Promise<void> {
    if (this.#keys !== undefined) return
    const place = { disk: realDisk, directory: this.#options.stateDirectory }
    // An agent that ended on its way here may have named its key already, and managers take no second one.
    const earlier = await ManagerKeys.load(place).catch((error: unknown) => {
      if (!isUnreadable(error)) throw error
    })
    this.#keys = earlier?.isLocked === false ? earlier : await ManagerKeys.make(place)
  }

  /** Promoted, and certified: see `beginLog`. */
  async beginLog(initialState: Restored): Promise<void> {
    const { stateDirectory: directory, clock } = this.#options
    const { dataKeys } = present(this.#keys, 'the keys of the manager')
    await beginLog(initialState, { directory, dataKeys, clock })
  }

  /** Opens the log and answers as a manager. Throws what `openManager` does. */
  async open(start: ManagerStart = {}): Promise<Manager> {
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
        if (this.#isCaughtUp && isClusters) this.#followQuietly()
      },
    })
    this.#manager = manager
    addHandlers(parts.handlers, [manager.handlers, ...parts.managerHandlers()])
    manager.host.start()
    void this.#catchUp(manager)
    return manager
  }

  /** Answers as a manager no more; the log and the keys stay. */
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

  /** Removes what a manager has on the disk: its keys, its log, what it knew of its own starts. */
  async clear(): Promise<void> {
    const { stateDirectory } = this.#options
    // Also keys that could not be read.
    await removeManagerKeys({ disk: realDisk, directory: stateDirectory })
    this.#keys = undefined
    rmSync(join(stateDirectory, 'raft'), { recursive: true, force: true })
    await forgetStarts(realDisk, stateDirectory)
    await markStateDirectory(realDisk, { path: stateDirectory, level: 1 })
  }

  /**
   * Seals the manager's keys, and all that they open, as the cluster wants it; resolves when that is on the
   * disk. Throws disk-full; it is tried again by itself then.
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
      // A snapshot that is just coming in keeps the key that it began with.
      if (keys.dataKeys.length > 1) this.#followLater()
    } catch (error) {
      // Closed meanwhile: whoever opens it next goes on.
      if (this.#manager !== manager) return
      if (!hasCode(error, 'disk-full')) return onFatal(error)
      log('error', 'manager.keys-not-sealed', { error: error.message })
      this.#followLater()
      throw error
    }
  }

  #followLater(): void {
    this.#cancelSealing?.()
    this.#cancelSealing = this.#options.clock.after(sealAgainMs, () => this.#followQuietly())
  }

  /** For who does not wait for it: what it may throw was logged. */
  #followQuietly(): void {
    this.followLock().catch(() => undefined)
  }

  /** A manager that leaves is demoted first, so that it does not count for the quorum any more. */
  async resign(): Promise<void> {
    const manager = this.#manager
    if (manager === undefined) return
    for (let tries = resignTries; !(await this.#demoteSelf(manager)) && tries > 0; tries--) {
      await this.#options.clock.sleep(pollMs)
    }
    await this.awaitRelease()
  }

  /** Waits, for a while, until raft has let this member go. */
  async awaitRelease(): Promise<void> {
    const raft = this.#manager?.machine.raft
    if (raft === undefined) return
    const { clock, isDoubted } = this.#options
    const deadlineMs = clock.steadyMs() + releaseMsMax
    const isMember = (): boolean => raft.membership.members.some(({ id }) => id === raft.id)
    // The only member has nobody who could take its place: raft keeps it.
    const isAlone = (): boolean => raft.membership.members.every(({ id }) => id === raft.id)
    const isBound = (): boolean =>
      raft.role !== 'stopped' &&
      !isAlone() &&
      !isDoubted() &&
      (raft.role === 'leader' || isMember())
    while (isBound() && clock.steadyMs() < deadlineMs) await clock.sleep(pollMs)
  }

  /** What this manager knows of that one; undefined if either is none. */
  statusOf(id: NodeId): ManagerStatus | undefined {
    if (this.#manager === undefined) return undefined
    const { machine, leaderClient } = this.#manager
    const memberId = machine.view.get('node', id)?.memberId
    const member = machine.raft.membership.members.find((each) => each.id === memberId)
    if (member === undefined) return undefined
    const isReachable = leaderClient.isReachable(member.id)
    return {
      isLeader: machine.raft.leaderId === member.id,
      reachability:
        isReachable === undefined ? 'unknown' : isReachable ? 'reachable' : 'unreachable',
      address: member.address,
    }
  }

  /** True if it is done, or needs not be; false if the node was changed meanwhile. */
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
      // That it leaves may still be on its way into the log.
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
        this.#followQuietly()
        return
      } catch (error) {
        if (!(error instanceof CodedError)) return onFatal(error)
        await clock.sleep(pollMs)
      }
    }
  }
}
