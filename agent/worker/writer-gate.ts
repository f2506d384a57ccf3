// Makes the last check for a second writer, immediately before the container of a task starts.
//
// A task enters the gate before its check, and leaves when it has started or has to wait. It is compared
// with the tasks that entered earlier, and with a list of containers that is made after its entry. Of two
// simultaneous starts, the later one therefore always sees the earlier one, and no lock is needed.

import { CodedError } from '../../core/base/error.ts'
import type { TaskId } from '../../core/base/id.ts'
import { isStray, mayBeRival, rivalWait, strayWait } from '../../core/machine/second-writers.ts'
import type { TaskDriver } from '../../core/machine/task-driver.ts'
import type { Task } from '../../core/object/task.ts'
import { formatTaskWait, type TaskWait } from '../../core/object/task-wait.ts'
import { isDirectoryName } from '../../core/object/volume/volume.ts'
import { locationOf } from '../../core/spec/aliased-writers.ts'
import { writtenData } from '../../core/spec/writers.ts'
import { untilAborted } from '../../net/base/abort.ts'
import {
  type LocatedData,
  listWriting,
  locateData,
  placeOf,
  type WritingContainer,
} from '../containers/data-writers.ts'
import type { WriterWatch, WriterWatchOptions } from './writer-watch.ts'

export interface WriterGateOptions
  extends Pick<WriterWatchOptions, 'machine' | 'executor' | 'clock'> {
  readonly watch: WriterWatch
}

/** No event announces that a user has changed a link, so a waiting task also checks at this interval. */
const recheckMs = 15_000

export class WriterGate {
  readonly #options: WriterGateOptions
  readonly #entered = new Map<TaskId, Task>()

  constructor(options: WriterGateOptions) {
    this.#options = options
  }

  /**
   * Resolves when the task may start. Its templates must be expanded. `onWait` receives the reason for
   * a wait, and '' when that wait ends. The caller must call `leave` in any case.
   */
  async enter(task: Task, signal: AbortSignal, onWait: (reason: string) => void): Promise<void> {
    const { watch, clock } = this.#options
    // The container of an earlier task may also hold the replica's address.
    const hasHistory = task.restarts !== undefined || task.keepsImageVolumes === true
    if (writtenData(task.spec).length === 0 && !hasHistory) return
    for (let hasWaited = false; ; hasWaited = true) {
      const [earlier, change] = [[...this.#entered.values()], watch.nextChange]
      this.#entered.set(task.id, task)
      const containers = await untilAborted(watch.examine().catch(blameEngine), signal)
      const wait =
        this.#findStray(task, containers) ??
        (await this.#findRunning(task, containers, signal)) ??
        (await this.#findStarting(task, earlier, signal))
      if (wait === undefined) return hasWaited ? onWait('') : undefined
      this.leave(task.id)
      onWait(formatTaskWait(wait))
      await Promise.race([change, clock.sleep(recheckMs, signal)])
    }
  }

  leave(id: TaskId): void {
    this.#entered.delete(id)
  }

  /** Implements `TaskControl.locate`. */
  async locate(locations: readonly string[], signal: AbortSignal): Promise<readonly LocatedData[]> {
    const { machine, executor } = this.#options
    const host = executor.volumeHost()
    const all = await host.containers(signal)
    const containers = await listWriting(host, { all, live: machine.running() }, signal)
    const found: LocatedData[] = []
    for (const location of locations)
      found.push(await locateData(host, { location, containers }, signal))
    return found
  }

  #findStray(task: Task, containers: readonly WritingContainer[]): TaskWait | undefined {
    const { drivers } = this.#options.machine
    return containers
      .filter((each) => isStray(each, drivers))
      .flatMap((each) => strayWait(task, each, drivers) ?? [])[0]
  }

  async #findRunning(
    task: Task,
    all: readonly WritingContainer[],
    signal: AbortSignal,
  ): Promise<TaskWait | undefined> {
    const host = this.#options.executor.volumeHost()
    const rivals = new Map(all.map(({ id, taskId }) => [id, this.#rivalOf(task, taskId)]))
    const containers = all.filter(({ id, writes }) => writes.length > 0 && rivals.get(id))
    for (const source of containers.length === 0 ? [] : writtenData(task.spec)) {
      const location = locationOf(task.spec, source)
      const { writers } = await locateData(host, { location, containers }, signal)
      for (const { containerId, source: otherSource, isMoved } of writers) {
        const rival = rivals.get(containerId)
        const wait = rival && rivalWait(task, rival, { source, otherSource, isMoved })
        if (wait !== undefined) return wait
      }
    }
    return undefined
  }

  async #findStarting(
    task: Task,
    earlier: readonly Task[],
    signal: AbortSignal,
  ): Promise<TaskWait | undefined> {
    let own: ReadonlyMap<string, string> | undefined
    for (const other of earlier) {
      const rival = this.#rivalOf(task, other.id)
      if (rival === undefined) continue
      own ??= await this.#sourcesByPlace(task, signal)
      for (const [place, otherSource] of await this.#sourcesByPlace(other, signal)) {
        const source = own.get(place)
        const wait = source && rivalWait(task, rival, { source, otherSource, isMoved: false })
        if (wait) return wait
      }
    }
    return undefined
  }

  async #sourcesByPlace({ spec }: Task, signal: AbortSignal): Promise<ReadonlyMap<string, string>> {
    const host = this.#options.executor.volumeHost()
    const sources = new Map<string, string>()
    for (const source of writtenData(spec)) {
      const place = await placeOf(host, locationOf(spec, source), signal)
      if (place !== undefined) sources.set(place, source)
    }
    return sources
  }

  /** Two ordinary volumes with different names are never the same directory. */
  #rivalOf(task: Task, id: TaskId | undefined): TaskDriver | undefined {
    const other = id && this.#options.machine.drivers.get(id)
    const hasPaths = ({ spec }: Task): boolean =>
      writtenData(spec).some((source) => isDirectoryName(locationOf(spec, source)))
    return other && mayBeRival(task, other) && [task, other.task].some(hasPaths) ? other : undefined
  }
}

/** The task is not at fault if the engine cannot list its containers, so its start is repeated. */
function blameEngine(error: unknown): never {
  if (!(error instanceof CodedError)) throw error
  throw new CodedError('unavailable', error.message, { cause: error })
}
