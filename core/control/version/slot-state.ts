// Gives each slot one state, which says how the version that the slot is offered is doing there. Every
// decision and report about a release reads these states. core/control/README.md has the table.

import { present } from '../../base/assert.ts'
import { minuteMs } from '../../base/time.ts'
import { isOnEachNode } from '../../object/node-scope.ts'
import type { Service } from '../../object/service.ts'
import {
  isEnded,
  isPrevented,
  isStarted,
  isUp,
  isWaitingVersion,
  type Task,
} from '../../object/task.ts'
import { outsideDataFailure } from '../../schedule/outside-data.ts'
import { failuresMin, isResting, restingUntilMs, stableMs } from '../../schedule/restart-policy.ts'
import { matchesNode, parseConstraints } from '../../spec/constraint.ts'
import { isUnhealthy } from '../../spec/lifecycle-labels.ts'
import type { View } from '../../store/view.ts'
import { isSlotAbsent } from '../absence.ts'
import {
  hasCompleted,
  hasEverStarted,
  isActive,
  isPlaced,
  slotsOf,
  type TaskSlot,
} from '../slots.ts'
import { isDirty } from '../task-change.ts'
import { type Failure, failureOf, hasCrashed, isBlamed } from './failure.ts'
import { fallbackOn, isHeldOn, offeredOn } from './node-version.ts'
import { type AwaitedSlot, isRefused, type Obstacle, obstacleFinder } from './obstacle.ts'
import { hasPassedTrial, trialStartMs } from './trial.ts'

/** What the slot's tasks say, in whatever state the slot is. */
export interface SlotFacts {
  readonly slot: TaskSlot
  /** The newest active task, or else the newest task. */
  readonly task: Task
  /** The tasks of the offered version since the slot last ran another one. */
  readonly tries: readonly Task[]
  /** The tries that have failed their trial through the version's fault, before any had passed. */
  readonly failedTries: readonly Task[]
  /** True if the version has passed a trial here, or has finished its work. */
  readonly hasProved: boolean
  /** True if a task of another version is running, or is being restarted. */
  readonly isCovered: boolean
  /** True on a node of a fleet on which the previous version was failing too. Its failures do not count. */
  readonly wasFailing: boolean
}

type Phase =
  /** The node is down or drained, or it is paused and behind. It may have failed before it left. */
  | { readonly type: 'absent'; readonly failure?: Failure | undefined }
  | { readonly type: 'failed'; readonly failure: Failure; readonly isBlamed: boolean }
  /** From `excusedAtMs` on, nothing waits for the slot any more. */
  | { readonly type: 'blocked'; readonly obstacle: Obstacle; readonly excusedAtMs: number }
  | { readonly type: 'outdated' | 'starting' | 'watching' | 'proved' }

export type SlotState = SlotFacts & Phase

interface Scope {
  readonly view: View
  readonly nowMs: number
  readonly obstacleOf: ReturnType<typeof obstacleFinder>
}

interface Subject extends Scope {
  readonly facts: SlotFacts
  readonly stored: Service
  readonly offered: Service
}

/** Other nodes go on after a node has downloaded for this long. */
export const downloadMsMax = 2 * minuteMs

/** Other nodes go on after a node has waited this long for a dependency to start or to complete. */
export const startMsMax = 10 * minuteMs
/** The update of a third service may still free the room within this time. */
const finalCircleMs = 30_000

/** The first row that applies decides. */
const table: readonly ((subject: Subject) => Phase | undefined)[] = [
  hasFallenBack,
  isAbsent,
  hasFinished,
  hasFailed,
  isBlocked,
  ({ offered, facts: { task } }) => (isDirty(offered, task) ? { type: 'outdated' } : undefined),
  isStarting,
  ({ facts: { hasProved } }) => (hasProved ? { type: 'proved' } : undefined),
]

/** Returns the states of the slots that are offered the newest spec. A job has those of its current run. */
export function slotStatesOf(view: View, service: Service, nowMs: number): readonly SlotState[] {
  const all = view.tasksOfService(service.id)
  const tasks = service.job
    ? all.filter((task) => task.jobIteration === service.job?.iteration)
    : all
  const slots = slotsOf(tasks).filter(
    ({ tasks: [first] }) => !isHeldOn(view, service, first?.nodeId),
  )
  return statesOfSlots(view, service, slots, nowMs)
}

