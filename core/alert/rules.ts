// Defines when a problem triggers an alert. The rule of each kind is in core/status/kinds.ts.

import { hourMs, minuteMs } from '../base/time.ts'
import type { Alert } from '../object/alert.ts'
import { shutDownMessage } from '../object/node.ts'
import { isOnEachNode } from '../object/node-scope.ts'
import type { Condition } from '../status/condition.ts'
import { combineGroups, withoutGroups } from '../status/groups.ts'
import { type AlertRule, kindRowOf } from '../status/kinds.ts'
import type { View } from '../store/view.ts'

/** Alert changes that occur within this interval are sent in one message. */
export const gatherMs = 10_000
/** An outage that keeps spreading postpones its alert by at most this long. */
const spreadMsMax = 2 * minuteMs
/** A manager that has shut down is assumed to be rebooting for this long. */
const rebootMsMax = 5 * minuteMs
/** An alert is resolved when its problem has been absent for this long. */
export const quietMs = 5 * minuteMs
/**
 * An alert counts as flapping if it fires this many times within `flappingMs`. Flapping ends after
 * `flappingMs` without a change.
 */
export const flappingCount = 3
export const flappingMs = hourMs

/**
 * Returns the alert rule for a kind of problem. Returns undefined if that kind triggers no alert or
 * is known only to a newer Skep version.
 */
export function ruleOf(kind: string): AlertRule | undefined {
  return kindRowOf(kind)?.alert
}

/**
 * Returns how long a problem must last before its alert fires, or undefined if the problem triggers
 * no alert.
 */
export function delayOf(view: Pick<View, 'get'>, condition: Condition): number | undefined {
  const { kind, nodeId = '', follows } = condition
  const node = kind === 'node' ? view.get('node', nodeId) : undefined
  // A clean shutdown matters only if a task cannot run without the node, or if the quorum has lost
  // a vote for longer than a reboot takes.
  if (
    node?.status.message === shutDownMessage &&
    !follows.some((each) => each.kind === 'task-waits')
  )
    return node.memberId === undefined ? undefined : rebootMsMax
  return ruleOf(kind)?.delayMs
}

/**
 * Returns the additional delay for absent boxes of a fleet, whose alert waits for the box that went down
 * last. Otherwise, the first boxes of an outage would send one alert, and the whole group another.
 */
export function spreadMsOf(view: View, condition: Condition, all: readonly Condition[]): number {
  const isAbsence = ({ kind, group, members }: Condition): boolean =>
    kind === 'node' && (group ?? members) !== undefined
  if (!isAbsence(condition)) return 0
  if (!view.all('service').some(({ spec }) => isOnEachNode(spec.labels))) return 0
  const lastMs = Math.max(...withoutGroups(all.filter(isAbsence)).map(({ sinceMs }) => sinceMs))
  return Math.min(spreadMsMax, lastMs - condition.sinceMs)
}

/**
 * Returns the problems that may begin an alert. Only members that would send an alert themselves count
 * towards a group. While a group's alert is open, its last members send none, because they may be
 * about to recover like the others. That also applies if those members form a smaller group.
 */
export function alertable(
  view: Pick<View, 'get'>,
  conditions: readonly Condition[],
  alerts: readonly Alert[],
): readonly Condition[] {
  const open = alerts.filter(({ state }) => state === 'begun')
  return conditions
    .flatMap((each) =>
      each.members
        ? combineGroups(each.members.filter((member) => delayOf(view, member) !== undefined))
        : each,
    )
    .filter(({ group }) => !group || !open.some(({ id }) => `${id}:`.startsWith(`${group.id}:`)))
    .filter((each) => !each.members || !open.some(({ id }) => id.startsWith(`${each.id}:`)))
}
