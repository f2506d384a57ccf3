// Decides which services the controllers process, and when. A change wakes the services that it
// affects (dirty.ts), and a controller can request a later wake-up for a service.

import { contain } from '../base/bugs.ts'
import { CodedError } from '../base/error.ts'
import type { ServiceId } from '../base/id.ts'
import type { Random } from '../base/random.ts'
import { estimateSize } from '../base/size.ts'
import type { ControlContext } from '../control/controller.ts'
import { downloadsIdOf } from '../control/fleet/downloads.ts'
import { handOverOn } from '../control/handover.ts'
import { runControllers } from '../control/pipeline.ts'
import { unendedOf } from '../control/slots.ts'
import { holdsNodes } from '../control/version/node-version.ts'
import { isEnded, type Task } from '../object/task.ts'
import type { Change } from '../store/change.ts'
import { tryWrite } from '../store/draft.ts'
import type { View } from '../store/view.ts'
import type { CertificateRunner } from './certificate-runner.ts'
import { dirtyServices } from './dirty.ts'
import type { ManagerContext } from './manager-context.ts'
import { GroupRunner } from './volume/group-runner.ts'

export interface ControllerRunnerOptions {
  readonly random: Random
  /** Appends a log entry with these changes. Throws a CodedError if Raft rejects it. */
  readonly propose: (changes: readonly Change[], nowMs: number) => void
  readonly isHeard: ControlContext['isHeard']
  /**
   * The certificate controller writes to the same draft of the cluster state as the other
   * controllers, so a service's tasks and certificates are created together.
   */
  readonly certificates: CertificateRunner
}

/**
 * If the controllers' changes exceed this size, they are split into several log entries. Raft's
 * limit for one entry is 4 MiB.
 */
const partBytesMax = 512 * 1024
/**
 * After a task status report, the controllers wait briefly for further reports about the same
 * service. The wait is one millisecond for every ten tasks of the service.
 */
const paceTasksPerMs = 10
const paceMsMax = 250
/**
 * The maximum number of times that the controllers run in one step of the state machine. They run
 * again only if an earlier run has triggered more work.
 */
const passesMax = 8
/** The delay before the controllers retry after Raft has rejected their changes. */
const refusedMs = 100

export class ControllerRunner {
  readonly #context: ManagerContext
  readonly #options: ControllerRunnerOptions
  readonly #wakes = new Map<ServiceId, number>()
  /** The number of tasks that each replicated service had when it was last processed. */
  readonly #sizes = new Map<ServiceId, number>()
  /** The number of unfinished tasks of each global service. These run in rounds (fleet-pace.ts). */
  readonly #global = new Map<ServiceId, number>()
  /** The number of boxes that are switching or on trial, for each service that holds other boxes. */
  readonly #switching = new Map<ServiceId, number>()
  /** The tasks that have stopped for a fleet's release. Their successors start without a round. */
  #replaced: Task[] = []
  #isHandingOver = false
  readonly #groups = new GroupRunner()
  #leadingSinceMs = -Infinity

  constructor(context: ManagerContext, options: ControllerRunnerOptions) {
    this.#context = context
    this.#options = options
  }

  /** The next wake-up time, or Infinity if no timer is needed. */
  get wakeAtMs(): number {
    let wakeAtMs = Math.min(this.#options.certificates.wakeAtMs, this.#groups.wakeAtMs)
    for (const [id, atMs] of this.#wakes) wakeAtMs = Math.min(wakeAtMs, this.#delay(id, atMs))
    return wakeAtMs
  }

  /**
   * Schedules all services for processing by the controllers. Called when this manager becomes the
   * leader.
   */
  begin(nowMs: number): void {
    this.#leadingSinceMs = nowMs
    this.#wakeAll(nowMs)
  }

  #wakeAll(nowMs: number): void {
    const { newest } = this.#context.store
    for (const service of newest.all('service')) this.#wake(service.id, nowMs)
    // The tasks of removed services must still be cleaned up.
    for (const task of newest.all('task')) this.#wake(task.serviceId, nowMs)
    this.#groups.wakeAtMs = nowMs
    this.#options.certificates.begin()
  }

  /** Wakes the controllers that depend on the time of day. */
  followClock(nowMs: number): void {
    for (const { id, job, hold } of this.#context.store.newest.all('service')) {
      if (job?.nextRunMs !== undefined || hold?.waits !== undefined) this.#wake(id, nowMs)
    }
    this.#options.certificates.begin()
  }

  end(): void {
    this.#wakes.clear()
    this.#replaced = []
    this.#groups.wakeAtMs = Infinity
    this.#options.certificates.end()
  }

  /**
   * Schedules the controllers to run for the services that these changes affect. Call this method
   * before the changes are applied to the store's `newest` view.
   */
  follow(
    changes: readonly Change[],
    { nowMs, isReport }: { readonly nowMs: number; readonly isReport: boolean },
  ): void {
    const isFollowed = contain(this.#context.bugs, 'the tracking of changes', () => {
      this.#wakeAffected(changes, nowMs, isReport)
      return true
    })
    if (isFollowed === true) return
    // It is unknown what the changes affect, so everything is processed, including new services.
    this.#wakeAll(nowMs)
    for (const change of changes) {
      if (change.type === 'put' && change.object.kind === 'service') {
        this.#wake(change.object.id, nowMs)
      }
    }
  }

