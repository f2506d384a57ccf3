// Defines the label skep.schedule, a cron expression that runs a job automatically. A scheduled job
// does not run when it is created, but `service update --force` runs it immediately.
//
// Runs never overlap. If a run becomes due while the previous run is active, it starts when the
// previous run finishes. If runs were missed while the cluster had no leader, the job runs only
// once to catch up.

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
 * Returns the time of the job's next run. Returns undefined if there is no schedule, or if this
 * leader does not know the schedule's time zone.
 */
export function nextRunMs(
  labels: Labels,
  { nowMs, zoneOffset }: { readonly nowMs: number; readonly zoneOffset: ZoneOffset },
): number | undefined {
  const schedule = scheduleOf(labels)
  return schedule === undefined ? undefined : nextTime(schedule, nowMs, zoneOffset)
}
