// Finds tasks that are failing or waiting, and updates that are paused. Each service is reported
// once, even if fifty of its replicas fail with the same bad image. The first affected task is
// described, and the others are only counted.

import type { NodeId } from '../base/id.ts'
import { limits } from '../base/limits.ts'
import { sanitizeText } from '../base/text.ts'
import { minuteMs, nsPerMs } from '../base/time.ts'
import { isActive, slotsOf, type TaskSlot } from '../control/slots.ts'
import { isDirty } from '../control/task-change.ts'
import { failureOf, hasCrashed } from '../control/version/failure.ts'
import { isHeldOn } from '../control/version/node-version.ts'
import { wouldTake } from '../control/version/obstacle.ts'
import { slotStateOf } from '../control/version/slot-state.ts'
import { describeCheck } from '../object/failed-check.ts'
import { isAvailable, listNodes, type Node, nodeName } from '../object/node.ts'
import { isOnEachNode } from '../object/node-scope.ts'
import type { Service } from '../object/service.ts'
import {
  isEnded,
  isExcused,
  isFirstAttempt,
  isStarted,
  isUp,
  isWaitingVersion,
  type Task,
  taskName,
} from '../object/task.ts'
import { awaitedService, parseTaskWait } from '../object/task-wait.ts'
import { pauseCauseOf } from '../object/update-message.ts'
import { claimsOf, staysWithData } from '../object/volume/volume.ts'
import { isRestartOnPausedNode } from '../schedule/filters.ts'
import { blockingNetworks } from '../schedule/networks.ts'
import { forTask, usageOf } from '../schedule/node-usage.ts'
import { failuresMin, isPeriodic } from '../schedule/restart-policy.ts'
import { explainVolumesInLines } from '../schedule/volume-waits.ts'
import { slotOf } from '../schedule/volumes.ts'
import { matchesNode, parseConstraints } from '../spec/constraint.ts'
import { isFailureRetried, isUnhealthy } from '../spec/lifecycle-labels.ts'
import { owningStack, restartCommand } from '../spec/service-advice.ts'
import { placeOf } from '../store/task-place.ts'
import type { View } from '../store/view.ts'
import { isNodeLost } from '../store/volume-groups.ts'
import { checkEach, describeService } from './check.ts'
import { formatChoices, splitChoices } from './choices.ts'
import type { Consequence, FoundCondition, StatusContext } from './condition.ts'
import { findFleetConditions } from './fleet-conditions.ts'
import { downSinceMs, isUnexpectedlyDown } from './node-conditions.ts'
import { findPreventedTasks } from './prevented-tasks.ts'
import { findProgress } from './service-progress.ts'
import { withSourceCause } from './source-conditions.ts'
import { undoAdvice } from './stack-conditions.ts'
import { isOfCurrentRun } from './task-counts.ts'
import {
  adviceOf,
  failureReason,
  formatWait,
  isClusterWait,
  isFailedStart,
  isOutOfMemory,
  shortName,
  waitOf,
} from './task-messages.ts'
import { lossId } from './volume/group-facts.ts'
import { recoveryAdvice, sourceAges } from './volume/recovery-advice.ts'
import { watchedServices } from './watched-services.ts'
import { asSentence, formatCount } from './wording.ts'

