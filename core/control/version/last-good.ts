// Decides which version was last good, for a service and on one node. A version is good once a
// slot has proved it. It is withdrawn if it then fails on too many slots soon after their update.

import { minuteMs } from '../../base/time.ts'
import type { Service } from '../../object/service.ts'
import type { Task } from '../../object/task.ts'
import { isEnded, isExcused } from '../../object/task.ts'
import { ranMsOf, wasStable } from '../../schedule/restart-policy.ts'
import { isSameTask } from '../../spec/same-task.ts'
import type { View } from '../../store/view.ts'
import { hasLostClaims } from '../rollback-claims.ts'
import type { TaskSlot } from '../slots.ts'
import { hasEverStarted } from '../slots.ts'
import { isDirty } from '../task-change.ts'
import { isUnfinished } from '../update-settings.ts'
import { hasCrashed } from './failure.ts'
import { blamedTaskOf, judgeVersion } from './judge.ts'
import { fallbackOn } from './node-version.ts'
import type { SlotState } from './slot-state.ts'
import { isProof, slotStatesOf } from './slot-state.ts'
import { hasPassedTrial } from './trial.ts'

/** After this time in a slot, a version is no longer new there, and its crashes have other causes. */
export const newMsMax = 60 * minuteMs

/** Reports whether the service's current spec is a safe target for a later rollback. */
export function isGoodVersion(view: View, service: Service, nowMs: number): boolean {
  const states = slotStatesOf(view, service, nowMs)
  const isFinished = !isUnfinished(service.updateStatus)
  // An unfinished update has yet to show that the other slots work, unless a circumstance delays them.
  const isOpen =
    !isFinished &&
    (states.some(({ type }) => ['outdated', 'starting', 'watching'].includes(type)) ||
      judgeVersion(view, service, states, { nowMs }).type === 'failed')
  const isProved = !isOpen && states.some(isProof)
  return isProved && findWithdrawal(view, service, states, nowMs) === undefined
}

/** Returns a task that shows why the version is no longer good. */
export function findWithdrawal(
  view: View,
  service: Service,
  states: readonly SlotState[],
  nowMs: number,
): Task | undefined {
  const isNew = ({ slot, task }: SlotState): boolean =>
    (task.restarts?.failingSinceMs ?? nowMs) - versionSinceMs(service, slot, task) < newMsMax
  // A new replica or node says nothing against a version that has long been running elsewhere.
  const isEstablished = states.some((state) => state.type === 'proved' && !isNew(state))
  const failedIn = (state: SlotState): Task | undefined => {
    if (state.type !== 'failed') return undefined
    const isRepeated = state.failure.type === 'looping' && isNew(state) && !isEstablished
    return isRepeated || fallbackOn(view, service, state.task.nodeId)
      ? blamedTaskOf(state)
      : undefined
  }
  const { type, failed } = judgeVersion(view, service, states, { nowMs, failedIn })
  return type === 'failed' ? failed[0] : undefined
}

/** Returns the time at which the slot took the version of `task`. */
export function versionSinceMs(service: Service, { tasks }: TaskSlot, task: Task): number {
  // If a released leader has counted the restarts, the time is unknown, and the version counts as old.
  if (task.restarts?.count) return task.restarts.versionSinceMs ?? 0
  const earlier = tasks.slice(0, tasks.indexOf(task)).filter(hasEverStarted)
  const otherAt = earlier.findLastIndex((each) => !isSameTask(each.spec, task.spec))
  const { restarts, createdAtMs } = earlier[otherAt + 1] ?? task
  // A slot that was added or started later has had no update of its own.
  const serviceMs =
    otherAt < 0
      ? (service.updateStatus?.startedAtMs ?? service.releasedAtMs ?? service.createdAtMs)
      : Infinity
  return Math.min(restarts?.versionSinceMs ?? createdAtMs, serviceMs)
}

/** Returns the slot's last task of another version than the offered one, if that version has worked there. */
export function lastGoodTask(
  offered: Service,
  { tasks }: TaskSlot,
  nowMs: number,
): Task | undefined {
  return tasks.findLast((task) => {
    if (!isDirty(offered, task)) return false
    // A short monitoring period can let a version pass that keeps crashing.
    const isCrashing = hasCrashed(task) || (task.restarts?.failures ?? 0) > 0
    if (isCrashing && isEnded(task.status.state) && !wasStable(task)) return false
    // A health check that has never passed may be wrong.
    const hasLasted = !isExcused(task.status) && ranMsOf(task) >= newMsMax
    return hasPassedTrial(offered, task, nowMs) || hasLasted
  })
}

/** Says what an older task needs and can no longer have, or returns undefined if its version may start again. */
export function lostPartOf(
  view: View,
  offered: Service,
  good: Pick<Task, 'spec' | 'specVersion'>,
): string | undefined {
  if (good.specVersion < (offered.revokedIndex ?? 0))
    return 'a grant of the old version has been removed'
  const { secrets = [], configs = [] } = good.spec.container
  const [lost] = [
    ...secrets.flatMap((each) =>
      view.get('secret', each.secretId) ? [] : `the secret ${each.secretName}`,
    ),
    ...configs.flatMap((each) =>
      view.get('config', each.configId) ? [] : `the config ${each.configName}`,
    ),
    ...good.spec.networks.flatMap(({ target }) => (view.get('network', target) ? [] : 'a network')),
  ]
  if (lost !== undefined) return `${lost} of the old version has been removed`
  return hasLostClaims(view, offered, { ...offered.spec, task: good.spec })
    ? 'the data of the old version has passed to another service'
    : undefined
}
