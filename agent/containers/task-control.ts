// Defines how the API acts on the containers of this node's tasks. The worker implements the interface.

import type { TaskId } from '../../core/base/id.ts'
import type { ContainerStatus, Task } from '../../core/object/task.ts'
import type { LocatedData } from './data-writers.ts'

/** Stops a container with the signal and the timeout that a client has chosen. */
export type StopContainer = (signal: AbortSignal) => Promise<void>

export interface TaskControl {
  /** Whether the engine's containers have been listed and matched with their tasks. */
  readonly hasAdopted: boolean
  readonly tasks: () => readonly Task[]
  readonly running: () => readonly { readonly task: Task; readonly container: ContainerStatus }[]
  /**
   * Stops the task's container and starts the same container again. Resolves to false if the task is
   * not running or is about to stop. If the container cannot start, throws, and the task is replaced.
   */
  readonly restart: (id: TaskId, stop: StopContainer) => Promise<boolean>
  /** Looks up host paths and volumes, in the form VOLUME[/SUBPATH]. */
  readonly locate: (
    locations: readonly string[],
    signal: AbortSignal,
  ) => Promise<readonly LocatedData[]>
  /** Says whether a client is stopping the task's container, whose exit is then not a failure. */
  readonly expectStop: (id: TaskId, isExpected: boolean) => void
}
