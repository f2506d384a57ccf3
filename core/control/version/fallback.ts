// This controller returns a single node to its last good version of a global service, when a new
// version fails there. The node tries again at the next deployment.
//
// An old program can damage data that a newer one has changed. A node therefore falls back only if
//
// 1. the new version has never passed its trial there, and has replaced the old one recently,
// 2. the node has run no newer migration, and
// 3. everything that the old version needs still exists, and has not passed to another service.
//
// The old version is started by an ordinary handover, so the failed task stops first.

import type { NodeId } from '../../base/id.ts'
import { asId } from '../../base/id.ts'
import { isAvailable } from '../../object/node.ts'
import { isOnEachNode } from '../../object/node-scope.ts'
import { scheduleLabel } from '../../object/schedule.ts'
import type { Service } from '../../object/service.ts'
import type { Task } from '../../object/task.ts'
import { mayRun } from '../../object/task.ts'
import { failuresMin } from '../../schedule/restart-policy.ts'
import { isUnhealthy } from '../../spec/lifecycle-labels.ts'
import type { Draft } from '../../store/draft.ts'
import type { View } from '../../store/view.ts'
import type { ControlPass } from '../controller.ts'
import { mayStayOnNode } from '../enforce.ts'
import { putTask } from '../new-tasks.ts'
import { hasEverStarted, isActive, putShutdown, slotsOf, type TaskSlot } from '../slots.ts'
import { isDirty } from '../task-change.ts'
import { isUnderWay, mayFallBack } from '../update-settings.ts'
import { hasCrashed } from './failure.ts'
import { lastGoodTask, lostPartOf, newMsMax } from './last-good.ts'
import { findMigration, latestMigrationsOf } from './migrations.ts'
import { fallbackOn, isFrozenOn, offeredOn, serviceOn } from './node-version.ts'
import type { SlotState } from './slot-state.ts'
import { failingPredecessorOf, slotStateOf } from './slot-state.ts'
import { hasPassedTrial, recheckMs } from './trial.ts'

export function fallBackNodes(pass: ControlPass, stored: Service): void {
  const { draft } = pass
  let service = dropEndedFallbacks(draft, stored)
  if (!mayFallBack(service)) return
  for (const slot of slotsOf(draft.tasksOfService(service.id))) {
    const node = draft.get('node', slot.tasks[0]?.nodeId ?? '')
    if (node === undefined || !isAvailable(node) || service.fallbacks?.[node.id]) continue
    if (isFrozenOn(service, node.id)) continue
    if (
      !slot.tasks.some(
        (task) => isUnhealthy(task) || task.status.state === 'complete' || hasCrashed(task),
      )
    )
      continue
    const offered = offeredOn(draft, service, node.id)
    const state = slotStateOf(draft, service, slot, draft.nowMs)
    // No event marks the time at which a dependency stops excusing an unhealthy task.
    if (state.type === 'failed' && !state.isBlamed && !state.hasProved && !state.wasFailing)
      pass.wake(draft.nowMs + recheckMs)
    // The fallback of another service may have taken back the room in which this version has crashed.
    const isDisplaced =
      state.type === 'blocked' &&
      state.obstacle.type === 'unfit' &&
      !state.isCovered &&
      draft
        .tasksOfNode(node.id)
        .some(({ serviceId }) => draft.get('service', serviceId)?.fallbacks?.[node.id])
    const failedTries = isDisplaced ? state.tries.filter(hasCrashed) : state.failedTries
    const plan = planFallback(draft, offered, { ...state, failedTries }, draft.nowMs)
    if (plan?.type !== 'possible' || !mayStayOnNode(pass, service, plan.failed)) continue
    if (!isDue(offered, state)) continue
    const fallback = {
      failedTaskId: plan.failed.id,
      goodTaskId: plan.good.id,
      sinceIndex: draft.index,
    }
    service = draft.put<Service>({
      ...service,
      fallbacks: { ...service.fallbacks, [node.id]: fallback },
    })
    const restored = serviceOn(draft, service, node.id)
    for (const task of slot.tasks) if (isDirty(restored, task)) putShutdown(pass, task)
    if (slot.active.every((task) => isDirty(restored, task)))
      putTask(pass, restored, { slot: plan.good, desiredState: 'ready' })
  }
}

/**
 * A restarted task that serves is left alone until it fails too. An ordinary service keeps Swarm's rule that
 * an update judges the nodes which take part in it.
 */
function isDue(offered: Service, { type, tries }: SlotState): boolean {
  if (type === 'watching') return false
  if (isOnEachNode(offered.spec.labels)) return true
  const { startedAtMs = 0, completedAtMs = 0 } = offered.updateStatus ?? {}
  const hasTakenPart = tries.some(
    (task) =>
      hasEverStarted(task) && task.createdAtMs >= startedAtMs && task.createdAtMs < completedAtMs,
  )
  return !hasTakenPart && !isUnderWay(offered.updateStatus)
}

