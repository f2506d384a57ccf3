// Defines the label skep.schedule, a cron expression that runs a job automatically. A scheduled job
// does not run when it is created, but `service update --force` runs it immediately.
//
// Runs never overlap. If a run becomes due while the previous run is active, it starts when the
// previous run finishes. If runs were missed while the cluster had no leader, the job runs only
// once to catch up.
//
// A schedule follows the time of day. Scheduled times that a step of the clock jumps over are
// skipped, and scheduled times that a step repeats do not run again.

import { type Cron, nextTime, parseCron } from '../base/cron.ts'
import { defined } from '../base/defined.ts'
import { hourMs, minuteMs } from '../base/time.ts'
import type { ZoneOffset } from '../base/time-zone.ts'
import type { Labels } from './meta.ts'
import type { JobStatus } from './service.ts'
import type { WallOffset } from './timeline.ts'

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

/** The parts of a job's status that plan its next run. */
export type Plan = Pick<JobStatus, 'nextRunMs' | 'clockOffsetMs' | 'served'>
type Served = NonNullable<JobStatus['served']>

interface Now {
  readonly nowMs: number
  readonly wall: WallOffset
  readonly zoneOffset: ZoneOffset
}

/**
 * The length and the number of the ranges of served times that a job remembers. The length covers
 * the difference between any two time zones, and limits how long a step back can silence a job.
 */
const servedMsMax = 26 * hourMs
const servedRangesMax = 8

/** Returns the time of day of a job's next run. */
export function nextRunDateMs({ nextRunMs, clockOffsetMs = 0 }: Plan): number | undefined {
  return nextRunMs === undefined ? undefined : nextRunMs + Math.min(0, clockOffsetMs)
}

/**
 * Plans a run at this time of day. The clock of an older release shows the later of the cluster time
 * and the time of day, so `nextRunMs` is stored in the same way.
 */
export function planAt(dateMs: number, { served }: Plan, { offsetMs }: WallOffset): Plan {
  return {
    nextRunMs: dateMs - Math.min(0, offsetMs),
    ...(offsetMs === 0 ? {} : { clockOffsetMs: offsetMs }),
    ...defined({ served }),
  }
}

/**
 * Plans the first run after the current time of day that has not been served. Returns undefined if
 * there is no schedule, or if this leader does not know the schedule's time zone.
 */
export function planNext(labels: Labels, before: Plan, now: Now): Plan | undefined {
  const schedule = scheduleOf(labels)
  if (schedule === undefined) return undefined
  for (let afterMs = now.nowMs + now.wall.offsetMs; ; ) {
    const dateMs = nextTime(schedule, afterMs, now.zoneOffset)
    if (dateMs === undefined) return undefined
    const range = before.served?.find(({ fromMs, toMs }) => fromMs <= dateMs && dateMs <= toMs)
    if (range === undefined) return planAt(dateMs, before, now.wall)
    afterMs = range.toMs
  }
}

/**
 * Records a run that starts now. A late run serves only the latest scheduled time. If the clock
 * turns out to have been years ahead, the job therefore still runs at its next true time.
 */
export function withRun(labels: Labels, before: Plan, now: Now): Served {
  const { served = [] } = before
  const [schedule, dueMs] = [scheduleOf(labels), nextRunDateMs(before)]
  if (schedule === undefined || dueMs === undefined) return served
  const after = (atMs: number): number => nextTime(schedule, atMs, now.zoneOffset) ?? Infinity
  const toMs = latestTime(after, { dueMs, wallMs: now.nowMs + now.wall.offsetMs })
  const previous = served.find((range) => after(range.toMs) === toMs)
  const fromMs = Math.max(previous?.fromMs ?? toMs, toMs - servedMsMax)
  return [...served.filter((range) => range !== previous), { fromMs, toMs }].slice(-servedRangesMax)
}

/** Returns the last scheduled time from `dueMs` to `wallMs`, without visiting all of them. */
function latestTime(
  after: (atMs: number) => number,
  { dueMs, wallMs }: { readonly dueMs: number; readonly wallMs: number },
): number {
  let latestMs = dueMs
  for (let backMs = minuteMs; wallMs - backMs > latestMs; backMs *= 2) {
    const foundMs = after(wallMs - backMs)
    if (foundMs <= wallMs) latestMs = foundMs
  }
  while (after(latestMs) <= wallMs) latestMs = after(latestMs)
  return latestMs
}
