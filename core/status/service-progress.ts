// Finds the services that do not run as specified although no task has failed for good or is stuck
// waiting: tasks are starting, stopping, outdated, or on a node that does not respond. This is normal
// during a deployment, so it counts as a problem only after the service has stopped making progress.

import { minuteMs, nsPerMs } from '../base/time.ts'
import { attendanceOf, comingCountOf, isAwaitingNodes } from '../control/absence.ts'
import { downloadTasksOf } from '../control/fleet/downloads.ts'
import { hasCompleted, type TaskSlot } from '../control/slots.ts'
import { isDirty } from '../control/task-change.ts'
import { isUnderWay, updateConfigOf } from '../control/update-settings.ts'
import { isWithheldOn, serviceOn } from '../control/version/node-version.ts'
import { slotStateOf } from '../control/version/slot-state.ts'
import { fullRestart } from '../object/defaults.ts'
import { hasFault, isAvailable, type Node, nodeName, survivorsOf } from '../object/node.ts'
import { scheduleLabel } from '../object/schedule.ts'
import { isGlobal, type Service } from '../object/service.ts'
import { isUp, isWanted, type Task } from '../object/task.ts'
import { parseTaskWait, subjectOfWait } from '../object/task-wait.ts'
import { isPeriodic } from '../schedule/restart-policy.ts'
import { matchesNode, parseConstraints } from '../spec/constraint.ts'
import { isAwaitingHealth } from '../spec/lifecycle-labels.ts'
import { placeOf } from '../store/task-place.ts'
import type { View } from '../store/view.ts'
import type { FoundCondition, StatusContext } from './condition.ts'
import { type ShownDownload, shownDownload } from './task-download.ts'
import { shortName } from './task-messages.ts'
import { formatClock, formatCount } from './wording.ts'

/** How long a transition may make no progress. A large image can take this long on a slow link. */
export const patienceMs = 10 * minuteMs

const stalledDownloadHelp =
  'The task cannot start without its image. Check the network between its node and the source.'

/** The reason why one slot does not run as specified. */
interface Deviation {
  readonly text: string
  /** The node that is the cause, if it does not respond. */
  readonly lostNodeId?: string
  /** The image download for which the slot is waiting. */
  readonly download?: ShownDownload
}

interface Subject {
  readonly view: View
  readonly service: Service
  readonly nowMs: number
  /** True if the view holds only the tasks of one node, and nothing about the node's labels. */
  readonly isPartial: boolean
  /** The IDs of the nodes that another condition reports. */
  readonly skipped: ReadonlySet<string | undefined>
}

/** `slots` are the slots that should currently have a task. */
export function findProgress(
  view: View,
  service: Service,
  {
    slots,
    skipped,
    context,
  }: Pick<Subject, 'skipped'> & {
    readonly slots: readonly TaskSlot[]
    readonly context: StatusContext
  },
): readonly FoundCondition[] {
  const isPartial = context.alone !== undefined
  const subject = { view, service, nowMs: context.nowMs, isPartial, skipped }
  const deviations = slots.flatMap((slot) => deviationOf(subject, slot) ?? [])
  const wantedCount = isPartial ? slots.length : wantedCountOf(subject, slots)
  const main = deviations.find(({ download }) => download?.isStalled === true) ?? deviations[0]
  const detail = main?.text ?? serviceDeviationOf(subject, wantedCount - slots.length)
  if (detail === undefined) return []
  const { id, spec, job } = service
  const sinceMs = lastChangeMs(view, service)
  const { isStalled: isDownloadStalled = false, bytesPerSecond = 0 } = main?.download ?? {}
  const waitMs = bytesPerSecond > 0 ? Infinity : patienceMs + configuredWaitMs(service)
  const expectedUntilMs = isDownloadStalled ? -Infinity : sinceMs + waitMs
  const isStalled = context.nowMs >= expectedUntilMs
  if (!isStalled && isRoutineRun(service, slots)) return []
  const upCount = slots.filter(({ active }) => active.some((task) => isServing(view, task))).length
  const count = `${upCount} of ${formatCount(wantedCount, 'task')} ${upCount === 1 || wantedCount === 1 ? 'is' : 'are'} running`
  const summary = job === undefined ? `${activityOf(service)}${count}` : 'the job has not finished'
  const lost = deviations.flatMap(({ lostNodeId }) => lostNodeId ?? [])
  const stall =
    isStalled && !isDownloadStalled && lost.length === 0
      ? ` Nothing has changed since ${formatClock(sinceMs, context)}.`
      : ''
  return [
    {
      id: `service:${id}`,
      kind: 'service',
      subject: spec.name,
      serviceId: id,
      title: `${spec.name} is not running as specified`,
      message: `${spec.name}: ${summary}; ${detail}.${stall}`,
      sinceMs,
      expectedUntilMs,
      isUrgent: job === undefined && lost.length === 0 && upCount < wantedCount,
      follows: [],
      ...(isDownloadStalled ? { help: stalledDownloadHelp } : {}),
      ...(isStalled ? { command: `agent service ps --no-trunc ${spec.name}` } : {}),
      ...(isGlobal(spec.mode) && { routine: 'Tasks cannot be updated' }),
      causeIds: lost.flatMap((nodeId) => [`node:${nodeId}`, `node-unknown:${nodeId}`]),
    },
  ]
}