export type FallbackPlan =
  | { readonly type: 'possible'; readonly failed: Task; readonly good: Task }
  /** `reason` completes the sentence "The node does not fall back, because ...". */
  | { readonly type: 'blocked'; readonly reason: string }

/** Returns undefined unless the offered version is new on the slot's node, and has failed there. */
export function planFallback(
  view: View,
  offered: Service,
  { slot, failedTries, hasProved }: SlotState,
  nowMs: number,
): FallbackPlan | undefined {
  const { specVersion, updateStatus } = offered
  const isRecent = (task: Task): boolean =>
    task.specVersion >= specVersion ||
    (isActive(task) ? task.status.atMs : task.createdAtMs) >=
      (updateStatus?.startedAtMs ?? Infinity)
  // A rejected task has not run, and its download is retried while the old version serves.
  const hasRun = ({ status, restarts }: Task): boolean =>
    status.state !== 'rejected' || (restarts?.failures ?? 0) >= failuresMin - 1
  const failed = failedTries.findLast((task) => isRecent(task) && hasRun(task))
  const good = lastGoodTask(offered, slot, nowMs)
  if (failed === undefined || good === undefined || hasProved) return undefined
  const first =
    slot.tasks.slice(slot.tasks.indexOf(good)).find((task) => !isDirty(offered, task)) ?? failed
  const migration = findMigration(view, offered, good, first)
  const reason = migration
    ? `it has run the new migration ${migration.serviceName}`
    : lostPartOf(view, offered, good)
  if (reason !== undefined) return { type: 'blocked', reason }
  // The proof may be lost, because a task that is restarted offline forgets how long it had run.
  const sinceMs = isActive(good) ? nowMs : Math.max(good.status.atMs, first.createdAtMs)
  return nowMs - sinceMs > newMsMax ? undefined : { type: 'possible', failed, good }
}

function dropEndedFallbacks(draft: Draft, service: Service): Service {
  // A released leader ignores fallbacks, so the failed version may have been serving for long.
  const isRetry = (task: Task): boolean =>
    task.serviceId === service.id &&
    mayRun(task) &&
    !isDirty(offeredOn(draft, service, task.nodeId), task)
  const kept = withFallbacks(
    service,
    (id) => fallbackOn(draft, service, id) !== undefined && !draft.tasksOfNode(id).some(isRetry),
  )
  if (kept === service) return service
  // Tasks are ordered by their versions, and the node's next task must follow that of its fallback.
  const isBehind = Object.entries(service.fallbacks ?? {}).some(
    ([id, { sinceIndex }]) =>
      !kept.fallbacks?.[id] && draft.get('node', id) && sinceIndex >= service.specVersion,
  )
  return draft.put<Service>(isBehind ? { ...kept, specVersion: draft.index } : kept)
}

/** Returns the service with the fallbacks of only some nodes, or the same object if those are all. */
export function withFallbacks(service: Service, isKept: (nodeId: NodeId) => boolean): Service {
  const { fallbacks = {}, ...rest } = service
  const kept = Object.entries(fallbacks).filter(([id]) => isKept(asId(id)))
  if (kept.length === Object.keys(fallbacks).length) return service
  return kept.length === 0 ? rest : { ...rest, fallbacks: Object.fromEntries(kept) }
}

/** Returns the tasks of a slot that a verdict or a present or future fallback needs. reap.ts keeps them. */
export function evidenceOf(
  view: View,
  service: Service,
  slot: TaskSlot,
  nowMs: number,
): readonly Task[] {
  // The older runs must not displace the last one, or a failed migration would run again.
  if (service.spec.mode.type === 'global-job')
    return service.spec.labels[scheduleLabel]
      ? []
      : [...latestMigrationsOf(slot), ...slot.tasks.slice(-1)]
  const nodeId = slot.tasks[0]?.nodeId
  const offered = offeredOn(view, service, nodeId)
  const failing = failingPredecessorOf(offered, slot)
  const excuse = failing && !slotStateOf(view, service, slot, nowMs).hasProved ? [failing] : []
  if (!mayFallBack(service)) return excuse
  const good = lastGoodTask(offered, slot, nowMs)
  const tries = slot.tasks
    .slice(good ? slot.tasks.indexOf(good) : 0)
    .filter((task) => !isDirty(offered, task))
  const { goodTaskId, failedTaskId } = fallbackOn(view, service, nodeId) ?? {}
  // The offered version is the target of the next fallback. Without its last crash, a loop would look like a slow start.
  const proof = tries.findLast((task) => hasPassedTrial(offered, task, nowMs))
  const crash =
    (slot.active.at(-1)?.restarts?.failures ?? 0) > 0 ? tries.findLast(hasCrashed) : undefined
  const ids = [
    excuse[0]?.id,
    good?.id,
    good && tries[0]?.id,
    proof?.id,
    crash?.id,
    goodTaskId,
    failedTaskId,
  ]
  return slot.tasks.filter(({ id }) => ids.includes(id) || id === slot.tasks.at(-1)?.id)
}