/** Pass only the current run of a job. */
export function statesOfSlots(
  view: View,
  service: Service,
  slots: readonly TaskSlot[],
  nowMs: number,
): readonly SlotState[] {
  const scope = { view, nowMs, obstacleOf: obstaclesAt(view, nowMs) }
  return slots.map((slot) => {
    const state = directStateOf(scope, { service, slot })
    return state.type === 'blocked' && 'awaited' in state.obstacle
      ? followWaits(scope, state, state.obstacle.awaited)
      : state
  })
}

/** Returns an obstacle finder which knows that a failed or excused slot frees no room. */
export function obstaclesAt(view: View, nowMs: number): Scope['obstacleOf'] {
  return obstacleFinder(view, (awaited) => {
    const state = directStateOf({ view, nowMs, obstacleOf: obstacleFinder(view) }, awaited)
    return state.type === 'failed' || (state.type === 'blocked' && state.excusedAtMs <= nowMs)
  })
}

export function slotStateOf(
  view: View,
  service: Service,
  slot: TaskSlot,
  nowMs: number,
): SlotState {
  return present(statesOfSlots(view, service, [slot], nowMs)[0], 'the state')
}

function directStateOf(scope: Scope, { service, slot }: AwaitedSlot): SlotState {
  const { view, nowMs } = scope
  const offered = offeredOn(view, service, slot.tasks[0]?.nodeId)
  const facts = factsOf(view, offered, slot, nowMs)
  const subject = { view, nowMs, obstacleOf: scope.obstacleOf, stored: service, offered, facts }
  let phase: Phase | undefined
  for (const row of table) phase ??= row(subject)
  return Object.assign(facts, phase ?? ({ type: 'watching' } as const))
}

function factsOf(view: View, offered: Service, slot: TaskSlot, nowMs: number): SlotFacts {
  const { tasks, active } = slot
  const task = present(active.at(-1) ?? tasks.at(-1), 'a task of the slot')
  const oldAt = predecessorAt(offered, tasks)
  const old = tasks[oldAt]
  const tries = tasks.filter(
    (each, at) => (at > oldAt || isActive(each)) && !isDirty(offered, each),
  )
  const isCovered = active.some((each) => isDirty(offered, each))
  // Even with the status 0, a new version must not end a program that ran until it was replaced.
  const replacesServer =
    old?.status.runningSinceMs !== undefined &&
    (isUp(old) || (offered.unattended === 'image' && old.status.state === 'shutdown'))
  const hasEnded = (each: Task): boolean =>
    hasCrashed(each) ||
    (each.status.state === 'complete' && replacesServer && !offered.job && !isResting(each))
  const provedAt = tries.findIndex(
    (each) =>
      each.restarts?.hasProved ||
      (each.status.state === 'complete' && !hasEnded(each)) ||
      (offered.job === undefined && hasPassedTrial(offered, each, nowMs)),
  )
  const failedTries = (provedAt < 0 ? tries : tries.slice(0, provedAt)).filter(
    (each) => (hasEnded(each) || isUnhealthy(each)) && isBlamed(view, each, nowMs),
  )
  const wasFailing = failingPredecessorOf(offered, slot) !== undefined
  return { slot, task, tries, failedTries, hasProved: provedAt >= 0, isCovered, wasFailing }
}

function predecessorAt(offered: Service, tasks: readonly Task[]): number {
  return tasks.findLastIndex((each) => hasEverStarted(each) && isDirty(offered, each))
}

/** Returns the task which shows that the previous version was failing on a box. */
export function failingPredecessorOf(offered: Service, { tasks }: TaskSlot): Task | undefined {
  if (!isOnEachNode(offered.spec.labels) || offered.job) return undefined
  // The tasks of a fallback follow the failed try, and so are not its predecessors.
  const failedId = offered.fallbacks?.[tasks[0]?.nodeId ?? '']?.failedTaskId
  const failedAt = tasks.findIndex((each) => each.id === failedId && !isDirty(offered, each))
  const old = tasks[predecessorAt(offered, failedAt < 0 ? tasks : tasks.slice(0, failedAt))]
  return old && wasLooping(old) ? old : undefined
}

/** Reports whether a task that is being replaced belongs to a series of crashes. */
function wasLooping(task: Task): boolean {
  const endMs = isEnded(task.status.state) ? task.status.atMs : Infinity
  return (
    (task.restarts?.failures ?? 0) >= failuresMin &&
    endMs - (task.status.runningSinceMs ?? endMs) < stableMs
  )
}

