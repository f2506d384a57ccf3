// This controller replaces tasks that exited on their own, if the restart policy allows it. The
// policy and its backoff are in schedule/restart-policy.ts.

import { defined } from '../base/defined.ts'
import type { NetworkId } from '../base/id.ts'
import { indexBy } from '../base/maps.ts'
import { formatDuration, hourMs, nsPerMs } from '../base/time.ts'
import type { Service } from '../object/service.ts'
import {
  compareInSlot,
  displacedHistory,
  isEnded,
  isExcused,
  isUp,
  isWaitingVersion,
  isWanted,
  type Task,
} from '../object/task.ts'
import { formatRestartDelay } from '../object/task-failure.ts'
import { withFailedNode } from '../schedule/failed-nodes.ts'
import {
  decideRestart,
  delayMsMax,
  failuresMin,
  fixedDelayMs,
  isPeriodic,
  isResting,
  restingUntilMs,
  stableMs,
  wasStable,
} from '../schedule/restart-policy.ts'
import type { Draft } from '../store/draft.ts'
import type { View } from '../store/view.ts'
import type { ControlPass } from './controller.ts'
import { tasksIn } from './controller.ts'
import { findWait } from './dependencies.ts'
import { putTask } from './new-tasks.ts'
import {
  hasCompleted,
  hasEverStarted,
  isActive,
  putShutdown,
  slotsOf,
  type TaskSlot,
} from './slots.ts'
import { isDirty } from './task-change.ts'
import { isUnfinished } from './update-settings.ts'
import { deployedAtMs, hasCrashed, isEarlierFailure } from './version/failure.ts'
import { lostPartOf, versionSinceMs } from './version/last-good.ts'
import { withheldVersion } from './version/node-version.ts'
import { hasPassedTrial, isWitnessed } from './version/trial.ts'

/** Marks exited tasks as shut down, and creates replacements according to the restart policy. */
export function restartTasks(pass: ControlPass, service: Service): void {
  for (const slot of slotsOf(tasksIn(pass, service))) {
    // A node failure can stop several tasks of the same slot (replica). Only the task with the
    // oldest spec version is replaced, because that task was the one serving requests.
    let isReplaced = false
    for (const task of slot.tasks) {
      if (!isWanted(task) || !isEnded(task.status.state) || hasCompleted(task)) continue
      // jobs.ts ends an earlier run. Its replacement would pass for a task of the current run.
      if (task.jobIteration !== service.job?.iteration) continue
      // The handover controller stops an orphaned task later, when its replacement is running. An outdated replica
      // that has never started is replaced only once, because the update may drop each of its replacements.
      const isFutile = task.slot > 0 && !hasEverStarted(task) && isDirty(service, task)
      if (task.status.state !== 'orphaned' || isFutile) putShutdown(pass, task)
      // A periodic program can finish before the handover has seen it run.
      if (isResting(task))
        for (const old of slot.active) if (compareInSlot(old, task) < 0) putShutdown(pass, old)
      const others = slot.active.filter((other) =>
        isWanted(pass.draft.get('task', other.id) ?? other),
      )
      if (isReplaced || others.some((other) => canFollow(other, task))) continue
      if (task.slot === 0) {
        // A global task can only run on its own node, so it is not restarted while that node is
        // unavailable.
        const node = task.nodeId === undefined ? undefined : pass.draft.get('node', task.nodeId)
        if (node?.status.state !== 'ready') continue
      }
      const isLost = isDirty(service, task) && lostPartOf(pass.draft, service, task) !== undefined
      if (isLost && (others.length > 0 || service.specVersion === withheldVersion)) continue
      const isUnstarted = task.slot === 0 && isWaitingVersion(task)
      isReplaced = replaceTask(pass, service, {
        slot,
        task,
        isKept: !isUnstarted && !isLost && (others.length > 0 || keepsSpec(pass, service, task)),
      })
    }
  }
}

/** This controller resets the count of crashes once the leader has seen a task run for long enough. */
export function endCrashSeries(pass: ControlPass, service: Service): void {
  for (const task of pass.draft.tasksOfService(service.id)) {
    if (!task.restarts?.failures || !isUp(task)) continue
    const sinceMs = task.status.runningSinceMs ?? task.status.atMs
    if (isWitnessed(pass, task, { atMs: sinceMs + stableMs, periodMs: stableMs }))
      pass.draft.put<Task>({ ...task, restarts: { ...task.restarts, failures: 0 } })
  }
}

/**
 * Reports whether the service has an hour or more between its runs, and a service on one of its networks is
 * not running yet. A run that starts too early would fail, and the next one would be late.
 */
export function isEarlyRun(view: View, service: Service): boolean {
  const isRare = ({ spec }: Service): boolean =>
    (spec.task.restart?.delayNs ?? 0) >= hourMs * nsPerMs
  const own = networksOf(service)
  const isAwaited = (other: Service): boolean =>
    !isRare(other) &&
    networksOf(other).some((each) => own.includes(each)) &&
    view.tasksOfService(other.id).some((task) => isActive(task) && !isUp(task))
  return isRare(service) && view.all('service').some(isAwaited)
}

function networksOf({ spec }: Service): readonly NetworkId[] {
  return spec.task.networks.map(({ target }) => target)
}

/**
 * Ends the restart delays and the crash series of all services that networks connect to this one, also
 * through other services. Many programs exit while their database or backend is unreachable.
 */
