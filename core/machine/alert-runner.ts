// Alert runner: when a manager looks at what is wrong, writes down what is to be told, and has it sent.
//
//   conditions -> ledger -> cluster.told -> committed -> tell -> told -> ledger -> cluster.told -> committed -> ...
//
// A message leaves when the log has it, and the next one when the log knows that it has arrived. So a new leader
// repeats at most one for each target, with its id. A manager without a leader can write nothing: what it tells of
// that is in a ledger of its own, in memory.
//
// The host adds this part when there is a target (ManagerMachine.addAlerts); without any it asks for no timer.

import { nothingTold } from '../alert/ledger.ts'
import type { Sender } from '../alert/message.ts'
import { type Delivery, isAlive, Outbox } from '../alert/outbox.ts'
import { gatherMs } from '../alert/rules.ts'
import { defined } from '../base/defined.ts'
import { equal } from '../base/equal.ts'
import { minuteMs } from '../base/time.ts'
import { isAlertTarget, type TargetFault, type Told } from '../object/alert.ts'
import { nodeName, nodeOfMember } from '../object/node.ts'
import type { Secret } from '../object/secret.ts'
import { clusterName } from '../status/cluster-name.ts'
import type { Condition, Conditions } from '../status/condition.ts'
import { conditionsOf } from '../status/conditions.ts'
import type { Applied } from '../store/change.ts'
import type { View } from '../store/view.ts'
import type { ClusterClock } from './cluster-clock.ts'
import type { ManagerContext } from './manager-context.ts'

export interface AlertRunnerOptions {
  readonly clock: ClusterClock
  /** How far this machine's local time is ahead of UTC at a time. */
  readonly utcOffsetMs: (atMs: number) => number
}

/** Between two looks that changes ask for. */
const lookMsMin = 1_000
/** Conditions also begin and end by time alone; in a cluster at rest only slow ones do. */
const lookMs = 10_000
const restingLookMs = minuteMs
/** A leader whose log takes nothing, as with a full disk, tells all the same after so long. */
const unsavedMsMax = 10_000
const saveRetryMsMax = 5 * minuteMs

/** What a leader has, for as long as it leads. */
interface Term {
  readonly outbox: Outbox
  lookedAtMs: number
  lookAtMs: number
  changedAtMs: number
  /** Absent while the log has committed all that the outbox knows. */
  unsaved?: { readonly sinceMs: number; readonly retryAtMs: number } | undefined
}

export class AlertRunner {
  readonly #context: ManagerContext
  readonly #options: AlertRunnerOptions
  readonly #deliveries = new Map<number, { readonly outbox: Outbox; readonly delivery: Delivery }>()
  #lastDeliveryId = 0
  #targets: readonly Secret[]
  #term: Term | undefined
  /** For the loss of the majority. */
  readonly #own = new Outbox(nothingTold)
  #ownLookAtMs = Infinity
  #leaderlessSinceMs: number | undefined
  /** Something has happened that `run` has not seen. */
  #isStirred = true
  #wakeAtMs = Infinity

  constructor(context: ManagerContext, options: AlertRunnerOptions) {
    this.#context = context
    this.#options = options
    this.#targets = targetsOf(context.store.committed)
  }

  /** Infinity: not by time. */
  get wakeAtMs(): number {
    return this.#isStirred ? this.#options.clock.nowMs : this.#wakeAtMs
  }

  /** This manager leads no more. */
  end(): void {
    this.#term = undefined
    this.#isStirred = true
  }