function hasFallenBack({ view, stored, facts: { task, wasFailing } }: Subject): Phase | undefined {
  const failed = view.get('task', fallbackOn(view, stored, task.nodeId)?.failedTaskId ?? '')
  return (
    failed && { type: 'failed', failure: { type: 'rejected', task: failed }, isBlamed: !wasFailing }
  )
}

function isAbsent(subject: Subject): Phase | undefined {
  const {
    view,
    offered,
    nowMs,
    facts: { slot, task },
  } = subject
  if (slot.number > 0) {
    // A replica that has lost its node is absent only if it has found no other.
    const isPlaceless = task.nodeId !== undefined || isRefused(task) || isDirty(offered, task)
    if (!isPlaceless || !isSlotAbsent(view, slot)) return undefined
    return { type: 'absent', failure: isDirty(offered, task) ? undefined : failureOf(slot, nowMs) }
  }
  const node = view.get('node', task.nodeId ?? '')
  const constraints = parseConstraints(offered.spec.task.placement?.constraints ?? [])
  if (node === undefined || !matchesNode(constraints, node)) return { type: 'absent' }
  if (node.status.state === 'down') {
    // A task does not become stable while its node cannot report a crash.
    const failure = failureOf(asLastSeen(slot), node.status.downAtMs ?? nowMs)
    return {
      type: 'absent',
      failure: failure && !isDirty(offered, failure.task) ? failure : undefined,
    }
  }
  const isBehind =
    isDirty(offered, task) ||
    isWaitingVersion(task) ||
    !(isPlaced(task) || hasCompleted(task) || task.restarts)
  const { availability } = node.spec
  return availability === 'drain' || (availability === 'pause' && isBehind)
    ? { type: 'absent' }
    : undefined
}

/** Returns the slot as it was before the loss of its node orphaned its tasks. */
function asLastSeen(slot: TaskSlot): TaskSlot {
  const tasks = slot.tasks.map((task): Task => {
    if (task.status.state !== 'orphaned') return task
    const state = task.status.runningSinceMs === undefined ? 'ready' : 'running'
    return { ...task, status: { ...task.status, state } }
  })
  return { ...slot, tasks, active: tasks.filter(isActive) }
}

/** A job or a program that runs once has succeeded, or a program with a long restart delay awaits its next run. */
function hasFinished({ offered, facts: { slot, task, hasProved } }: Subject): Phase | undefined {
  const isIdle =
    task.status.state === 'complete' ? !hasCrashed(task) : restingUntilMs(task) !== undefined
  const isDone = slot.tasks.some(hasCompleted) || (hasProved && isIdle && !isDirty(offered, task))
  return isDone ? { type: 'proved' } : undefined
}

function hasFailed(subject: Subject): Phase | undefined {
  const {
    view,
    offered,
    nowMs,
    facts: { slot, task, failedTries, hasProved, wasFailing },
  } = subject
  const isOld = isDirty(offered, task)
  // No failure ratio and no circumstance excuses a task that would lose its data.
  if (!isOld && outsideDataFailure(offered, task) !== undefined)
    return { type: 'failed', failure: { type: 'data', task }, isBlamed: true }
  const tried =
    (subject.facts.isCovered && !hasProved && !isUp(task)) || isOld ? failedTries.at(-1) : undefined
  // A program that starts slowly can run for long enough to reset its count of failures, and never serve.
  const repeated = !hasProved && failedTries.length >= failuresMin ? failedTries.at(-1) : undefined
  const failure: Failure | undefined =
    (isOld ? undefined : failureOf(slot, nowMs)) ??
    (tried && { type: 'rejected', task: tried }) ??
    (repeated && { type: 'looping', task: repeated })
  return (
    failure && {
      type: 'failed',
      failure,
      // A program that will not be restarted cannot show that its dependency was the cause.
      isBlamed:
        !wasFailing &&
        (failure.type === 'stopped'
          ? hasCrashed(failure.task)
          : isBlamed(view, failure.task, nowMs)),
    }
  )
}

