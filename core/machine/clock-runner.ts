// Keeps the cluster's time of day correct on the leader. It collects the readings of the nodes'
// clocks, follows the most credible manager, and stores the timeline when its offset changes.

import { defined } from '../base/defined.ts'
import { CodedError } from '../base/error.ts'
import type { NodeId } from '../base/id.ts'
import type { Cluster } from '../object/cluster.ts'
import { nodeOfMember } from '../object/node.ts'
import type { ClockReading, WrongClock } from '../object/node-clock.ts'
import { objectKinds } from '../object/object.ts'
import { fittedTo, type WallOffset, withOffset, withStep } from '../object/timeline.ts'
import type { Applied, Change } from '../store/change.ts'
import { withTimes } from '../store/dated-view.ts'
import type { View } from '../store/view.ts'
import { type ClusterClock, stepMsMin } from './cluster-clock.ts'
import type { ManagerContext } from './manager-context.ts'
import { chooseClock, findWrongClocks, type NodeClock } from './node-clocks.ts'

export interface ClockRunnerOptions {
  readonly clock: ClusterClock
  /** Appends a log entry with these changes. Throws a CodedError if Raft rejects it. */
  readonly propose: (changes: readonly Change[], nowMs: number) => void
  /** Reports whether a node has a session with this leader. */
  readonly isHeard: (node: NodeId) => boolean
  /** Called when schedules and certificates must be checked against a new time of day. */
  readonly onChange: (nowMs: number) => void
}

/** How long a new leader waits for the clock readings of the other managers. */
const settleMsMax = 3_000
/** How long a missed run waits for NTP, which may show that the run was not missed at all. */
const syncWaitMs = 20_000
const saveRetryMs = 10_000

export class ClockRunner {
  readonly #context: ManagerContext
  readonly #options: ClockRunnerOptions
  /** The readings of the other nodes. Older agents have a session, but send no readings. */
  readonly #readings = new Map<NodeId, Omit<NodeClock, 'isUnset'> | undefined>()
  #wrong: readonly WrongClock[] = []
  #isDirty = false
  #ownOffsetMs = 0
  #settleAtMs = Infinity
  #saveAtMs = Infinity
  #isDowntime = false
  #syncWait: WallOffset['syncWait']
  /**
   * Set while the length of a downtime is in doubt, because this leader started with a clock that
   * was not set or not synchronized.
   */
  #doubt: 'unset' | 'unsynchronized' | undefined

  constructor(context: ManagerContext, options: ClockRunnerOptions) {
    this.#context = context
    this.#options = options
  }

