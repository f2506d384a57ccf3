// Schedules alert handling on a manager: checking for problems, recording the notifications that
// are due, and sending them.
//
//   conditions -> ledger -> cluster.told -> committed -> send -> result -> ledger -> cluster.told -> ...
//
// A notification is sent only after it has been committed to the log. The next notification is sent
// only after the delivery of the previous one has been committed. A new leader therefore repeats at
// most one notification for each target, and the repeated notification keeps its ID. Without a
// leader nothing can be written to the log, so each manager tracks alerts about the lost quorum in
// a separate in-memory ledger.
//
// The state machine's caller adds this component when the first alert target exists
// (ManagerMachine.addAlerts). Without targets, the component needs no timer.

import { onlyManagerOf, stopCondition } from '../alert/last-manager.ts'
import { emptyAlertState } from '../alert/ledger.ts'
import type { Sender } from '../alert/message.ts'
import { type Delivery, isHeartbeatTarget, Outbox } from '../alert/outbox.ts'
import { gatherMs } from '../alert/rules.ts'
import { defined } from '../base/defined.ts'
import { equal } from '../base/equal.ts'
import type { NodeId } from '../base/id.ts'
import { minuteMs } from '../base/time.ts'
import { nonVoterIdsOf } from '../dispatch/members.ts'
import { type AlertState, type DeliveryFailure, isAlertTarget } from '../object/alert.ts'
import { nodeName, nodeOfMember } from '../object/node.ts'
import type { Secret } from '../object/secret.ts'
import type { Timeline } from '../object/timeline.ts'
import type { Condition, Conditions } from '../status/condition.ts'
import { conditionsOf } from '../status/conditions.ts'
import type { Applied } from '../store/change.ts'
import { clusterName } from '../store/cluster-name.ts'
import { datedViews } from '../store/dated-view.ts'
import type { View } from '../store/view.ts'
import type { ClusterClock } from './cluster-clock.ts'
import type { ManagerContext } from './manager-context.ts'

export interface AlertRunnerOptions {
  readonly clock: ClusterClock
  /** Returns the offset of this machine's local time from UTC at the given time. */
  readonly utcOffsetMs: (atMs: number) => number
}

/**
 * The minimum interval between the alert checks that are triggered by changes to the cluster state.
 */
const lookMsMin = 1_000
/**
 * A check reads the tasks of all nodes, so that interval is longer in a large fleet. From 250 nodes
 * on, only the periodic checks remain.
 */
const lookMsPerNode = 40
/**
 * The intervals between periodic alert checks. An idle cluster uses the longer interval. Periodic
 * checks are needed because an alert can begin or end when time passes, without any change to the
 * cluster state.
 */
const lookMs = 10_000
const restingLookMs = minuteMs
/**
 * Notifications are normally recorded in the Raft log before they are sent. If the log cannot be
 * written, for example because the disk is full, the leader sends them anyway after this long.
 */
const unsavedMsMax = 10_000
const saveRetryMsMax = 5 * minuteMs

/** The state that exists only while this manager is the leader. */
interface Term {
  readonly outbox: Outbox
  lookedAtMs: number
  lookAtMs: number
  changedAtMs: number
  /**
   * Set while the queue of outgoing notifications has changes that are not committed to the Raft
   * log.
   */
  unsaved?: { readonly sinceMs: number; readonly retryAtMs: number } | undefined
}

export class AlertRunner {
  readonly #context: ManagerContext
  readonly #options: AlertRunnerOptions
  readonly #deliveries = new Map<number, { readonly outbox: Outbox; readonly delivery: Delivery }>()
  #lastDeliveryId = 0
  #targets: readonly Secret[]
  #term: Term | undefined
  readonly #datedView: (timeline: Timeline) => View
  /**
   * The in-memory outbox for alerts about the loss of quorum. This outbox and the next two fields
   * use the host time, because a manager sets its cluster time anew when it finds a leader.
   */
  readonly #own = new Outbox(emptyAlertState)
  #ownLookAtMs = Infinity
  #leaderlessSinceMs: number | undefined
  /** True if something has happened that `run` has not processed yet. */
  #hasNewInput = true
  /** The host time at which `run` has work to do. */
  #wakeAtMs = Infinity
  #stop: 'requested' | 'raised' | undefined

