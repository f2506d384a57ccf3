// Runs the manager's state machine and performs its effects. After each step, this code starts the
// disk writes and immediately sends the messages that do not depend on those writes. It notifies
// the state machine when a write is durable. It also responds to requests and runs the state
// machine's timer.

import { defined } from '../../core/base/defined.ts'
import { CodedError, reasonOf } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import type { Command, CommandAnswer } from '../../core/command/command.ts'
import type { Assignments } from '../../core/dispatch/protocol.ts'
import type {
  ClusterTime,
  ManagerEffect,
  ManagerEvent,
  ManagerMachine,
} from '../../core/machine/manager.ts'
import type { NotifyEffect } from '../../core/machine/manager-events.ts'
import type { WrongClock } from '../../core/object/node-clock.ts'
import type { ClusterObject } from '../../core/object/object.ts'
import { timingOf } from '../../core/object/traffic-profile.ts'
import { mergeOperations } from '../../core/raft/join-operations.ts'
import type {
  Outgoing,
  Snapshot,
  SnapshotHead,
  StopReason,
  StorageOperation,
} from '../../core/raft/types.ts'
import type { Applied } from '../../core/store/change.ts'
import type { View } from '../../core/store/view.ts'
import { isClockSynchronized } from '../../net/linux/clock-sync.ts'
import type { Clock } from '../base/clock.ts'
import { hostTimeMs, watchSteps } from '../base/date-watch.ts'
import { lagMsMin, mainThreadLag } from '../base/stalls.ts'
import { type DelayFacts, describeDelay } from './delay-cause.ts'
import { createRequestBatcher } from './request-batcher.ts'

/** The storage operations that are needed to run the manager's state machine. */
export interface ManagerStorage {
  /** Resolves when the operation is durable. Operations complete in order. */
  readonly save: (operation: StorageOperation) => Promise<void>
  readonly takeSnapshot: (
    head: SnapshotHead,
    objects: readonly ClusterObject[],
  ) => Promise<Snapshot>
  /** Reads the objects of a saved snapshot. */
  readonly readSnapshot: (snapshotId: string) => AsyncIterable<unknown>
}

export interface ManagerHostOptions {
  readonly machine: ManagerMachine
  readonly storage: ManagerStorage
  readonly clock: Clock
  readonly log: Log
  readonly send: (outgoing: Outgoing) => void
  readonly assign: (nodeId: NodeId, assignments: Assignments) => void
  readonly endSession: (nodeId: NodeId) => void
  /**
   * Sends an alert notification. This option is required if alert handling has been added to the
   * state machine.
   */
  readonly tell?: (effect: NotifyEffect) => void
  /** Called when the leader changes or is lost, and when this manager becomes ready to lead. */
  readonly onLeader: () => void
  /** Called when this Raft member can no longer take part in the cluster. */
  readonly onStopped: (fate: StopReason) => void
  /** Called on an error that requires the process to exit. */
  readonly onFatal: (error: unknown) => void
  /**
   * The length of a Raft tick. By default it comes from the cluster's traffic profile and is the
   * same on all managers.
   */
  readonly tickMs?: number
}

interface Request {
  readonly what: string
  readonly untilMs: number
  readonly resolve: (answer: CommandAnswer) => void
  readonly reject: (error: Error) => void
}

/** How long a request may wait for its commit or its confirmation. */
const requestMsMax = 10_000
/**
 * Log appends are merged into one storage operation until the operation reaches this size. The
 * write-ahead log can also put several operations into one record.
 */
const joinedBytesMax = 64 * 1024
/**
 * This margin is added to each timer. Node counts whole milliseconds from the start of the event
 * loop iteration, so a timer can fire slightly early. Without the margin, half of the timers would
 * fire early and cause a useless wake-up.
 */
const timerSlackMs = 1
/**
 * How often an idle leader checks whether the date was stepped or the machine was suspended, since
 * timers notice neither. The shorter interval applies if the cluster has a scheduled job.
 */
const dateCheckMs = 30_000
const scheduleCheckMs = 1_000