function isBlocked({
  obstacleOf,
  offered,
  nowMs,
  facts: { slot, task, tries },
}: Subject): Phase | undefined {
  // Each attempt on a full disk ends within seconds, and another one follows.
  const last = tries.findLast(({ status }) => isEnded(status.state))
  const isRetrying =
    last !== undefined && isPrevented(last.status) && (isDirty(offered, task) || !isStarted(task))
  const isNew = isActive(task) && !isDirty(offered, task)
  const obstacle: Obstacle | undefined = isRetrying
    ? { type: 'unprepared' }
    : isNew
      ? obstacleOf(task, slot)
      : undefined
  if (obstacle === undefined) return undefined
  switch (obstacle.type) {
    case 'unfit':
    case 'unprepared':
      return { type: 'blocked', obstacle, excusedAtMs: -Infinity }
    case 'download':
      return { type: 'blocked', obstacle, excusedAtMs: task.status.atMs + downloadMsMax }
    case 'room':
      return nowMs >= obstacle.untilMs
        ? { type: 'blocked', obstacle: { type: 'unfit' }, excusedAtMs: -Infinity }
        : { type: 'blocked', obstacle, excusedAtMs: Infinity }
    case 'absence':
    case 'dependency':
      return { type: 'blocked', obstacle, excusedAtMs: Infinity }
  }
}

/** A job has no trial, and so is starting until it has completed. */
function isStarting({ offered, facts: { task } }: Subject): Phase | undefined {
  const isServing = offered.job === undefined && isUp(task) && trialStartMs(task) < Infinity
  return isServing ? undefined : { type: 'starting' }
}

/**
 * A slot that waits for others is excused as soon as one of them is. Only capacity that gets freed counts. The
 * search is iterative, because a chain of dependencies may have thousands of services.
 */
function followWaits(
  scope: Scope,
  state: Extract<SlotState, { readonly type: 'blocked' }>,
  first: readonly AwaitedSlot[],
): SlotState {
  const keyOf = ({ tasks: [task], key }: TaskSlot): string => `${task?.serviceId} ${key}`
  const awaited = new Map(first.map((each) => [keyOf(each.slot), each]))
  let { excusedAtMs } = state
  const waiting = [state]
  for (const each of awaited.values()) {
    const other = directStateOf(scope, each)
    if (other.type === 'failed') excusedAtMs = -Infinity
    if (other.type === 'starting')
      excusedAtMs = Math.min(excusedAtMs, other.task.status.atMs + startMsMax)
    if (other.type !== 'blocked') continue
    excusedAtMs = Math.min(excusedAtMs, other.excusedAtMs)
    if (!('awaited' in other.obstacle)) continue
    waiting.push(other)
    for (const next of other.obstacle.awaited) awaited.set(keyOf(next.slot), next)
  }
  if (awaited.has(keyOf(state.slot))) {
    // If a service has the room of its dependency, room-order.ts ends the circle once an old version serves.
    const mayEnd = waiting.some(({ obstacle }) => obstacle.type !== state.obstacle.type)
    const sinceMs = waiting.reduce((ms, { task }) => Math.max(ms, task.status.atMs), -Infinity)
    // A job or a new service has no old version, so only the operator can end its circle.
    const isFinal = waiting.some(
      ({ obstacle, slot }) => obstacle.type === 'room' && !slot.tasks.some(hasEverStarted),
    )
    const waitMs = isFinal ? finalCircleMs : startMsMax
    excusedAtMs = Math.min(excusedAtMs, mayEnd ? sinceMs + waitMs : -Infinity)
  }
  const isUnfit = state.obstacle.type === 'room' && excusedAtMs === -Infinity
  return { ...state, excusedAtMs, obstacle: isUnfit ? { type: 'unfit' } : state.obstacle }
}

/**
 * Reports whether a circumstance takes the slot out of the release. A replica is never excused, because it
 * could use any node.
 */
export function isExcusedSlot(state: SlotState, nowMs: number): boolean {
  if (state.type === 'absent') return true
  if (state.type === 'starting') return state.wasFailing && state.failedTries.length > 0
  if (state.type === 'failed') {
    // A box whose dependency keeps failing would keep the release of all others open.
    const { serviceLabels, restarts, createdAtMs } = state.task
    const sinceMs = restarts?.failingSinceMs ?? createdAtMs
    const isOverdue = isOnEachNode(serviceLabels) && nowMs >= sinceMs + startMsMax
    return !state.isBlamed && (state.wasFailing || isOverdue)
  }
  return state.type === 'blocked' && state.slot.number === 0 && state.excusedAtMs <= nowMs
}

/** Reports whether the slot speaks for the version. The loss of its node does not end a series of crashes. */
export function isProof(state: SlotState): boolean {
  return state.hasProved && !(state.type === 'absent' && state.failure?.type === 'looping')
}

/** Reports whether the slot's node is receiving the image. */
export function isDownloading({ task: { status } }: Pick<SlotState, 'task'>): boolean {
  return status.download !== undefined && status.download.isStalled !== true
}
