// Update: brings the tasks of a service to its newest spec, a few at a time, and stops, goes on or
// goes back when they fail. All it knows stands in the service and its tasks, so a new leader
// carries on in the middle.
//
//   (spec changed) -> updating -> completed
//                        |-> paused (failure action pause)
//                        |-> rollback_started -> rollback_completed
//                                     |-> rollback_paused

import { nsPerMs } from '../base/time.ts'
import { fullUpdate } from '../object/defaults.ts'
import type { Service, UpdateConfig, UpdateStatus } from '../object/service.ts'
import { isEnded, type Task } from '../object/task.ts'
import { matchesNode, parseConstraints } from '../spec/constraint.ts'
import type { ControlPass } from './controller.ts'
import { takesNewTasks } from './global.ts'
import {
  isDirty,
  isRoomBehind,
  isTaskChange,
  isWithoutPlace,
  putShutdown,
  putTask,
  slotsOf,
  type TaskSlot,
} from './slots.ts'
import { putSpec, withoutTakenHosts } from './spec-change.ts'
import {
  monitorMsOf,
  nextStateOf,
  retryAtMs,
  servingOf,
  updateConfigOf,
} from './update-settings.ts'

interface Progress {
  /** Slots whose task is of an older spec and that no new one has taken yet. */
  readonly waiting: readonly TaskSlot[]
  /** Slots that are changing hands, or whose new task has not run for the delay. */
  readonly moving: readonly TaskSlot[]
  /** A task of the newest spec that ended within the monitoring time, per slot. */
  readonly failed: readonly Task[]
  /** Tasks of slots of which nobody knows yet whether the newest spec works there. */
  readonly watched: readonly Task[]
  /** Tasks of the newest spec that find no node, and replace nobody who works: they hold nothing up. */
  readonly placeless: readonly Task[]
  readonly slotCount: number
}

/** How long a new task may look for a node beside one that works: others may just be leaving, or coming back. */
const placeMsMax = 30_000
/** The same where the one that works will make room for it, when it is its turn. */
const turnMsMax = 300_000

/** One pass of the roll-out. Reads the service from the draft: a controller before may have written. */
export function updateTasks(pass: ControlPass, service: Service): void {
  // A job is not rolled out: it runs anew.
  if (service.job !== undefined) return
  const status = service.updateStatus
  if (status?.state === 'paused' || status?.state === 'rollback_paused') return
  const config = updateConfigOf(service)
  const slots = keepFitting(pass, service).filter((slot) => isThere(pass, service, slot))
  // Mostly so. To ask further would bring a second look at each new task.
  if (!isUnderWay(status) && !slots.some((slot) => isWaiting(service, slot))) return
  const progress = progressOf(pass, { service, slots, config })
  if (isUnderWay(status) && config.failureAction !== 'continue' && isOverRatio(progress, config)) {
    stopUpdate(pass, service, { cause: causeOf(progress) })
    return
  }
  if (progress.waiting.length === 0 && progress.moving.length === 0) {
    if (isUnderWay(status)) completeUpdate(pass, service, progress)
    return
  }
  if (progress.waiting.length === 0) return
  // What is left over when an update is done (a node that was away, a slot that failed) is made up for quietly.
  const current = status === undefined ? startUpdate(pass, service) : service
  const room = config.parallelism === 0 ? Infinity : config.parallelism - progress.moving.length
  let begun = 0
  for (const slot of progress.waiting) {
    if (begun >= room) break
    if (isResting(pass, current, slot)) continue
    beginSlot(pass, current, slot)
    begun++
  }
}

/**
 * Back to a spec that still serves, by a rollback or a correction: what was to replace it is not needed. Returns the
 * slots without it.
 */
function keepFitting(pass: ControlPass, service: Service): readonly TaskSlot[] {
  const slots = slotsOf(pass.draft.tasksOfService(service.id))
  const needless = slots.flatMap(({ active }) => {
    const isFitting = (task: Task): boolean =>
      task.status.state === 'running' && !isDirty(service, task)
    const last = active.findLastIndex(isFitting)
    return last < 0 ? [] : active.slice(last + 1).filter((task) => isDirty(service, task))
  })
  if (needless.length === 0) return slots
  for (const task of needless) putShutdown(pass, task)
  return slotsOf(pass.draft.tasksOfService(service.id))
}

/** True while tasks are being brought to a new spec, or back to an old one. */
export function isUnderWay(status: UpdateStatus | undefined): boolean {
  return status?.state === 'updating' || status?.state === 'rollback_started'
}

function newestOf({ active, tasks }: TaskSlot): Task | undefined {
  return active.at(-1) ?? tasks.at(-1)
}

/** True for a slot that the newest spec has not come to. */
function isWaiting(service: Service, slot: TaskSlot): boolean {
  const newest = newestOf(slot)
  return newest !== undefined && isDirty(service, newest)
}

