// Tests how the web UI describes updates, rollbacks and schedules.

import assert from 'node:assert/strict'
import t from 'tap'
import type { ServiceStatus } from '../../../../agent/web-ui/browser/status.ts'
import {
  formatNextRun,
  updateOutcome,
  updateTitle,
} from '../../../../agent/web-ui/browser/update-status.ts'
import type { UpdateRow } from '../../../../core/status/overview.ts'
import { statusesFor } from './overviews.ts'

const clock = { nowMs: 0, utcOffsetMs: 3_600_000 }

function serviceWith(update: Partial<UpdateRow>, PreviousImage?: string): ServiceStatus {
  const Update = {
    State: 'updating',
    Done: 0,
    Total: 2,
    OnFailure: 'pause',
    Message: '',
    ...update,
  } as const
  const service = statusesFor({
    service: { Update, ...(PreviousImage && { PreviousImage }) },
  }).services.get('id-web')
  assert(service)
  return service
}

t.test('the title of an update names the image only if the image changes', async (t) => {
  t.equal(updateTitle(serviceWith({}, 'web:1')), 'Update to web:2')
  t.equal(updateTitle(serviceWith({}, 'web:2')), 'Update')
  t.equal(updateTitle(serviceWith({ State: 'rollback_started' }, 'web:3')), 'Rollback to web:2')
})

t.test('a paused or rolled back update is explained, and a successful update is not', async (t) => {
  const outcome = (service: ServiceStatus, cause?: string) =>
    updateOutcome(service, { clock, cause })
  const rolledBack = { State: 'rollback_completed', StartedMs: 0 } as const
  t.equal(outcome(serviceWith({ State: 'completed' })), undefined)
  for (const [stored, shown] of [
    [
      'due to failure or early termination of task x: task: non-zero exit (3)',
      'A new task failed: non-zero exit (3)',
    ],
    ['due to failure or early termination of task x', 'A new task failed'],
    ['because the health check of task x failed', 'The health check of a new task failed'],
    [
      'because task x could not be scheduled: no node',
      'A new task could not be scheduled: no node',
    ],
  ]) {
    const service = serviceWith({ State: 'paused', Message: `update paused ${stored}` })
    t.equal(outcome(service), `${shown}. The last update is paused.`)
  }
  t.equal(
    outcome(serviceWith(rolledBack), 'exit 3'),
    'The last update failed and was rolled back automatically (01:00). Cause: exit 3.',
  )
  t.equal(
    outcome(serviceWith(rolledBack, 'web:3')),
    'The last update was rolled back on request (01:00).',
  )
})

t.test(
  "the next run of a job is in the cluster's time zone, with a date unless it is today",
  async (t) => {
    const next = (hours: number): string =>
      formatNextRun({ service: 'job', cron: '@daily', nextRunMs: hours * 3_600_000 }, clock)
    t.same([next(2), next(23)], ['next run 03:00', 'next run 1970-01-02 00:00'])
  },
)
