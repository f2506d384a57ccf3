// This controller replaces tasks that exited on their own, if the restart policy allows it. The
// first failure is handled immediately, and repeated failures are retried with exponential backoff.

import { formatDuration, nsPerMs, nsPerSecond } from '../base/time.ts'
import { fullRestart } from '../object/defaults.ts'
import type { Service } from '../object/service.ts'
import { suspendedError } from '../object/storage/reservation.ts'
import {
  isEnded,
  isExcused,
  isHeldNewVersion,
  isPrevented,
  isWanted,
  type RestartHistory,
  type Task,
} from '../object/task.ts'
import { withFailedNode } from '../schedule/failed-nodes.ts'
import { hasLostOwner } from '../schedule/shared-network.ts'
import { isFailureRetried } from '../spec/lifecycle-labels.ts'
import type { ControlPass } from './controller.ts'
import { findWait } from './dependencies.ts'
import { hasCompleted, isActive, putShutdown, putTask, slotsOf } from './slots.ts'

/**
 * A task that has run for at least this long counts as stable. The failure of a stable task resets
 * the backoff.
 */
export const stableMs = 30_000
/** The maximum backoff delay. A restart policy may still specify a longer delay. */
export const delayMsMax = 60_000
/** The delay before another attempt, if a problem outside the service kept a task from starting. */
const preventedDelayMs = 10_000
/**
 * A task that its machine interrupted is replaced no sooner than this long after its creation. No
 * machine reboots that fast, so the limit affects only a node that reports false interruptions.
 */
const interruptedAgeMsMin = 2_000

/** Marks exited tasks as shut down, and creates replacements according to the restart policy. */
export function restartTasks(pass: ControlPass, service: Service): void {
  for (const slot of slotsOf(pass.draft.tasksOfService(service.id))) {
    // A node failure can stop several tasks of the same slot (replica). Only the task with the
    // oldest spec version is replaced, because that task was the one serving requests.
    let isReplaced = false
    for (const task of slot.tasks) {
      if (!isWanted(task) || !isEnded(task.status.state) || hasCompleted(task)) continue
      // The handover controller stops an orphaned task later, when its replacement is running.
      if (task.status.state !== 'orphaned') putShutdown(pass, task)
      const others = slot.tasks.filter((other) => other !== task && isActive(other))
      if (isReplaced || others.some((other) => canFollow(other, task))) continue
      if (task.slot === 0) {
        // A global task can only run on its own node, so it is not restarted while that node is
        // unavailable.
        const node = task.nodeId === undefined ? undefined : pass.draft.get('node', task.nodeId)
        if (node?.status.state !== 'ready') continue
      }
      isReplaced = replaceTask(pass, service, {
        task,
        isKept: others.length > 0 || keepsSpec(pass, service),
      })
    }
  }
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
    other.specVersion <= task.specVersion || other.createdAtMs >= task.status.atMs
  // The new version of a service may never start if it is waiting for dependencies. The exited task
  // must therefore be restarted, so that it serves requests in the meantime.
  if (isHeldNewVersion(other)) return isHeldNewVersion(task)
  return !hasServed || isReplacement || state === 'ready' || state === 'running'
}

/**
 * Creates a replacement for an exited task if the restart policy allows a restart. Returns true if
 * a task was created.
 */
function replaceTask(
  pass: ControlPass,
  service: Service,
  { task, isKept }: { readonly task: Task; readonly isKept: boolean },
): boolean {
  const decision = decideRestart(task, pass.draft.nowMs)
  if (!decision.isAllowed) return false
  const { delayMs } = decision
  const restarts = withFailedNode(decision.restarts, task, { isStable: ranMsOf(task) >= stableMs })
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
          error: delayText(task, { failures: restarts.failures, delayMs }),
        }),
  })
  return true
}

/**
 * Explains why the replacement is delayed. The text starts with the most recent error, because task
 * listings truncate long text.
 */
function delayText(
  { status }: Task,
  { failures, delayMs }: { readonly failures: number; readonly delayMs: number },
): string {
  const cause = status.error === undefined ? '' : `${status.error}; `
  const count = isExcused(status) ? '' : `failed ${failures} times in a row; `
  return `${cause}${count}restarting after ${formatDuration(delayMs * nsPerMs)}`
}