export function findServiceConditions(
  view: View,
  context: StatusContext,
): readonly FoundCondition[] {
  const { nowMs } = context
  const missed = view
    .all('node')
    .filter(isUnexpectedlyDown)
    .toSorted((a, b) => downSinceMs(a) - downSinceMs(b) || (a.id < b.id ? -1 : 1))
  const fleets = findFleetConditions(view, context)
  const check = (service: Service): readonly FoundCondition[] => {
    // A single node cannot tell whether a slot without an active task is running elsewhere.
    const present = presentSlots(view, service).filter(
      ({ active }) => context.alone === undefined || active.length > 0,
    )
    const skipped: ReadonlySet<NodeId | undefined> = fleets.reported.get(service.id) ?? new Set()
    const slots = present.filter(({ tasks }) => !skipped.has(tasks[0]?.nodeId))
    const offered = present.filter(({ tasks }) => !isHeldOn(view, service, tasks[0]?.nodeId))
    const waiting = slots.filter((slot) => waitIn(slot) !== undefined)
    const failures = slots.flatMap((slot) =>
      waitIn(slot) === undefined ? (failureIn(view, service, slot, nowMs) ?? []) : [],
    )
    const found = [
      ...updatePaused(view, service, offered),
      ...(failures.length > 0
        ? tasksFail(view, service, failures)
        : tasksUnhealthy(view, service, slots)),
      ...findPreventedTasks(view, service, slots),
      ...tasksWait(view, service, { waiting, missed, nowMs }),
    ]
    const all = found.length > 0 ? found : findProgress(view, service, { slots, skipped, context })
    return withCheckOutput(view, all, slots).map((each) => withSourceCause(view, service, each))
  }
  return [
    ...fleets.found,
    ...checkEach(watchedServices(view), { context, describe: describeService }, check),
  ]
}

/** Adds the output of a failing health check to the most specific condition that it explains. */
function withCheckOutput(
  view: View,
  found: readonly FoundCondition[],
  slots: readonly TaskSlot[],
): readonly FoundCondition[] {
  const target = found.findLast(({ kind }) => ['update', 'task-fails', 'service'].includes(kind))
  if (target === undefined) return found
  const sick = slots.flatMap((slot) => sickTaskIn(slot) ?? [])
  const task = sick.find((each) => shortName(each) === target.subject) ?? sick[0]
  if (task?.status.failedCheck === undefined) return found
  const name = `${shortName(task)}${placeOf(view, task)}`
  const quote = asSentence(`The health check of ${name} ${describeCheck(task.status.failedCheck)}`)
  return found.map((each) => (each === target ? { ...each, quote } : each))
}

/**
 * Returns the slot's newest task if its health check fails. Until that task has become healthy, a
 * predecessor that was stopped as unhealthy is returned instead.
 */
function sickTaskIn({ tasks, active }: TaskSlot): Task | undefined {
  const newest = active.at(-1) ?? tasks.at(-1)
  if (newest === undefined || newest.status.failedCheck !== undefined) return newest
  const isRecovered = isUp(newest) && (newest.restarts?.failures ?? 0) < failuresMin
  const before = tasks[tasks.indexOf(newest) - 1]
  const isStale = isRecovered || active.length === 0
  return isStale || before?.status.failedCheck === undefined ? undefined : before
}

/**
 * Returns the slots that should currently have a task. For a job, these are the slots of its
 * current run. For a global service, they are the slots on its eligible nodes.
 */
export function presentSlots(view: View, service: Service): readonly TaskSlot[] {
  const { spec } = service
  const tasks = view.tasksOfService(service.id)
  const slots = slotsOf(tasks.filter((task) => isOfCurrentRun(view, service, task)))
  const constraints = parseConstraints(spec.task.placement?.constraints ?? [])
  return slots.filter(({ number, active, tasks: [first] }) => {
    if (number > 0 || active.some(({ status }) => status.state !== 'pending')) return true
    const node = view.get('node', first?.nodeId ?? '')
    if (node === undefined || !matchesNode(constraints, node)) return false
    return isAvailable(node) || active.some((task) => isRestartOnPausedNode(node, task))
  })
}

/** Counts the slots in which a task with the newest spec is running. */
export function countNew(service: Service, slots: readonly TaskSlot[]): number {
  return slots.filter(({ active }) => active.some((task) => isUp(task) && !isDirty(service, task)))
    .length
}

/** Counts the slots whose latest task has the newest spec, whether or not that task is running. */
export function countUpdated(service: Service, slots: readonly TaskSlot[]): number {
  return slots.filter(({ active, tasks }) => {
    const latest = active.at(-1) ?? tasks.at(-1)
    return latest !== undefined && !isDirty(service, latest) && !isWaitingVersion(latest)
  }).length
}

