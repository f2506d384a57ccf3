// Updates the alert state (`AlertState`) when cluster problems (conditions) begin or end, and when
// alert targets respond. The state diagram is in core/object/alert.ts. Alerts that change together
// get the same timestamp (`turnMs`), and are sent to each target as one message.

import { defined } from '../base/defined.ts'
import type { SecretId } from '../base/id.ts'
import { limits } from '../base/limits.ts'
import type { Alert, AlertState, TargetFault, TargetStatus } from '../object/alert.ts'
import type { Condition } from '../status/condition.ts'
import { textOf } from './message.ts'
import { flappingCount, flappingMs, gatherMs, quietMs, ruleOf } from './rules.ts'

export const emptyAlertState: AlertState = { alerts: [], targets: [] }

/** The problems of the cluster at one moment. */
export interface Observation {
  readonly nowMs: number
  /**
   * The cluster problems that can trigger an alert. Causes are listed before their consequences.
   */
  readonly conditions: readonly Observed[]
  /**
   * Reports whether the problem behind an alert still exists. A problem also counts as existing if
   * it is now a consequence of another problem, or if it currently cannot be observed.
   */
  readonly isThere: (alert: Alert) => boolean
}

export interface Observed {
  readonly condition: Condition
  readonly delayMs: number
  /**
   * The time at which this manager first saw the problem as a root cause, rather than as a
   * consequence of another problem.
   */
  readonly seenAtMs: number
}

/** A scheduled change of an alert's state. */
interface Due {
  readonly atMs: number
  /** The change is not sent before this time, so that it can be batched with other changes. */
  readonly heldUntilMs: number
  readonly make: (turnMs: number) => Alert
}

/**
 * Sets the current alert targets. For a newly added target, all active alerts are marked as
 * undelivered. `listeners` are the targets that receive messages instead of heartbeats.
 */
export function withTargets(
  told: AlertState,
  {
    ids,
    listeners,
  }: { readonly ids: readonly SecretId[]; readonly listeners: readonly SecretId[] },
): AlertState {
  if (ids.length === 0) return emptyAlertState
  const statusOf = (id: SecretId) => told.targets.find((each) => each.id === id)
  const fresh = listeners.filter((id) => statusOf(id) === undefined)
  const kept = (some: readonly SecretId[]) => some.filter((id) => listeners.includes(id))
  const alerts = told.alerts.map((alert) => ({
    ...alert,
    owed: [...kept(alert.owed), ...(alert.state === 'over' ? [] : fresh)],
    missed: kept(alert.missed),
  }))
  // Clear the error of a target that has no undelivered messages left. Normally the next successful
  // delivery clears the error, but the failed delivery to such a target is not retried.
  const isIdle = (id: SecretId) =>
    listeners.includes(id) && !alerts.some(({ owed }) => owed.includes(id))
  const targets = ids.map((id) => statusOf(id) ?? { id })
  return { alerts, targets: targets.map((each) => (isIdle(each.id) ? withoutFault(each) : each)) }
}

function withoutFault({ id, last, dropped }: TargetStatus): TargetStatus {
  return { id, ...defined({ last, dropped }) }
}

/**
 * Applies the alert state changes that are due. `wakeAtMs` is the time of the next change, assuming
 * that the cluster's problems stay the same. It is Infinity if no change is scheduled.
 */
export function advance(
  told: AlertState,
  observation: Observation,
  listeners: readonly SecretId[],
): { readonly told: AlertState; readonly wakeAtMs: number } {
  const { nowMs, conditions } = observation
  const alerts = new Map(
    told.alerts
      .filter((alert) => forgottenAtMs(alert) > nowMs)
      .map((alert) => [alert.id, withPresence(alert, observation)]),
  )
  const beginnings = conditions.flatMap(
    (each) => beginningOf(each, alerts.get(each.condition.id), listeners) ?? [],
  )
  const ends = [...alerts.values()].flatMap((alert) => endOf(alert, listeners) ?? [])
  let turnMs = Math.max(nowMs, ...told.alerts.map((alert) => alert.turnMs + 1))
  let wakeAtMs = Infinity
  for (const dues of [beginnings, ends]) {
    let left = dues
    if (gatheredAtMs(dues) <= nowMs) {
      for (const { make } of dues.filter(({ atMs }) => atMs <= nowMs)) keep(alerts, make(turnMs))
      left = dues.filter(({ atMs }) => atMs > nowMs)
      turnMs++
    }
    wakeAtMs = Math.min(wakeAtMs, gatheredAtMs(left))
  }
  const kept = [...alerts.values()]
  return {
    told: { targets: told.targets, alerts: kept },
    wakeAtMs: Math.min(wakeAtMs, ...kept.map(forgottenAtMs)),
  }
}

/**
 * Returns the time at which an alert can be deleted. A resolved alert is kept for a while, so that
 * a problem that keeps returning (flapping) can be detected. An alert is also kept until all
 * targets have received it.
 */
function forgottenAtMs({ state, owed, turnMs }: Alert): number {
  return state === 'over' && owed.length === 0 ? turnMs + flappingMs : Infinity
}

function withPresence(alert: Alert, { nowMs, isThere }: Observation): Alert {
  if (alert.state === 'over') return alert
  const { goneAtMs, againAtMs: _again, ...rest } = alert
  if (isThere(alert) === (goneAtMs === undefined)) return alert
  if (goneAtMs === undefined) return { ...rest, goneAtMs: nowMs }
  return { ...rest, againAtMs: nowMs, ...(alert.state === 'flapping' ? { sinceMs: nowMs } : {}) }
}

