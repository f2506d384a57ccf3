// Uses the kernel to detect that a container's main process has exited. The engine reports an exit
// late, or not at all if the engine restarts. By then, the engine may have given the container's
// address to another container. An unreachable engine does not imply an exit, because containers
// can outlive the engine.

import { CodedError } from '../../core/base/error.ts'
import type { TaskId } from '../../core/base/id.ts'
import type { ContainerStatus } from '../../core/object/task.ts'
import { existsSync, readTextIfAny } from '../../net/linux/kernel-files.ts'
import { watchProcessExit } from '../../net/linux/process-exit.ts'
import type { Clock } from '../base/clock.ts'

export interface ContainerExitWatcherOptions {
  readonly clock: Pick<Clock, 'after'>
  readonly onEnd: (taskId: TaskId, pid: number) => void
}

/**
 * The polling interval on kernels that cannot report process exits (before Linux 5.3). It is short
 * enough to detect an exit before the engine can start another container with the same IP address.
 */
const lookMs = 100

export class ContainerExitWatcher {
  readonly #options: ContainerExitWatcherOptions
  readonly #watches = new Map<TaskId, () => void>()
  /**
   * True once a container's process has been found under the PID that the engine reported. Until
   * then, the engine's PIDs may belong to a different PID namespace than the agent's.
   */
  #arePidsOurs = false

  constructor(options: ContainerExitWatcherOptions) {
    this.#options = options
  }

  /**
   * Watches a container that the engine reports as running. If it has already exited, `onEnd` is
   * called immediately.
   */
  watch(taskId: TaskId, { id, pid }: ContainerStatus): void {
    this.#forget(taskId)
    const onEnd = (): void => this.#options.onEnd(taskId, pid)
    if (!readTextIfAny(`/proc/${pid}/cgroup`).includes(id)) {
      if (this.#arePidsOurs && isGone(pid)) onEnd()
      return
    }
    this.#arePidsOurs = true
    const stop = this.#follow(pid, () => {
      if (this.#watches.get(taskId) !== stop) return
      this.#watches.delete(taskId)
      onEnd()
    })
    this.#watches.set(taskId, stop)
  }

  /** Kills the main process, and with it the container, without the engine. The PID is checked again first. */
  kill(taskId: TaskId, { id, pid }: ContainerStatus): void {
    if (!this.#watches.has(taskId) || !readTextIfAny(`/proc/${pid}/cgroup`).includes(id)) return
    try {
      process.kill(pid, 'SIGKILL')
    } catch {
      // The process has just exited.
    }
  }

  close(): void {
    for (const taskId of this.#watches.keys()) this.#forget(taskId)
  }

  #forget(taskId: TaskId): void {
    this.#watches.get(taskId)?.()
    this.#watches.delete(taskId)
  }

  #follow(pid: number, onEnd: () => void): () => void {
    try {
      return watchProcessExit(pid, onEnd) ?? this.#poll(pid, onEnd)
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
      return this.#poll(pid, onEnd)
    }
  }

  #poll(pid: number, onEnd: () => void): () => void {
    const { clock } = this.#options
    const look = (): void => {
      if (isGone(pid)) onEnd()
      else cancel = clock.after(lookMs, look)
    }
    let cancel = clock.after(0, look)
    return () => cancel()
  }
}

/**
 * Reports whether the process has exited. The check needs no file descriptor, so running out of
 * descriptors cannot make a live process look dead.
 */
function isGone(pid: number): boolean {
  return !existsSync(`/proc/${pid}`)
}
