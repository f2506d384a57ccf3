// Counts how many more boxes may try a version. No other node serves a box's clients, so one box begins, and
// each box that passes its trial lets four more try. `parallelism` limits those of them that are still switching.

import { minuteMs } from '../../base/time.ts'
import { fullUpdate } from '../../object/defaults.ts'
import type { Node } from '../../object/node.ts'
import { eachNodeParallelism } from '../../object/node-scope.ts'
import { scheduleLabel } from '../../object/schedule.ts'
import type { Service } from '../../object/service.ts'
import type { Task } from '../../object/task.ts'
import { isEnded } from '../../object/task.ts'
import type { View } from '../../store/view.ts'
import { isPresent, nodesOfAny } from '../absence.ts'
import type { ControlPass } from '../controller.ts'
import { hasEverStarted, tasksOn } from '../slots.ts'
import { hasLeftPlace } from '../update-progress.ts'
import { forwardConfigOf, isHalted } from '../update-settings.ts'
import { hasCrashed } from '../version/failure.ts'
import { blamedTaskOf, judgeVersion } from '../version/judge.ts'
import { isHeldOn } from '../version/node-version.ts'
import { isExcusedSlot, type SlotState, slotStatesOf } from '../version/slot-state.ts'
import { trialMsOf } from '../version/trial.ts'
import { hasRunOn } from './running.ts'

/** Each box that has proved the version lets this many others try it. */
const waveFactor = 4
/** The first box may hang or go silent, and must not hold up all others for longer. */
const firstTurnMsMax = 2 * minuteMs

export interface Wave {
  /** The number of boxes that may be on trial together. */
  readonly size: number
  readonly trialCount: number
  /** The boxes on trial that count against `parallelism`. */
  readonly movingCount: number
  readonly hasProof: boolean
  /** True if the version is at fault, so that no further box may get it. */
  readonly hasFailed: boolean
}

/** Returns the wave of the service's newest spec. */
export function waveOf(pass: ControlPass, service: Service): Wave {
  const { draft, wake } = pass
  const { nowMs } = draft
  const { spec, updateStatus, hold } = service
  const isPaused = isHalted(updateStatus)
  // An old migration often rejects a newer schema, and must not stop a rollback.
  if ((hold?.isRollback && service.job) || spec.labels[scheduleLabel])
    return { size: Infinity, trialCount: 0, movingCount: 0, hasProof: true, hasFailed: isPaused }
  const states = slotStatesOf(draft, service, nowMs)
  // A job gets its retries, whereas the first crash of a service counts.
  const failedIn = (state: SlotState): Task | undefined =>
    blamedTaskOf(state) ??
    (service.job || state.hasProved || state.wasFailing ? undefined : state.failedTries[0])
  const verdict = judgeVersion(draft, service, states, { nowMs, failedIn })
  wake(verdict.untilMs)
  const stateOn = new Map(states.map((state) => [state.task.nodeId, state]))
  const onTrial = nodesOfAny(draft, [spec]).filter((node) => {
    const state = stateOn.get(node.id)
    if (node.spec.availability === 'drain' || isHeldOn(draft, service, node.id)) return false
    if (state?.hasProved || state?.wasFailing || (state && failedIn(state))) return false
    // A box that has gone silent since its admission may have been cut off by the version.
    if (state === undefined || state.type === 'absent')
      return node.status.state === 'ready' || hasRunOn(draft, service, node.id)
    if (state.type === 'blocked' && state.excusedAtMs > nowMs) wake(state.excusedAtMs)
    return !isExcusedSlot(state, nowMs) || state.tries.some(hasEverStarted)
  })
  const moving = onTrial.filter((node) => {
    const state = stateOn.get(node.id)
    // A good version has not cut the box off, and the other boxes must not keep a bad one until that box returns.
    if (hold?.isRollback && !isPresent(node)) return false
    return state === undefined || !hasLeftPlace(pass, service, state)
  })
  const provedCount = states.filter((state) => state.hasProved && !failedIn(state)).length
  const beganMs = Math.min(
    ...onTrial.map(({ id }) => stateOn.get(id)?.tries[0]?.createdAtMs ?? Infinity),
  )
  const slowAtMs = beganMs + firstTurnMsMax + trialMsOf(service)
  if (provedCount === 0 && slowAtMs > nowMs) wake(slowAtMs)
  // A wave of two must not grow by a third box when one of the two has failed.
  const firstSize = slowAtMs <= nowMs && verdict.failed.length === 0 ? 2 : 1
  const isAtFault =
    verdict.type === 'failed' && forwardConfigOf(service).failureAction !== 'continue'
  return {
    size: Math.max(firstSize, waveFactor * provedCount),
    trialCount: onTrial.length,
    movingCount: moving.length,
    hasProof: provedCount > 0,
    hasFailed: isPaused || isAtFault,
  }
}

/**
 * Returns the smallest `parallelism` of the changed services, or Infinity if all of them ask for no waves. A job
 * cannot have update settings, so it takes those of its stack.
 */
export function parallelismOf(changed: readonly Service[], all: readonly Service[]): number {
  const [own, others] = [changed, all].map((each) => each.filter(({ job }) => job === undefined))
  const limits = (own?.length ? own : (others ?? [])).map(
    ({ spec, hold }) =>
      fullUpdate(hold?.isRollback ? spec.rollback : spec.update).parallelism || Infinity,
  )
  return limits.length === 0 ? eachNodeParallelism : Math.min(...limits)
}

/** Reports whether a task of the service has crashed on the box, or is still starting or stopping there. */
export function isTroubled(view: View, service: Service, { id }: Node): boolean {
  const isChanging = ({ status: { state }, desiredState }: Task): boolean =>
    !isEnded(state) && state !== desiredState
  return tasksOn(view, service, id).some((task) => hasCrashed(task) || isChanging(task))
}