function beginningOf(
  { condition, delayMs, seenAtMs }: Observed,
  before: Alert | undefined,
  listeners: readonly SecretId[],
): Due | undefined {
  const heldUntilMs = seenAtMs + gatherMs
  const startsBy = (turnMs: number): readonly number[] => [
    ...(before?.startsMs ?? []).filter((atMs) => atMs > turnMs - flappingMs),
    turnMs,
  ]
  const begin = (turnMs: number, startsMs = startsBy(turnMs)): Alert => ({
    ...factsOf(condition),
    state: startsMs.length >= flappingCount ? 'flapping' : 'begun',
    turnMs,
    startsMs,
    owed: listeners,
    missed: [],
  })
  if (before === undefined || before.state === 'over') {
    // The alert is never due before `seenAtMs`, even if the problem is much older. For example, a
    // task may have waited hours for a node that is down. When the node returns, the waiting task
    // briefly counts as a separate problem, which must not trigger an alert immediately.
    return { atMs: Math.max(condition.sinceMs + delayMs, seenAtMs), heldUntilMs, make: begin }
  }
  if (before.state === 'flapping') {
    const atMs = (before.againAtMs ?? before.turnMs) + flappingMs
    return { atMs, heldUntilMs, make: (turnMs) => begin(turnMs, [turnMs]) }
  }
  // A problem that comes back counts as flapping (repeatedly starting and ending) only if its alert
  // rule has a delay. Otherwise each restart of a failing task would count as flapping.
  const { againAtMs, ...rest } = before
  if (againAtMs === undefined || delayMs === 0) return undefined
  const count = (turnMs: number): Alert => {
    const startsMs = startsBy(turnMs)
    return startsMs.length >= flappingCount ? begin(turnMs) : { ...rest, startsMs }
  }
  return { atMs: againAtMs + delayMs, heldUntilMs, make: count }
}

function factsOf(condition: Condition) {
  const { id, kind, title, isUrgent, sinceMs, nodeId, serviceId } = condition
  const subject = ruleOf(kind)?.subject ?? condition.subject
  return {
    id,
    kind,
    subject,
    title,
    isUrgent,
    sinceMs,
    text: textOf(condition),
    ...defined({ nodeId, serviceId }),
  }
}

function endOf(alert: Alert, listeners: readonly SecretId[]): Due | undefined {
  const { state, goneAtMs, kind } = alert
  // An alert is left unchanged if its kind is known only to a newer Skep version, because this
  // leader cannot determine whether the alert is resolved.
  if (state === 'over' || goneAtMs === undefined || ruleOf(kind) === undefined) return undefined
  const atMs = goneAtMs + (state === 'flapping' ? flappingMs : quietMs)
  const make = (turnMs: number): Alert => {
    return { ...alert, state: 'over', turnMs, owed: listeners, missed: alert.owed }
  }
  return { atMs, heldUntilMs: atMs, make }
}

/**
 * Returns the time at which the earliest change is sent. That change is delayed so that it can be
 * sent together with other changes that are due within `gatherMs`.
 */
function gatheredAtMs(dues: readonly Due[]): number {
  const first = dues.toSorted((a, b) => a.atMs - b.atMs)[0]
  if (first === undefined) return Infinity
  const near = dues.filter(({ atMs }) => atMs <= first.atMs + gatherMs)
  return Math.max(first.heldUntilMs, ...near.map(({ atMs }) => atMs))
}

/**
 * Stores an alert at the end of the map, so that messages list alerts in the same order as the
 * problems. If the map is full, the oldest alert is dropped.
 */
function keep(alerts: Map<string, Alert>, alert: Alert): void {
  alerts.delete(alert.id)
  alerts.set(alert.id, alert)
  if (alerts.size <= limits.alertsMax) return
  const all = [...alerts.values()]
  const oldest =
    all.find(({ state, owed }) => state === 'over' && owed.length === 0) ??
    all.find(({ goneAtMs }) => goneAtMs !== undefined) ??
    all[0]
  if (oldest !== undefined) alerts.delete(oldest.id)
}

/** Returns the `turnMs` of each message that a target has not received yet, oldest first. */
export function undeliveredTurns({ alerts }: AlertState, target: SecretId): readonly number[] {
  const turns = alerts.filter(({ owed }) => owed.includes(target)).map(({ turnMs }) => turnMs)
  return [...new Set(turns)].sort((a, b) => a - b)
}

/**
 * Records that a message needs no further delivery to a target, because it was accepted (`last`) or
 * `dropped`. If `turnMs` is absent, the target accepted a heartbeat.
 */
export function withSettled(
  told: AlertState,
  target: SecretId,
  { turnMs, ...outcome }: Pick<TargetStatus, 'last' | 'dropped'> & { readonly turnMs?: number },
): AlertState {
  const others = (ids: readonly SecretId[]) => ids.filter((id) => id !== target)
  const alerts = told.alerts.map((alert) =>
    alert.turnMs === turnMs
      ? { ...alert, owed: others(alert.owed), missed: others(alert.missed) }
      : alert,
  )
  const isBehind = alerts.some(({ owed }) => owed.includes(target))
  const targets = told.targets.map((status) => {
    const { id, lateReason } = status
    if (id !== target) return status
    return {
      ...withoutFault(status),
      ...(isBehind && lateReason !== undefined ? { lateReason } : {}),
      ...outcome,
    }
  })
  return { alerts, targets }
}

export function withFault(
  told: AlertState,
  target: SecretId,
  { nowMs, ...fault }: TargetFault & { readonly nowMs: number },
): AlertState {
  const targets = told.targets.map((status) => {
    if (status.id !== target) return status
    const sinceMs = status.fault?.sinceMs ?? nowMs
    return { ...status, fault: { ...fault, sinceMs }, lateReason: fault.reason }
  })
  return { alerts: told.alerts, targets }
}