/**
 * Reports whether a crashed task must restart with its old spec. This is the case while an update
 * is running, paused or waiting for dependencies. Otherwise a crash would move the slot to the new
 * spec before the update has reached that slot.
 */
function keepsSpec(pass: ControlPass, service: Service): boolean {
  switch (service.updateStatus?.state) {
    case 'updating':
    case 'paused':
    case 'rollback_started':
    case 'rollback_paused':
      return true
    default:
      return findWait(pass, service, false) !== undefined
  }
}

export interface RestartDecision {
  readonly isAllowed: boolean
  readonly delayMs: number
  readonly restarts: RestartHistory
}

/**
 * Decides whether to restart an exited task, based on its restart policy (RestartPolicy in the
 * Docker API) and the restart history of its slot.
 *
 * A failure of the machine is treated like the loss of the node: it adds nothing to the history.
 * The restart condition `none` means that the program is started at most once, so it applies to
 * these failures too, unless it is certain that the program never started. It does not apply to a
 * task that was stopped only so that it can join the new network of another service, or so that
 * its volumes can be copied or restored.
 */
export function decideRestart(task: Task, nowMs: number): RestartDecision {
  const policy = fullRestart(task.spec.restart)
  const before: RestartHistory = task.restarts ?? { count: 0, failures: 0 }
  const failures = ranMsOf(task) >= stableMs ? 0 : before.failures
  const failingSinceMs = (failures > 0 ? before.failingSinceMs : undefined) ?? task.status.atMs
  // A task is in the state `shutdown` here if it was stopped because its node's lease expired.
  const isLost = task.status.state === 'orphaned' || task.status.state === 'shutdown'
  if (isLost || isExcused(task.status)) {
    return {
      isAllowed:
        policy.condition !== 'none' ||
        isPrevented(task.status) ||
        hasLostOwner(task) ||
        task.status.error === suspendedError,
      delayMs: isLost ? 0 : excusedDelayMs(task),
      restarts: { ...before, failures, failingSinceMs },
    }
  }
  const windowMs = policy.windowNs / nsPerMs
  const timesMs = (before.timesMs ?? []).filter((atMs) => atMs > nowMs - windowMs)
  const used = windowMs > 0 ? timesMs.length : before.count
  const isOnce = policy.condition === 'on-failure' && !isFailureRetried(task.serviceLabels)
  const isWantedByCondition =
    policy.condition !== 'none' &&
    // A completed job task is never restarted, regardless of the restart condition.
    (task.status.state !== 'complete' ||
      (policy.condition === 'any' && task.jobIteration === undefined))
  const delayMs = delayOf(policy.delayNs, failures)
  const isWithinAttempts = policy.maxAttempts === 0 || used < policy.maxAttempts
  return {
    // The program of a rejected task has not had its one run, for example because a pull failed.
    isAllowed: isOnce ? task.status.state === 'rejected' : isWantedByCondition && isWithinAttempts,
    delayMs,
    restarts: {
      count: before.count + 1,
      failures: failures + 1,
      failingSinceMs,
      ...(windowMs > 0 && policy.maxAttempts > 0
        ? {
            // The delay is added to the recorded restart times, so that time spent in backoff does
            // not count towards the restart policy's window.
            timesMs: [...timesMs, nowMs].slice(-policy.maxAttempts).map((atMs) => atMs + delayMs),
          }
        : {}),
    },
  }
}

function ranMsOf({ status: { atMs, runningSinceMs = atMs } }: Task): number {
  return atMs - runningSinceMs
}

/** Returns the delay after a failure for which the service is not to blame. It never grows. */
export function excusedDelayMs({ status, createdAtMs }: Task): number {
  if (isPrevented(status)) return preventedDelayMs
  return Math.max(0, interruptedAgeMsMin - Math.max(0, status.atMs - createdAtMs))
}

/**
 * Returns the restart delay in milliseconds. The first failure has no delay, and later failures
 * double the delay up to `delayMsMax`. If the restart policy's delay is zero, backoff starts with
 * the fourth failure.
 */
function delayOf(delayNs: number, failures: number): number {
  if (failures === 0) return 0
  const delayMs = delayNs / nsPerMs
  const base = delayMs > 0 ? delayMs : failures < 3 ? 0 : nsPerSecond / nsPerMs
  return Math.max(delayMs, Math.min(delayMsMax, base * 2 ** Math.min(failures - 1, 20)))
}
