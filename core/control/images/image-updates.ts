// Decides when a service that follows an image tag is checked and may be updated. The leader's agent
// asks the registry (agent/image-updates), and core/control/update.ts performs the update.
//
// A check that finds nothing must not write to the Raft log, so only the leader's memory holds the
// times of past checks. A new leader repeats the checks whose window is still open.

import { type Bugs, fatalBugs } from '../../base/bugs.ts'
import { nextTime, parseCron } from '../../base/cron.ts'
import type { ServiceId } from '../../base/id.ts'
import { hourMs, minuteMs } from '../../base/time.ts'
import type { ZoneOffset } from '../../base/time-zone.ts'
import { imagePolicyOf, imageScheduleLabel } from '../../object/image-policy.ts'
import { namespaceLabel } from '../../object/name-scope.ts'
import { isAvailable } from '../../object/node.ts'
import type { Service } from '../../object/service.ts'
import { isFirstAttempt, isUp } from '../../object/task.ts'
import { healthMessages } from '../../spec/lifecycle-labels.ts'
import { rollbackCommand } from '../../spec/service-advice.ts'
import { historyOf } from '../../store/stack-history.ts'
import type { View } from '../../store/view.ts'
import { isAwaitingNodes, isSlotAbsent } from '../absence.ts'
import { slotsOf, type TaskSlot } from '../slots.ts'
import { awaitsOnlyNodes } from '../source-deployment.ts'
import { isDirty } from '../task-change.ts'
import { isHalted, isUnderWay } from '../update-settings.ts'

/** A past check. It counts only while the service's `policyKey` is unchanged. */
export interface PastCheck {
  readonly key: string
  readonly atMs: number
}

export interface CheckContext {
  /** The time of day. The view must be a dated view. */
  readonly nowMs: number
  readonly zoneOffset: ZoneOffset
  readonly checks: ReadonlyMap<ServiceId, PastCheck>
  readonly bugs?: Bugs
}

/**
 * How long after its scheduled time a check may still start. The window leaves time for the updates
 * of other services, but keeps a nightly update out of the working day.
 */
const windowMs = 3 * hourMs
/** A failed check is repeated at this interval while its window is open. */
const retryMs = 15 * minuteMs

/**
 * Returns the service to check now, or a service whose check is skipped for a reason that has not
 * been recorded yet. The service whose last check is the oldest comes first.
 */
export function findDueService(view: View, context: CheckContext): Service | undefined {
  const checkedMs = ({ id }: Service): number => context.checks.get(id)?.atMs ?? 0
  const { bugs = fatalBugs } = context
  const isBusy = isAnyImageUpdating(view)
  return view
    .all('service')
    .filter((service) => {
      try {
        if (isUpdatingImage(view, service) || !isDue(view, service, context)) return false
        const reason = reasonToSkip(view, service, isBusy)
        return reason === undefined || reason !== service.imageUpdates?.failedCheck?.reason
      } catch (error) {
        // The leader asks again every minute.
        bugs.report(
          `the automatic image update of service ${service.spec.name}`,
          error,
          1.5 * minuteMs,
        )
        return false
      }
    })
    .toSorted((a, b) => checkedMs(a) - checkedMs(b))[0]
}

function isDue(view: View, service: Service, { nowMs, zoneOffset, checks }: CheckContext): boolean {
  if (imagePolicyOf(service.spec.labels) === undefined) return false
  const check = checks.get(service.id)
  // A check in the future means that the clock has been set back.
  const checkedMs = check?.key === policyKey(service) && check.atMs <= nowMs ? check.atMs : 0
  const isRetry = service.imageUpdates?.failedCheck !== undefined && nowMs - checkedMs >= retryMs
  const afterMs = Math.max(nowMs - windowMs, isRetry ? 0 : checkedMs)
  const dueMs = nextTime(parseCron(imageScheduleOf(view, service)), afterMs, zoneOffset)
  return dueMs !== undefined && dueMs <= nowMs
}

