// Checks the devices of this node's tasks, and passes the verdicts of core/machine/device-checks.ts to the
// worker. While no running task has a device, the watch has no timer and does no I/O.

import { equal } from '../../core/base/equal.ts'
import { CodedError, hasCode, reasonOf } from '../../core/base/error.ts'
import type { TaskId } from '../../core/base/id.ts'
import {
  type DeviceRecord,
  type DeviceVerdict,
  deviceCheckMs,
  deviceSlotOf,
  judgeDevices,
  newRecord,
  observe,
  type Sightings,
  startObstacle,
} from '../../core/machine/device-checks.ts'
import { isRunning, mustEnd, type TaskDriver } from '../../core/machine/task-driver.ts'
import type { WorkerMachine } from '../../core/machine/worker.ts'
import { formatDeviceFault } from '../../core/object/device-fault.ts'
import { isEnded, type Task } from '../../core/object/task.ts'
import { formatTaskWait } from '../../core/object/task-wait.ts'
import type { Clock } from '../base/clock.ts'

/** The machine's devices, and the place in which the records outlast the agent. */
export interface DevicePort {
  readonly probe: (paths: readonly string[]) => Promise<Sightings>
  readonly load: () => readonly DeviceRecord[]
  readonly save: (records: readonly DeviceRecord[]) => void
}

export interface DeviceWatchOptions extends DevicePort {
  readonly machine: Pick<WorkerMachine, 'drivers' | 'hasManager'>
  readonly clock: Pick<Clock, 'after' | 'sleep' | 'bootMs'>
  readonly signal: AbortSignal
  /** Expands the templates in a task's mounts. */
  readonly expand: (task: Task) => Task
  readonly onChecked: (taskId: TaskId, verdict: DeviceVerdict) => void
  /** An empty reason ends the wait. */
  readonly onWait: (taskId: TaskId, reason: string) => void
  readonly onBug: (error: unknown) => void
}

/** The kernel disconnects a device's users before it removes the device file. */
const removalMs = 200
/** After this wait, a task returns to the scheduler, because another node may have the device. */
const assignedWaitMsMax = 10_000

export class DeviceWatch {
  readonly #options: DeviceWatchOptions
  /** The records in the order of their creation. */
  #records: readonly DeviceRecord[]
  #cancelTimer: (() => void) | undefined