export class ManagerHost {
  readonly #options: ManagerHostOptions
  readonly #requests = new Map<number, Request>()
  readonly #watchers = new Set<(applied: readonly Applied[]) => void>()
  readonly #pendingEvents: ManagerEvent[] = []
  /**
   * Storage operations that have not been started yet. They come from the events that are currently
   * being processed.
   */
  readonly #unsaved: StorageOperation[] = []
  readonly #indexWaiters = new Set<{ readonly index: number; readonly settle: () => void }>()
  /** The times at which the unfinished storage operations were started, oldest first. */
  readonly #savesBeganMs: number[] = []
  #lastRequestId = 0
  #lastSave: Promise<void> = Promise.resolve()
  /**
   * The latest storage operation that is on disk but has not yet been reported to the state
   * machine.
   */
  #persisted: number | undefined
  /** The ID of the snapshot that the state machine is waiting for. */
  #readingId: string | undefined
  /** The part of the main thread's lag that the state machine knows about. */
  #knownLagMs = 0
  #isStepping = false
  #isClosed = false
  #wasReady = false
  #leaderId: string | undefined
  #tickedAtMs: number
  /** The cached tick length. It is cleared whenever the store changes. */
  #knownTickMs: number | undefined
  /** The timer for the state machine's earliest deadline. `dueMs` is on the monotonic clock. */
  #timer: { readonly dueMs: number; readonly cancel: () => void } | undefined
  /**
   * Cancels the timer for the oldest request's deadline. That request may have completed in the
   * meantime.
   */
  #cancelDeadline: (() => void) | undefined
  readonly #steppedMs: () => number
  /** The last reading of this machine's date that the state machine has received. */
  #date: { readonly steppedMs: number; readonly atMs: number } | undefined
  /** Whether the cluster has a scheduled job. It is cleared whenever a service changes. */
  #hasSchedules: boolean | undefined

  /** Batches concurrent requests so that they share messages, disk syncs and responses. */
  readonly #batch: (request: (nowMs: number) => ManagerEvent) => void

