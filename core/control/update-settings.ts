// Derives the order and timing with which a service's tasks are replaced. version/trial.ts has the monitoring.

import { fullUpdate } from '../object/defaults.ts'
import { fixedAddressesOf } from '../object/fixed-address.ts'
import { hasChosenMac } from '../object/lan.ts'
import { isLeased } from '../object/lease.ts'
import { isOnEachNode } from '../object/node-scope.ts'
import type { Service, UpdateConfig, UpdateStatus } from '../object/service.ts'
import { isEnded, isExcused, type Task } from '../object/task.ts'
import { isSoleWriter } from '../object/volume/volume.ts'
import { excusedDelayMs } from '../schedule/restart-policy.ts'

/**
 * Returns the rollback settings while a rollback is running or paused, and otherwise the update
 * settings.
 */
export function updateConfigOf(service: Service): Required<UpdateConfig> {
  return isRollingBack(service) ? fullUpdate(service.spec.rollback) : forwardConfigOf(service)
}

export function isRollingBack({ updateStatus }: Service): boolean {
  return updateStatus?.state === 'rollback_started' || updateStatus?.state === 'rollback_paused'
}

/** Reports whether an update or a rollback is in progress. */
export function isUnderWay(status: UpdateStatus | undefined): boolean {
  return status?.state === 'updating' || status?.state === 'rollback_started'
}

/** Reports whether an update or a rollback has stopped after failures. */
export function isHalted(status: UpdateStatus | undefined): boolean {
  return status?.state === 'paused' || status?.state === 'rollback_paused'
}

/** Reports whether an update or a rollback is in progress or has stopped. */
export function isUnfinished(status: UpdateStatus | undefined): boolean {
  return isUnderWay(status) || isHalted(status)
}

/** Returns the update settings. An unattended update always rolls back after a failure. */
export function forwardConfigOf(service: Service): Required<UpdateConfig> {
  const config = fullUpdate(service.spec.update)
  const { state = 'updating' } = service.updateStatus ?? {}
  return service.unattended === undefined || state !== 'updating'
    ? config
    : { ...config, failureAction: 'rollback' }
}

/** Reports whether a single node returns to its last good version of this service. */
export function mayFallBack({ spec, unattended }: Service): boolean {
  if (spec.mode.type !== 'global') return false
  const { failureAction } = fullUpdate(spec.update)
  if (failureAction === 'rollback' || unattended !== undefined) return true
  return failureAction === 'pause' && isOnEachNode(spec.labels)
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
