// Judges a version of a service from the states of its slots. The update, the stack's rollout and the record
// of the last good version differ only in which failures they count.

import type { NodeId } from '../../base/id.ts'
import { fullUpdate } from '../../object/defaults.ts'
import { namespaceLabel } from '../../object/name-scope.ts'
import { isOnEachNode } from '../../object/node-scope.ts'
import type { Service } from '../../object/service.ts'
import { isGlobal } from '../../object/service.ts'
import type { Task } from '../../object/task.ts'
import { servicesOfStack } from '../../store/stack-history.ts'
import type { View } from '../../store/view.ts'
import { attendanceOf, nodesOfAny } from '../absence.ts'
import { lateBootMsMax } from '../dropouts.ts'
import { updateConfigOf } from '../update-settings.ts'
import { holdsNodes, isOutsidePilot } from './node-version.ts'
import { isDownloading, isExcusedSlot, isProof, type SlotState } from './slot-state.ts'

/** The share of a fleet's nodes that may fail, unless the service sets `max_failure_ratio`. */
const failureRatioDefault = 0.1

export interface Policy {
  readonly nowMs: number
  /** Returns the task for which a slot counts against the version. The default is `blamedTaskOf`. */
  readonly failedIn?: (state: SlotState) => Task | undefined
}

export interface Verdict {
  /**
   * - `failed`: so many slots have failed that the version is to blame.
   * - `good`: a slot has proved the version, and all others have too, have failed or are excused.
   * - `absent`: nothing can be said until a node returns.
   */
  readonly type: 'failed' | 'good' | 'absent' | 'open'
  /** One task of each slot that counts against the version. */
  readonly failed: readonly Task[]
  /** The time at which the verdict may change although no task does. */
  readonly untilMs: number
}

/** Returns the task that shows a present failure of the version. */
export function blamedTaskOf(state: SlotState): Task | undefined {
  return state.type === 'failed' && state.isBlamed ? state.failure.task : undefined
}

export function judgeVersion(
  view: View,
  service: Service,
  states: readonly SlotState[],
  { nowMs, failedIn = blamedTaskOf }: Policy,
): Verdict {
  const judged = states.map((state) => ({ state, task: failedIn(state) }))
  const failed = judged.flatMap(({ task }) => task ?? [])
  const others = judged.flatMap(({ state, task }) => (task === undefined ? state : []))
  const counted = others.filter((state) => !isExcusedSlot(state, nowMs))
  const hasProof = others.some(isProof)
  const held = holdsNodes(service) ? attendanceOf(view, service) : undefined
  const { comingCount = 0, absentCount = 0 } = held ?? {}
  // A node that is still downloading will try the version, so the first failure must not decide alone.
  const slowCount =
    others.filter((state) => isExcusedSlot(state, nowMs) && isDownloading(state)).length +
    (held?.downloadingCount ?? 0)
  const remainingCount = comingCount + slowCount + (held?.delayedCount ?? 0)
  const hopeless = remainingCount === 0 ? failuresEverywhere(states) : []
  const slotCount = isGlobal(service.spec.mode)
    ? failed.length + counted.length + comingCount + (hasProof ? 0 : slowCount)
    : states.length
  const [doubtful] = failed.length === 1 && !hasProof ? failed : hopeless
  const untilMs = doubtful ? othersDueMs(view, service, doubtful.nodeId) : -Infinity
  if (untilMs > nowMs) return { type: 'open', failed, untilMs }
  if (hopeless.length > 0) return { type: 'failed', failed: hopeless, untilMs: Infinity }
  const verdict = { failed, untilMs: Infinity }
  // The first failures of a job without waves may precede its first success.
  const mayWork = hasProof || (service.job !== undefined && counted.length > 0)
  if (isVersionAtFault(view, service, { failedCount: failed.length, slotCount, hasProof: mayWork }))
    return { ...verdict, type: 'failed' }
  const isAbsent = (state: SlotState): boolean =>
    state.type === 'absent' || (state.type === 'blocked' && state.obstacle.type === 'absence')
  const open = counted.filter(({ type }) => type !== 'proved')
  if (comingCount > 0) return { ...verdict, type: 'open' }
  if (hasProof && open.length === 0) return { ...verdict, type: 'good' }
  const isAwaited = (others.some(isAbsent) || absentCount > 0) && open.every(isAbsent)
  return { ...verdict, type: isAwaited ? 'absent' : 'open' }
}

/** The failures of the previous version excuse a box only while another box could show that the new version works. */
function failuresEverywhere(states: readonly SlotState[]): readonly Task[] {
  const present = states.filter(({ type }) => type !== 'absent')
  const tasks = present.flatMap((state) => {
    if (state.type !== 'failed' || !state.wasFailing) return []
    return state.failure.type === 'rejected' ? state.failure.task : state.failedTries.slice(-1)
  })
  return tasks.length === present.length && !states.some(isProof) ? tasks : []
}

/** Returns the time until which a failure on this node alone decides nothing, because other boxes may be about to return. */
export function othersDueMs(view: View, service: Service, nodeId: NodeId | undefined): number {
  if (!isOnEachNode(service.spec.labels) || attendanceOf(view, service).absentCount === 0)
    return -Infinity
  const node = view.get('node', nodeId ?? '')
  if (node === undefined) return -Infinity
  if (node.status.state !== 'ready') return Infinity
  const lostMs = nodesOfAny(view, [service.spec])
    .filter(({ id, spec }) => spec.availability === 'active' && !isOutsidePilot(view, service, id))
    .map(({ status }) => status.downAtMs ?? 0)
  return Math.max(node.updatedAtMs, ...lostMs) + lateBootMsMax
}

export interface Tally {
  readonly failedCount: number
  /** The slots that have tried the version or could try it, including the failed ones. */
  readonly slotCount: number
  /** True if another slot has proved the version. */
  readonly hasProof: boolean
}

/** Reports whether so many slots have failed that the version is to blame, and not their nodes. */
export function isVersionAtFault(view: View, service: Service, tally: Tally): boolean {
  const { failedCount, slotCount, hasProof } = tally
  const share = failedCount / Math.max(1, slotCount)
  const { maxFailureRatio } = updateConfigOf(service)
  if (!isOnEachNode(service.spec.labels)) return share > maxFailureRatio
  // Otherwise, a version that works nowhere would be tried on one node after the other.
  if (!hasProof && (share >= 1 || failedCount > 1)) return true
  // A job cannot have update settings, so it takes those of its stack.
  const others = service.job ? servicesOfStack(view, service.spec.labels[namespaceLabel] ?? '') : []
  const ratio = Math.max(
    maxFailureRatio,
    ...others.map(({ spec }) => fullUpdate(spec.update).maxFailureRatio),
  )
  return failedCount > 1 && share > (ratio || failureRatioDefault)
}
