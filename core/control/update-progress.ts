// Reads from the states of its slots how far a rolling update is, and which slots may begin next.

import { defined } from '../base/defined.ts'
import { nsPerMs } from '../base/time.ts'
import { isOnEachNode } from '../object/node-scope.ts'
import type { Service } from '../object/service.ts'
import { isGlobal } from '../object/service.ts'
import type { Task } from '../object/task.ts'
import { isUp } from '../object/task.ts'
import { forTask, usageOf } from '../schedule/node-usage.ts'
import { isAwaitingHealth } from '../spec/lifecycle-labels.ts'
import type { View } from '../store/view.ts'
import { hasNodes } from './absence.ts'
import type { ControlPass } from './controller.ts'
import { hasEverStarted } from './slots.ts'
import { isDirty } from './task-change.ts'
import { isRollingBack, isUnderWay, updateConfigOf } from './update-settings.ts'
import { hasCrashed, hasUnprovedTry, isBlamed, noticeMsMax } from './version/failure.ts'
import type { Verdict } from './version/judge.ts'
import { blamedTaskOf, judgeVersion } from './version/judge.ts'
import { isRefused, wouldTake } from './version/obstacle.ts'
import type { SlotState } from './version/slot-state.ts'
import { isExcusedSlot } from './version/slot-state.ts'
import { needsHealth, trialMsOf, trialStartMs } from './version/trial.ts'

/**
 * - `waiting`: the slot has not had its turn.
 * - `moving`: the slot has its turn, and takes one of the update's places.
 * - `watched`: the slot has left its place to the next one, and its trial goes on.
 * - `done`: the slot has proved the version.
 * - `spent`: the slot has had its turn in vain.
 * - `aside`: a circumstance keeps the slot out of the update.
 */
type Role = 'waiting' | 'moving' | 'watched' | 'done' | 'spent' | 'aside'

export interface Progress {
  readonly slots: readonly { readonly state: SlotState; readonly role: Role }[]
  readonly verdict: Verdict
  /** True if no slot can try the version until a node returns or is prepared. */
  readonly awaitsNode: boolean
}

/** How long no node may fit a new task before the update fails. Other tasks may stop, or a node may join. */
export const placeMsMax = 30_000
/** How long a node that takes a finished update counts against the update's parallelism. */
const lateTurnMsMax = 30_000

export function progressOf(
  pass: ControlPass,
  service: Service,
  all: readonly SlotState[],
): Progress {
  const { draft } = pass
  const states = all.map((state) => withoutNewCheck(pass, service, state))
  const isUnfit = fitsNowhere(draft, states)
  const failedIn = (state: SlotState): Task | undefined => {
    const isRefusal = state.type === 'blocked' && state.obstacle.type === 'unfit'
    if (!isRefusal || !isServing(state) || !(state.slot.number > 0 || isUnfit))
      return failedTaskOf(service, state)
    // A node may still have the pending task of an earlier update to this version.
    const sinceMs = Math.max(state.task.createdAtMs, service.updateStatus?.startedAtMs ?? 0)
    return isDue(pass, sinceMs + placeMsMax) ? state.task : undefined
  }
  const verdict = judgeVersion(draft, service, states, { nowMs: draft.nowMs, failedIn })
  const slots = states.map((state) => {
    const isSpent = isUnderWay(service.updateStatus) && failedIn(state) !== undefined
    return { state, role: isSpent ? 'spent' : roleOf(pass, service, state) } as const
  })
  const awaitsNode = isGlobal(service.spec.mode)
    ? hasNodes(draft, service) && !isUnfit
    : states.some(isAwaitingNode)
  return { slots, verdict, awaitsNode }
}

function isServing({ slot }: SlotState): boolean {
  return slot.active.some(({ status }) => status.state === 'running')
}

/** Reports whether the time has come, and otherwise requests a pass for it. */
function isDue({ draft, wake }: ControlPass, atMs: number): boolean {
  if (atMs > draft.nowMs) wake(atMs)
  return atMs <= draft.nowMs
}

/** As in Swarm, the first failure in a trial counts against an update, even if a restart helps. */
function failedTaskOf(service: Service, state: SlotState): Task | undefined {
  const { state: phase, startedAtMs = 0 } = service.updateStatus ?? {}
  const present = blamedTaskOf(state)
  const type = state.type === 'failed' ? state.failure.type : undefined
  // A rollback must go on, because the old version has always stored its data there.
  if (type === 'data') return phase === 'updating' ? present : undefined
  // Outside a fleet, a crash after the trial is left to the restart policy.
  const isLate = state.hasProved && type !== 'unhealthy' && !isOnEachNode(service.spec.labels)
  const tasks = [...(state.wasFailing ? [] : state.failedTries), isLate ? undefined : present]
  // The failures of an earlier attempt count only if the slot does not try again.
  return tasks.find((task) => task && (task.createdAtMs >= startedAtMs || task === state.task))
}

