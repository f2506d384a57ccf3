// Manager machine: Raft, the store, the controllers and the sessions of workers as one pure
// machine. Requests go in, log entries come out; what is committed goes into the store, and from
// there to clients as answers and to nodes as assignments.
//
//   submitted -> draft -> changes -> raft entry --.        (one entry for the command,
//                 controllers -> raft entry ------+         one for all that follows from it)
//                                                 v
//   persisted, received -> raft -> committed -> store -> answer, assign, applied
//
// A leader takes commands once everything before its own term is applied; what comes earlier
// waits. Commands see what was proposed before them, committed or not; readers never do.
//
// Here the parts meet, and this file says in which order they act:
//
//   proposer.ts            commands, their entries and answers      sessions.ts    what nodes are told
//   pending-reads.ts       reads, and commands that change nothing  members.ts     who is a manager
//   controller-runner.ts   which services need a look, and when     snapshots.ts   of the store
//   certificate-runner.ts  the same for certificates                alert-runner.ts  who is told what

import { assert, unreachable } from '../base/assert.ts'
import type { Random } from '../base/random.ts'
import type { ZoneOffset } from '../base/time-zone.ts'
import { type ClusterObject, objectKinds } from '../object/object.ts'
import type { Entry, Raft, RaftEvent, RaftUpdate, RoleState, SnapshotHead } from '../raft/types.ts'
import type { Applied } from '../store/change.ts'
import { Store } from '../store/store.ts'
import type { View } from '../store/view.ts'
import type { AlertRunner } from './alert-runner.ts'
import { CertificateRunner } from './certificate-runner.ts'
import { ClusterClock } from './cluster-clock.ts'
import { ControllerRunner } from './controller-runner.ts'
import type { ManagerContext } from './manager-context.ts'
import type { EntryData, ManagerEffect, ManagerEvent } from './manager-events.ts'
import { Members } from './members.ts'
import { PendingReads } from './pending-reads.ts'
import { Proposer } from './proposer.ts'
import { Sessions } from './sessions.ts'
import { Snapshots } from './snapshots.ts'

export type { ManagerEffect, ManagerEvent } from './manager-events.ts'

export interface ManagerOptions {
  readonly raft: Raft
  readonly random: Random
  /** The rules of time zones; absent: none is known. */
  readonly zoneOffset?: ZoneOffset
  /** What the newest snapshot holds, and its index. */
  readonly snapshot?: { readonly index: number; readonly objects: readonly ClusterObject[] }
  /** A new epoch may take nodes that have followed another one. */
  readonly isRecoveryForced?: boolean
}

export class ManagerMachine {
  readonly #raft: Raft
  readonly #store: Store
  readonly #clock = new ClusterClock()
  readonly #reads: PendingReads
  readonly #controllers: ControllerRunner
  readonly #proposer: Proposer
  readonly #sessions: Sessions
  readonly #members: Members
  readonly #snapshots: Snapshots
  #alerts: AlertRunner | undefined
  /** A leader is ready once this is applied: the first entry of its term. */
  #readyAtIndex: number | undefined
  #isReady = false
  #isDiskFull = false
  #raftWakeTicks: number | undefined
  /** Ticks that passed and that raft was not given yet. */
  #elapsedTicks = 0
  #effects: ManagerEffect[] = []