  constructor(options: ManagerHostOptions) {
    const { clock } = options
    this.#options = options
    this.#tickedAtMs = clock.steadyMs()
    this.#steppedMs = watchSteps(clock)
    this.#batch = createRequestBatcher(clock, (requests) => {
      const nowMs = clock.nowMs()
      this.dispatch(...requests.map((request) => request(nowMs)))
    })
  }

  get view(): View {
    return this.#options.machine.view
  }

  get #tickMs(): number {
    this.#knownTickMs ??= this.#options.tickMs ?? timingOf(this.view.cluster()).tickMs
    return this.#knownTickMs
  }

  /**
   * Returns the phase of the leader's periodic Raft wake-ups, which happen once every `ticks`
   * ticks. The phase is the monotonic time of a wake-up modulo the period. It is constant as long
   * as the period does not change.
   */
  phaseMs(ticks: number): number {
    const tickMs = this.#tickMs
    const dueMs = this.#tickedAtMs + (this.#options.machine.wakeTicks ?? 0) * tickMs
    return (dueMs % (ticks * tickMs)) + timerSlackMs
  }

  start(): void {
    this.dispatch({ type: 'started', nowMs: this.#options.clock.nowMs() })
  }

  /** Returns the current time in the cluster, as far as this manager knows it. */
  time(): ClusterTime {
    if (this.#date?.steppedMs !== this.#steppedMs()) this.dispatch()
    return this.#options.machine.timeAt(hostTimeMs(this.#options.clock))
  }

  wrongClocks(): readonly WrongClock[] {
    return this.#options.machine.wrongClocks()
  }

  /**
   * Passes events to the state machine in order and performs the resulting effects. The time in each
   * event is replaced by the host time, so that a step of the date never reaches a timer.
   */
  dispatch(...events: readonly ManagerEvent[]): void {
    if (this.#isClosed) return
    this.#pendingEvents.push(...events)
    if (this.#isStepping) return
    this.#isStepping = true
    try {
      this.#readDate()
      for (let next = this.#pendingEvents.shift(); next; next = this.#pendingEvents.shift()) {
        // A `ticked` event already contains the number of elapsed ticks. For any other event, count
        // the ticks that have elapsed since the previous event.
        const ticks = next.type === 'ticked' ? 0 : this.#countTicks()
        this.#step({ ...next, nowMs: hostTimeMs(this.#options.clock) }, ticks)
      }
      this.#saveAll()
    } catch (error) {
      this.#options.onFatal(error)
    } finally {
      this.#isStepping = false
    }
    this.#announce()
    this.#setTimer()
  }

  #step(event: ManagerEvent, ticks: number): void {
    const { machine, clock } = this.#options
    // Every step may mark nodes as down, so the state machine must learn of a lag first.
    const lagMs = mainThreadLag.totalMs(clock.steadyMs()) - this.#knownLagMs
    if (lagMs >= lagMsMin) {
      this.#knownLagMs += lagMs
      const lagged = { type: 'lagged', nowMs: event.nowMs, lagMs: Math.round(lagMs) } as const
      if (machine.isReady) for (const effect of machine.step(lagged)) this.#carryOut(effect)
    }
    for (const effect of machine.step(event, ticks)) this.#carryOut(effect)
  }

  /** Tells the state machine about a step of the date, and regularly about its synchronization. */
  #readDate(): void {
    const [nowMs, steppedMs] = [hostTimeMs(this.#options.clock), this.#steppedMs()]
    if (this.#date?.steppedMs === steppedMs && nowMs - this.#date.atMs < dateCheckMs) return
    this.#date = { steppedMs, atMs: nowMs }
    const isSynchronized = isClockSynchronized()
    const clock = { wallMs: nowMs + steppedMs, ...defined({ isSynchronized }) }
    this.#step({ type: 'clockRead', nowMs, clock }, 0)
  }

  /**
   * Submits a command and resolves when it is committed. Throws a CodedError. After a `timeout`
   * error, the outcome is unknown.
   */
  submit(command: Command): Promise<CommandAnswer> {
    return this.#request(`${command.type}`, (requestId, nowMs) => ({
      type: 'submitted',
      nowMs,
      requestId,
      command,
    }))
  }

  /**
   * Returns a log index that is at least as high as the index of every entry committed before this
   * call. The local view has already reached the returned index. Works only on the leader.
   */
  async readIndex(): Promise<number> {
    await this.#request('read', (requestId, nowMs) => ({ type: 'readRequested', nowMs, requestId }))
    return this.#options.machine.appliedIndex
  }

  /** Returns a view that includes everything committed before this call. */
  async read(): Promise<View> {
    await this.readIndex()
    return this.view
  }

  /** Resolves when the view includes all entries up to this index. Throws `timeout`. */
  async applied(index: number): Promise<void> {
    const { machine, clock } = this.#options
    if (machine.appliedIndex >= index) return
    await new Promise<void>((resolve, reject) => {
      const waiter = {
        index,
        settle: () => {
          cancel()
          this.#indexWaiters.delete(waiter)
          resolve()
        },
      }
      const cancel = clock.after(requestMsMax, () => {
        this.#indexWaiters.delete(waiter)
        const text = `this manager is behind the leader: log entry ${index} did not arrive within ${requestMsMax / 1000} seconds`
        reject(new CodedError('timeout', text))
      })
      this.#indexWaiters.add(waiter)
    })
  }

  get appliedIndex(): number {
    return this.#options.machine.appliedIndex
  }

  /** Only a leader knows which other voters are reachable. */
  delayFacts(): DelayFacts {
    const { machine, clock } = this.#options
    const voters = machine.raft.membership.members.filter(({ isVoter }) => isVoter)
    const nowMs = clock.steadyMs()
    return {
      voterCount: voters.length,
      reachableCount: voters.filter(({ id }) => machine.isReachable(id)).length,
      writeWaitMs: nowMs - (this.#savesBeganMs[0] ?? nowMs),
    }
  }

  /**
   * Calls the listener with each batch of applied changes. Returns a function that removes the
   * listener.
   */
  watch(listener: (applied: readonly Applied[]) => void): () => void {
    this.#watchers.add(listener)
    return () => this.#watchers.delete(listener)
  }

  close(): void {
    this.#saveAll()
    this.#isClosed = true
    this.#timer?.cancel()
    this.#cancelDeadline?.()
    for (const request of this.#requests.values()) request.reject(stopping())
    this.#requests.clear()
  }

  #request(
    what: string,
    event: (requestId: number, nowMs: number) => ManagerEvent,
  ): Promise<CommandAnswer> {
    // A closed host has no timers and steps no events, so nothing would settle the request.
    if (this.#isClosed) return Promise.reject(stopping())
    const requestId = ++this.#lastRequestId
    const { clock } = this.#options
    return new Promise((resolve, reject) => {
      const untilMs = clock.steadyMs() + requestMsMax
      this.#requests.set(requestId, { what, untilMs, resolve, reject })
      this.#cancelDeadline ??= clock.after(requestMsMax, () => this.#rejectExpiredRequests())
      this.#batch((nowMs) => event(requestId, nowMs))
    })
  }

  /**
   * Rejects the requests whose deadline has passed. All requests have the same timeout, so one
   * timer for the oldest request is enough.
   */
  #rejectExpiredRequests(): void {
    this.#cancelDeadline = undefined
    const { clock } = this.#options
    for (const [requestId, { what, untilMs, reject }] of this.#requests) {
      const leftMs = untilMs - clock.steadyMs()
      if (leftMs >= 1) {
        this.#cancelDeadline = clock.after(leftMs, () => this.#rejectExpiredRequests())
        return
      }
      this.#requests.delete(requestId)
      const text = `rpc error: code = DeadlineExceeded desc = context deadline exceeded (${what} was not confirmed within ${requestMsMax / 1000} s: ${describeDelay(this.delayFacts())})`
      reject(new CodedError('timeout', text))
    }
  }

  #carryOut(effect: ManagerEffect): void {
    const { log } = this.#options
    switch (effect.type) {
      case 'save':
        this.#unsaved.push(effect.operation)
        return
      case 'send':
        this.#options.send(effect.outgoing)
        return
      case 'answer':
        this.#settle(effect.requestId)?.resolve(effect.answer)
        return
      case 'readReady':
        this.#settle(effect.requestId)?.resolve({ id: '', warnings: [] })
        return
      case 'refuse':
        this.#settle(effect.requestId)?.reject(effect.error)
        return
      case 'assign':
        this.#options.assign(effect.nodeId, effect.assignments)
        return
      case 'endSession':
        this.#options.endSession(effect.nodeId)
        return
      case 'tell':
        this.#options.tell?.(effect)
        return
      case 'applied':
        this.#knownTickMs = undefined
        if (effect.applied.some(({ before, after }) => (after ?? before)?.kind === 'service')) {
          this.#hasSchedules = undefined
        }
        for (const watcher of this.#watchers) watcher(effect.applied)
        return
      case 'takeSnapshot':
        this.#saveAll()
        this.#takeSnapshot(effect.head, effect.objects)
        return
      case 'readSnapshot':
        this.#saveAll()
        this.#readSnapshot(effect.snapshot)
        return
      case 'role': {
        const { role, term, leaderId } = effect.role
        log('info', 'raft.role', { role, term, leader: leaderId })
        return
      }
      case 'stop':
        this.#options.onStopped(effect.reason)
        return
      case 'log':
        log(effect.record.level, effect.record.event, effect.record.fields)
        return
      default:
        effect satisfies never
    }
  }

  #settle(requestId: number): Request | undefined {
    const request = this.#requests.get(requestId)
    this.#requests.delete(requestId)
    return request
  }

  /**
   * Starts all pending storage operations. Call this after the last event has been handled, and
   * before running any effect that depends on earlier writes.
   */
  #saveAll(): void {
    if (this.#unsaved.length === 0) return
    for (const joined of mergeOperations(this.#unsaved.splice(0), joinedBytesMax))
      this.#save(joined)
  }

  #save(operation: StorageOperation): void {
    const saved = this.#options.storage.save(operation)
    this.#lastSave = saved
    this.#savesBeganMs.push(this.#options.clock.steadyMs())
    saved.then(
      () => {
        this.#savesBeganMs.shift()
        this.#sendPersisted(operation.id)
      },
      (error: unknown) => {
        if (this.#isClosed) return
        this.#options.onFatal(error)
      },
    )
  }

  /**
   * Tells the state machine that a write is on disk. If one sync completes several operations, only
   * the last operation is reported.
   */
  #sendPersisted(operation: number): void {
    const isFirst = this.#persisted === undefined
    this.#persisted = operation
    if (!isFirst) return
    queueMicrotask(() => {
      const last = this.#persisted
      this.#persisted = undefined
      if (last === undefined) return
      this.dispatch({ type: 'persisted', nowMs: this.#options.clock.nowMs(), operation: last })
    })
  }

  #takeSnapshot(head: SnapshotHead, objects: readonly ClusterObject[]): void {
    const { storage, clock, log } = this.#options
    storage.takeSnapshot(head, objects).then(
      (snapshot) => {
        log('info', 'snapshot.saved', { index: head.index, bytes: snapshot.sizeBytes })
        this.dispatch({ type: 'snapshotSaved', nowMs: clock.nowMs(), snapshot })
      },
      (error: unknown) => {
        if (this.#isClosed) return
        log('error', 'snapshot.failed', { error: reasonOf(error) })
        this.dispatch({ type: 'snapshotFailed', nowMs: clock.nowMs() })
      },
    )
  }

  #readSnapshot({ id, index }: Snapshot): void {
    const { storage, clock, log } = this.#options
    this.#readingId = id
    const read = async (): Promise<readonly ClusterObject[]> => {
      const objects: ClusterObject[] = []
      for await (const value of storage.readSnapshot(id)) objects.push(value as ClusterObject)
      return objects
    }
    this.#lastSave.then(read).then(
      (objects) => {
        log('info', 'snapshot.read', { index, objects: objects.length })
        this.dispatch({ type: 'snapshotRead', nowMs: clock.nowMs(), snapshotId: id, objects })
      },
      (error: unknown) => {
        // A read error is fatal only if the state machine is still waiting for this snapshot.
        // Otherwise the error is harmless. The snapshot may have been deleted because a newer
        // snapshot replaced it.
        if (!this.#isClosed && this.#readingId === id) this.#options.onFatal(error)
      },
    )
  }

  /**
   * Resolves the promises of callers that wait for a log index to be applied. Also reports a change
   * of leader.
   */
  #announce(): void {
    const { isReady, raft, appliedIndex } = this.#options.machine
    for (const waiter of this.#indexWaiters) {
      if (waiter.index <= appliedIndex) waiter.settle()
    }
    if (isReady === this.#wasReady && raft.leaderId === this.#leaderId) return
    this.#wasReady = isReady
    this.#leaderId = raft.leaderId
    this.#options.onLeader()
  }

  /**
   * Sets the single timer for the state machine's next deadline. If the deadline has moved to a
   * later time, the existing timer is kept. This is common, because each heartbeat postpones a
   * follower's election timeout. Replacing the timer every time would cause extra wake-ups, because
   * Node also wakes up for cancelled timers.
   */
  #setTimer(): void {
    const { clock } = this.#options
    const dueMs = Math.min(this.#dueMs(), clock.steadyMs() + this.#dateCheckMs())
    if (this.#timer !== undefined && this.#timer.dueMs < dueMs + 1) return
    this.#timer?.cancel()
    this.#timer = undefined
    if (dueMs === Infinity) return
    const waitMs = Math.max(0, Math.ceil(dueMs - clock.steadyMs())) + timerSlackMs
    const cancel = clock.after(waitMs, () => {
      this.#timer = undefined
      if (this.#dueMs() > clock.steadyMs()) this.dispatch()
      else this.#tick()
    })
    this.#timer = { dueMs, cancel }
  }

  #dateCheckMs(): number {
    if (!this.#options.machine.isReady) return Infinity
    this.#hasSchedules ??= this.view.all('service').some(({ job }) => job?.nextRunMs !== undefined)
    return this.#hasSchedules ? scheduleCheckMs : dateCheckMs
  }

  /** Returns the state machine's earliest deadline on the monotonic clock. */
  #dueMs(): number {
    const { machine, clock } = this.#options
    const { wakeAtMs, wakeTicks } = machine
    const steadyMs = clock.steadyMs()
    const dueMs = wakeAtMs === undefined ? Infinity : steadyMs + wakeAtMs - hostTimeMs(clock)
    if (wakeTicks !== undefined) {
      return Math.min(dueMs, this.#tickedAtMs + wakeTicks * this.#tickMs)
    }
    this.#tickedAtMs = steadyMs
    return dueMs
  }

  #tick(): void {
    const ticks = this.#countTicks()
    this.dispatch({ type: 'ticked', nowMs: this.#options.clock.nowMs(), ticks })
  }

  /** Returns the number of whole ticks since the previous call. */
  #countTicks(): number {
    const ticks = Math.floor((this.#options.clock.steadyMs() - this.#tickedAtMs) / this.#tickMs)
    this.#tickedAtMs += ticks * this.#tickMs
    return ticks
  }
}

function stopping(): CodedError {
  return new CodedError('unavailable', 'the agent is stopping')
}
