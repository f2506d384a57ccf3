// Tests when backups are due, with a clock that the test sets.

import { existsSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { Damages } from '../../../../agent/storage/damage.ts'
import { realDisk as disk } from '../../../../agent/storage/disk.ts'
import { DurableFiles } from '../../../../agent/storage/durable-files.ts'
import { BackupSchedule } from '../../../../agent/volume/backups/schedule.ts'
import { asId } from '../../../../core/base/id.ts'
import { dayMs, hourMs, minuteMs } from '../../../../core/base/time.ts'
import { backupPolicyOf } from '../../../../core/object/volume/storage-labels.ts'
import type { PrimaryOrder } from '../../../../core/object/volume/storage-order.ts'
import { scratchDirectory } from '../../../support/scratch.ts'
import { waitFor } from '../../../support/wait.ts'

const midnightMs = Date.UTC(2030, 0, 1)

function orderOf(labels: Readonly<Record<string, string>> = {}): PrimaryOrder {
  const policy = backupPolicyOf({ 'skep.backup.schedule': '0 3 * * *', ...labels })
  const names = ['data', 'log']
  return {
    type: 'primary',
    id: asId('group'),
    epoch: 1,
    names,
    copyIds: [],
    intervalMs: minuteMs,
    pause: { type: 'stop' },
    backups: names.map((name) => ({
      name,
      repository: name,
      serviceName: 'db',
      policy,
      target: new Uint8Array(),
    })),
  }
}

function setUp(t: Test, order = orderOf()) {
  const log = (): void => undefined
  const files = new DurableFiles({ disk, damages: new Damages({ disk, log }), log })
  const path = join(scratchDirectory(t), 'schedule.json')
  t.teardown(() => files.remove(path))
  const time = { dateMs: midnightMs, steadyMs: 0 }
  const open = (): BackupSchedule => {
    const clock = { nowMs: () => time.dateMs, steadyMs: () => time.steadyMs }
    const schedule = new BackupSchedule(clock, files, path)
    schedule.setOrders([order])
    return schedule
  }
  const pass = (ms: number): void => {
    time.dateMs += ms
    time.steadyMs += ms
  }
  const backup = { type: 'backup', backups: order.backups } as const
  return { schedule: open(), open, time, pass, path, backup }
}

t.test(
  'one run of all volumes replaces the runs that a node missed while it was off',
  async (t) => {
    const { schedule, open, pass, path, backup } = setUp(t)
    t.match(schedule.next(), { waitMs: 3 * hourMs, job: backup })
    await waitFor({ what: 'the record', timeoutMs: 30_000 }, () => existsSync(path))
    pass(5 * dayMs)
    const restarted = open()
    t.equal(restarted.next()?.waitMs, 3 * hourMs - 5 * dayMs)
    restarted.finish(backup, true)
    t.equal(restarted.next()?.waitMs, 3 * hourMs)
  },
)

t.test('a failed run is repeated later and later, but not after the next run is due', async (t) => {
  const { schedule, pass, backup } = setUp(t)
  const waitsMs = Array.from({ length: 8 }, () => {
    schedule.finish(backup, false)
    const waitMs = schedule.next()?.waitMs ?? 0
    pass(waitMs)
    return waitMs / minuteMs
  })
  t.same(waitsMs, [1, 2, 4, 8, 16, 32, 64, 180 - 127])
  schedule.finish(backup, false)
  schedule.setOrders([orderOf({ 'skep.backup.target': 'repaired' })])
  t.equal(schedule.next()?.waitMs, 0, 'a new target is tried immediately')
})

t.test('a wrong date neither silences the schedule nor dates a backup in 1970', async (t) => {
  const { schedule, time, backup } = setUp(t)
  time.dateMs = midnightMs + 3_650 * dayMs
  schedule.finish(backup, true)
  time.dateMs = midnightMs
  t.equal(schedule.next()?.waitMs, 3 * hourMs)
  time.dateMs = 5 * dayMs
  t.equal(schedule.next()?.waitMs, Infinity)
  time.dateMs = midnightMs + 4 * hourMs
  t.equal(schedule.next()?.waitMs, -hourMs)
})

t.test('a test restore waits for the first backup', async (t) => {
  const { schedule, pass, backup } = setUp(t, orderOf({ 'skep.backup.verify': '0 1 * * *' }))
  t.match(schedule.next(), { waitMs: 3 * hourMs, job: { type: 'backup' } })
  pass(3 * hourMs)
  schedule.finish(backup, true)
  t.match(schedule.next(), { waitMs: -2 * hourMs, job: { type: 'verify' } })
})

t.test('a node that a failover may have replaced makes no backups', async (t) => {
  t.equal(setUp(t).schedule.next(true)?.waitMs, 3 * hourMs)
  const { schedule } = setUp(t, { ...orderOf(), hasFailover: true })
  t.equal(schedule.next(true)?.waitMs, Infinity)
  t.equal(schedule.next(false)?.waitMs, 3 * hourMs)
})

t.test('each change of the target causes one immediate backup', async (t) => {
  const { schedule } = setUp(t)
  const assign = (secretId: string, isTargetNew: boolean) => {
    const backups = orderOf().backups.map((each) => ({ ...each, secretId, isTargetNew }))
    schedule.setOrders([{ ...orderOf(), backups }])
    return { type: 'backup', backups } as const
  }
  for (const secretId of ['b', 'c']) {
    const job = assign(secretId, true)
    t.equal(schedule.next()?.waitMs, 0)
    schedule.finish(job, false)
    t.equal(schedule.next()?.waitMs, minuteMs, 'a failure has its usual delay')
    schedule.finish(job, true)
    assign(secretId, true)
    t.equal(schedule.next()?.waitMs, 3 * hourMs, 'the managers may learn of the backup much later')
  }
  assign('c', false)
  assign('c', true)
  t.equal(schedule.next()?.waitMs, 0)
})

t.test('a backup that failed during an outage is repeated when the node is back', async (t) => {
  const { schedule, pass, backup } = setUp(t)
  for (let count = 0; count < 8; count++) schedule.finish(backup, false)
  pass(minuteMs)
  t.equal(schedule.next(true)?.waitMs, 127 * minuteMs)
  t.equal(schedule.next(false)?.waitMs, 0)
  schedule.finish(backup, false)
  t.equal(
    schedule.next(false)?.waitMs,
    179 * minuteMs,
    'a failure with a connection keeps its delay',
  )
})
