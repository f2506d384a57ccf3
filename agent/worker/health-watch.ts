// Reads the results of failing health checks while a task is starting. An executor reports only
// changes of the health status, and a starting task fails its checks without such a change, so this
// file polls. Polling stops as soon as the container is no longer starting. This file also gives a
// container whose checks failed during a pause for a copy or backup the time for another check.

import { CodedError } from '../../core/base/error.ts'
import type { TaskId } from '../../core/base/id.ts'
import { nsPerMs } from '../../core/base/time.ts'
import type { FailedCheck } from '../../core/object/failed-check.ts'
import type { HealthConfig } from '../../core/object/service.ts'
import type { Clock } from '../base/clock.ts'
import type { CheckState, ContainerHealth, Executor, NamedVolumes } from '../containers/executor.ts'

export interface HealthWatchOptions {
  readonly executor: Pick<Executor, 'health'> & {
    readonly volumes: Pick<NamedVolumes, 'wasFrozen'>
  }
  readonly clock: Pick<Clock, 'sleep'>
  /** Ends all polling. */
  readonly signal: AbortSignal
  /** Called after each poll that finds a failed check, even if the result has not changed. */
  readonly onFailed: (taskId: TaskId, check: FailedCheck) => void
  readonly checkOf: (taskId: TaskId) => HealthConfig | undefined
  /** Called if a container that `excuse` has excused is still unhealthy after another check. */
  readonly onUnhealthy: (taskId: TaskId, check: FailedCheck | undefined) => void
  readonly onBug: (error: unknown) => void
}

const pauseMsMin = 500
/** Docker's default interval between two checks of a starting container. */
const pauseMsMax = 5_000
/** The default interval and the default timeout of a health check. */
const checkMsDefault = 30_000
/** Limits the wait for the end of a pause, because pauses may follow each other closely. */
const thawPollsMax = 240

export class HealthWatch {
  readonly #options: HealthWatchOptions
  readonly #followed = new Set<TaskId>()
  readonly #excused = new Map<TaskId, AbortController>()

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

  /** Handles a health status. Returns true if it must be ignored because a pause may be the cause. */
  excuse(taskId: TaskId, health: ContainerHealth): boolean {
    const { executor, signal, onBug } = this.#options
    this.#excused.get(taskId)?.abort()
    if (health !== 'unhealthy' || !executor.volumes.wasFrozen(taskId)) return false
    const outdated = new AbortController()
    const ended = AbortSignal.any([signal, outdated.signal])
    this.#excused.set(taskId, outdated)
    this.#recheck(taskId, ended)
      .catch((error: unknown) => ended.aborted || onBug(error))
      .finally(() => this.#excused.get(taskId) === outdated && this.#excused.delete(taskId))
    return true
  }

  async #recheck(taskId: TaskId, signal: AbortSignal): Promise<void> {
    const { executor, clock, checkOf, onUnhealthy } = this.#options
    for (let polls = 0; polls < thawPollsMax && executor.volumes.wasFrozen(taskId); polls++) {
      await clock.sleep(pauseMsMin, signal)
    }
    const { intervalNs = 0, timeoutNs = 0 } = checkOf(taskId) ?? {}
    for (const ns of [intervalNs, timeoutNs])
      await clock.sleep(ns / nsPerMs || checkMsDefault, signal)
    const found = await this.read(taskId)
    signal.throwIfAborted()
    if (found?.state === 'running' && found.health === 'unhealthy') {
      onUnhealthy(taskId, found.failedCheck)
    }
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
