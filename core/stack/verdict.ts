// Judges whether a service of a revision works. A failing health check is a failure under both sets of
// rules, and a service is good when each of its present tasks, and at least one, has been healthy for the
// monitoring period.

import { attendanceOf, isAwaitingNodes, isSlotAbsent } from '../control/absence.ts'
import { isAwaitingLabel } from '../control/label-waits.ts'
import { hasCompleted, slotsOf, type TaskSlot } from '../control/slots.ts'
import { isDirty } from '../control/task-change.ts'
import { isUnderWay } from '../control/update.ts'
import { fullUpdate } from '../object/defaults.ts'
import { scheduleLabel } from '../object/schedule.ts'
import { isGlobal, type Service } from '../object/service.ts'
import { isEnded, isExcused, isUp, type Task } from '../object/task.ts'
import { withoutTaskPrefix } from '../object/task-failure.ts'
import { outsideDataFailure } from '../schedule/outside-data.ts'
import { isAwaitingHealth, isUnhealthy } from '../spec/lifecycle-labels.ts'
import { isStopped } from '../spec/stopped.ts'
import { placeOf } from '../store/task-place.ts'
import type { View } from '../store/view.ts'

export type ServiceVerdict =
  | { readonly type: 'good' | 'unproven' }
  /** The service cannot prove itself until one of its nodes returns. */
  | { readonly type: 'absent' }
  | { readonly type: 'failed'; readonly reason: string }

/** A new service has no update that could fail, so it fails with this many restarts of one task. */
const restartsMax = 3

export function judgeService(
  view: View,
  service: Service,
  /** A task is good if it has been running since `provedMs`. */
  provedMs: number,
): ServiceVerdict {
  const { id, spec, job, updateStatus } = service
  if (updateStatus?.state.endsWith('paused')) return updateFailure(service)
  if (isStopped(spec)) return { type: 'unproven' }
  if (spec.labels[scheduleLabel]) return { type: 'good' }
  const slots = slotsOf(
    view.tasksOfService(id).filter((task) => task.jobIteration === job?.iteration),
  )
  // No failure ratio excuses a task that would lose its data.
  const [outside] = slots.flatMap(({ active }) =>
    active.flatMap((task) => {
      const failure = outsideDataFailure(service, task)
      return failure === undefined || isDirty(service, task) ? [] : failure
    }),
  )
  if (outside !== undefined) return { type: 'failed', reason: `${spec.name}: ${outside}` }
  const isProved = (task: Task): boolean =>
    job === undefined &&
    isUp(task) &&
    !isDirty(service, task) &&
    !isAwaitingHealth(task.status.message) &&
    (task.status.runningSinceMs ?? Infinity) <= provedMs
  const isDone = ({ tasks, active }: TaskSlot): boolean =>
    active.some(isProved) || tasks.some(hasCompleted)
  const hasProof = slots.some((slot) => isDone(slot) || hasRunOnce(service, slot))
  if (!hasProof && isAwaitingNodes(view, service)) return { type: 'absent' }
  // A replicated job must finish all its work, wherever that was begun.
  const isAbsenceIgnored = isGlobal(spec.mode) || (hasProof && job === undefined)
  const present = slots.filter((slot) => !(isAbsenceIgnored && isSlotAbsent(view, slot)))
  const open = present.filter((slot) => !isDone(slot) && !isAwaitingLabel(view, slot.active.at(-1)))
  const failures = open.flatMap((slot) => {
    const [failure, task] = [slotFailure(service, slot), slot.tasks[0]]
    return failure === undefined || task === undefined ? [] : `${placeOf(view, task)}: ${failure}`
  })
  if (failures.length > present.length * fullUpdate(spec.update).maxFailureRatio)
    return { type: 'failed', reason: `${spec.name}${failures[0]}` }
  const { presentCount, excusedCount } = attendanceOf(view, service)
  const isMeantToRun = isGlobal(spec.mode) ? presentCount + excusedCount > 0 : slots.length > 0
  const isWaiting =
    (isMeantToRun && !hasProof) ||
    isUnderWay(updateStatus) ||
    (spec.mode.type === 'replicated' && slots.length < spec.mode.replicas) ||
    open.some((slot) => slot.active.length > 0 && slotFailure(service, slot) === undefined)
  return { type: isWaiting ? 'unproven' : 'good' }
}

/** Returns the verdict on a service whose update has paused or was rolled back. */
export function updateFailure({ spec, updateStatus }: Service): ServiceVerdict {
  const noise = / due to failure or early termination of task \w+(: task)?/
  return { type: 'failed', reason: `${spec.name}: ${updateStatus?.message.replace(noise, '')}` }
}

/** Reports whether the slot's program has succeeded, and is not meant to be restarted. */
function hasRunOnce(service: Service, { tasks, active }: TaskSlot): boolean {
  const last = tasks.at(-1)
  return active.length === 0 && last?.status.state === 'complete' && !isDirty(service, last)
}

function slotFailure(service: Service, { tasks, active }: TaskSlot): string | undefined {
  const isCurrent = (task: Task): boolean => !isDirty(service, task)
  if (active.filter(isCurrent).some(isUnhealthy)) return 'its health check fails'
  const next = active.at(-1)
  if (next !== undefined && (next.restarts?.count ?? 0) < restartsMax) return undefined
  const last = tasks.findLast((task) => isCurrent(task) && isEnded(task.status.state))?.status
  if (last === undefined || isExcused(last)) return undefined
  const { state, error = 'its program exited' } = last
  const isFailed =
    state === 'complete' ? next !== undefined : ['failed', 'rejected'].includes(state)
  return isFailed ? withoutTaskPrefix(error) : undefined
}