function updatePaused(
  view: View,
  service: Service,
  slots: readonly TaskSlot[],
): readonly FoundCondition[] {
  const { id, spec, updateStatus: status } = service
  if (status?.state !== 'paused' && status?.state !== 'rollback_paused') return []
  const isBack = status.state === 'rollback_paused'
  const runningCount = countNew(service, slots)
  const updatedCount = countUpdated(service, slots)
  const progress = `${updatedCount} of ${formatCount(slots.length, 'task')} ${updatedCount === 1 || slots.length === 1 ? 'was' : 'were'} ${isBack ? 'rolled back' : 'updated'}`
  const running = updatedCount === 0 ? '' : ` (${runningCount} of those running)`
  const mayGoBack = !isBack && status.isWaiting !== true
  return [
    {
      id: `update:${id}`,
      kind: 'update',
      subject: spec.name,
      serviceId: id,
      title: `${spec.name}: ${isBack ? 'rollback' : 'update'} paused`,
      message: `${spec.name}: ${asSentence(oneLine(pauseCauseOf(status.message)))} The ${isBack ? 'rollback' : 'update'} is paused${slots.length === 0 ? '' : `, and ${progress}${running}`}.`,
      sinceMs: service.updatedAtMs,
      isUrgent: false,
      follows: [],
      command: `agent service ps --no-trunc ${spec.name}`,
      ...(mayGoBack ? undoAdvice(view, service) : undefined),
    },
  ]
}

interface ShownFailure {
  /** The newest task of the slot. */
  readonly task: Task
  /** The last task that exited. It is undefined if the cluster keeps no task history. */
  readonly ended: Task | undefined
  /** The number of consecutive failures, or undefined if the task will not be restarted. */
  readonly count: number | undefined
  readonly sinceMs: number
  /** True if a task with an older version of the service is still running for the same replica. */
  readonly isCovered: boolean
}

/** The slot's state describes only the offered version, whereas the status also reports an older one. */
function failureIn(
  view: View,
  service: Service,
  slot: TaskSlot,
  nowMs: number,
): ShownFailure | undefined {
  const state =
    slot.tasks.length > failuresMin ? slotStateOf(view, service, slot, nowMs) : undefined
  const isLooping = state?.type === 'failed' && state.failure.type === 'looping'
  const failure = isLooping ? state.failure : failureOf(slot, nowMs)
  if (failure === undefined) return failedRunIn(slot)
  if (failure.type === 'unhealthy') return undefined
  const { active } = slot
  const task = active.at(-1) ?? failure.task
  const ended = isEnded(failure.task.status.state) ? failure.task : undefined
  if (failure.type === 'stopped')
    return { task, ended, count: undefined, sinceMs: task.status.atMs, isCovered: false }
  const tries = isLooping ? state.failedTries : []
  const { failures = 0, failingSinceMs = (tries[0] ?? task).createdAtMs } = task.restarts ?? {}
  const count = Math.max(failures, tries.length)
  const isCovered = active.some((other) => other !== task && isUp(other))
  return { task, ended, count, sinceMs: failingSinceMs, isCovered }
}

/** One failure counts if a long restart delay follows it, as after the run of a nightly service. */
function failedRunIn({ tasks, active }: TaskSlot): ShownFailure | undefined {
  const [task] = active
  if (task?.startAtMs === undefined || active.length > 1 || isStarted(task)) return undefined
  const { failures: count = 0, failingSinceMs: sinceMs = task.createdAtMs } = task.restarts ?? {}
  if (count === 0 || !isPeriodic((task.startAtMs - task.createdAtMs) * nsPerMs)) return undefined
  return { task, ended: tasks.findLast(hasCrashed), count, sinceMs, isCovered: false }
}

