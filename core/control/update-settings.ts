// Derives the order and timing with which a service's tasks are replaced and monitored.

import { minuteMs, nsPerMs } from '../base/time.ts'
import { fullUpdate } from '../object/defaults.ts'
import { fixedAddressesOf } from '../object/fixed-address.ts'
import { hasChosenMac } from '../object/lan.ts'
import { isLeased } from '../object/lease.ts'
import { isOnEachNode } from '../object/node-scope.ts'
import type { Service, UpdateConfig } from '../object/service.ts'
import { isEnded, isExcused, type Task } from '../object/task.ts'
import { isSoleWriter } from '../object/volume/volume.ts'
import { excusedDelayMs } from '../schedule/restart-policy.ts'
import { isAwaitingHealth } from '../spec/lifecycle-labels.ts'

/**
 * Returns the rollback settings while a rollback is running or paused, and otherwise the update
 * settings.
 */
export function updateConfigOf(service: Service): Required<UpdateConfig> {
  const isRollback = /^rollback_(started|paused)$/.test(service.updateStatus?.state ?? '')
  return isRollback ? fullUpdate(service.spec.rollback) : forwardConfigOf(service)
}

const unattendedMonitorNs = minuteMs * nsPerMs

/**
 * Returns the update settings. An unattended update always rolls back after a failure, and monitors
 * new tasks for a minute unless the service sets its own period. Clients fill in the default period
 * whenever another setting is given, so that value does not count as the service's own.
 */
export function forwardConfigOf(service: Service): Required<UpdateConfig> {
  const config = fullUpdate(service.spec.update)
  const { state = 'updating' } = service.updateStatus ?? {}
  if (service.unattended === undefined || state !== 'updating') return config
  const isDefault = config.monitorNs === fullUpdate(undefined).monitorNs
  const monitorNs = isDefault ? unattendedMonitorNs : config.monitorNs
  return { ...config, failureAction: 'rollback', monitorNs }
}

/**
 * Returns the monitoring period in milliseconds. It is at least the update delay, so that a failure
 * between two update steps is still counted.
 */
export function monitorMsOf(config: Required<UpdateConfig>): number {
  return Math.max(config.monitorNs, config.delayNs) / nsPerMs
}

/** Reports whether an update that also judges reported health is in progress: an unattended one, or a fleet's. */
export function isOnTrial({ spec, unattended, updateStatus }: Service): boolean {
  return (
    (unattended !== undefined || isOnEachNode(spec.labels)) && updateStatus?.state === 'updating'
  )
}

/** Reports whether the update must wait for a running task to pass its health check. */
export function needsHealth(service: Service, { status }: Task): boolean {
  return isOnTrial(service) && isAwaitingHealth(status.message)
}

/**
 * Returns the time at which a running task will have passed the monitoring period, or Infinity while
 * the update waits for the task's health.
 */
export function provedAtMs(service: Service, task: Task): number {
  if (needsHealth(service, task)) return Infinity
  const { status } = task
  return (status.runningSinceMs ?? status.atMs) + monitorMsOf(updateConfigOf(service))
}

/**
 * Returns the slot's serving task: the newest task that has passed the monitoring period, or else
 * the oldest running task.
 */
export function servingOf(
  service: Service,
  tasks: readonly Task[],
  nowMs: number,
): Task | undefined {
  const running = tasks.filter(({ status }) => status.state === 'running')
  return running.findLast((task) => provedAtMs(service, task) <= nowMs) ?? running[0]
}

/**
 * Returns the desired state for a replacement task. With `running`, the task starts alongside its
 * predecessor. With `ready`, the task waits for its predecessor to stop. The result is always
 * `ready` if the task needs its node's lease, a fixed address or exclusive access to its volumes.
 */
export function nextStateOf(service: Service): 'running' | 'ready' {
  const { labels: serviceLabels, task: spec } = service.spec
  if (isLeased({ serviceLabels }) || isSoleWriter({ serviceLabels, spec })) return 'ready'
  if (fixedAddressesOf(serviceLabels).length > 0 || hasChosenMac(spec)) return 'ready'
  return updateConfigOf(service).order === 'start-first' ? 'running' : 'ready'
}

const retryMs = 5_000
const retryMsMax = 60_000

/**
 * Returns the time at which a slot may be retried after failed attempts, with exponential backoff.
 * 0 means immediately. Failures of a machine do not increase the backoff.
 */
export function retryAtMs(tries: readonly Task[]): number {
  const last = tries.at(-1)
  if (last === undefined || !isEnded(last.status.state)) return 0
  if (isExcused(last.status)) return last.status.atMs + excusedDelayMs(last)
  const earlier = tries
    .slice(0, -1)
    .filter(({ status }) => status.state !== 'orphaned' && !isExcused(status))
  return last.status.atMs + Math.min(retryMsMax, retryMs * 2 ** earlier.length)
}