/** Reports whether no node, present or absent, can take a global service's new tasks. */
function fitsNowhere(view: View, states: readonly SlotState[]): boolean {
  const task = states.find(({ type }) => type === 'blocked')?.task
  if (task === undefined || task.slot > 0) return false
  return states.every((state) => {
    if (state.type !== 'absent') return state.type === 'blocked' && state.obstacle.type === 'unfit'
    const node = view.get('node', state.task.nodeId ?? '')
    const there = { ...task, ...defined({ nodeId: node?.id }), desiredState: 'ready' } as const
    return node === undefined || !wouldTake(view, forTask(usageOf(view, node), there), there)
  })
}

/** Judges a task by its running time alone, if the update does not wait for its health check. */
function withoutNewCheck(pass: ControlPass, service: Service, state: SlotState): SlotState {
  const { task, slot } = state
  const isChecking = isUp(task) && !isDirty(service, task) && isAwaitingHealth(task.status.message)
  if (!isChecking || state.type === 'absent' || needsHealth(service, task, slot.tasks)) return state
  const hasProved = isDue(pass, (task.status.runningSinceMs ?? 0) + trialMsOf(service))
  const failedTries = state.failedTries.filter((each) => each !== task)
  return { ...state, type: hasProved ? 'proved' : 'watching', hasProved, failedTries }
}

function roleOf(pass: ControlPass, service: Service, state: SlotState): Role {
  const { slot, task, hasProved } = state
  const isOld = isDirty(service, task)
  if (state.type === 'absent')
    return hasProved ? 'done' : slot.number > 0 && isOld ? 'waiting' : 'aside'
  if (
    isExcusedSlot(state, pass.draft.nowMs) &&
    (state.isCovered || state.wasFailing || !hasReplaced(service, state))
  )
    return 'aside'
  if (isOld) return 'waiting'
  if (hasHadTurn(pass, service, state)) return 'spent'
  if (
    state.type === 'blocked' &&
    state.obstacle.type !== 'room' &&
    isRefused(task) &&
    !isServing(state)
  )
    return 'aside'
  // A crash may yet count, once it is clear that no dependency has caused it.
  const isUndecided = (each: Task): boolean =>
    hasCrashed(each) &&
    !isBlamed(pass.draft, each, pass.draft.nowMs) &&
    !isDue(pass, each.updatedAtMs + noticeMsMax)
  if (slot.active.length > 1 || state.tries.some(isUndecided)) return 'moving'
  if (hasProved) return 'done'
  if (slot.active.length === 0) return 'spent'
  return hasLeftPlace(pass, service, state) ? 'watched' : 'moving'
}

/** As in Swarm, a slot stops counting against `parallelism` once its new task has served for the update's delay. */
export function hasLeftPlace(
  pass: ControlPass,
  service: Service,
  { type, task }: SlotState,
): boolean {
  if (type !== 'watching') return false
  const startMs = Math.min(
    trialStartMs(task),
    isAwaitingHealth(task.status.message) ? (task.status.runningSinceMs ?? 0) : Infinity,
  )
  return isDue(pass, startMs + updateConfigOf(service).delayNs / nsPerMs)
}

/** Reports whether this update has taken the slot's old task away. From then on, no circumstance excuses the slot. */
function hasReplaced({ updateStatus }: Service, { tries, isCovered }: SlotState): boolean {
  const { startedAtMs = 0 } = updateStatus ?? {}
  return !isCovered && tries.some((task) => task.createdAtMs >= startedAtMs && hasEverStarted(task))
}

/** Reports whether a replica can prove the version only after a node has returned. */
function isAwaitingNode(state: SlotState): boolean {
  return state.type === 'absent' || (state.type === 'blocked' && state.obstacle.type === 'absence')
}

/**
 * Reports whether a node that takes a finished update has used up its turn. Whatever keeps its new
 * task from running must not hold up the other nodes that return.
 */
function hasHadTurn(
  pass: ControlPass,
  service: Service,
  { slot, tries: [first] }: SlotState,
): boolean {
  if (slot.number > 0 || first === undefined || isUnderWay(service.updateStatus)) return false
  return isDue(pass, first.createdAtMs + lateTurnMsMax + updateConfigOf(service).delayNs / nsPerMs)
}

export function countOf({ slots }: Progress, role: Role): number {
  return slots.filter((each) => each.role === role).length
}

/** Returns how many more slots may begin now. */
export function roomOf(service: Service, progress: Progress): number {
  const { parallelism } = updateConfigOf(service)
  return parallelism === 0 ? Infinity : parallelism - countOf(progress, 'moving')
}

/**
 * A version starts where it has failed before, so that a repetition does not spread the damage. The slots that serve
 * come last, and always do so in a rollback.
 */
export function inTurn(service: Service, waiting: readonly SlotState[]): readonly SlotState[] {
  const rankOf = (state: SlotState): number => {
    if (!isRollingBack(service) && hasUnprovedTry(service, state.slot.tasks)) return 0
    return state.slot.active.some((task) => trialStartMs(task) < Infinity) ? 2 : 1
  }
  return waiting.toSorted((a, b) => rankOf(a) - rankOf(b))
}
