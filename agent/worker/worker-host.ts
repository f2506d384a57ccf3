// Worker host: carries out what the worker machine decides. It runs executor operations, tells the
// machine how they ended and what containers do, keeps the ports served, and hands reports to the
// session.

import { hasCode, reasonOf } from '../../core/base/error.ts'
import type { TaskId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import { nsPerMs } from '../../core/base/time.ts'
import type { HostTable } from '../../core/dispatch/host-table.ts'
import type { MeshNode } from '../../core/dispatch/mesh.ts'
import type { Assignments } from '../../core/dispatch/protocol.ts'
import type { OperationName, OperationResult } from '../../core/machine/task-driver.ts'
import type {
  ClusterIngressRow,
  RunningTask,
  WorkerEffect,
  WorkerEvent,
  WorkerMachine,
  WorkerMemory,
} from '../../core/machine/worker.ts'
import { isLeased, stopGraceMsOf } from '../../core/object/lease.ts'
import type { Task, TaskReport } from '../../core/object/task.ts'
import type { NodeVolumes } from '../../core/object/volume.ts'
import { expandContainer, type TemplateHost } from '../../core/template/expand.ts'
import type { Clock } from '../base/clock.ts'
import { createTurnstile } from '../base/turn-limiter.ts'
import type { Executor, ExecutorEvent, Started } from '../containers/executor.ts'
import { networksOf, type OverlayKeeper } from '../network/overlay-keeper.ts'
import { ContainerEnds } from './container-ends.ts'
import { ListenerWatch } from './listener-watch.ts'

/** What the worker needs of the ingress proxy. */
export interface IngressPort {
  readonly setTable: (rows: readonly ClusterIngressRow[], nodes: readonly MeshNode[]) => void
  readonly setHosts: (table: HostTable) => void
  readonly drain: (taskId: TaskId, deadlineMs: number) => Promise<void>
}

/** Who measures containers. */
export interface UsagePort {
  /** That of this task has just been started; without one: the engine has said which there are. */
  readonly started: (id?: TaskId) => void
  readonly stopping: (id: TaskId) => void
}

export interface WorkerHostOptions {
  readonly machine: WorkerMachine
  readonly executor: Executor
  readonly ingress: IngressPort
  readonly usage?: UsagePort
  readonly overlay: Pick<OverlayKeeper, 'setState' | 'ready' | 'started' | 'ended' | 'engineFound'>
  readonly clock: Clock
  readonly log: Log
  /** Carries reports to the manager; may drop them when there is no session. */
  readonly report: (reports: readonly TaskReport[], volumes?: NodeVolumes) => void
  /** Keeps the assignments for a start without a manager. */
  readonly store: (memory: WorkerMemory) => void
  /** What templates may say of this node. */
  readonly node: () => TemplateHost
  /** How long ago the lease of this node ended; 0 while it is good. */
  readonly leaseOverMs: () => number
  /** The engine answers, for the first time or again: it may be another version now. */
  readonly onEngine: () => void
  readonly onEngineLost: (reason: string) => void
  readonly onFatal: (error: unknown) => void
}

/**
 * How long reports that nobody waits for may wait for others. Each costs every manager a sync of its
 * disk; most containers run before this is over, and then one report says it all.
 */
const reportDelayMs = 1_000
/** Of the stop grace, what is kept for the container's own stopping after connections have ended. */
const stopShare = 0.3
const retryMsMin = 500
const retryMsMax = 15_000

export class WorkerHost {
  readonly #options: WorkerHostOptions
  readonly #running = new Map<TaskId, AbortController>()
  readonly #closing = new AbortController()
  readonly #reports = new Map<TaskId, TaskReport>()
  readonly #ends: ContainerEnds
  readonly #listeners: ListenerWatch
  /** Tasks whose clients are being waited for. */
  readonly #draining = new Set<TaskId>()
  /** All that there are, if managers have not heard that. */
  #volumes: NodeVolumes | undefined
  #cancelReport: (() => void) | undefined
  #isRelisting = false
  #cancelTimer: (() => void) | undefined
  /** A container costs some 20 ms in one piece: with many at once heartbeats get their time between them. */
  readonly #turn: () => Promise<void>
  readonly #networkTurn: () => Promise<void>

  constructor(options: WorkerHostOptions) {
    this.#options = options
    this.#ends = new ContainerEnds({
      clock: options.clock,
      onEnd: (taskId, pid) => this.#processEnded(taskId, pid),
    })
    this.#listeners = new ListenerWatch({
      clock: options.clock,
      onSeen: (container, listening) =>
        this.#dispatch({ type: 'listenersSeen', nowMs: this.#nowMs(), ...container, listening }),
    })
    this.#turn = createTurnstile(options.clock, 1)
    this.#networkTurn = createTurnstile(options.clock, 1)
  }

  /** Watches the executor until closed. */
  start(): void {
    for (const watching of [this.#watch(), this.#watchVolumes()]) {
      watching.catch((error: unknown) => {
        if (!this.#closing.signal.aborted) this.#options.onFatal(error)
      })
    }
  }

  /** What the disk remembers; comes before `start`. */
  restore(memory: WorkerMemory): void {
    this.#dispatch({ type: 'restored', nowMs: this.#nowMs(), ...memory })
  }

  /** All tasks, each with what has become of it here. */
  tasks(): readonly Task[] {
    return this.#options.machine.tasks()
  }

  /** A manager is reached, or none has been for so long. */
  setReached(isReached: boolean, silentMs: number): void {
    if (isReached) this.#dispatch({ type: 'sessionOpened', nowMs: this.#nowMs() })
    else this.#dispatch({ type: 'sessionLost', nowMs: this.#nowMs() - silentMs })
  }

  /** What runs on the node's lease may run, or must stop. */
  setLease(isGood: boolean): void {
    this.#dispatch({ type: isGood ? 'leaseRenewed' : 'leaseEnded', nowMs: this.#nowMs() })
  }

  /** The manager of this node is locked, or has been opened. */
  setLocked(isLocked: boolean): void {
    this.#dispatch({ type: 'lockChanged', nowMs: this.#nowMs(), isLocked })
  }

  assign(assignments: Assignments): void {
    this.#dispatch({ type: 'assigned', nowMs: this.#nowMs(), assignments })
    // Containers may have been found before it was known whose they are.
    if (assignments.isComplete) this.#options.usage?.started()
  }

  /** What there is to say of all tasks: a session opens with it. */
  reports(): readonly TaskReport[] {
    return this.#options.machine.reports()
  }

  /** Tasks whose containers run. */
  running(): readonly RunningTask[] {
    return this.#options.machine.running()
  }

  /** The named volumes that are here; undefined: nobody has looked yet. */
  volumes(): NodeVolumes | undefined {
    return this.#options.machine.volumes()
  }

  /** Host names that this node does not answer for by HTTPS, for their keys have not come. */
  namesWithoutKey(): readonly string[] {
    return this.#options.machine.namesWithoutKey
  }

  /** Gives up what runs; containers are left as they are. */
  close(): void {
    this.#closing.abort()
    this.#ends.close()
    this.#listeners.close()
    this.#cancelReport?.()
    this.#cancelTimer?.()
    for (const controller of this.#running.values()) controller.abort()
  }

  #nowMs(): number {
    return this.#options.clock.nowMs()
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

  /** One timer, to the time that the machine has named. */
  #setTimer(): void {
    this.#cancelTimer?.()
    this.#cancelTimer = undefined
    const { machine, clock } = this.#options
    if (machine.wakeAtMs === undefined) return
    const waitMs = Math.max(1, machine.wakeAtMs - clock.nowMs())
    this.#cancelTimer = clock.after(waitMs, () =>
      this.#dispatch({ type: 'ticked', nowMs: this.#nowMs() }),
    )
  }

  #carryOut(effect: WorkerEffect): void {
    switch (effect.type) {
      case 'run':
        void this.#run(effect.operation, effect.task)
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
        return
      case 'serve':
        this.#options.ingress.setTable(effect.rows, effect.nodes)
        return
      case 'serveHosts':
        this.#options.ingress.setHosts(effect.table)
        return
      case 'watchListeners':
        this.#listeners.set(effect.containers)
        return
      case 'overlay':
        this.#options.overlay.setState(effect.state)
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
        this.#options.overlay.ended(event.taskId)
        this.#dispatch({ type: 'exited', nowMs, taskId: event.taskId, exit: event.exit })
        return
      case 'restarted':
        this.#options.overlay.ended(event.taskId)
        this.#follow(event.taskId, event.started)
        this.#dispatch({ ...event, nowMs })
        this.#options.usage?.started(event.taskId)
        return
      case 'health':
        this.#dispatch({ type: 'healthChanged', nowMs, taskId: event.taskId, health: event.health })
        return
      default:
        event satisfies never
    }
  }

  async #list(): Promise<void> {
    const { executor } = this.#options
    try {
      const volumes = await executor.volumes.look(this.#closing.signal)
      this.#dispatch({ type: 'volumesListed', nowMs: this.#nowMs(), ...volumes })
      const found = await executor.list(this.#closing.signal)
      const containers = new Map(found.map((container) => [container.taskId, container]))
      for (const { taskId, started } of found) {
        await this.#turn()
        this.#follow(taskId, started)
      }
      this.#dispatch({ type: 'listed', nowMs: this.#nowMs(), containers })
      this.#options.usage?.started()
    } catch (error) {
      this.#options.log('warn', 'engine.list-failed', { error: reasonOf(error) })
      void this.#relist()
    }
  }

  /** The engine did not answer a call though its events have not ended: ask again after a while. */
  async #relist(): Promise<void> {
    if (this.#isRelisting) return
    this.#isRelisting = true
    const { aborted } = await this.#wait(retryMsMin * 2, this.#closing.signal)
    this.#isRelisting = false
    if (!aborted) await this.#list()
  }

  /** Waits; does not mind being interrupted. */
  async #wait(ms: number, signal: AbortSignal): Promise<AbortSignal> {
    await this.#options.clock.sleep(ms, signal).catch(() => undefined)
    return signal
  }

  async #run(operation: OperationName, task: Task): Promise<void> {
    const controller = new AbortController()
    this.#running.set(task.id, controller)
    const signal = AbortSignal.any([controller.signal, this.#closing.signal])
    const result = await this.#attempt(operation, task, signal)
    this.#running.delete(task.id)
    if (this.#closing.signal.aborted) return
    if (result.type === 'failed') {
      const { message } = result
      this.#options.log('info', 'task.operation-failed', { task: task.id, operation, message })
    }
    this.#dispatch({ type: 'operationEnded', nowMs: this.#nowMs(), taskId: task.id, result })
    if (result.type === 'started') this.#options.usage?.started(task.id)
    if (result.type === 'failed' && result.isEngineLost) void this.#relist()
  }

  async #attempt(
    operation: OperationName,
    task: Task,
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
          return { type: 'failed', message, isEngineLost }
        }
        log('warn', 'task.retry', { task: task.id, operation, message, waitMs })
        await this.#wait(waitMs, signal)
      }
    }
  }

  async #perform(
    operation: OperationName,
    task: Task,
    signal: AbortSignal,
  ): Promise<OperationResult> {
    const { executor } = this.#options
    switch (operation) {
      case 'prepare':
        await this.#options.overlay.ready(networksOf(task), signal)
        await this.#turn()
        return { type: 'prepared', ...(await executor.prepare(this.#expanded(task), signal)) }
      case 'start': {
        await this.#turn()
        const started = await executor.start(this.#expanded(task), signal)
        // Not behind those that are to start: it runs, and asks for names.
        await this.#networkTurn()
        this.#follow(task.id, started)
        return { type: 'started', started }
      }
      case 'stop':
        await this.#stop(task, signal)
        return { type: 'stopped' }
      case 'remove':
        await executor.remove(task.id, signal)
        return { type: 'removed' }
      default:
        return operation satisfies never
    }
  }

  /** The task with the templates of its spec filled in. */
  #expanded(task: Task): Task {
    const container = expandContainer(task, this.#options.node())
    return { ...task, spec: { ...task.spec, container } }
  }

  #processEnded(taskId: TaskId, pid: number): void {
    const nowMs = this.#nowMs()
    this.#dispatch({ type: 'processEnded', nowMs, taskId, pid })
    // Datagrams would go on to its address until the grace is over.
    if (this.#draining.has(taskId)) void this.#options.ingress.drain(taskId, nowMs)
  }

  /** A container runs: its end is watched for, and it gets names and VIPs on its networks. */
  #follow(id: TaskId, started: Started | undefined): void {
    if (started === undefined || this.#closing.signal.aborted) return
    // Our own runtime frees an address only once it has seen the end.
    if (this.#options.executor.kind === 'docker') this.#ends.watch(id, started.container)
    if (started.endpoints.length === 0) return
    const networks = started.endpoints.map(({ networkId }) => networkId)
    const { container, resolvers } = started
    this.#options.overlay.started({ id, pid: container.pid, networks, resolvers })
  }

  /** Lets connections finish, then stops the container, both within the stop grace. */
  async #stop(task: Task, signal: AbortSignal): Promise<void> {
    const { clock, executor, ingress } = this.#options
    // When the lease is over the time to stop runs already, whether or not we were awake.
    const lateMs = isLeased(task) ? this.#options.leaseOverMs() : 0
    const graceMs = Math.max(0, stopGraceMsOf(task) - lateMs)
    const beganMs = clock.steadyMs()
    this.#draining.add(task.id)
    await ingress.drain(task.id, clock.nowMs() + graceMs * (1 - stopShare))
    this.#draining.delete(task.id)
    this.#options.usage?.stopping(task.id)
    const leftMs = Math.max(graceMs * stopShare, graceMs - (clock.steadyMs() - beganMs))
    await executor.stop(task, Math.round(leftMs) * nsPerMs, signal)
  }

  async #removeStray(taskId: TaskId): Promise<void> {
    this.#options.log('info', 'task.stray-removed', { task: taskId })
    try {
      await this.#options.executor.remove(taskId, this.#closing.signal)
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