  constructor(context: ManagerContext, options: AlertRunnerOptions) {
    this.#context = context
    this.#options = options
    this.#targets = targetsOf(context.store.committed)
    this.#datedView = datedViews(context.store.committed)
  }

  /** The time at which `run` must be called next, or Infinity if no timer is needed. */
  get wakeAtMs(): number {
    const { clock } = this.#options
    return this.#hasNewInput ? clock.nowMs : clock.fromHostMs(this.#wakeAtMs)
  }

  /** True if a target expects alerts that no other manager could send. */
  get isOnlySender(): boolean {
    const isHeard = this.#targets.some((target) => !isHeartbeatTarget(target))
    return isHeard && onlyManagerOf(this.#view, this.#nonVoterIds) !== undefined
  }

  /** True while an alert is being stored or delivered. A failed delivery does not count. */
  get isSending(): boolean {
    return (
      this.#stop === 'requested' || this.#term?.unsaved !== undefined || this.#deliveries.size > 0
    )
  }

  /** Makes the next `run` send an alert about this manager's stop, and ends the checks for problems. */
  announceStop(): void {
    this.#stop ??= 'requested'
    this.#hasNewInput = true
  }

  /** Starts again from the stored state, after an exception. */
  begin(): void {
    this.#targets = targetsOf(this.#context.store.committed)
    this.end()
  }

  /** Discards the leader state when this manager stops being the leader. */
  end(): void {
    this.#term = undefined
    this.#hasNewInput = true
  }

  /** Handles changes that were applied to the store. */
  follow(applied: readonly Applied[], nowMs: number): void {
    const hasSecrets = applied.some(({ before, after }) => (after ?? before)?.kind === 'secret')
    const targets = hasSecrets ? targetsOf(this.#context.store.committed) : this.#targets
    const isRetargeted = !equal(targets, this.#targets)
    if (targets.length === 0 && !isRetargeted && this.#term?.unsaved === undefined) return
    this.#targets = targets
    this.#hasNewInput = true
    if (isRetargeted) this.#ownLookAtMs = this.#options.clock.hostMs
    const term = this.#term
    if (term === undefined) return
    term.changedAtMs = nowMs
    const pauseMs = Math.max(lookMsMin, lookMsPerNode * this.#view.count('node'))
    // Check the alerts immediately if the alert targets have changed, so that a removed target
    // receives no more notifications.
    term.lookAtMs = isRetargeted ? nowMs : Math.min(term.lookAtMs, term.lookedAtMs + pauseMs)
  }

  /** Records the result of an attempt to deliver a notification (a `tell` effect). */
  settle(deliveryId: number, fault: DeliveryFailure | undefined, nowMs: number): void {
    const sent = this.#deliveries.get(deliveryId)
    if (sent === undefined) return
    this.#deliveries.delete(deliveryId)
    const { outbox, delivery } = sent
    const { target, message } = delivery
    const before = outbox.told.targets.find(({ id }) => id === target.id)?.fault
    const fields = { target: target.spec.name, id: message?.id }
    if (fault === undefined && message !== undefined) {
      this.#context.log('info', 'alert.told', { ...fields, title: message.title })
    } else if (fault !== undefined && fault.reason !== before?.reason) {
      this.#context.log('warn', 'alert.not-told', { ...fields, reason: fault.reason })
    }
    outbox.settle(delivery, fault, outbox === this.#own ? this.#options.clock.hostMs : nowMs)
    this.#hasNewInput = true
  }

  /** Runs on every manager, after each step of the manager state machine. */
  run(nowMs: number): void {
    const { raft, isReady } = this.#context
    const { clock } = this.#options
    const { hostMs } = clock
    if ((raft.leaderId === undefined) !== (this.#leaderlessSinceMs !== undefined)) {
      this.#leaderlessSinceMs = raft.leaderId === undefined ? hostMs : undefined
      // Delay the alert check while there is no leader. The check scans all tasks, which would slow
      // down the election.
      this.#ownLookAtMs = hostMs + (raft.leaderId === undefined ? gatherMs : 0)
      this.#hasNewInput = true
    }
    const isNewTerm = isReady() && this.#term === undefined
    if (!this.#hasNewInput && !isNewTerm && hostMs < this.#wakeAtMs) return
    // Clear the flag first, because a proposal below may be applied immediately and set the flag
    // again.
    this.#hasNewInput = false
    const ownAtMs = this.#runOwn(hostMs)
    this.#wakeAtMs = Math.min(ownAtMs, isReady() ? clock.toHostMs(this.#lead(nowMs)) : Infinity)
  }

  /** Handles this manager's own alerts about the loss of quorum. Returns the next wake-up time. */
  #runOwn(nowMs: number): number {
    const own = this.#own
    const targets = this.#targets.filter((target) => !isHeartbeatTarget(target))
    if (nowMs >= this.#ownLookAtMs || targets.length === 0) {
      const isAlone = this.#leaderlessSinceMs !== undefined && targets.length > 0
      const conditions = isAlone ? this.#noLeader(nowMs) : []
      own.look({ conditions, moreCount: 0 }, { view: this.#view, targets, nowMs })
      this.#ownLookAtMs = own.lookAtMs
    }
    this.#send(own, { id: this.#context.raft.id, nowMs })
    return Math.min(this.#ownLookAtMs, own.sendAtMs)
  }

  /** Handles the cluster's alerts on the leader. Returns the next wake-up time. */
  #lead(nowMs: number): number {
    this.#term ??= {
      outbox: new Outbox(toldOf(this.#view)),
      // The first alert check is delayed because a new leader has more urgent work.
      lookedAtMs: nowMs,
      changedAtMs: nowMs,
      lookAtMs: nowMs + (this.#targets.length === 0 ? 0 : lookMsMin),
    }
    const term = this.#term
    if (this.#stop === 'requested') this.#raiseStop(term, nowMs)
    // A further check would find this manager running, and would resolve the alert.
    if (this.#stop === 'raised') term.lookAtMs = Infinity
    if (nowMs >= term.lookAtMs) this.#look(term, nowMs)
    this.#save(term, nowMs)
    if (this.#term !== term) return Infinity
    const { outbox, unsaved } = term
    const heldUntilMs = unsaved === undefined ? nowMs : unsaved.sinceMs + unsavedMsMax
    if (heldUntilMs <= nowMs) this.#send(outbox, { id: this.#view.cluster()?.id ?? '', nowMs })
    const sendAtMs = Math.max(outbox.sendAtMs, heldUntilMs)
    return Math.min(term.lookAtMs, sendAtMs, unsaved?.retryAtMs ?? Infinity)
  }

  get #nonVoterIds(): readonly NodeId[] {
    return nonVoterIdsOf(this.#view, this.#context.raft.membership)
  }

  #raiseStop(term: Term, nowMs: number): void {
    this.#stop = 'raised'
    this.#look(term, nowMs)
    const manager = onlyManagerOf(this.#view, this.#nonVoterIds)
    if (manager !== undefined) term.outbox.raise(stopCondition(manager, nowMs), nowMs)
  }

  #look(term: Term, nowMs: number): void {
    const targets = this.#targets
    const isHeard = targets.some((target) => !isHeartbeatTarget(target))
    const found = isHeard ? this.#conditions(nowMs) : { conditions: [], moreCount: 0 }
    term.outbox.look(found, { view: this.#view, targets, nowMs })
    const isResting = found.conditions.length === 0 && nowMs - term.changedAtMs >= restingLookMs
    const nextMs = isHeard ? nowMs + (isResting ? restingLookMs : lookMs) : Infinity
    term.lookedAtMs = nowMs
    term.lookAtMs = Math.min(nextMs, term.outbox.lookAtMs)
  }

  #save(term: Term, nowMs: number): void {
    const { store, runOwn } = this.#context
    const { told } = term.outbox
    const isProposed = (): boolean => equal(toldOf(store.newest), told)
    const { sinceMs = nowMs, retryAtMs = Infinity } = term.unsaved ?? {}
    // The last proposal was rejected, and the retry delay has not passed yet.
    if (retryAtMs !== Infinity && nowMs < retryAtMs) return
    if (!isProposed()) runOwn({ type: 'cluster.told', told }, nowMs)
    if (!isProposed()) {
      const delayMs = Math.min(saveRetryMsMax, Math.max(lookMsMin, nowMs - sinceMs))
      term.unsaved = { sinceMs, retryAtMs: nowMs + delayMs }
    } else
      term.unsaved = equal(toldOf(this.#view), told) ? undefined : { sinceMs, retryAtMs: Infinity }
  }

  #send(outbox: Outbox, { id, nowMs }: Pick<Sender, 'id' | 'nowMs'>): void {
    if (outbox.sendAtMs > nowMs) return
    const view = this.#view
    const offsetMs = this.#options.clock.wallMs - nowMs
    const utcOffsetMs = this.#utcOffsetMs + offsetMs
    const sender = { id, nowMs, cluster: clusterName(view), utcOffsetMs }
    for (const delivery of outbox.take(view, sender)) {
      const deliveryId = ++this.#lastDeliveryId
      this.#deliveries.set(deliveryId, { outbox, delivery })
      const { target, message: stored } = delivery
      const message = stored && { ...stored, sinceMs: stored.sinceMs + offsetMs }
      this.#context.emit({ type: 'tell', deliveryId, target: target.spec, message })
    }
  }

  /** Returns the conditions. Their texts use the time of day, and their times the clock of `nowMs`. */
  #conditions(nowMs: number): Conditions {
    const { wallMs, hostMs, timeline } = this.#options.clock
    const sinceMs = this.#leaderlessSinceMs
    const { conditions, ...rest } = conditionsOf(this.#datedView(timeline), {
      nowMs: wallMs,
      bugs: this.#context.bugs,
      utcOffsetMs: this.#utcOffsetMs,
      zoneOffset: this.#context.store.zoneOffset,
      nonVoterIds: this.#nonVoterIds,
      ...defined({ leaderlessSinceMs: sinceMs && sinceMs + wallMs - hostMs }),
    })
    return {
      conditions: conditions.map((each) => ({ ...each, sinceMs: each.sinceMs + nowMs - wallMs })),
      ...rest,
    }
  }

  /**
   * Returns the alert conditions for a cluster without a leader. Their messages include this
   * manager's name, because the cluster might be healthy and only this manager disconnected.
   */
  #noLeader(nowMs: number): readonly Condition[] {
    const node = this.#view.get('node', nodeOfMember(this.#context.raft.id))
    const source = node === undefined ? '' : ` This alert was sent by ${nodeName(node)}.`
    return this.#conditions(nowMs)
      .conditions.filter(({ kind }) => kind === 'leader')
      .map((condition) => ({ ...condition, message: condition.message + source }))
  }

  get #view(): View {
    return this.#context.store.committed
  }

  get #utcOffsetMs(): number {
    return this.#options.utcOffsetMs(this.#options.clock.wallMs)
  }
}

function targetsOf(view: View): readonly Secret[] {
  const targets = view.all('secret').filter(({ spec }) => isAlertTarget(spec))
  return targets.toSorted((a, b) => (a.id < b.id ? -1 : 1))
}

function toldOf(view: View): AlertState {
  const { alerts, targets } = view.cluster()?.told ?? emptyAlertState
  return { alerts, targets }
}
