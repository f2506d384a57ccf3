// The worker state machine keeps this node's containers in the state that the managers have assigned. Its
// events are assignments and container events. Its effects are executor operations, status reports,
// and the ports and host names to serve. It never reads a clock and never waits.

import { unreachable } from '../base/assert.ts'
import { defined } from '../base/defined.ts'
import { equal } from '../base/equal.ts'
import type { TaskId } from '../base/id.ts'
import { limits } from '../base/limits.ts'
import { lateBootMsMax } from '../control/dropouts.ts'
import { fileReferences } from '../dispatch/files.ts'
import type { Assignments, FileContent, FileId } from '../dispatch/protocol.ts'
import { storableOrders } from '../dispatch/redact-storage.ts'
import { withKnownParts } from '../dispatch/redact-task.ts'
import { noSites } from '../dispatch/sites.ts'
import { joinKeyOf, networkOwnerOf } from '../object/host-access.ts'
import { isLeased } from '../object/lease.ts'
import { withOwnHealth } from '../object/prior-health.ts'
import {
  type ContainerStatus,
  isEnded,
  isStarted,
  isWanted,
  stateRank,
  type Task,
  type TaskReport,
} from '../object/task.ts'
import { formatTaskWait, subjectOfWait, type TaskWait } from '../object/task-wait.ts'
import type { Reservation } from '../object/volume/reservation.ts'
import { noOrders, type StorageOrders } from '../object/volume/storage-order.ts'
import type { NodeVolumes } from '../object/volume/volume.ts'
import { decideRestart } from '../schedule/restart-policy.ts'
import { devicesChecked } from './device-checks.ts'
import { fleetsAmong, isKept, withKeptStacks } from './kept-stacks.ts'
import { OverlayView } from './overlay-view.ts'
import { type CheckedContainer, checkedContainer } from './port-checks.ts'
import { PublishedPorts } from './published-ports.ts'
import { ServedHosts } from './served-hosts.ts'
import { addressWait, subnetWait } from './task-addresses.ts'
import {
  adopt,
  begin,
  type ContainerFacts,
  checkFailed,
  end,
  endLinger,
  exited,
  expectStop,
  fence,
  healthChanged,
  isRestartable,
  isRunning,
  listenersSeen,
  networksSeen,
  newDriver,
  nextStep,
  type OperationName,
  portsChecked,
  reassign,
  renew,
  restarted,
  stoppedForRestart,
  type TaskDriver,
  waitFor,
  withDownload,
} from './task-driver.ts'
import { finishHandovers, handoverDueMs } from './task-handover.ts'
import { findOwner, followOwner, ownerWait } from './task-network.ts'
import { findLocalWait, findRemoteDependents, isCompletedJob } from './task-order.ts'
import {
  lastWriter,
  missingVolume,
  reportedVolumes,
  reservedVolume,
  suspendUsers,
  withVolumesOf,
} from './volume/task-volumes.ts'
import type { ListedVolumes, WorkerEffect, WorkerEvent, WorkerMemory } from './worker-events.ts'

export type {
  ClusterIngressRow,
  ListedVolumes,
  WorkerEffect,
  WorkerEvent,
  WorkerMemory,
} from './worker-events.ts'

export interface RunningTask {
  readonly task: Task
  readonly container: ContainerStatus
}

/**
 * After this long without a manager, the node restarts exited tasks itself. The delay is longer
 * than the cluster normally needs to replace a failed leader.
 */
const aloneAfterMs = 5_000

