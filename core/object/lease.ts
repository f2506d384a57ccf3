// Leases ensure that a service with the label skep.on-disconnect=stop never runs two copies of a
// task while a node is disconnected. Each acknowledged heartbeat renews the node's lease. When the
// lease expires, the node stops these tasks itself, and only afterwards do the managers replace
// them. The label skep.volume.failover implies a lease.
//
//   worker    last acknowledged heartbeat          stops              kills
//               |sent --------- grace ------------->|-- stop grace --->|
//   manager       |received ------ grace ------------->|Down -- stop grace + slack -->|replaces
//
// The worker measures the grace period from when it sent the heartbeat. The manager measures it
// from when the heartbeat arrived, so the worker's period always ends first. A leader renews a
// lease only if it has just heard from a quorum, so a deposed leader cannot grant leases. The
// guarantee has one limit: an agent that has crashed, or is frozen for longer than both grace
// periods, cannot stop its tasks. The same applies to an agent that was stopped and does not return.
//
// When the managers acknowledge an agent's restart, they do not mark the node down during the
// restart's grace period (agent-restart.ts). The lease therefore lasts until that period ends or
// the new agent asks for a session, from which point the usual grace period applies again.

import { minuteMs, nsPerMs } from '../base/time.ts'
import { defaultStopGraceNs } from './defaults.ts'
import type { Labels } from './meta.ts'
import type { Task } from './task.ts'
import { failoverLabel } from './volume/storage-labels.ts'

/**
 * If this service label has the value `stop`, a node that cannot reach any manager stops the
 * service's tasks.
 */
export const onDisconnectLabel = 'skep.on-disconnect'

/** The length of the grace period, in missed heartbeats. */
export const graceHeartbeats = 3

/** Extra waiting time, which lets a killed container exit and allows for clock drift. */
const slackMs = 1_000

/** Reports whether the task or service may run only while its node holds a lease. */
export function isLeased(of: { readonly serviceLabels: Labels }): boolean {
  return of.serviceLabels[onDisconnectLabel] === 'stop' || Boolean(of.serviceLabels[failoverLabel])
}

/** Returns how long the task's container may take to stop, in milliseconds. */
export function stopGraceMsOf({ spec }: Pick<Task, 'spec'>): number {
  return (spec.container.stopGraceNs ?? defaultStopGraceNs) / nsPerMs
}

/** Reports whether the task may take so long to stop that an operator must be able to find it. */
export function hasLongGrace(task: Pick<Task, 'spec'>): boolean {
  return stopGraceMsOf(task) > minuteMs
}

/**
 * Returns the earliest time at which the managers can replace a task that needs a lease, after the
 * task's node was marked down.
 */
export function replaceableAtMs(task: Pick<Task, 'spec'>, downAtMs: number): number {
  return downAtMs + stopGraceMsOf(task) + slackMs
}
