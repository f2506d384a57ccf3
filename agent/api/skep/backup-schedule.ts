// Manages the scheduled backups of the cluster state: GET, POST and DELETE /skep/backup/schedule,
// and POST /skep/backup/run and /skep/backup/forget. The encryption key is returned only by the
// request that generates it.

import { defined } from '../../../core/base/defined.ts'
import { CodedError } from '../../../core/base/error.ts'
import { record, text } from '../../../core/base/loose-json.ts'
import { formatTime } from '../../../core/base/time.ts'
import { stateBackupDueMs } from '../../../core/object/volume/state-backup.ts'
import {
  defaultRetention,
  defaultTargetName,
  withShortMonths,
} from '../../../core/object/volume/storage-labels.ts'
import { judgeStateBackup } from '../../../core/schedule/usable-backup.ts'
import { currentSecret } from '../../../core/store/hosts.ts'
import { zoneOffset } from '../../base/time-zones.ts'
import { formatUnlockKey, parseUnlockKey } from '../../storage/keystore.ts'
import { auditJob } from '../access/job-audit.ts'
import type { ClusterRequestContext } from '../cluster-context.ts'
import { readSettings, sendJson, sendNothing } from '../http/request-context.ts'
import { readView } from '../read-view.ts'
import { readAcceptance } from './backup-plan.ts'

export async function showSchedule(call: ClusterRequestContext): Promise<void> {
  const view = await readView(call)
  const backup = view.cluster()?.stateBackup
  if (backup === undefined) return sendJson(call, 200, {})
  const timeOf = (ms: number | undefined): string | undefined =>
    ms === undefined ? undefined : formatTime(ms)
  sendJson(call, 200, {
    Schedule: backup.schedule,
    Target: backup.targetName,
    Keep: backup.keep,
    ...defined({
      SucceededAt: timeOf(judgeStateBackup(view, backup).atMs),
      DueAt: timeOf(stateBackupDueMs(backup, zoneOffset)),
      Error: backup.error,
    }),
  })
}

/** A field that the request omits keeps its value. The name of a stack's secret means its current version. */
export async function setSchedule(call: ClusterRequestContext): Promise<void> {
  const { backend } = call.api
  const { Schedule, Target, Keep, Key } = record(await readSettings(call))
  const view = await backend.read()
  const before = view.cluster()?.stateBackup
  const schedule = text(Schedule) || before?.schedule
  if (schedule === undefined) {
    const message = 'the cluster state has no backup schedule yet: add --schedule CRON'
    throw new CodedError('failed-precondition', message)
  }
  const known = text(Key) === '' ? before?.key : parseUnlockKey(text(Key))
  const asked = text(Target) || defaultTargetName
  const kept = text(Target) === '' ? before?.targetName : undefined
  const settings = {
    schedule,
    targetName: kept ?? currentSecret(view, asked)?.spec.name ?? asked,
    keep: withShortMonths(text(Keep)) || (before?.keep ?? defaultRetention),
    key: known ?? backend.makeUnlockKey(),
  }
  const { warnings } = await backend.submit({ type: 'state-backup.set', settings })
  sendJson(call, 200, {
    ...(known === undefined && { Key: formatUnlockKey(settings.key) }),
    ...(warnings.length > 0 && { Warnings: warnings }),
  })
}

export async function removeSchedule(call: ClusterRequestContext): Promise<void> {
  await call.api.backend.submit({ type: 'state-backup.set' })
  sendNothing(call, 204)
}

export async function runBackup(call: ClusterRequestContext): Promise<void> {
  const backups = await call.api.backend.stateBackups()
  await auditJob(call, { job: 'backup' })
  sendJson(call, 200, await backups.run(readAcceptance(call)))
}

export async function listStoredBackups(call: ClusterRequestContext): Promise<void> {
  sendJson(call, 200, await (await call.api.backend.stateBackups()).list())
}

export async function forgetBackups(call: ClusterRequestContext): Promise<void> {
  const backups = await call.api.backend.stateBackups()
  const backup = call.query.get('backup') ?? ''
  await auditJob(call, { job: 'forget', backup })
  sendJson(call, 200, await backups.forget(backup))
}