export class WorkerMachine {
  readonly #drivers = new Map<TaskId, TaskDriver>()
  // The following maps and sets let a step find the tasks that it affects without scanning all
  // tasks.
  /**
   * For each task that the current step has changed, the task's driver as it was before the change.
   */
  readonly #before = new Map<TaskId, TaskDriver | undefined>()
  /** The tasks for which an executor operation must be started or canceled. */
  readonly #due = new Set<TaskId>()
  /** The unfinished tasks that depend on the node's lease. */
  readonly #leased = new Set<TaskId>()
  /** The unfinished tasks that join the network of another task. */
  readonly #guests = new Set<TaskId>()
  /** The tasks that keep running until their dependents have stopped. */
  readonly #lingering = new Set<TaskId>()
  /** All tasks in the form that is stored on disk. */
  readonly #storedTasks = new Map<TaskId, Task>()
  /** The secrets and configs that this node's tasks need. */
  readonly #files = new Map<FileId, FileContent>()
  readonly #overlay = new OverlayView()
  readonly #ports = new PublishedPorts()
  readonly #hosts = new ServedHosts()
  #volumes: ListedVolumes | undefined
  #reserved: readonly Reservation[] = []
  #areVolumesChanged = false
  #storage: StorageOrders | undefined
  #isConnected = false
  /**
   * The time at which the node lost contact with the managers, or undefined while a manager is
   * reachable.
   */
  #cutOffSinceMs: number | undefined
  /** True if the node has been disconnected for so long that it restarts its tasks itself. */
  #isAlone = false
  /**
   * True while the worker uses the assignments that it restored from disk. A manager could replace
   * them at any moment.
   */
  #isRestored = false
  #restartAtMs: number | undefined
  /**
   * The earliest time at which a task stops waiting for a dependency that this node is restarting
   * itself.
   */
  #orderUntilMs: number | undefined
  #isLeaseOver = true
  #isLocked = false
  /**
   * False until the first complete assignments arrive. Until then, containers that belong to no
   * assigned task are not removed.
   */
  #isAssigned = false
  #found: ReadonlyMap<TaskId, ContainerFacts> = new Map()
  /** The stacks that this node runs on its own, although it has a manager (kept-stacks.ts). */
  #keptStacks: readonly string[] = []

