// Defines the label skep.schedule, a cron expression that runs a job automatically. A scheduled job
// does not run when it is created, but `service update --force` runs it immediately.
//
// Runs never overlap. A run that is due while the previous run is active starts when that run
// finishes. Runs that were missed while the cluster had no leader are made up by a single run.

import { type Cron, nextTime, parseCron } from '../base/cron.ts'
import type { ZoneOffset } from '../base/time-zone.ts'
import type { Labels } from './meta.ts'

/**
 * The job label that holds a cron expression, in UTC or with a leading time zone
 * (core/base/cron.ts).
 */
export const scheduleLabel = 'skep.schedule'

/**
 * Returns the schedule in the labels, if any. Throws `invalid-argument` if the cron expression is
 * invalid.
 */
export function scheduleOf(labels: Labels): Cron | undefined {
  const text = labels[scheduleLabel]
  return text === undefined || text === '' ? undefined : parseCron(text)
}

/**
 * Returns the time of the job's next run. Returns undefined if there is no schedule or this leader
 * does not know its time zone.
 */
export function nextRunMs(
  labels: Labels,
  { nowMs, zoneOffset }: { readonly nowMs: number; readonly zoneOffset: ZoneOffset },
): number | undefined {
  const schedule = scheduleOf(labels)
  return schedule === undefined ? undefined : nextTime(schedule, nowMs, zoneOffset)
}
