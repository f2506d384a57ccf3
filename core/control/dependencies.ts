// Dependencies: whether what a service depends on is there (label skep.depends-on), and for what its tasks
// wait. Who asks: slots.ts for a new task, handover.ts for one that waits, order.ts for a roll-out.
//
// A version that has never run waits until all is there, however long that takes. Anything else is only an order among
// those that are on their way: tasks that are started again, all of them after a power cut; what is optional; and
// what need only have started, as a plain list of a compose file has it. There it counts as reached when nobody is
// about to bring it. A service that has run is not to stay down because another one does.

import { equal } from '../base/equal.ts'
import { formatTime } from '../base/time.ts'
import {
  type Dependency,
  type DependencyCondition,
  knownDependencies,
} from '../object/dependency.ts'
import type { Service } from '../object/service.ts'
import { isEnded, isWanted, type RestartHistory, slotKey, type Task } from '../object/task.ts'
import type { View } from '../store/view.ts'
import { type ControlPass, oncePerPass } from './controller.ts'

/** For what a task waits. */
export interface Wait {
  /** "waits for db to be healthy": what `service ps` and progress lines show. */
  readonly text: string
  /** It has failed, so that nobody knows whether it will ever be there. */
  readonly isFailing: boolean
}

/** Where a service stands that is not there yet. */
interface DependencyState {
  /** Somebody is about to bring it. */
  readonly isComing: boolean
  readonly isFailing: boolean
  /** What there is to say of it besides. */
  readonly reason?: string
}

/** How long others wait for a task that has yet to be placed, pulled or prepared. */
const patienceMs = 60_000
/** The same for one that is starting, or waits itself: its own health check, or what it waits for, ends that. */
const longPatienceMs = 600_000
/** So many failures in a row, and it is no longer expected. */
const failuresMax = 3
/** How soon to look again where another controller, or a node, has yet to say what became of a task. */
const lookMs = 200

/** A pass changes no other service than its own. */
const dependencyStateOnce = oncePerPass<DependencyState | undefined>()

/** What its service has to wait for; `isAgain` for a version that has run. Undefined: for nothing. */
export function findWait(
  pass: ControlPass,
  { spec }: Pick<Service, 'spec'>,
  isAgain: boolean,
): Wait | undefined {
  const waits = knownDependencies(spec.labels).flatMap((dependency) => {
    const { condition, isOptional } = dependency
    // What its job was to prepare is there since it ran first.
    if (isAgain && condition === 'completed') return []
    const isOrder = isAgain || isOptional
    const key = `${dependency.service} ${condition} ${isOrder}`
    const dependencyState = dependencyStateOnce(pass, key, () =>
      dependencyStateOf(pass, dependency, isOrder),
    )
    if (dependencyState === undefined || findCircle(pass.draft, spec.name, [dependency])) return []
    if (isOrder && !dependencyState.isComing) return []
    const { isFailing, reason } = dependencyState
    const text = `${waitText(dependency)}${reason === undefined ? '' : `, ${reason}`}`
    return [{ text, isFailing: isFailing && !isOrder }]
  })
  return waits.find(({ isFailing }) => isFailing) ?? waits[0]
}

/** "waits for db to be healthy" */
export function waitText({ service, condition }: Dependency): string {
  return `waits for ${service} to ${goals[condition]}`
}

const goals: Readonly<Record<DependencyCondition, string>> = {
  started: 'start',
  healthy: 'be healthy',
  completed: 'complete',
}

/** Services that would wait for each other, the named one first and last; undefined: there are none. */
export function findCircle(
  view: Pick<View, 'named'>,
  name: string,
  dependencies: readonly Dependency[],
): readonly string[] | undefined {
  // Not recursive: there may be thousands in a row.
  const namedBy = new Map<string, string>()
  const found = [{ by: name, dependencies }]
  for (const each of found) {
    for (const { service } of each.dependencies) {
      if (service === name) return [...trailTo(each.by, name, namedBy), name]
      if (namedBy.has(service)) continue
      namedBy.set(service, each.by)
      const labels = view.named('service', service)?.spec.labels ?? {}
      found.push({ by: service, dependencies: knownDependencies(labels) })
    }
  }
  return undefined
}

function trailTo(
  last: string,
  first: string,
  namedBy: ReadonlyMap<string, string>,
): readonly string[] {
  const trail = [last]
  for (let at = last; at !== first; ) {
    at = namedBy.get(at) ?? first
    trail.push(at)
  }
  return trail.reverse()
}

/** Undefined: it is there. For an order, who serves while a newer version is on its way will do. */
function dependencyStateOf(
  pass: ControlPass,
  { service: name, condition }: Dependency,
  isOrder: boolean,
): DependencyState | undefined {
  const service = pass.draft.named('service', name)
  if (service === undefined) {
    return { isComing: false, isFailing: false, reason: 'and there is no such service yet' }
  }
  const tasks = tasksOfNow(pass, service)
  const reached = tasks.filter(
    (task) => hasReached(service, task, condition) && (isOrder || !isAboutToGo(service, task)),
  )
  if (condition === 'completed' ? isComplete(service, tasks, reached) : reached.length > 0) {
    if (condition === 'completed' || reached.some((task) => isCertain(pass, task))) return undefined
    // Its node has been started anew, perhaps, and has not said so yet.
    pass.wake(pass.draft.nowMs + lookMs)
    return { isComing: true, isFailing: false }
  }
  return progressOf(pass, service, tasks)
}