function progressOf(
  pass: ControlPass,
  {
    service,
    slots,
    config,
  }: {
    readonly service: Service
    readonly slots: readonly TaskSlot[]
    readonly config: Required<UpdateConfig>
  },
): Progress {
  const waiting: TaskSlot[] = []
  const moving: TaskSlot[] = []
  const failed: Task[] = []
  const watched: Task[] = []
  const placeless: Task[] = []
  const sinceMs = service.updateStatus?.startedAtMs ?? 0
  for (const slot of slots) {
    const newest = newestOf(slot)
    if (newest === undefined) continue
    const failure = slot.tasks.find(
      (task) =>
        task.createdAtMs >= sinceMs &&
        !isDirty(service, task) &&
        (hasFailed(task, config) || (task.status.state === 'complete' && isDirty(service, newest))),
    )
    if (failure !== undefined) {
      failed.push(failure)
      // It was tried, and the failure is allowed for: the update goes on to the others.
      if (isUnderWay(service.updateStatus)) continue
    }
    if (isDirty(service, newest)) waiting.push(slot)
    else if (isPlaceless(pass, newest)) {
      const isAlone = slot.active.every(({ status }) => status.state !== 'running')
      const others = slot.active.filter((task) => task !== newest)
      const isInTurn = isRoomBehind(pass, others, newest)
      const untilMs = newest.createdAtMs + (isInTurn ? turnMsMax : placeMsMax)
      if (isAlone) placeless.push(newest)
      else if (untilMs <= pass.draft.nowMs) failed.push(newest)
      else {
        pass.wake(untilMs)
        moving.push(slot)
      }
    } else if (slot.active.length > 1) moving.push(slot)
    // What ends later than that is started again by its policy, which may go on for ever.
    else if (
      slot.tasks.some((task) => task.createdAtMs >= sinceMs && hasProved(pass, task, config))
    )
      continue
    else if (isUnsettled(pass, newest, sinceMs, config)) moving.push(slot)
    else watched.push(...slot.tasks.filter((task) => task.createdAtMs >= sinceMs))
  }
  return { waiting, moving, failed, watched, placeless, slotCount: slots.length }
}

/** One that is held back has a node to come; it only waits for its time. */
function isPlaceless(pass: ControlPass, task: Task): boolean {
  return task.isHeldBack !== true && !isEnded(task.status.state) && isWithoutPlace(pass, task)
}

/** A global service's slot is its node: one that takes no tasks now gets the new version when it does. */
function isThere(pass: ControlPass, { spec }: Service, { number, tasks }: TaskSlot): boolean {
  if (number > 0) return true
  const nodeId = tasks.at(-1)?.nodeId
  const node = nodeId === undefined ? undefined : pass.draft.get('node', nodeId)
  const constraints = parseConstraints(spec.task.placement?.constraints ?? [])
  return node !== undefined && takesNewTasks(node) && matchesNode(constraints, node)
}

/** True for a task of this update that does not run yet, or not yet for as long as the delay. */
export function isUnsettled(
  pass: ControlPass,
  task: Task,
  sinceMs: number,
  config: Required<UpdateConfig>,
): boolean {
  if (task.createdAtMs < sinceMs || isEnded(task.status.state)) return false
  if (task.status.state !== 'running') return true
  const settledAtMs = (task.status.runningSinceMs ?? task.status.atMs) + config.delayNs / nsPerMs
  if (settledAtMs <= pass.draft.nowMs) return false
  pass.wake(settledAtMs)
  return true
}

/** True if the task has run, or had when it ended, for longer than the monitoring time. */
function hasProved(pass: ControlPass, { status }: Task, config: Required<UpdateConfig>): boolean {
  const { state, atMs, runningSinceMs } = status
  const untilMs = isEnded(state) ? atMs : pass.draft.nowMs
  return runningSinceMs !== undefined && untilMs - runningSinceMs > monitorMsOf(config)
}

/** True if the task ended, not at our wish, before it had run for the monitoring time. */
function hasFailed(task: Task, config: Required<UpdateConfig>): boolean {
  const { state, atMs, runningSinceMs } = task.status
  const isFailure =
    state === 'failed' ||
    state === 'rejected' ||
    (state === 'complete' && (task.spec.restart?.condition ?? 'any') === 'any')
  return isFailure && atMs - (runningSinceMs ?? atMs) <= monitorMsOf(config)
}

function isOverRatio(progress: Progress, config: Required<UpdateConfig>): boolean {
  if (progress.failed.length === 0) return false
  return progress.failed.length / Math.max(1, progress.slotCount) > config.maxFailureRatio
}

function startUpdate(pass: ControlPass, service: Service): Service {
  return pass.draft.put<Service>({
    ...service,
    updateStatus: {
      state: 'updating',
      startedAtMs: pass.draft.nowMs,
      message: 'update in progress',
    },
  })
}

