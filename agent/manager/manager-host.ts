// Manager host: carries out what the manager machine decides. It starts a step's storage, sends at once
// what does not depend on it, and tells the machine when a write is on the disk; it answers requests, and
// wakes the machine when its time has come.

import { CodedError, reasonOf } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import type { Command, CommandAnswer } from '../../core/command/command.ts'
import type { Assignments } from '../../core/dispatch/protocol.ts'
import type { ManagerEffect, ManagerEvent, ManagerMachine } from '../../core/machine/manager.ts'
import type { TellEffect } from '../../core/machine/manager-events.ts'
import type { ClusterObject } from '../../core/object/object.ts'
import { timingOf } from '../../core/object/traffic-profile.ts'
import { joinOperations } from '../../core/raft/join-operations.ts'
import type {
  Outgoing,
  Snapshot,
  SnapshotHead,
  StopReason,
  StorageOperation,
} from '../../core/raft/types.ts'
import type { Applied } from '../../core/store/change.ts'
import type { View } from '../../core/store/view.ts'
import type { Clock } from '../base/clock.ts'
import { createRequestBatcher } from './request-batcher.ts'

/** What the host needs of the disk. */
export interface ManagerStorage {
  /** Resolves when the operation is durable; operations complete in order. */
  readonly save: (operation: StorageOperation) => Promise<void>
  readonly takeSnapshot: (
    head: SnapshotHead,
    objects: readonly ClusterObject[],
  ) => Promise<Snapshot>
  /** The objects of a durable snapshot. */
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
  /** Needed once the machine has its part for alerts. */
  readonly tell?: (effect: TellEffect) => void
  /** Another leader, none, or this one is ready to lead. */
  readonly onLeader: () => void
  /** This member has no place in the cluster any more. */
  readonly onStopped: (fate: StopReason) => void
  /** The process must end. */
  readonly onFatal: (error: unknown) => void
  /** Length of raft's tick; absent: as the cluster's link has it, the same for all managers. */
  readonly tickMs?: number
}

interface Request {
  readonly what: string
  readonly untilMs: number
  readonly resolve: (answer: CommandAnswer) => void
  readonly reject: (error: Error) => void
}

/** How long a request may wait for a quorum. */
const requestMsMax = 10_000
/** Appends are saved as one up to this size; the log itself puts more than one into a record. */
const joinedBytesMax = 64 * 1024
/**
 * The loop counts whole milliseconds, from when its turn began: without one more the timer is early every
 * other time, and wakes us for nothing.
 */
const timerSlackMs = 1

export class ManagerHost {
  readonly #options: ManagerHostOptions
  readonly #requests = new Map<number, Request>()
  readonly #watchers = new Set<(applied: readonly Applied[]) => void>()
  readonly #pendingEvents: ManagerEvent[] = []
  /** What the events that are being handed over want saved. */
  readonly #unsaved: StorageOperation[] = []
  readonly #indexWaiters = new Set<{ readonly index: number; readonly settle: () => void }>()
  #lastRequestId = 0
  #lastSave: Promise<void> = Promise.resolve()
  /** The last operation that is durable and of which the machine does not know yet. */
  #persisted: number | undefined
  /** The snapshot that the machine waits for. */
  #readingId: string | undefined
  #isStepping = false
  #isClosed = false
  #wasReady = false
  #leaderId: string | undefined
  #tickedAtMs: number
  /** Until the store changes. */
  #knownTickMs: number | undefined
  /** To the earliest time that anybody in the machine has named, by the steady clock. */
  #timer: { readonly dueMs: number; readonly cancel: () => void } | undefined
  /** To the deadline of the oldest request, or to that of one that was answered meanwhile. */
  #cancelDeadline: (() => void) | undefined

  /** Requests that come together share their messages, syncs and answers. */
  readonly #batch: (request: (nowMs: number) => ManagerEvent) => void