  /** The store has changed. */
  follow(applied: readonly Applied[], nowMs: number): void {
    const hasSecrets = applied.some(({ before, after }) => (after ?? before)?.kind === 'secret')
    const targets = hasSecrets ? targetsOf(this.#context.store.committed) : this.#targets
    const isRetargeted = !equal(targets, this.#targets)
    if (targets.length === 0 && !isRetargeted && this.#term?.unsaved === undefined) return
    this.#targets = targets
    this.#isStirred = true
    if (isRetargeted) this.#ownLookAtMs = nowMs
    const term = this.#term
    if (term === undefined) return
    term.changedAtMs = nowMs
    // A target that was removed gets nothing more.
    term.lookAtMs = isRetargeted ? nowMs : Math.min(term.lookAtMs, term.lookedAtMs + lookMsMin)
  }

  /** What has come of an effect `tell`. */
  settle(deliveryId: number, fault: TargetFault | undefined, nowMs: number): void {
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
    outbox.settle(delivery, fault, nowMs)
    this.#isStirred = true
  }

  /** After each step of the machine, on every manager. */
  run(nowMs: number): void {
    const { raft, isReady } = this.#context
    if ((raft.leaderId === undefined) !== (this.#leaderlessSinceMs !== undefined)) {
      this.#leaderlessSinceMs = raft.leaderId === undefined ? nowMs : undefined
      // An election is not held up by a look at all tasks.
      this.#ownLookAtMs = nowMs + (raft.leaderId === undefined ? gatherMs : 0)
      this.#isStirred = true
    }
    const isNewTerm = isReady() && this.#term === undefined
    if (!this.#isStirred && !isNewTerm && nowMs < this.#wakeAtMs) return
    // What is proposed below may be applied at once, and stir it again.
    this.#isStirred = false
    this.#wakeAtMs = Math.min(this.#runOwn(nowMs), isReady() ? this.#lead(nowMs) : Infinity)
  }

  /** Returns when to go on. */
  #runOwn(nowMs: number): number {
    const own = this.#own
    const targets = this.#targets.filter((target) => !isAlive(target))
    if (nowMs >= this.#ownLookAtMs || targets.length === 0) {
      const isAlone = this.#leaderlessSinceMs !== undefined && targets.length > 0
      const conditions = isAlone ? this.#noLeader(nowMs) : []
      own.look({ conditions, moreCount: 0 }, { view: this.#view, targets, nowMs })
      this.#ownLookAtMs = own.lookAtMs
    }
    this.#send(own, { id: this.#context.raft.id, nowMs })
    return Math.min(this.#ownLookAtMs, own.sendAtMs)
  }

  /** Returns when to go on. */
  #lead(nowMs: number): number {
    this.#term ??= {
      outbox: new Outbox(toldOf(this.#view)),
      // A new leader has more urgent things to do first.
      lookedAtMs: nowMs,
      changedAtMs: nowMs,
      lookAtMs: nowMs + (this.#targets.length === 0 ? 0 : lookMsMin),
    }
    const term = this.#term
    if (nowMs >= term.lookAtMs) this.#look(term, nowMs)
    this.#save(term, nowMs)
    if (this.#term !== term) return Infinity
    const { outbox, unsaved } = term
    const heldUntilMs = unsaved === undefined ? nowMs : unsaved.sinceMs + unsavedMsMax
    if (heldUntilMs <= nowMs) this.#send(outbox, { id: this.#view.cluster()?.id ?? '', nowMs })
    const sendAtMs = Math.max(outbox.sendAtMs, heldUntilMs)
    return Math.min(term.lookAtMs, sendAtMs, unsaved?.retryAtMs ?? Infinity)
  }

  #look(term: Term, nowMs: number): void {
    const targets = this.#targets
    const isHeard = targets.some((target) => !isAlive(target))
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
    // It was refused a moment ago.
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
    const sender = { id, nowMs, cluster: clusterName(view), utcOffsetMs: this.#utcOffsetMs }
    for (const delivery of outbox.take(view, sender)) {
      const deliveryId = ++this.#lastDeliveryId
      this.#deliveries.set(deliveryId, { outbox, delivery })
      const { target, message } = delivery
      this.#context.emit({ type: 'tell', deliveryId, target: target.spec, message })
    }
  }

  #conditions(nowMs: number): Conditions {
    const leaderlessSinceMs = this.#leaderlessSinceMs
    return conditionsOf(this.#view, {
      nowMs,
      wallMs: this.#options.clock.hostMs,
      utcOffsetMs: this.#utcOffsetMs,
      ...defined({ leaderlessSinceMs }),
    })
  }

  /** It may be this manager alone that is cut off, so it says who it is. */
  #noLeader(nowMs: number): readonly Condition[] {
    const node = this.#view.get('node', nodeOfMember(this.#context.raft.id))
    const source = node === undefined ? '' : `; this is what ${nodeName(node)} knows`
    return this.#conditions(nowMs)
      .conditions.filter(({ kind }) => kind === 'leader')
      .map((condition) => ({ ...condition, message: condition.message + source }))
  }

  get #view(): View {
    return this.#context.store.committed
  }

  get #utcOffsetMs(): number {
    return this.#options.utcOffsetMs(this.#options.clock.hostMs)
  }
}

function targetsOf(view: View): readonly Secret[] {
  const targets = view.all('secret').filter(({ spec }) => isAlertTarget(spec))
  return targets.toSorted((a, b) => (a.id < b.id ? -1 : 1))
}

function toldOf(view: View): Told {
  const { alerts, targets } = view.cluster()?.told ?? nothingTold
  return { alerts, targets }
}