  #wakeAffected(changes: readonly Change[], nowMs: number, isReport: boolean): void {
    this.#options.certificates.follow(changes)
    const { newest } = this.#context.store
    this.#groups.follow(newest, changes, nowMs)
    if (changes.some((change) => changesSpec(newest, change))) this.#context.pace.skipPause()
    if (isReport) this.#countEnded(changes)
    const mayWait = isReport
      ? !changes.some(isOfEnded)
      : changes.every((change) => isOfJoining(newest, change))
    const gaps = isReport ? changes.flatMap(gapOf) : []
    const isProgress =
      this.#isHandingOver || (isReport && gaps.every((task) => this.#isReplaced(task)))
    if (isProgress) this.#replaced.push(...gaps)
    for (const id of dirtyServices(newest, changes)) {
      const service = newest.get('service', id) ?? newest.get('service', downloadsIdOf(id))
      const isRelease = isProgress && holdsNodes(service ?? {})
      const paceMs = isRelease ? this.#context.pace.progressMs : mayWait ? this.#paceMs(id) : 0
      this.#wake(id, nowMs + paceMs)
    }
  }

  #isReplaced({ serviceId, desiredState, status }: Task): boolean {
    const { store, pace } = this.#context
    const isRelease =
      pace.progressMs > 0 && holdsNodes(store.newest.get('service', serviceId) ?? {})
    return isRelease && desiredState === 'shutdown' && status.state === 'shutdown'
  }

  /**
   * Starts a round when the last task of a global service ends. A waiting client takes the failures of
   * a job as final once all its tasks have ended, so the retries must exist by then.
   */
  #countEnded(changes: readonly Change[]): void {
    for (const change of changes.filter(isOfEnded)) {
      if (change.type !== 'put' || change.object.kind !== 'task') continue
      const count = this.#global.get(change.object.serviceId)
      if (count !== undefined) this.#global.set(change.object.serviceId, count - 1)
      if (count === 1) this.#context.pace.skipPause()
    }
  }

  /** Returns the services whose wake-up time has come. */
  due(nowMs: number): readonly ServiceId[] {
    if (this.#wakes.size === 0) return []
    return [...this.#wakes].filter(([id, atMs]) => this.#delay(id, atMs) <= nowMs).map(([id]) => id)
  }

  /**
   * Runs the controllers on the services whose wake-up time has come, and repeats until no such
   * service is left.
   */
  run(nowMs: number): void {
    const { store, raft, isReady, bugs } = this.#context
    const { certificates } = this.#options
    if (this.#replaced.length > 0 && isReady()) this.#handOver(nowMs)
    for (let pass = 0; pass < passesMax && isReady(); pass++) {
      // The groups come first, so that a drain starts a move before it evicts the tasks.
      if (this.#groups.wakeAtMs <= nowMs) this.#runGroups(nowMs)
      const due = this.due(nowMs)
      const areCertificatesDue = certificates.isDue()
      if (due.length === 0 && !areCertificatesDue && this.#groups.wakeAtMs > nowMs) return
      if (due.some((id) => this.#global.has(id))) this.#context.pace.beginRound()
      for (const id of due) this.#wakes.delete(id)
      const draft = store.draft({ index: raft.lastIndex + 1, nowMs })
      const later = new Map<ServiceId, number>()
      if (due.length > 0) {
        runControllers(draft, {
          services: due,
          bugs,
          random: this.#options.random,
          isHeard: this.#options.isHeard,
          leadingSinceMs: this.#leadingSinceMs,
          claimAdmissions: () => this.#context.pace.claimAdmissions(nowMs),
          wake: (id, atMs) => later.set(id, Math.min(atMs, later.get(id) ?? Infinity)),
        })
      }
      if (areCertificatesDue) certificates.run(draft)
      const changes = draft.changes()
      const isTaken = changes.length === 0 || this.#propose(changes, nowMs)
      // The controllers' own changes do not cause these services to be processed again. The
      // services are processed again only at the times that the controllers requested.
      for (const id of due) this.#wakes.delete(id)
      for (const [id, atMs] of later) this.#wake(id, atMs)
      // The log is full or leadership is being lost, so process these services again later.
      if (!isTaken) for (const id of due) this.#wake(id, nowMs + refusedMs)
      if (!isTaken && areCertificatesDue) certificates.retryAfter(refusedMs)
      for (const id of due) this.#measure(id)
    }
  }

  /** If this fails or must wait, the round that the reports have requested does the same work. */
  #handOver(nowMs: number): void {
    const { store, raft, bugs } = this.#context
    const { random, isHeard } = this.#options
    const draft = store.draft({ index: raft.lastIndex + 1, nowMs })
    const pass = {
      draft,
      random,
      isHeard,
      leadingSinceMs: this.#leadingSinceMs,
      wake: () => undefined,
    }
    for (const task of this.#replaced.splice(0))
      tryWrite({ draft, bugs }, `the handover of task ${task.id}`, () => handOverOn(pass, task))
    const changes = draft.changes()
    this.#isHandingOver = true
    try {
      if (changes.length > 0) this.#propose(changes, nowMs)
    } finally {
      this.#isHandingOver = false
    }
  }

  #runGroups(nowMs: number): void {
    const { store, raft, bugs } = this.#context
    const { random, isHeard } = this.#options
    const draft = store.draft({ index: raft.lastIndex + 1, nowMs })
    this.#groups.run({ draft, random, isHeard, leadingSinceMs: this.#leadingSinceMs }, bugs)
    const changes = draft.changes()
    if (changes.length > 0 && !this.#propose(changes, nowMs))
      this.#groups.wakeAtMs = nowMs + refusedMs
  }

  /** Proposes the changes. Returns false if Raft rejected any part of them. */
  #propose(changes: readonly Change[], nowMs: number): boolean {
    try {
      for (const part of inParts(changes)) this.#options.propose(part, nowMs)
      return true
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
      this.#context.log('warn', 'controllers.refused', { error: error.message })
      return false
    }
  }

  #wake(service: ServiceId, atMs: number): void {
    this.#wakes.set(service, Math.min(atMs, this.#wakes.get(service) ?? Infinity))
  }

  /**
   * Returns how long the controllers wait for more changes before they process a service. Without
   * this delay, a large service would be processed again whenever a task changes state or a node
   * joins.
   */
  #paceMs(id: ServiceId): number {
    return Math.min(paceMsMax, Math.floor((this.#sizes.get(id) ?? 0) / paceTasksPerMs))
  }

  #delay(id: ServiceId, atMs: number): number {
    return this.#global.has(id) ? this.#context.pace.delay(atMs) : atMs
  }

  #measure(id: ServiceId): void {
    const { store, pace } = this.#context
    const [service, tasks] = [store.newest.get('service', id), store.newest.tasksOfService(id)]
    this.#sizes.delete(id)
    this.#global.delete(id)
    if (tasks[0]?.slot === 0) this.#global.set(id, unendedOf(tasks).length)
    else if (tasks.length > 0) this.#sizes.set(id, tasks.length)
    this.#switching.delete(id)
    if (service === undefined || service.job !== undefined || !holdsNodes(service)) return
    this.#switching.set(id, unendedOf(tasks).filter((task) => task.hasPassedTrial === false).length)
    pace.noteSwitching(Math.max(...this.#switching.values()))
  }
}

/**
 * Splits changes into log entries of limited size. Changes to thousands of tasks do not fit in one
 * entry. Splitting them is safe, because they do not have to be committed atomically.
 */
function inParts(changes: readonly Change[]): readonly (readonly Change[])[] {
  const parts: Change[][] = [[]]
  let sizeBytes = 0
  for (const change of changes) {
    sizeBytes += estimateSize(change)
    const last = parts.at(-1)
    if (sizeBytes > partBytesMax && last !== undefined && last.length > 0) {
      parts.push([change])
      sizeBytes = 0
    } else last?.push(change)
  }
  return parts
}

/**
 * Reports whether the change records that a node has joined or has opened its first session. Such a
 * node has no tasks that might have to be moved.
 */
function isOfJoining(view: View, change: Change): boolean {
  if (change.type !== 'put' || change.object.kind !== 'node') return false
  return view.get('node', change.object.id)?.description === undefined
}

function changesSpec(view: View, change: Change): boolean {
  if (change.type === 'remove') return change.kind === 'service'
  const { object } = change
  return object.kind === 'service' && object.spec !== view.get('service', object.id)?.spec
}

function isOfEnded(change: Change): boolean {
  return (
    change.type === 'put' && change.object.kind === 'task' && isEnded(change.object.status.state)
  )
}

/** Returns the task if it has ended and may need a successor. A completed job and a download do not. */
function gapOf(change: Change): readonly Task[] {
  if (change.type !== 'put' || change.object.kind !== 'task') return []
  const { status, jobIteration, downloadFor } = change.object
  const isDone = jobIteration !== undefined && status.state === 'complete'
  return isEnded(status.state) && !isDone && downloadFor === undefined ? [change.object] : []
}
