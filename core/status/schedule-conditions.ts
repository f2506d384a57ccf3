// Finds the scheduled jobs that have missed a run, and says when any schedule counts as overdue.

import { nextTime, parseCron } from '../base/cron.ts'
import { shellWord } from '../base/shell-word.ts'
import { hourMs } from '../base/time.ts'
import { isActive } from '../control/slots.ts'
import { listNodes } from '../object/node.ts'
import { scheduleLabel } from '../object/schedule.ts'
import type { Service } from '../object/service.ts'
import { isStarted } from '../object/task.ts'
import type { View } from '../store/view.ts'
import { checkEach, describeService } from './check.ts'
import type { FoundCondition, StatusContext } from './condition.ts'
import { formatClock } from './wording.ts'

/** A run is overdue after one period of its schedule, within these limits. */
export const graceMsMin = hourMs
const graceMsMax = 6 * hourMs

export function findScheduleConditions(
  view: View,
  context: StatusContext,
): readonly FoundCondition[] {
  const jobs = view.all('service').filter(({ job }) => job?.nextRunMs !== undefined)
  return checkEach(jobs, { context, describe: describeService }, (service) => {
    const found = findMissedRun(view, service, context)
    if (found === undefined) return []
    const { name } = service.spec
    return [
      {
        id: `task-waits:${service.id}:schedule`,
        kind: 'task-waits',
        subject: name,
        serviceId: service.id,
        title: `${name} has an overdue run`,
        message: `${name} has missed the run that was due at ${formatClock(found.dueMs, context)}${found.cause}.`,
        sinceMs: found.dueMs,
        isUrgent: false,
        follows: [],
        help: 'To end the earlier run and start a new one, run:',
        command: `agent service update --force ${shellWord(name)}`,
      },
    ]
  })
}

/** The check of the service reports a task that cannot start. */
function findMissedRun(
  view: View,
  { id, spec, job }: Service,
  context: StatusContext,
): { readonly dueMs: number; readonly cause: string } | undefined {
  const schedule = spec.labels[scheduleLabel] ?? ''
  const active = view.tasksOfService(id).filter(isActive)
  const long = active.filter(isStarted).flatMap(({ nodeId, createdAtMs, status }) => {
    const node = view.get('node', nodeId ?? '')
    const dueMs = missedRunMs(schedule, status.runningSinceMs ?? createdAtMs, context)
    return node && dueMs ? { node, dueMs } : []
  })
  if (long.length > 0) {
    const cause = `, because an earlier run has not ended on ${listNodes(long.map(({ node }) => node))}`
    return { dueMs: Math.min(...long.map(({ dueMs }) => dueMs)), cause }
  }
  const { nextRunMs: dueMs = Infinity } = job ?? {}
  return active.length === 0 && context.nowMs >= dueMs + graceMsMin
    ? { dueMs, cause: '' }
    : undefined
}

/** Returns the first scheduled time after `lastMs` if that run is overdue. */
export function missedRunMs(
  schedule: string,
  lastMs: number,
  { nowMs, zoneOffset }: StatusContext,
): number | undefined {
  const cron = parseCron(schedule)
  const dueMs = nextTime(cron, lastMs, zoneOffset)
  if (dueMs === undefined || nowMs < dueMs + graceMsMin) return undefined
  const nextMs = nextTime(cron, dueMs, zoneOffset) ?? Infinity
  return nowMs < Math.min(nextMs, dueMs + graceMsMax) ? undefined : dueMs
}
