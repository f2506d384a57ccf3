// This controller halts a rolling update when a dependency of the service has failed. A typical
// dependency is a database migration job. A paused update resumes automatically when the dependency
// is retried. The old tasks keep serving in the meantime.
//
//   updating (new tasks wait) --job failed--> paused, or rolled back --job runs again--> updating
//
// The first deployment of a service is paused in the same way, so that a waiting client learns
// about the failure.

import { isOnEachNode } from '../object/node-scope.ts'
import { isGlobal, type Service } from '../object/service.ts'
import { isWaitingVersion } from '../object/task.ts'
import { attendanceOf } from './absence.ts'
import type { ControlPass } from './controller.ts'
import { tasksIn } from './controller.ts'
import { findWait, type Wait } from './dependencies.ts'
import { hasEverStarted, isActive, unendedOf } from './slots.ts'
import { isDirty } from './task-change.ts'
import { pauseUpdate, stopUpdate } from './update-failure.ts'
import { isUnderWay } from './update-settings.ts'
import { isVersionAtFault, othersDueMs } from './version/judge.ts'
import { slotStatesOf } from './version/slot-state.ts'

/**
 * Halts the service's update if one of its dependencies is failing, and resumes the update when the
 * dependency no longer fails. This is rarely needed, because it concerns only services whose tasks
 * are waiting for dependencies.
 */
export function haltOnFailedDependency(pass: ControlPass, service: Service): void {
  // An older version has no update to halt.
  if (service !== pass.draft.get('service', service.id)) return
  const { updateStatus: status, ...rest } = service
  const tasks = unendedOf(tasksIn(pass, service)).filter(isActive)
  const hasOlderTasks = (): boolean =>
    service.job === undefined && tasks.some((task) => isDirty(service, task))
  const waiting = tasks.filter((task) => isWaitingVersion(task) && !isDirty(service, task))
  const nodeIds =
    isGlobal(service.spec.mode) && waiting.length > 0
      ? waiting.map(({ nodeId }) => nodeId)
      : [undefined]
  const findFailures = (): readonly Wait[] => {
    const all = nodeIds.flatMap((nodeId) => {
      const wait = findWait(pass, service, false, nodeId)
      return wait?.isFailing ? { ...wait, nodeId } : []
    })
    if (all.length === 0 || !isOnEachNode(service.spec.labels)) return all
    const { presentCount, comingCount } = attendanceOf(pass.draft, service)
    const tally = {
      failedCount: all.length,
      slotCount: presentCount + comingCount,
      // The dependency has failed, and the tasks that do not wait for it show that it works elsewhere.
      hasProof:
        all.length < presentCount ||
        slotStatesOf(pass.draft, service, pass.draft.nowMs).some(({ hasProved }) => hasProved),
    }
    const dueMs = all.length === 1 ? othersDueMs(pass.draft, service, all[0]?.nodeId) : -Infinity
    if (dueMs > pass.draft.nowMs) pass.wake(dueMs)
    return dueMs <= pass.draft.nowMs && isVersionAtFault(pass.draft, service, tally)
      ? all
      : all.filter(({ isLocal }) => !isLocal)
  }
  if (status?.isWaiting === true) {
    if (findFailures().length > 0) return
    const { isWaiting: _over, ...before } = status
    const message = 'update in progress'
    pass.draft.put<Service>(
      hasOlderTasks() ? { ...rest, updateStatus: { ...before, state: 'updating', message } } : rest,
    )
    return
  }
  const isOpen = status === undefined || isUnderWay(status) || /completed$/.test(status.state)
  if (!isOpen || waiting.length === 0) return
  // A node that joins or returns after the deployment must not pause it or roll it back for all others.
  const isLate = (): boolean =>
    !isUnderWay(status) &&
    (status !== undefined ||
      tasksIn(pass, service).some((task) => hasEverStarted(task) && !isDirty(service, task)))
  const wait = findFailures().find(({ isLocal }) => !(isLocal && isLate()))
  if (wait === undefined) return
  // A service that is only being scaled up has no update to roll back, so the scale-up is paused
  // instead.
  const stop = isUnderWay(status) || hasOlderTasks() ? stopUpdate : pauseUpdate
  stop(pass, service, { cause: `because it ${wait.text}`, isWaiting: true })
}
