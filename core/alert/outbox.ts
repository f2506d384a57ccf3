// Combines the stored alert state with the state that a manager keeps only in memory. The in-memory
// state consists of the deliveries in progress, the retry times, and the time at which each problem
// was first seen. Each alert target has its own retry schedule.
//
// A message that a target rejects for its content does not hold back later messages. It is dropped
// only if the target accepts another message and then rejects it again, so a target that rejects
// everything for a while loses nothing.

import type { SecretId } from '../base/id.ts'
import { limits } from '../base/limits.ts'
import { minuteMs } from '../base/time.ts'
import {
  type Alert,
  type AlertMessage,
  type AlertState,
  alertLabel,
  type DeliveryFailure,
} from '../object/alert.ts'
import { hasLeft } from '../object/node.ts'
import type { Secret } from '../object/secret.ts'
import type { Condition, Conditions } from '../status/condition.ts'
import { unrecoveredIds } from '../status/fleet-conditions.ts'
import { withoutGroups } from '../status/groups.ts'
import type { View } from '../store/view.ts'
import {
  advance,
  type Observed,
  undeliveredTurns,
  withFault,
  withSettled,
  withTargets,
} from './ledger.ts'
import { messageOf, type Sender } from './message.ts'
import { alertable, delayOf, spreadMsOf } from './rules.ts'

/** One attempt to send a request to a target. */
export interface Delivery {
  readonly target: Secret
  /** The message, which is absent for a heartbeat. */
  readonly message?: AlertMessage
  readonly turnMs?: number
}

interface RetrySchedule {
  /** The time of the next attempt, or Infinity while a delivery is in progress. */
  readonly nextAtMs: number
  readonly failureCount: number
  /** The earliest time at which a message that is not in `rejected` is sent. */
  readonly untriedAtMs?: number
  /** The `turnMs` of the messages whose content was rejected, with the latest rejection last. */
  readonly rejected: readonly number[]
  /** The rejected messages that have not been tried since the target accepted another message. */
  readonly overtaken: readonly number[]
}

const noRetries: RetrySchedule = { nextAtMs: 0, failureCount: 0, rejected: [], overtaken: [] }

const heartbeatMs = 5 * minuteMs
/** The first retry delay, which doubles with each failure. */
const retryMsMin = 2_000
const retryMsMax = 2 * minuteMs
/**
 * The maximum retry delay after a target has rejected a request. It is longer than for other
 * failures, because servers block clients that keep repeating rejected requests.
 */
const refusedMsMax = 10 * minuteMs
/** A longer Retry-After is not believed, because it could silence a target for days. */
const retryAfterMsMax = 60 * minuteMs

export class Outbox {
  #told: AlertState
  #targets: readonly Secret[] = []
  #observed: ReadonlyMap<string, Observed> = new Map()
  #lookAtMs = Infinity
  readonly #paces = new Map<SecretId, RetrySchedule>()

  constructor(told: AlertState) {
    this.#told = { alerts: told.alerts, targets: told.targets }
  }

  get told(): AlertState {
    return this.#told
  }

  /**
   * The time at which `look` must be called again, even if the cluster's problems do not change.
   */
  get lookAtMs(): number {
    return this.#lookAtMs
  }

