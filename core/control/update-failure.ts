// Pauses an update that has failed, or rolls it back.

import type { Service } from '../object/service.ts'
import type { Task } from '../object/task.ts'
import { formatPaused, formatRolledBack } from '../object/update-message.ts'
import { outsideDataFailure } from '../schedule/outside-data.ts'
import { isUnhealthy } from '../spec/lifecycle-labels.ts'
import { allProtections, protectionWarnings, withProtections } from '../spec/protections.ts'
import type { ControlPass } from './controller.ts'
import { tasksIn } from './controller.ts'
import { holdBoxes } from './fleet/holds.ts'
import { isOfFleet } from './fleet/records.ts'
import { restoredImageIds } from './images/image-ids.ts'
import { withImageRollback } from './images/image-rollback.ts'
import { hasLostClaims } from './rollback-claims.ts'
import { withLoginFor } from './rollback-login.ts'
import { putShutdown, slotsOf } from './slots.ts'
import { putSpec, withoutTakenHosts } from './spec-change.ts'
import { isDirty, isTaskChange } from './task-change.ts'
import { forwardConfigOf, updateConfigOf } from './update-settings.ts'
import { servingOf } from './version/trial.ts'

interface StopReason {
  readonly cause: string
  /** The tasks whose failure has stopped the update. */
  readonly failed?: readonly Task[]
  /** True if the update stopped because it is waiting for another service. */
  readonly isWaiting?: boolean
}

/** Pauses the update or rolls it back to the last healthy spec, depending on the failure action. */
export function stopUpdate(pass: ControlPass, service: Service, reason: StopReason): void {
  const isRollback = service.updateStatus?.state === 'rollback_started'
  const target = rollbackTarget(pass, service)
  const action = forwardConfigOf(service).failureAction
  if (isRollback || action !== 'rollback' || target === undefined) {
    pauseUpdate(pass, service, reason)
    return
  }
  endTrials(pass, service)
  // Only a user may remove a protection or restore a weaker one.
  const spec = withProtections(withoutTakenHosts(pass.draft, service, target), service.spec, {
    kinds: allProtections,
  })
  const { cause, failed = [] } = reason
  const rolled = putSpec(pass.draft, {
    service: withImageRollback(
      { ...withLoginFor(service, spec), ...restoredImageIds(service, spec) },
      {
        target: spec,
        isRejected: failed.some(
          (task) =>
            isUnhealthy(task) ||
            outsideDataFailure(service, task) !== undefined ||
            ['failed', 'complete'].includes(task.status.state),
        ),
        failure: { atMs: pass.draft.nowMs, reason: cause },
      },
    ),
    spec,
    previousSpec: undefined,
    unattended: service.unattended,
  })
  // The labels of Traefik and Caddy depend on each other, so their guards cannot be carried over.
  const losses = protectionWarnings(service.spec, spec, ['access']).slice(0, 1)
  const returning = pass.draft.put<Service>({
    ...rolled,
    ...(losses.length > 0 && { losses }),
    updateStatus: {
      state: 'rollback_started',
      startedAtMs: pass.draft.nowMs,
      message: formatRolledBack(cause),
    },
  })
  if (isOfFleet(spec)) holdBoxes(pass.draft, [returning], { type: 'repair', before: [service] })
  pass.wake(pass.draft.nowMs)
}

/** Pauses the update, regardless of the service's configured failure action. */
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
      message: formatPaused(isOwnWord ? 'rollback' : 'update', cause),
      ...(isWaiting ? { isWaiting } : {}),
    },
  })
}

/**
 * Stops the tasks of the failed spec in slots where an older task is still serving. The tasks of
 * the failed spec must stop immediately. Otherwise they would be judged by the rollback's
 * monitoring period, and might count as healthy.
 */
function endTrials(pass: ControlPass, service: Service): void {
  for (const { active } of slotsOf(tasksIn(pass, service))) {
    const serving = servingOf(active)
    if (serving === undefined || !isDirty(service, serving)) continue
    for (const task of active) if (!isDirty(service, task)) putShutdown(pass, task)
  }
}

/**
 * Returns the spec to roll back to: the last healthy spec, or else, as in Swarm, the previous spec. A
 * fleet returns only to a healthy one. A spec is never chosen if it creates the same tasks as the failing spec.
 */
function rollbackTarget({ draft }: ControlPass, service: Service): Service['spec'] | undefined {
  return [service.healthySpec, isOfFleet(service.spec) ? undefined : service.previousSpec].find(
    (spec) =>
      spec !== undefined &&
      isTaskChange(service.spec, spec) &&
      !hasLostClaims(draft, service, spec),
  )
}
