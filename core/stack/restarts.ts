// Plans the restarts for `restart: true` in `depends_on`. As in Compose, a deployment restarts only the
// direct dependents of a service that it replaces. core/control/dependencies.ts holds their new tasks back.

import { isTaskChange } from '../control/task-change.ts'
import { restartCausesOf } from '../object/dependency.ts'
import { isJob } from '../object/service.ts'
import { isBackward, type Rollout } from '../object/stack-revision.ts'
import { restartCommand } from '../spec/service-advice.ts'
import { isStopped } from '../spec/stopped.ts'
import type { PlanStep, ServiceStep } from './steps.ts'

export function planRestarts(
  services: readonly ServiceStep[],
  { intent, restartCauses = [] }: Pick<Rollout, 'intent' | 'restartCauses'>,
): { readonly steps: readonly ServiceStep[]; readonly warnings: readonly string[] } {
  const named = new Set(services.flatMap(({ wanted }) => restartCausesOf(wanted.spec.labels)))
  const replacing = services.filter((step) => named.has(step.wanted.spec.name) && isReplacing(step))
  const replaced = new Set([...restartCauses, ...replacing.map(({ wanted }) => wanted.spec.name)])
  // The rollback of a pilot must not reach the other nodes through a service that the pilot has left alone.
  const isLeavingPilot = isBackward(intent) && services.some(({ before }) => before?.hasPilot)
  const warnings: string[] = []
  const steps = services.map((step): ServiceStep => {
    const { action, before, wanted } = step
    const causes = restartCausesOf(wanted.spec.labels).filter((name) => replaced.has(name))
    if (causes.length === 0 || !keepsRunning(step)) return step
    if (isLeavingPilot && !before?.hasPilot) return step
    const restart = { ...step, isForced: true, restartCauses: causes }
    if (!wanted.isUnlisted || isBackward(intent))
      return { ...restart, action: action === 'keep' ? 'repeat' : action }
    warnings.push(skippedRestartText(restart, 'deployment'))
    return step
  })
  return { steps, warnings }
}

/** Returns the causes of the restarts that remain for the batches from `cursor` on. */
export function remainingRestartCauses(
  steps: readonly PlanStep[],
  cursor = Infinity,
): Pick<Rollout, 'restartCauses'> {
  const causes = steps.flatMap((step) =>
    step.type === 'service' && step.index >= cursor ? (step.restartCauses ?? []) : [],
  )
  return causes.length === 0 ? {} : { restartCauses: [...new Set(causes)] }
}

export function skippedRestartText(
  { wanted: { spec }, restartCauses = [] }: ServiceStep,
  scope: 'deployment' | 'pilot',
): string {
  return `Service ${spec.name} does not restart after ${restartCauses.join(', ')}, because it is not part of this ${scope}. To restart it, run "${restartCommand(spec)}".`
}

/** An unchanged job that runs again does not count, so that a repeated deployment restarts nothing. */
function isReplacing({ action, before, wanted, hasNewImage }: ServiceStep): boolean {
  if (before === undefined || action === 'keep') return false
  const isRetried = !isJob(wanted.spec.mode) && before.updateState?.endsWith('paused') === true
  return isRetried || hasNewImage === true || isTaskChange(before.spec, wanted.spec)
}

/** Reports whether the service has running tasks that its own step would leave alone. */
function keepsRunning(step: ServiceStep): boolean {
  const { before, isForced } = step
  if (before === undefined || before.ending !== undefined || isStopped(before.stored)) return false
  return !isForced && !isJob(before.spec.mode) && !isReplacing(step)
}