function tasksFail(
  view: View,
  service: Service,
  failures: readonly ShownFailure[],
): readonly FoundCondition[] {
  const [first] = failures
  if (first === undefined) return []
  const { task, ended, count } = first
  const subject = shortName(task)
  const name = `${subject}${placeOf(view, task)}`
  const how =
    count === undefined
      ? 'and will not be restarted'
      : count === 1
        ? 'in its last run'
        : `${count} times`
  const why = ended === undefined ? '' : `: ${oneLine(failureReason(ended))}`
  const head = {
    id: `task-fails:${service.id}`,
    kind: 'task-fails',
    serviceId: service.id,
  } as const
  return [
    {
      ...head,
      subject,
      message: `${name} has failed ${how}${why}`,
      title: `${name} ${(count ?? 1) === 1 ? 'has failed' : 'keeps failing'}`,
      sinceMs: failures.reduce((oldest, { sinceMs }) => Math.min(oldest, sinceMs), Infinity),
      isUrgent: failures.some(({ isCovered }) => !isCovered),
      follows: others(view, head, {
        service,
        tasks: failures.slice(1).map((each) => each.task),
        state: 'failing',
      }),
      ...(count === undefined && !isFailureRetried(task.serviceLabels)
        ? { help: restartHelp(service) }
        : {}),
      command: remedyOf(service, ended),
      ...memoryAdvice(service, ended),
      ...(task.slot === 0 && { routine: 'Tasks were interrupted' }),
      causeIds: [
        // An orphaned task may still run, and counts again when its node returns.
        ...(failures.every((each) => each.task.status.state === 'orphaned')
          ? [`node:${task.nodeId}`]
          : []),
        ...(isDirty(service, task) ? [] : [`update:${service.id}`]),
      ],
    },
  ]
}

function restartHelp({ spec, job }: Service): string {
  if (job !== undefined)
    return `Correct the cause, and then run the whole job again with "${restartCommand(spec)}".`
  return `To start the task again, run "${restartCommand(spec)}". To restart it after every failure, add "restart: unless-stopped" to its Compose file.`
}

/** Reports the tasks that keep running although they fail their health checks. */
function tasksUnhealthy(
  view: View,
  service: Service,
  slots: readonly TaskSlot[],
): readonly FoundCondition[] {
  const tasks = slots.flatMap(({ active }) => active.findLast(isStarted) ?? []).filter(isUnhealthy)
  const [task] = tasks
  if (task === undefined) return []
  const subject = shortName(task)
  const name = `${subject}${placeOf(view, task)}`
  const head = {
    id: `task-fails:${service.id}`,
    kind: 'task-fails',
    serviceId: service.id,
  } as const
  return [
    {
      ...head,
      subject,
      title: `${name} is unhealthy`,
      message: `${name} is unhealthy. It keeps running and still receives connections.`,
      sinceMs: task.updatedAtMs,
      isUrgent: tasks.length === slots.length,
      follows: others(view, head, { service, tasks: tasks.slice(1), state: 'failing' }),
      command: `agent service logs --tail 20 ${service.spec.name}`,
    },
  ]
}

/** Advises twice the memory limit for a task that has exceeded its limit. */
function memoryAdvice(
  { spec }: Service,
  ended: Task | undefined,
): Pick<FoundCondition, 'help' | 'command'> {
  const limitBytes = ended?.spec.resources?.limits?.memoryBytes ?? 0
  if (ended === undefined || !isOutOfMemory(ended) || limitBytes === 0) return {}
  const limit = `${Math.ceil(limitBytes / 2 ** 19)}M`
  if (owningStack(spec) === undefined)
    return { command: `agent service update --limit-memory ${limit} ${spec.name}` }
  return {
    help: `Raise the memory limit of ${spec.name} to ${limit} in its Compose file, and then run:`,
    command: 'agent stack deploy',
  }
}

