// Builds the error that a command reports when the deployment it was waiting for fails. The first
// line gives the reason, in Docker's wording if Docker reports the same failure. The second line
// names the service, describes its state and suggests the next command.

import type { CodedError } from '../../../core/base/error.ts'
import { healthMessages, isFailureRetried } from '../../../core/spec/lifecycle-labels.ts'
import { restartCommand, rollbackCommand } from '../../../core/spec/service-advice.ts'
import { isFailedStart } from '../../../core/status/task-messages.ts'
import type { ServiceJson, TaskJson } from '../api-json.ts'
import { exitError } from '../command.ts'
import { checkError } from '../tasks/task-errors.ts'
import { oldestFirst } from './obstacles.ts'

/** Returns the error for a service whose update or rollback is paused. The wait of a deployment adds its own advice. */
export function pauseError(service: ServiceJson, isOfDeployment = false): CodedError {
  const { State: state, Message: message = '' } = service.UpdateStatus ?? {}
  const name = nameOf(service)
  const what = state === 'paused' ? 'update' : 'rollback'
  const { PreviousSpec, Rollback, Spec } = service
  const canRollBack =
    what === 'update' && PreviousSpec !== undefined && Rollback !== 'none' && !isOfDeployment
  // A stack that Docker's CLI has deployed has no revisions to return to.
  const command = rollbackCommand({
    name,
    labels: Rollback === 'service' ? {} : (Spec?.Labels ?? {}),
  })
  const rollback = canRollBack ? `, or "${command}" to undo the update` : ''
  const advice = `The ${what} of ${name} is paused. ${inspectAdvice(name)}${rollback}.`
  return exitError(`service ${what} paused: ${message}\n${advice}`, 1)
}

/**
 * Returns the error for a service whose update was rolled back. `reason` is absent if the rollback
 * was already complete when the CLI first saw it. In that case, the newest task error is reported
 * instead.
 */
export function rollbackError(
  { service, tasks }: { readonly service: ServiceJson; readonly tasks: readonly TaskJson[] },
  reason: string | undefined,
): CodedError {
  const name = nameOf(service)
  const failed = newestFailure(tasks)
  const cause = reason || failed?.Status?.Err || 'the new tasks failed or could not start'
  const verb = service.UpdateStatus?.State === 'rollback_completed' ? 'was' : 'is being'
  const advice = `Service ${name} ${verb} rolled back, so your change is not deployed. ${inspectAdvice(name)}.`
  return exitError(`service update failed: ${cause}\n${checkLine(failed)}${advice}`, 1)
}

/** Returns the error for a job that has failed. `summary` counts the tasks that did not complete. */
export function jobError(
  job: { readonly service: ServiceJson; readonly tasks: readonly TaskJson[] },
  summary: string,
): CodedError {
  const name = nameOf(job.service)
  const failed = newestFailure(job.tasks)
  const { State: state = '', Err: error, ContainerStatus: container } = failed?.Status ?? {}
  const cause = error === undefined ? '' : ` (${error})`
  const next = isFailedStart({ state, error, container })
    ? inspectAdvice(name)
    : `Run "agent service logs ${name}" to see its output`
  return exitError(`${summary}\n${checkLine(failed)}Job ${name} failed${cause}. ${next}.`, 1)
}

/**
 * Returns the error for the case that the user repeats a paused deployment and its tasks fail
 * again.
 */
export function retryError(service: ServiceJson, task: TaskJson): CodedError {
  const name = nameOf(service)
  const advice = `The tasks of ${name} still fail with this version. ${inspectAdvice(name)}.`
  return exitError(
    `service update failed: ${task.Status?.Err ?? 'a task failed'}\n${checkLine(task)}${advice}`,
    1,
  )
}

/** Returns the error for a service that is stalled, or for which the given --timeout has expired. */
export function unconvergedError(
  name: string,
  why: {
    readonly timeout: string | undefined
    readonly cause: string | undefined
    readonly isRetried: boolean
  },
): CodedError {
  const limit = why.timeout === undefined ? '' : ` within ${why.timeout} (--timeout)`
  const cause = why.cause === undefined ? '' : `: ${why.cause}`
  const state = why.isRetried
    ? `The deployment of ${name} continues in the background`
    : `The restart policy of ${name} allows no further attempt`
  return exitError(`service did not converge${limit}${cause}\n${state}. ${inspectAdvice(name)}.`, 1)
}

function inspectAdvice(name: string): string {
  return `Run "agent service ps --no-trunc ${name}" to see the task errors`
}

function nameOf({ ID: id, Spec: spec }: ServiceJson): string {
  return spec?.Name || id
}

function checkLine(task: TaskJson | undefined): string {
  const text = task === undefined ? '' : checkError(task)
  return text === '' ? '' : `${text.replace(/^the/, 'The')}\n`
}

function newestFailure(tasks: readonly TaskJson[]): TaskJson | undefined {
  return oldestFirst(tasks).findLast(({ Status: status }) => (status?.Err ?? '') !== '')
}

/**
 * Throws if the latest task of a replica is unhealthy or has failed, and the service's labels say
 * that no task will replace it. Waiting for such a service would never end.
 */
export function checkStuck(service: ServiceJson, tasks: readonly TaskJson[]): void {
  const name = nameOf(service)
  const isOnce =
    service.Spec?.TaskTemplate?.RestartPolicy?.Condition === 'on-failure' &&
    !isFailureRetried(service.Spec.Labels ?? {})
  const advice = `Run "agent service logs ${name}" to see its output`
  for (const slot of Map.groupBy(tasks, (task) => task.Slot ?? task.NodeID).values()) {
    const wanted = slot.filter(({ DesiredState: desired }) => desired !== 'shutdown')
    const sick = wanted.find(
      ({ Status }) => Status?.State === 'running' && Status.Message === healthMessages.unhealthy,
    )
    if (sick !== undefined) {
      throw exitError(
        `${checkLine(sick)}Service ${name} is unhealthy and keeps running. ${advice}.`,
        1,
      )
    }
    const hasEndedWell = slot.some(({ Status }) => Status?.State === 'complete')
    if (!isOnce || wanted.length > 0 || hasEndedWell) continue
    const failed = slot.findLast(({ Status }) => Status?.State === 'failed')
    if (failed === undefined) continue
    const text = `Service ${name} failed and will not be restarted (${failed.Status?.Err}). ${advice}, and "${restartCommand({ name, labels: service.Spec?.Labels ?? {} })}" to start it again.`
    throw exitError(text, 1)
  }
}
