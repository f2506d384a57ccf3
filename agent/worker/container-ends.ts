// Container ends: that the first process of a container is gone, heard from the kernel. The engine gives its
// address to the next container, and tells us late or, across its own restart, not at all. That the engine is away
// says nothing: containers may outlive it.

import { existsSync } from 'node:fs'
import { CodedError } from '../../core/base/error.ts'
import type { TaskId } from '../../core/base/id.ts'
import type { ContainerStatus } from '../../core/object/task.ts'
import { watchProcessEnd } from '../../net/linux/process-end.ts'
import { readTextIfAny } from '../../net/linux/text-file.ts'
import type { Clock } from '../base/clock.ts'

export interface ContainerEndsOptions {
  readonly clock: Pick<Clock, 'after'>
  readonly onEnd: (taskId: TaskId, pid: number) => void
}

/** Where the kernel does not tell (before Linux 5.3): less than an engine needs to start the next container. */
const lookMs = 100

export class ContainerEnds {
  readonly #options: ContainerEndsOptions
  readonly #watches = new Map<TaskId, () => void>()
  /** Until a container was found by its pid, the engine's pids may be those of another namespace. */
  #arePidsOurs = false

  constructor(options: ContainerEndsOptions) {
    this.#options = options
  }

  /** The engine says that this runs. If that is no longer true, `onEnd` is called at once. */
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

  close(): void {
    for (const taskId of this.#watches.keys()) this.#forget(taskId)
  }

  #forget(taskId: TaskId): void {
    this.#watches.get(taskId)?.()
    this.#watches.delete(taskId)
  }

  #follow(pid: number, onEnd: () => void): () => void {
    try {
      return watchProcessEnd(pid, onEnd) ?? this.#poll(pid, onEnd)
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

/** Needs no descriptor, so that an agent which has none left takes nobody for dead. */
function isGone(pid: number): boolean {
  return !existsSync(`/proc/${pid}`)
}
