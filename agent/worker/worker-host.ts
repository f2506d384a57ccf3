// Runs the worker state machine and performs its effects. This file runs executor operations, and
// passes their results and container events to the state machine. It also updates the published
// ports and sends status reports through the session.

import { CodedError, hasCode, reasonOf } from '../../core/base/error.ts'
import type { TaskId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import { nsPerMs } from '../../core/base/time.ts'
import type { HostTable } from '../../core/dispatch/host-table.ts'
import type { MeshNode, TrustedIds } from '../../core/dispatch/mesh.ts'
import { emptyOverlay, type OverlayState } from '../../core/dispatch/overlay.ts'
import type { Assignments } from '../../core/dispatch/protocol.ts'
import {
  isServing,
  type OperationName,
  type OperationResult,
} from '../../core/machine/task-driver.ts'
import type {
  ClusterIngressRow,
  RunningTask,
  WorkerEffect,
  WorkerEvent,
  WorkerMachine,
  WorkerMemory,
} from '../../core/machine/worker.ts'
import type { LocalTask } from '../../core/object/host-access.ts'
import { isLanSide } from '../../core/object/lan.ts'
import { isLeased, stopGraceMsOf } from '../../core/object/lease.ts'
import type { RefusingTask } from '../../core/object/port-check.ts'
import { hasNewVolumes } from '../../core/object/prior-health.ts'
import { type FailureCause, isEnded, type Task, type TaskReport } from '../../core/object/task.ts'
import type { SecondWriter } from '../../core/object/volume/second-writer.ts'
import type { StorageOrders } from '../../core/object/volume/storage-order.ts'
import type { NodeVolumes } from '../../core/object/volume/volume.ts'
import { taskWithTimes } from '../../core/store/dated-view.ts'
import { expandContainer, type TemplateHost } from '../../core/template/expand.ts'
import type { Clock } from '../base/clock.ts'
import { hostTimeMs } from '../base/date-watch.ts'
import { createTurnLimiter } from '../base/turn-limiter.ts'
import { isDiskFull, nodeDiskFull } from '../containers/disk-reclaimer.ts'
import type {
  Executor,
  ExecutorEvent,
  ExistingContainer,
  Started,
  StartOptions,
} from '../containers/executor.ts'
import type { StopContainer, TaskControl } from '../containers/task-control.ts'
import { LanWatch } from '../network/lan/lan-watch.ts'
import { networksOf, type OverlayKeeper } from '../network/overlay-keeper.ts'
import { ContainerExitWatcher } from './container-exit-watcher.ts'
import { type DevicePort, DeviceWatch } from './device-watch.ts'
import { DownloadWatch } from './download-watch.ts'
import type { EarlierLogs } from './earlier-logs.ts'
import { isFirstStart } from './first-start.ts'
import { HealthWatch } from './health-watch.ts'
import { ListenerWatch } from './listener-watch.ts'
import { PortWatch } from './port-watch.ts'
import { RestartRequest } from './restart-request.ts'
import { WriterGate } from './writer-gate.ts'
import { WriterWatch } from './writer-watch.ts'

/** The parts of the ingress proxy that the worker uses. */
export interface IngressPort {
  readonly setTable: (
    rows: readonly ClusterIngressRow[],
    nodes: readonly MeshNode[],
    trustedIds?: TrustedIds,
  ) => void
  readonly setHosts: (table: HostTable) => void
  readonly drain: (taskId: TaskId, deadlineMs: number) => Promise<void>
  /** Resolves when the tables are in effect. */
  readonly whenServing?: () => Promise<void>
  readonly refusing?: () => readonly RefusingTask[]
}

/** The component that measures the resource usage of containers. */
export interface UsagePort {
  /**
   * Called when a task's container has started. A call without an ID means that the whole list of
   * containers should be read again.
   */
  readonly started: (id?: TaskId) => void
  readonly stopping: (id: TaskId) => void
}

export interface WorkerHostOptions {
  readonly machine: WorkerMachine
  readonly executor: Executor
  readonly ingress: IngressPort
  readonly usage?: UsagePort
  readonly devices?: DevicePort
  /** Containers wait for the agent's socket, because they may mount it and a reboot has removed it. */
  readonly whenListening?: Promise<unknown> | undefined
  readonly overlay: Pick<OverlayKeeper, 'setState' | 'ready' | 'started' | 'ended' | 'engineFound'>
  readonly clock: Clock
  readonly log: Log
  /** Sends reports to the manager. Reports may be dropped while there is no session. */
  readonly report: (reports: readonly TaskReport[], volumes?: NodeVolumes) => void
  /** Saves the assignments, so that the node can restart without a manager. */
  readonly store: (memory: WorkerMemory) => void
  readonly earlierLogs?: Pick<EarlierLogs, 'save' | 'keepOnly'>
  /** Receives all orders for the node's volume groups (see the `storage` effect). */
  readonly onStorage?: (orders: StorageOrders, from: { readonly isRestored: boolean }) => void
  /** Returns the node information that is available to templates. */
  readonly node: () => TemplateHost
  /** Returns the time since this node's lease expired, or 0 if the lease is still valid. */
  readonly leaseOverMs: () => number
  /** Returns the shortest pause between two reports of download progress. */
  readonly progressPauseMsMin?: () => number
  /** Called whenever the engine becomes reachable. Its version may have changed. */
  readonly onEngine: () => void
  /** Called after the running containers have been adopted. */
  readonly onListed?: () => void
  /** Called when `secondWriters` has changed. */
  readonly onWriters?: () => void
  readonly onEngineLost: (reason: string) => void
  readonly onFatal: (error: unknown) => void
}

/**
 * How long non-urgent reports are delayed, so that they can be sent as one batch. Each batch costs
 * every manager a disk sync. Most containers start within this time, so one report covers all the
 * state changes of a starting container.
 */
const reportDelayMs = 1_000
/** Each attempt makes Docker log an error, but the pause adds to the downtime of a migration. */
const subnetRetryMs = 1_000
const retryMsMin = 500
const retryMsMax = 15_000
const noDevices: DevicePort = { probe: async () => new Map(), load: () => [], save: () => {} }

export class WorkerHost implements TaskControl {
  readonly #options: WorkerHostOptions
  readonly #running = new Map<TaskId, AbortController>()
  readonly #restarts = new Map<TaskId, RestartRequest>()
  readonly #closing = new AbortController()
  readonly #reports = new Map<TaskId, TaskReport>()
  readonly #ends: ContainerExitWatcher
  readonly #listeners: ListenerWatch
  readonly #ports: PortWatch
  readonly #health: HealthWatch
  readonly #writers: WriterWatch
  readonly #gate: WriterGate
  readonly #downloads: DownloadWatch
  readonly #lans: LanWatch
  #overlay = emptyOverlay
  readonly #devices: DeviceWatch
  /** Tasks whose client connections are being drained. */
  readonly #draining = new Set<TaskId>()
  /** The complete list of volumes, if it still has to be reported to the managers. */
  #volumes: NodeVolumes | undefined
  #cancelReport: (() => void) | undefined
  #isRelisting = false
  #isLeaseGood = true
  #cancelTimer: (() => void) | undefined
  /**
   * Allows one container operation in each event loop iteration. An operation blocks the event loop
   * for about 20 ms, so heartbeats must be able to run between operations.
   */
  readonly #turn: () => Promise<void>
  readonly #networkTurn: () => Promise<void>

  constructor(options: WorkerHostOptions) {
    this.#options = options
    this.#ends = new ContainerExitWatcher({
      clock: options.clock,
      onEnd: (taskId, pid) => {
        // No event reports an exit while the engine is away. The DNS sockets would then keep the
        // container's network namespace alive, with the address that its successor gets.
        options.overlay.ended(taskId)
        this.#processEnded(taskId, pid)
      },
    })
    this.#listeners = new ListenerWatch({
      clock: options.clock,
      onSeen: (container, listening) =>
        this.#dispatch({ type: 'listenersSeen', nowMs: this.#nowMs(), ...container, listening }),
    })
    this.#ports = new PortWatch({
      clock: options.clock,
      containers: () => options.machine.checkedContainers(),
      refusing: () => options.ingress.refusing?.() ?? [],
      onChecked: ({ taskId, pid }, check) =>
        this.#dispatch({ type: 'portsChecked', nowMs: this.#nowMs(), taskId, pid, check }),
    })
    this.#health = new HealthWatch({
      executor: options.executor,
      clock: options.clock,
      signal: this.#closing.signal,
      onFailed: (taskId, check) =>
        this.#dispatch({ type: 'checkFailed', nowMs: this.#nowMs(), taskId, check }),
      checkOf: (taskId) =>
        options.machine.tasks().find(({ id }) => id === taskId)?.spec.container.health,
      onUnhealthy: (taskId, failedCheck) => {
        const health = 'unhealthy'
        this.#dispatch({ type: 'healthChanged', nowMs: this.#nowMs(), taskId, health, failedCheck })
      },
      onBug: options.onFatal,
    })
    this.#downloads = new DownloadWatch({
      clock: options.clock,
      countOf: (taskId) => options.executor.downloadOf?.(taskId),
      pauseMsMin: () => options.progressPauseMsMin?.() ?? 0,
      onProgress: (taskId, download) =>
        this.#dispatch({ type: 'downloadSeen', nowMs: this.#nowMs(), taskId, download }),
    })
    const { machine, executor, clock, log } = options
    this.#writers = new WriterWatch({
      machine,
      executor,
      clock,
      log,
      signal: this.#closing.signal,
      onChange: () => options.onWriters?.(),
      onBug: options.onFatal,
    })
    this.#gate = new WriterGate({ machine, executor, clock, watch: this.#writers })
    this.#lans = new LanWatch({
      clock,
      log,
      runtime: executor.kind,
      onLost: (taskId, reason) => void this.#rejoinLan(taskId, reason),
    })
    this.#devices = this.#createDeviceWatch()
    this.#turn = createTurnLimiter(options.clock, 1)
    this.#networkTurn = createTurnLimiter(options.clock, 1)
  }

  #createDeviceWatch(): DeviceWatch {
    const { devices = noDevices, machine, clock, onFatal } = this.#options
    return new DeviceWatch({
      ...devices,
      machine,
      clock,
      signal: this.#closing.signal,
      expand: (task) => this.#expanded(task),
      onChecked: (taskId, verdict) =>
        this.#dispatch({ type: 'devicesChecked', nowMs: this.#nowMs(), taskId, verdict }),
      onWait: (taskId, reason) =>
        this.#dispatch({ type: 'waitSeen', nowMs: this.#nowMs(), taskId, reason }),
      onBug: onFatal,
    })
  }

  /** Watches the executor's events until `close` is called. */
  start(): void {
    for (const watching of [this.#watch(), this.#watchVolumes(), this.#writers.follow()]) {
      watching.catch((error: unknown) => {
        if (!this.#closing.signal.aborted) this.#options.onFatal(error)
      })
    }
  }

  /** Restores the state that was saved on disk. Call it before `start`. */
  restore(memory: WorkerMemory): void {
    this.#dispatch({ type: 'restored', nowMs: this.#nowMs(), ...memory })
  }

  /** Returns all tasks with their local status, whose times follow this machine's date. */
  tasks(): readonly Task[] {
    const { machine, clock } = this.#options
    const nowMs = this.#nowMs()
    const steppedMs = clock.nowMs() - nowMs
    const dateOf = (atMs: number): number => Math.min(atMs, nowMs) + steppedMs
    return machine.tasks().map((task) => taskWithTimes(task, dateOf))
  }

  /** Returns the finished tasks whose containers are needed only for their logs. */
  finished(): readonly Task[] {
    return this.#options.machine.finished()
  }

  /**
   * Notifies the worker state machine that a manager is reachable, or that no manager has responded
   * for `silentMs`.
   */
  setReached(isReached: boolean, silentMs: number): void {
    if (isReached) this.#dispatch({ type: 'sessionOpened', nowMs: this.#nowMs() })
    else this.#dispatch({ type: 'sessionLost', nowMs: this.#nowMs() - silentMs })
  }

  /**
   * Notifies the worker state machine that the lease was renewed or has expired. Tasks that depend
   * on an expired lease are stopped.
   */
  setLease(isGood: boolean): void {
    if (this.#isLeaseGood && !isGood) this.#killLeasedLater()
    this.#isLeaseGood = isGood
    this.#dispatch({ type: isGood ? 'leaseRenewed' : 'leaseEnded', nowMs: this.#nowMs() })
  }

  /** The managers replace a leased task after its grace period, even if a stopped or hanging engine has not ended it. */
  #killLeasedLater(): void {
    const { machine, clock, leaseOverMs } = this.#options
    for (const { task, status } of machine.drivers.values()) {
      const { container } = status
      if (!isLeased(task) || container === undefined || isEnded(status.state)) continue
      const graceMs = stopGraceMsOf(task)
      clock.after(Math.max(0, graceMs - leaseOverMs()) + 1, () => {
        if (leaseOverMs() >= Math.max(1, graceMs)) this.#ends.kill(task.id, container)
      })
    }
  }

  /** Notifies the worker state machine that this node's manager was locked or unlocked. */
  setLocked(isLocked: boolean): void {
    this.#dispatch({ type: 'lockChanged', nowMs: this.#nowMs(), isLocked })
  }

  assign(assignments: Assignments): void {
    this.#dispatch({ type: 'assigned', nowMs: this.#nowMs(), assignments })
    // Make the usage recorder read the container list again, because containers may have been
    // listed before their tasks were known.
    if (assignments.isComplete) this.#options.usage?.started()
    if (assignments.isComplete) this.#writers.examineSoon()
    if (assignments.isComplete) this.#devices.adopt()
  }

  /** Returns the status of all tasks, which is sent when a session opens. */
  reports(): readonly TaskReport[] {
    return this.#options.machine.reports()
  }

  /** Whether the engine's containers have been listed and matched with their tasks. */
  get hasAdopted(): boolean {
    return this.#options.machine.hasAdopted
  }

  /** Returns the tasks whose containers are running. */
  running(): readonly RunningTask[] {
    return this.#options.machine.running()
  }

  servingTaskIds(): readonly TaskId[] {
    return [...this.#options.machine.drivers.values()].filter(isServing).map(({ task }) => task.id)
  }

  async restart(taskId: TaskId, stop: StopContainer): Promise<boolean> {
    if (!this.#running.has(taskId)) {
      this.#restarts.set(taskId, new RestartRequest(stop))
      this.#dispatch({ type: 'restartRequested', nowMs: this.#nowMs(), taskId })
      if (!this.#running.has(taskId)) this.#restarts.delete(taskId)
    }
    const request = this.#restarts.get(taskId)
    await request?.outcome()
    return request !== undefined
  }

  readonly locate: TaskControl['locate'] = (locations, signal) =>
    this.#gate.locate(locations, signal)

  get secondWriters(): readonly SecondWriter[] {
    return this.#writers.reports
  }

  expectStop(taskId: TaskId, isExpected: boolean): void {
    this.#dispatch({ type: 'stopExpected', nowMs: this.#nowMs(), taskId, isExpected })
  }

  fleets(): readonly string[] {
    return this.#options.machine.fleets()
  }

  /** Returns the named volumes on this node, or undefined if they have not been listed yet. */
  volumes(): NodeVolumes | undefined {
    return this.#options.machine.volumes()
  }

  /**
   * Returns the host names that this node cannot serve over HTTPS because it has not received the
   * private keys of their certificates.
   */
  namesWithoutKey(): readonly string[] {
    return this.#options.machine.namesWithoutKey
  }

  get lacksSiteSecrets(): boolean {
    return this.#options.machine.lacksSiteSecrets
  }

  /** Aborts the operations in progress. Containers keep running. */
  close(): void {
    this.#closing.abort()
    this.#ends.close()
    this.#listeners.close()
    this.#ports.close()
    this.#lans.close()
    this.#cancelReport?.()
    this.#cancelTimer?.()
    for (const controller of this.#running.values()) controller.abort()
  }

  #nowMs(): number {
    return hostTimeMs(this.#options.clock)
  }

  #dispatch(event: WorkerEvent): void {
    if (this.#closing.signal.aborted) return
    try {
      for (const effect of this.#options.machine.step(event)) this.#carryOut(effect)
    } catch (error) {
      this.#options.onFatal(error)
    }
    this.#setTimer()
  }

  /** Sets the single timer for the worker state machine's next deadline. */
  #setTimer(): void {
    this.#cancelTimer?.()
    this.#cancelTimer = undefined
    const { machine, clock } = this.#options
    if (machine.wakeAtMs === undefined) return
    const waitMs = Math.max(1, machine.wakeAtMs - this.#nowMs())
    this.#cancelTimer = clock.after(waitMs, () =>
      this.#dispatch({ type: 'ticked', nowMs: this.#nowMs() }),
    )
  }

  #carryOut(effect: WorkerEffect): void {
    switch (effect.type) {
      case 'run':
        void this.#run(effect)
        return
      case 'removeStray':
        void this.#removeStray(effect.taskId)
        return
      case 'cancel':
        this.#running.get(effect.taskId)?.abort()
        return
      case 'release':
        void this.#release(effect.taskId)
        return
      case 'report':
        this.#volumes = effect.volumes ?? this.#volumes
        this.#queue(effect.reports, effect.isUrgent)
        this.#ports.refresh()
        return
      case 'serve':
        this.#options.ingress.setTable(effect.rows, effect.nodes, effect.trustedIds)
        this.#ports.refresh()
        return
      case 'serveHosts':
        this.#options.ingress.setHosts(effect.table)
        this.#ports.refresh()
        return
      case 'watchListeners':
        this.#listeners.set(effect.containers)
        return
      case 'overlay':
        this.#overlay = effect.state
        this.#options.overlay.setState(effect.state)
        return
      case 'storage':
        this.#options.onStorage?.(effect.orders, { isRestored: effect.isRestored })
        return
      case 'store': {
        const { type: _type, ...memory } = effect
        this.#options.store(memory)
        return
      }
      case 'log':
        this.#options.log(effect.record.level, effect.record.event, effect.record.fields)
        return
      default:
        effect satisfies never
    }
  }

  async #watch(): Promise<void> {
    for await (const event of this.#options.executor.watch(this.#closing.signal)) {
      await this.#take(event)
    }
  }

  async #watchVolumes(): Promise<void> {
    for await (const volumes of this.#options.executor.volumes.watch(this.#closing.signal)) {
      this.#dispatch({ type: 'volumesListed', nowMs: this.#nowMs(), ...volumes })
    }
  }

  async #take(event: ExecutorEvent): Promise<void> {
    const nowMs = this.#nowMs()
    switch (event.type) {
      case 'connected':
        this.#options.onEngine()
        await this.#list()
        this.#options.overlay.engineFound()
        return
      case 'lost':
        this.#dispatch({ type: 'engineLost', nowMs, reason: event.reason })
        this.#options.onEngineLost(event.reason)
        return
      case 'exited':
        // A client may already have started the container again.
        this.#writers.examineSoon()
        this.#options.overlay.ended(event.taskId)
        this.#lans.ended(event.taskId)
        if (this.#restarts.get(event.taskId)?.claimExit())
          this.#dispatch({ type: 'stoppedForRestart', nowMs, taskId: event.taskId })
        else await this.#exited(event)
        return
      case 'restarted':
        this.#options.overlay.ended(event.taskId)
        this.#follow(event.taskId, event.started)
        this.#dispatch({ ...event, nowMs })
        this.#devices.adopt(event.taskId)
        this.#options.usage?.started(event.taskId)
        return
      case 'networksSeen':
        return this.#dispatch({ ...event, nowMs })
      case 'health': {
        const { taskId, health } = event
        if (this.#health.excuse(taskId, health)) return
        const found = health === 'unhealthy' ? await this.#health.read(taskId) : undefined
        if (health === 'unhealthy') await this.#devices.examineFailure(taskId)
        const failedCheck = found?.failedCheck
        this.#dispatch({ type: 'healthChanged', nowMs: this.#nowMs(), taskId, health, failedCheck })
        return
      }
      default:
        event satisfies never
    }
  }

  async #exited({ taskId, exit }: Extract<ExecutorEvent, { type: 'exited' }>): Promise<void> {
    if (this.#devices.isWatched(taskId)) {
      const { drivers } = this.#options.machine
      const pid = drivers.get(taskId)?.started?.container.pid
      if (pid !== undefined) this.#processEnded(taskId, pid)
      await this.#devices.examineFailure(taskId)
      // The node may have replaced the container in the meantime.
      if (pid !== undefined && pid !== drivers.get(taskId)?.started?.container.pid) return
    }
    this.#dispatch({ type: 'exited', nowMs: this.#nowMs(), taskId, exit })
  }

  async #list(): Promise<void> {
    const { executor } = this.#options
    try {
      const volumes = await executor.volumes.look(this.#closing.signal)
      this.#dispatch({ type: 'volumesListed', nowMs: this.#nowMs(), ...volumes })
      const found = (await executor.list(this.#closing.signal)).map(
        (each): ExistingContainer =>
          each.state === 'running' && this.#health.excuse(each.taskId, each.health)
            ? { ...each, health: 'starting' }
            : each,
      )
      const containers = new Map(found.map((container) => [container.taskId, container]))
      for (const { taskId, started, health } of found) {
        if (health === 'starting') this.#health.follow(taskId)
        if (health === 'starting' && started) this.#resumeEarlyChecks(taskId, started)
        await this.#turn()
        this.#follow(taskId, started)
      }
      if (this.#overlay.networks.values().some(({ network }) => network.lan)) this.#lans.sweep()
      const failed = found.filter(
        ({ state, health }) => state === 'ended' || health === 'unhealthy',
      )
      await Promise.all(failed.map(({ taskId }) => this.#devices.examineFailure(taskId)))
      this.#dispatch({ type: 'listed', nowMs: this.#nowMs(), containers })
      this.#devices.adopt()
      this.#options.onListed?.()
      this.#writers.examineSoon()
      this.#options.usage?.started()
    } catch (error) {
      this.#options.log('warn', 'engine.list-failed', { error: reasonOf(error) })
      void this.#relist()
    }
  }

  /** Docker does not remember that a container has passed an early check of the previous agent. */
  #resumeEarlyChecks(taskId: TaskId, { container }: Started): void {
    const { machine, executor } = this.#options
    const status = machine.drivers.get(taskId)?.status
    const isSameRun =
      status?.container?.id === container.id && status.container.pid === container.pid
    if (isSameRun && status.hasBeenHealthy) executor.checkEarly(taskId, container)
  }

  /**
   * Lists the containers again after a delay. This is needed when an engine call fails while the
   * event stream stays open.
   */
  async #relist(): Promise<void> {
    if (this.#isRelisting) return
    this.#isRelisting = true
    const { aborted } = await this.#wait(retryMsMin * 2, this.#closing.signal)
    this.#isRelisting = false
    if (!aborted) await this.#list()
  }

  /** Sleeps, and returns early without throwing if the signal is aborted. */
  async #wait(ms: number, signal: AbortSignal): Promise<AbortSignal> {
    await this.#options.clock.sleep(ms, signal).catch(() => undefined)
    return signal
  }

  async #run({
    operation,
    task,
    isRenewed,
  }: Extract<WorkerEffect, { type: 'run' }>): Promise<void> {
    const { earlierLogs, machine } = this.#options
    const controller = new AbortController()
    this.#running.set(task.id, controller)
    const signal = AbortSignal.any([controller.signal, this.#closing.signal])
    if (operation === 'remove' && isRenewed) await earlierLogs?.save(task.id)
    const result = await this.#attempt(operation, task, signal)
    this.#running.delete(task.id)
    this.#gate.leave(task.id)
    this.#restarts.get(task.id)?.finish(result)
    this.#restarts.delete(task.id)
    if (this.#closing.signal.aborted) return
    if (result.type === 'failed') {
      const { message } = result
      this.#options.log('info', 'task.operation-failed', { task: task.id, operation, message })
    }
    this.#dispatch({ type: 'operationEnded', nowMs: this.#nowMs(), taskId: task.id, result })
    if (result.type === 'removed') void earlierLogs?.keepOnly(machine.tasks().map(({ id }) => id))
    if (result.type === 'started') this.#options.usage?.started(task.id)
    if (result.type === 'failed' && result.isEngineLost) void this.#relist()
  }

  async #attempt(
    operation: OperationName,
    task: LocalTask,
    signal: AbortSignal,
  ): Promise<OperationResult> {
    const { log } = this.#options
    for (let waitMs = retryMsMin; ; waitMs = Math.min(waitMs * 2, retryMsMax)) {
      try {
        return await this.#perform(operation, task, signal)
      } catch (error) {
        const message = reasonOf(error)
        const isEngineLost = hasCode(error, 'unavailable')
        const mustSucceed = operation === 'stop' || operation === 'remove'
        if (!mustSucceed || isEngineLost || signal.aborted) {
          return { type: 'failed', isEngineLost, ...explainFailure(error) }
        }
        log('warn', 'task.retry', { task: task.id, operation, message, waitMs })
        await this.#wait(waitMs, signal)
      }
    }
  }

  async #perform(
    operation: OperationName,
    task: LocalTask,
    signal: AbortSignal,
  ): Promise<OperationResult> {
    const { executor } = this.#options
    switch (operation) {
      case 'prepare': {
        await this.#options.whenListening
        const onWait = (reason: string): void =>
          this.#dispatch({ type: 'waitSeen', nowMs: this.#nowMs(), taskId: task.id, reason })
        await this.#awaitNetworks(task, signal, onWait)
        await this.#turn()
        const expanded = this.#expanded(task)
        const prepared = await this.#devices.during(expanded, { operation, signal }, () =>
          this.#downloads.during(task.id, executor.prepare(expanded, signal, onWait)),
        )
        return { type: 'prepared', ...prepared }
      }
      case 'start':
      case 'restart':
        if (operation === 'restart') await this.#restarts.get(task.id)?.stop(signal)
        return await this.#devices.during(this.#expanded(task), { operation, signal }, () =>
          this.#start(task, signal, { isAgain: operation === 'restart' }),
        )
      case 'stop':
        await this.#stop(task, signal)
        return { type: 'stopped' }
      case 'remove':
        await executor.remove(task.id, signal, task)
        return { type: 'removed' }
      default:
        return operation satisfies never
    }
  }

  async #start(
    task: LocalTask,
    signal: AbortSignal,
    options: StartOptions,
  ): Promise<OperationResult> {
    await this.#options.whenListening
    // The machine may have rebooted since the task was prepared, which removes the bridges.
    await this.#options.overlay.ready(networksOf(task), signal)
    await this.#options.ingress.whenServing?.()
    const { executor, clock } = this.#options
    const expanded = this.#expanded(task)
    const onWait = (reason: string): void => {
      // A task that counts as running cannot wait, so its replacement does.
      if (options.isAgain) throw new CodedError('conflict', `the task ${reason}`)
      this.#dispatch({ type: 'waitSeen', nowMs: this.#nowMs(), taskId: task.id, reason })
    }
    const start = async (): Promise<OperationResult> => {
      await this.#gate.enter(expanded, signal, onWait)
      return this.#startContainer(expanded, signal, options)
    }
    const networks = networksOf(task)
      .flatMap((id) => this.#overlay.networks.get(id)?.network ?? [])
      .filter(({ lan }) => lan)
    if (networks.length === 0 || task.owner !== undefined) return start()
    const { withLanAddresses } = await import('../network/lan/lan-start.ts')
    const local = (): readonly Task[] => this.#options.machine.tasks()
    const overlay = (): OverlayState => this.#overlay
    return withLanAddresses(
      { ...options, task: expanded, networks, local, overlay, executor, clock, signal, onWait },
      start,
    )
  }

  /** Starts the container of a task whose templates are expanded. */
  async #startContainer(
    task: LocalTask,
    signal: AbortSignal,
    options: StartOptions,
  ): Promise<OperationResult> {
    const { executor, clock } = this.#options
    const isFirst = await isFirstStart(task, executor.volumes, clock)
    await this.#turn()
    signal.throwIfAborted()
    // The engine would complete a canceled start, and the container would then run unnoticed.
    const started = await executor.start(task, this.#closing.signal, options)
    // Network setup has its own queue. This container is already running and needs DNS, so it
    // must not wait behind containers that have yet to start.
    await this.#networkTurn()
    this.#follow(task.id, started)
    if (started.hasHealthCheck) this.#health.follow(task.id)
    const wasHealthy = !isFirst && !hasNewVolumes(task, started.storage)
    if (wasHealthy && started.hasHealthCheck) executor.checkEarly(task.id, started.container)
    return { type: 'started', started, wasHealthy }
  }

  /** Restarts the container. If its address is not free then, a replacement waits and reports the cause. */
  async #rejoinLan(taskId: TaskId, reason: string): Promise<void> {
    const { machine, executor, log } = this.#options
    const task = machine.drivers.get(taskId)?.task
    if (task === undefined || this.#running.has(taskId)) return
    log('warn', 'lan.address-lost', { task: taskId, reason })
    const stop = (): Promise<void> =>
      executor.stop(task, stopGraceMsOf(task) * nsPerMs, this.#closing.signal)
    await this.restart(taskId, stop).catch(() => undefined)
  }

  /** Creates the task's networks, and waits while Docker Swarm has one of their subnets. */
  async #awaitNetworks(
    task: Task,
    signal: AbortSignal,
    onWait: (reason: string) => void,
  ): Promise<void> {
    for (let hasWaited = false; ; hasWaited = true) {
      try {
        await this.#options.overlay.ready(networksOf(task), signal)
        if (hasWaited) onWait('')
        return
      } catch (error) {
        if (!hasCode(error, 'conflict') || error.detail['isWait'] !== true) throw error
        onWait(error.message)
        await this.#wait(subnetRetryMs, signal)
        signal.throwIfAborted()
      }
    }
  }

  /** Returns the task with the templates in its spec expanded. */
  #expanded(task: LocalTask): LocalTask {
    const container = expandContainer(task, this.#options.node())
    return { ...task, spec: { ...task.spec, container } }
  }

  #processEnded(taskId: TaskId, pid: number): void {
    const nowMs = this.#nowMs()
    this.#dispatch({ type: 'processEnded', nowMs, taskId, pid })
    // The process has exited, so stop draining its connections now. Otherwise UDP datagrams would
    // be sent to the container's old address until the grace period expires.
    if (this.#draining.has(taskId)) void this.#options.ingress.drain(taskId, nowMs)
  }

  /** Watches a running container for its exit, and provides DNS and virtual IPs on its networks. */
  #follow(id: TaskId, started: Started | undefined): void {
    if (started === undefined || this.#closing.signal.aborted) return
    // The container is watched for its exit, so that no traffic goes to its IP address after the
    // address is reused. This is necessary only with Docker. The built-in runtime frees an address
    // only after it has seen the container exit.
    if (this.#options.executor.kind === 'docker') this.#ends.watch(id, started.container)
    if (started.endpoints.length === 0) return
    this.#lans.follow(id, started)
    const networks = started.endpoints
      .map(({ networkId }) => networkId)
      .filter((id) => !isLanSide(id))
    const { container, resolvers } = started
    this.#options.overlay.started({ id, pid: container.pid, networks, resolvers })
  }

  /**
   * Drains the task's connections and then stops its container. The stop grace period begins with
   * the stop signal, so draining takes no time from the program.
   */
  async #stop(task: Task, signal: AbortSignal): Promise<void> {
    const { executor, ingress } = this.#options
    const graceMs = stopGraceMsOf(task)
    // The managers replace a leased task one grace period after its node's lease has expired. The
    // task must have stopped by then, even if the lease expires during the drain or a suspension.
    const leasedDrainMs = this.#isLeaseGood ? graceMs : 0
    this.#draining.add(task.id)
    await ingress.drain(task.id, isLeased(task) ? this.#nowMs() + leasedDrainMs : Infinity)
    this.#draining.delete(task.id)
    this.#options.usage?.stopping(task.id)
    const lateMs = isLeased(task) ? this.#options.leaseOverMs() : 0
    await executor.stop(task, Math.round(Math.max(0, graceMs - lateMs)) * nsPerMs, signal)
  }

  async #removeStray(taskId: TaskId): Promise<void> {
    this.#options.log('info', 'task.stray-removed', { task: taskId })
    try {
      await this.#options.executor.remove(taskId, this.#closing.signal, 'unknown')
    } catch (error) {
      this.#options.log('warn', 'task.stray-kept', { task: taskId, error: reasonOf(error) })
    }
  }

  async #release(taskId: TaskId): Promise<void> {
    try {
      await this.#options.executor.release(taskId)
    } catch (error) {
      this.#options.log('warn', 'task.files-kept', { task: taskId, error: reasonOf(error) })
    }
  }

  #queue(reports: readonly TaskReport[], isUrgent: boolean): void {
    for (const report of reports) this.#reports.set(report.id, report)
    if (isUrgent) {
      this.#flush()
      return
    }
    this.#cancelReport ??= this.#options.clock.after(reportDelayMs, () => this.#flush())
  }

  #flush(): void {
    this.#cancelReport?.()
    this.#cancelReport = undefined
    const reports = [...this.#reports.values()]
    const volumes = this.#volumes
    this.#reports.clear()
    this.#volumes = undefined
    if (reports.length > 0 || volumes !== undefined) this.#options.report(reports, volumes)
  }
}

/** Returns the message for a failed operation, and the cause if the service is not to blame. */
function explainFailure(error: unknown): {
  readonly message: string
  readonly cause?: FailureCause
  readonly isGone?: boolean
} {
  if (isDiskFull(error)) return { message: nodeDiskFull(error).message, cause: 'disk-full' }
  const detail = error instanceof CodedError ? error.detail : {}
  if (detail['isGone'] === true) return { message: reasonOf(error), isGone: true }
  const isExcused = detail['isManagerAway'] === true || detail['isDeviceAbsent'] === true
  return { message: reasonOf(error), ...(isExcused ? { cause: 'machine' } : {}) }
}