function activityOf({ updateStatus }: Service): string {
  if (!isUnderWay(updateStatus)) return ''
  return `${updateStatus?.state === 'updating' ? 'an update' : 'a rollback'} is in progress, and `
}

/** Returns the number of slots that the service should have. */
function wantedCountOf({ view, service, skipped }: Subject, slots: readonly TaskSlot[]): number {
  const { mode, task } = service.spec
  if (mode.type === 'replicated') return mode.replicas
  if (mode.type !== 'global') return slots.length
  const constraints = parseConstraints(task.placement?.constraints ?? [])
  const eligible = view
    .all('node')
    .filter((node) => !skipped.has(node.id) && isAvailable(node) && matchesNode(constraints, node))
    .filter(({ id }) => !isWithheldOn(view, service, id))
  return new Set([...eligible.map(({ id }) => id), ...slots.map(({ tasks }) => tasks[0]?.nodeId)])
    .size
}

function isServing(view: View, task: Task): boolean {
  return isUp(task) && isReachable(view.get('node', task.nodeId ?? ''), task)
}

function isReachable(node: Node | undefined, { id }: Task): boolean {
  return node !== undefined && (node.status.state === 'ready' || survivorsOf(node).includes(id))
}

function deviationOf(subject: Subject, slot: TaskSlot): Deviation | undefined {
  const { view, service, nowMs } = subject
  const { tasks, active } = slot
  const task = active.at(-1) ?? tasks.at(-1)
  if (task === undefined || tasks.some(hasCompleted)) return undefined
  const name = `${shortName(task)}${placeOf(view, task)}`
  const isOutdated =
    service.job === undefined && isDirty(serviceOn(view, service, task.nodeId), task)
  // The program has done its work, or waits for its next run.
  const hasExited = task.status.state === 'complete' || task.startAtMs !== undefined
  if (hasExited && slotStateOf(view, service, slot, nowMs).type === 'proved') return undefined
  if (active.length === 0) return { text: `${name} has stopped and has not been replaced` }
  const node = view.get('node', task.nodeId ?? '')
  if (task.nodeId !== undefined && !isReachable(node, task)) {
    const where = node === undefined ? 'a removed node' : nodeName(node)
    const text = `${shortName(task)} is assigned to ${where}, which is not available`
    return { text, lostNodeId: task.nodeId }
  }
  const download = shownDownload(view, task)
  if (node !== undefined && download !== undefined) {
    const text = `${shortName(task)} on ${nodeName(node)} is waiting for its image (${download.message})`
    return { text, download }
  }
  if (node === undefined || !isUp(task)) return { text: `${name} ${startingWords(task)}` }
  if (isAwaitingHealth(task.status.message)) {
    return { text: `${name} has not passed its health check yet` }
  }
  if (active.length > 1) return { text: `${name} is waiting for its previous task to stop` }
  if (service.job !== undefined) return undefined
  if (isOutdated) return { text: `${name} still runs an old version` }
  const constraints = parseConstraints(task.spec.placement?.constraints ?? [])
  const mayStay =
    node.spec.availability !== 'drain' && (subject.isPartial || matchesNode(constraints, node))
  if (mayStay) return undefined
  const cause = hasFault(node) ? ', whose container engine must first respond again' : ''
  return { text: `${shortName(task)} still has to leave ${nodeName(node)}${cause}` }
}