  /** The time at which `take` will next return a delivery. */
  get sendAtMs(): number {
    return Math.min(...this.#targets.map((target) => this.#sendAtMs(target)))
  }

  /** Updates the alert state with the current alert targets and cluster problems. */
  look(
    all: Conditions,
    options: { readonly view: View; readonly targets: readonly Secret[]; readonly nowMs: number },
  ): void {
    const { view, targets, nowMs } = options
    this.#targets = targets
    const ids = targets.map(({ id }) => id)
    for (const id of this.#paces.keys()) if (!ids.includes(id)) this.#paces.delete(id)
    const problems = alertable(view, all.conditions, this.#told.alerts)
    const observed = problems.flatMap((found) => {
      const ruleDelayMs = delayOf(view, found)
      if (ruleDelayMs === undefined) return []
      const delayMs = ruleDelayMs + spreadMsOf(view, found, problems)
      const before = this.#observed.get(found.id)
      // Keep the earliest known start time of the problem. The alert delay is counted from that
      // time, so the alert would never fire if the start time kept advancing.
      const sinceMs = Math.min(found.sinceMs, before?.condition.sinceMs ?? nowMs)
      return { condition: { ...found, sinceMs }, delayMs, seenAtMs: before?.seenAtMs ?? nowMs }
    })
    this.#observed = new Map(observed.map((each) => [each.condition.id, each]))
    const listeners = this.#listeners
    const { told, wakeAtMs } = advance(
      withTargets(this.#told, { ids, listeners }),
      { nowMs, conditions: observed, isThere: presenceIn(all, view) },
      listeners,
    )
    this.#told = told
    this.#lookAtMs = wakeAtMs
  }

  /** Begins an alert without any delay, and leaves the other alerts as they are. */
  raise(condition: Condition, nowMs: number): void {
    const conditions = [{ condition, delayMs: 0, seenAtMs: -Infinity }]
    const isThere = ({ id, goneAtMs }: Alert): boolean =>
      id === condition.id || goneAtMs === undefined
    this.#told = advance(this.#told, { nowMs, conditions, isThere }, this.#listeners).told
  }

  get #listeners(): readonly SecretId[] {
    return this.#targets.filter((target) => !isHeartbeatTarget(target)).map(({ id }) => id)
  }

  /**
   * Returns the deliveries that are due. The targets of these deliveries get no further deliveries
   * until `settle` is called.
   */
  take(view: View, sender: Sender): readonly Delivery[] {
    const due = this.#targets.filter((target) => this.#sendAtMs(target) <= sender.nowMs)
    return due.map((target) => {
      const { id } = target
      const { failureCount, overtaken, ...pace } = this.#paces.get(id) ?? noRetries
      const turns = undeliveredTurns(this.#told, id)
      const rejected = pace.rejected.filter((turnMs) => turns.includes(turnMs))
      this.#paces.set(id, { nextAtMs: Infinity, failureCount, rejected, overtaken })
      const turnMs = turns.find((each) => !rejected.includes(each)) ?? rejected[0]
      if (turnMs === undefined) return { target }
      const alerts = this.#told.alerts.filter(
        (alert) => alert.turnMs === turnMs && alert.owed.includes(id),
      )
      const lateReason = this.#told.targets.find((each) => each.id === id)?.lateReason
      const message = messageOf(alerts, { view, sender, target: id, lateReason })
      return { target, message, turnMs }
    })
  }

  /** Records the result of a delivery. */
  settle(
    { target, message, ...turn }: Delivery,
    fault: DeliveryFailure | undefined,
    nowMs: number,
  ): void {
    const { id } = target
    const pace = this.#paces.get(id)
    if (pace === undefined) return
    const rejected = pace.rejected.filter((each) => each !== turn.turnMs)
    if (fault === undefined) {
      const last = message && { id: message.id, title: message.title, secretName: target.spec.name }
      this.#told = withSettled(this.#told, id, { ...turn, ...(last && { last }) })
      const nextAtMs = nowMs + (isHeartbeatTarget(target) ? heartbeatMs : 0)
      this.#paces.set(id, { nextAtMs, failureCount: 0, rejected, overtaken: rejected })
      return
    }
    const { reason, isRefusal, mayBeContent = false, retryAfterMs = 0 } = fault
    const turnMs = mayBeContent ? turn.turnMs : undefined
    const askedAtMs = nowMs + Math.min(retryAfterMs, retryAfterMsMax)
    // A server error may be a coincidence, so it never causes a message to be dropped.
    if (isRefusal && message && turnMs !== undefined && pace.overtaken.includes(turnMs)) {
      const dropped = { title: message.title, reason, atMs: nowMs }
      this.#told = withSettled(this.#told, id, { turnMs, dropped })
      this.#paces.set(id, { ...pace, nextAtMs: askedAtMs, rejected })
      return
    }
    this.#told = withFault(this.#told, id, { reason, isRefusal, nowMs })
    const delayMsMax = isRefusal ? refusedMsMax : retryMsMax
    const delayMs = Math.min(delayMsMax, retryMsMin * 2 ** pace.failureCount)
    this.#paces.set(id, {
      nextAtMs: Math.max(askedAtMs, nowMs + delayMs),
      failureCount: pace.failureCount + 1,
      // After any failure, the earlier success no longer shows that the target works.
      overtaken: [],
      ...(turnMs === undefined
        ? { rejected: pace.rejected }
        : {
            rejected: [...rejected, turnMs],
            untriedAtMs: Math.max(askedAtMs, nowMs + retryMsMin),
          }),
    })
  }

  #sendAtMs(target: Secret): number {
    const { nextAtMs, untriedAtMs = nextAtMs, rejected } = this.#paces.get(target.id) ?? noRetries
    if (isHeartbeatTarget(target)) return nextAtMs
    const turns = undeliveredTurns(this.#told, target.id)
    if (turns.length === 0) return Infinity
    return turns.every((turnMs) => rejected.includes(turnMs)) ? nextAtMs : untriedAtMs
  }
}

/**
 * Returns a function that reports whether an alert is still active. A problem that cannot be
 * observed is assumed to continue.
 */
function presenceIn(all: Conditions, view: View): (alert: Alert) => boolean {
  const { conditions, moreCount, uncheckedKinds = [] } = all
  const there = new Set(
    withoutGroups(conditions)
      .flatMap((each) => [each, ...each.follows])
      .map(({ id }) => id),
  )
  const groups = alertable(view, conditions, []).filter(({ members }) => members)
  const hasCut = conditions.some(({ follows }) => follows.length >= limits.consequencesMax)
  let unrecovered: readonly string[] | undefined
  const findUnrecovered = (): readonly string[] => (unrecovered ??= unrecoveredIds(view))
  return ({ id, kind, nodeId = '', serviceId, goneAtMs }) => {
    if (there.has(id)) return true
    // An outage of several nodes goes on when it has become that of a whole stack.
    if (groups.some((group) => `${group.id}:`.startsWith(`${id}:`))) return true
    if (goneAtMs !== undefined) return false
    if (uncheckedKinds.includes(kind)) return true
    if (kind === 'task-fails' && findUnrecovered().some((start) => id.startsWith(start)))
      return true
    const node = view.get('node', nodeId)
    // A node that is down does not report the state of its disk and ports, so its other problems
    // cannot be observed.
    const isMute = kind !== 'node' && node?.status.state === 'down' && !hasLeft(node)
    return isMute || moreCount > 0 || (hasCut && serviceId !== undefined)
  }
}

/** Reports whether a target receives heartbeats instead of messages. */
export function isHeartbeatTarget({ spec }: Secret): boolean {
  return spec.labels[alertLabel] === 'alive'
}