function remedyOf({ spec }: Service, ended: Task | undefined): string {
  const { name } = spec
  const isLost =
    ended !== undefined && (ended.status.state === 'orphaned' || isExcused(ended.status))
  if (isLost) return restartCommand(spec)
  const isLogged = ended === undefined || !isFailedStart(ended.status)
  // The logs of a global service mix all nodes.
  if (isLogged && ended?.slot === 0) return `agent service logs --tail 20 ${ended.id}`
  return `agent service ${isLogged ? 'logs --tail 20' : 'ps --no-trunc'} ${name}`
}

function waitIn({ active }: TaskSlot): string | undefined {
  const newest = active.at(-1)
  return newest === undefined ? undefined : waitOf(newest)
}

/**
 * Returns the reason why a task is waiting, and any remedies.
 * If the task waits for a volume, the explanation is
 * recomputed, because the stored explanation may contain unsafe advice. An older leader stores an
 * explanation whose first suggestion would abandon the volume's data.
 */
function currentWait(view: View, task: Task): readonly string[] {
  const stored = waitOf(task) ?? ''
  if (task.status.state !== 'pending' || !isClusterWait(parseTaskWait(stored))) return [stored]
  const [node] = view.all('node')
  return (node && explainVolumesInLines(view, node, task))?.split('\n') ?? [stored]
}

function tasksWait(
  view: View,
  service: Service,
  {
    waiting,
    missed,
    nowMs,
  }: {
    readonly waiting: readonly TaskSlot[]
    readonly missed: readonly Node[]
    readonly nowMs: number
  },
): readonly FoundCondition[] {
  const tasks = waiting.flatMap(({ active }) => active.slice(-1))
  // A wait for a dependency is reported with that dependency, and must not hide another cause.
  const task = tasks.find(({ status }) => status.state === 'pending') ?? tasks[0]
  if (task === undefined) return []
  const volumes = volumesOfSlot(view, task)
  const ages = volumes.flatMap((each) =>
    isNodeLost(view, each.nodeId) ? sourceAges(view, { ...each, nowMs }) : [],
  )
  const [cause = '', ...choices] = currentWait(view, task)
  const current = [cause, ...choices].join(' ')
  const reason = parseTaskWait(current)
  const wait = [oneLine(current), ...ages].join(' ')
  const hasYielded = waiting.some(
    (slot) => slot.active.length === 1 && slot.tasks.at(-2)?.hasYielded,
  )
  const stop = hasYielded ? '. Its old version was stopped to make room for a dependency' : ''
  const subject = shortName(task)
  const name = `${subject}${placeOf(view, task)}`
  const sinceMs = tasks.reduce((oldest, { createdAtMs }) => Math.min(oldest, createdAtMs), Infinity)
  const head = {
    id: `task-waits:${service.id}`,
    kind: 'task-waits',
    serviceId: service.id,
  } as const
  const isPending = task.status.state === 'pending'
  const isServed = waiting.every(({ active }) => active.some(isUp))
  const isUpdate = waiting.every(({ active }) => active.some((each) => isDirty(service, each)))
  // The task of a lost node does not stop automatically.
  const holder =
    reason?.type === 'stop'
      ? missed.find(({ id }) => view.tasksOfNode(id).some((each) => taskName(each) === reason.task))
      : undefined
  const node =
    holder === undefined && isPending && task.nodeId === undefined
      ? missed.find(
          (each) =>
            each.spec.availability === 'active' &&
            wouldTake(view, forTask(usageOf(view, each), task), task),
        )
      : undefined
  const other = isPending ? undefined : view.named('service', awaitedService(reason) ?? '')
  // During the deployment of a stack, a service normally waits while its dependencies start. The
  // wait becomes a problem at the time at which its alert is due.
  const isExpected =
    (reason?.type === 'stop' && holder === undefined) ||
    (other !== undefined && view.tasksOfService(other.id).some(isComingUp))
  return [
    {
      ...head,
      subject,
      title: `${name} is pending`,
      message: `${name} ${formatWait(wait)}${stop}`,
      ...(choices.length > 1 && {
        lines: [`${name} ${formatWait(cause)}`, ...splitChoices(formatChoices(choices)), ...ages],
      }),
      ...(isPending && isServed && isUpdate && { help: 'The old version keeps running.' }),
      ...missingVolumeHelp(view, task, nowMs),
      sinceMs,
      ...(isExpected ? { expectedUntilMs: sinceMs + minuteMs } : {}),
      isUrgent: !isServed,
      follows: others(view, head, {
        service,
        tasks: tasks.filter((each) => each !== task),
        state: 'pending',
      }),
      causeIds: [
        ...volumes.map((each) => lossId(each.nodeId, each.name)),
        ...[node ?? holder ?? []].flat().map(({ id }) => `node:${id}`),
        ...(isPending ? blockingNetworks(view, task).map(({ id }) => `network:${id}`) : []),
        ...(other === undefined ? [] : [`task-fails:${other.id}`, `task-waits:${other.id}`]),
        ...(isDirty(service, task) ? [] : [`update:${service.id}`]),
      ],
      ...(node === undefined ? {} : { asConsequence: `${name} ${waitsForNode(node, wait)}` }),
    },
  ]
}