export function endDelaysAround(draft: Draft, service: Service): void {
  const users = indexBy(draft.all('service'), networksOf)
  // The loop also visits the networks that it adds.
  const networks = new Set(networksOf(service))
  for (const network of networks) {
    for (const user of users.get(network) ?? []) {
      for (const each of networksOf(user)) networks.add(each)
      for (const task of draft.tasksOfService(user.id)) {
        if (!isWanted(task) || !task.restarts?.failures) continue
        // The last run of a periodic program stays failed until its next run.
        const failures = isPeriodic(task.spec.restart?.delayNs) ? task.restarts.failures : 0
        draft.put<Task>({
          ...withoutBackoff(task, draft.nowMs),
          restarts: { ...task.restarts, failures },
        })
      }
    }
  }
}

/** Lets the slots that keep failing with the service's newest spec try again now. Their count of failures stays. */
export function endBackoffs(draft: Draft, service: Service): void {
  for (const task of service.job ? [] : draft.tasksOfService(service.id)) {
    const isLooping = isWanted(task) && (task.restarts?.failures ?? 0) >= failuresMin
    if (isLooping && (task.startAtMs ?? 0) > draft.nowMs && !isDirty(service, task))
      draft.put<Task>(withoutBackoff(task, draft.nowMs))
  }
}

/** Only the backoff ends. The user's own delay separates any two runs. */
function withoutBackoff(task: Task, nowMs: number): Task {
  if (task.startAtMs === undefined) return task
  const soonestMs = Math.max(nowMs, task.createdAtMs + fixedDelayMs(task))
  return { ...task, startAtMs: Math.min(task.startAtMs, soonestMs) }
}

/**
 * Reports whether the exited task needs no restart, which is the case if the task `other` is
 * serving or about to serve. A task that was serving is restarted even while a task of a newer
 * version is pending, because the newer task may never start.
 */
function canFollow(other: Task, task: Task): boolean {
  const { state } = other.status
  const hasServed = task.status.runningSinceMs !== undefined
  // An orphaned task is examined on every controller run until its replacement is running, and must
  // not be replaced twice. The spec version alone does not identify the replacement, because the
  // replacement may have a newer version. The creation time is therefore checked too.
  const isReplacement =
    other.specVersion <= task.specVersion ||
    (task.status.state === 'orphaned' && other.createdAtMs >= task.status.atMs)
  // The new version of a service may never start if it is waiting for dependencies. The exited task
  // must therefore be restarted, so that it serves requests in the meantime.
  if (isWaitingVersion(other))
    return (
      isWaitingVersion(task) ||
      other.specVersion <= task.specVersion ||
      (isReplacement && !hasServed)
    )
  return !hasServed || isReplacement || state === 'ready' || state === 'running'
}

/**
 * Creates a replacement for an exited task if the restart policy allows a restart. Returns true if
 * a task was created.
 */
function replaceTask(
  pass: ControlPass,
  service: Service,
  {
    slot,
    task,
    isKept,
  }: { readonly slot: TaskSlot; readonly task: Task; readonly isKept: boolean },
): boolean {
  const decision = decideRestart(task, pass.draft.nowMs, backoffLimitMs(pass.draft, task))
  if (!decision.isAllowed) return false
  const { delayMs } = decision
  const history = withFailedNode(decision.restarts, task, { isStable: wasStable(task) })
  const displacedFrom = task.status.state === 'orphaned' && task.slot > 0 ? task.nodeId : undefined
  const isSameVersion = isKept || !isDirty(service, task)
  // Another version does not inherit the crashes of this one.
  if (!isSameVersion) {
    putTask(pass, service, {
      slot: task,
      desiredState: 'ready',
      ...defined({ restarts: displacedHistory(displacedFrom ?? task.restarts?.displacedFrom) }),
    })
    return true
  }
  const hasProved =
    task.restarts?.hasProved ||
    isResting(task) ||
    (!service.job && hasPassedTrial(service, task, pass.draft.nowMs))
  const restarts = {
    ...history,
    versionSinceMs: versionSinceMs(service, slot, task),
    ...(hasProved && { hasProved }),
    ...defined({ displacedFrom }),
  }
  putTask(pass, service, {
    slot: task,
    desiredState: 'ready',
    restarts,
    ...(isKept ? { from: task } : {}),
    ...(delayMs === 0
      ? {}
      : {
          startAtMs: pass.draft.nowMs + delayMs,
          isHeldBack: task.status.state === 'rejected',
          ...(!isResting(task) &&
            restingUntilMs(task) === undefined && {
              error: delayText(task, { failures: restarts.failures, delayMs }),
            }),
        }),
  })
  return true
}

/** A deployment may have repaired the service or its dependency, and needs new attempts within its timeout. */
function backoffLimitMs(draft: Draft, task: Task): number {
  if (!hasCrashed(task)) return Infinity
  // The deployment has ended the backoffs while this attempt was under way.
  const isLooping = decideRestart(task, draft.nowMs).restarts.failures >= failuresMin
  if (isLooping && isEarlierFailure(draft, { type: 'looping', task })) return 0
  // Otherwise, a slot slows down further once it has failed for an hour.
  return draft.nowMs < deployedAtMs(draft, task) + hourMs ? delayMsMax : Infinity
}

/** Explains why the replacement is delayed. */
function delayText(
  { status }: Task,
  { failures, delayMs }: { readonly failures: number; readonly delayMs: number },
): string {
  return formatRestartDelay({
    cause: status.error,
    failures: isExcused(status) ? undefined : failures,
    duration: formatDuration(delayMs * nsPerMs),
  })
}

/**
 * Reports whether a crashed task must restart with its old spec. This is the case while an update
 * is running, paused or waiting for dependencies. Otherwise a crash would move the slot to the new
 * spec before the update has reached that slot. A node that has missed an update serves its old version
 * until the new one can start there.
 */
function keepsSpec(pass: ControlPass, service: Service, task: Task): boolean {
  if (isUnfinished(service.updateStatus)) return true
  if (task.slot === 0 && isDirty(service, task)) return true
  return findWait(pass, service, false, task.nodeId) !== undefined
}
