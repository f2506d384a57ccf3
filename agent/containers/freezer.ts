// Freezes the containers of either runtime through the cgroup freezer. `docker pause` is not used,
// because Docker marks a paused container as unhealthy until its next successful check.
//
// A file on the tmpfs lists the frozen containers. If the agent is killed during a pause, the next
// agent reads that file and thaws them.

import { asId, type TaskId } from '../../core/base/id.ts'
import {
  readTextIfAny,
  replaceInMemory,
  rmSync,
  writeFileSync,
} from '../../net/linux/kernel-files.ts'
import type { Clock } from '../base/clock.ts'
import type { CgroupDirectory } from './cgroup-usage.ts'

export interface FrozenContainer {
  readonly cgroup: CgroupDirectory
  readonly taskId: TaskId | undefined
}

interface Turn {
  readonly type: 'freeze' | 'exec'
  readonly containerIds: readonly string[]
  readonly ended: Promise<void>
}

/** A health check that a pause has disturbed reports its failure within this time after the pause. */
const aftermathMs = 5_000

export class Freezer {
  readonly #markPath: string | undefined
  readonly #clock: Pick<Clock, 'steadyMs'>
  readonly #frozen = new Set<FrozenContainer>()
  readonly #thawedAtMs = new Map<TaskId | undefined, number>()
  readonly #turns = new Set<Turn>()
  #isClosed = false

  /** Thaws the containers that an earlier agent has left frozen. */
  constructor(markPath: string | undefined, clock: Pick<Clock, 'steadyMs'>) {
    this.#markPath = markPath
    this.#clock = clock
    const marks = markPath === undefined ? '' : readTextIfAny(markPath)
    for (const [, version, id = '', path = ''] of marks.matchAll(/^([12]) (\S*) (.+)$/gm)) {
      const cgroup = { version: version === '1' ? 1 : 2, path } as const
      this.#frozen.add({ cgroup, taskId: asId<TaskId>(id) })
    }
    this.thaw([...this.#frozen])
  }

  /**
   * Keeps freezes and the starts of processes in a container apart. Waits for the earlier turns of
   * the other type, and returns a function that ends this turn. Every turn must have a time limit.
   */
  async takeTurn(type: Turn['type'], containerIds: readonly string[]): Promise<() => void> {
    const earlier = [...this.#turns].filter(
      (turn) => turn.type !== type && turn.containerIds.some((id) => containerIds.includes(id)),
    )
    const { promise, resolve } = Promise.withResolvers<void>()
    const turn = { type, containerIds, ended: promise }
    this.#turns.add(turn)
    await Promise.all(earlier.map(({ ended }) => ended))
    return () => {
      this.#turns.delete(turn)
      resolve()
    }
  }

  /** Asks the kernel to freeze the containers. Call `thaw` afterwards, even if this method throws. */
  freeze(containers: readonly FrozenContainer[]): void {
    if (this.#isClosed) throw new Error('the agent is stopping')
    for (const container of containers) this.#frozen.add(container)
    this.#mark()
    for (const { cgroup } of containers) setFrozen(cgroup, true)
  }

  thaw(containers: readonly FrozenContainer[]): void {
    const thawed = containers.filter((container) => this.#frozen.delete(container))
    if (thawed.length === 0) return
    for (const id of this.#thawedAtMs.keys()) if (!this.wasFrozen(id)) this.#thawedAtMs.delete(id)
    for (const { cgroup, taskId } of thawed) {
      setFrozen(cgroup, false)
      this.#thawedAtMs.set(taskId, this.#clock.steadyMs())
    }
    this.#mark()
  }

  /** Reports whether the task's container is frozen or has just been thawed. */
  wasFrozen(id: TaskId | undefined): boolean {
    const agoMs = this.#clock.steadyMs() - (this.#thawedAtMs.get(id) ?? -Infinity)
    return agoMs < aftermathMs || [...this.#frozen].some(({ taskId }) => taskId === id)
  }

  /** Reports whether this freezer still holds all of the containers. */
  holds(containers: readonly FrozenContainer[]): boolean {
    return containers.every((container) => this.#frozen.has(container))
  }

  close(): void {
    this.#isClosed = true
    this.thaw([...this.#frozen])
  }

  #mark(): void {
    if (this.#markPath === undefined) return
    const lines = [...this.#frozen].map(
      ({ cgroup, taskId = '' }) => `${cgroup.version} ${taskId} ${cgroup.path}\n`,
    )
    if (lines.length === 0) rmSync(this.#markPath, { force: true })
    else replaceInMemory(this.#markPath, lines.join(''))
  }
}

function setFrozen({ version, path }: CgroupDirectory, isFrozen: boolean): void {
  try {
    if (version === 1) writeFileSync(`${path}/freezer.state`, isFrozen ? 'FROZEN' : 'THAWED')
    else writeFileSync(`${path}/cgroup.freeze`, isFrozen ? '1' : '0')
  } catch (error) {
    // The cgroup is gone if the container has exited.
    if (isFrozen && readTextIfAny(`${path}/cgroup.procs`) !== '') throw error
  }
}
