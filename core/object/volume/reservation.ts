// A reservation keeps containers away from a volume or a pinned directory on one node, for example
// because the volume is a copy or is being restored.

import type { Task, TaskState, TaskStatus } from '../task.ts'
import { cleanPath, isWithin } from './task-storage.ts'
import { claimsOf, isDirectoryName } from './volume.ts'

export interface Reservation {
  readonly name: string
  /** A clause such as "it is a copy", which follows the volume's name in messages. */
  readonly reason: string
  /** True if the running tasks that use the volume must be stopped too. */
  readonly isStopping?: boolean
}

/** The error of a task that its node has stopped for a reservation. The task is always replaced. */
export const suspendedError = 'stopped for a copy, backup or restore of its volumes'

/** The error of a task whose container a client of the agent's socket has stopped or removed. */
export const clientStopError = 'stopped by a client of the API'

/**
 * Returns the state that users see. A task with one of these errors is stored as `failed`,
 * because the managers have not requested the stop and must replace the task.
 */
export function shownState({ state, error }: TaskStatus): TaskState {
  return state === 'failed' && (error === suspendedError || error === clientStopError)
    ? 'shutdown'
    : state
}

/** Reports whether the source of a mount is the named volume, or is within the named directory. */
export function isSourceOf(source: string, name: string): boolean {
  if (!isDirectoryName(name)) return source === name
  return isDirectoryName(source) && isWithin(cleanPath(source), name)
}

/** Returns the first reservation that covers one of the volume names or host paths. */
export function findReservation(
  reservations: readonly Reservation[],
  sources: readonly string[],
): Reservation | undefined {
  return reservations.find(({ name }) => sources.some((source) => isSourceOf(source, name)))
}

/** Returns the volume names and host paths that a task mounts. */
export function sourcesOf(task: Task): readonly string[] {
  const mounts = task.spec.container.mounts ?? []
  return [...claimsOf(task).map(({ name }) => name), ...mounts.map(({ source = '' }) => source)]
}
