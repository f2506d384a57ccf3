// Puts the health of a container into the status of a task with the label skep.health=report.

import type { TaskStatus } from '../object/task.ts'
import { healthMessages } from '../spec/lifecycle-labels.ts'

interface RunningTask {
  readonly status: TaskStatus
  readonly health: 'none' | 'starting' | 'healthy' | 'unhealthy'
  readonly started?: { readonly hasHealthCheck: boolean }
}

/** Returns the driver of a running task with a status that agrees with the container's health. */
export function withReportedHealth<Driver extends RunningTask>(driver: Driver): Driver {
  const { health, started, status } = driver
  const isPassing = started?.hasHealthCheck !== true || health === 'healthy'
  const waiting = health === 'unhealthy' ? healthMessages.unhealthy : healthMessages.starting
  const message = isPassing ? 'started' : waiting
  if (message === status.message) return driver
  const { failedCheck: _, ...withoutCheck } = status
  return { ...driver, status: { ...(health === 'unhealthy' ? status : withoutCheck), message } }
}
