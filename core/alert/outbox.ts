// Outbox: one ledger with what a manager need not write down: what is on its way to which target, when one that has
// failed is tried again, and since when it has seen a condition. Each target has its own pace.

import type { SecretId } from '../base/id.ts'
import { limits } from '../base/limits.ts'
import { minuteMs } from '../base/time.ts'
import {
  type Alert,
  type AlertMessage,
  alertLabel,
  type TargetFault,
  type Told,
} from '../object/alert.ts'
import { hasLeft } from '../object/node.ts'
import type { Secret } from '../object/secret.ts'
import type { Conditions } from '../status/condition.ts'
import type { View } from '../store/view.ts'
import { advance, type Observed, owedTo, withFault, withSuccess, withTargets } from './ledger.ts'
import { messageOf, type Sender } from './message.ts'
import { delayOf } from './rules.ts'

/** One try to reach a target. */
export interface Delivery {
  readonly target: Secret
  /** Absent: a sign of life. */
  readonly message?: AlertMessage
  readonly turnMs?: number
}

interface Pace {
  /** Infinity while one is on its way. */
  readonly nextAtMs: number
  readonly failureCount: number
}

const aliveMs = 5 * minuteMs
/** Doubled with each failure. */
const retryMsMin = 2_000
const retryMsMax = 2 * minuteMs
/** Servers bar who goes on asking for what they refuse. */
const refusedMsMax = 10 * minuteMs

export class Outbox {
  #told: Told
  #targets: readonly Secret[] = []
  #sighted: ReadonlyMap<string, Observed> = new Map()
  #lookAtMs = Infinity
  readonly #paces = new Map<SecretId, Pace>()

  constructor(told: Told) {
    this.#told = { alerts: told.alerts, targets: told.targets }
  }

  get told(): Told {
    return this.#told
  }

  /** When `look` would find more to tell of the same conditions. */
  get lookAtMs(): number {
    return this.#lookAtMs
  }

  /** When `take` has something. */
  get sendAtMs(): number {
    return Math.min(...this.#targets.map((target) => this.#sendAtMs(target)))
  }

  /** These are the targets and the conditions now. */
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
      const before = this.#sighted.get(found.id)
      // Its time may move on while it lasts, and it would never be due.
      const sinceMs = Math.min(found.sinceMs, before?.condition.sinceMs ?? nowMs)
      return { condition: { ...found, sinceMs }, delayMs, seenAtMs: before?.seenAtMs ?? nowMs }
    })
    this.#sighted = new Map(observed.map((each) => [each.condition.id, each]))
    const listeners = targets.filter((target) => !isAlive(target)).map(({ id }) => id)
    const { told, wakeAtMs } = advance(
      withTargets(this.#told, { ids, listeners }),
      { nowMs, conditions: observed, isThere: presenceIn(all, view) },
      listeners,
    )
    this.#told = told
    this.#lookAtMs = wakeAtMs
  }

  /** What is to be sent now. Each of these targets gets nothing more before `settle`. */
  take(view: View, sender: Sender): readonly Delivery[] {
    const due = this.#targets.filter((target) => this.#sendAtMs(target) <= sender.nowMs)
    return due.map((target) => {
      const { id } = target
      this.#paces.set(id, { failureCount: 0, ...this.#paces.get(id), nextAtMs: Infinity })
      const alerts = owedTo(this.#told, id)
      if (alerts[0] === undefined) return { target }
      const lateReason = this.#told.targets.find((each) => each.id === id)?.lateReason
      const message = messageOf(alerts, { view, sender, target: id, lateReason })
      return { target, message, turnMs: alerts[0].turnMs }
    })
  }

  /** What has come of a delivery. */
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
      this.#paces.set(id, { nextAtMs: nowMs + (isAlive(target) ? aliveMs : 0), failureCount: 0 })
      return
    }
    this.#told = withFault(this.#told, id, { ...fault, nowMs })
    const delayMsMax = fault.isRefusal ? refusedMsMax : retryMsMax
    const delayMs = Math.min(delayMsMax, retryMsMin * 2 ** pace.failureCount)
    this.#paces.set(id, { nextAtMs: nowMs + delayMs, failureCount: pace.failureCount + 1 })
  }

  #sendAtMs(target: Secret): number {
    const isOwed = isAlive(target) || this.#told.alerts.some(({ owed }) => owed.includes(target.id))
    return isOwed ? (this.#paces.get(target.id)?.nextAtMs ?? 0) : Infinity
  }
}

/** What cannot be seen has not ended for that. */
function presenceIn({ conditions, moreCount }: Conditions, view: View): (alert: Alert) => boolean {
  const there = new Set(conditions.flatMap((each) => [each, ...each.follows]).map(({ id }) => id))
  const hasCut = conditions.some(({ follows }) => follows.length >= limits.consequencesMax)
  return ({ id, kind, nodeId = '', serviceId, goneAtMs }) => {
    if (there.has(id)) return true
    if (goneAtMs !== undefined) return false
    const node = view.get('node', nodeId)
    // A node that is down says nothing of its disk and its ports.
    const isMute = kind !== 'node' && node?.status.state === 'down' && !hasLeft(node)
    return isMute || moreCount > 0 || (hasCut && serviceId !== undefined)
  }
}

/** It wants signs of life, and no messages. */
export function isAlive({ spec }: Secret): boolean {
  return spec.labels[alertLabel] === 'alive'
}
