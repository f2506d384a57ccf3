// Combines the stored alert state with the state that a manager keeps only in memory. The in-memory
// state consists of the deliveries in progress, the retry times, and the time at which each problem
// was first seen. Each alert target has its own retry schedule.

import type { SecretId } from '../base/id.ts'
import { limits } from '../base/limits.ts'
import { minuteMs } from '../base/time.ts'
import {
  type Alert,
  type AlertMessage,
  type AlertState,
  alertLabel,
  type TargetFault,
} from '../object/alert.ts'
import { hasLeft } from '../object/node.ts'
import type { Secret } from '../object/secret.ts'
import type { Conditions } from '../status/condition.ts'
import type { View } from '../store/view.ts'
import {
  advance,
  type Observed,
  undeliveredAlerts,
  withFault,
  withSuccess,
  withTargets,
} from './ledger.ts'
import { messageOf, type Sender } from './message.ts'
import { delayOf } from './rules.ts'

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
}

const heartbeatMs = 5 * minuteMs
/** The first retry delay, which doubles with each failure. */
const retryMsMin = 2_000
const retryMsMax = 2 * minuteMs
/**
 * The maximum retry delay after a target has rejected a request. It is longer than for other
 * failures, because servers block clients that keep repeating rejected requests.
 */
const refusedMsMax = 10 * minuteMs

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
    const observed = all.conditions.flatMap((found) => {
      const delayMs = delayOf(view, found)
      if (delayMs === undefined) return []
      const before = this.#observed.get(found.id)
      // Keep the earliest known start time of the problem. The alert delay is counted from that
      // time, so the alert would never fire if the start time kept advancing.
      const sinceMs = Math.min(found.sinceMs, before?.condition.sinceMs ?? nowMs)
      return { condition: { ...found, sinceMs }, delayMs, seenAtMs: before?.seenAtMs ?? nowMs }
    })
    this.#observed = new Map(observed.map((each) => [each.condition.id, each]))
    const listeners = targets.filter((target) => !isHeartbeatTarget(target)).map(({ id }) => id)
    const { told, wakeAtMs } = advance(
      withTargets(this.#told, { ids, listeners }),
      { nowMs, conditions: observed, isThere: presenceIn(all, view) },
      listeners,
    )
    this.#told = told
    this.#lookAtMs = wakeAtMs
  }

  /**
   * Returns the deliveries that are due. The targets of these deliveries get no further deliveries
   * until `settle` is called.
   */
  take(view: View, sender: Sender): readonly Delivery[] {
    const due = this.#targets.filter((target) => this.#sendAtMs(target) <= sender.nowMs)
    return due.map((target) => {
      const { id } = target
      this.#paces.set(id, { failureCount: 0, ...this.#paces.get(id), nextAtMs: Infinity })
      const alerts = undeliveredAlerts(this.#told, id)
      if (alerts[0] === undefined) return { target }
      const lateReason = this.#told.targets.find((each) => each.id === id)?.lateReason
      const message = messageOf(alerts, { view, sender, target: id, lateReason })
      return { target, message, turnMs: alerts[0].turnMs }
    })
  }

  /** Records the result of a delivery. */
  settle(
    { target, message, ...turn }: Delivery,
    fault: TargetFault | undefined,
    nowMs: number,
  ): void {
    const { id } = target
    const pace = this.#paces.get(id)
    if (pace === undefined) return
    if (fault === undefined) {
      const last = message && { id: message.id, title: message.title, secretName: target.spec.name }
      this.#told = withSuccess(this.#told, id, { ...turn, ...(last && { last }) })
      this.#paces.set(id, {
        nextAtMs: nowMs + (isHeartbeatTarget(target) ? heartbeatMs : 0),
        failureCount: 0,
      })
      return
    }
    this.#told = withFault(this.#told, id, { ...fault, nowMs })
    const delayMsMax = fault.isRefusal ? refusedMsMax : retryMsMax
    const delayMs = Math.min(delayMsMax, retryMsMin * 2 ** pace.failureCount)
    this.#paces.set(id, { nextAtMs: nowMs + delayMs, failureCount: pace.failureCount + 1 })
  }

  #sendAtMs(target: Secret): number {
    const isOwed =
      isHeartbeatTarget(target) || this.#told.alerts.some(({ owed }) => owed.includes(target.id))
    return isOwed ? (this.#paces.get(target.id)?.nextAtMs ?? 0) : Infinity
  }
}

/**
 * Returns a function that reports whether an alert is still active. A problem that cannot be
 * observed is assumed to continue.
 */
function presenceIn({ conditions, moreCount }: Conditions, view: View): (alert: Alert) => boolean {
  const there = new Set(conditions.flatMap((each) => [each, ...each.follows]).map(({ id }) => id))
  const hasCut = conditions.some(({ follows }) => follows.length >= limits.consequencesMax)
  return ({ id, kind, nodeId = '', serviceId, goneAtMs }) => {
    if (there.has(id)) return true
    if (goneAtMs !== undefined) return false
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