function startingWords({ status, spec, restarts }: Task): string {
  const { state, error, failedCheck } = status
  // The node may be waiting for a secret, an unlock or the previous writer of a volume.
  const wait = parseTaskWait(error)
  if (wait !== undefined) return `is waiting for ${subjectOfWait(wait)}`
  if (state === 'preparing') return 'is being prepared, which may include pulling its image'
  if (state === 'starting') {
    const hasCheck = spec.container.health !== undefined || failedCheck !== undefined
    return hasCheck ? 'is starting and has not passed its health check yet' : 'is starting'
  }
  return (restarts?.failures ?? 0) > 0 ? 'is restarting after a failure' : 'is waiting to start'
}

/** Returns the reason why a service is not finished although each of its slots is in order. */
function serviceDeviationOf({ view, service }: Subject, missingCount: number): string | undefined {
  if (service.job !== undefined) {
    // A job may run for as long as it likes, unless it keeps other boxes from a release. A scheduled job never does.
    if (service.spec.labels[scheduleLabel]) return undefined
    const count = view.tasksOfService(service.id).some(isUp) ? comingCountOf(view, service) : 0
    return count > 0 ? `the release has yet to reach ${formatCount(count, 'node')}` : undefined
  }
  if (missingCount > 0) return `${formatCount(missingCount, 'task')} must still be created`
  const isStopping = (task: Task): boolean =>
    !isWanted(task) &&
    task.status.state === 'running' &&
    view.get('node', task.nodeId ?? '')?.status.state === 'ready'
  const surplusCount = view.tasksOfService(service.id).filter(isStopping).length - missingCount
  if (surplusCount > 0) return `${formatCount(surplusCount, 'task')} must still stop`
  if (!isUnderWay(service.updateStatus)) return undefined
  // hold-conditions.ts reports the boxes that stay behind.
  const { presentCount, comingCount } = attendanceOf(view, service)
  const waits = Object.values(service.hold?.waits ?? {})
  if (
    waits.length > 0 &&
    (presentCount + comingCount === 0 || waits.some(({ failure }) => failure))
  )
    return undefined
  const fetching = downloadTasksOf(view, service.id).filter(
    ({ status }) => status.state === 'preparing',
  )
  if (fetching.length > 0)
    return `the new image is on its way to ${formatCount(fetching.length, 'node')}`
  return isAwaitingNodes(view, service)
    ? 'none of its nodes is available, so the new version has not been tried'
    : 'the new tasks are being monitored'
}

/**
 * Reports whether a scheduled job is starting a run without having failed. Such a job runs as
 * specified, and the status must not change whenever its schedule fires.
 */
function isRoutineRun({ job, spec, updateStatus }: Service, slots: readonly TaskSlot[]): boolean {
  const isFirstAttempt = ({ active }: TaskSlot): boolean =>
    active.length > 0 && active.every(({ restarts }) => !restarts?.failures)
  // A long restart delay is a schedule too.
  const isRerun = (task: Task): boolean =>
    isPeriodic(task.spec.restart?.delayNs) && task.restarts?.hasProved === true
  const open = slots.filter(({ tasks }) => !tasks.some(hasCompleted))
  if (open.length > 0 && open.every((slot) => isFirstAttempt(slot) && slot.active.every(isRerun)))
    return !isUnderWay(updateStatus)
  return job !== undefined && spec.labels[scheduleLabel] !== undefined && open.every(isFirstAttempt)
}

function lastChangeMs(view: View, service: Service): number {
  // New output of a failing health check updates the task, but is no progress.
  const changeMsOf = ({ status, updatedAtMs }: Task): number =>
    status.failedCheck === undefined ? Math.max(updatedAtMs, status.atMs) : status.atMs
  return view
    .tasksOfService(service.id)
    .reduce((last, task) => Math.max(last, changeMsOf(task)), service.updatedAtMs)
}

/** Returns how long the service's own settings can make a transition stand still. */
export function configuredWaitMs(service: Service): number {
  const { container, restart } = service.spec.task
  const { delayNs, monitorNs } = updateConfigOf(service)
  const containerNs = (container.health?.startPeriodNs ?? 0) + (container.stopGraceNs ?? 0)
  return (delayNs + monitorNs + fullRestart(restart).delayNs + containerNs) / nsPerMs
}
