// Judges whether a service of a revision works (core/control/version/judge.ts), and says why not. A failing
// health check is a failure under both sets of rules.

import { formatDuration, nsPerMs } from '../base/time.ts'
import { attendanceOf, hasNodes, isAwaitingNodes } from '../control/absence.ts'
import { isDirty } from '../control/task-change.ts'
import { isHalted, isUnderWay } from '../control/update-settings.ts'
import { isEarlierFailure, reasonOfFailure } from '../control/version/failure.ts'
import { blamedTaskOf, judgeVersion } from '../control/version/judge.ts'
import { isRefused } from '../control/version/obstacle.ts'
import type { SlotState } from '../control/version/slot-state.ts'
import { isProof, slotStatesOf } from '../control/version/slot-state.ts'
import { isOnEachNode } from '../object/node-scope.ts'
import { scheduleLabel } from '../object/schedule.ts'
import type { Service } from '../object/service.ts'
import { isGlobal } from '../object/service.ts'
import type { Task } from '../object/task.ts'
import { isStarted } from '../object/task.ts'
import { withoutLossAdvice } from '../object/update-message.ts'
import { outsideDataFailure } from '../schedule/outside-data.ts'
import { isStopped } from '../spec/stopped.ts'
import { placeOf } from '../store/task-place.ts'
import type { View } from '../store/view.ts'

export type ServiceVerdict =
  | { readonly type: 'good' | 'unproven' }
  /** The service cannot prove itself until one of its nodes returns. */
  | { readonly type: 'absent' }
  | { readonly type: 'failed'; readonly reason: string }

/** A slot that has been starting for `timeoutMs` counts as failed. */
export function judgeService(
  view: View,
  service: Service,
  nowMs: number,
  timeoutMs = Infinity,
): ServiceVerdict {
  const { spec, updateStatus } = service
  if (isHalted(updateStatus)) return updateFailure(service)
  if (isStopped(spec)) return { type: 'unproven' }
  if (spec.labels[scheduleLabel]) return { type: 'good' }
  const states = slotStatesOf(view, service, nowMs).map(
    (state): SlotState =>
      state.type === 'failed' && isEarlierFailure(view, state.failure)
        ? { ...state, type: 'starting', failedTries: [] }
        : state,
  )
  const reasonOf = (task: Task): string =>
    `${spec.name}${placeOf(view, task)}: ${outsideDataFailure(service, task) ?? reasonOfFailure(task)}`
  // On a site, no ratio excuses a task that would lose its data. In a fleet, that is one box's report.
  const outside = states.find((state) => state.type === 'failed' && state.failure.type === 'data')
  if (outside !== undefined && !isOnEachNode(spec.labels))
    return { type: 'failed', reason: reasonOf(outside.task) }
  const isLate = (state: SlotState): boolean => nowMs - stuckSinceMs(state) >= timeoutMs
  const failedIn = (state: SlotState): Task | undefined =>
    blamedTaskOf(state) ?? (isLate(state) ? state.task : undefined)
  // A box that was failing before is excused for a timeout as it is for a crash.
  const judged = states.filter((state) => !(state.wasFailing && isLate(state)))
  const { type, failed } = judgeVersion(view, service, judged, { nowMs, failedIn })
  if (type === 'failed') {
    const blamed = states.flatMap((state) => blamedTaskOf(state) ?? [])
    const [task] = blamed.length > 0 || judged.some(isLate) ? blamed : failed
    return { type, reason: task ? reasonOf(task) : lateText(view, service, timeoutMs) }
  }
  const hasProof = states.some(isProof)
  if (!hasProof && isAwaitingNodes(view, service)) return { type: 'absent' }
  const { presentCount } = attendanceOf(view, service)
  // A slot may still lack its first task. A replicated job must finish all its work, wherever that was begun.
  const isUnfinished =
    states.filter((state) => state.type !== 'absent').length < presentCount ||
    (spec.mode.type === 'replicated' && states.length < spec.mode.replicas) ||
    (spec.mode.type === 'replicated-job' && states.some((state) => state.type !== 'proved'))
  // One node that never finishes starting keeps a fleet's update open.
  if (isUnfinished || (isUnderWay(updateStatus) && !isOnEachNode(spec.labels)))
    return { type: type === 'absent' && presentCount === 0 ? type : 'unproven' }
  const isMeantToRun = isGlobal(spec.mode) ? hasNodes(view, service) : states.length > 0
  if (!isMeantToRun) return { type: 'good' }
  return { type: type === 'open' ? 'unproven' : type }
}

/** Returns the time since which a slot has been failing to start, although no other slot or node is the cause. */
function stuckSinceMs(state: SlotState): number {
  const { type, slot, task } = state
  // A long restart delay must not hide that the first run has failed.
  const [failed] = state.hasProved || state.wasFailing ? [] : state.failedTries
  if (type === 'starting' && failed !== undefined && !isStarted(task))
    return failed.status.runningSinceMs ?? failed.status.atMs
  if (type === 'starting')
    return isStarted(task) ? task.status.atMs : Math.max(task.updatedAtMs, task.startAtMs ?? 0)
  const isLasting =
    type === 'blocked' &&
    (['unfit', 'unprepared'].includes(state.obstacle.type) || task.status.download?.isStalled)
  return slot.number > 0 && isLasting ? (state.tries[0] ?? task).createdAtMs : Infinity
}

/** A rollback removes the task that has found no node, so the text keeps the scheduler's explanation. */
export function lateText(view: View, service: Service, timeoutMs: number): string {
  const refused = view
    .tasksOfService(service.id)
    .find((task) => isRefused(task) && !isDirty(service, task))
  const cause =
    refused && `${placeOf(view, refused)}: ${withoutLossAdvice(refused.status.error ?? '')}`
  return `${service.spec.name}: it was not ready within ${formatDuration(timeoutMs * nsPerMs)}${cause ?? ''}`
}

/** Returns the verdict on a service whose update has paused or was rolled back. */
export function updateFailure({ spec, updateStatus }: Service): ServiceVerdict {
  const noise = / due to failure or early termination of task \w+(: task)?/
  return { type: 'failed', reason: `${spec.name}: ${updateStatus?.message.replace(noise, '')}` }
}
