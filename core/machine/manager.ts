// The manager state machine combines Raft, the store, the controllers and the worker sessions into one
// pure state machine. It turns requests into log entries. Committed entries are applied to the
// store, and produce responses for clients and assignments for nodes.
//
//   submitted -> draft -> changes -> Raft entry --.        (one entry for the command, and
//                 controllers -> Raft entry ------+         one for the controllers' reaction)
//                                                 v
//   persisted, received -> Raft -> committed -> store -> answer, assign, applied
//
// A new leader queues commands until all entries from earlier terms are applied. Commands see
// earlier proposals even if those are uncommitted, but readers see only committed state.
//
// This file connects the components and determines the order in which they run:
//
//   proposer.ts            commands, their log entries and their responses
//   pending-reads.ts       reads, and commands that change nothing
//   controller-runner.ts   when the controllers process which services
//   fleet-pace.ts          how often the leader examines all nodes
//   certificate-runner.ts  when the certificate controller runs
//   clock-runner.ts        the time of day, and the clocks of the nodes
//   upgrade-runner.ts      when the controller of an upgrade runs
//   stack-runner.ts        when the rollouts of stacks continue
//   sessions.ts            the nodes' reports, liveness and assignments
//   members.ts             Raft membership
//   node-remover.ts        the removal of workers that stay down
//   snapshots.ts           snapshots of the store
//   alert-runner.ts        alert notifications
//
// The components run inside failure boundaries (core/base/bugs.ts). An exception in Raft, the
// store, the snapshots or the clock passes through all boundaries and ends the process.

import { assert, unreachable } from '../base/assert.ts'
import { type Bugs, fatalBugs } from '../base/bugs.ts'
import type { Random } from '../base/random.ts'
import type { ZoneOffset } from '../base/time-zone.ts'
import type { WrongClock } from '../object/node-clock.ts'
import type { ClusterObject } from '../object/object.ts'
import type { Timeline } from '../object/timeline.ts'
import type { Entry, Raft, RaftEvent, RaftUpdate, RoleState, SnapshotHead } from '../raft/types.ts'
import type { Applied } from '../store/change.ts'
import { Store } from '../store/store.ts'
import type { View } from '../store/view.ts'
import type { AlertRunner } from './alert-runner.ts'
import { CertificateRunner } from './certificate-runner.ts'
import { ClockRunner } from './clock-runner.ts'
import { ClusterClock } from './cluster-clock.ts'
import { ControllerRunner } from './controller-runner.ts'
import { FleetPace } from './fleet-pace.ts'
import type { ManagerContext } from './manager-context.ts'
import type { EntryData, ManagerEffect, ManagerEvent } from './manager-events.ts'
import { Members } from './members.ts'
import { NodeRemover } from './node-remover.ts'
import { type Component, Part } from './part.ts'
import { PendingReads } from './pending-reads.ts'
import { Proposer } from './proposer.ts'
import { Sessions } from './sessions.ts'
import { Snapshots } from './snapshots.ts'
import { StackRunner } from './stack-runner.ts'
import { UpgradeRunner } from './upgrade-runner.ts'

export type { ManagerEffect, ManagerEvent } from './manager-events.ts'

export interface ManagerOptions {
  readonly raft: Raft
  readonly random: Random
  /** Looks up time zone offsets. If it is absent, no time zones are known. */
  readonly zoneOffset?: ZoneOffset
  /** A clock that shows an earlier date has not been set. By default, every date is accepted. */
  readonly earliestMs?: number
  /** The index and objects of the newest snapshot. */
  readonly snapshot?: { readonly index: number; readonly objects: readonly ClusterObject[] }
  /**
   * If true, a recovery is forced. Nodes can then switch to the new epoch from any epoch, not only
   * from the epoch that was recovered.
   */
  readonly isRecoveryForced?: boolean
  /** True if this manager starts for the first time since its machine has booted. */
  readonly hasBooted?: boolean
  /** Receives the contained exceptions. By default, `step` throws them. */
  readonly bugs?: Bugs
}

/** The time in the cluster, as one manager knows it. */
export interface ClusterTime {
  /** The cluster time. */
  readonly nowMs: number
  /** The time of day. */
  readonly wallMs: number
  readonly timeline: Timeline
}