/** The command that abandons the data is part of the text, so that it follows the warning. */
function missingVolumeHelp(
  view: View,
  { status, nodeId }: Task,
  nowMs: number,
): { readonly help?: string } {
  const wait = parseTaskWait(status.error)
  return wait?.type !== 'missing-volume' || nodeId === undefined
    ? {}
    : { help: recoveryAdvice(view, { nodeId, name: wait.name, nowMs }) }
}

/** Returns the volumes that the task was given, or else those that its slot has written to. */
function volumesOfSlot(
  view: View,
  task: Task,
): readonly { readonly nodeId: NodeId; readonly name: string }[] {
  const { nodeId } = task
  if (nodeId !== undefined) return claimsOf(task).map(({ name }) => ({ nodeId, name }))
  if (!staysWithData(task)) return []
  return view
    .all('volume')
    .flatMap(({ name, places }) =>
      places
        .filter(({ slots }) => slots.includes(slotOf(task)))
        .map((place) => ({ nodeId: place.nodeId, name })),
    )
}

/** Reports whether a task is on its way to running or completing, and has no failures behind it. */
function isComingUp(task: Task): boolean {
  const isUnplaceable = task.status.state === 'pending' && task.hold === undefined
  return isActive(task) && isFirstAttempt(task) && !isUnplaceable
}

/**
 * Returns the wording for a task that is listed under "edge-3 is down", without repeating that the
 * node is down.
 */
function waitsForNode(node: Node, wait: string): string {
  if (isClusterWait(parseTaskWait(wait))) return formatWait(wait)
  const rest = adviceOf(wait)
    .split('; ')
    .filter((part) => !part.split(', ').includes(`${nodeName(node)} is down`))
  return `is pending until ${nodeName(node)} returns${rest.length === 0 ? '' : `: ${rest.join('; ')}`}`
}

/** The other boxes of a fleet may have other causes, so they are named. */
function others(
  view: View,
  head: Pick<Consequence, 'id' | 'kind' | 'serviceId'>,
  {
    service,
    tasks,
    state,
  }: { service: Service; tasks: readonly Task[]; state: 'failing' | 'pending' },
): readonly Consequence[] {
  const count = tasks.length
  if (count === 0) return []
  const boxes = tasks.flatMap(({ nodeId }) => view.get('node', nodeId ?? '') ?? [])
  const place = isOnEachNode(service.spec.labels) ? ` on ${listNodes(boxes)}` : ''
  const subject = `${formatCount(count, 'more task')} of ${service.spec.name}`
  const message = `${subject} ${count === 1 ? 'is' : 'are'} ${state}${place}.`
  return [{ ...head, id: `${head.id}:others`, subject, message }]
}

/** Shortens a text to one line, because errors from engines and registries can be very long. */
function oneLine(text: string): string {
  return sanitizeText(text, limits.reasonCharactersMax)
}