  /**
   * Returns the status of the tasks, which is sent when a session opens. A task whose status may
   * date from before a reboot is reported only when the containers have been listed.
   */
  reports(): readonly TaskReport[] {
    return [...this.#drivers.values()]
      .filter((driver) => driver.isSeen || isEnded(driver.status.state))
      .map(({ task, status }) => ({ id: task.id, status }))
  }

  /** Returns the names of the fleets that this node runs, which are sent when a session opens. */
  fleets(): readonly string[] {
    return fleetsAmong([...this.#storedTasks.values()]).slice(0, limits.fleetsPerNodeMax)
  }

  /**
   * Returns the tasks whose containers are known to be running, whether or not they are healthy.
   */
  running(): readonly RunningTask[] {
    return [...this.#drivers.values()].flatMap(({ task, started, exit }) =>
      started === undefined || exit !== undefined ? [] : [{ task, container: started.container }],
    )
  }

  /** Returns the serving containers to which a published port or a domain leads. */
  checkedContainers(): readonly CheckedContainer[] {
    const { mesh } = this.#ports
    return [...this.#drivers.values()].flatMap((driver) => checkedContainer(driver, mesh) ?? [])
  }

  /** Whether the engine's containers have been listed and matched with their tasks. */
  get hasAdopted(): boolean {
    return this.#isConnected
  }

  /** Whether a manager has sent all tasks. The tasks on the disk may be incomplete. */
  get isAssigned(): boolean {
    return this.#isAssigned
  }

  get hasManager(): boolean {
    return this.#cutOffSinceMs === undefined
  }

  get drivers(): ReadonlyMap<TaskId, TaskDriver> {
    return this.#drivers
  }

  /** Returns all tasks with their local status. */
  tasks(): readonly Task[] {
    return [...this.#drivers.values()].map(({ task, status }) => ({ ...task, status }))
  }

  /**
   * Returns the finished tasks whose containers are needed only for their logs. Without a manager,
   * the container of a task that should be running is the only record of the task's result.
   */
  finished(): readonly Task[] {
    return this.tasks().filter(
      (task) =>
        isEnded(task.status.state) &&
        ((this.hasManager && !isKept(task, this.#keptStacks)) || !isWanted(task)),
    )
  }

  /**
   * Returns the named volumes on this node, which are sent when a session opens. Returns undefined
   * if they have not been listed yet.
   */
  volumes(): NodeVolumes | undefined {
    if (this.#volumes === undefined) return undefined
    const told = reportedVolumes(this.#volumes)
    // Managers reject a session that lists too many volumes, so the list is truncated. Keep the end
    // of the list, which holds the new volumes and the missing volumes.
    return { ...told, names: told.names.slice(-limits.volumesPerNodeMax) }
  }

  /** Returns a secret or config, or undefined if no task on this node needs it. */
  file(id: FileId): FileContent | undefined {
    return this.#files.get(id)
  }

  /**
   * The host names whose private keys this node lacks. This happens if this node is a locked
   * manager. It also happens if the keys may not be stored on disk and no manager is reachable.
   */
  get namesWithoutKey(): readonly string[] {
    return this.#hosts.namesWithoutKey
  }

  get lacksSiteSecrets(): boolean {
    return this.#hosts.lacksSecrets
  }

  step(event: WorkerEvent): readonly WorkerEffect[] {
    const effects: WorkerEffect[] = []
    this.#take(event, effects)
    if (this.#isLeaseOver) this.#fence()
    for (const driver of suspendUsers(this.#drivers.values(), this.#reserved)) this.#set(driver)
    if (this.#isConnected) this.#followOwners()
    if (this.#isDisconnected(event.nowMs) || this.#keptStacks.length > 0)
      this.#restartTasksLocally(event.nowMs, effects)
    this.#limitLingering(event.nowMs)
    this.#updateOverlay(effects)
    this.#orderUntilMs = undefined
    if (this.#isConnected) this.#advance(event.nowMs, effects)
    this.#updateOverlay(effects)
    this.#report(effects)
    this.#release(effects)
    this.#storeOutcomes(effects)
    this.#before.clear()
    const ports = this.#ports.next(this.#drivers)
    if (ports !== undefined) effects.push({ type: 'serve', ...ports })
    effects.push(...this.#hosts.next(this.#drivers, this.#ports.mesh))
    return effects
  }

  #take(event: WorkerEvent, effects: WorkerEffect[]): void {
    switch (event.type) {
      case 'restored':
        this.#restore(event, event.nowMs)
        this.#storage = event.storage
        if (event.storage)
          effects.push({ type: 'storage', orders: event.storage, isRestored: true })
        return
      case 'sessionOpened':
        this.#cutOffSinceMs = undefined
        this.#isRestored = false
        return
      case 'sessionLost':
        this.#cutOffSinceMs ??= event.nowMs
        return
      case 'leaseEnded':
        this.#isLeaseOver = true
        return
      case 'leaseRenewed':
        this.#isLeaseOver = false
        this.#lowerFence()
        return
      case 'lockChanged':
        this.#isLocked = event.isLocked
        return
      case 'ticked':
        return
      case 'assigned':
        this.#assign(this.#withKept(event.assignments), event.nowMs, effects)
        effects.push({ type: 'store', ...this.#stored() })
        return
      case 'listed':
        this.#isConnected = true
        this.#found = event.containers
        for (const driver of this.#drivers.values()) {
          this.#set(adopt(driver, event.containers.get(driver.task.id), event.nowMs))
        }
        this.#removeStrays(effects)
        return
      case 'volumesListed':
        this.#reserved = event.reserved ?? []
        this.#listVolumes(event)
        return
      case 'engineLost':
        this.#isConnected = false
        effects.push({
          type: 'log',
          record: { level: 'warn', event: 'engine.lost', fields: { reason: event.reason } },
        })
        return
      case 'operationEnded':
        this.#update(event.taskId, (driver) => end(driver, event.result, event.nowMs))
        // The connection to the container engine was lost. Start no operations until the containers
        // have been listed again.
        if (event.result.type === 'failed' && event.result.isEngineLost) this.#isConnected = false
        if (event.result.type === 'removed') this.#removed(event.taskId, event.nowMs)
        if (event.result.type === 'prepared') this.#prepared(event.taskId)
        return
      case 'exited':
        this.#update(event.taskId, (driver) => exited(driver, event.exit, event.nowMs))
        return
      case 'processEnded':
        this.#update(event.taskId, (driver) => ({ ...driver, endedPid: event.pid }))
        return
      case 'restarted':
        this.#update(event.taskId, (driver) => restarted(driver, event.started))
        return
      case 'networksSeen':
        this.#update(event.taskId, (driver) => networksSeen(driver, event.started))
        return
      case 'restartRequested':
        for (const { task } of this.#driversOf([event.taskId]).filter(isRestartable))
          effects.push(this.#begin(task, 'restart', event.nowMs))
        return
      case 'stoppedForRestart':
        this.#update(event.taskId, stoppedForRestart)
        return
      case 'stopExpected':
        this.#update(event.taskId, (driver) => expectStop(driver, event.isExpected))
        return
      case 'healthChanged':
        this.#update(event.taskId, (driver) => healthChanged(driver, event, event.nowMs))
        return
      case 'checkFailed':
        this.#update(event.taskId, (driver) => checkFailed(driver, event.check, event.nowMs))
        return
      case 'downloadSeen':
        this.#update(event.taskId, (driver) => withDownload(driver, event.download))
        return
      case 'waitSeen':
        this.#update(event.taskId, (driver) => waitFor(driver, event.reason))
        return
      case 'listenersSeen':
        this.#update(event.taskId, (driver) => listenersSeen(driver, event, event.nowMs))
        return
      case 'devicesChecked':
        this.#update(event.taskId, (driver) => devicesChecked(driver, event.verdict))
        return
      case 'portsChecked':
        this.#update(event.taskId, (driver) => portsChecked(driver, event))
        return
      default:
        unreachable(event)
    }
  }

  #listVolumes(volumes: ListedVolumes): void {
    const { names, present = [], remote = [], missing, deleted, givenUp, data } = volumes
    const listed = { names, present, remote, missing, ...defined({ deleted, givenUp, data }) }
    this.#areVolumesChanged ||= !equal(listed, this.#volumes)
    this.#volumes = listed
  }

  #withKept(assignments: Assignments): Assignments {
    if (assignments.isComplete) this.#keptStacks = assignments.keptStacks ?? []
    if (this.#keptStacks.length === 0) return assignments
    const tasks = [...this.#drivers.values()]
      .filter(({ task, isUnassigned }) => !isUnassigned && isKept(task, this.#keptStacks))
      .map(({ task }) => task)
    const [overlay, mesh, sites] = [this.#overlay.memory, this.#ports.memory, this.#hosts.state]
    return withKeptStacks(assignments, this.#keptStacks, { tasks, overlay, mesh, sites })
  }

  #assign(assignments: Assignments, nowMs: number, effects: WorkerEffect[]): void {
    this.#takeFiles(assignments)
    this.#overlay.assign(assignments.overlay, assignments.isComplete)
    this.#ports.assign(assignments.mesh, assignments.isComplete)
    this.#hosts.assign(assignments.sites, assignments.isComplete)
    this.#takeStorage(assignments, effects)
    const named = new Set<TaskId>()
    for (const assigned of assignments.tasks) {
      named.add(assigned.id)
      const driver = this.#drivers.get(assigned.id)
      const task = withKnownParts(assigned, driver?.task)
      if (driver !== undefined) {
        // The managers have just started tracking volumes and do not yet know which volumes are
        // remote, so report the volumes again.
        this.#areVolumesChanged ||= task.volumes !== undefined && driver.task.volumes === undefined
        this.#set(reassign(driver, task, nowMs))
        continue
      }
      const fresh = newDriver(task, nowMs)
      this.#set(this.#isConnected ? adopt(fresh, this.#found.get(task.id), nowMs) : fresh)
    }
    const gone = assignments.isComplete
      ? [...this.#drivers.keys()].filter((id) => !named.has(id))
      : assignments.removed
    for (const id of gone) this.#update(id, (driver) => ({ ...driver, isUnassigned: true }))
    if (assignments.isComplete && !this.#isAssigned) {
      this.#isAssigned = true
      if (this.#isConnected) this.#removeStrays(effects)
    }
  }

  #takeStorage({ storage, isComplete }: Assignments, effects: WorkerEffect[]): void {
    if (storage === undefined && (!isComplete || this.#storage === undefined)) return
    const orders = storage ?? noOrders
    this.#storage = equal(orders, noOrders) ? undefined : orders
    effects.push({ type: 'storage', orders, isRestored: false })
    // The managers ignored this node's report of a volume while that volume was a copy.
    this.#areVolumesChanged = true
  }

  #prepared(id: TaskId): void {
    const task = this.#drivers.get(id)?.task
    if (task === undefined || this.#volumes === undefined || !makesVolumes(task)) return
    this.#volumes = withVolumesOf(this.#volumes, task)
    this.#areVolumesChanged = true
  }

  #removed(id: TaskId, nowMs: number): void {
    const driver = this.#drivers.get(id)
    if (driver?.isRenewed === true && !driver.isUnassigned) this.#set(renew(driver, nowMs))
    else this.#replace(id, undefined)
  }

  // Operating without a manager

  /**
   * The time at which the state machine needs a `ticked` event, or undefined if no timer is needed.
   */
  get wakeAtMs(): number | undefined {
    const atMs = this.#driversOf(this.#lingering).reduce(
      (earliestMs, { lingersUntilMs = Infinity }) => Math.min(earliestMs, lingersUntilMs),
      this.#restartWakeAtMs(),
    )
    return atMs === Infinity ? undefined : atMs
  }

  #restartWakeAtMs(): number {
    const since = this.#cutOffSinceMs
    const restartAtMs = this.#isAlone || this.#keptStacks.length > 0 ? this.#restartAtMs : undefined
    const isCutOff = since !== undefined && this.#drivers.size > 0 && !this.#isAlone
    return Math.min(
      restartAtMs ?? Infinity,
      isCutOff ? since + aloneAfterMs : (this.#orderUntilMs ?? Infinity),
    )
  }

  /** Ends the lingering that no manager will end, because none is reachable or the leader is older. */
  #limitLingering(nowMs: number): void {
    for (const driver of this.#driversOf(this.#lingering)) {
      if (this.#isAlone || nowMs >= (driver.lingersUntilMs ?? 0)) this.#set(endLinger(driver))
    }
  }

  /** Restores the assignments from disk. They apply until a manager sends new ones. */
  #restore({ tasks, files, overlay, mesh, sites }: WorkerMemory, nowMs: number): void {
    this.#cutOffSinceMs = nowMs
    this.#isRestored = true
    for (const task of tasks) this.#set(newDriver(task, nowMs))
    for (const file of files) this.#files.set(file.id, file)
    this.#overlay.restore(overlay)
    this.#ports.assign(mesh, true)
    this.#hosts.restore(sites ?? noSites)
  }

  #stored(): WorkerMemory {
    const tasks = [...this.#storedTasks.values()]
    const files = [...this.#files.values()].filter((file) => file.isOffline)
    const { memory: sites } = this.#hosts
    return {
      tasks,
      files,
      overlay: this.#overlay.memory,
      mesh: this.#ports.memory,
      ...(sites && { sites }),
      ...(this.#storage && { storage: storableOrders(this.#storage) }),
    }
  }

  #isDisconnected(nowMs: number): boolean {
    const since = this.#cutOffSinceMs
    this.#isAlone = since !== undefined && nowMs - since >= aloneAfterMs
    return this.#isAlone
  }

  /** Whether any task on this node is allowed to run only while the node holds a lease. */
  get isLeasing(): boolean {
    return this.#leased.size > 0
  }

  /**
   * Marks the running tasks that need the node's lease, so that they are stopped. While the
   * container engine is unreachable, every task that needs the lease is assumed to be running.
   */
  #fence(): void {
    for (const driver of this.#driversOf(this.#leased)) {
      if (driver.isFenced === true) continue
      if (this.#isConnected && !isRunning(driver) && driver.operation !== 'start') continue
      this.#set(fence(driver))
    }
  }

  /**
   * Lets tasks continue after the lease was renewed, except those that are already being stopped.
   */
  #lowerFence(): void {
    for (const driver of this.#driversOf(this.#leased)) {
      if (driver.isFenced !== true || driver.operation === 'stop') continue
      this.#set({ ...driver, isFenced: false })
    }
  }

  #followOwners(): void {
    for (const driver of this.#driversOf(this.#guests)) {
      this.#set(followOwner(driver, this.#drivers.values()))
    }
  }

  /** Restarts exited tasks locally, according to their restart policies. */
  #restartTasksLocally(nowMs: number, effects: WorkerEffect[]): void {
    this.#restartAtMs = undefined
    const own = (): readonly TaskDriver[] =>
      [...this.#drivers.values()].filter(
        ({ task }) => this.#isAlone || isKept(task, this.#keptStacks),
      )
    for (const driver of finishHandovers(own(), nowMs)) this.#set(driver)
    // The managers and the nodes of some dependencies may still be booting.
    const bootsEndMs = this.#isRestored ? (this.#cutOffSinceMs ?? 0) + lateBootMsMax : -Infinity
    const awaitingOthers = findRemoteDependents(nowMs < bootsEndMs ? this.#drivers.values() : [])
    for (const driver of own()) {
      if (this.#isLeaseOver && isLeased(driver.task)) continue
      const startMs = handoverDueMs(driver)
      if (startMs > nowMs) this.#restartAtMs = Math.min(startMs, this.#restartAtMs ?? Infinity)
      if (!hasEndedByItself(driver) || driver.operation !== undefined) continue
      const restarts = driver.restarts ?? driver.task.restarts
      const decision = decideRestart(
        { ...driver.task, status: driver.status, ...defined({ restarts }) },
        nowMs,
      )
      if (!decision.isAllowed) continue
      const dueMs = Math.max(
        driver.status.atMs + decision.delayMs,
        awaitingOthers.has(driver.task.serviceName) ? bootsEndMs : -Infinity,
      )
      if (dueMs > nowMs) {
        this.#restartAtMs = Math.min(dueMs, this.#restartAtMs ?? Infinity)
        continue
      }
      // The reason for which this node has stopped the container must not end the next one.
      const { fault: _fault, restartError: _error, ...stopped } = driver
      this.#set({ ...stopped, isRenewed: true, restarts: decision.restarts })
      const fields = { task: driver.task.id, count: decision.restarts.count }
      effects.push({
        type: 'log',
        record: { level: 'info', event: 'task.restarted-alone', fields },
      })
    }
  }

  #updateOverlay(effects: WorkerEffect[]): void {
    const state = this.#overlay.next()
    if (state !== undefined) effects.push({ type: 'overlay', state })
  }

  #takeFiles({ isComplete, tasks, files, removedFiles }: Assignments): void {
    // Keep the secrets and configs that are still needed, although complete assignments normally
    // replace everything. If this node is a locked manager, it would not receive the secrets and
    // configs again. Keeping them is safe, because their contents never change.
    const needed = new Set(tasks.flatMap(({ spec }) => fileReferences(spec).map(({ id }) => id)))
    const gone = isComplete ? [...this.#files.keys()].filter((id) => !needed.has(id)) : removedFiles
    for (const id of gone) this.#files.delete(id)
    for (const file of files) this.#files.set(file.id, file)
  }

  /** Returns the wait for the task's missing files, such as "environment, secret tls", if any. */
  #missingFiles(task: Task): TaskWait | undefined {
    const missing = fileReferences(task.spec).filter(({ id }) => !this.#files.has(id))
    if (missing.length === 0) return undefined
    const names = missing.map(({ name }) => name).join(', ')
    if (!this.#isLocked) return { type: 'local', subject: names }
    const subject = `unlock: ${names} (a locked manager lacks this part of the task; run "agent unlock" on this node)`
    return { type: 'local', subject }
  }

  /**
   * Reports whether the task has everything that this operation needs. If not, the reason for
   * waiting is written to the task's status.
   */
  #isReady(
    driver: TaskDriver,
    { operation, nowMs }: { readonly operation: 'prepare' | 'start'; readonly nowMs: number },
    effects: WorkerEffect[],
  ): boolean {
    const { task } = driver
    const times = { nowMs, aloneSinceMs: this.#isAlone ? this.#cutOffSinceMs : undefined }
    const order =
      operation === 'start' ? findLocalWait(driver, this.#drivers.values(), times) : undefined
    if (order !== undefined) {
      this.#orderUntilMs = Math.min(order.untilMs, this.#orderUntilMs ?? Infinity)
    }
    const wait = this.#findWait(driver, operation) ?? order?.wait
    const waiting = waitFor(driver, wait === undefined ? '' : formatTaskWait(wait))
    this.#set(waiting)
    if (wait !== undefined && waiting !== driver) {
      const fields = { task: task.id, for: subjectOfWait(wait) }
      effects.push({ type: 'log', record: { level: 'warn', event: 'task.waiting', fields } })
    }
    return wait === undefined
  }

  /** Returns the first thing that the operation lacks, apart from the task's dependencies. */
  #findWait(driver: TaskDriver, operation: 'prepare' | 'start'): TaskWait | undefined {
    const { task } = driver
    const lacking =
      this.#missingFiles(task) ??
      reservedVolume(task, this.#reserved) ??
      (this.#volumes && missingVolume(task, this.#volumes))
    if (lacking !== undefined) return lacking
    if (operation === 'prepare')
      return ownerWait(task, this.#drivers.values()) ?? subnetWait(driver, this.#drivers.values())
    return lastWriter(driver, this.#drivers.values()) ?? addressWait(driver, this.#drivers.values())
  }

  /**
   * Removes this node's containers that belong to no assigned task, such as those left by a crash
   * or a lost session.
   */
  #removeStrays(effects: WorkerEffect[]): void {
    if (!this.#isAssigned) return
    for (const id of this.#found.keys()) {
      if (!this.#drivers.has(id)) effects.push({ type: 'removeStray', taskId: id })
    }
    this.#found = new Map()
  }

  #advance(nowMs: number, effects: WorkerEffect[]): void {
    for (const driver of this.#driversOf(this.#due)) {
      const step = nextStep(driver)
      switch (step.type) {
        case 'none':
          break
        case 'cancel':
          effects.push({ type: 'cancel', taskId: driver.task.id })
          break
        case 'run':
          if (step.operation === 'prepare' || step.operation === 'start') {
            if (this.#isRestored && !this.#isAlone) break
            if (this.#isLeaseOver && isLeased(driver.task)) break
            if (!this.#isReady(driver, { operation: step.operation, nowMs }, effects)) break
          }
          effects.push(this.#begin(driver.task, step.operation, nowMs))
          break
        default:
          unreachable(step)
      }
    }
  }

  #begin(task: Task, operation: OperationName, nowMs: number): WorkerEffect {
    const owner = operation === 'prepare' ? findOwner(task, this.#drivers.values()) : undefined
    const joined = defined({ joined: owner && joinKeyOf(owner) })
    this.#update(task.id, (ready) => begin({ ...ready, ...joined }, operation, nowMs))
    const driver = this.#drivers.get(task.id)
    const current = withOwnHealth(task, driver?.status)
    return {
      type: 'run',
      operation,
      task: owner === undefined ? current : { ...current, owner },
      ...(driver?.isRenewed === true && !driver.isUnassigned && { isRenewed: true }),
    }
  }

  #report(effects: WorkerEffect[]): void {
    const reports = this.#changed()
    // A task that has finished can no longer create its volumes, so tell the managers which volumes
    // actually exist.
    const isGivenUp = reports.some(
      ({ id, status }) => isEnded(status.state) && makesVolumes(this.#drivers.get(id)?.task),
    )
    const volumes = isGivenUp || this.#areVolumesChanged ? this.volumes() : undefined
    this.#areVolumesChanged = false
    if (reports.length === 0 && volumes === undefined) return
    effects.push({
      type: 'report',
      reports,
      isUrgent: reports.some(isUrgent),
      ...defined({ volumes }),
    })
  }

  /** Returns reports for the tasks whose status has changed or has been confirmed in this step. */
  #changed(): TaskReport[] {
    const isNews = (driver: TaskDriver): boolean => {
      const was = this.#before.get(driver.task.id)
      if (!driver.isSeen) return false
      if (was === undefined ? isStarted(driver) : !was.isSeen && !isEnded(was.status.state))
        return true
      return was?.status !== driver.status && driver.status !== driver.task.status
    }
    return this.#driversOf(this.#before.keys())
      .filter(isNews)
      .map((driver) => ({ id: driver.task.id, status: driver.status }))
  }

  /** After a reboot without managers, only the disk knows that a task has been healthy or completed. */
  #storeOutcomes(effects: WorkerEffect[]): void {
    const isChanged = this.#driversOf(this.#before.keys()).some((is) => {
      const was = this.#before.get(is.task.id) ?? is
      if (isCompletedJob(was) !== isCompletedJob(is)) return true
      // A restarted agent must not take a task that this node has restarted for one that has ended.
      if (isEnded(was.status.state) && !isEnded(is.status.state)) return true
      return Boolean(was.status.hasBeenHealthy) !== Boolean(is.status.hasBeenHealthy)
    })
    // The spec of a removed task may contain passwords, so it must leave the disk too.
    const isRemoved = this.#before.keys().some((id) => !this.#drivers.has(id))
    // Restored assignments may lack their confidential parts, so they are never written back.
    if ((isChanged || isRemoved) && this.#isAssigned)
      effects.push({ type: 'store', ...this.#stored() })
  }

  #release(effects: WorkerEffect[]): void {
    for (const { task, status } of this.#driversOf(this.#before.keys())) {
      if (!isEnded(status.state) || fileReferences(task.spec).length === 0) continue
      const was = this.#before.get(task.id)?.status.state
      if (was === undefined || !isEnded(was)) effects.push({ type: 'release', taskId: task.id })
    }
  }

  #update(id: TaskId, change: (driver: TaskDriver) => TaskDriver): void {
    const driver = this.#drivers.get(id)
    if (driver !== undefined) this.#set(change(driver))
  }

  #set(driver: TaskDriver): void {
    this.#replace(driver.task.id, driver)
  }

  /** Replaces a task's driver and updates the indexes. An undefined driver removes the task. */
  #replace(id: TaskId, driver: TaskDriver | undefined): void {
    const was = this.#drivers.get(id)
    if (was === driver) return
    if (!this.#before.has(id)) this.#before.set(id, was)
    if (driver === undefined) {
      for (const all of [this.#drivers, this.#storedTasks, this.#due, this.#leased]) all.delete(id)
    } else {
      this.#drivers.set(id, driver)
      this.#storedTasks.set(id, storedTask(driver))
      if (nextStep(driver).type === 'none') this.#due.delete(id)
      else this.#due.add(id)
      if (isLeased(driver.task) && !isEnded(driver.status.state)) this.#leased.add(id)
      else this.#leased.delete(id)
    }
    if (driver?.lingersUntilMs === undefined) this.#lingering.delete(id)
    else this.#lingering.add(id)
    const isGuest = driver !== undefined && networkOwnerOf(driver.task.serviceLabels) !== undefined
    if (isGuest && !isEnded(driver.status.state)) this.#guests.add(id)
    else this.#guests.delete(id)
    for (const part of [this.#ports, this.#hosts, this.#overlay])
      part.follow({ id, was, is: driver })
  }

  #driversOf(ids: Iterable<TaskId>): readonly TaskDriver[] {
    return [...ids].flatMap((id) => this.#drivers.get(id) ?? [])
  }
}

function storedTask({ task, status, isUnassigned }: TaskDriver): Task {
  // Keep an unassigned task on disk until the task is removed. A restarted agent then still knows
  // the task, and knows which volumes the task writes to.
  return { ...task, status, ...(isUnassigned ? { desiredState: 'remove' } : {}) }
}

/**
 * Reports whether a task should be running, but its container has exited or could not be created.
 */
function hasEndedByItself({ task, status, isRenewed, isUnassigned }: TaskDriver): boolean {
  const { state } = status
  const isOver = state === 'failed' || state === 'complete' || state === 'rejected'
  return isWanted(task) && isOver && isRenewed !== true && !isUnassigned
}

/** Reports whether the task has volumes whose existence the managers have not confirmed yet. */
function makesVolumes(task: Task | undefined): boolean {
  return task?.volumes?.some(({ isNew }) => isNew) === true
}

/**
 * Reports whether a task report should be sent without delay. This is the case if a controller on
 * the leader is waiting for the task to reach the reported state.
 */
function isUrgent(report: TaskReport): boolean {
  const { state } = report.status
  return state === 'ready' || stateRank(state) >= stateRank('running') || isEnded(state)
}
