// Decides whether and when an exited task is restarted. The leader applies the decision, and so does a
// worker that has no contact with the managers.

import { minuteMs, nsPerMs, nsPerSecond } from '../base/time.ts'
import { fullRestart } from '../object/defaults.ts'
import { isOneOff } from '../object/one-off.ts'
import {
  hasUnknownEnd,
  isExcused,
  isPrevented,
  type RestartHistory,
  type Task,
} from '../object/task.ts'
import { suspendedError } from '../object/volume/reservation.ts'
import { isFailureRetried } from '../spec/lifecycle-labels.ts'
import { hasLostOwner } from './shared-network.ts'

/**
 * A task that has run for at least this long counts as stable. The failure of a stable task resets
 * the backoff.
 */
export const stableMs = 30_000
/** A program that has failed this often in a row keeps failing, until it has run for `stableMs`. */
export const failuresMin = 3
/** The maximum backoff delay at first. A restart policy may still specify a longer delay. */
export const delayMsMax = 60_000
/**
 * Each attempt writes up to 900 kB to ext4 (test/bench/strain.bench.ts). A slot that has failed for an
 * hour therefore slows down, so that it writes less than 100 MB a day to the flash.
 */
const lasting = { failures: 60, delayMs: 15 * 60_000 } as const
/** The delay before another attempt, if a problem outside the service kept a task from starting. */
const preventedDelayMs = 10_000
/**
 * A task that its machine interrupted is replaced no sooner than this long after its creation. No
 * machine reboots that fast, so the limit affects only a node that reports false interruptions.
 */
const interruptedAgeMsMin = 2_000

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
 * its volumes can be copied or restored. The task of a one-off job is never replaced.
 *
 * `backoffMsMax` limits the backoff, but not the user's own delay.
 */
export function decideRestart(task: Task, nowMs: number, backoffMsMax = Infinity): RestartDecision {
  const policy = fullRestart(task.spec.restart)
  const before: RestartHistory = task.restarts ?? { count: 0, failures: 0 }
  const failures = wasStable(task) ? 0 : before.failures
  const failingSinceMs = (failures > 0 ? before.failingSinceMs : undefined) ?? task.status.atMs
  // A task is in the state `shutdown` here if it was stopped because its node's lease expired.
  const isLost = task.status.state === 'orphaned' || task.status.state === 'shutdown'
  if (isLost || isExcused(task.status)) {
    return {
      isAllowed:
        !isOneOff(task.serviceLabels) &&
        (policy.condition !== 'none' ||
          isPrevented(task.status) ||
          hasLostOwner(task) ||
          task.status.error === suspendedError),
      delayMs: Math.max(isLost ? 0 : excusedDelayMs(task), (restingUntilMs(task) ?? nowMs) - nowMs),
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
  const isSuccess = isResting(task)
  const backoffMs = isSuccess ? 0 : Math.min(backoffMsMax, delayOf(policy.delayNs, failures))
  const delayMs = Math.max(fixedDelayMs(task), backoffMs)
  const isWithinAttempts = policy.maxAttempts === 0 || used < policy.maxAttempts
  return {
    // The program of a rejected task has not had its one run, for example because a pull failed.
    isAllowed: isOnce ? task.status.state === 'rejected' : isWantedByCondition && isWithinAttempts,
    delayMs,
    restarts: {
      count: before.count + 1,
      ...(isSuccess ? { failures: 0 } : { failures: failures + 1, failingSinceMs }),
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

/** Returns the delay that follows every exit of the program. Clients write out the default, which only backs off. */
export function fixedDelayMs({ spec, status }: Pick<Task, 'spec' | 'status'>): number {
  const { delayNs } = fullRestart(spec.restart)
  return delayNs > fullRestart(undefined).delayNs && status.state !== 'rejected'
    ? delayNs / nsPerMs
    : 0
}

/** Reports whether the program has exited with the status 0, and its long restart delay makes it a periodic job. */
export function isResting(task: Task): boolean {
  return task.status.state === 'complete' && isPeriodic(task.spec.restart?.delayNs)
}

/** Reports whether a restart delay is so long that the service is meant to run like a scheduled job. */
export function isPeriodic(delayNs = 0): boolean {
  return delayNs / nsPerMs >= minuteMs
}

/** Returns the time of the next run if the task waits for it. Whatever replaces that task keeps the time. */
export function restingUntilMs({ spec, startAtMs, restarts, status }: Task): number | undefined {
  const hasRun = restarts?.hasProved === true && restarts.failures === 0
  return isPeriodic(spec.restart?.delayNs) && hasRun && status.runningSinceMs === undefined
    ? startAtMs
    : undefined
}

/** Reports whether the task waits for the long delay of a slot that has failed for an hour. */
export function isLongDelayed({ restarts, startAtMs, desiredState }: Task): boolean {
  return (
    desiredState === 'ready' &&
    startAtMs !== undefined &&
    (restarts?.failures ?? 0) > lasting.failures
  )
}

export function ranMsOf({ status: { atMs, runningSinceMs = atMs } }: Task): number {
  return atMs - runningSinceMs
}

/**
 * Reports whether the task has ended a series of crashes. The time of a power cut is unknown, so such a task
 * counts only if the leader has seen it last, and has reset its count (core/control/restart.ts).
 */
export function wasStable(task: Task): boolean {
  return ranMsOf(task) >= stableMs && !(hasUnknownEnd(task.status) && task.restarts?.failures)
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
  if (failures >= lasting.failures) return Math.max(delayMs, lasting.delayMs)
  const base = delayMs > 0 ? delayMs : failures < 3 ? 0 : nsPerSecond / nsPerMs
  return Math.max(delayMs, Math.min(delayMsMax, base * 2 ** Math.min(failures - 1, 20)))
}