  constructor(options: DeviceWatchOptions) {
    this.#options = options
    this.#records = options.load()
    options.signal.addEventListener('abort', () => this.#cancelTimer?.())
  }

  /**
   * Runs an operation when the task's devices permit it, and records them for the new container. An error
   * for which a device is to blame has the detail `isDeviceAbsent`.
   */
  async during<Result>(
    task: Task,
    { operation, signal }: { operation: 'prepare' | 'start' | 'restart'; signal: AbortSignal },
    run: () => Promise<Result>,
  ): Promise<Result> {
    if (newRecord(task, undefined).devices.length === 0) return await run()
    const { clock } = this.#options
    // A task that counts as running cannot wait, so its replacement does.
    const record = await (operation === 'restart' ? this.#renew(task) : this.#await(task, signal))
    if (operation !== 'prepare') this.#put({ ...record, startedAtMs: clock.bootMs() })
    try {
      return await run()
    } catch (error) {
      const after = await this.#observe(record)
      // A runtime needs only the bind sources to create a container.
      const devices = after.devices.filter(({ isBind }) => isBind || operation !== 'prepare')
      const { fault, isExcused } = judgeDevices(task, { ...after, devices }, clock.bootMs())
      if (!isExcused || fault === undefined || hasCode(error, 'unavailable')) throw error
      throw deviceError(`${reasonOf(error)}; ${formatDeviceFault(fault)}`)
    } finally {
      this.#checkLater()
    }
  }

  /** Watches the running containers. One without a record is assumed to have the present devices. */
  adopt(restartedId?: TaskId): void {
    for (const { task } of [...this.#options.machine.drivers.values()].filter(isRunning)) {
      if (task.id !== restartedId && this.#recordOf(task.id) !== undefined) continue
      try {
        const record = newRecord(this.#options.expand(task), this.#latestOf(task))
        if (record.devices.length > 0) this.#put(record)
      } catch (error) {
        // A locked manager may lack the labels that the task's templates need.
        if (!(error instanceof CodedError)) throw error
      }
    }
    this.#checkLater()
  }

  /** Reports whether the task has devices, and is not ending anyway. */
  isWatched(taskId: TaskId): boolean {
    return this.#recordOf(taskId) !== undefined && this.#driverOf(taskId) !== undefined
  }

  /** Finds out whether a device is to blame. Call it before the worker learns of the task's failure. */
  async examineFailure(taskId: TaskId): Promise<void> {
    const { clock, signal } = this.#options
    if (!this.isWatched(taskId)) return
    await clock.sleep(removalMs, signal).catch(() => undefined)
    await this.#check(taskId)
  }

  async #await(task: Task, signal: AbortSignal): Promise<DeviceRecord> {
    const { machine, clock, onWait } = this.#options
    for (let waitedMs = 0; ; waitedMs += deviceCheckMs) {
      const record = await this.#renew(task)
      const fault = startObstacle(task, record, clock.bootMs())
      if (fault === undefined) {
        if (waitedMs > 0) onWait(task.id, '')
        return record
      }
      const text = formatDeviceFault(fault)
      const isUnfit = record.devices.some(({ isMissing, isOptional }) => isMissing && !isOptional)
      const isOverdue = waitedMs >= assignedWaitMsMax && fault.state !== 'unstable'
      if (isUnfit && isOverdue && machine.hasManager) throw deviceError(text)
      onWait(task.id, formatTaskWait({ type: 'local', subject: `a device: ${text}` }))
      await clock.sleep(deviceCheckMs, signal)
    }
  }

  async #renew(task: Task): Promise<DeviceRecord> {
    const record = await this.#observe(newRecord(task, this.#latestOf(task)))
    this.#put(record)
    return record
  }

  async #observe(record: DeviceRecord): Promise<DeviceRecord> {
    const seen = await this.#options.probe(record.devices.map(({ path }) => path))
    return observe(record, seen, this.#options.clock.bootMs())
  }

  #checkLater(): void {
    const { clock, signal, onBug } = this.#options
    if (signal.aborted || this.#records.length === 0) return
    this.#cancelTimer ??= clock.after(deviceCheckMs, () => {
      this.#cancelTimer = undefined
      for (const { taskId } of this.#records) {
        const driver = this.#options.machine.drivers.get(taskId)
        if (driver === undefined || !isRunning(driver)) continue
        if (driver.operation === undefined) this.#check(taskId).catch(onBug)
        this.#checkLater()
      }
    })
  }

  async #check(taskId: TaskId): Promise<void> {
    const { probe, clock, onChecked } = this.#options
    const seen = await probe(this.#recordOf(taskId)?.devices.map(({ path }) => path) ?? [])
    const [before, driver, nowMs] = [this.#recordOf(taskId), this.#driverOf(taskId), clock.bootMs()]
    if (before === undefined || driver === undefined) return
    const record = observe(before, seen, nowMs)
    const verdict = judgeDevices(driver.task, record, nowMs)
    this.#put(verdict.mustReplace ? { ...record, replacedAtMs: nowMs } : record)
    onChecked(taskId, verdict)
  }

  /** Stores a record, and drops those that neither a task nor its successor needs. */
  #put(record: DeviceRecord): void {
    const { machine, signal, save } = this.#options
    const before = this.#recordOf(record.taskId)
    if (signal.aborted || equal(record, before)) return
    const slots = new Set([...machine.drivers.values()].map(({ task }) => deviceSlotOf(task)))
    const isNeeded = ({ taskId, slot }: DeviceRecord): boolean =>
      slot === record.slot ? this.#driverOf(taskId) !== undefined : slots.has(slot)
    this.#records =
      before === undefined
        ? [...this.#records.filter(isNeeded), record]
        : this.#records.map((each) => (each === before ? record : each))
    save(this.#records)
  }

  #driverOf(taskId: TaskId): TaskDriver | undefined {
    const driver = this.#options.machine.drivers.get(taskId)
    return driver && !isEnded(driver.status.state) && !mustEnd(driver) ? driver : undefined
  }

  #recordOf(id: TaskId): DeviceRecord | undefined {
    return this.#records.find(({ taskId }) => taskId === id)
  }

  #latestOf(task: Task): DeviceRecord | undefined {
    const own = deviceSlotOf(task)
    return this.#recordOf(task.id) ?? this.#records.findLast(({ slot }) => slot === own)
  }
}

function deviceError(text: string): CodedError {
  return new CodedError('not-found', text, { detail: { isDeviceAbsent: true } })
}