  constructor({ raft, random, zoneOffset, snapshot, isRecoveryForced = false }: ManagerOptions) {
    this.#raft = raft
    this.#store = new Store(zoneOffset)
    if (snapshot !== undefined) this.#store.restore(snapshot.index, snapshot.objects)
    const context = this.#makeContext()
    this.#reads = new PendingReads(context)
    this.#members = new Members(context, { isRecoveryForced })
    this.#controllers = new ControllerRunner(context, {
      random,
      propose: (changes, nowMs) => this.#proposer.propose(changes, nowMs),
      isHeard: (node) => this.#sessions.isOpen(node),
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
      wallMs: () => this.#clock.hostMs,
    })
    this.#sessions = new Sessions(context)
    this.#snapshots = new Snapshots(context, snapshot)
  }

  #makeContext(): ManagerContext {
    return {
      raft: this.#raft,
      store: this.#store,
      emit: (effect) => void this.#effects.push(effect),
      log: (level, event, fields = {}) =>
        void this.#effects.push({ type: 'log', record: { level, event, fields } }),
      stepRaft: (event) => this.#stepRaft(event),
      follow: (update) => this.#follow(update),
      isReady: () => this.#isReady,
      runOwn: (command, nowMs) => this.#proposer.runOwn(command, nowMs),
    }
  }

  /** Adds the part that only a cluster with targets of alerts needs. It acts from the next step on. */
  addAlerts(make: (context: ManagerContext, clock: ClusterClock) => AlertRunner): void {
    this.#alerts ??= make(this.#makeContext(), this.#clock)
  }

  /** What is committed, on this manager; see `readRequested` for a view that is up to date. */
  get view(): View {
    return this.#store.committed
  }

  get raft(): Raft {
    return this.#raft
  }

  /** Index of the last entry that `view` holds. */
  get appliedIndex(): number {
    return this.#store.appliedIndex
  }

  /** All that is committed here, with what a snapshot of it is headed by. */
  copy(): { readonly head: SnapshotHead; readonly objects: readonly ClusterObject[] } {
    return this.#snapshots.copy()
  }

  /** True once this manager leads and takes commands. */
  get isReady(): boolean {
    return this.#isReady
  }

  /** True for this manager, and for one that has answered lately; only a leader can tell. */
  isReachable(id: string): boolean {
    return this.#members.isReachable(id)
  }

  /**
   * True if this leader has heard of a quorum so lately that there can be no other leader yet: what
   * it grants until then is granted by the cluster.
   */
  get isQuorate(): boolean {
    return this.#isReady && this.#members.isQuorate
  }

  /** The cluster's time at a time of the host, as far as this manager knows: a leader does. */
  clusterMs(hostMs: number): number {
    return Math.max(this.#clock.nowMs, this.#clock.fromHostMs(hostMs))
  }

  /** When a part wants to be woken; undefined: not by time. */
  get wakeAtMs(): number | undefined {
    const atMs = Math.min(
      this.#controllers.wakeAtMs,
      this.#sessions.wakeAtMs,
      this.#members.wakeAtMs,
      this.#alerts?.wakeAtMs ?? Infinity,
    )
    return atMs === Infinity ? undefined : this.#clock.toHostMs(atMs)
  }

  /** After how many ticks raft wants to be woken; undefined: never. */
  get wakeTicks(): number | undefined {
    if (this.#raftWakeTicks === undefined) return undefined
    return Math.max(0, this.#raftWakeTicks - this.#elapsedTicks)
  }

  /**
   * `elapsedTicks` passed since the step before, for an event other than `ticked`: else raft would
   * take a heartbeat that comes between two ticks for one that came with the earlier.
   */
  step(event: ManagerEvent, elapsedTicks = 0): readonly ManagerEffect[] {
    this.#effects = []
    this.#elapsedTicks += elapsedTicks
    this.#take(event, this.#clock.advance(event.nowMs))
    if (this.#isReady) {
      const { nowMs } = this.#clock
      this.#sessions.judge(nowMs)
      this.#sessions.releaseVolumes(this.#controllers.due(nowMs), nowMs)
      this.#controllers.run(nowMs)
      this.#members.reconcile(nowMs)
      this.#members.forgetOverdueJoins(nowMs)
    }
    this.#snapshots.takeIfPutOff(this.#clock.nowMs)
    this.#alerts?.run(this.#clock.nowMs)
    const effects = this.#effects
    this.#effects = []
    return effects
  }

  /** `nowMs` is the cluster's time; that of the event is the host's. */
  #take(event: ManagerEvent, nowMs: number): void {
    switch (event.type) {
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
        return this.#sessions.open(event, nowMs)
      case 'heard':
        return this.#sessions.hear(event.nodeId, nowMs)
      case 'reported':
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
        return this.#alerts?.settle(event.deliveryId, event.fault, nowMs)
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

  /** Carries out what raft says. */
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
      // The no-op of the new term is the last entry now.
      this.#readyAtIndex = this.#raft.lastIndex
      return
    }
    this.#readyAtIndex = undefined
    if (this.#isReady) this.#stopLeading()
    // What is in the log may yet be committed: who waits for it is answered when its index is.
    this.#proposer.refuseQueued()
  }

  #considerReady(): void {
    if (this.#readyAtIndex === undefined || this.#store.appliedIndex < this.#readyAtIndex) return
    this.#readyAtIndex = undefined
    this.#startLeading()
  }

  #startLeading(): void {
    this.#isReady = true
    this.#clock.goOnFrom(newestTimeMs(this.#store.newest))
    const { nowMs } = this.#clock
    this.#members.begin(nowMs)
    this.#sessions.begin(nowMs)
    this.#controllers.begin(nowMs)
    this.#proposer.runQueued(nowMs)
  }

  #stopLeading(): void {
    this.#isReady = false
    this.#store.dropProposed()
    this.#controllers.end()
    this.#sessions.end()
    this.#members.end()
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
    this.#snapshots.takeIfDue(this.#clock.nowMs)
  }

  /** The objects of a leader's snapshot take the place of all that was here. */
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

  /** The store has changed. */
  #publish(applied: readonly Applied[]): void {
    if (applied.length === 0) return
    this.#effects.push({ type: 'applied', applied })
    this.#members.follow(applied)
    this.#sessions.follow(applied)
    this.#alerts?.follow(applied, this.#clock.nowMs)
  }
}

/** The newest time that any object bears. */
function newestTimeMs(view: View): number {
  let newestMs = 0
  for (const kind of objectKinds) {
    for (const { updatedAtMs } of view.all(kind)) newestMs = Math.max(newestMs, updatedAtMs)
  }
  return newestMs
}