export function policyKey({ spec: { labels } }: Service): string {
  return `${imagePolicyOf(labels)} ${labels[imageScheduleLabel] ?? ''}`
}

/**
 * Returns the service's schedule. The default is a time from 02:00 to 03:59 UTC that depends on the
 * cluster's ID, so that not all clusters ask a registry in the same minute.
 */
export function imageScheduleOf(view: Pick<View, 'cluster'>, { spec }: Service): string {
  const id = [...(view.cluster()?.id ?? '')]
  const minutes = id.reduce((sum, character) => (sum * 31 + character.charCodeAt(0)) % 120, 0)
  return spec.labels[imageScheduleLabel] || `${minutes % 60} ${2 + Math.floor(minutes / 60)} * * *`
}

function isAnyImageUpdating(view: View): boolean {
  return view.all('service').some((service) => isUpdatingImage(view, service))
}

/** Reports whether present nodes are in an automatic image update, or in the rollback of one. */
function isUpdatingImage(view: View, service: Service): boolean {
  const { unattended, updateStatus } = service
  return unattended === 'image' && isUnderWay(updateStatus) && !isAwaitingNodes(view, service)
}

/**
 * Returns the reason why the service must not get a new image now. Failing tasks are no reason,
 * because the image may correct them. The text is shown until the next check, so it is in the past tense.
 */
export function reasonToSkip(
  view: View,
  service: Service,
  isBusy = isAnyImageUpdating(view),
): string | undefined {
  const { id, spec, updateStatus, unattended } = service
  // The nodes may be switched off at every check. The update stays open, and the first to return tests it.
  const isAway = isAwaitingNodes(view, service)
  if (isUnderWay(updateStatus) && !(isAway && unattended === 'image'))
    return 'an update of the service was in progress'
  const stack = view.get('stack', spec.labels[namespaceLabel] ?? '')
  if (
    stack?.source?.deployment !== undefined &&
    (isAway || !awaitsOnlyNodes(view, stack.name, stack.source))
  )
    return 'its stack was being deployed'
  if (historyOf(view, spec.labels[namespaceLabel] ?? '')?.pilot !== undefined)
    return 'its stack had a pilot'
  const tasks = view.tasksOfService(id)
  const serving = tasks.filter(isUp)
  // A new image, and also its rollback, would spread the paused change to the tasks that still work.
  const isPaused = unattended !== 'image' && isHalted(updateStatus)
  if (isPaused && serving.some((task) => isDirty(service, task))) {
    return `an update was paused while older tasks kept running; deploy a correction, or run "${rollbackCommand(spec)}"`
  }
  if (isAway && !isPaused && tasks.some(({ status }) => status.container !== undefined))
    return undefined
  const slots = slotsOf(tasks).filter((slot) => !isAbandoned(view, slot))
  if (slots.length === 0) return 'the service had no task with which to test a new image'
  // An update must neither pass without a test nor stop the replicas that stand in for a waiting one.
  if (serving.length > 0 ? slots.some(isWaiting) : slots.every(isWaiting)) {
    return `a task had not started yet; run "agent service ps ${spec.name}" to see why`
  }
  return isBusy ? 'the automatic update of another service was in progress' : undefined
}

/** Reports whether the slot belongs to an absent node, or has ended on a node that takes no tasks. */
function isAbandoned(view: View, { number, active, tasks }: TaskSlot): boolean {
  if (number === 0 && isSlotAbsent(view, { tasks })) return true
  const node = view.get('node', tasks.at(-1)?.nodeId ?? '')
  return active.length === 0 && (node === undefined || !isAvailable(node))
}

/** Reports whether the slot waits for a node or a dependency, or is in its first attempt to start. */
function isWaiting({ active }: TaskSlot): boolean {
  return active.some((task) => {
    const { status, hold, isHeldBack } = task
    if (hold !== undefined || (status.state === 'pending' && isHeldBack !== true)) return true
    const isStarting = status.state !== 'running' || status.message === healthMessages.starting
    return isStarting && isFirstAttempt(task)
  })
}
