// Reads the results of failing health checks while a task is starting. An executor reports only
// changes of the health status, and a starting task fails its checks without such a change, so this
// file polls. Polling stops as soon as the container is no longer starting.

import { CodedError } from '../../core/base/error.ts'
import type { TaskId } from '../../core/base/id.ts'
import type { FailedCheck } from '../../core/object/failed-check.ts'
import type { Clock } from '../base/clock.ts'
import type { CheckState, Executor } from '../containers/executor.ts'

export interface HealthWatchOptions {
  readonly executor: Pick<Executor, 'health'>
  readonly clock: Pick<Clock, 'sleep'>
  /** Ends all polling. */
  readonly signal: AbortSignal
  /** Called after each poll that finds a failed check, even if the result has not changed. */
  readonly onFailed: (taskId: TaskId, check: FailedCheck) => void
  readonly onBug: (error: unknown) => void
}

const pauseMsMin = 500
/** Docker's default interval between two checks of a starting container. */
const pauseMsMax = 5_000

export class HealthWatch {
  readonly #options: HealthWatchOptions
  readonly #followed = new Set<TaskId>()

  constructor(options: HealthWatchOptions) {
    this.#options = options
  }

  /** Polls the health of the task's container for as long as the container is starting. */
  follow(taskId: TaskId): void {
    if (this.#followed.has(taskId)) return
    const { signal, onBug } = this.#options
    this.#followed.add(taskId)
    this.#poll(taskId)
      .catch((error: unknown) => signal.aborted || onBug(error))
      .finally(() => this.#followed.delete(taskId))
  }

  /** Reads the health once. Returns undefined if the container or the engine is gone. */
  async read(taskId: TaskId): Promise<CheckState | undefined> {
    const { executor, signal } = this.#options
    try {
      return await executor.health(taskId, signal)
    } catch (error) {
      if (error instanceof CodedError) return undefined
      throw error
    }
  }

  async #poll(taskId: TaskId): Promise<void> {
    const { clock, signal, onFailed } = this.#options
    for (let pauseMs = pauseMsMin; ; pauseMs = Math.min(pauseMs * 1.5, pauseMsMax)) {
      await clock.sleep(pauseMs, signal)
      const found = await this.read(taskId)
      if (found?.state !== 'running' || found.health !== 'starting') return
      if (found.failedCheck !== undefined) onFailed(taskId, found.failedCheck)
    }
  }
}
