// Defines how a worker sees the volumes of its node. volume-keeper.ts implements the interface.

import type { TaskId } from '../../core/base/id.ts'
import type { Task } from '../../core/object/task.ts'
import type { ListedVolumes } from '../../core/object/volume/listed-volumes.ts'
import type { Reservation } from '../../core/object/volume/reservation.ts'
import type { DataKeeper } from './data-keeper.ts'
import type { Freezer } from './freezer.ts'

/**
 * The named volumes on this node's disks. volume-keeper.ts describes how `prepare` and `start` use
 * them.
 */
export interface NamedVolumes {
  readonly data: Pick<DataKeeper, 'follow' | 'records' | 'whileRemoving'>
  /** Checks the data of tasks, and records data that is seen for the first time. */
  readonly notice: (tasks: readonly Task[], signal: AbortSignal) => Promise<void>
  /** Lists the current volumes. Throws `unavailable` while the engine is unreachable. */
  readonly look: (signal: AbortSignal) => Promise<ListedVolumes>
  /** Yields the list of volumes after each change, until the signal aborts. */
  readonly watch: (signal: AbortSignal) => AsyncIterable<ListedVolumes>
  /**
   * Records that the user has removed these volumes on this node, so that tasks are allowed to
   * create them again. Throws `disk-full`.
   */
  readonly forget: (names: readonly string[]) => Promise<void>
  /** Returns the volumes and pinned directories that tasks, copies or restores have used on this node. */
  readonly usedNames: () => readonly string[]
  /** Returns the path of a pinned directory, or of the directory to which a listed volume is bound. */
  readonly hostPathOf: (name: string) => string | undefined
  /** Returns the engine's directory with a volume's files, unless they are mounted only on demand. */
  readonly directoryOf: (name: string) => string | undefined
  /** Returns the volumes and directories that containers must not use and users must not remove. */
  readonly reservations: () => readonly Reservation[]
  /** Ends the reservation of a copy that the user has abandoned. Throws `disk-full`. */
  readonly unreserve: (name: string) => Promise<void>
  /** Reports whether a pause for a copy or backup may have just failed the task's health check. */
  readonly wasFrozen: (id: TaskId) => boolean
  readonly freezer: Pick<Freezer, 'takeTurn'>
}
