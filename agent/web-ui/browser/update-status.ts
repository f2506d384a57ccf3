// Describes the last update of a service, and the schedule of a job, in words.

import { formatDay } from '../../../core/base/time.ts'
import { pauseCauseOf, rollbackCauseOf } from '../../../core/object/update-message.ts'
import { formatClock } from '../../../core/status/wording.ts'
import type { Schedule } from './details.ts'
import type { ServiceStatus } from './status.ts'
import { fetchedValue, type View } from './view.ts'
import { asSentence, type Clock, formatTimeOfDay, shortImage } from './words.ts'

/** Returns a title such as "Update to shop/web:2". The image is named only if the update changes it. */
export function updateTitle(service: ServiceStatus): string {
  const { Image, Update } = service.row
  const kind = Update?.State.startsWith('rollback') ? 'Rollback' : 'Update'
  return changesImage(service) ? `${kind} to ${shortImage(Image)}` : kind
}

function changesImage({ row, tasks }: ServiceStatus): boolean {
  const earlier = [row.PreviousImage, ...tasks.map((task) => task.row.OldImage)]
  return earlier.some((image) => image !== undefined && image !== row.Image)
}

/**
 * Explains why the last update was paused or rolled back, or returns undefined if it was neither.
 * `cause` is the error of the task that triggered an automatic rollback.
 */
export function updateOutcome(
  { row }: ServiceStatus,
  { clock, cause }: { readonly clock: Clock; readonly cause: string | undefined },
): string | undefined {
  if (row.Update === undefined) return undefined
  const { State, Message, StartedMs } = row.Update
  if (State.endsWith('paused')) {
    const kind = State === 'paused' ? 'last update' : 'rollback of the last update'
    return `${asSentence(pauseCauseOf(Message))} The ${kind} is paused.`
  }
  if (!State.startsWith('rollback')) return undefined
  const verb = State === 'rollback_completed' ? 'was' : 'is being'
  const time = StartedMs === undefined ? '' : ` (${formatClock(StartedMs, clock)})`
  // An automatic rollback discards the previous spec, whereas a manual rollback keeps the previous
  // spec.
  if (row.PreviousImage !== undefined && rollbackCauseOf(Message) === undefined)
    return `The last update ${verb} rolled back on request${time}.`
  const reason = cause ?? rollbackCauseOf(Message) ?? 'a new task failed or could not be scheduled'
  return asSentence(
    `The last update failed and ${verb} rolled back automatically${time}. Cause: ${reason}`,
  )
}

/** Returns "next run 03:30" for a run later today, and includes the date for any other day. */
export function formatNextRun({ nextRunMs }: Schedule, clock: Clock): string {
  if (nextRunMs === undefined) return 'no run planned'
  const [day, today] = [nextRunMs, clock.nowMs].map((atMs) => formatDay(atMs + clock.utcOffsetMs))
  return `next run ${day === today ? '' : `${day} `}${formatTimeOfDay(nextRunMs, clock, 'minutes')}`
}

/** Returns the schedule of a job, or undefined if the job has none or the schedules are not loaded yet. */
export function scheduleOf({ local }: View, name: string): Schedule | undefined {
  return fetchedValue(local.schedules)?.find(({ service }) => service === name)
}