/** Of a job only its present run counts. */
function tasksOfNow({ draft }: ControlPass, { id, job }: Service): readonly Task[] {
  const tasks = draft.tasksOfService(id)
  return job === undefined ? tasks : tasks.filter((task) => task.jobIteration === job.iteration)
}

function hasReached(service: Service, task: Task, condition: DependencyCondition): boolean {
  const { state } = task.status
  const isDone = state === 'complete' && equal(task.spec, service.spec.task)
  if (condition === 'completed') return isDone
  // A job that is through has been there.
  if (service.job !== undefined && isDone) return true
  return (
    isWanted(task) && (state === 'running' || (condition === 'started' && state === 'starting'))
  )
}

/** A migration is not to begin in a database that is being replaced. */
function isAboutToGo({ spec, updateStatus }: Service, task: Task): boolean {
  return updateStatus?.state === 'updating' && !equal(task.spec, spec.task)
}

function isComplete({ spec: { mode } }: Service, tasks: readonly Task[], done: readonly Task[]) {
  const slots = new Set(done.map(slotKey))
  if (mode.type === 'replicated-job') return slots.size >= mode.totalCompletions
  // Nodes that are away, or drained, run a global job when they are back.
  const isPutOff = ({ status: { state }, desiredState }: Task): boolean =>
    state === 'orphaned' || (state === 'shutdown' && desiredState === 'shutdown')
  const isOpen = (task: Task): boolean =>
    !slots.has(slotKey(task)) && !isPutOff(task) && task.desiredState !== 'remove'
  return slots.size > 0 && (mode.type !== 'global-job' || !tasks.some(isOpen))
}

/** False for a task that is said to run by who has not been heard since this leader leads. */
function isCertain({ isHeard }: ControlPass, { nodeId, status }: Task): boolean {
  return isEnded(status.state) || nodeId === undefined || isHeard(nodeId)
}

function progressOf(pass: ControlPass, service: Service, tasks: readonly Task[]): DependencyState {
  const { mode } = service.spec
  if (mode.type === 'replicated' && mode.replicas === 0) {
    return { isComing: false, isFailing: true, reason: 'which has 0 replicas' }
  }
  const { nowMs } = pass.draft
  const until = (atMs: number): DependencyState => {
    if (atMs > nowMs) pass.wake(atMs)
    return { isComing: atMs > nowMs, isFailing: false }
  }
  const { nextRunMs } = service.job ?? {}
  if (nextRunMs !== undefined && tasks.every(({ status }) => status.state === 'complete')) {
    return { isComing: false, isFailing: false, reason: `which runs at ${formatTime(nextRunMs)}` }
  }
  if (tasks.length === 0) return until(service.updatedAtMs + patienceMs)
  // Its own controllers have yet to see that it has ended.
  if (tasks.some(isUndecided) || isBetweenTasks(service, tasks)) return until(nowMs + lookMs)
  const active = tasks.filter((task) => isWanted(task) && !isEnded(task.status.state))
  const untilMs = Math.max(0, ...active.map(activeUntilMs))
  if (untilMs === 0) {
    const [last] = tasks
      .filter(({ status }) => isEnded(status.state) && status.error !== undefined)
      .toSorted((a, b) => b.status.atMs - a.status.atMs)
    const how = active.length === 0 ? 'which has ended' : 'which keeps failing'
    const why = last?.status.error === undefined ? '' : `: ${last.status.error}`
    return { isComing: false, isFailing: true, reason: `${how}${why}` }
  }
  return until(untilMs)
}

function isUndecided(task: Task): boolean {
  const { state } = task.status
  const isDone = state === 'complete' && task.jobIteration !== undefined
  return isWanted(task) && isEnded(state) && !isDone && state !== 'orphaned'
}

/** True for a job that has completed all that it has begun, and has more to do. */
function isBetweenTasks({ spec: { mode } }: Service, tasks: readonly Task[]): boolean {
  if (mode.type !== 'replicated-job') return false
  const done = new Set(tasks.filter(({ status }) => status.state === 'complete').map(slotKey))
  return done.size < mode.totalCompletions && tasks.every((task) => done.has(slotKey(task)))
}

function activeUntilMs({ createdAtMs, status: { state }, hold, restarts }: Task): number {
  const isUnderWay = state === 'starting' || state === 'running' || hold !== undefined
  return expectedUntilMs({ sinceMs: createdAtMs, isUnderWay, restarts })
}

/** Until when others wait for a task, if it need not have come first; 0 for one that keeps failing. */
export function expectedUntilMs(task: {
  readonly sinceMs: number
  readonly isUnderWay: boolean
  readonly restarts: RestartHistory | undefined
}): number {
  if ((task.restarts?.failures ?? 0) >= failuresMax) return 0
  return task.sinceMs + (task.isUnderWay ? longPatienceMs : patienceMs)
}
