// Restart: what becomes of a slot whose task has ended by itself. The ended task is told to stay
// ended; a new one takes its slot if the policy allows, at once for a first failure, and later and
// later while it keeps failing.

import { formatDuration, nsPerMs, nsPerSecond } from '../base/time.ts'
import { fullRestart } from '../object/defaults.ts'
import type { Service } from '../object/service.ts'
import { isEnded, isWanted, isYetToCome, type RestartHistory, type Task } from '../object/task.ts'
import type { ControlPass } from './controller.ts'
import { findWait } from './dependencies.ts'
import { hasCompleted, isActive, putShutdown, putTask, slotsOf } from './slots.ts'

/** A task that ran for so long counts as sound: its failure is a first one again. */
export const stableMs = 30_000
/** The delay does not grow beyond this (a policy's own delay may be longer). */
export const delayMsMax = 60_000

/** Ends tasks that ended by themselves, and refills their slots by the restart policy. */
export function restartTasks(pass: ControlPass, service: Service): void {
  for (const slot of slotsOf(pass.draft.tasksOfService(service.id))) {
    // Several may have ended at once, with their node: the oldest version is the one that served.
    let isReplaced = false
    for (const task of slot.tasks) {
      if (!isWanted(task) || !isEnded(task.status.state) || hasCompleted(task)) continue
      // A lost task is told to end by the handover, once another one runs in its place.
      if (task.status.state !== 'orphaned') putShutdown(pass, task)
      const others = slot.tasks.filter((other) => other !== task && isActive(other))
      if (isReplaced || others.some((other) => canFollow(other, task))) continue
      if (task.slot === 0) {
        // A global service follows its nodes: while this one is away there is nothing to restart.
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
 * True if nobody else is needed where the task has ended: the other one serves, or is about to. One that served is
 * started again while a newer version is still on its way, for that may never come.
 */
function canFollow(other: Task, task: Task): boolean {
  const { state } = other.status
  const hasServed = task.status.runningSinceMs !== undefined
  // A lost task is looked at until its replacement runs, which may be of a newer version.
  const isReplacement =
    other.specVersion <= task.specVersion || other.createdAtMs >= task.status.atMs
  // It may never come, and this one was to serve meanwhile.
  if (isYetToCome(other)) return isYetToCome(task)
  return !hasServed || isReplacement || state === 'ready' || state === 'running'
}

/** Puts a new task into the slot of one that ended, if its policy says so: true if it does. */
function replaceTask(
  pass: ControlPass,
  service: Service,
  { task, isKept }: { readonly task: Task; readonly isKept: boolean },
): boolean {
  const decision = decideRestart(task, pass.draft.nowMs)
  if (!decision.isAllowed) return false
  const { delayMs, restarts } = decision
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

/** Why the next one waits: first what ended the last one, for lists show the beginning. */
function delayText(
  { status: { error } }: Task,
  { failures, delayMs }: { readonly failures: number; readonly delayMs: number },
): string {
  const cause = error === undefined ? '' : `${error}; `
  return `${cause}failed ${failures} times in a row: restarts after ${formatDuration(delayMs * nsPerMs)}`
}

/**
 * While an update is under way or paused, or waits for others, a crash is no way to get the new spec: the slot waits
 * its turn with what it had.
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

/** Reads the policy of an ended task (Docker API RestartPolicy) against what its slot has seen. */
export function decideRestart(task: Task, nowMs: number): RestartDecision {
  const policy = fullRestart(task.spec.restart)
  const before = task.restarts ?? { count: 0, failures: 0 }
  const ranMs = task.status.atMs - (task.status.runningSinceMs ?? task.status.atMs)
  // Losing its node is no fault of the task; nor is its being stopped there when its lease was over.
  const isLost = task.status.state === 'orphaned' || task.status.state === 'shutdown'
  const inARow = ranMs >= stableMs ? 0 : before.failures
  const failures = isLost ? 0 : inARow
  const windowMs = policy.windowNs / nsPerMs
  const timesMs = (before.timesMs ?? []).filter((atMs) => atMs > nowMs - windowMs)
  const used = windowMs > 0 ? timesMs.length : before.count
  const isWantedByCondition =
    policy.condition !== 'none' &&
    // To do again what a job has completed makes no sense, whatever the condition.
    (task.status.state !== 'complete' ||
      (policy.condition === 'any' && task.jobIteration === undefined))
  const delayMs = delayOf(policy.delayNs, failures)
  const isWithinAttempts = isLost || policy.maxAttempts === 0 || used < policy.maxAttempts
  return {
    isAllowed: isWantedByCondition && isWithinAttempts,
    delayMs,
    restarts: {
      count: isLost ? before.count : before.count + 1,
      failures: isLost ? inARow : failures + 1,
      failingSinceMs: (inARow > 0 ? task.restarts?.failingSinceMs : undefined) ?? task.status.atMs,
      ...(windowMs > 0 && policy.maxAttempts > 0
        ? {
            // The window is one of tries: waiting for the next one does not count.
            timesMs: [...timesMs, nowMs].slice(-policy.maxAttempts).map((atMs) => atMs + delayMs),
          }
        : {}),
    },
  }
}

/**
 * The wait before a restart, in milliseconds: none the first time, then the policy's delay, then
 * twice that, and so on up to `delayMsMax`. A policy without delay waits from the fourth time on.
 */
function delayOf(delayNs: number, failures: number): number {
  if (failures === 0) return 0
  const delayMs = delayNs / nsPerMs
  const base = delayMs > 0 ? delayMs : failures < 3 ? 0 : nsPerSecond / nsPerMs
  return Math.max(delayMs, Math.min(delayMsMax, base * 2 ** Math.min(failures - 1, 20)))
}