/** A slot whose new task failed is tried again, later and later. */
function isResting(pass: ControlPass, service: Service, slot: TaskSlot): boolean {
  const sinceMs = service.updateStatus?.startedAtMs ?? 0
  const tries = slot.tasks.filter((task) => task.createdAtMs >= sinceMs && !isDirty(service, task))
  const atMs = retryAtMs(tries)
  if (atMs <= pass.draft.nowMs) return false
  pass.wake(atMs)
  return true
}

function beginSlot(pass: ControlPass, service: Service, slot: TaskSlot): void {
  const last = slot.tasks.at(-1)
  putTask(pass, service, {
    slot: { slot: slot.number, ...(last?.nodeId === undefined ? {} : { nodeId: last.nodeId }) },
    desiredState: nextStateOf(service),
  })
  // One that finds no node says nothing that would bring the next look.
  pass.wake(pass.draft.nowMs)
}

/** Completes the update once the last new task has been watched for the monitoring time. */
function completeUpdate(pass: ControlPass, service: Service, progress: Progress): void {
  const { failed, watched, placeless } = progress
  const sinceMs = service.updateStatus?.startedAtMs ?? 0
  const lastMs = Math.max(sinceMs, ...watched.map((task) => task.status.runningSinceMs ?? sinceMs))
  const doneMs = lastMs + monitorMsOf(updateConfigOf(service))
  if (doneMs > pass.draft.nowMs) {
    pass.wake(doneMs)
    return
  }
  const isRollback = service.updateStatus?.state === 'rollback_started'
  const left = [
    ...(failed.length === 0 ? [] : [`${failed.length} tasks that failed`]),
    ...(placeless.length === 0 ? [] : [`${placeless.length} tasks that find no node`]),
  ].join(' and ')
  pass.draft.put<Service>({
    ...service,
    updateStatus: {
      ...service.updateStatus,
      state: isRollback ? 'rollback_completed' : 'completed',
      completedAtMs: pass.draft.nowMs,
      message: `${isRollback ? 'rollback' : 'update'} completed${left === '' ? '' : `, but for ${left}: service ps says why`}`,
    },
  })
}

function causeOf({ failed: [first] }: Progress): string {
  const { state, error = '' } = first?.status ?? {}
  const what =
    state === 'pending'
      ? `because task ${first?.id} finds no node`
      : `due to failure or early termination of task ${first?.id ?? ''}`
  return error === '' ? what : `${what}: ${error}`
}

interface StopReason {
  readonly cause: string
  /** For another service. */
  readonly isWaiting?: boolean
}

/** Pauses, or goes back to the last spec that was healthy. */
export function stopUpdate(pass: ControlPass, service: Service, reason: StopReason): void {
  const isRollback = service.updateStatus?.state === 'rollback_started'
  const target = rollbackTarget(service)
  const action = fullUpdate(service.spec.update).failureAction
  if (isRollback || action !== 'rollback' || target === undefined) {
    pauseUpdate(pass, service, reason)
    return
  }
  endTrials(pass, service)
  const spec = withoutTakenHosts(pass.draft, service, target)
  const rolled = putSpec(pass.draft, { service, spec, previousSpec: undefined })
  pass.draft.put<Service>({
    ...rolled,
    updateStatus: {
      state: 'rollback_started',
      startedAtMs: pass.draft.nowMs,
      message: `update rolled back ${reason.cause}`,
    },
  })
  pass.wake(pass.draft.nowMs)
}

/** Pauses, whatever the failure action is. */
export function pauseUpdate(
  pass: ControlPass,
  service: Service,
  { cause, isWaiting = false }: StopReason,
): void {
  const isRollback = service.updateStatus?.state === 'rollback_started'
  const isOwnWord = isRollback && updateConfigOf(service).failureAction === 'rollback'
  pass.draft.put<Service>({
    ...service,
    updateStatus: {
      ...service.updateStatus,
      state: isRollback ? 'rollback_paused' : 'paused',
      message: `${isOwnWord ? 'rollback' : 'update'} paused ${cause}`,
      ...(isWaiting ? { isWaiting } : {}),
    },
  })
}

/**
 * Ends what has failed elsewhere, where somebody else still serves. At once: by the rollback's own monitoring time it
 * may count as proved.
 */
function endTrials(pass: ControlPass, service: Service): void {
  for (const { active } of slotsOf(pass.draft.tasksOfService(service.id))) {
    const serving = servingOf(service, active, pass.draft.nowMs)
    if (serving === undefined || !isDirty(service, serving)) continue
    for (const task of active) if (!isDirty(service, task)) putShutdown(pass, task)
  }
}

/** The last spec that was healthy, else the previous one; never the one that is failing. */
function rollbackTarget(service: Service): Service['spec'] | undefined {
  return [service.healthySpec, service.previousSpec].find(
    (spec) => spec !== undefined && isTaskChange(service.spec, spec),
  )
}