  constructor(options: ManagerHostOptions) {
    const { clock } = options
    this.#options = options
    this.#tickedAtMs = clock.steadyMs()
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
   * On a leader: the first time, by the steady clock, of those at which raft wakes it, if it does so each `ticks`.
   * The same at each call while it keeps its pace.
   */
  phaseMs(ticks: number): number {
    const tickMs = this.#tickMs
    const dueMs = this.#tickedAtMs + (this.#options.machine.wakeTicks ?? 0) * tickMs
    return (dueMs % (ticks * tickMs)) + timerSlackMs
  }

  start(): void {
    this.dispatch({ type: 'started', nowMs: this.#options.clock.nowMs() })
  }

  /** Hands events to the machine, one after the other, and carries out what it says. */
  dispatch(...events: readonly ManagerEvent[]): void {
    if (this.#isClosed) return
    this.#pendingEvents.push(...events)
    if (this.#isStepping) return
    this.#isStepping = true
    try {
      for (let next = this.#pendingEvents.shift(); next; next = this.#pendingEvents.shift()) {
        // A tick brings its own count; with any other event goes what passed since.
        const ticks = next.type === 'ticked' ? 0 : this.#countTicks()
        for (const effect of this.#options.machine.step(next, ticks)) this.#carryOut(effect)
        if (this.#pendingEvents.length === 0) this.#saveAll()
      }
    } catch (error) {
      this.#options.onFatal(error)
    } finally {
      this.#isStepping = false
    }
    this.#announce()
    this.#setTimer()
  }

  /** Resolves when committed. Throws CodedError; after `timeout` the outcome is not known. */
  submit(command: Command): Promise<CommandAnswer> {
    return this.#request(`${command.type}`, (requestId, nowMs) => ({
      type: 'submitted',
      nowMs,
      requestId,
      command,
    }))
  }

  /** How far the log is as of this call; the view here holds all of it. Only a leader can tell. */
  async readIndex(): Promise<number> {
    await this.#request('read', (requestId, nowMs) => ({ type: 'readRequested', nowMs, requestId }))
    return this.#options.machine.appliedIndex
  }

  /** The committed view, up to date as of this call. */
  async read(): Promise<View> {
    await this.readIndex()
    return this.view
  }

  /** Resolves when the view holds everything up to this index. Throws timeout. */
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
        const text = `this manager is behind the leader: entry ${index} has not come within ${requestMsMax / 1000} s`
        reject(new CodedError('timeout', text))
      })
      this.#indexWaiters.add(waiter)
    })
  }

  get appliedIndex(): number {
    return this.#options.machine.appliedIndex
  }

  /** Calls back with each batch that was applied; returns how to stop. */
  watch(listener: (applied: readonly Applied[]) => void): () => void {
    this.#watchers.add(listener)
    return () => this.#watchers.delete(listener)
  }

  close(): void {
    this.#saveAll()
    this.#isClosed = true
    this.#timer?.cancel()
    this.#cancelDeadline?.()
    for (const request of this.#requests.values()) {
      request.reject(new CodedError('unavailable', 'the agent is stopping'))
    }
    this.#requests.clear()
  }

  #request(
    what: string,
    event: (requestId: number, nowMs: number) => ManagerEvent,
  ): Promise<CommandAnswer> {
    const requestId = ++this.#lastRequestId
    const { clock } = this.#options
    return new Promise((resolve, reject) => {
      const untilMs = clock.steadyMs() + requestMsMax
      this.#requests.set(requestId, { what, untilMs, resolve, reject })
      this.#cancelDeadline ??= clock.after(requestMsMax, () => this.#giveUpLate())
      this.#batch((nowMs) => event(requestId, nowMs))
    })
  }

  /** All may wait equally long, so the oldest comes first: one timer does for all. */
  #giveUpLate(): void {
    this.#cancelDeadline = undefined
    const { clock } = this.#options
    for (const [requestId, { what, untilMs, reject }] of this.#requests) {
      const leftMs = untilMs - clock.steadyMs()
      if (leftMs >= 1) {
        this.#cancelDeadline = clock.after(leftMs, () => this.#giveUpLate())
        return
      }
      this.#requests.delete(requestId)
      const text = `rpc error: code = DeadlineExceeded desc = context deadline exceeded (${what}: no quorum of managers within ${requestMsMax / 1000} s)`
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

  /** Due after the last event, and before all that counts on the disk having what came before it. */
  #saveAll(): void {
    if (this.#unsaved.length === 0) return
    for (const joined of joinOperations(this.#unsaved.splice(0), joinedBytesMax)) this.#save(joined)
  }

  #save(operation: StorageOperation): void {
    const saved = this.#options.storage.save(operation)
    this.#lastSave = saved
    saved.then(
      () => this.#sendPersisted(operation.id),
      (error: unknown) => {
        if (this.#isClosed) return
        this.#options.onFatal(error)
      },
    )
  }

  /** One event stands for all that one sync has made durable: the last of them. */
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
        // One that a newer one has displaced may be gone already.
        if (!this.#isClosed && this.#readingId === id) this.#options.onFatal(error)
      },
    )
  }

  /** Tells of what the events have changed: how far the store is, and who leads. */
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
   * One timer. It stands while what it is for comes later than it: a follower that hears its leader
   * again and again need not be woken by each election that it no longer thinks of. (Node wakes for
   * timers that were cancelled, too.)
   */
  #setTimer(): void {
    const dueMs = this.#dueMs()
    if (this.#timer !== undefined && this.#timer.dueMs < dueMs + 1) return
    this.#timer?.cancel()
    this.#timer = undefined
    if (dueMs === Infinity) return
    const { clock } = this.#options
    const waitMs = Math.max(0, Math.ceil(dueMs - clock.steadyMs())) + timerSlackMs
    const cancel = clock.after(waitMs, () => {
      this.#timer = undefined
      if (this.#dueMs() > clock.steadyMs()) this.#setTimer()
      else this.#tick()
    })
    this.#timer = { dueMs, cancel }
  }

  /** The earliest time that anybody in the machine has named, by the steady clock. */
  #dueMs(): number {
    const { machine, clock } = this.#options
    const { wakeAtMs, wakeTicks } = machine
    const steadyMs = clock.steadyMs()
    const dueMs = wakeAtMs === undefined ? Infinity : steadyMs + wakeAtMs - clock.nowMs()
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

  /** Whole ticks that passed since it was last asked. */
  #countTicks(): number {
    const ticks = Math.floor((this.#options.clock.steadyMs() - this.#tickedAtMs) / this.#tickMs)
    this.#tickedAtMs += ticks * this.#tickMs
    return ticks
  }
}
