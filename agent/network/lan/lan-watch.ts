// Checks the macvlan interfaces of this node's running tasks. Two tasks can have passed their probes while
// their LAN was split, for example while a switch was starting. One of them then has to give way.

import { CodedError } from '../../../core/base/error.ts'
import type { TaskId } from '../../../core/base/id.ts'
import type { Log } from '../../../core/base/log-record.ts'
import { contestRankBytes } from '../../../core/machine/lan-contest.ts'
import { isLanSide, lanSideOf } from '../../../core/object/lan.ts'
import { existsSync } from '../../../net/linux/kernel-files.ts'
import { hasErrno } from '../../../net/native/ffi.ts'
import type { Clock } from '../../base/clock.ts'
import type { Executor, Started } from '../../containers/executor.ts'
import { LanInterface, removeLanRoutes } from './lan-interface.ts'

export interface LanWatchOptions {
  readonly clock: Clock
  readonly log: Log
  readonly runtime: Executor['kind']
  /** Called at every check until the container has ended. */
  readonly onLost: (taskId: TaskId, reason: string) => void
}

const checkMs = 3_000
/** A dispute between two tasks ends within this many checks, and needs no operator. */
const disputesMin = 6

interface Watched {
  readonly taskId: TaskId
  readonly pid: number
  readonly link: LanInterface
  disputeCount: number
}

export class LanWatch {
  readonly #options: LanWatchOptions
  readonly #watched = new Set<Watched>()
  #cancel: (() => void) | undefined

  constructor(options: LanWatchOptions) {
    this.#options = options
  }

  follow(taskId: TaskId, { container: { pid }, endpoints }: Started): void {
    const { clock, runtime } = this.#options
    if (this.#watched.values().some((each) => each.taskId === taskId && each.pid === pid)) return
    this.ended(taskId)
    for (const nodeSide of endpoints.filter(({ networkId }) => !isLanSide(networkId))) {
      const lanSide = endpoints.find(({ networkId }) => networkId === lanSideOf(nodeSide.networkId))
      if (lanSide === undefined) continue
      const rank = clock.randomBytes(contestRankBytes)
      this.#attempt(() => {
        const link = new LanInterface({
          pid,
          lanSide,
          nodeSide,
          rank,
          isRemovedAtExit: runtime === 'embedded',
        })
        this.#watched.add({ taskId, pid, link, disputeCount: 0 })
        this.#schedule()
        link.check()
      })
    }
  }

  ended(taskId: TaskId): void {
    for (const each of this.#watched) {
      if (each.taskId === taskId && this.#watched.delete(each))
        this.#attempt(() => each.link.close({ hasExited: true }))
    }
  }

  /** Removes the routes of all containers that are not followed. */
  sweep(): void {
    this.#attempt(() => removeLanRoutes([...this.#watched].map(({ link }) => link.address)))
  }

  /** Leaves the interfaces and routes to the next agent. */
  close(): void {
    this.#cancel?.()
    for (const { link } of this.#watched) link.close({ hasExited: false })
    this.#watched.clear()
  }

  #schedule(): void {
    if (this.#watched.size === 0) return
    this.#cancel ??= this.#options.clock.after(checkMs, () => {
      this.#cancel = undefined
      for (const each of this.#watched) this.#attempt(() => this.#check(each))
      this.#schedule()
    })
  }

  #check(watched: Watched): void {
    const { taskId, pid, link } = watched
    // No event reports an exit while the engine is down.
    if (!existsSync(`/proc/${pid}/ns/net`)) return this.ended(taskId)
    const verdict = link.check()
    watched.disputeCount = verdict.type === 'disputed' ? watched.disputeCount + 1 : 0
    if (verdict.type === 'lost') this.#options.onLost(taskId, verdict.reason)
    if (verdict.type === 'disputed' && watched.disputeCount % disputesMin === 0) {
      const reason = `the device ${verdict.mac} also has ${link.address}`
      this.#options.log('error', 'lan.address-conflict', { task: taskId, reason })
    }
  }

  #attempt(act: () => void): void {
    try {
      act()
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
      const level = hasErrno(error, 'ENOENT', 'ESRCH', 'ENETUNREACH') ? 'debug' : 'warn'
      this.#options.log(level, 'lan.check-failed', { reason: error.message })
    }
  }
}