  get wakeAtMs(): number {
    return Math.min(this.#settleAtMs, this.#saveAtMs)
  }

  get wall(): WallOffset {
    const { offsetMs } = this.#options.clock
    const isSettled = this.#settleAtMs === Infinity
    const syncWait = this.#syncWait
    return { offsetMs, isSettled, isDowntime: this.#isDowntime, ...defined({ syncWait }) }
  }

  /** Sets the cluster time when this manager becomes the leader. */
  begin(): void {
    const { clock } = this.#options
    this.#isDowntime = clock.lead(storedRange(this.#context.store.newest))
    const own = this.#own()
    const doubt = own.isUnset ? 'unset' : own.isSynchronized ? undefined : 'unsynchronized'
    this.#doubt = this.#isDowntime ? doubt : undefined
    const isWaiting = this.#isDowntime && clock.isSynchronized === false
    this.#syncWait = isWaiting ? { fromMs: clock.nowMs, toMs: clock.nowMs + syncWaitMs } : undefined
    // A cluster whose clock has always been right stores no timeline, and needs no write here. An
    // offset that is not stored yet comes from a leader of an older release.
    const stored = this.#context.store.newest.cluster()?.timeline
    const isNewOffset = clock.offsetMs !== (stored?.current.offsetMs ?? 0)
    if (isNewOffset || (this.#isDowntime && stored !== undefined)) this.#saveAtMs = clock.nowMs
    this.#settleAtMs = clock.nowMs + settleMsMax
    this.#isDirty = true
    this.#choose(clock.nowMs)
  }

  end(): void {
    this.#readings.clear()
    this.#wrong = []
    this.#settleAtMs = Infinity
    this.#saveAtMs = Infinity
  }

  /** Records a reading of a node's clock, or that the node's agent sends none. */
  hear(nodeId: NodeId, reading: ClockReading | undefined, nowMs: number): void {
    if (!this.#context.isReady() || nodeId === nodeOfMember(this.#context.raft.id)) return
    const { wallMs = 0, isSynchronized = false } = reading ?? {}
    const offsetMs = Math.round(wallMs - nowMs)
    this.#readings.set(nodeId, reading && { nodeId, offsetMs, isSynchronized })
    this.#isDirty ||= this.#isManager(nodeId)
  }

  /** Records a reading of this machine's clock. */
  read(reading: ClockReading): void {
    this.#options.clock.read(reading)
    this.#isDirty = true
  }

  /** Takes the timeline that a leader has stored. */
  follow(applied: readonly Applied[]): void {
    for (const { before, after } of applied) {
      if (after === undefined && before?.kind === 'node') this.#readings.delete(before.id)
      if (after?.kind !== 'cluster' || after.timeline === undefined) continue
      if (isTimelineChange(before, after) && !this.#context.isReady()) {
        this.#options.clock.setTimeline(after.timeline)
      }
    }
  }

  /** Runs on the leader after each event, before the controllers. */
  run(nowMs: number): void {
    if (this.#choose(nowMs)) this.#options.onChange(nowMs)
    if (nowMs >= this.#saveAtMs) this.#save(nowMs)
  }

  /** Returns the clocks that are wrong, among the nodes that have a session with this leader. */
  wrongClocks(): readonly WrongClock[] {
    if (!this.#context.isReady()) return []
    const { clock, isHeard } = this.#options
    const clocks = [this.#own(), ...this.#others([...this.#readings.keys()].filter(isHeard))]
    const { nowMs, offsetMs } = clock
    this.#wrong = findWrongClocks(clocks, { nowMs, offsetMs, before: this.#wrong })
    return this.#wrong
  }

  /** Chooses the offset. Returns true if the controllers must look at the time of day again. */
  #choose(nowMs: number): boolean {
    const { clock } = this.#options
    const isDue = nowMs >= this.#settleAtMs
    if (!this.#isDirty && !isDue && clock.ownOffsetMs === this.#ownOffsetMs) return false
    this.#isDirty = false
    this.#ownOffsetMs = clock.ownOffsetMs
    const { raft } = this.#context
    const ids = raft.membership.members.filter(({ id }) => id !== raft.id).map(({ id }) => id)
    const managers = ids.map(nodeOfMember)
    const isSettling = this.#settleAtMs !== Infinity
    if (isSettling && !isDue && !managers.every((id) => this.#readings.has(id))) return false
    this.#settleAtMs = Infinity
    // The reading of a manager that has lost its session still counts, because clocks rarely step.
    const chosen = chooseClock([this.#own(), ...this.#others(managers)], clock.offsetMs)
    // Another manager's reading varies with the network's delay, so it needs a wider margin.
    const marginMs = chosen?.offsetMs === clock.ownOffsetMs ? stepMsMin : 10 * stepMsMin
    const isStep = chosen !== undefined && Math.abs(chosen.offsetMs - clock.offsetMs) >= marginMs
    if (isStep) this.#step(chosen, { nowMs, isSettling })
    if (chosen !== undefined && !chosen.isUnset) {
      const isTrusted = chosen.isSynchronized || (isStep && !isSettling)
      if (isTrusted) this.#doubt = undefined
      else if (this.#doubt === 'unset') this.#doubt = 'unsynchronized'
    }
    return isStep || isSettling
  }

  #step(chosen: NodeClock, at: { readonly nowMs: number; readonly isSettling: boolean }): void {
    const { clock } = this.#options
    const stepMs = chosen.offsetMs - clock.offsetMs
    this.#context.log('info', 'clock.stepped', { stepMs, node: chosen.nodeId })
    const isFirstDate =
      this.#doubt === 'unset' || (this.#doubt === 'unsynchronized' && chosen.isSynchronized)
    this.#isDowntime = isFirstDate || (at.isSettling && this.#isDowntime)
    clock.setTimeline((at.isSettling ? withOffset : withStep)(clock.timeline, chosen.offsetMs))
    if (!at.isSettling) this.#syncWait = undefined
    this.#saveAtMs = at.nowMs
  }

  #save(nowMs: number): void {
    const { store, raft } = this.#context
    const { clock, propose } = this.#options
    const draft = store.draft({ index: raft.lastIndex + 1, nowMs })
    const cluster = draft.cluster()
    this.#saveAtMs = nowMs + saveRetryMs
    if (cluster === undefined) return
    clock.setTimeline(fittedTo(clock.timeline, storedTimes(draft)))
    draft.put<Cluster>({ ...cluster, timeline: clock.timeline })
    try {
      propose(draft.changes(), nowMs)
      this.#saveAtMs = Infinity
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
    }
  }

  #own(): NodeClock {
    const { ownOffsetMs: offsetMs, isSynchronized = false } = this.#options.clock
    return this.#judged({ nodeId: nodeOfMember(this.#context.raft.id), offsetMs, isSynchronized })
  }

  #others(ids: readonly NodeId[]): readonly NodeClock[] {
    return ids.flatMap((id) => this.#readings.get(id) ?? []).map((each) => this.#judged(each))
  }

  #judged(reading: Omit<NodeClock, 'isUnset'>): NodeClock {
    const { nowMs, earliestMs } = this.#options.clock
    return { ...reading, isUnset: nowMs + reading.offsetMs < earliestMs }
  }

  #isManager(nodeId: NodeId): boolean {
    return this.#context.raft.membership.members.some(({ id }) => nodeOfMember(id) === nodeId)
  }
}

/** Reports whether a change of the cluster object has changed the offset of its timeline. */
function isTimelineChange(before: Applied['before'], after: Applied['after']): boolean {
  if (after?.kind !== 'cluster') return false
  const was = before?.kind === 'cluster' ? before.timeline?.current : undefined
  const is = after.timeline?.current
  return was?.offsetMs !== is?.offsetMs || was?.startMs !== is?.startMs
}

/** Returns the range of the timestamps of all objects, or undefined if there are no objects. */
function storedRange(view: View): Parameters<ClusterClock['lead']>[0] {
  let [oldestMs, newestMs] = [Infinity, -Infinity]
  for (const kind of objectKinds) {
    for (const { createdAtMs, updatedAtMs } of view.all(kind)) {
      oldestMs = Math.min(oldestMs, createdAtMs)
      newestMs = Math.max(newestMs, updatedAtMs)
    }
  }
  return oldestMs === Infinity ? undefined : { oldestMs, newestMs }
}

function storedTimes(view: View): readonly number[] {
  const timesMs = new Set<number>()
  const collect = (atMs: number): number => {
    timesMs.add(atMs)
    return atMs
  }
  for (const kind of objectKinds) for (const object of view.all(kind)) withTimes(object, collect)
  return [...timesMs]
}