export class ManagerMachine {
  readonly #raft: Raft
  readonly #store: Store
  readonly #pace: FleetPace
  readonly #clock: ClusterClock
  readonly #clocks: ClockRunner
  readonly #reads: PendingReads
  readonly #controllers: ControllerRunner
  readonly #proposer: Proposer
  readonly #sessions: Sessions
  readonly #members: Members
  readonly #snapshots: Snapshots
  /** The components that run on the leader after the controllers, in this order. */
  readonly #parts: readonly Part<Component>[]
  readonly #bugs: Bugs
  /** Set when Raft or the store has thrown, and their state is therefore unknown. */
  #isBroken = false
  #alerts: Part<AlertRunner> | undefined
  /**
   * The index of the first log entry in this leader's term. The leader is ready once that entry is
   * applied.
   */
  #readyAtIndex: number | undefined
  #isReady = false
  #isDiskFull = false
  /** True from a boot of this machine until it has seen a leader. The whole site may have been off. */
  #isSiteStart: boolean
  #raftWakeTicks: number | undefined
  /** Elapsed ticks that have not been passed to Raft yet. */
  #elapsedTicks = 0
  #effects: ManagerEffect[] = []

  constructor(options: ManagerOptions) {
    const { raft, random, zoneOffset, snapshot, isRecoveryForced = false } = options
    const { bugs = fatalBugs } = options
    this.#bugs = { report: (...report) => (this.#isBroken ? fatalBugs : bugs).report(...report) }
    this.#raft = raft
    this.#isSiteStart = options.hasBooted ?? false
    this.#clock = new ClusterClock(options.earliestMs)
    this.#store = new Store(zoneOffset, () => this.#clocks.wall)
    this.#pace = new FleetPace(this.#store.committed)
    const context = this.#makeContext()
    this.#clocks = new ClockRunner(context, {
      clock: this.#clock,
      propose: (changes, nowMs) => this.#proposer.propose(changes, nowMs),
      isHeard: (node) => this.#sessions.isOpen(node),
      onChange: (nowMs) => this.#controllers.followClock(nowMs),
    })
    if (snapshot !== undefined) {
      this.#clocks.follow(this.#store.restore(snapshot.index, snapshot.objects))
    }
    this.#reads = new PendingReads(context)
    this.#members = new Members(context, { isRecoveryForced })
    this.#controllers = new ControllerRunner(context, {
      random,
      propose: (changes, nowMs) => this.#proposer.propose(changes, nowMs),
      isHeard: (task) => this.#sessions.isConfirmed(task, this.#clock.nowMs),
      certificates: new CertificateRunner(context, {
        clock: this.#clock,
        isReachable: (id) => this.#members.isReachable(id),
      }),
    })
    this.#proposer = new Proposer(context, {
      random,
      reads: this.#reads,
      controllers: this.#controllers,
      hasQuorumWithout: (id) => this.#members.hasQuorumWithout(id),
      isDiskFull: () => this.#isDiskFull,
      wallMs: () => this.#clock.wallMs,
    })
    this.#sessions = new Sessions(context)
    const upgrades = new UpgradeRunner(context, {
      random,
      propose: (changes, nowMs) => this.#proposer.propose(changes, nowMs),
      isReachable: (id) => this.#members.isReachable(id),
    })
    this.#parts = [
      new Part('the removal of lost workers', new NodeRemover(context), this.#bugs),
      new Part('the upgrade controller', upgrades, this.#bugs),
      new Part('the rollouts of stacks', new StackRunner(context), this.#bugs),
      new Part('the promotion and demotion of managers', this.#members, this.#bugs),
    ]
    this.#snapshots = new Snapshots(context, snapshot)
  }

  #uncontained<T>(work: () => T): T {
    try {
      return work()
    } catch (error) {
      this.#isBroken = true
      throw error
    }
  }

  #makeContext(): ManagerContext {
    return {
      raft: this.#raft,
      store: this.#store,
      pace: this.#pace,
      bugs: this.#bugs,
      uncontained: (work) => this.#uncontained(work),
      emit: (effect) => void this.#effects.push(effect),
      log: (level, event, fields = {}) =>
        void this.#effects.push({ type: 'log', record: { level, event, fields } }),
      stepRaft: (event) => this.#uncontained(() => this.#stepRaft(event)),
      follow: (update) => this.#uncontained(() => this.#follow(update)),
      isReady: () => this.#isReady,
      runOwn: (command, nowMs) => this.#proposer.runOwn(command, nowMs),
    }
  }

  /**
   * Adds the component that handles alerts, which is needed only if the cluster has alert targets.
   * The component starts at the next call of `step`.
   */
  addAlerts(make: (context: ManagerContext, clock: ClusterClock) => AlertRunner): void {
    this.#alerts ??= new Part('the alerts', make(this.#makeContext(), this.#clock), this.#bugs)
  }

  /**
   * The committed state on this manager, which may be stale. Use `readRequested` for an up-to-date
   * view.
   */
  get view(): View {
    return this.#store.committed
  }

  get raft(): Raft {
    return this.#raft
  }

  /** The index of the last entry that `view` includes. */
  get appliedIndex(): number {
    return this.#store.appliedIndex
  }

  /** Returns all committed objects and the matching snapshot header. */
  copy(): { readonly head: SnapshotHead; readonly objects: readonly ClusterObject[] } {
    return this.#snapshots.copy()
  }

  /** Identifies the run of the node's agent, if the node has a session with this leader. */
  incarnationOf(nodeId: Parameters<Sessions['isOpen']>[0]): string | undefined {
    return this.#sessions.incarnationOf(nodeId)
  }

  /** Returns how long the node's session had been open at the last step. */
  sessionAgeMs(nodeId: Parameters<Sessions['isOpen']>[0]): number {
    return this.#sessions.ageMs(nodeId, this.#clock.nowMs)
  }

  /** Reports whether the node has a session with this leader as a locked manager. */
  isLocked(nodeId: Parameters<Sessions['isOpen']>[0]): boolean {
    return this.#sessions.isLocked(nodeId)
  }

  /** Whether this manager is the leader and accepts commands. */
  get isReady(): boolean {
    return this.#isReady
  }

  /**
   * Reports whether a member is this manager or has responded recently. Only the leader knows this
   * for other members.
   */
  isReachable(id: string): boolean {
    return this.#members.isReachable(id)
  }

  /**
   * Whether this leader has recently heard from a quorum, so that no other leader can have been
   * elected yet. While this is true, the leader can safely grant leases to nodes.
   */
  get isQuorate(): boolean {
    return this.#isReady && this.#members.isQuorate
  }

  /** Returns the time in the cluster at this host time. */
  timeAt(hostMs: number): ClusterTime {
    const { timeline, offsetMs } = this.#clock
    const wallMs = this.#clock.wallMs + Math.max(0, hostMs - this.#clock.hostMs)
    return { nowMs: wallMs - offsetMs, wallMs, timeline }
  }

  /** Returns the clocks that are wrong. Only the leader knows them. */
  wrongClocks(): readonly WrongClock[] {
    return this.#clocks.wrongClocks()
  }

  /**
   * The next time at which one of the manager's components must run, on the caller's clock. It is
   * undefined if no timer is needed.
   */
  get wakeAtMs(): number | undefined {
    let atMs = Math.min(
      this.#controllers.wakeAtMs,
      this.#pace.wakeAtMs,
      this.#sessions.wakeAtMs,
      this.#clocks.wakeAtMs,
      this.#alerts?.wakeAtMs ?? Infinity,
    )
    for (const part of this.#parts) atMs = Math.min(atMs, part.wakeAtMs)
    return atMs === Infinity ? undefined : this.#clock.toHostMs(atMs)
  }

  /** The number of ticks after which Raft needs to be woken, or undefined if it needs no timer. */
  get wakeTicks(): number | undefined {
    if (this.#raftWakeTicks === undefined) return undefined
    return Math.max(0, this.#raftWakeTicks - this.#elapsedTicks)
  }

  /**
   * Processes an event and returns the effects. For events other than `ticked`, `elapsedTicks` is
   * the number of ticks since the previous step. Without `elapsedTicks`, Raft would treat a
   * heartbeat as if it had arrived at the time of the last `ticked` event.
   */
  step(event: ManagerEvent, elapsedTicks = 0): readonly ManagerEffect[] {
    this.#effects = []
    this.#elapsedTicks += elapsedTicks
    const { lostCount } = this.#proposer
    const eventMs = this.#clock.advance(event.nowMs)
    this.#pace.beginStep(eventMs)
    this.#take(event, eventMs)
    if (this.#proposer.lostCount > lostCount && 'nodeId' in event) {
      // Raft accepts no proposals while it transfers leadership, and the transfer may fail. The node
      // repeats its description and its reports when it opens a new session.
      this.#sessions.close(event.nodeId)
      this.#effects.push({ type: 'endSession', nodeId: event.nodeId })
    }
    if (this.#isReady) this.#clocks.run(this.#clock.nowMs)
    if (this.#isReady) {
      const { nowMs } = this.#clock
      this.#sessions.judge(nowMs)
      this.#sessions.confirmVolumes(nowMs)
      this.#sessions.releaseVolumes(this.#controllers.due(nowMs), nowMs)
      this.#controllers.run(nowMs)
      for (const part of this.#parts) if (this.#isReady) part.run(nowMs)
      this.#pace.endStep(nowMs)
    }
    this.#snapshots.takeIfPostponed(this.#clock.hostMs)
    this.#alerts?.run(this.#clock.nowMs)
    const effects = this.#effects
    this.#effects = []
    return effects
  }

  /**
   * Passes an event to the component that handles it. `nowMs` is on the cluster clock, whereas the
   * time in the event is on this host's clock.
   */
  #take(event: ManagerEvent, nowMs: number): void {
    switch (event.type) {
      case 'clockRead':
        return this.#clocks.read(event.clock)
      case 'leaderClockRead':
        return this.#isReady ? undefined : this.#clock.follow(event.clock)
      case 'started':
        return this.#advanceRaft({ type: 'started' })
      case 'ticked':
        return this.#advanceRaft({ type: 'ticked', ticks: event.ticks })
      case 'persisted':
        return this.#advanceRaft({ type: 'persisted', operation: event.operation })
      case 'received':
        return this.#advanceRaft({ type: 'received', from: event.from, message: event.message })
      case 'unreachable':
        return this.#advanceRaft({ type: 'unreachable', member: event.member })
      case 'transferRequested':
        return this.#advanceRaft({ type: 'transferRequested' })
      case 'diskFull':
      case 'diskFreed':
        this.#isDiskFull = event.type === 'diskFull'
        return this.#advanceRaft({ type: event.type })
      case 'submitted':
        return this.#proposer.submit(event.requestId, event.command, nowMs)
      case 'readRequested':
        return this.#advanceRaft({ type: 'readRequested', context: event.requestId })
      case 'sessionOpened':
        this.#clocks.hear(event.nodeId, event.clock, nowMs)
        return this.#sessions.open(event, nowMs)
      case 'lagged':
        return this.#sessions.noteLag(event.lagMs, nowMs)
      case 'heard':
        return this.#sessions.hear(event.nodeId, nowMs)
      case 'reported':
        if (event.clock !== undefined) this.#clocks.hear(event.nodeId, event.clock, nowMs)
        return this.#sessions.report(event, nowMs)
      case 'sessionClosed':
        if (event.isLeaving) return this.#sessions.leave(event, nowMs)
        return this.#sessions.close(event.nodeId)
      case 'snapshotSaved':
        this.#snapshots.saved(event.snapshot)
        return this.#advanceRaft({
          type: 'snapshotTaken',
          snapshot: event.snapshot,
          entriesKept: this.#snapshots.entriesKept,
        })
      case 'snapshotFailed':
        return this.#snapshots.failed()
      case 'snapshotRead':
        return this.#restore(event.snapshotId, event.objects)
      case 'told':
        return this.#alerts?.call(nowMs, (alerts) =>
          alerts.settle(event.deliveryId, event.fault, nowMs),
        )
      default:
        return unreachable(event)
    }
  }

  #advanceRaft(event: RaftEvent): void {
    this.#follow(this.#stepRaft(event))
  }

  #stepRaft(event: RaftEvent): RaftUpdate {
    const elapsedTicks = this.#elapsedTicks
    this.#elapsedTicks = 0
    return this.#raft.step(event, elapsedTicks)
  }

  /** Performs the actions in a Raft update. */
  #follow(update: RaftUpdate): void {
    const { save, role, stopReason, restore, committed } = update
    if (save !== undefined) this.#effects.push({ type: 'save', operation: save })
    for (const outgoing of update.send) this.#effects.push({ type: 'send', outgoing })
    this.#raftWakeTicks = update.wakeTicks
    for (const { context, index } of update.reads) this.#reads.confirm(context, index)
    if (role !== undefined) this.#changeRole(role)
    if (stopReason !== undefined) this.#effects.push({ type: 'stop', reason: stopReason })
    if (restore !== undefined) this.#snapshots.read(restore)
    if (!this.#snapshots.holdBack(committed) && committed.length > 0) this.#apply(committed)
    this.#reads.serve()
    for (const { what, context } of update.refused) {
      if (what === 'read' && context !== undefined) this.#reads.refuse(context)
    }
    for (const record of update.logRecords) this.#effects.push({ type: 'log', record })
    this.#considerReady()
  }

  #changeRole(role: RoleState): void {
    this.#effects.push({ type: 'role', role })
    this.#reads.dropOutcomes()
    if (role.role === 'leader') {
      // The last entry is now the no-op that starts the new term.
      this.#readyAtIndex = this.#raft.lastIndex
      return
    }
    this.#readyAtIndex = undefined
    if (this.#raft.leaderId !== undefined) this.#isSiteStart = false
    if (this.#isReady) this.#stopLeading()
    // Reject only the queued commands. Commands that are already in the log may still be committed.
    // Such a command gets its response when the entry at its log index is applied.
    this.#proposer.refuseQueued()
  }

  #considerReady(): void {
    if (this.#readyAtIndex === undefined || this.#store.appliedIndex < this.#readyAtIndex) return
    this.#readyAtIndex = undefined
    this.#startLeading()
  }

  #startLeading(): void {
    this.#isReady = true
    this.#pace.skipPause()
    this.#clocks.begin()
    const { nowMs } = this.#clock
    for (const part of this.#parts) part.call(nowMs, (each) => each.begin(nowMs))
    this.#sessions.begin(nowMs, { isSiteStart: this.#isSiteStart })
    this.#isSiteStart = false
    this.#controllers.begin(nowMs)
    this.#proposer.runQueued(nowMs)
  }

  #stopLeading(): void {
    this.#isReady = false
    this.#store.dropProposed()
    this.#clocks.end()
    this.#controllers.end()
    this.#sessions.end()
    for (const part of this.#parts) part.end()
    this.#alerts?.end()
  }

  #apply(entries: readonly Entry[]): void {
    const applied: Applied[] = []
    for (const entry of entries) {
      const changes = entry.type === 'normal' ? (entry.data as EntryData).changes : []
      applied.push(...this.#store.apply(entry.index, changes))
      this.#proposer.answer(entry)
    }
    this.#publish(applied)
    this.#snapshots.takeIfDue(this.#clock.hostMs, entries)
  }

  /** Replaces the whole store with the objects of a snapshot from the leader. */
  #restore(snapshotId: string, objects: readonly ClusterObject[]): void {
    const read = this.#snapshots.finishRead(snapshotId, objects.length)
    if (read === undefined) return
    assert(read.index > this.#store.appliedIndex, 'a snapshot never takes the store back')
    const applied = this.#store.restore(read.index, objects)
    this.#proposer.refuseUpTo(read.index)
    this.#publish(applied)
    if (read.entries.length > 0) this.#apply(read.entries)
    this.#reads.serve()
    this.#considerReady()
  }

  /** Reports changes in the store to the state machine's components and to its caller. */
  #publish(applied: readonly Applied[]): void {
    if (applied.length === 0) return
    this.#effects.push({ type: 'applied', applied })
    this.#clocks.follow(applied)
    const { nowMs } = this.#clock
    const follow = (component: Component): void => component.follow(applied, nowMs)
    this.#sessions.follow(applied, nowMs)
    for (const part of this.#parts) part.call(nowMs, follow)
    this.#alerts?.call(nowMs, follow)
  }
}
