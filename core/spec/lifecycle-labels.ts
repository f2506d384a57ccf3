// Defines the service labels with which a task follows Docker Compose's rules for health checks and
// restarts instead of Swarm's.
//
//   skep.health    enforce (default)  a task serves when it is healthy, and is stopped when it is not
//                  report             a task serves as soon as it runs, and its health is only reported
//   skep.restart   policy (default)   the restart policy decides
//                  interrupted        `on-failure` replaces a task only if its program was not the cause

import { lacksDevice } from '../object/device-fault.ts'
import type { Labels } from '../object/meta.ts'
import type { Task } from '../object/task.ts'

export const healthLabel = 'skep.health'
export const healthModes = ['enforce', 'report'] as const

export const restartLabel = 'skep.restart'
export const restartModes = ['policy', 'interrupted'] as const

export function isHealthEnforced(labels: Labels): boolean {
  return labels[healthLabel] !== 'report'
}

/** Reports whether a program that has failed by itself may be started again. */
export function isFailureRetried(labels: Labels): boolean {
  return labels[restartLabel] !== 'interrupted'
}

/**
 * The status messages of a running task whose health is only reported. The message carries the
 * health because a released manager relays and stores it, whereas it would drop a new field.
 */
export const healthMessages = {
  starting: 'started (health: starting)',
  unhealthy: 'started (unhealthy)',
} as const

/** Reports whether a running task with this status message has yet to pass its health check. */
export function isAwaitingHealth(message: string | undefined): boolean {
  return message === healthMessages.starting || message === healthMessages.unhealthy
}

/** Reports whether a task keeps running although it fails its health check. */
export function isUnhealthy({ status }: Pick<Task, 'status'>): boolean {
  return (
    status.state === 'running' &&
    status.message === healthMessages.unhealthy &&
    !lacksDevice(status)
  )
}
